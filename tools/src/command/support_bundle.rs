//! `corelog support-bundle`: saves the output of the read-only commands in an archive.
//!
//! A bundle is most needed when the cluster is unwell, so a part that fails is recorded and the rest is still collected.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use clap::Args;
use corelog_client::address::Address;
use corelog_client::admin;
use corelog_client::security::Security;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use crate::connect::Connect;
use crate::denial::is_denial;
use crate::exit::{CLIENT_HELP, Failure};
use crate::offset_spec::now_ms;
use crate::output::{count, notice, show};
use crate::redact;
use crate::requests::describe_brokers;

/// The files of a bundle, and the commands that print them.
const COMMANDS: [(&str, &str); 9] = [
    ("health", "cluster health"),
    ("status", "cluster status"),
    ("log-dirs", "cluster log-dirs"),
    ("topics", "topic describe"),
    ("groups", "group list"),
    ("transactions", "txn list"),
    ("acls", "acl list"),
    ("users", "user list"),
    ("quotas", "quota list"),
];

/// Limit on the groups whose members and lag are included. Each takes several requests.
const GROUPS_MAX: usize = 100;

/// Limit on the authorization errors that are also printed. Each group and broker can have one.
const DENIALS_SHOWN_MAX: usize = 10;

/// Limit on each log and each page of metrics.
const FILE_BYTES_MAX: u64 = 64 << 20;

const ADMIN_PORT: u16 = 9644;
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = format!(
    "The archive has the cluster's health, nodes, topics, groups, transactions, ACLs, user names, quotas, broker settings\n\
     and metrics. It has no records, passwords, keys or tokens, but does have names and addresses. Its errors.txt\n\
     lists what could not be collected.\n\n\
     Examples:\n  \
       corelog support-bundle\n  \
       journalctl -u corelog --since yesterday >corelog.log; corelog support-bundle --log-file corelog.log\n\n{CLIENT_HELP}"
))]
pub(crate) struct SupportBundle {
    /// The archive to create, which must not exist [default: corelog-support-TIME.tar.gz]
    #[arg(long, short = 'o', value_name = "FILE")]
    output: Option<PathBuf>,
    /// Comma-separated admin listeners, such as http://a:9644; https uses the trust store of --command-config [default:
    /// http on port 9644 of each broker]
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = AdminListener::parse)]
    metrics: Vec<AdminListener>,
    /// A broker's log, whose last 64 MiB are included unchanged; may be repeated
    #[arg(long, value_name = "FILE")]
    log_file: Vec<PathBuf>,
    #[command(flatten)]
    connect: Connect,
}

impl SupportBundle {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let name = format!("corelog-support-{}", time.replace([':', '-'], ""));
        let path = self.output.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
        let failed = |error: io::Error| Failure::new(format!("cannot write {}: {error}", path.display()));

        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).map_err(failed)?;
        let archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        let mut bundle = Bundle { archive, directory: name.into(), errors: Vec::new() };
        let about =
            json!({ "time": time, "version": env!("CARGO_PKG_VERSION"), "bootstrap": self.connect.addresses() });
        bundle.add_json("bundle.json", &about).map_err(failed)?;
        self.collect(&mut bundle).map_err(failed)?;

        let errors = bundle.errors.iter().map(|error| format!("{error}\n")).collect::<String>();
        bundle.add("errors.txt", errors.as_bytes()).map_err(failed)?;
        bundle.archive.into_inner().and_then(GzEncoder::finish).map_err(failed)?;

        for denial in bundle.errors.iter().filter(|error| is_denial(error)).take(DENIALS_SHOWN_MAX) {
            notice(denial);
        }
        if !bundle.errors.is_empty() {
            notice(format_args!("errors.txt in the archive lists {}", count(bundle.errors.len() as u64, "problem")));
        }
        show(|out| out.line(path.display()))
    }

    fn collect(&self, bundle: &mut Bundle) -> io::Result<()> {
        let mut listeners = self.metrics.clone();
        match self.brokers() {
            Ok(brokers) => {
                self.collect_cluster(bundle, brokers.iter().map(|broker| broker.id))?;
                if listeners.is_empty() {
                    listeners = default_listeners(&brokers);
                    if listeners.len() < brokers.len() {
                        let error = "metrics: several brokers share a host; name their ports in --metrics";
                        bundle.errors.push(error.to_owned());
                    }
                }
            }
            Err(failure) => bundle.errors.push(failure.message),
        }

        let security = self.connect.config().security;
        for listener in listeners {
            let name = format!("metrics/{}-{}.txt", listener.address.host, listener.address.port);
            bundle.add_or_record(&name, listener.metrics(&security))?;
        }
        for (number, path) in (1..).zip(&self.log_file) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            bundle.add_or_record(&format!("logs/{number}-{name}"), read_end(path))?;
        }
        Ok(())
    }

    fn brokers(&self) -> Result<Vec<admin::BrokerDescription>, Failure> {
        describe_brokers(&mut self.connect.connect()?)
    }

    fn collect_cluster(&self, bundle: &mut Bundle, brokers: impl Iterator<Item = i32>) -> io::Result<()> {
        let mut groups = Vec::new();
        for (name, line) in COMMANDS {
            let Some(output) = self.capture(bundle, line, &[])? else { continue };
            bundle.add_json(&format!("{name}.json"), &output)?;
            if name == "groups"
                && let Some(listed) = output.as_array()
            {
                groups.extend(listed.iter().filter_map(|entry| entry["group"].as_str()).map(str::to_owned));
            }
        }

        if groups.len() > GROUPS_MAX {
            bundle.errors.push(format!("only {GROUPS_MAX} of {} groups are described", groups.len()));
        }
        let mut described = Vec::new();
        for group in groups.iter().take(GROUPS_MAX) {
            described.extend(self.capture(bundle, "group describe", &[group])?);
        }
        bundle.add_json("group-details.json", &described.into())?;

        for id in brokers {
            let targets = [format!("broker:{id}"), format!("loggers:{id}")];
            if let Some(mut output) = self.capture(bundle, "config get --all", &[&targets[0], &targets[1]])? {
                redact_settings(&mut output);
                bundle.add_json(&format!("configs/broker-{id}.json"), &output)?;
            }
        }
        Ok(())
    }

    /// Runs a command of this program, records its errors, and returns its JSON if it has printed any.
    fn capture(&self, bundle: &mut Bundle, line: &str, operands: &[&str]) -> io::Result<Option<Value>> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(line.split(' ')).arg("--json").env_remove("RUST_LOG").stdin(Stdio::null());
        self.connect.pass_to(&mut command);
        let output = command.arg("--").args(operands).output()?;

        let errors = String::from_utf8_lossy(&output.stderr);
        // Without an authorizer there are no ACLs to miss.
        let errors = errors.lines().filter(|error| !error.contains("SECURITY_DISABLED"));
        bundle.errors.extend(errors.map(|error| format!("{line}: {}", error.trim_start_matches("corelog: "))));
        Ok(serde_json::from_slice(&output.stdout).ok())
    }
}

