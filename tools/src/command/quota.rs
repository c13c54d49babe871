//! `corelog quota`: manages client quotas (KIP-546).

use std::str::FromStr;

use clap::{Args, Subcommand};
use corelog_client::driver::Driver;
use corelog_client::quotas::{self, ENTITY_TYPES, Entity, Quota, entity_name, sort_entity};
use serde_json::{Map, Value, json};

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, show};
use crate::requests::request;
use crate::units;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "An entity is user:NAME, client-id:NAME, both together, or ip:ADDRESS. Without a name, such as `user`, it is the\n\
     default for each one that has no quota of its own. Quotas apply per broker:\n  \
       producer_byte_rate, consumer_byte_rate   bytes per second, such as 10MiB\n  \
       request_percentage                       percent of one thread's time\n  \
       controller_mutation_rate                 partitions created or deleted per second\n  \
       connection_creation_rate                 connections per second; only for ip\n\n\
     Examples:\n  \
       corelog quota set user:alice producer_byte_rate=10MiB\n  \
       corelog quota set user client-id:backfill consumer_byte_rate=1MiB\n  \
       corelog quota list\n  \
       corelog quota delete user:alice\n\n{CLIENT_HELP}"
))]
pub(crate) struct Quotas {
    #[command(subcommand)]
    command: QuotaCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum QuotaCommand {
    /// List quotas (columns: entity, key, value)
    List,
    /// Set quotas of an entity
    Set {
        /// The entity and its quotas
        #[arg(required = true, value_name = "ENTITY|KEY=VALUE")]
        word: Vec<Word>,
    },
    /// Remove quotas of an entity
    Delete {
        /// The entity, and the keys to remove [default: all]
        #[arg(required = true, value_name = "ENTITY|KEY")]
        word: Vec<Word>,
    },
}

/// A positional argument.
#[derive(Clone, Debug)]
enum Word {
    Entity(String, Option<String>),
    Key(String),
    Value(String, f64),
}

impl FromStr for Word {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The name of a user can be a distinguished name, with `=`.
        let (kind, name) = match text.split_once(':') {
            Some((kind, name)) => (kind, Some(name.to_owned())),
            None => (text, None),
        };
        if ENTITY_TYPES.contains(&kind) && name.as_deref() != Some("") {
            return Ok(Self::Entity(kind.to_owned(), name));
        }
        if name.is_some() {
            return Err("an entity is user[:NAME], client-id[:NAME] or ip[:ADDRESS]".to_owned());
        }

        let Some((key, value)) = text.split_once('=') else { return Ok(Self::Key(text.to_owned())) };
        match units::convert(key, value).parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(Self::Value(key.to_owned(), number)),
            _ => Err(format!("\"{value}\" is not a number")),
        }
    }
}

/// The arguments, by kind.
#[derive(Default)]
struct Words {
    entity: Entity,
    keys: Vec<String>,
    values: Vec<(String, f64)>,
}

impl Words {
    fn sort(words: Vec<Word>) -> Result<Self, Failure> {
        let mut sorted = Self::default();
        for word in words {
            match word {
                Word::Entity(kind, name) => sorted.entity.push((kind, name)),
                Word::Key(key) => sorted.keys.push(key),
                Word::Value(key, value) => sorted.values.push((key, value)),
            }
        }

        if sorted.entity.is_empty() {
            return Err(Failure::usage("missing entity, such as user:alice; see `corelog help quota`"));
        }
        sort_entity(&mut sorted.entity);
        Ok(sorted)
    }
}

impl Quotas {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let quotas = match self.command {
            QuotaCommand::List => list(&mut self.connect.connect()?)?,
            QuotaCommand::Set { word } => vec![set(&self.connect, word)?],
            QuotaCommand::Delete { word } => vec![delete(&self.connect, word)?],
        };
        print(&quotas, self.json)
    }
}

/// Returns the values that were set.
fn set(connect: &Connect, words: Vec<Word>) -> Result<Quota, Failure> {
    let Words { entity, keys, values } = Words::sort(words)?;
    if values.is_empty() || !keys.is_empty() {
        return Err(Failure::usage("expected KEY=VALUE, such as producer_byte_rate=10MiB"));
    }

    let quota = Quota { entity, values };
    alter(&mut connect.connect()?, quota.clone(), Vec::new())?;
    Ok(quota)
}

/// Returns the values that were removed.
fn delete(connect: &Connect, words: Vec<Word>) -> Result<Quota, Failure> {
    let Words { entity, keys, values } = Words::sort(words)?;
    if !values.is_empty() {
        return Err(Failure::usage("`delete` takes keys without values"));
    }

    let mut driver = connect.connect()?;
    let existing = list(&mut driver)?.into_iter().filter(|quota| quota.entity == entity);
    let mut values: Vec<_> = existing.flat_map(|quota| quota.values).collect();
    values.retain(|(key, _)| keys.is_empty() || keys.contains(key));
    if values.is_empty() {
        return Err(Failure::new(format!("{} has no such quota; see `corelog quota list`", entity_name(&entity))));
    }

    let removed = values.iter().map(|(key, _)| key.clone()).collect();
    alter(&mut driver, Quota { entity: entity.clone(), values: Vec::new() }, removed)?;
    Ok(Quota { entity, values })
}

fn list(driver: &mut Driver) -> Result<Vec<Quota>, Failure> {
    let all = request(driver, quotas::describe_quotas(), quotas::decode_describe_quotas)?;
    all.map_err(|error| Failure::new(format!("cannot list quotas: {error}")))
}

fn alter(driver: &mut Driver, quota: Quota, removed: Vec<String>) -> Result<(), Failure> {
    let name = entity_name(&quota.entity);
    let result = request(driver, quotas::alter_quota(quota, removed), quotas::decode_set_quota)?;
    result.map_err(|error| Failure::new(format!("cannot change the quotas of {name}: {error}")))
}

fn print(all: &[Quota], json: bool) -> Result<(), Failure> {
    let mut table = Table::new(&["ENTITY", "KEY", "VALUE"]);
    let mut entries = Vec::new();
    for Quota { entity, values } in all {
        for (key, value) in values {
            table.row([entity_name(entity), key.clone(), value.to_string()]);
        }
        let entity: Map<_, _> = entity.iter().map(|(kind, name)| (kind.clone(), json!(name))).collect();
        let values: Map<_, _> = values.iter().map(|(key, value)| (key.clone(), Value::from(*value))).collect();
        entries.push(json!({ "entity": entity, "quotas": values }));
    }
    show(|out| if json { out.json(&entries.into()) } else { out.table(&table) })
}
