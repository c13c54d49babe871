//! The options of `corelog bench run`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use clap::Args;
use corelog_client::producer::Acks;
use corelog_client::wire::compression::Compression;

use super::definition::{RATE_MAX, built_in_list};
use crate::load::distribution::{Keys, Sizes};
use crate::workload::options::{
    FetchOptions, RunOptions, TopicOptions, acks, compression, milliseconds, parse_seconds,
};

const OVERRIDES: &str = "Overrides of the workload";
const CLIENTS: &str = "Client settings, with the Java client's defaults";
const DISTRIBUTED: &str = "Several processes";

/// Options of `corelog bench run`.
#[derive(Clone, Debug, Args)]
#[command(
    after_help = format!("Built-in workloads:\n{}", built_in_list()),
    mut_arg("partitions", |arg| arg.help("Partitions per topic").help_heading(OVERRIDES)),
    mut_arg("warm_up", |arg| arg.help("Unmeasured time at the start").help_heading(OVERRIDES)),
    mut_arg("duration", |arg| arg.help("Measured time; with a backlog, the time after it is drained").help_heading(OVERRIDES)),
    mut_arg("topic", |arg| arg.help("Topic name, or the prefix of several; missing topics are created and deleted afterwards")),
    mut_arg("fetch_bytes", |arg| arg.help_heading(CLIENTS)),
    mut_arg("partition_bytes", |arg| arg.help_heading(CLIENTS)),
    mut_arg("read_bytes", |arg| arg.hide(true)),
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

    /// linger.ms
    #[arg(long, value_name = "MS", default_value = "5", value_parser = milliseconds, help_heading = CLIENTS)]
    pub(super) linger: f64,
    /// batch.size, before compression
    #[arg(long, value_name = "BYTES", default_value = "16384", help_heading = CLIENTS,
        value_parser = clap::value_parser!(u32).range(..=67_108_864))]
    pub(super) batch_bytes: u32,
    /// compression.type: none, gzip, snappy, lz4 or zstd
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = compression, help_heading = CLIENTS)]
    pub(super) compression: Compression,
    /// acks: 0, 1 or all
    #[arg(long, value_name = "ACKS", default_value = "all", value_parser = acks, help_heading = CLIENTS)]
    pub(super) acks: Acks,
    /// max.in.flight.requests.per.connection
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u16).range(1..), help_heading = CLIENTS)]
    pub(super) in_flight: u16,
    /// enable.idempotence=false; implied by --acks 0 or 1, and by more than 5 requests in flight
    #[arg(long, help_heading = CLIENTS)]
    pub(super) no_idempotence: bool,
    /// End the run if clients cannot write or read for this long
    #[arg(long, value_name = "SECONDS", default_value = "120", help_heading = CLIENTS,
        value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) delivery_timeout: u32,
    /// group.protocol
    #[arg(long, value_name = "NAME", default_value = "classic", value_parser = ["classic", "consumer"], help_heading = CLIENTS)]
    pub(super) group_protocol: String,
    /// auto.commit.interval.ms
    #[arg(long, value_name = "MS", default_value = "5000", help_heading = CLIENTS,
        value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) commit_interval: u32,
    #[command(flatten)]
    pub(super) fetch: FetchOptions,

    /// Run only this share of the clients, such as 0/3, 1/3 or 2/3; `corelog bench report` merges the results
    #[arg(long, value_name = "INDEX/COUNT", value_parser = part, requires = "start_at", help_heading = DISTRIBUTED,
        conflicts_with_all = ["replace", "existing"])]
    pub(super) part: Option<(u32, u32)>,
    /// Start the warm-up at this time, which should leave 30 s for topics and groups: Unix seconds, or as in 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = time, help_heading = DISTRIBUTED)]
    pub(super) start_at: Option<Duration>,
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
