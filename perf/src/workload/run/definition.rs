//! Workload files, in the format of the OpenMessaging Benchmark (OMB) and of its forks by Redpanda and AutoMQ.
//!
//! Beyond that format, durations and the backlog may be fractions, values are text if no payload is given, and two more keys state
//! the rates that a run must reach.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::load::distribution::{Keys, SIZE_MAX, Sizes};
use crate::load::records::Payload;
use crate::{Error, Result, file};

/// Names and files. The first line of a file describes it.
const BUILT_IN: [(&str, &str); 6] = [
    ("promise", include_str!("../../../workloads/promise.yaml")),
    ("partitions-100", include_str!("../../../workloads/partitions-100.yaml")),
    ("partitions-1000", include_str!("../../../workloads/partitions-1000.yaml")),
    ("fan-out", include_str!("../../../workloads/fan-out.yaml")),
    ("backlog", include_str!("../../../workloads/backlog.yaml")),
    ("capacity", include_str!("../../../workloads/capacity.yaml")),
];

/// OMB has this many distinct keys of this size.
const KEY_COUNT: u64 = 10_000;
pub(super) const KEY_BYTES: usize = 10;

pub(super) const RATE_MAX: u64 = 10_000_000_000;
const PARTITIONS_MAX: f64 = 1e6;
const MINUTES_MAX: f64 = 1e6;
const POOL_BYTES_MAX: usize = 1 << 30;
const POOL_SIZE_MAX: f64 = 1e6;

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum KeyDistributor {
    #[default]
    NoKey,
    KeyRoundRobin,
    RandomNano,
}

/// The contents of a workload file. The defaults are OMB's.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "the keys of a workload")]
pub(super) struct Definition {
    /// The file, or the name of a built-in workload.
    #[serde(skip)]
    source: PathBuf,
    name: Option<String>,
    pub(super) topics: NonZeroU32,
    pub(super) partitions_per_topic: NonZeroU32,
    #[serde(default)]
    key_distributor: KeyDistributor,
    pub(super) message_size: usize,
    payload_file: Option<PathBuf>,
    #[serde(default)]
    use_randomized_payloads: bool,
    #[serde(default)]
    random_bytes_ratio: f64,
    #[serde(default)]
    randomized_payload_pool_size: usize,
    pub(super) producers_per_topic: NonZeroU32,
    #[serde(default)]
    pub(super) subscriptions_per_topic: u32,
    #[serde(default)]
    pub(super) consumer_per_subscription: u32,
    /// Records per second over all topics. 0 searches for the highest sustainable rate.
    #[serde(default)]
    pub(super) producer_rate: u64,
    /// In units of 2^30 bytes, summed over the subscriptions.
    #[serde(default, rename = "consumerBacklogSizeGB")]
    pub(super) consumer_backlog_size_gb: f64,
    #[serde(default = "one")]
    pub(super) backlog_drain_ratio: f64,
    #[serde(default = "one")]
    pub(super) warmup_duration_minutes: f64,
    pub(super) test_duration_minutes: f64,
    /// The reporting interval, under Redpanda's name and AutoMQ's.
    #[serde(alias = "logIntervalMillis")]
    pub(super) sample_rate_millis: Option<u32>,
    /// AutoMQ's counts for each topic, which replace those for all.
    #[serde(default)]
    pub(super) partitions_per_topic_list: Vec<NonZeroU32>,
    #[serde(default)]
    pub(super) producers_per_topic_list: Vec<NonZeroU32>,
    /// AutoMQ's rates by time of day, which `--rate` must replace.
    #[serde(default)]
    pub(super) producer_rate_list: Vec<Vec<u64>>,
    pub(super) required_publish_rate: Option<u64>,
    pub(super) required_consume_rate: Option<u64>,
}

fn one() -> f64 {
    1.0
}

/// Describes the built-in workloads, one per line.
pub(super) fn built_in_list() -> String {
    let mut list = String::new();
    for (name, text) in BUILT_IN {
        let description = text.lines().next().unwrap_or_default().trim_start_matches("# ");
        list += &format!("  {name:<16} {description}\n");
    }
    list
}

impl Definition {
    /// Reads the built-in workload of this name, or else this file. An error names the file and the key.
    pub(super) fn load(source: &Path) -> Result<Self> {
        let bytes = match BUILT_IN.iter().find(|(name, _)| source == Path::new(name)) {
            Some((_, text)) => text.as_bytes().to_vec(),
            None => file::read(source, file::YAML_BYTES_MAX).map_err(|error| {
                let names = BUILT_IN.map(|(name, _)| name).join(", ");
                Error::Options(format!("cannot read {error}; the built-in workloads are {names}"))
            })?,
        };

        let definition = Self::parse(&bytes).map_err(|error| Error::context(source.display(), error))?;
        Ok(Self { source: source.to_owned(), ..definition })
    }

