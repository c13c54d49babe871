//! `corelog topic`: topic administration.

mod delete_records;

use std::time::Duration;

use clap::{Args, Subcommand};
use corelog_client::admin::{self, ApiError, ConfigEntry, CreatedTopic, NewTopic, TopicDescription};
use corelog_client::consumer::Position;
use corelog_client::driver::Driver;
use corelog_client::offsets::{Offsets, offsets};
use corelog_wire::api::describe_configs::TOPIC_SOURCE;
use corelog_wire::error_code::ErrorCode;
use serde_json::{Value, json};

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure, fail_if_any};
use crate::output::{Output, OutputError, Table, count, is_internal, notice, or_dash, show};
use crate::requests::{config_change, describe_named, request, topic_failure, topic_resource};
use crate::units;

/// Time limit for listing offsets in `describe`, unless `--timeout` is lower.
const OFFSETS_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Examples:\n  \
       corelog topic create orders --partitions 12 --config retention.ms=7d\n  \
       corelog topic list\n  \
       corelog topic describe orders\n  \
       corelog topic alter orders --partitions 24 --config cleanup.policy=compact\n  \
       corelog topic delete orders payments\n\n{CLIENT_HELP}"
))]
pub(crate) struct Topic {
    #[command(subcommand)]
    command: TopicCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum TopicCommand {
    /// Create a topic
    Create(Create),
    /// List topics (columns: name, partitions, replication factor)
    List(List),
    /// Describe topics (columns: topic, partition, leader, leader epoch, replicas, ISR, first offset, next offset)
    Describe(Describe),
    /// Add partitions to a topic, or change its replication factor or settings
    Alter(Alter),
    /// Delete topics and their records
    Delete(Delete),
    /// Delete the oldest records of a topic
    DeleteRecords(delete_records::DeleteRecords),
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog topic create orders\n  \
    corelog topic create orders --partitions 12 --config retention.ms=7d --config compression.type=zstd")]
struct Create {
    /// Topic name
    name: String,
    /// Number of partitions [default: the broker's num.partitions]
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replicas per partition [default: the broker's default.replication.factor]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Topic setting, in which durations and sizes may have units such as 7d and 1GiB; may be repeated
    #[arg(long, short = 'c', value_name = "KEY=VALUE", value_parser = units::setting)]
    config: Vec<(String, String)>,
    /// Do not fail if the topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Validate the request without creating the topic
    #[arg(long)]
    validate_only: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog topic list\n  corelog topic list | cut -f1")]
struct List {
    /// Include internal topics
    #[arg(long)]
    internal: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog topic describe\n  corelog topic describe orders --json")]
struct Describe {
    /// Topics to describe [default: all except internal topics]
    name: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog topic alter orders --partitions 24\n  \
    corelog topic alter orders --config retention.ms=60000 --unset segment.ms")]
struct Alter {
    /// Topic name
    name: String,
    /// New total number of partitions; can only increase
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Topic setting, in which durations and sizes may have units such as 7d and 1GiB; may be repeated
    #[arg(long, short = 'c', value_name = "KEY=VALUE", value_parser = units::setting)]
    config: Vec<(String, String)>,
    /// New number of replicas per partition; waits for the copying. `corelog cluster replicate` can throttle it
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Reset a setting to its default; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog topic delete orders\n  corelog topic delete old-1 old-2 --if-exists")]
struct Delete {
    /// Topics to delete
    #[arg(required = true)]
    name: Vec<String>,
    /// Do not fail if a topic does not exist
    #[arg(long)]
    if_exists: bool,
    /// Confirm the deletion of internal topics, such as __consumer_offsets
    #[arg(long, short = 'y')]
    yes: bool,
}

impl Topic {
    pub(crate) fn run(self) -> Result<(), Failure> {
        if let TopicCommand::Alter(alter) = &self.command
            && alter.partitions.is_none()
            && alter.replication_factor.is_none()
            && alter.config.is_empty()
            && alter.unset.is_empty()
        {
            let message = format!(
                "nothing to change in {}; specify --partitions, --replication-factor, --config or --unset",
                alter.name
            );
            return Err(Failure::usage(message));
        }

        let mut driver = self.connect.connect()?;
        match &self.command {
            TopicCommand::Create(create) => create.run(&mut driver, self.json),
            TopicCommand::List(list) => list.run(&mut driver, self.json),
            TopicCommand::Describe(describe) => {
                let wait = self.connect.timeout().min(OFFSETS_WAIT);
                describe.run(&mut driver, self.json, wait)
            }
            TopicCommand::Alter(alter) => alter.run(&mut driver, &self.connect, self.json),
            TopicCommand::Delete(delete) => delete.run(&mut driver, self.json),
            TopicCommand::DeleteRecords(delete) => delete.run(&mut driver, self.connect.timeout(), self.json),
        }
    }
}

/// Extracts the only entry of a single-topic response.
fn single<T>(mut responses: Vec<T>, topic: &str) -> Result<T, Failure> {
    match responses.pop() {
        Some(response) if responses.is_empty() => Ok(response),
        _ => Err(Failure::new(format!("topic {topic} is missing from the response"))),
    }
}

impl Create {
    fn run(&self, driver: &mut Driver, json: bool) -> Result<(), Failure> {
        let topic = NewTopic {
            name: self.name.clone(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            configs: self.config.clone(),
        };
        let call = admin::create_topics(vec![topic], self.validate_only);
        let created = single(request(driver, call, admin::decode_create_topics)?, &self.name)?;

        match &created.result {
            Ok(()) => show(|out| self.show(out, &created, json)),
            Err(error) if error.error == ErrorCode::TOPIC_ALREADY_EXISTS && self.if_not_exists => {
                show(|out| match (json, out.is_terminal()) {
                    (true, _) => out.json(&json!({ "topic": self.name, "created": false })),
                    (false, true) => out.line(format_args!("topic {} already exists", self.name)),
                    (false, false) => Ok(()),
                })
            }
            Err(error) => Err(topic_failure(&self.name, "created", error)),
        }
    }

    fn show(&self, out: &mut Output, created: &CreatedTopic, json: bool) -> Result<(), OutputError> {
        let id = (!created.id.is_zero()).then(|| created.id.to_string());
        if json {
            return out.json(&json!({
                "topic": created.name,
                "created": !self.validate_only,
                "id": id,
                "partitions": created.partitions,
                "replicationFactor": created.replication_factor,
            }));
        }

        let partitions = created.partitions.or(self.partitions);
        let replicas = created.replication_factor.or(self.replication_factor);
        if out.is_terminal() {
            let done = if self.validate_only { "can be created" } else { "was created" };
            let mut details = String::new();
            if let Some(partitions) = partitions {
                details += &format!(": {}", count(partitions as u64, "partition"));
                if let Some(replicas) = replicas {
                    details += &format!(" of {}", count(replicas as u64, "replica"));
                }
            }
            return out.line(format_args!("topic {} {done}{details}", created.name));
        }

        let mut table = Table::new(&["TOPIC", "PARTITIONS", "REPLICAS", "ID"]);
        table.row([created.name.clone(), or_dash(partitions), or_dash(replicas), or_dash(id)]);
        out.table(&table)
    }
}

impl List {
    fn run(&self, driver: &mut Driver, json: bool) -> Result<(), Failure> {
        let mut topics = request(driver, admin::describe_topics(None), admin::decode_describe_topics)?;
        topics.retain(|topic| self.internal || !topic.is_internal);
        show(|out| {
            if json {
                let topics: Vec<_> = topics.iter().map(summary).collect();
                return out.json(&topics.into());
            }
            if topics.is_empty() && out.is_terminal() {
                return out.line("no topics found; `corelog topic create NAME` creates one");
            }

            let mut table = Table::new(&["TOPIC", "PARTITIONS", "REPLICAS"]);
            for topic in &topics {
                table.row([topic.name.clone(), topic.partitions.len().to_string(), replicas(topic).to_string()]);
            }
            out.table(&table)
        })
    }
}

/// Returns the largest replica count of any partition.
fn replicas(topic: &TopicDescription) -> usize {
    topic.partitions.iter().map(|partition| partition.replicas.len()).max().unwrap_or(0)
}

fn summary(topic: &TopicDescription) -> Value {
    json!({
        "topic": topic.name,
        "id": (!topic.id.is_zero()).then(|| topic.id.to_string()),
        "internal": topic.is_internal,
        "partitions": topic.partitions.len(),
        "replicationFactor": replicas(topic),
    })
}

/// A topic with its offsets and config overrides.
struct TopicDetails {
    topic: TopicDescription,
    starts: Offsets,
    ends: Offsets,
    settings: Vec<ConfigEntry>,
}

impl Describe {
    fn run(&self, driver: &mut Driver, json: bool, wait: Duration) -> Result<(), Failure> {
        let mut topics = if self.name.is_empty() {
            request(driver, admin::describe_topics(None), admin::decode_describe_topics)?
        } else {
            describe_named(driver, &self.name)?
        };
        topics.retain(|topic| topic.error.is_none() && (!topic.is_internal || !self.name.is_empty()));

        // Fetch metadata for all topics in one request.
        for topic in &topics {
            driver.client_mut().0.track_topic(&topic.name);
        }
        let mut described = Vec::new();
        for topic in topics {
            described.push(read_details(driver, topic, wait)?);
        }

        show(|out| {
            if json {
                let topics: Vec<_> = described.iter().map(TopicDetails::json).collect();
                return out.json(&topics.into());
            }
            if !out.is_terminal() {
                let mut table = Table::new(PARTITION_HEADINGS);
                for topic in &described {
                    topic.add_rows(&mut table);
                }
                return out.table(&table);
            }

            for (index, topic) in described.iter().enumerate() {
                if index > 0 {
                    out.line("")?;
                }
                topic.print_terminal(out)?;
            }
            Ok(())
        })
    }
}

const PARTITION_HEADINGS: &[&str] =
    &["TOPIC", "PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", "FIRST OFFSET", "NEXT OFFSET"];

fn read_details(driver: &mut Driver, topic: TopicDescription, wait: Duration) -> Result<TopicDetails, Failure> {
    let with_leader: Vec<i32> =
        topic.partitions.iter().filter(|entry| entry.leader.is_some()).map(|entry| entry.index).collect();
    // Describe the topic even if its offsets are unavailable.
    let mut list_offsets = |position| offsets(driver, &topic.name, &with_leader, position, false, wait);
    let known = list_offsets(Position::Beginning).and_then(|starts| Ok((starts, list_offsets(Position::End)?)));
    let (starts, ends) = known.unwrap_or_else(|error| {
        notice(format_args!("cannot list offsets of topic {}: {error}", topic.name));
        Default::default()
    });

    let resource = topic_resource(&topic.name);
    let call = admin::describe_configs(vec![resource], None, false);
    let (_, settings) = single(request(driver, call, admin::decode_describe_configs)?, &topic.name)?;
    let mut settings = settings.map_err(|error| topic_failure(&topic.name, "described", &error))?;
    settings.retain(|setting| setting.source == TOPIC_SOURCE);
    Ok(TopicDetails { topic, starts, ends, settings })
}

fn ids(ids: &[i32]) -> String {
    let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
    if ids.is_empty() { "-".to_owned() } else { ids.join(",") }
}

impl TopicDetails {
    fn add_rows(&self, table: &mut Table) {
        for partition in &self.topic.partitions {
            table.row([
                self.topic.name.clone(),
                partition.index.to_string(),
                or_dash(partition.leader),
                partition.leader_epoch.to_string(),
                ids(&partition.replicas),
                ids(&partition.isr),
                or_dash(self.starts.get(&partition.index)),
                or_dash(self.ends.get(&partition.index)),
            ]);
        }
    }

    fn print_terminal(&self, out: &mut Output) -> Result<(), OutputError> {
        let id = if self.topic.id.is_zero() { String::new() } else { format!(", id {}", self.topic.id) };
        let partitions = count(self.topic.partitions.len() as u64, "partition");
        out.heading(&format!("{}: {partitions}{id}", self.topic.name))?;
        for setting in &self.settings {
            let value = setting.value.as_deref().unwrap_or("(secret)");
            out.line(format_args!("  {} = {value}", setting.name))?;
        }

        let mut table = Table::new(PARTITION_HEADINGS);
        self.add_rows(&mut table);
        out.table(&table)
    }

    fn json(&self) -> Value {
        let mut partitions = Vec::new();
        for partition in &self.topic.partitions {
            partitions.push(json!({
                "partition": partition.index,
                "leader": partition.leader,
                "leaderEpoch": partition.leader_epoch,
                "replicas": partition.replicas,
                "isr": partition.isr,
                "firstOffset": self.starts.get(&partition.index),
                "nextOffset": self.ends.get(&partition.index),
            }));
        }

        let configs: serde_json::Map<_, _> =
            self.settings.iter().map(|setting| (setting.name.clone(), setting.value.clone().into())).collect();
        let mut value = summary(&self.topic);
        value["partitions"] = partitions.into();
        value["configs"] = configs.into();
        value
    }
}

impl Alter {
    fn run(&self, driver: &mut Driver, connect: &Connect, json: bool) -> Result<(), Failure> {
        let set = self.config.iter().map(|(key, value)| config_change(key, Some(value)));
        let unset = self.unset.iter().map(|key| config_change(key, None));
        let changes: Vec<_> = set.chain(unset).collect();
        let resource = topic_resource(&self.name);

        // Alter settings first: that step is atomic, whereas adding partitions cannot be undone.
        if !changes.is_empty() {
            let call = admin::alter_configs(vec![(resource, changes)], false);
            let (_, result) = single(request(driver, call, admin::decode_alter_configs)?, &self.name)?;
            result.map_err(|error| topic_failure(&self.name, "changed", &error))?;
        }

        // New partitions take the replication factor of the existing ones.
        if let Some(factor) = self.replication_factor {
            super::cluster::replicate(connect, &self.name, factor as usize)?;
        }
        if let Some(partitions) = self.partitions {
            let call = admin::create_partitions(vec![(self.name.clone(), partitions)], false);
            let outcome = single(request(driver, call, admin::decode_create_partitions)?, &self.name)?;
            outcome.result.map_err(|error| topic_failure(&self.name, "given more partitions", &error))?;
        }

        show(|out| match (json, out.is_terminal()) {
            (true, _) => {
                let set: serde_json::Map<_, _> =
                    self.config.iter().map(|(key, value)| (key.clone(), value.clone().into())).collect();
                out.json(&json!({
                    "topic": self.name, "partitions": self.partitions, "replicationFactor": self.replication_factor,
                    "set": set, "unset": self.unset,
                }))
            }
            (false, true) => out.line(format_args!("topic {} was changed", self.name)),
            (false, false) => Ok(()),
        })
    }
}

/// Fails for a topic in which the brokers or a schema registry keep their state.
fn refuse_internal(name: &str) -> Result<(), Failure> {
    if is_internal(name) || name == "_schemas" {
        return Err(Failure::new(format!(
            "{name} is an internal topic, whose records hold state such as committed offsets, transactions or schemas; \
             confirm with --yes"
        )));
    }
    Ok(())
}

impl Delete {
    fn run(&self, driver: &mut Driver, json: bool) -> Result<(), Failure> {
        if !self.yes {
            self.name.iter().try_for_each(|name| refuse_internal(name))?;
        }

        let outcomes = request(driver, admin::delete_topics(self.name.clone()), admin::decode_delete_topics)?;
        let is_missing = |error: &ApiError| {
            matches!(error.error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID)
        };
        let mut deleted = Vec::new();
        let mut failures = Vec::new();
        for outcome in &outcomes {
            match &outcome.result {
                Ok(()) => deleted.push(outcome.name.as_str()),
                Err(error) if self.if_exists && is_missing(error) => {}
                Err(error) => failures.push(topic_failure(&outcome.name, "deleted", error).message),
            }
        }

        show(|out| {
            if json {
                return out.json(&json!({ "deleted": deleted }));
            }
            for name in &deleted {
                if out.is_terminal() {
                    out.line(format_args!("topic {name} was deleted"))?;
                } else {
                    out.line(name)?;
                }
            }
            Ok(())
        })?;
        fail_if_any(&failures)
    }
}
