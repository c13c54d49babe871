//! Command-line options common to the workloads.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use corelog_client::consumer::ConsumerConfig;
use corelog_client::limits::REQUESTS_IN_FLIGHT_MAX;
use corelog_client::producer::{Acks, ProducerConfig};
use corelog_client::wire::compression::Compression;

use crate::cost::Sample;
use crate::file::check_writable;
use crate::load::distribution::{Keys, Sizes};
use crate::load::records::{Payload, RecordSpec};
use crate::load::verify::VERIFIABLE_BYTES_MIN;
use crate::load::worker_pool::{RunConfig, pin};
use crate::{Error, Result};

/// Reporting interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// The Java producer's `buffer.memory`.
pub(super) const BUFFER_BYTES: usize = 32 << 20;

const KEY_BYTES: usize = 16;

/// The topic of a workload without `--topic`.
pub(crate) const DEFAULT_TOPIC: &str = "corelog-bench";

/// Parses the options of a workload, so that the command-line defaults apply.
pub(crate) fn parse<'a, T: Args>(arguments: impl IntoIterator<Item = &'a str>) -> Result<T> {
    let command = T::augment_args(clap::Command::new("bench").no_binary_name(true));
    let matches = command.try_get_matches_from(arguments).map_err(Error::other)?;
    T::from_arg_matches(&matches).map_err(Error::other)
}

/// Topic selection and lifecycle options.
#[derive(Clone, Debug, Args)]
pub struct TopicOptions {
    /// Topic name; if missing, it is created and deleted afterwards
    #[arg(long, value_name = "NAME", default_value = DEFAULT_TOPIC)]
    pub topic: String,
    /// Number of partitions [default: the existing count, or 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    pub partitions: Option<i32>,
    /// Replication factor of a new topic [default: the broker's]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    pub replication_factor: Option<i16>,
    /// Config of a new topic; may be repeated
    #[arg(long = "topic-config", value_name = "KEY=VALUE", value_parser = setting)]
    pub configs: Vec<(String, String)>,
    /// Delete and recreate the topic if it exists, discarding its records
    #[arg(long, conflicts_with = "existing")]
    pub replace: bool,
    /// Fail if the topic does not exist
    #[arg(long)]
    pub existing: bool,
    /// Do not delete a topic created by this run
    #[arg(long)]
    pub keep: bool,
}

/// Matches the command-line defaults.
impl Default for TopicOptions {
    fn default() -> Self {
        Self {
            topic: DEFAULT_TOPIC.to_owned(),
            partitions: None,
            replication_factor: None,
            configs: Vec::new(),
            replace: false,
            existing: false,
            keep: false,
        }
    }
}

/// Parses `KEY=VALUE`.
///
/// # Errors
/// If there is no key.
pub fn setting(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(Error::Options("expected KEY=VALUE, such as retention.ms=60000".to_owned())),
    }
}

/// Record generation options.
#[derive(Clone, Debug, Args)]
pub struct RecordOptions {
    /// Value size: fixed (200), a range (100-1000) or size:weight pairs (100:90,10000:10)
    #[arg(long, value_name = "BYTES", default_value = "200")]
    pub record_size: Sizes,
    /// Key distribution: none, round-robin, uniform or zipf, optionally with :N for N distinct keys; a key chooses the partition
    #[arg(long, value_name = "KEYS", default_value = "none")]
    pub keys: Keys,
    /// Maximum batch size before compression
    #[arg(long, value_name = "BYTES", default_value = "65536",
        value_parser = clap::value_parser!(u32).range(100..=67_108_864))]
    pub batch_bytes: u32,
    /// Compression codec: none, gzip, snappy, lz4 or zstd
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = compression)]
    pub compression: Compression,
    /// Consume all records and check for loss, duplication, reordering and corruption
    #[arg(long)]
    pub verify: bool,
}

pub(super) fn compression(text: &str) -> Result<Compression> {
    Compression::from_name(text).ok_or_else(|| Error::Options("expected none, gzip, snappy, lz4 or zstd".to_owned()))
}

impl RecordOptions {
    /// Validates the options and converts them for the load generator.
    pub fn spec(&self) -> Result<RecordSpec> {
        let sizes = self.record_size.clone();
        validated(RecordSpec {
            sizes,
            payload: Payload::Text,
            keys: self.keys,
            key_bytes: KEY_BYTES,
            is_verifiable: self.verify,
        })
    }
}

pub(super) fn validated(records: RecordSpec) -> Result<RecordSpec> {
    if records.is_verifiable && records.sizes.min() < VERIFIABLE_BYTES_MIN {
        return Err(Error::Options(format!("--verify needs records of at least {VERIFIABLE_BYTES_MIN} bytes")));
    }
    Ok(records)
}

