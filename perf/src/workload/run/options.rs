//! The options of `corelog bench run`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use clap::{Args, value_parser};
use corelog_client::producer::Acks;
use corelog_client::security::Properties;
use corelog_client::wire::compression::Compression;

use super::definition::{RATE_MAX, built_in_list};
use super::settings::DriverFile;
use crate::load::distribution::{Keys, Sizes};
use crate::workload::options::{
    DEFAULT_TOPIC, RunOptions, TopicOptions, acks, compression, milliseconds, parse_seconds,
};

const OVERRIDES: &str = "Overrides of the workload";
const CLIENTS: &str = "Client settings, which override --command-config and then --driver";
const DISTRIBUTED: &str = "Several processes";

/// Options of `corelog bench run`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = format!("Built-in workloads:\n{}", built_in_list()),
    mut_arg("partitions", |arg| arg.help("Partitions per topic").help_heading(OVERRIDES)),
    mut_arg("warm_up", |arg| arg.help("Unmeasured time at the start").help_heading(OVERRIDES)),
    mut_arg("duration", |arg| arg.help("Measured time; with a backlog, the time after it is drained").help_heading(OVERRIDES)),
    mut_arg("topic", |arg| arg.help("Topic name, or the prefix of several; missing topics are created and deleted afterwards")),
)]
pub struct RunWorkload {
    /// A built-in workload (see below), or a YAML file in the format of the OpenMessaging Benchmark
    #[arg(value_name = "WORKLOAD")]
    pub(super) workload: PathBuf,
    /// Check for loss, duplication, reordering and corruption, with random values and one more consumer of each topic
    #[arg(long)]
    pub(super) verify: bool,
    /// With a rate of 0: the highest acceptable 99th percentile, end to end or, without consumers, of acknowledgements
    #[arg(long, value_name = "MS", value_parser = milliseconds)]
    pub(super) p99_limit: Option<f64>,
    /// With a rate of 0: the duration of each trial before the last
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = trial)]
    pub(super) trial: Duration,
    #[command(flatten)]
    pub(super) topic: TopicOptions,
    #[command(flatten)]
    pub(super) run: RunOptions,

    /// Number of topics
    #[arg(long, value_name = "N", help_heading = OVERRIDES)]
    pub(super) topics: Option<NonZeroU32>,
    /// Total records per second; 0 finds the highest sustainable rate, and max sends as fast as the buffers allow
    #[arg(long, value_name = "RECORDS", value_parser = rate, help_heading = OVERRIDES)]
    pub(super) rate: Option<Rate>,
    /// Value size: fixed (200), a range (100-1000) or size:weight pairs (100:90,10000:10)
    #[arg(long, value_name = "BYTES", help_heading = OVERRIDES)]
    pub(super) record_size: Option<Sizes>,
    /// File with the value of every record
    #[arg(long, value_name = "FILE", help_heading = OVERRIDES)]
    pub(super) payload_file: Option<PathBuf>,
    /// Key distribution: none, round-robin, uniform or zipf, optionally with :N for N distinct keys
    #[arg(long, value_name = "KEYS", help_heading = OVERRIDES)]
    pub(super) keys: Option<Keys>,
    /// Producers per topic
    #[arg(long, value_name = "N", help_heading = OVERRIDES)]
    pub(super) producers: Option<NonZeroU32>,
    /// Consumer groups per topic
    #[arg(long, value_name = "N", help_heading = OVERRIDES)]
    pub(super) subscriptions: Option<u32>,
    /// Members of each group
    #[arg(long, value_name = "N", help_heading = OVERRIDES)]
    pub(super) consumers: Option<u32>,
    /// Pause the consumers until they are this far behind in total, such as 2GB
    #[arg(long, value_name = "BYTES", help_heading = OVERRIDES)]
    pub(super) backlog: Option<ByteSize>,

    /// A Kafka driver file of the OpenMessaging Benchmark, with topic and client settings
    #[arg(long, value_name = "FILE", value_parser = DriverFile::load, help_heading = CLIENTS)]
    pub(super) driver: Option<DriverFile>,
    /// linger.ms [default: 5]
    #[arg(long, value_name = "MS", value_parser = milliseconds, help_heading = CLIENTS)]
    linger: Option<f64>,
    /// batch.size, before compression [default: 16384]
    #[arg(long, value_name = "BYTES", value_parser = value_parser!(u32).range(..=67_108_864), help_heading = CLIENTS)]
    batch_bytes: Option<u32>,
    /// compression.type: none, gzip, snappy, lz4 or zstd [default: none]
    #[arg(long, value_name = "CODEC", value_parser = compression, help_heading = CLIENTS)]
    compression: Option<Compression>,
    /// acks: 0, 1 or all [default: all]
    #[arg(long, value_name = "ACKS", value_parser = acks, help_heading = CLIENTS)]
    acks: Option<Acks>,
    /// max.in.flight.requests.per.connection [default: 5]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..), help_heading = CLIENTS)]
    in_flight: Option<u16>,
    /// End the run if clients cannot write or read for this long [default: 120]
    #[arg(long, value_name = "SECONDS", value_parser = value_parser!(u32).range(1..), help_heading = CLIENTS)]
    delivery_timeout: Option<u32>,
    /// group.protocol [default: classic]
    #[arg(long, value_name = "NAME", value_parser = ["classic", "consumer"], help_heading = CLIENTS)]
    group_protocol: Option<String>,
    /// auto.commit.interval.ms; 0 commits after each poll [default: 5000]
    #[arg(long, value_name = "MS", value_parser = value_parser!(u32), help_heading = CLIENTS)]
    commit_interval: Option<u32>,
    /// fetch.max.bytes [default: 52428800]
    #[arg(long, value_name = "BYTES", value_parser = value_parser!(i32).range(1..), help_heading = CLIENTS)]
    fetch_bytes: Option<i32>,
    /// max.partition.fetch.bytes [default: 1048576]
    #[arg(long, value_name = "BYTES", value_parser = value_parser!(i32).range(1..), help_heading = CLIENTS)]
    partition_bytes: Option<i32>,
    /// enable.idempotence=false; implied by --acks 0 or 1, and by more than 5 requests in flight
    #[arg(long, help_heading = CLIENTS)]
    no_idempotence: bool,
    /// check.crcs=true, which is the default
    #[arg(long, hide = true)]
    read_bytes: bool,

    /// Run only this share of the clients, such as 0/3, 1/3 or 2/3; `corelog bench report` merges the results
    #[arg(long, value_name = "INDEX/COUNT", value_parser = part, requires = "start_at", help_heading = DISTRIBUTED,
        conflicts_with_all = ["replace", "existing"])]
    pub(super) part: Option<(u32, u32)>,
    /// Start the warm-up at this time, which should leave 30 s for topics and groups: Unix seconds, or as in 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = time, help_heading = DISTRIBUTED)]
    pub(super) start_at: Option<Duration>,
}

