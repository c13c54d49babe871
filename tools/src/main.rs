//! The `corelog` binary: broker and command-line tools.
//!
//! Results go to stdout; logs, warnings and errors go to stderr.

mod command;
mod connect;
mod dump;
mod exit;
mod format;
mod interrupt;
mod offset_spec;
mod output;
mod size;
mod stall;

use clap::{CommandFactory, Parser, Subcommand};
use corelog_engine::runtime::stop::without_signals;
use exit::Failure;
use std::io::IsTerminal;
use std::process::ExitCode;
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::EnvFilter;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Log filter used without `--log` and `RUST_LOG`.
/// glommio warns if it cannot register its buffers, which are never used.
const LOG_DEFAULT: &str = "warn,glommio=error";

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
    /// warn]
    #[arg(long, global = true, value_name = "FILTER")]
    log: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker until SIGTERM or SIGINT
    Start(Box<command::start::Start>),
    /// Run a local cluster until Ctrl-C
    Dev(command::dev::Dev),
    /// Check that this machine meets the broker's requirements
    Check(command::check::Check),
    /// Print data files and check them for corruption
    Dump(command::dump::Dump),
    /// Create, list, describe, alter and delete topics
    Topic(command::topic::Topic),
    /// Show and change topic and broker settings
    Config(command::config::Config),
    /// Inspect consumer groups, reset their offsets or delete them
    Group(command::group::Group),
    /// Inspect transactions or abort hanging ones
    Txn(command::txn::Txn),
    /// Create, list and delete SCRAM users
    User(command::user::User),
    /// Describe brokers and log directories
    Cluster(command::cluster::Cluster),
    /// Produce lines of text to a topic
    Produce(command::produce::Produce),
    /// Print the records of a topic
    Consume(command::consume::Consume),
    /// Benchmark a Kafka-compatible broker
    Bench(Box<command::bench::Bench>),
    /// Generate a shell completion script
    Completions(command::completions::Completions),
}

impl Command {
    fn run(self, log_filter: Option<&str>) -> Result<(), Failure> {
        match self {
            Self::Start(start) => start.run(),
            Self::Dev(dev) => dev.run(log_filter),
            Self::Check(check) => check.run(),
            Self::Dump(dump) => dump.run(),
            Self::Produce(produce) => produce.run(),
            Self::Consume(consume) => consume.run(),
            Self::Topic(topic) => topic.run(),
            Self::Config(config) => config.run(),
            Self::Group(group) => group.run(),
            Self::Txn(txn) => txn.run(),
            Self::User(user) => user.run(),
            Self::Cluster(cluster) => cluster.run(),
            Self::Bench(bench) => bench.run(),
            Self::Completions(completions) => completions.run(Cli::command()),
        }
    }
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let is_broker = matches!(cli.command, Command::Start(_));
    let done = match log_to_stderr(cli.log.as_deref(), is_broker) {
        // Dropping the guard flushes the log.
        Ok(_log) => cli.command.run(cli.log.as_deref()),
        Err(failure) => Err(failure),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Sets up logging to stderr. The broker uses a non-blocking writer, which drops lines if stderr is not drained.
fn log_to_stderr(filter: Option<&str>, is_broker: bool) -> Result<Option<WorkerGuard>, Failure> {
    let variable = std::env::var("RUST_LOG").ok().filter(|text| !text.is_empty());
    let (source, text) = match (filter, variable.as_deref()) {
        (Some(text), _) => ("--log", text),
        (None, Some(text)) => ("RUST_LOG", text),
        (None, None) => ("--log", LOG_DEFAULT),
    };
    let filter = EnvFilter::builder().parse(text).map_err(|error| {
        Failure::new(format!("invalid {source} filter \"{text}\" ({error}); try info or corelog_engine=debug"))
    })?;
    // Reporting a failed log write would panic if stderr is closed.
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(std::io::stderr().is_terminal())
        .log_internal_errors(false);
    if !is_broker {
        log.with_writer(std::io::stderr).init();
        return Ok(None);
    }
    let (writer, guard) = without_signals(|| tracing_appender::non_blocking(std::io::stderr()));
    log.with_writer(writer).init();
    Ok(Some(guard))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
