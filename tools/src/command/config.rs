//! `corelog config`: describes and alters the settings of topics, groups and brokers, and log levels.

use std::fmt;
use std::str::FromStr;

use clap::{Args, Subcommand};
use corelog_base::config::nearest;
use corelog_client::admin::{self, ApiError, ConfigChange, ConfigEntry, Resource};
use corelog_client::call::Target as Broker;
use corelog_client::driver::Driver;
use corelog_wire::api::describe_configs as kinds;
use corelog_wire::api::incremental_alter_configs::{APPEND_OPERATION, SET_OPERATION, SUBTRACT_OPERATION};
use corelog_wire::error_code::ErrorCode;
use serde_json::{Value, json};

use crate::connect::{Connect, no_such_topic};
use crate::exit::{CLIENT_HELP, Failure, fail_if_any};
use crate::output::{Table, show};
use crate::requests::{config_change, request};
use crate::units;

const TARGETS: &str = "a target is topic:NAME, group:NAME, broker[:ID], loggers[:ID] or client-metrics:NAME";

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Targets:\n  \
       topic:NAME            a topic\n  \
       group:NAME            a consumer, share or streams group\n  \
       broker:ID, broker     one broker, or the cluster-wide defaults\n  \
       loggers:ID, loggers   the log levels of one broker or of all running ones, until their next start\n  \
       client-metrics:NAME   a subscription to the metrics of clients\n\n\
     Durations and sizes may have units, such as 7d and 1GiB.\n\n\
     Examples:\n  \
       corelog config get topic:orders\n  \
       corelog config get broker:1 log.retention.ms message.max.bytes\n  \
       corelog config set topic:orders topic:payments retention.ms=7d\n  \
       corelog config set group:workers share.auto.offset.reset=earliest\n  \
       corelog config set loggers:1 corelog.shard=debug\n  \
       corelog config set topic:orders --unset retention.ms\n\n{CLIENT_HELP}"
))]
pub(crate) struct Config {
    #[command(subcommand)]
    command: ConfigCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Show settings (columns: target, key, value, source)
    Get(Get),
    /// Change settings
    Set(Set),
}

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  corelog config get topic:orders\n  corelog config get topic:orders --all --docs\n  \
    corelog config get broker:1 log.retention.ms"
)]
struct Get {
    /// Targets (see `corelog help config`) and keys to show [default: explicitly set keys]
    #[arg(required = true, value_name = "TARGET|KEY")]
    word: Vec<Argument>,
    /// Include settings that have their default value
    #[arg(long, short = 'a')]
    all: bool,
    /// Include each setting's type and description
    #[arg(long)]
    docs: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog config set topic:orders retention.ms=7d cleanup.policy+=compact\n  \
    corelog config set broker message.max.bytes=2MiB\n  corelog config set topic:orders --unset retention.ms")]
struct Set {
    /// Targets (see `corelog help config`) and changes: KEY=VALUE, or KEY+=ITEM and KEY-=ITEM for lists
    #[arg(required = true, value_name = "TARGET|KEY=VALUE")]
    word: Vec<Argument>,
    /// Reset a setting to its default; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Validate the changes without applying them
    #[arg(long)]
    validate_only: bool,
}

/// A config resource.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Target {
    Topic(String),
    Broker(i32),
    AllBrokers,
    Group(String),
    Loggers(i32),
    /// Stands for [`Self::Loggers`] of each broker.
    AllLoggers,
    ClientMetrics(String),
}

impl Target {
    fn resource(&self) -> Resource {
        let (kind, name) = match self {
            Self::Topic(name) => (kinds::TOPIC_RESOURCE, name.clone()),
            Self::Broker(id) => (kinds::BROKER_RESOURCE, id.to_string()),
            Self::AllBrokers => (kinds::BROKER_RESOURCE, String::new()),
            Self::Group(name) => (kinds::GROUP_RESOURCE, name.clone()),
            Self::Loggers(id) => (kinds::BROKER_LOGGER_RESOURCE, id.to_string()),
            Self::AllLoggers => (kinds::BROKER_LOGGER_RESOURCE, String::new()),
            Self::ClientMetrics(name) => (kinds::CLIENT_METRICS_RESOURCE, name.clone()),
        };
        Resource { kind, name }
    }

    /// Returns the broker to send the request to. Per-broker settings are only available from that broker.
    fn destination(&self) -> Broker {
        match self {
            Self::Broker(id) | Self::Loggers(id) => Broker::Broker(*id),
            Self::Topic(_) | Self::AllBrokers | Self::Group(_) | Self::AllLoggers | Self::ClientMetrics(_) => {
                Broker::Any
            }
        }
    }

