//! A workload with its options applied, and the clients that this process runs for it.

use corelog_client::client::ClientConfig;
use corelog_client::consumer::Position;
use corelog_client::driver::random_id;
use corelog_client::group_member::{GroupConfig, GroupProtocol};
use corelog_client::security::Properties;

use super::definition::{Definition, KEY_BYTES, read_payload};
use super::options::{Rate, RunWorkload};
use super::settings::ClientSettings;
use crate::load::distribution::Sizes;
use crate::load::records::{Payload, RecordSpec};
use crate::load::spec::{ConsumerSpec, LoadSpec, ProducerSpec, Reading, TopicSpec};
use crate::machine::unix_time;
use crate::outcome::Part;
use crate::workload::options::{RecordedOptions, RunOptions, SendOptions, TopicOptions, validated};
use crate::workload::properties::is_connection_property;
use crate::{Error, Result};

/// Default limit on the buffers of all producers of a process.
const BUFFERS_BYTES_MAX: u64 = 512 << 20;

/// Default limit on the Fetch responses from one broker to all consumers of a process.
const FETCHES_BYTES_MAX: usize = 1 << 30;

/// Client properties that a result has under the name of their option, or that do not affect it.
const NOT_RECORDED: &str = "acks linger.ms batch.size compression.type max.in.flight.requests.per.connection enable.idempotence \
    group.protocol enable.auto.commit auto.commit.interval.ms delivery.timeout.ms client.id";

const GIB: f64 = (1 << 30) as f64;

#[derive(Debug)]
pub(super) struct Plan<'a> {
    pub(super) options: &'a RunWorkload,
    pub(super) definition: Definition,
    /// The options with the workload's name and durations as their defaults.
    pub(super) run: RunOptions,
    pub(super) topics: u32,
    pub(super) topic: TopicOptions,
    /// Of each topic, unless the workload has a list.
    partitions: i32,
    producers: u32,
    pub(super) subscriptions: u32,
    members: u32,
    /// The client properties that were given, and their result.
    properties: Properties,
    settings: ClientSettings,
    pub(super) records: RecordSpec,
    pub(super) rate: Rate,
    pub(super) backlog_bytes: u64,
    /// A process that runs alone is part 0 of 1.
    pub(super) part: Part,
}

impl<'a> Plan<'a> {
    /// Reads the workload and its payload, and checks that they and the options agree.
    pub(super) fn new(options: &'a RunWorkload, properties: &Properties) -> Result<Self> {
        let mut definition = Definition::load(&options.workload)?;
        let mut run = options.run.clone();
        run.name.get_or_insert_with(|| definition.name());
        run.warm_up.get_or_insert(definition.warmup_duration_minutes * 60.0);
        run.duration.get_or_insert(definition.test_duration_minutes * 60.0);

        let sizes = options.record_size.clone().unwrap_or(Sizes::Fixed(definition.message_size));
        let payload = match &options.payload_file {
            Some(file) => read_payload(file, &sizes)?,
            None => definition.payload(&sizes)?,
        };
        let keys = options.keys.unwrap_or(definition.keys());

        let properties = options.client_properties(properties);

        // An option replaces the counts of all topics.
        if options.topic.partitions.is_some() {
            definition.partitions_per_topic_list.clear();
        }
        if options.producers.is_some() {
            definition.producers_per_topic_list.clear();
        }

        let (index, count) = options.part.unwrap_or((0, 1));
        let plan = Self {
            options,
            run,
            topics: options.topics.unwrap_or(definition.topics).get(),
            partitions: options.topic.partitions.unwrap_or(definition.partitions_per_topic.get().cast_signed()),
            subscriptions: options.subscriptions.unwrap_or(definition.subscriptions_per_topic),
            members: options.consumers.unwrap_or(definition.consumer_per_subscription),
            topic: options.topic_options(),
            producers: options.producers.unwrap_or(definition.producers_per_topic).get(),
            settings: ClientSettings::new(&properties)?,
            properties,
            records: validated(RecordSpec {
                sizes,
                payload,
                keys,
                key_bytes: KEY_BYTES,
                is_verifiable: options.verify,
            })?,
            rate: options.rate.unwrap_or(definition.producer_rate.into()),
            backlog_bytes: options.backlog.map_or((definition.consumer_backlog_size_gb * GIB) as u64, |bytes| bytes.0),
            part: Part { index, count, start_ms: options.start_at.unwrap_or_else(unix_time).as_millis() as i64 },
            definition,
        };
        plan.validate()?;
        Ok(plan)
    }

