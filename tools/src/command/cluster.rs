//! `corelog cluster`: describes the cluster, moves replicas and removes nodes.

mod admin;
mod elect;
mod health;
mod membership;
mod planner;
mod reassign;
mod status;
mod survey;

use self::admin::Admin;
use self::reassign::{Reassign, Task};
use super::topic::request;
use crate::connect::{Connect, no_such_topic};
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Output, OutputError, Table, count, show};
use crate::size;
use clap::{Args, Subcommand};
use corelog_client::admin::{self as requests, ClusterDescription, LogDir, LogDirReplica, TopicDescription};
use corelog_client::driver::Driver;
use serde_json::json;
use std::collections::BTreeMap;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Examples:\n  corelog cluster health --wait\n  corelog cluster status --bootstrap broker.example:9092 --json\n  \
     corelog cluster balance --execute --throttle 50MiB\n  corelog cluster drain 3 --execute\n  \
     corelog cluster log-dirs --topic orders\n\n{CLIENT_HELP}"
))]
pub(crate) struct Cluster {
    #[command(subcommand)]
    command: ClusterCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show nodes, the metadata quorum and unhealthy partitions (columns: node, address, rack, state, quorum role,
    /// leader count, replica count, replicas out of sync)
    Status,
    /// List everything that is wrong with the cluster, and fail if there is anything
    Health(health::Health),
    /// Spread the replicas and preferred leaders of each topic, and the bytes of all, over the brokers and racks
    #[command(after_help = format!("{PLAN_HELP}\n\n\
        Examples:\n  corelog cluster balance\n  corelog cluster balance --execute --throttle 50MiB\n  \
        corelog cluster balance --cancel"))]
    Balance(Reassign),
    /// Cordon a node, so that it gets no new replicas, and move its replicas to other brokers
    #[command(after_help = format!("{PLAN_HELP}\n\n\
        Examples:\n  corelog cluster drain 3\n  corelog cluster drain 3 --execute --throttle 50MiB\n  \
        corelog cluster drain 3 --cancel"))]
    Drain {
        #[command(flatten)]
        node: Node,
        #[command(flatten)]
        options: Reassign,
    },
    /// Change the replication factor of topics
    #[command(after_help = format!("{PLAN_HELP}\n\n\
        Examples:\n  corelog cluster replicate 3 --topic orders\n  \
        corelog cluster replicate 3 --all-topics --execute --throttle 50MiB"))]
    Replicate {
        /// Replicas per partition
        #[arg(value_name = "FACTOR", value_parser = clap::value_parser!(i16).range(1..))]
        factor: i16,
        /// Topic to change; may be repeated
        #[arg(long, short = 't', value_name = "TOPIC", required_unless_present = "all_topics")]
        topic: Vec<String>,
        /// Change all topics except the internal ones
        #[arg(long, conflicts_with = "topic")]
        all_topics: bool,
        #[command(flatten)]
        options: Reassign,
    },
    /// Return leaderships to the preferred replicas, or give offline partitions a leader
    ElectLeaders(elect::Elect),
    /// Allow new replicas on a drained node again
    Uncordon(Node),
    /// Remove a drained node from the cluster and its metadata quorum
    Remove(Node),
    /// List brokers (columns: id, address, rack, controller, leader count, replica count)
    Info,
    /// Show log sizes (columns: broker, directory, topic, partition, bytes)
    LogDirs(LogDirs),
}

const PLAN_HELP: &str = "Columns: topic, partition, replicas, target replicas, bytes to copy. Nothing changes without\n\
    --execute. Cordoned brokers receive no replicas, and lose those of the reassigned partitions.";

#[derive(Debug, Args)]
struct Node {
    /// Node id; see `corelog cluster status`
    #[arg(value_name = "NODE", value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog cluster log-dirs\n  \
    corelog cluster log-dirs --topic orders --topic payments\n  \
    corelog cluster log-dirs | sort -t \"$(printf '\\t')\" -k5,5nr | head")]
struct LogDirs {
    /// Show only this topic; may be repeated
    #[arg(long, short = 't', value_name = "TOPIC")]
    topic: Vec<String>,
}

