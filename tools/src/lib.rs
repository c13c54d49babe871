//! The `corelog` command: broker and command-line tools.
//!
//! Results go to stdout; logs, warnings and errors go to stderr.

mod allocator;
mod command;
mod connect;
mod data_dir;
mod denial;
mod dump;
mod exit;
mod format;
mod interrupt;
mod log;
mod offset_spec;
mod output;
mod profiles;
mod redact;
mod requests;
#[cfg_attr(not(feature = "registry"), path = "no_schemas.rs")]
mod schemas;
mod size;
mod stall;
mod units;

use std::process::ExitCode;
use std::sync::Arc;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use corelog_base::config::Loggers;
use nix::sys::stat::{Mode, umask};

use self::exit::Failure;

#[derive(Debug, Parser)]
#[command(
    name = "corelog",
    version,
    about = "A Kafka-compatible message broker for Linux, with command-line tools",
    after_help = "Examples:\n  corelog start                      run a broker on 127.0.0.1:9092, data in ./corelog-data\n  \
        corelog dev --nodes 3              run a local cluster, data in ./corelog-dev\n  \
        corelog check                      check system requirements\n  \
        corelog topic create orders        create a topic\n  \
        echo hello | corelog produce orders\n  corelog consume orders\n  \
        corelog help start                 show all broker options",
    propagate_version = true,
    arg_required_else_help = true
)]
struct Cli {
    /// Log level (error, warn, info, debug, trace) or a filter such as `corelog_engine=debug` [default: $RUST_LOG, or
    /// info for start and warn otherwise]
    #[arg(long, global = true, value_name = "FILTER")]
    log: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker until SIGTERM or SIGINT
    Start(Box<command::start::Start>),
    /// Run a local cluster until Ctrl-C, or kill and restart its nodes
    Dev(command::dev::Dev),
    /// Check that this machine meets the broker's requirements
    Check(command::check::Check),
    /// Give the directories of a stopped node to Apache Kafka
    Export(command::export::Export),
    /// Print data files and check them for corruption
    Dump(command::dump::Dump),
    /// Create, list, describe, alter and delete topics
    Topic(command::topic::Topic),
    /// Show and change the settings of topics, groups and brokers, and log levels
    Config(command::config::Config),
    /// Inspect consumer groups, reset their offsets or delete them
    Group(command::group::Group),
    /// List the connected clients with their traffic, errors and throttling
    Client(command::client::Client),
    /// Inspect transactions or abort hanging ones
    Txn(command::txn::Txn),
    /// Create, list and delete SCRAM users
    User(command::user::User),
    /// Add, list and remove ACLs
    Acl(Box<command::acl::Acl>),
    /// List, set and delete client quotas
    Quota(command::quota::Quotas),
    /// List, show, register, check and delete the schemas of a schema registry
    #[cfg(feature = "registry")]
    Schema(command::schema::Schema),
    /// Check the cluster's health, move replicas and leaders, and remove nodes
    Cluster(command::cluster::Cluster),
    /// Copy a live Kafka cluster into Corelog, with identical offsets
    Migrate(Box<command::mirror::Migrate>),
    /// Keep a standby of another cluster, fail over to it, and fail back
    Mirror(Box<command::mirror::Mirror>),
    /// Rebuild tiered topics from their object store
    Restore(command::restore::Restore),
    /// Produce lines of text to a topic
    Produce(Box<command::produce::Produce>),
    /// Print the records of topics
    Consume(Box<command::consume::Consume>),
    /// Benchmark a Kafka-compatible broker
    Bench(Box<command::bench::Bench>),
    /// Save the addresses and credentials of clusters under names
    Profile(command::profile::Profile),
    /// Collect the state of a cluster in an archive, without secrets or records
    SupportBundle(command::support_bundle::SupportBundle),
    /// Generate a shell completion script
    Completions(command::completions::Completions),
    /// Generate manual pages
    Man(command::man::Man),
}

impl Command {
    fn run(self, log_filter: Option<&str>, loggers: Arc<Loggers>) -> Result<(), Failure> {
        match self {
            Self::Start(start) => start.run(loggers),
            Self::Dev(dev) => dev.run(log_filter),
            Self::Check(check) => check.run(command::start::load_kafka_config),
            Self::Export(export) => export.run(),
            Self::Dump(dump) => dump.run(),
            Self::Produce(produce) => produce.run(),
            Self::Consume(consume) => consume.run(),
            Self::Topic(topic) => topic.run(),
            Self::Config(config) => config.run(),
            Self::Group(group) => group.run(),
            Self::Client(client) => client.run(),
            Self::Txn(txn) => txn.run(),
            Self::User(user) => user.run(),
            Self::Acl(acl) => acl.run(),
            Self::Quota(quota) => quota.run(),
            #[cfg(feature = "registry")]
            Self::Schema(schema) => schema.run(),
            Self::Cluster(cluster) => cluster.run(),
            Self::Migrate(migrate) => migrate.run(),
            Self::Mirror(mirror) => mirror.run(),
            Self::Restore(restore) => restore.run(),
            Self::Bench(bench) => bench.run(),
            Self::Profile(profile) => profile.run(),
            Self::SupportBundle(bundle) => bundle.run(),
            Self::Completions(completions) => completions.run(Cli::command()),
            Self::Man(man) => man.run(Cli::command()),
        }
    }
}

/// Runs the command in this process's arguments, prints its error if it fails, and returns the exit status.
///
/// Sets up logging and signal handling for the whole process, so it must be called once, before any thread is spawned.
pub fn main() -> ExitCode {
    allocator::configure();
    corelog_engine::panics::install_hook(log::write_panic);
    let Err(failure) = run() else { return ExitCode::SUCCESS };
    if !failure.message.is_empty() {
        log::write_fatal(&denial::explain(&failure.message));
    }
    ExitCode::from(failure.status)
}

fn run() -> Result<(), Failure> {
    let cli = match parse_arguments() {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && log::is_json_requested() => {
            log::use_json();
            return Err(Failure::usage(error.to_string().trim_end()));
        }
        Err(error) => error.exit(),
    };
    if matches!(&cli.command, Command::Start(start) if start.has_json_option()) {
        log::use_json();
    }

    // These commands write data directories, which hold credentials and the records that ACLs protect.
    if matches!(cli.command, Command::Start(_) | Command::Dev(_) | Command::Export(_)) {
        umask(Mode::S_IRWXG | Mode::S_IRWXO);
    }

    // Dropping the guard flushes the log, so that a fatal error is the last line.
    let is_broker = matches!(cli.command, Command::Start(_));
    let (loggers, _guard) = log::init(cli.log.as_deref(), is_broker)?;
    cli.command.run(cli.log.as_deref(), loggers)
}

fn parse_arguments() -> Result<Cli, clap::Error> {
    let matches = Cli::command().try_get_matches()?;
    denial::set_command(&matches);
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut Cli::command()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