    fn validate(&self) -> Result<()> {
        let is_search = self.rate == Rate::Search;
        let has_backlog = self.backlog_bytes > 0;
        let Definition { partitions_per_topic_list, producers_per_topic_list, producer_rate_list, .. } =
            &self.definition;
        let is_mismatched = |list: &[_]| !list.is_empty() && list.len() != self.topics as usize;
        for (is_invalid, message) in [
            (is_mismatched(partitions_per_topic_list), "partitionsPerTopicList needs an entry for each topic"),
            (is_mismatched(producers_per_topic_list), "producersPerTopicList needs an entry for each topic"),
            (
                !producer_rate_list.is_empty() && self.options.rate.is_none(),
                "producerRateList: a varying rate is not supported; choose one with --rate",
            ),
            (self.subscriptions > 0 && self.members == 0, "consumerPerSubscription or --consumers must be at least 1"),
            (has_backlog && self.subscriptions == 0, "consumerBacklogSizeGB or --backlog needs a subscription"),
            (has_backlog && is_search, "consumerBacklogSizeGB or --backlog needs a rate other than 0"),
            (!has_backlog && self.run.duration == Some(0.0), "testDurationMinutes or --duration must be above 0"),
            (!is_search && self.options.p99_limit.is_some(), "--p99-limit needs --rate 0"),
            (is_search && self.part.count > 1, "independent processes cannot search for a rate; give --part a --rate"),
            (
                u64::from(self.part.count) > self.total_producers(),
                "there are more parts than producers; raise --producers",
            ),
        ] {
            if is_invalid {
                return Err(Error::Options(message.to_owned()));
            }
        }
        if self.subscriptions > 0 || self.options.verify { self.settings.sending.check_for_consumers() } else { Ok(()) }
    }

    pub(super) fn partitions_of(&self, topic: u32) -> i32 {
        self.definition
            .partitions_per_topic_list
            .get(topic as usize)
            .map_or(self.partitions, |count| count.get().cast_signed())
    }

    fn producers_of(&self, topic: u32) -> u64 {
        self.producers_before(topic + 1) - self.producers_before(topic)
    }

    /// Returns the number of producers of the topics with lower numbers.
    fn producers_before(&self, topic: u32) -> u64 {
        match self.definition.producers_per_topic_list.as_slice() {
            [] => u64::from(topic) * u64::from(self.producers),
            list => list.iter().take(topic as usize).map(|count| u64::from(count.get())).sum(),
        }
    }

    pub(super) fn total_producers(&self) -> u64 {
        self.producers_before(self.topics)
    }

    /// Returns about how many connections this process opens to a cluster of `brokers`.
    pub(super) fn connections(&self, brokers: usize) -> f64 {
        // Each client also keeps its first connection, and a member has one to its coordinator.
        let per_client = brokers.min(self.partitions as usize + 1) as f64;
        let topics = f64::from(self.topics);
        let members = topics * f64::from(self.subscriptions) * f64::from(self.members);
        let clients = self.total_producers() as f64 + members + topics * f64::from(self.options.verify);
        (clients * per_client + members) / f64::from(self.part.count)
    }

    /// Returns the part that runs a topic's producer or consumer `number`. A consumer thus runs beside a producer of its topic, whose
    /// records give it latencies on one clock.
    fn part_of(&self, topic: u32, number: u64) -> u32 {
        ((self.producers_before(topic) + number % self.producers_of(topic)) % u64::from(self.part.count)) as u32
    }

