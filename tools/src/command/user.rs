//! `corelog user`: manages SCRAM users (KIP-554).

use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use corelog_client::call::Call;
use corelog_client::driver::Driver;
use corelog_client::security::sasl::entropy;
use corelog_client::users::{self, UserCredential};
use corelog_wire::sasl::Mechanism;
use corelog_wire::sasl::scram::{ITERATIONS, ScramHash};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use serde_json::json;

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, show};
use crate::requests::{not_done, request};

const PASSWORD_BYTES_MAX: u64 = 4096;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "A broker never sees the password. For the first user of a cluster, see corelog.sasl.initial.user.\n\n\
     Examples:\n  \
       corelog user create alice                       ask for the password\n  \
       corelog user create alice --password-file FILE\n  \
       corelog user list\n  \
       corelog user delete alice\n\n{CLIENT_HELP}"
))]
pub(crate) struct User {
    #[command(subcommand)]
    command: UserCommand,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Create a user or change a password
    Create {
        /// User name
        name: String,
        /// File whose first line is the password [default: standard input]
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Mechanisms with which the user may log in [default: SCRAM-SHA-256,SCRAM-SHA-512]
        #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = mechanism)]
        mechanism: Vec<ScramHash>,
        /// PBKDF2 iterations, from 4096 to 16384
        #[arg(long, value_name = "N", default_value_t = *ITERATIONS.start())]
        iterations: u32,
        /// Replace the credentials of an existing user
        #[arg(long)]
        replace: bool,
    },
    /// List users (columns: user, mechanism, iterations)
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a user's credentials. Open sessions last until they must re-authenticate, and ACLs remain
    Delete {
        /// User name
        name: String,
    },
}

fn mechanism(text: &str) -> Result<ScramHash, &'static str> {
    match Mechanism::from_name(&text.to_ascii_uppercase()) {
        Some(Mechanism::Scram(hash)) => Ok(hash),
        _ => Err("expected SCRAM-SHA-256 or SCRAM-SHA-512"),
    }
}

impl User {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut driver = self.connect.connect()?;
        let all = request(&mut driver, users::list_users(), users::decode_list_users)?;
        let all = all.map_err(|error| Failure::new(format!("cannot list users: {error}")))?;
        let existing = |name: &str| all.iter().filter(|it| it.user == name).map(|it| it.hash).collect::<Vec<_>>();

        match self.command {
            UserCommand::List { json } => list(&all, json),
            UserCommand::Create { name, replace: false, .. } if !existing(&name).is_empty() => {
                Err(Failure::new(format!("user {name} already exists; use --replace to change the password")))
            }
            UserCommand::Create { iterations, .. } if !ITERATIONS.contains(&iterations) => {
                Err(Failure::new(format!("--iterations must be from {} to {}", ITERATIONS.start(), ITERATIONS.end())))
            }
            UserCommand::Create { name, password_file, mechanism, iterations, .. } => {
                let password = password(password_file.as_deref())?;
                let hashes = if mechanism.is_empty() { ScramHash::ALL.into() } else { mechanism };
                let mut calls = Vec::new();
                for hash in hashes.iter().copied() {
                    let credential = UserCredential { user: name.clone(), hash, iterations };
                    let salt = entropy().map_err(Failure::new)?;
                    calls.push(users::set_credential(credential, password.as_bytes(), salt));
                }

                // The old password must not remain valid for another mechanism.
                let obsolete = existing(&name).into_iter().filter(|hash| !hashes.contains(hash));
                calls.extend(obsolete.map(|hash| users::delete_credential(name.clone(), hash)));
                change(&mut driver, calls, &name, if existing(&name).is_empty() { "created" } else { "updated" })
            }
            UserCommand::Delete { name } if existing(&name).is_empty() => {
                Err(Failure::new(format!("user {name} does not exist; see `corelog user list`")))
            }
            UserCommand::Delete { name } => {
                let calls = existing(&name).into_iter().map(|hash| users::delete_credential(name.clone(), hash));
                change(&mut driver, calls.collect(), &name, "deleted")
            }
        }
    }
}

/// Sends the changes one by one, because a request can name a user only once. `action` is a past participle.
fn change(driver: &mut Driver, calls: Vec<Call>, name: &str, action: &str) -> Result<(), Failure> {
    for call in calls {
        let result = request(driver, call, users::decode_change)?;
        result.map_err(|error| Failure::new(not_done(&format!("user {name}"), action, &error)))?;
    }
    show(|out| out.line(format_args!("{action} user {name}")))
}

fn list(all: &[UserCredential], is_json: bool) -> Result<(), Failure> {
    let mut table = Table::new(&["USER", "MECHANISM", "ITERATIONS"]);
    let mut entries = Vec::new();
    for UserCredential { user, hash, iterations } in all {
        let mechanism = Mechanism::Scram(*hash).name();
        table.row([user.clone(), mechanism.to_owned(), iterations.to_string()]);
        entries.push(json!({"user": user, "mechanism": mechanism, "iterations": iterations}));
    }
    show(|out| if is_json { out.json(&entries.into()) } else { out.table(&table) })
}

fn password(file: Option<&Path>) -> Result<String, Failure> {
    let password = match file {
        Some(path) => std::fs::File::open(path).and_then(|file| first_line(BufReader::new(file))),
        None if io::stdin().is_terminal() => prompt(),
        None => first_line(io::stdin().lock()),
    };
    match password {
        Ok(password) if password.is_empty() => Err(Failure::new("the password is empty")),
        password => password.map_err(|error| Failure::new(format!("cannot read the password: {error}"))),
    }
}

fn first_line(source: impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    if source.take(PASSWORD_BYTES_MAX).read_line(&mut line)? as u64 == PASSWORD_BYTES_MAX {
        return Err(io::Error::other("it is too long"));
    }
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}

/// Asks twice, without echo.
fn prompt() -> io::Result<String> {
    let stdin = io::stdin();
    let original = tcgetattr(&stdin)?;
    let mut hidden = original.clone();
    hidden.local_flags = (hidden.local_flags - LocalFlags::ECHO) | LocalFlags::ECHONL;
    tcsetattr(&stdin, SetArg::TCSANOW, &hidden)?;

    // Errors wait until the echo is restored.
    let ask = |text: &str| {
        io::stderr().write_all(text.as_bytes())?;
        first_line(stdin.lock())
    };
    let first = ask("Password: ");
    let second = ask("Repeat the password: ");
    tcsetattr(&stdin, SetArg::TCSANOW, &original)?;

    match (first?, second?) {
        (first, second) if first == second => Ok(first),
        _ => Err(io::Error::other("the two entries differ")),
    }
}
