//! `corelog cluster`: describes the cluster, moves replicas and removes nodes.

mod admin;
mod elect;
mod give_up;
mod health;
mod info;
mod log_dirs;
mod membership;
mod reassign;
mod status;
mod survey;

use clap::{Args, Subcommand};

use self::admin::Admin;
use self::reassign::{Reassign, Task};
use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};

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
    /// Drop the corrupt records of a topic that have no intact copy, so that consumers can pass them
    GiveUp(give_up::GiveUp),
    /// Allow new replicas on a drained node again
    Uncordon(Node),
    /// Remove a drained node from the cluster and its metadata quorum
    Remove(Node),
    /// List brokers (columns: id, address, rack, controller, leader count, replica count)
    Info,
    /// Show log sizes (columns: broker, directory, topic, partition, bytes)
    LogDirs(log_dirs::LogDirs),
}

const PLAN_HELP: &str = "Columns: topic, partition, replicas, target replicas, bytes to copy. Nothing changes without\n\
    --execute. Cordoned brokers receive no replicas, and lose those of the reassigned partitions.";

#[derive(Debug, Args)]
struct Node {
    /// Node id; see `corelog cluster status`
    #[arg(value_name = "NODE", value_parser = clap::value_parser!(i32).range(0..))]
    id: i32,
}

impl Cluster {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let admin = || Admin::connect(&self.connect);
        match &self.command {
            ClusterCommand::Status => status::run(&self.connect, self.json),
            ClusterCommand::Health(health) => health.run(&self.connect, self.json),
            ClusterCommand::Balance(options) => options.run(&mut admin()?, Task::Balance, self.json),
            ClusterCommand::Drain { node, options } => options.run(&mut admin()?, Task::Drain(node.id), self.json),
            ClusterCommand::Replicate { factor, topic, all_topics, options } => {
                let topics = if *all_topics { None } else { Some(topic.as_slice()) };
                let task = Task::Replicate { factor: *factor as usize, topics };
                options.run(&mut admin()?, task, self.json)
            }
            ClusterCommand::ElectLeaders(elect) => elect.run(&mut admin()?, self.json),
            ClusterCommand::GiveUp(give_up) => give_up.run(&mut admin()?, self.json),
            ClusterCommand::Uncordon(node) => membership::uncordon(&mut admin()?, node.id, self.json),
            ClusterCommand::Remove(node) => membership::remove(&mut admin()?, node.id, self.json),
            ClusterCommand::Info => info::run(&mut admin()?, self.json),
            ClusterCommand::LogDirs(log_dirs) => log_dirs.run(&mut admin()?, self.json),
        }
    }
}

/// Changes the replication factor of a topic and waits for the new replicas, without output.
pub(crate) fn replicate(connect: &Connect, topic: &str, factor: usize) -> Result<(), Failure> {
    let topics = [topic.to_owned()];
    reassign::apply(&mut Admin::connect(connect)?, Task::Replicate { factor, topics: Some(&topics) })
}
