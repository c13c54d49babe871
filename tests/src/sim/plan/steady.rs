//! Fixed plan for benchmarking the simulator: a mixed workload of about 200 requests/s without faults.
//!
//! Keep it unchanged, so that results are comparable across commits.

use std::time::Duration;

use corelog_base::types::Durability;
use corelog_client::group_member::GroupConfig;
use corelog_client::producer::ProducerConfig;
use corelog_wire::compression::Compression;

use super::super::history::TopicRules;
use super::super::workload::{ProducerPlan, TopicSpec};
use super::{ClientPlan, DiskPlan, NodePlan, Plan, REQUEST_TIMEOUT, small_config};

const JOURNAL_FILE_BYTES: u64 = 1 << 20;

impl Plan {
    /// Returns the benchmark plan. The seed affects only timing.
    pub fn steady(seed: u64) -> Self {
        let mut group = GroupConfig::new("group", vec!["plain".to_owned()]);
        group.heartbeat_interval = Duration::from_secs(1);
        group.commit_interval = Some(Duration::from_secs(1));
        let clients = [
            producer("plain", false, 0, Compression::None),
            producer("plain", true, 0, Compression::None),
            producer("short", true, 0, Compression::Lz4),
            producer("keyed", true, 20, Compression::None),
            ClientPlan::Member(group.clone()),
            ClientPlan::Member(group),
            ClientPlan::Reader("short".to_owned()),
            ClientPlan::Reader("keyed".to_owned()),
            ClientPlan::Admin(Duration::from_secs(2), None),
        ];
        Self {
            seed,
            nodes: vec![NodePlan::single(small_config(JOURNAL_FILE_BYTES, &[]), 1, ("", 1))],
            scenario: None,
            disk: DiskPlan::Healthy,
            message_delay_us: 40,
            poll_delay_us: 60,
            fault_rates: Vec::new(),
            is_probed: false,
            topics: vec![
                topic("plain", ("cleanup.policy", "delete")),
                topic("short", ("retention.bytes", "524288")),
                topic("keyed", ("cleanup.policy", "compact")),
            ],
            request_timeout: REQUEST_TIMEOUT,
            latency_max: None,
            clients: clients.into_iter().enumerate().collect(),
            faults: Vec::new(),
            length: Duration::from_secs(300),
        }
    }
}

pub(super) fn topic(name: &str, setting: (&str, &str)) -> TopicSpec {
    let is_compacted = name == "keyed";
    let has_retention = name == "short";
    let rules = TopicRules { name: name.to_owned(), level: Durability::Fsync, is_compacted, has_retention };
    let configs = [("segment.bytes", "262144"), setting].map(|(key, value)| (key.to_owned(), value.to_owned()));
    TopicSpec { rules, partitions: 2, replication_factor: None, configs: configs.to_vec() }
}

fn producer(topic: &str, is_idempotent: bool, keys: u32, compression: Compression) -> ClientPlan {
    let interval = Duration::from_millis(39);
    let plan = ProducerPlan {
        topic: topic.to_owned(),
        interval,
        burst: 1..3,
        keys,
        is_idempotent,
        padding_bytes: 0,
        is_committed_on_ack: true,
    };
    let config =
        ProducerConfig { compression, idempotent: is_idempotent, linger: Duration::ZERO, ..ProducerConfig::default() };
    ClientPlan::Producer(plan, config)
}
