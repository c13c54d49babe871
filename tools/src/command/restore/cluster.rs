//! The requests of a restore to the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corelog_base::config::TOPIC_KEYS;
use corelog_client::admin::{self, ConfigEntry, NewTopic, Resource, TopicDescription};
use corelog_client::call::{Call, Target};
use corelog_client::connection::Response;
use corelog_client::consumer::Position;
use corelog_client::driver::Driver;
use corelog_client::fetch::PartitionFetch;
use corelog_client::groups;
use corelog_client::offsets::{Offsets, offsets};
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, DEFAULT_SOURCE, TOPIC_SOURCE};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::connect::Connect;
use crate::exit::Failure;
use crate::requests::{config_change, first_partition_error, topic_resource};

pub(super) const ENABLE_KEY: &str = "corelog.remote.restore.enable";

/// Config values by key.
pub(super) type Configs = BTreeMap<String, String>;

/// The cluster into which topics are restored.
pub(super) struct Cluster {
    driver: Driver,
    pub(super) timeout: Duration,
    /// The configs of each broker that are not at their default.
    brokers: Vec<Configs>,
}

impl Cluster {
    /// Connects. Fails unless every broker allows a restore from `url`.
    pub(super) fn connect(connect: &Connect, url: &str) -> Result<Self, Failure> {
        let mut cluster = Self { driver: connect.connect()?, timeout: connect.timeout(), brokers: Vec::new() };
        let description = cluster.request(admin::describe_cluster(), admin::decode_describe_cluster)?;

        for broker in description.map_err(Failure::new)?.brokers {
            let resource = Resource { kind: BROKER_RESOURCE, name: broker.id.to_string() };
            let configs = cluster.configs(Target::Broker(broker.id), resource, |it| it.source != DEFAULT_SOURCE)?;
            for (key, wanted) in [("corelog.remote.storage.url", url), (ENABLE_KEY, "true")] {
                if configs.get(key).map(|value| value.trim_end_matches('/')) != Some(wanted.trim_end_matches('/')) {
                    return Err(Failure::new(format!("broker {} must be started with {key}={wanted}", broker.id)));
                }
            }
            cluster.brokers.push(configs);
        }
        Ok(cluster)
    }

    fn request<T, E: ToString>(
        &mut self,
        call: Call,
        decode: impl Fn(&Response) -> Result<T, E>,
    ) -> Result<T, Failure> {
        decode(&self.driver.call(call).map_err(Failure::new)?).map_err(Failure::new)
    }

    fn configs(
        &mut self,
        target: Target,
        resource: Resource,
        is_wanted: fn(&ConfigEntry) -> bool,
    ) -> Result<Configs, Failure> {
        let mut values = Configs::new();
        let call = admin::describe_configs(vec![resource], None, false).to(target);
        for (_, result) in self.request(call, admin::decode_describe_configs)? {
            let entries = result.map_err(Failure::new)?.into_iter().filter(is_wanted);
            values.extend(entries.filter_map(|entry| Some((entry.name, entry.value?))));
        }
        Ok(values)
    }

    /// Returns whether a topic inherits `value` for `key` on every broker.
    pub(super) fn is_default(&self, key: &str, value: &str) -> bool {
        let Some(row) = TOPIC_KEYS.iter().find(|row| row.name == key) else { return false };
        self.brokers.iter().all(|configs| {
            // Only a value in the topic's unit is compared. An override that is not needed does no harm.
            let mut set = row.synonyms.iter().filter_map(|it| Some((it.factor, configs.get(it.name)?))).peekable();
            match set.peek() {
                None => row.default == Some(value),
                Some(_) => set.all(|(factor, inherited)| factor == 1 && inherited == value),
            }
        })
    }

    pub(super) fn topic(&mut self, name: &str) -> Result<Option<TopicDescription>, Failure> {
        let mut topics =
            self.request(admin::describe_topics(Some(vec![name.into()])), admin::decode_describe_topics)?;
        let Some(topic) = topics.pop() else { return Ok(None) };
        match topic.error {
            ErrorCode::NONE => Ok(Some(topic)),
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => Ok(None),
            error => Err(Failure::new(format!("cannot describe topic {name}: {error}"))),
        }
    }