    fn parse(bytes: &[u8]) -> Result<Self> {
        let definition: Self = yaml_serde::from_slice(bytes).map_err(Error::other)?;
        let pool_size_min = f64::from(definition.use_randomized_payloads);
        let most_partitions = definition.partitions_per_topic_list.iter().max();
        for (key, value, range) in [
            ("partitionsPerTopic", f64::from(definition.partitions_per_topic.get()), 1.0..=PARTITIONS_MAX),
            ("partitionsPerTopicList", most_partitions.map_or(1, |count| count.get()).into(), 1.0..=PARTITIONS_MAX),
            (
                "sampleRateMillis or logIntervalMillis",
                definition.sample_rate_millis.unwrap_or(1000).into(),
                10.0..=3.6e6,
            ),
            ("messageSize", definition.message_size as f64, 0.0..=SIZE_MAX as f64),
            ("randomBytesRatio", definition.random_bytes_ratio, 0.0..=1.0),
            (
                "randomizedPayloadPoolSize",
                definition.randomized_payload_pool_size as f64,
                pool_size_min..=POOL_SIZE_MAX,
            ),
            ("producerRate", definition.producer_rate as f64, 0.0..=RATE_MAX as f64),
            ("consumerBacklogSizeGB", definition.consumer_backlog_size_gb, 0.0..=1e9),
            ("backlogDrainRatio", definition.backlog_drain_ratio, 0.0..=1.0),
            ("warmupDurationMinutes", definition.warmup_duration_minutes, 0.0..=MINUTES_MAX),
            ("testDurationMinutes", definition.test_duration_minutes, 0.0..=MINUTES_MAX),
        ] {
            if !range.contains(&value) {
                return Err(Error::Options(format!(
                    "{key}: {value} is not between {} and {}",
                    range.start(),
                    range.end()
                )));
            }
        }
        Ok(definition)
    }

    /// Returns the workload's name, or else that of its file.
    pub(super) fn name(&self) -> String {
        match &self.name {
            Some(name) if !name.trim().is_empty() => name.clone(),
            _ => self.source.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
        }
    }

    pub(super) fn keys(&self) -> Keys {
        match self.key_distributor {
            KeyDistributor::NoKey => Keys::None,
            KeyDistributor::KeyRoundRobin => Keys::RoundRobin(KEY_COUNT),
            KeyDistributor::RandomNano => Keys::Uniform(KEY_COUNT),
        }
    }

    /// Returns the payload for values of `sizes`. If those are not the file's own, text replaces a payload file.
    pub(super) fn payload(&self, sizes: &Sizes) -> Result<Payload> {
        if self.use_randomized_payloads {
            let pool_size = self.randomized_payload_pool_size;
            if pool_size * sizes.mean() > POOL_BYTES_MAX {
                return Err(Error::Options(format!("randomizedPayloadPoolSize: {pool_size} payloads exceed 1 GiB")));
            }
            return Ok(Payload::Random { ratio: self.random_bytes_ratio, pool_size });
        }

        match &self.payload_file {
            Some(file) if *sizes == Sizes::Fixed(self.message_size) => {
                read_payload(&self.locate(file), sizes).map_err(|error| Error::context("payloadFile", error))
            }
            _ => Ok(Payload::Text),
        }
    }

    /// OMB resolves a path in its working directory, which is the root of its tree. That is also tried from elsewhere.
    fn locate(&self, file: &Path) -> PathBuf {
        let source = std::path::absolute(&self.source).unwrap_or_default();
        let directories = [Path::new("")].into_iter().chain(source.ancestors().skip(1));
        directories.map(|directory| directory.join(file)).find(|path| path.exists()).unwrap_or_else(|| file.to_owned())
    }
}

/// Reads a payload file, which must have the size of the values.
pub(super) fn read_payload(file: &Path, sizes: &Sizes) -> Result<Payload> {
    let bytes = file::read(file, SIZE_MAX)?;
    if *sizes != Sizes::Fixed(bytes.len()) {
        let message =
            format!("{} has {} bytes, but messageSize or --record-size is {sizes}", file.display(), bytes.len());
        return Err(Error::Options(message));
    }
    Ok(Payload::Constant(bytes))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MINIMAL: &str =
        "topics: 2\npartitionsPerTopic: 3\nmessageSize: 4\nproducersPerTopic: 1\ntestDurationMinutes: 5\n";

    #[test]
    fn built_in_workloads_are_valid() {
        for (name, _) in BUILT_IN {
            assert_eq!(Definition::load(Path::new(name)).unwrap().name(), name);
        }
    }

    #[test]
    fn errors_name_the_key() {
        for (text, key) in [
            (format!("{MINIMAL}producerRat: 5"), "producerRat"),
            (format!("{MINIMAL}producerRate: fast"), "producerRate"),
            (format!("{MINIMAL}producerRate: -1"), "producerRate"),
            (format!("{MINIMAL}keyDistributor: ZIPF"), "keyDistributor"),
            (format!("{MINIMAL}randomBytesRatio: .nan"), "randomBytesRatio"),
            (format!("{MINIMAL}useRandomizedPayloads: true"), "randomizedPayloadPoolSize"),
            (format!("{MINIMAL}topics: 2"), "topics"),
            (MINIMAL.replace("topics: 2", "topics: 0"), "topics"),
            (MINIMAL.replace("messageSize: 4", ""), "messageSize"),
        ] {
            let error = Definition::parse(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(key), "{key}: {error}");
        }
    }

    #[test]
    fn payload_file_is_found_above_the_workload_and_must_have_the_message_size() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("workloads/small.yaml");
        fs::create_dir(file.parent().unwrap()).unwrap();
        fs::write(&file, format!("{MINIMAL}payloadFile: four.data")).unwrap();
        let definition = Definition::load(&file).unwrap();
        let payload = |size| definition.payload(&Sizes::Fixed(size)).map_err(|error| error.to_string());
        assert_eq!(definition.name(), "small");
        assert!(payload(4).unwrap_err().starts_with("payloadFile: four.data: No such file"));

        fs::write(root.path().join("four.data"), "abc").unwrap();
        assert!(payload(4).unwrap_err().contains("has 3 bytes"));
        fs::write(root.path().join("four.data"), "abcd").unwrap();
        assert_eq!(payload(4), Ok(Payload::Constant(b"abcd".to_vec())));
        assert_eq!(payload(9), Ok(Payload::Text));
    }
}