    /// Returns the numbers and names of the topics in which this process has clients.
    pub(super) fn own_topics(&self) -> Vec<(u32, String)> {
        // No part can tell when the others are done with a topic, so each distributed run has new ones and leaves them.
        let mut prefix = self.options.topic.topic.clone();
        if self.options.part.is_some() {
            prefix += &format!("-{}", self.part.start_ms / 1000);
        }

        let mut topics = Vec::new();
        for topic in 0..self.topics {
            if (0..self.producers_of(topic)).any(|number| self.part_of(topic, number) == self.part.index) {
                topics.push((topic, if self.topics == 1 { prefix.clone() } else { format!("{prefix}-{topic}") }));
            }
        }
        topics
    }

    /// Describes the producers and group members of this process. Its groups start at `reset`.
    pub(super) fn load(&self, cluster: ClientConfig, reset: Position) -> LoadSpec {
        let client =
            ClientConfig { bootstrap: cluster.bootstrap, security: cluster.security, ..self.settings.client.clone() };
        let mut load = LoadSpec {
            client,
            topics: Vec::new(),
            records: self.records.clone(),
            producers: Vec::new(),
            consumers: Vec::new(),
            // The backlog of one trial must not slow down the next.
            awaits_consumers: self.rate == Rate::Search,
        };
        for (topic, name) in self.own_topics() {
            self.add_producers(&mut load, topic);
            self.add_members(&mut load, topic, &name, reset);
            load.topics.push(TopicSpec { name: name.into(), partitions: self.partitions_of(topic) as usize });
        }

        if !self.properties.contains_key("fetch.max.bytes") {
            let fetch_bytes_max = (FETCHES_BYTES_MAX / load.consumers.len().max(1)) as i32;
            load.client.consumer.bytes_max = load.client.consumer.bytes_max.min(fetch_bytes_max);
        }
        load
    }

    fn add_producers(&self, load: &mut LoadSpec, topic: u32) {
        let total = self.total_producers();
        let mut buffer_bytes = load.client.producer.buffer_bytes;
        if !self.properties.contains_key("buffer.memory") {
            buffer_bytes = buffer_bytes.min((BUFFERS_BYTES_MAX / total.div_ceil(self.part.count.into())) as usize);
        }

        for number in (0..self.producers_of(topic)).filter(|number| self.part_of(topic, *number) == self.part.index) {
            // If the topics have equally many producers, they take turns in the schedule.
            let number = if self.definition.producers_per_topic_list.is_empty() {
                number * u64::from(self.topics) + u64::from(topic)
            } else {
                self.producers_before(topic) + number
            };
            load.producers.push(ProducerSpec {
                topic: load.topics.len(),
                number,
                total,
                outstanding_max: self.records.records_in(buffer_bytes),
                records_max: u64::MAX,
                probes_partitions: false,
            });
        }
    }

    fn add_members(&self, load: &mut LoadSpec, topic: u32, name: &str, reset: Position) {
        let members = u64::from(self.members);
        let numbers = 0..u64::from(self.subscriptions) * members;
        for number in numbers.filter(|number| self.part_of(topic, *number) == self.part.index) {
            let mut config =
                Box::new(GroupConfig { topics: vec![name.to_owned()], reset, ..self.settings.group.clone() });
            config.group_id += &format!("{name}-{}-{}", self.part.start_ms, number / members);
            if let GroupProtocol::Consumer { member_id } = &mut config.protocol {
                *member_id = format!("{:x}", random_id());
            }

            let reading = Reading::Group { config, members: members as usize };
            load.consumers.push(ConsumerSpec {
                topic: load.topics.len(),
                reading,
                is_measured: true,
                is_verifying: false,
            });
        }
    }

