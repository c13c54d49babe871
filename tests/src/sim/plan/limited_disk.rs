//! A node whose disk has too little throughput for background work at full speed, or even for its producers.

use std::time::Duration;

use corelog_base::config::{MEMORY_BYTES_MIN, MemoryBudget};
use corelog_client::producer::ProducerConfig;

use super::super::disk::RateLimit;
use super::super::workload::{ProducerPlan, TopicSpec};
use super::steady::topic;
use super::{ClientPlan, Fault, LONG_TIMEOUT, NodePlan, Plan, Target, small_config};

const JOURNAL_FILE_BYTES: u64 = 8 << 20;
/// Less than the log, so that a reader from the beginning needs the disk.
const MEMORY_BYTES: u64 = 32 << 20;

/// The disks of a node. Consecutive seeds take turns.
const DEVICES: [&[RateLimit]; 6] = [
    &[RateLimit::SHARED_VOLUME],
    &[RateLimit::CLOUD_VOLUME],
    &[RateLimit::SMALL_VOLUME],
    &[RateLimit { credit_bytes: 100_000_000, ..RateLimit::BURST_VOLUME }],
    &[RateLimit::NVME],
    &[RateLimit::SHARED_VOLUME, RateLimit::SMALL_VOLUME],
];
/// Their throughput is divided by this, since every byte costs CPU time.
const THROUGHPUT_DIVISOR: u64 = 3;
/// Like the real disks, they stay faster than the capacity that the scheduler assumes at startup.
const THROUGHPUT_MIN: u64 = RateLimit::CLOUD_VOLUME.bytes_per_second / THROUGHPUT_DIVISOR;

/// The scrubber wants more throughput than any disk but NVMe has.
const SETTINGS: [(&str, &str); 3] = [
    ("corelog.scrub.bytes.per.second", "70000000"),
    ("corelog.scrub.interval.ms", "1"),
    ("corelog.segment.reads", "direct"),
];

impl Plan {
    /// Returns the plan of [`super::Scenario::LimitedDisk`].
    pub(super) fn limited_disk(seed: u64) -> Self {
        let mut config = small_config(JOURNAL_FILE_BYTES, &SETTINGS);
        config.memory = MemoryBudget::from_total(MEMORY_BYTES);

        // Each disk gets one shard and two in turn.
        let shards = 1 + ((seed ^ (seed / DEVICES.len() as u64)) % 2) as u32;

        let mut disk_rates = DEVICES[seed as usize % DEVICES.len()].to_vec();
        for limit in &mut disk_rates {
            limit.bytes_per_second = (limit.bytes_per_second / THROUGHPUT_DIVISOR).max(THROUGHPUT_MIN);
        }
        if disk_rates.len() > 1 {
            config.set("log.dirs", "/a,/b").expect("the list is valid");
        }
        let node = NodePlan { disk_rates, ..NodePlan::single(config, shards, ("", 1)) };

        let mut plan = Self::steady(seed).fault_free();
        plan.nodes = vec![node];
        plan.topics = vec![topic("plain", ("cleanup.policy", "delete")), topic("keyed", ("cleanup.policy", "compact"))];
        plan.length = Duration::from_secs(30);

        // The reader starts again from the beginning after its crash.
        let reader = ClientPlan::SequentialReader("plain".to_owned());
        plan.clients = vec![(0, reader), (1, producer("plain", 10, 0)), (2, producer("keyed", 50, 1_000))];
        plan.faults = vec![(3, Duration::from_secs(25), Target::Node(0), Fault::ClientCrash(0))];
        plan
    }

    /// Returns the plan of [`super::Scenario::SaturatedDisk`].
    pub(super) fn saturated_disk(seed: u64) -> Self {
        const SHARDS: u32 = 32;
        const PRODUCERS: usize = 4;

        // With the least memory and small journal files, every shard reaches its first checkpoint within the run.
        let mut config = small_config(JOURNAL_FILE_BYTES / 2, &[]);
        config.memory = MemoryBudget::from_total(u64::from(SHARDS) * MEMORY_BYTES_MIN);
        let volume = RateLimit {
            bytes_per_second: THROUGHPUT_MIN,
            operations_per_second: RateLimit::CLOUD_VOLUME.operations_per_second / THROUGHPUT_DIVISOR,
            ..RateLimit::CLOUD_VOLUME
        };

        let mut plan = Self::steady(seed);
        plan.nodes = vec![NodePlan { disk_rates: vec![volume], ..NodePlan::single(config, SHARDS, ("", 1)) }];
        plan.topics = vec![TopicSpec { partitions: 100, configs: Vec::new(), ..plan.topics[0].clone() }];
        plan.request_timeout = LONG_TIMEOUT;

        // The bound is for any 30 s. Those include the search for the limit on operations, which can take over 10 s.
        plan.length = Duration::from_secs(32);

        // Keys spread each request over the shards. The producers offer about 1.5 times the throughput of the volume.
        let producer = ProducerPlan {
            topic: "plain".to_owned(),
            interval: Duration::from_millis(10),
            burst: 5..16,
            keys: 10_000,
            is_idempotent: true,
            padding_bytes: 16_000,
            is_committed_on_ack: true,
        };
        let config = ProducerConfig { buffer_bytes: 8 << 20, ..ProducerConfig::default() };
        plan.set_workload(vec![ClientPlan::Producer(producer, config); PRODUCERS], Vec::new());
        plan
    }
}

fn producer(topic: &str, interval_ms: u64, keys: u32) -> ClientPlan {
    let plan = ProducerPlan {
        topic: topic.to_owned(),
        interval: Duration::from_millis(interval_ms),
        burst: 50..150,
        keys,
        is_idempotent: true,
        padding_bytes: 0,
        is_committed_on_ack: true,
    };
    ClientPlan::Producer(plan, ProducerConfig { idempotent: true, linger: Duration::ZERO, ..ProducerConfig::default() })
}
