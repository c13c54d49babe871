//! A forced backlog: an addition to random plans, and dense plans in which most records are read from the journal.

use std::time::Duration;

use corelog_base::config::WriteBackPolicy;
use corelog_client::producer::ProducerConfig;

use super::super::random::Random;
use super::super::workload::{Operation, ProducerPlan, TopicSpec};
use super::cluster::topic;
use super::{ClientPlan, Plan};

/// Large enough for a segment to have several spans.
const SEGMENT_BYTES: &str = "98304";

/// A follower copies at most one journal, here about 200 kB, per checkpoint. If a checkpoint takes
/// seconds, that is less than these producers write, and the follower is rightly out of sync for as long as they run.
const SLOWDOWN_MAX: u64 = 100;

/// Limits of the backlog in bytes. With a small one, write-back defers and copies all the time.
const LIMITS: [u64; 5] = [u64::MAX, u64::MAX, 150_000, 40_000, 300_000];

impl Plan {
    /// Forces a backlog in two thirds of the plans, half of which get a topic with long bursts. A few others disable it.
    pub(super) fn with_some_backlog(mut self) -> Self {
        if self.seed % 3 == 2 {
            if self.seed % 7 == 1 {
                self.nodes.iter_mut().for_each(|node| node.config.journal.backlog_bytes_max = 0);
            }
            return self;
        }
        let mut random = Random::for_stream(self.seed, 0x91ac);
        self.force_backlog(&mut random);

        if self.seed % 3 == 1 {
            let durability = *random.one_of(&["fsync", "fsync", "write"]);
            let interval = Duration::from_millis(if self.is_cluster() { 400 } else { 1_500 });
            let clients = self.add_bulk_topic("bulk", &[("corelog.durability", durability)], interval);
            let first = self.clients.len() + self.faults.len();
            self.clients.extend((first..).zip(clients));
        }
        self
    }

    /// Adds the topics and settings of a dense plan, and returns its clients.
    pub(super) fn configure_backlog(&mut self, random: &mut Random) -> Vec<ClientPlan> {
        self.force_backlog(random);
        let weak = ("corelog.durability", *random.one_of(&["write", "write", "memory"]));
        let any = *random.one_of(&[weak, ("corelog.durability", "fsync")]);
        let (name, configs) = *random.one_of(&[
            ("short", [any, ("retention.bytes", "20000")]),
            ("trimmed", [any, ("cleanup.policy", "delete")]),
            ("keyed", [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.1")]),
        ]);

        let interval = Duration::from_millis(if self.is_cluster() { 150 } else { 80 });
        let mut clients = self.add_bulk_topic("plain", &[], interval);
        clients.extend(self.add_bulk_topic("weak", &[weak], 2 * interval));
        clients.extend(self.add_bulk_topic(name, &configs, interval));
        if name == "trimmed" {
            clients.push(match self.is_cluster() {
                true => ClientPlan::Operator(vec![Operation::DeleteRecords], None, interval),
                false => ClientPlan::Admin(interval, Some((name.to_owned(), 1))),
            });
        }
        clients.push(ClientPlan::TimestampLookup("plain".to_owned(), 1));
        clients
    }

    /// Makes every node defer write-back, within random limits.
    pub(super) fn force_backlog(&mut self, random: &mut Random) {
        for node in &mut self.nodes {
            let bytes_max = *random.one_of(&LIMITS);
            node.config.write_back = WriteBackPolicy::Required;
            node.config.journal.backlog_bytes_max = bytes_max;
        }
    }

    /// Adds a topic with one partition. Returns a producer whose bursts have up to about 30 kB, and a reader.
    fn add_bulk_topic(&mut self, name: &str, configs: &[(&str, &str)], interval: Duration) -> Vec<ClientPlan> {
        for node in &mut self.nodes {
            node.disk_slowdown.1 = node.disk_slowdown.1.min(SLOWDOWN_MAX);
        }

        let mut topic = TopicSpec { replication_factor: self.is_cluster().then_some(3), ..topic(name, 1, configs) };
        topic.configs.retain(|(key, _)| !key.starts_with("segment."));
        topic.configs.push(("segment.bytes".to_owned(), SEGMENT_BYTES.to_owned()));

        // Where the journal files are small, the larger batches become fragments.
        let batch_bytes = 12_000;
        let config = ProducerConfig {
            linger: Duration::ZERO,
            batch_bytes,
            buffer_bytes: 100_000,
            idempotent: true,
            ..ProducerConfig::default()
        };
        let plan = ProducerPlan {
            topic: name.to_owned(),
            interval,
            burst: 20..200,
            keys: if topic.rules.is_compacted { 20 } else { 0 },
            is_idempotent: true,
            padding_bytes: 0,
            is_committed_on_ack: true,
        };
        self.topics.push(topic);
        vec![ClientPlan::Producer(plan, config), ClientPlan::Reader(name.to_owned())]
    }
}