    /// Returns the settings of the whole run.
    pub(super) fn recorded(&self) -> RecordedOptions {
        let Self { options, definition, records, settings: ClientSettings { client, group, .. }, .. } = self;
        let rate = match self.rate {
            Rate::Fixed(rate) => Some(rate),
            Rate::Search => Some(0),
            Rate::Max => None,
        };
        let payload = match &records.payload {
            Payload::Text => "text".to_owned(),
            Payload::Constant(_) => "file".to_owned(),
            Payload::Random { ratio, pool_size } => format!("{pool_size} values, {}% random", ratio * 100.0),
        };

        let mut recorded = RecordedOptions::default()
            .sending(&SendOptions { rate, ..self.settings.sending })
            .with("topics", self.topics)
            .with("partitions", self.partitions)
            .with("producers", self.producers)
            .with("subscriptions", self.subscriptions)
            .with("consumers", self.members)
            .with("record-size", &records.sizes)
            .with("payload", payload)
            .with("keys", records.keys)
            .with("backlog", self.backlog_bytes)
            .with("batch-bytes", client.producer.batch_bytes)
            .with("compression", client.producer.compression.name())
            .with(
                "group-protocol",
                if matches!(group.protocol, GroupProtocol::Classic) { "classic" } else { "consumer" },
            )
            .with("commit-interval", group.commit_interval.unwrap_or_default().as_millis())
            .with("verify", options.verify);
        recorded.0.remove("clients");

        for (name, list) in
            [("partitions", &definition.partitions_per_topic_list), ("producers", &definition.producers_per_topic_list)]
        {
            if !list.is_empty() {
                recorded = recorded.with(name, format!("{list:?}"));
            }
        }
        for (key, value) in &self.properties {
            // Connection properties can have secrets.
            if !is_connection_property(key) && !NOT_RECORDED.split(' ').any(|known| known == key) {
                recorded = recorded.with(key, value);
            }
        }
        recorded.0.extend(self.topic.configs.iter().map(|(key, value)| (format!("topic {key}"), value.clone())));

        for (name, value) in [
            ("required-in", definition.required_publish_rate.map(|rate| rate as f64)),
            ("required-out", definition.required_consume_rate.map(|rate| rate as f64)),
            ("warm-up", self.run.warm_up),
            ("duration", self.run.duration),
            ("p99-limit", options.p99_limit),
            ("replication-factor", self.topic.replication_factor.map(f64::from)),
        ] {
            if let Some(value) = value {
                recorded = recorded.with(name, value);
            }
        }
        recorded
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use corelog_client::address::Address;

    use super::*;
    use crate::workload::options::parse;

    #[test]
    fn properties_reach_the_clients_unless_an_option_overrides_them() {
        let properties = [("acks", "1"), ("linger.ms", "70"), ("batch.size", "1000"), ("compression.type", "lz4")];
        let properties = properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let options = parse(["promise", "--batch-bytes", "16384"]).unwrap();
        let load = Plan::new(&options, &properties).unwrap().load(ClientConfig::new(Vec::new()), Position::Beginning);

        let producer = load.client.producer;
        assert_eq!((producer.acks.code(), producer.idempotent, producer.linger.as_millis()), (1, false, 70));
        assert_eq!((producer.compression.name(), producer.batch_bytes), ("lz4", 16_384));
    }

    #[test]
    fn parts_divide_all_clients_and_keep_consumers_beside_producers() {
        for (topics, producers, parts) in [(1, 4, 3), (7, 1, 3), (2, 3, 6), (3, 2, 1)] {
            let mut numbers = Vec::new();
            let mut groups = BTreeMap::new();
            for index in 0..parts {
                let line = format!(
                    "promise --topics {topics} --producers {producers} --consumers 5 --part {index}/{parts} --start-at 9"
                );
                let options = parse(line.split(' ')).unwrap();
                let client = ClientConfig::new(vec![Address::new("broker", 1)]);
                let load = Plan::new(&options, &Properties::new()).unwrap().load(client, Position::Beginning);

                assert!(!load.producers.is_empty());
                numbers.extend(load.producers.iter().map(|producer| producer.number));
                for consumer in &load.consumers {
                    assert!(load.producers.iter().any(|producer| producer.topic == consumer.topic));
                    let Reading::Group { config, .. } = &consumer.reading else { panic!("{consumer:?}") };
                    *groups.entry(config.group_id.clone()).or_insert(0) += 1;
                }
            }

            numbers.sort_unstable();
            assert!(numbers.into_iter().eq(0..topics * producers));
            assert_eq!(groups.into_values().collect::<Vec<_>>(), vec![5; 2 * topics as usize]);
        }
    }
}