    pub(super) fn overrides(&mut self, topic: &str) -> Result<Configs, Failure> {
        let resource = topic_resource(topic);
        self.configs(Target::Any, resource, |entry| entry.source == TOPIC_SOURCE)
    }

    pub(super) fn create(&mut self, topic: NewTopic) -> Result<TopicId, Failure> {
        let name = topic.name.clone();
        let mut results = self.request(admin::create_topics(vec![topic], false), admin::decode_create_topics)?;
        let created = results.pop().ok_or_else(|| Failure::new("the broker returned no result"))?;
        created.result.map_err(|error| Failure::new(format!("cannot create topic {name}: {error}")))?;
        Ok(created.id)
    }

    pub(super) fn add_partitions(&mut self, topic: &str, count: i32) -> Result<(), Failure> {
        let call = admin::create_partitions(vec![(topic.into(), count)], false);
        for outcome in self.request(call, admin::decode_create_partitions)? {
            outcome.result.map_err(|error| Failure::new(format!("cannot add partitions to topic {topic}: {error}")))?;
        }
        Ok(())
    }

    /// Sets and removes overrides of a topic in one step.
    pub(super) fn alter(&mut self, topic: &str, set: Configs, removed: Vec<String>) -> Result<(), Failure> {
        let set = set.iter().map(|(key, value)| config_change(key, Some(value)));
        let removed = removed.iter().map(|key| config_change(key, None));
        let resource = topic_resource(topic);

        let call = admin::alter_configs(vec![(resource, set.chain(removed).collect())], false);
        for (_, result) in self.request(call, admin::decode_alter_configs)? {
            result.map_err(|error| Failure::new(format!("cannot configure topic {topic}: {error}")))?;
        }
        Ok(())
    }

    /// Resolves `position` in the first `count` partitions. One that is being restored responds once that has ended.
    pub(super) fn offsets(&mut self, topic: &str, count: i32, position: Position) -> Result<Offsets, Failure> {
        let partitions: Vec<i32> = (0..count).collect();
        offsets(&mut self.driver, topic, &partitions, position, false, self.timeout)
            .map_err(|error| unfinished(topic, error))
    }

    /// Returns the batch that has `offset`, in a partition that [`Self::offsets`] has just reached.
    pub(super) fn batch_at(&mut self, topic: &str, partition: i32, offset: i64) -> Result<Bytes, Failure> {
        let leader = self.driver.client().metadata().leader(topic, partition);
        let (leader, _) = leader.ok_or_else(|| unfinished(topic, ErrorCode::LEADER_NOT_AVAILABLE))?;

        let wait = self.timeout / 2;
        let fetch =
            PartitionFetch { topic: topic.into(), partition, offset, bytes_max: 1, wait, is_read_committed: false };
        let fetched = self.request(fetch.call().to(Target::Broker(leader)), |response| fetch.decode(response))?;
        Ok(fetched.map_err(|error| unfinished(topic, error))?.records)
    }

    pub(super) fn commit(&mut self, group: &str, topic: &str, offsets: Vec<(i32, i64)>) -> Result<(), Failure> {
        let group: Arc<str> = group.into();
        let first_error = |results: &Vec<_>| first_partition_error(results);
        let call = |broker| groups::commit_offsets(broker, group.clone(), vec![(topic.into(), offsets.clone())]);
        let results = groups::call_coordinator(
            &mut self.driver,
            &group,
            self.timeout,
            call,
            groups::decode_commit_offsets,
            first_error,
        );

        let reason = match results.as_ref().map(first_error) {
            Ok(ErrorCode::NONE) => return Ok(()),
            Ok(ErrorCode::UNKNOWN_MEMBER_ID) => "it has members; stop them".to_owned(),
            Ok(error) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(Failure::new(format!("cannot restore the offsets of group {group}: {reason}")))
    }
}

pub(super) fn unfinished(topic: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::new(format!("topic {topic} is not restored yet ({reason}); see the brokers' logs, and run this again"))
}