/// Producer options.
#[derive(Clone, Debug, Args)]
pub struct SendOptions {
    /// Number of producers, each with its own connections
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: u32,
    /// Total records per second (open loop); latency is measured from each record's scheduled send time
    #[arg(long, value_name = "RECORDS", conflicts_with = "max", value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// Send at maximum throughput (closed loop) with --in-flight full batches per producer; this is the default
    #[arg(long)]
    pub max: bool,
    /// Maximum batching delay with --rate
    #[arg(long, value_name = "MS", default_value = "0", value_parser = milliseconds)]
    pub linger: f64,
    /// Maximum in-flight requests per producer
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u16).range(1..))]
    pub in_flight: u16,
    /// Required acknowledgements: 0 (none), 1 (leader) or all (in-sync replicas)
    #[arg(long, value_name = "ACKS", default_value = "all", value_parser = acks)]
    pub acks: Acks,
    /// Use idempotent producers
    #[arg(long)]
    pub idempotent: bool,
    /// End the run if clients cannot write or read for this long
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = clap::value_parser!(u32).range(1..))]
    pub delivery_timeout: u32,
}

pub(super) fn milliseconds(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|ms| (0.0..=60_000.0).contains(ms)).ok_or("expected 0 to 60000 milliseconds")
}

pub(super) fn acks(text: &str) -> Result<Acks> {
    match text {
        "0" => Ok(Acks::None),
        "1" => Ok(Acks::Leader),
        "all" | "-1" => Ok(Acks::All),
        _ => Err(Error::Options("expected 0, 1 or all".to_owned())),
    }
}

/// Matches the command-line defaults.
impl Default for SendOptions {
    fn default() -> Self {
        Self {
            clients: 4,
            rate: None,
            max: true,
            linger: 0.0,
            in_flight: 5,
            acks: Acks::All,
            idempotent: false,
            delivery_timeout: 120,
        }
    }
}

impl SendOptions {
    /// Whether the other options allow idempotence.
    pub(super) fn allows_idempotence(&self) -> bool {
        self.acks == Acks::All && usize::from(self.in_flight) <= REQUESTS_IN_FLIGHT_MAX
    }

    /// Validates the options and enters them in `config`.
    pub(super) fn apply(&self, config: &mut ProducerConfig) -> Result<()> {
        if self.idempotent && !self.allows_idempotence() {
            return Err(Error::Options("--idempotent needs --acks all and at most 5 requests in flight".to_owned()));
        }

        config.acks = self.acks;
        config.idempotent = self.idempotent;
        config.requests_in_flight = self.in_flight.into();
        config.linger = Duration::from_secs_f64(self.linger / 1e3);
        config.delivery_timeout = Duration::from_secs(self.delivery_timeout.into());
        Ok(())
    }

    /// Fails without acknowledgements, since their offsets tell how far consumers must read.
    pub(super) fn check_for_consumers(&self) -> Result<()> {
        if self.acks == Acks::None {
            return Err(Error::Options("consumers need acknowledged offsets; use --acks 1 or all".to_owned()));
        }
        Ok(())
    }
}

/// Consumer options.
#[derive(Clone, Debug, Args)]
pub struct FetchOptions {
    /// Maximum size of a Fetch response
    #[arg(long, value_name = "BYTES", default_value = "52428800", value_parser = clap::value_parser!(i32).range(1..))]
    pub fetch_bytes: i32,
    /// Maximum bytes per partition in a Fetch response
    #[arg(long, value_name = "BYTES", default_value = "1048576", value_parser = clap::value_parser!(i32).range(1..))]
    pub partition_bytes: i32,
    /// Also compute the checksums of the fetched records, which are always copied from the socket and decoded
    #[arg(long)]
    pub read_bytes: bool,
}

/// Matches the Java consumer's defaults.
impl Default for FetchOptions {
    fn default() -> Self {
        Self { fetch_bytes: 50 << 20, partition_bytes: 1 << 20, read_bytes: false }
    }
}

impl FetchOptions {
    pub(super) fn consumer_config(&self) -> ConsumerConfig {
        ConsumerConfig {
            bytes_max: self.fetch_bytes,
            partition_bytes_max: self.partition_bytes,
            read_committed: false,
            check_crcs: self.read_bytes,
            ..ConsumerConfig::default()
        }
    }
}

/// The option that ends a run of producers and consumers by record count.
#[derive(Clone, Debug, Args)]
pub struct CountOptions {
    /// End before --duration, after the first second by which every client has produced or consumed N records
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    until_records: Option<u64>,
}

impl CountOptions {
    /// Like [`RunOptions::timing`], with the record count.
    ///
    /// # Errors
    /// As for [`RunOptions::timing`].
    pub fn timing(&self, run: &RunOptions) -> Result<RunConfig> {
        Ok(RunConfig { until_records: self.until_records, ..run.timing()? })
    }
}