impl Cluster {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let admin = || Admin::connect(&self.connect);
        let describe = |admin: &mut Admin| {
            admin.request("describe the cluster", requests::describe_cluster, requests::decode_describe_cluster)
        };
        match &self.command {
            ClusterCommand::Status => status::run(&self.connect, self.json),
            ClusterCommand::Health(health) => health.run(&self.connect, self.json),
            ClusterCommand::Balance(options) => options.run(&mut admin()?, Task::Balance, self.json),
            ClusterCommand::Drain { node, options } => options.run(&mut admin()?, Task::Drain(node.id), self.json),
            ClusterCommand::Replicate { factor, topic, all_topics, options } => {
                let task =
                    Task::Replicate { factor: *factor as usize, topics: (!all_topics).then_some(topic.as_slice()) };
                options.run(&mut admin()?, task, self.json)
            }
            ClusterCommand::ElectLeaders(elect) => elect.run(&mut admin()?, self.json),
            ClusterCommand::Uncordon(node) => membership::uncordon(&mut admin()?, node.id, self.json),
            ClusterCommand::Remove(node) => membership::remove(&mut admin()?, node.id, self.json),
            ClusterCommand::Info => {
                let mut admin = admin()?;
                let cluster = describe(&mut admin)?;
                let call = requests::describe_topics(None);
                self.show(&cluster, &request(&mut admin.driver, call, requests::decode_describe_topics)?)
            }
            ClusterCommand::LogDirs(log_dirs) => {
                let mut admin = admin()?;
                let cluster = describe(&mut admin)?;
                log_dirs.run(&mut admin.driver, &cluster, self.json)
            }
        }
    }

    fn show(&self, cluster: &ClusterDescription, topics: &[TopicDescription]) -> Result<(), Failure> {
        let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
        let leader_count = |id: i32| partitions().filter(|partition| partition.leader == Some(id)).count();
        let replica_count = |id: i32| partitions().filter(|partition| partition.replicas.contains(&id)).count();
        let is_controller = |id: i32| cluster.controller == Some(id);
        show(|out| {
            if self.json {
                let brokers: Vec<_> = cluster
                    .brokers
                    .iter()
                    .map(|broker| {
                        json!({
                            "id": broker.id,
                            "host": broker.address.host,
                            "port": broker.address.port,
                            "rack": broker.rack,
                            "controller": is_controller(broker.id),
                            "leaders": leader_count(broker.id),
                            "replicas": replica_count(broker.id),
                        })
                    })
                    .collect();
                return out.json(&json!({
                    "cluster": cluster.id,
                    "controller": cluster.controller,
                    "topics": topics.len(),
                    "partitions": partitions().count(),
                    "brokers": brokers,
                }));
            }
            out.heading(&format!(
                "cluster {}: {}, {} with {}",
                cluster.id,
                count(cluster.brokers.len() as u64, "broker"),
                count(topics.len() as u64, "topic"),
                count(partitions().count() as u64, "partition"),
            ))?;
            let mut table = Table::new(&["BROKER", "ADDRESS", "RACK", "CONTROLLER", "LEADERS", "REPLICAS"]);
            for broker in &cluster.brokers {
                table.row([
                    broker.id.to_string(),
                    broker.address.to_string(),
                    broker.rack.clone().unwrap_or_else(|| "-".to_owned()),
                    if is_controller(broker.id) { "yes" } else { "no" }.to_owned(),
                    leader_count(broker.id).to_string(),
                    replica_count(broker.id).to_string(),
                ]);
            }
            out.table(&table)
        })
    }
}

/// Changes the replication factor of a topic and waits for the new replicas, without output.
pub(crate) fn replicate(connect: &Connect, topic: &str, factor: usize) -> Result<(), Failure> {
    let topics = [topic.to_owned()];
    reassign::apply(&mut Admin::connect(connect)?, Task::Replicate { factor, topics: Some(&topics) })
}