    /// Returns the config sources of the values that are not defaults. Loggers do not tell, so all of them count.
    fn own_sources(&self) -> &'static [i8] {
        match self {
            Self::Topic(_) => &[kinds::TOPIC_SOURCE],
            Self::Broker(_) | Self::AllBrokers => {
                &[kinds::DYNAMIC_BROKER_SOURCE, kinds::DYNAMIC_DEFAULT_BROKER_SOURCE, kinds::STATIC_BROKER_SOURCE]
            }
            Self::Group(_) => &[kinds::GROUP_SOURCE],
            Self::Loggers(_) | Self::AllLoggers => &[kinds::DYNAMIC_BROKER_LOGGER_SOURCE],
            Self::ClientMetrics(_) => &[kinds::CLIENT_METRICS_SOURCE],
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic:{name}"),
            Self::Broker(id) => write!(f, "broker:{id}"),
            Self::AllBrokers => f.write_str("broker"),
            Self::Group(name) => write!(f, "group:{name}"),
            Self::Loggers(id) => write!(f, "loggers:{id}"),
            Self::AllLoggers => f.write_str("loggers"),
            Self::ClientMetrics(name) => write!(f, "client-metrics:{name}"),
        }
    }
}

/// A positional argument.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Argument {
    Target(Target),
    Key(String),
    Change { key: String, operation: i8, value: String },
}

impl FromStr for Argument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // A group id may contain `=`, but no key contains `:`.
        if let Some((key, value)) = text.split_once('=')
            && !key.contains(':')
        {
            let (key, operation) = match (key.strip_suffix('+'), key.strip_suffix('-')) {
                (Some(key), _) => (key, APPEND_OPERATION),
                (_, Some(key)) => (key, SUBTRACT_OPERATION),
                _ => (key, SET_OPERATION),
            };
            return match key.trim() {
                "" => Err("no key before =; expected KEY=VALUE, such as retention.ms=7d".to_owned()),
                key => Ok(Self::Change { key: key.to_owned(), operation, value: units::convert(key, value.trim()) }),
            };
        }

        let broker_id = |id: &str| match id.parse() {
            Ok(id) if id >= 0 => Ok(id),
            _ => Err(format!("invalid broker id \"{id}\"; see `corelog cluster info`")),
        };
        match text.split_once(':') {
            Some((_, "")) => Err(TARGETS.to_owned()),
            Some(("topic", name)) => Ok(Self::Target(Target::Topic(name.to_owned()))),
            Some(("group", name)) => Ok(Self::Target(Target::Group(name.to_owned()))),
            Some(("client-metrics", name)) => Ok(Self::Target(Target::ClientMetrics(name.to_owned()))),
            Some(("broker", id)) => Ok(Self::Target(Target::Broker(broker_id(id)?))),
            Some(("loggers", id)) => Ok(Self::Target(Target::Loggers(broker_id(id)?))),
            Some(_) => Err(TARGETS.to_owned()),
            None if matches!(text, "broker" | "brokers") => Ok(Self::Target(Target::AllBrokers)),
            None if text == "loggers" => Ok(Self::Target(Target::AllLoggers)),
            None if matches!(text, "" | "topic" | "group") => Err(TARGETS.to_owned()),
            None => Ok(Self::Key(text.to_owned())),
        }
    }
}

impl Config {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match &self.command {
            ConfigCommand::Get(get) => get.run(&self.connect, self.json),
            ConfigCommand::Set(set) => set.run(&self.connect, self.json),
        }
    }
}

fn targets(words: &[Argument]) -> Result<Vec<Target>, Failure> {
    let mut targets: Vec<Target> = Vec::new();
    for word in words {
        if let Argument::Target(target) = word
            && !targets.contains(target)
        {
            targets.push(target.clone());
        }
    }

    if targets.is_empty() {
        return Err(Failure::usage(format!("missing target; {TARGETS}")));
    }
    Ok(targets)
}

/// Replaces [`Target::AllLoggers`]. Fails if a target names a broker that is not in the cluster.
fn resolve_brokers(driver: &Driver, targets: Vec<Target>) -> Result<Vec<Target>, Failure> {
    let ids: Vec<i32> = driver.client().metadata().brokers().map(|(id, _)| id).collect();
    let mut resolved = Vec::new();
    for target in targets {
        if let Broker::Broker(id) = target.destination()
            && !ids.contains(&id)
        {
            let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
            return Err(Failure::new(format!("broker {id} does not exist; broker ids: {}", ids.join(", "))));
        }

        if target == Target::AllLoggers {
            resolved.extend(ids.iter().copied().map(Target::Loggers));
        } else {
            resolved.push(target);
        }
    }
    Ok(resolved)
}