/// Parses a number of seconds, or a duration with a unit such as `5m`.
pub(crate) fn parse_seconds(text: &str) -> Result<f64, &'static str> {
    if let Ok(seconds) = text.parse() {
        return Ok(seconds);
    }
    let duration = humantime::parse_duration(text).map_err(|_| "expected seconds, or a duration such as 5m")?;
    Ok(duration.as_secs_f64())
}

/// Measurement and reporting options.
#[derive(Clone, Debug, Args)]
pub struct RunOptions {
    /// Unmeasured warm-up time for connections, caches and JIT compilers [default: 5]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub warm_up: Option<f64>,
    /// Measurement duration [default: 30]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub duration: Option<f64>,
    /// Cores to pin the load generator to, one thread each, e.g. 1,3 [default: one unpinned thread]
    #[arg(long, value_name = "CORES", value_delimiter = ',')]
    pub pin: Vec<usize>,
    /// Process id of a local broker, to report its CPU and memory usage
    #[arg(long, value_name = "PID")]
    pub broker_pid: Option<u32>,
    /// Write per-second latency histograms to this HdrHistogram log file
    #[arg(long, value_name = "FILE")]
    pub hlog: Option<PathBuf>,
    /// Run name in reports [default: the workload]
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub name: Option<String>,
    /// Broker name in reports, e.g. "Apache Kafka 4.3" [default: Corelog, if detected]
    #[arg(long, value_name = "NAME")]
    pub broker: Option<String>,
    /// Durability label in reports: "on stable storage", "written" or "in memory" [default: from the topic config]
    #[arg(long, value_name = "TEXT")]
    pub durability: Option<String>,
}

fn name(text: &str) -> Result<String> {
    // Reports reject result files with a blank name.
    if text.trim().is_empty() {
        Err(Error::Options("run name must not be blank".to_owned()))
    } else {
        Ok(text.to_owned())
    }
}

impl RunOptions {
    /// Builds the run settings.
    ///
    /// # Errors
    /// If the broker process does not exist, a duration is invalid or the log is not writable.
    pub fn timing(&self) -> Result<RunConfig> {
        let seconds = |name: &str, seconds: f64| {
            Duration::try_from_secs_f64(seconds)
                .map_err(|_| Error::Options(format!("--{name}: invalid duration {seconds}")))
        };

        if let Some(pid) = self.broker_pid
            && !Path::new(&format!("/proc/{pid}")).exists()
        {
            return Err(Error::Options(format!("--broker-pid: no process {pid}")));
        }
        if let Some(file) = &self.hlog {
            check_writable(file)?;
        }

        Ok(RunConfig {
            warm_up: seconds("warm-up", self.warm_up.unwrap_or(5.0))?,
            duration: seconds("duration", self.duration.unwrap_or(30.0))?.max(Duration::from_millis(1)),
            until_records: None,
            interval: INTERVAL,
            cores: self.pin.clone(),
            broker_pid: self.broker_pid,
            log: self.hlog.clone(),
        })
    }

    /// Validates the options for a workload without timed intervals, and returns the broker's pid.
    pub fn validate_untimed(&self) -> Result<Option<u32>> {
        if self.hlog.is_some() {
            return Err(Error::Options(
                "--hlog is not supported by this workload; use --output to save its latencies".to_owned(),
            ));
        }
        Ok(self.timing()?.broker_pid)
    }

    /// Pins the calling thread to the first `--pin` core. Child processes inherit the affinity.
    pub fn pin_thread(&self) -> Result<()> {
        pin(self.pin.first().copied())
    }

    /// Maximum number of workers.
    pub fn threads(&self) -> usize {
        self.pin.len().max(1)
    }

    /// Returns the broker's resident memory in bytes, or `None` without `--broker-pid`.
    pub fn resident(&self) -> Result<Option<f64>> {
        let Some(pid) = self.broker_pid else { return Ok(None) };
        Ok(Some(Sample::take(pid)?.resident() as f64))
    }
}

/// Options recorded in a result, by flag name.
#[derive(Clone, Debug, Default)]
pub struct RecordedOptions(pub BTreeMap<String, String>);

impl RecordedOptions {
    /// Adds an option.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.0.insert(name.to_owned(), value.to_string());
        self
    }

    /// Adds the record options.
    #[must_use]
    pub fn records(self, records: &RecordOptions) -> Self {
        self.with("record-size", &records.record_size)
            .with("keys", records.keys)
            .with("batch-bytes", records.batch_bytes)
            .with("compression", records.compression.name())
            .with("verify", records.verify)
    }

    /// Adds the producer options.
    #[must_use]
    pub fn sending(self, sending: &SendOptions) -> Self {
        let rate = sending.rate.map_or("max".to_owned(), |rate| rate.to_string());
        let acks = if sending.acks == Acks::All { "all".to_owned() } else { sending.acks.code().to_string() };
        self.with("clients", sending.clients)
            .with("rate", rate)
            .with("linger", sending.linger)
            .with("in-flight", sending.in_flight)
            .with("acks", acks)
            .with("idempotent", sending.idempotent)
    }
}