impl LogDirs {
    fn run(&self, driver: &mut Driver, cluster: &ClusterDescription, json: bool) -> Result<(), Failure> {
        let mut directories: Vec<(i32, LogDir)> = Vec::new();
        for broker in &cluster.brokers {
            let found = request(driver, requests::describe_log_dirs(broker.id), requests::decode_describe_log_dirs)?;
            let found = found.map_err(|rejected| {
                Failure::new(format!("cannot describe the log directories of broker {}: {rejected}", broker.id))
            })?;
            directories.extend(found.into_iter().map(|directory| (broker.id, directory)));
        }
        for topic in &self.topic {
            let has_topic =
                |(_, directory): &(i32, LogDir)| directory.replicas.iter().any(|replica| replica.topic == *topic);
            if !directories.iter().any(has_topic) {
                return Err(Failure::new(no_such_topic(topic)));
            }
        }
        let is_selected = |replica: &LogDirReplica| self.topic.is_empty() || self.topic.contains(&replica.topic);
        directories.iter_mut().for_each(|(_, directory)| directory.replicas.retain(is_selected));
        show(|out| match (json, out.is_terminal()) {
            (true, _) => out.json(&as_json(&directories)),
            (false, true) => print_terminal(out, &directories, !self.topic.is_empty()),
            (false, false) => {
                let mut table = Table::new(&["BROKER", "DIRECTORY", "TOPIC", "PARTITION", "BYTES"]);
                for (broker, directory) in &directories {
                    for replica in &directory.replicas {
                        table.row([
                            broker.to_string(),
                            directory.path.clone(),
                            replica.topic.clone(),
                            replica.partition.to_string(),
                            replica.bytes.to_string(),
                        ]);
                    }
                }
                out.table(&table)
            }
        })
    }
}

fn bytes(directory: &LogDir) -> u64 {
    directory.replicas.iter().map(|replica| u64::try_from(replica.bytes).unwrap_or(0)).sum()
}

/// Prints one table per log directory, then totals per topic.
fn print_terminal(out: &mut Output, directories: &[(i32, LogDir)], is_filtered: bool) -> Result<(), OutputError> {
    let mut topics: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (broker, directory) in directories {
        let free_space = match (directory.usable_bytes, directory.total_bytes) {
            (Some(usable), Some(total)) => format!(
                ", {} free of {}",
                size::show(u64::try_from(usable).unwrap_or(0)),
                size::show(u64::try_from(total).unwrap_or(0))
            ),
            _ => String::new(),
        };
        let error = if directory.error.is_none() { String::new() } else { format!(", {}", directory.error) };
        let replicas = count(directory.replicas.len() as u64, "replica");
        let all = size::show(bytes(directory));
        out.heading(&format!("broker {broker}, {}: {replicas}, {all}{free_space}{error}", directory.path))?;
        let mut table = Table::new(&["TOPIC", "PARTITION", "BYTES", ""]);
        for replica in &directory.replicas {
            let state = if replica.is_future { "future replica" } else { "" };
            table.row([
                replica.topic.clone(),
                replica.partition.to_string(),
                replica.bytes.to_string(),
                state.to_owned(),
            ]);
            let (replicas, bytes) = topics.entry(&replica.topic).or_default();
            *replicas += 1;
            *bytes += u64::try_from(replica.bytes).unwrap_or(0);
        }
        if is_filtered { out.table(&table) } else { out.partition_table(table) }?;
        out.line("")?;
    }
    let mut table = Table::new(&["TOPIC", "REPLICAS", "BYTES", ""]);
    for (topic, (replicas, bytes)) in topics {
        table.row([topic.to_owned(), replicas.to_string(), bytes.to_string(), size::show(bytes)]);
    }
    out.table(&table)
}

fn as_json(directories: &[(i32, LogDir)]) -> serde_json::Value {
    let directories: Vec<_> = directories
        .iter()
        .map(|(broker, directory)| {
            let replicas: Vec<_> = directory
                .replicas
                .iter()
                .map(|replica| {
                    json!({
                        "topic": replica.topic,
                        "partition": replica.partition,
                        "bytes": replica.bytes,
                        "offsetLag": replica.offset_lag,
                        "moving": replica.is_future,
                    })
                })
                .collect();
            json!({
                "broker": broker,
                "directory": directory.path,
                "error": (!directory.error.is_none()).then(|| directory.error.to_string()),
                "bytes": bytes(directory),
                "volumeBytes": directory.total_bytes,
                "volumeFreeBytes": directory.usable_bytes,
                "replicas": replicas,
            })
        })
        .collect();
    directories.into()
}