impl RunWorkload {
    /// Returns the client properties of `--driver`.
    pub fn driver_properties(&self) -> Properties {
        self.driver.as_ref().map(|driver| driver.properties.clone()).unwrap_or_default()
    }

    /// Returns the client properties of the files, overridden by the options.
    pub(super) fn client_properties(&self, from_files: &Properties) -> Properties {
        fn text(value: Option<impl ToString>) -> Option<String> {
            value.map(|value| value.to_string())
        }

        let mut properties = from_files.clone();
        for (key, value) in [
            ("linger.ms", text(self.linger)),
            ("batch.size", text(self.batch_bytes)),
            ("compression.type", text(self.compression.map(|codec| codec.name()))),
            ("acks", text(self.acks.map(|acks| acks.code()))),
            ("max.in.flight.requests.per.connection", text(self.in_flight)),
            ("delivery.timeout.ms", text(self.delivery_timeout.map(|seconds| u64::from(seconds) * 1000))),
            ("enable.idempotence", text(self.no_idempotence.then_some(false))),
            ("group.protocol", self.group_protocol.clone()),
            ("enable.auto.commit", text(self.commit_interval.and(Some(true)))),
            ("auto.commit.interval.ms", text(self.commit_interval)),
            ("fetch.max.bytes", text(self.fetch_bytes)),
            ("max.partition.fetch.bytes", text(self.partition_bytes)),
            ("check.crcs", text(self.read_bytes.then_some(true))),
        ] {
            properties.extend(value.map(|value| (key.to_owned(), value)));
        }
        properties
    }

    /// Returns the topic options, completed from `--driver`.
    pub(super) fn topic_options(&self) -> TopicOptions {
        let mut topic = TopicOptions { keep: self.topic.keep || self.part.is_some(), ..self.topic.clone() };
        if let Some(mut driver) = self.driver.clone() {
            driver.topic_configs.extend(topic.configs);
            topic.configs = driver.topic_configs.into_iter().collect();
            topic.replication_factor = topic.replication_factor.or(driver.replication_factor);
            // OMB resets only its own topics. One that the user has named may have other records.
            topic.replace |= driver.resets && topic.topic == DEFAULT_TOPIC && !topic.existing && self.part.is_none();
        }
        topic
    }
}

/// The pace of the producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rate {
    /// Records per second.
    Fixed(u64),
    /// A closed loop.
    Max,
    /// The highest sustainable rate.
    Search,
}

impl From<u64> for Rate {
    fn from(rate: u64) -> Self {
        if rate == 0 { Self::Search } else { Self::Fixed(rate) }
    }
}

fn rate(text: &str) -> Result<Rate, &'static str> {
    match text.parse() {
        Ok(rate @ ..=RATE_MAX) => Ok(rate.into()),
        _ if text == "max" => Ok(Rate::Max),
        _ => Err("expected records per second, 0 or max"),
    }
}

fn trial(text: &str) -> Result<Duration, &'static str> {
    let seconds = parse_seconds(text)?;
    if (0.1..=86_400.0).contains(&seconds) {
        Ok(Duration::from_secs_f64(seconds))
    } else {
        Err("expected 0.1 s to a day")
    }
}

fn part(text: &str) -> Result<(u32, u32), &'static str> {
    let (index, count) = text.split_once('/').unwrap_or_default();
    match (index.parse(), count.parse()) {
        (Ok(index), Ok(count)) if index < count => Ok((index, count)),
        _ => Err("expected INDEX/COUNT, with an index from 0 to COUNT - 1"),
    }
}

/// Returns the time since the Unix epoch.
fn time(text: &str) -> Result<Duration, &'static str> {
    if let Ok(seconds) = text.parse::<u32>() {
        return Ok(Duration::from_secs(seconds.into()));
    }
    let time =
        humantime::parse_rfc3339(text).map_err(|_| "expected Unix seconds, or a time such as 2027-01-31T12:00:00Z")?;
    Ok(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}