fn error_message(target: &Target, cause: &ApiError) -> String {
    match (target, cause.error) {
        (Target::Topic(name), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => no_such_topic(name),
        _ => format!("{target}: {cause}"),
    }
}

impl Get {
    fn run(&self, connect: &Connect, json: bool) -> Result<(), Failure> {
        let mut keys = Vec::new();
        for word in &self.word {
            match word {
                Argument::Target(_) => {}
                Argument::Key(key) => keys.push(key.clone()),
                Argument::Change { key, .. } => {
                    return Err(Failure::usage(format!(
                        "`get` does not take values; use `corelog config set` to set {key}"
                    )));
                }
            }
        }
        let targets = targets(&self.word)?;

        let mut driver = connect.connect()?;
        let targets = resolve_brokers(&driver, targets)?;
        let mut found = Vec::new();
        for target in &targets {
            let call = admin::describe_configs(vec![target.resource()], None, self.docs || json);
            let described = request(&mut driver, call.to(target.destination()), admin::decode_describe_configs)?;
            let Some((_, settings)) = described.into_iter().next() else {
                return Err(Failure::new(format!("{target} is missing from the response")));
            };
            let settings = settings.map_err(|error| Failure::new(error_message(target, &error)))?;
            found.push((target, self.selected(target, settings, &keys)?));
        }
        self.show(&found, keys.is_empty(), json)
    }

    /// Filters `settings` by `keys` and `--all`. Fails on an unknown key.
    fn selected(
        &self,
        target: &Target,
        settings: Vec<ConfigEntry>,
        keys: &[String],
    ) -> Result<Vec<ConfigEntry>, Failure> {
        if let Some(key) = keys.iter().find(|key| settings.iter().all(|setting| setting.name != **key)) {
            let names = settings.iter().map(|setting| setting.name.as_str());
            let suggestion =
                nearest(key, names).map_or(String::new(), |suggestion| format!("; did you mean {suggestion}?"));
            return Err(Failure::new(match target {
                // The cluster-wide resource only lists keys that were set explicitly.
                Target::AllBrokers => format!("{key} has no cluster-wide value"),
                _ => format!("{target} has no setting {key}{suggestion}"),
            }));
        }

        let is_selected = |setting: &ConfigEntry| {
            if keys.is_empty() {
                self.all || target.own_sources().contains(&setting.source)
            } else {
                keys.contains(&setting.name)
            }
        };
        Ok(settings.into_iter().filter(is_selected).collect())
    }

    fn show(&self, found: &[(&Target, Vec<ConfigEntry>)], is_unfiltered: bool, json: bool) -> Result<(), Failure> {
        show(|out| {
            if json {
                let targets: Vec<_> = found
                    .iter()
                    .map(|(target, settings)| {
                        let settings: Vec<_> = settings.iter().map(json_of).collect();
                        json!({ "target": target.to_string(), "settings": settings })
                    })
                    .collect();
                return out.json(&targets.into());
            }
            let is_empty = found.iter().all(|(_, settings)| settings.is_empty());
            if is_empty && is_unfiltered && out.is_terminal() {
                return out.line("no overrides; use --all to show the defaults");
            }

            let mut table = Table::new(if self.docs {
                &["TARGET", "KEY", "VALUE", "SOURCE", "TYPE", "DESCRIPTION"]
            } else {
                &["TARGET", "KEY", "VALUE", "SOURCE"]
            });
            for (target, settings) in found {
                for setting in settings {
                    table.row(self.cells(target, setting));
                }
            }
            out.table(&table)
        })
    }

    fn cells(&self, target: &Target, setting: &ConfigEntry) -> Vec<String> {
        let value =
            if setting.is_sensitive { "(secret)".to_owned() } else { setting.value.clone().unwrap_or_default() };
        let mut cells =
            vec![target.to_string(), setting.name.clone(), value, admin::source_name(setting.source).to_owned()];
        if self.docs {
            cells.push(type_name(setting.kind).to_owned());
            cells.push(setting.documentation.clone().unwrap_or_default());
        }
        cells
    }
}

impl Set {
    fn run(&self, connect: &Connect, json: bool) -> Result<(), Failure> {
        let changes = self.changes()?;
        let targets = targets(&self.word)?;
        if changes.is_empty() {
            return Err(Failure::usage("nothing to change; specify KEY=VALUE or --unset KEY"));
        }

        let mut driver = connect.connect()?;
        let targets = resolve_brokers(&driver, targets)?;
        let mut failures = Vec::new();
        let mut changed = Vec::new();
        for target in &targets {
            let mut changes = changes.clone();
            if let Target::Loggers(_) = target {
                // Brokers accept log levels only in upper case.
                for level in changes.iter_mut().flat_map(|change| &mut change.value) {
                    level.make_ascii_uppercase();
                }
            }
            let call = admin::alter_configs(vec![(target.resource(), changes)], self.validate_only);
            let outcome = request(&mut driver, call.to(target.destination()), admin::decode_alter_configs)?;
            match outcome.into_iter().next() {
                Some((_, Ok(()))) => changed.push(target.to_string()),
                Some((_, Err(error))) => failures.push(error_message(target, &error)),
                None => failures.push(format!("{target} is missing from the response")),
            }
        }

        show(|out| match (json, out.is_terminal()) {
            (true, _) => out.json(&json!({ "changed": changed, "validateOnly": self.validate_only })),
            (false, true) => {
                let done = if self.validate_only { "can be changed" } else { "was changed" };
                changed.iter().try_for_each(|target| out.line(format_args!("{target} {done}")))
            }
            (false, false) => Ok(()),
        })?;
        fail_if_any(&failures)
    }

    fn changes(&self) -> Result<Vec<ConfigChange>, Failure> {
        let mut changes = Vec::new();
        for word in &self.word {
            match word {
                Argument::Target(_) => {}
                Argument::Key(key) => {
                    return Err(Failure::usage(format!("\"{key}\" is neither KEY=VALUE nor a target; {TARGETS}")));
                }
                Argument::Change { key, operation, value } => {
                    changes.push(ConfigChange { name: key.clone(), operation: *operation, value: Some(value.clone()) });
                }
            }
        }
        changes.extend(self.unset.iter().map(|key| config_change(key, None)));
        Ok(changes)
    }
}

fn type_name(kind: i8) -> &'static str {
    match kind {
        kinds::BOOLEAN_TYPE => "boolean",
        kinds::STRING_TYPE => "string",
        kinds::INT_TYPE => "int",
        kinds::SHORT_TYPE => "short",
        kinds::LONG_TYPE => "long",
        kinds::DOUBLE_TYPE => "double",
        kinds::LIST_TYPE => "list",
        kinds::CLASS_TYPE => "class",
        kinds::PASSWORD_TYPE => "password",
        _ => "unknown",
    }
}

