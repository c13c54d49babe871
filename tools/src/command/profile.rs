//! `corelog profile`: manages named connection settings.

use std::path::{self, PathBuf};

use clap::{Args, Subcommand};
use corelog_client::address::Address;
use corelog_client::security::{Properties, Security};
use corelog_engine::config::read_properties;
use serde_json::json;

use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, show};
use crate::profiles::{self, BOOTSTRAP_KEY, Profiles};
use crate::{redact, units};

#[derive(Debug, Args)]
#[command(after_help = format!(
    "A client command uses the profile in --profile or CORELOG_PROFILE; its own --bootstrap and --command-config\n\
     override that. It uses the current profile only if neither these options nor their variables are set.\n\
     Profiles are files of Kafka client properties in ~/.config/corelog/profiles, readable only by you.\n\n\
     Examples:\n  \
       corelog profile create prod --bootstrap a:9092,b:9092 --command-config client.properties\n  \
       corelog topic list --profile prod\n  \
       corelog profile use prod\n  \
       corelog profile use --none\n\n{CLIENT_HELP}"
))]
pub(crate) struct Profile {
    #[command(subcommand)]
    command: ProfileCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum ProfileCommand {
    /// Save a profile
    Create(Create),
    /// List profiles (columns: name, current, bootstrap brokers, security protocol)
    List,
    /// Show a profile without its secrets (columns: key, value)
    Show(Name),
    /// Make a profile the current one
    Use {
        /// Profile name
        #[arg(value_parser = profiles::name, required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile, and so the broker on this machine
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Delete a profile
    Delete(Name),
}

#[derive(Debug, Args)]
struct Name {
    /// Profile name
    #[arg(value_parser = profiles::name)]
    name: String,
}

#[derive(Debug, Args)]
struct Create {
    #[command(flatten)]
    profile: Name,
    /// Comma-separated bootstrap brokers [default: bootstrap.servers of --command-config]
    #[arg(long, short = 'b', value_name = "HOST:PORT", value_delimiter = ',', visible_aliases = ["bootstrap-server", "brokers"])]
    bootstrap: Vec<Address>,
    /// Kafka client properties to copy into the profile
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// Kafka client property, such as security.protocol=SSL; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = units::setting)]
    set: Vec<(String, String)>,
    /// Replace an existing profile
    #[arg(long)]
    replace: bool,
}

impl Profile {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let profiles = Profiles::locate().map_err(Failure::new)?;
        let done = match &self.command {
            ProfileCommand::List => return list(&profiles, self.json),
            ProfileCommand::Show(Name { name }) => {
                return print(&profiles.read(name).map_err(Failure::new)?, self.json);
            }
            ProfileCommand::Create(create) => create.run(&profiles),
            ProfileCommand::Use { name: Some(name), .. } => {
                profiles.existing(name).and_then(|_| profiles.set_current(Some(name)))
            }
            ProfileCommand::Use { name: None, .. } => profiles.set_current(None),
            ProfileCommand::Delete(Name { name }) => profiles.delete(name),
        };
        done.map_err(Failure::new)?;
        list(&profiles, self.json)
    }
}

impl Create {
    fn run(&self, profiles: &Profiles) -> Result<(), String> {
        let name = &self.profile.name;
        if profiles.path(name).exists() && !self.replace {
            return Err(format!("profile {name} already exists; use --replace"));
        }

        let mut properties = match &self.command_config {
            Some(file) => read_properties(file).map_err(|error| error.to_string())?,
            None => Properties::new(),
        };
        properties.extend(self.set.iter().cloned());
        if !self.bootstrap.is_empty() {
            let addresses: Vec<_> = self.bootstrap.iter().map(ToString::to_string).collect();
            properties.insert(BOOTSTRAP_KEY.to_owned(), addresses.join(","));
        }

        // The profile is used from any directory.
        for (key, value) in &mut properties {
            if key.ends_with(".location") && !value.is_empty() {
                *value = path::absolute(&*value).map_err(|error| format!("{key}: {error}"))?.display().to_string();
            }
        }

        profiles::bootstrap(&properties).map_err(|error| format!("{error}; use --bootstrap HOST:PORT"))?;
        Security::from_properties(&properties).map_err(|error| error.to_string())?;
        profiles.write(name, &properties)
    }
}

fn list(profiles: &Profiles, json: bool) -> Result<(), Failure> {
    let current = profiles.current().map_err(Failure::new)?;
    let mut table = Table::new(&["PROFILE", "CURRENT", "BOOTSTRAP", "PROTOCOL"]);
    let mut entries = Vec::new();
    for (name, properties) in profiles.all().map_err(Failure::new)? {
        let is_current = current.as_ref() == Some(&name);
        let bootstrap = properties.get(BOOTSTRAP_KEY).map_or("-", String::as_str);
        let protocol = properties.get("security.protocol").map_or("PLAINTEXT", String::as_str);
        table.row([name.as_str(), if is_current { "yes" } else { "no" }, bootstrap, protocol].map(str::to_owned));
        entries.push(json!({
            "profile": name,
            "current": is_current,
            "bootstrap": bootstrap,
            "protocol": protocol,
            "file": profiles.path(&name).to_string_lossy(),
        }));
    }
    show(|out| if json { out.json(&entries.into()) } else { out.table(&table) })
}

fn print(properties: &Properties, json: bool) -> Result<(), Failure> {
    let shown: Properties = properties.iter().map(|(key, value)| (key.clone(), redact::setting(key, value))).collect();
    let mut table = Table::new(&["KEY", "VALUE"]);
    for (key, value) in &shown {
        table.row([key.clone(), value.clone()]);
    }
    show(|out| if json { out.json(&json!(shown)) } else { out.table(&table) })
}