/// Returns the default admin listener of each host that has a broker.
fn default_listeners(brokers: &[admin::BrokerDescription]) -> Vec<AdminListener> {
    let mut hosts: Vec<&str> = brokers.iter().map(|broker| &*broker.address.host).collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts.into_iter().map(|host| AdminListener { address: Address::new(host, ADMIN_PORT), is_tls: false }).collect()
}

/// Removes secrets and documentation from every setting and synonym in the output of `corelog config get`.
fn redact_settings(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact_settings),
        Value::Object(fields) => {
            fields.remove("documentation");
            if let (Some(Value::String(key)), Some(Value::String(text))) = (fields.get("key"), fields.get("value")) {
                fields["value"] = redact::setting(key, text).into();
            }
            fields.values_mut().for_each(redact_settings);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn read_end(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    if length > FILE_BYTES_MAX {
        file.seek(SeekFrom::Start(length - FILE_BYTES_MAX))?;
    }

    let mut contents = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut contents)?;
    Ok(contents)
}

/// An archive that is being written.
struct Bundle {
    archive: tar::Builder<GzEncoder<File>>,
    directory: PathBuf,
    errors: Vec<String>,
}

impl Bundle {
    fn add(&mut self, name: &str, contents: &[u8]) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(contents.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now_ms().unsigned_abs() / 1_000);
        self.archive.append_data(&mut header, self.directory.join(name), contents)
    }

    fn add_json(&mut self, name: &str, value: &Value) -> io::Result<()> {
        self.add(name, format!("{value:#}\n").as_bytes())
    }

    fn add_or_record(&mut self, name: &str, contents: io::Result<Vec<u8>>) -> io::Result<()> {
        match contents {
            Ok(contents) => self.add(name, &contents)?,
            Err(error) => self.errors.push(format!("{name}: {error}")),
        }
        Ok(())
    }
}

/// The HTTP listener of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AdminListener {
    address: Address,
    is_tls: bool,
}

impl AdminListener {
    fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        match (scheme, rest.trim_end_matches("/metrics").trim_end_matches('/').parse()) {
            ("http" | "https", Ok(address)) => Ok(Self { address, is_tls: scheme == "https" }),
            _ => Err("expected http://HOST:PORT or https://HOST:PORT".to_owned()),
        }
    }

    /// Fetches `/metrics`. With HTTP/1.0, the body is not chunked and ends with the connection.
    fn metrics(&self, security: &Security) -> io::Result<Vec<u8>> {
        if self.is_tls && security.tls.is_none() {
            return Err(io::Error::other("https needs a --command-config with TLS"));
        }
        let plaintext = Security::default();
        let security = if self.is_tls { security } else { &plaintext };

        let mut socket = Err(io::Error::other("the host has no address"));
        for candidate in (&*self.address.host, self.address.port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&candidate, ADMIN_TIMEOUT));
        }
        let socket = socket?;
        socket.set_read_timeout(Some(ADMIN_TIMEOUT))?;

        let mut stream = security.wrap(socket, &self.address.host)?;
        stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", self.address).as_bytes())?;
        stream.flush()?;

        let mut response = String::new();
        stream.take(FILE_BYTES_MAX).read_to_string(&mut response)?;
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.split(' ').nth(1) == Some("200") => Ok(body.into()),
            _ => Err(io::Error::other(format!(
                "unexpected response {:.80?}",
                response.lines().next().unwrap_or_default()
            ))),
        }
    }
}