fn json_of(setting: &ConfigEntry) -> Value {
    let synonyms: Vec<_> = setting
        .synonyms
        .iter()
        .map(|(name, value, from)| json!({ "key": name, "value": value, "source": admin::source_name(*from) }))
        .collect();
    json!({
        "key": setting.name,
        "value": setting.value,
        "source": admin::source_name(setting.source),
        "type": type_name(setting.kind),
        "readOnly": setting.is_read_only,
        "sensitive": setting.is_sensitive,
        "synonyms": synonyms,
        "documentation": setting.documentation,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_positional_arguments() {
        let target = |target| Ok(Argument::Target(target));
        assert_eq!("topic:a".parse(), target(Target::Topic("a".to_owned())));
        assert_eq!("broker:7".parse(), target(Target::Broker(7)));
        assert_eq!("group:a=b".parse(), target(Target::Group("a=b".to_owned())));
        assert_eq!("broker".parse(), target(Target::AllBrokers));
        assert_eq!("retention.ms".parse(), Ok(Argument::Key("retention.ms".to_owned())));
        let change = |key: &str, operation, value: &str| {
            Ok(Argument::Change { key: key.to_owned(), operation, value: value.to_owned() })
        };
        assert_eq!("a=1".parse(), change("a", SET_OPERATION, "1"));
        assert_eq!("a=".parse(), change("a", SET_OPERATION, ""));
        assert_eq!("a+=b=c".parse(), change("a", APPEND_OPERATION, "b=c"));
        assert_eq!("a-=b".parse(), change("a", SUBTRACT_OPERATION, "b"));
        assert_eq!("a=topic:b".parse(), change("a", SET_OPERATION, "topic:b"));
        for (text, selected) in [
            ("=1", "no key"),
            ("topic:", "a target is"),
            ("queue:g", "a target is"),
            ("broker:x", "invalid broker id"),
            ("topic", "a target is"),
        ] {
            assert!(text.parse::<Argument>().unwrap_err().contains(selected), "{text}");
        }
    }
}
