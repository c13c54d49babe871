//! `corelog export`: gives the directories of a stopped node to Kafka.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use corelog_engine::broker::conversion::{self, ConversionOptions, ExportOptions, KafkaVersion};
use corelog_engine::runtime::stop::Stop;

use super::{check, start};
use crate::exit::{Failure, HELP};

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Stop all nodes, and run this on each of them at the same time. If it is interrupted, run it again.\n\n\
     Examples:\n  corelog export --to-kafka --config server.properties --dry-run\n  \
     corelog export --to-kafka --config server.properties\n\n{HELP}"
))]
pub(crate) struct Export {
    /// Convert the node's directories so that Apache Kafka starts on them
    #[arg(long, required = true)]
    to_kafka: bool,
    /// The server.properties with which Kafka will start
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Use the feature levels of this release [default: those before the adoption, or else 4.4]
    #[arg(long, value_name = "VERSION")]
    kafka_version: Option<Version>,
    /// Do not wait for these nodes, which are gone for good. Give the same list on all nodes
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    without: Vec<i32>,
    /// Only list what blocks the export and what Kafka cannot represent, and change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Version {
    #[value(name = "3.9")]
    V3_9,
    #[value(name = "4.1")]
    V4_1,
    #[value(name = "4.4")]
    V4_4,
}

impl Export {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let config = start::load_kafka_config(&self.config)?;
        let version = self.kafka_version.map(|version| match version {
            Version::V3_9 => KafkaVersion::V3_9,
            Version::V4_1 => KafkaVersion::V4_1,
            Version::V4_4 => KafkaVersion::V4_4,
        });
        let conversion = ConversionOptions { absent: self.without.into_iter().collect() };
        let options = ExportOptions { conversion, version, is_dry_run: self.dry_run };

        let stop =
            Stop::on_signals().map_err(|error| Failure::new(format!("cannot set up signal handling: {error}")))?;
        let node = config.node_id;
        conversion::export(config, &options, &stop, check::print_findings)
            .map_err(|error| Failure::new(error.to_string()))?;

        let outcome = if self.dry_run { "can be exported" } else { "is exported; start Kafka once all nodes are" };
        check::print_line(format_args!("node {node} {outcome}"));
        Ok(())
    }
}
