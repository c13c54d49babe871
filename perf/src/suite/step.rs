//! The steps of a row. Each is parsed like a command line.

use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};

use crate::launcher::Setup;
use crate::launcher::volume::Direction;
use crate::workload::options::parse_seconds;
use crate::{Error, Result};

#[derive(Debug)]
pub(super) struct Step {
    pub(super) text: String,
    /// Set if the step is measured. Unless it is empty, it follows the row's name in the result.
    pub(super) label: Option<String>,
    pub(super) action: Action,
}

#[derive(Debug, Parser)]
#[command(name = "step", no_binary_name = true)]
pub(super) enum Action {
    #[command(flatten)]
    Run(Load),
    /// Starts a load that runs beside the following steps.
    Background {
        /// Uses the idle scheduling class, so that the load does not delay a measured client on the same core.
        #[arg(long)]
        idle: bool,
        #[command(subcommand)]
        load: Load,
    },
    /// Runs a load once or, for Kafka, until its JIT compiler is done.
    WarmUp {
        #[arg(value_parser = duration)]
        limit: Duration,
        #[command(subcommand)]
        load: Load,
    },
    /// Waits for the background loads to end.
    Wait,
    Sleep {
        #[arg(value_parser = duration)]
        time: Duration,
    },
    /// Waits until the end offsets of the topic have this sum.
    AwaitRecords { count: u64 },
    /// Waits until no node has more of the topic on its disk.
    AwaitSize { megabytes: u32 },
    /// Waits until the nodes have stopped writing.
    Settle,
    /// Drops the nodes' files from the page cache.
    Evict,
    /// Limits the volumes per second.
    Limit { direction: Direction, megabytes: u32, operations: u32 },
    /// Sends SIGTERM.
    Stop { nodes: Target },
    /// Sends SIGKILL.
    Kill { nodes: Target },
    /// Deletes the data of the stopped nodes.
    Wipe,
    /// Starts the stopped nodes, and waits until all replicas of the topic are in sync.
    Start {
        /// Runs this program's `corelog start --adopt` in place of the row's broker.
        #[arg(long)]
        adopt: bool,
    },
    /// Starts one node of another broker.
    Source { broker: String },
}

#[derive(Debug, Subcommand)]
pub(super) enum Load {
    /// A workload of `corelog bench`.
    Bench {
        #[arg(required = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// A Bash command.
    Shell {
        #[arg(required = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// A Bash command that must append records to the topic.
    Producer {
        #[arg(required = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// A Bash command whose last line of output is the number of records that it has read.
    Consumer {
        #[arg(required = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum Target {
    All,
    /// The active controller.
    Controller,
    /// One node that is not the active controller.
    Standby,
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    Duration::try_from_secs_f64(parse_seconds(text)?).map_err(|_| "invalid duration")
}

impl Step {
    /// Names this step in an error.
    pub(super) fn annotate(&self, error: Error) -> Error {
        Error::context(format!("`{}`", self.text), error)
    }

    /// Parses `[measure[=LABEL]] ACTION`, and checks that `setup` allows it.
    pub(super) fn parse(text: &str, setup: &Setup) -> Result<Self> {
        let words: Vec<_> = text.split_whitespace().collect();
        let label = if words[0] == "measure" { Some("") } else { words[0].strip_prefix("measure=") };
        let action = Action::try_parse_from(&words[usize::from(label.is_some())..]).map_err(Error::usage)?;

        let problem = match &action {
            Action::Limit { .. } if setup.volume.is_none() => "a limit needs a volume",
            Action::Stop { nodes } | Action::Kill { nodes } if *nodes == Target::Standby && setup.nodes == 1 => {
                "a standby needs several nodes"
            }
            Action::Background { load, .. } if label.is_some() && !matches!(load, Load::Bench { .. }) => {
                "only `bench` can be measured in the background"
            }
            _ => return Ok(Self { text: words.join(" "), label: label.map(str::to_owned), action }),
        };
        Err(Error::Options(problem.to_owned()))
    }
}

impl Action {
    pub(super) fn load(&self) -> Option<&Load> {
        match self {
            Self::Run(load) | Self::Background { load, .. } | Self::WarmUp { load, .. } => Some(load),
            _ => None,
        }
    }
}
