//! Dense plans in which every topic that can be tiered is, and keeps next to nothing locally.

use std::time::Duration;

use super::super::random::Random;
use super::super::workload::{Operation, TopicSpec};
use super::cluster::{member, producer, topic};
use super::{ClientPlan, Plan, Target};

impl Plan {
    /// Returns a short plan with transactions, share groups or plain consumers, by seed. A third have a backlog.
    pub(super) fn dense_tiering(seed: u64, is_cluster: bool) -> Self {
        let plan = match seed % 4 {
            0 => Self::dense_queues(seed, is_cluster),
            2 => Self::dense_transactions(seed, is_cluster),
            _ => Self::dense(seed, is_cluster, Target::Leader, Self::configure_consumers),
        };
        let mut plan = plan.with_tiering();
        if seed % 3 == 1 {
            plan.force_backlog(&mut Random::for_stream(seed, 0x91ac));
        }
        plan
    }

    /// Enables tiered storage for all topics that are not compacted.
    pub(super) fn with_tiering(mut self) -> Self {
        let mut random = Random::for_stream(self.seed, 0x405);
        let settings = [
            ("remote.log.storage.system.enable", "true"),
            ("corelog.remote.storage.url", "s3://simulated"),
            ("corelog.remote.chunk.bytes", *random.one_of(&["1024", "4096"])),
            ("remote.log.manager.task.interval.ms", "400"),
            ("corelog.remote.orphan.grace.ms", if self.seed.is_multiple_of(3) { "3000" } else { "0" }),
            ("remote.fetch.max.wait.ms", *random.one_of(&["20", "500"])),
            ("remote.list.offsets.request.timeout.ms", "1000"),
        ];
        for node in &mut self.nodes {
            // Setting a key derives the journal's size from the memory again.
            let journal = node.config.journal;
            for (key, value) in settings {
                node.config.set(key, value).unwrap_or_else(|error| panic!("{error}"));
            }
            node.config.journal = journal;
        }

        for topic in self.topics.iter_mut().filter(|topic| !topic.rules.is_compacted) {
            let configs = [
                ("remote.storage.enable", "true"),
                *random.one_of(&[
                    ("local.retention.bytes", "0"),
                    ("local.retention.bytes", "3000"),
                    ("local.retention.ms", "300"),
                ]),
                ("corelog.remote.upload.interval.ms", *random.one_of(&["-1", "200"])),
            ];
            topic.configs.extend(configs.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
        self
    }

    fn configure_consumers(&mut self, random: &mut Random) -> Vec<ClientPlan> {
        let retention = *random.one_of(&[("retention.bytes", "8000"), ("retention.ms", "2000")]);
        let mut clients = Vec::new();
        if self.is_cluster() {
            clients.push(ClientPlan::Observer);
        }
        for (name, partitions, configs) in [
            ("plain", 2, &[][..]),
            ("trimmed", 1, &[]),
            ("short", 1, &[retention]),
            // Its leader can lose records that it has uploaded.
            ("weak", 1, &[("corelog.durability", "write"), ("unclean.leader.election.enable", "true")]),
        ] {
            let configs = [configs, &[("segment.ms", "500")]].concat();
            let replicas = if name == "weak" { *random.one_of(&[1, 2]) } else { 3 };
            let mut topic = TopicSpec {
                replication_factor: self.is_cluster().then_some(replicas),
                ..topic(name, partitions, &configs)
            };
            topic.configs.retain(|(key, value)| key != "segment.ms" || value == "500");
            clients.push(producer(&topic, 50, true));
            clients.push(ClientPlan::Reader(name.to_owned()));
            self.topics.push(topic);
        }

        let interval = Duration::from_millis(600);
        clients.push(member());
        clients.push(ClientPlan::TimestampLookup("plain".to_owned(), 2));
        clients.push(match self.is_cluster() {
            true => ClientPlan::Operator(vec![Operation::DeleteRecords], None, interval),
            false => ClientPlan::Admin(interval, Some(("trimmed".to_owned(), 1))),
        });
        clients
    }
}
