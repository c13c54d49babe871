//! Validates new topics, and creates those that the broker needs on demand: internal and auto-created ones.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, ControllerDefaults};
use corelog_base::ids::random_topic_id;
use corelog_base::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use corelog_metadata::MetadataImage;
use corelog_metadata::controller::{self, InvalidConfig, NewTopic, Rejection, TopicDefaults, TopicResult};
use corelog_metadata::limits::{PARTITIONS_PER_REQUEST_MAX, REPLICAS_PER_PARTITION_MAX};
use corelog_metadata::placement::Placement;
use corelog_metadata::quorum::ProposalId;

use super::schedule_target;
use crate::context::Context;

/// Creates topics on demand and holds the random state for topic IDs.
#[derive(Debug)]
pub(crate) struct TopicCreator {
    pub(super) rng_state: u64,
}

/// The configured dimensions of an internal topic.
struct InternalTopicSettings {
    partitions: i32,
    replication_factor: usize,
    segment_bytes: u64,
}

impl InternalTopicSettings {
    fn of(config: &BrokerConfig, name: &str) -> Self {
        let BrokerConfig { groups, transactions, share, replication, .. } = config;
        match name {
            OFFSETS_TOPIC => Self {
                partitions: groups.topic_partitions,
                replication_factor: replication.internal_replication_factor,
                segment_bytes: groups.topic_segment_bytes,
            },
            SHARE_STATE_TOPIC => Self {
                partitions: share.topic_partitions,
                replication_factor: share.topic_replication_factor,
                segment_bytes: share.topic_segment_bytes,
            },
            _ => Self {
                partitions: transactions.topic_partitions,
                replication_factor: transactions.topic_replication_factor,
                segment_bytes: transactions.topic_segment_bytes,
            },
        }
    }
}

impl TopicCreator {
    /// `seed` determines the generated topic IDs.
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng_state: seed }
    }

    /// Proposes the creation of an internal topic.
    ///
    /// # Errors
    /// Fails if the controller rejects the topic or the proposal cannot be queued.
    pub(crate) fn create_internal_topic(&mut self, cx: &mut Context<'_>, name: &str) -> Result<ProposalId, Rejection> {
        let settings = InternalTopicSettings::of(cx.config, name);

        // The controller adds the missing replicas when more brokers join.
        let brokers = Placement::new(cx.metadata.image()).capacity().clamp(1, REPLICAS_PER_PARTITION_MAX);

        // Clamp instead of failing: as in Kafka, these configs are not checked against topic limits at startup.
        let segment_bytes = settings.segment_bytes.max(cx.config.topic_defaults.bounds.segment_bytes_min).to_string();
        let partitions_max = i32::try_from(PARTITIONS_PER_REQUEST_MAX).expect("limit fits in i32");

        let is_share = name == SHARE_STATE_TOPIC;
        let min_isr = if is_share { cx.config.share.topic_min_isr } else { cx.config.transactions.topic_min_isr };
        let min_isr = min_isr.to_string();
        let mut configs = vec![
            ("cleanup.policy", Some(if is_share { "delete" } else { "compact" })),
            ("segment.bytes", Some(&*segment_bytes)),
        ];
        match name {
            OFFSETS_TOPIC => configs.push(("compression.type", Some("producer"))),
            SHARE_STATE_TOPIC => configs.extend([
                ("compression.type", Some("producer")),
                ("min.insync.replicas", Some(&*min_isr)),
                // Only the coordinator knows which records are superseded.
                ("retention.bytes", Some("-1")),
                ("retention.ms", Some("-1")),
                ("unclean.leader.election.enable", Some("false")),
            ]),
            _ => configs.extend([
                ("compression.type", Some("uncompressed")),
                ("min.insync.replicas", Some(&*min_isr)),
                ("unclean.leader.election.enable", Some("false")),
                // A marker must not outlive the record of its decision, whatever the default level is.
                ("corelog.durability", Some("fsync")),
            ]),
        }

        let topic = NewTopic {
            name,
            num_partitions: settings.partitions.min(partitions_max),
            replication_factor: settings.replication_factor.min(brokers) as i16,
            configs,
            ..NewTopic::default()
        };
        let (_, result) = self.create_with(cx, &[topic]).pop().expect("one result for each topic");
        result
    }

    /// Proposes the creation of a dead-letter topic, with the same settings as in Kafka.
    ///
    /// # Errors
    /// See [`Self::create_internal_topic`].
    pub(crate) fn create_dead_letter_topic(
        &mut self,
        cx: &mut Context<'_>,
        name: &str,
    ) -> Result<ProposalId, Rejection> {
        let configs =
            vec![("errors.deadletterqueue.group.enable", Some("true")), ("message.timestamp.type", Some("CreateTime"))];
        let topic = NewTopic { name, num_partitions: -1, replication_factor: -1, configs, ..NewTopic::default() };
        let (_, result) = self.create_with(cx, &[topic]).pop().expect("one result for each topic");
        result
    }

    /// Creates topics with the defaults that this broker's configuration sets, and otherwise the controller's (KIP-1211).
    /// There is one result per name.
    pub(super) fn create(
        &mut self,
        cx: &mut Context<'_>,
        names: &[&str],
    ) -> Vec<(String, Result<ProposalId, Rejection>)> {
        let config = cx.config;
        let is_set = |key| config.values.explicit(key).is_some();
        let defaults = NewTopic {
            num_partitions: if is_set("num.partitions") { config.topics.num_partitions } else { -1 },
            replication_factor: if is_set("default.replication.factor") {
                config.topics.replication_factor
            } else {
                -1
            },
            ..NewTopic::default()
        };
        let topics: Vec<_> = names.iter().map(|name| NewTopic { name, ..defaults.clone() }).collect();
        self.create_with(cx, &topics)
    }

    /// Proposes each valid topic separately.
    pub(super) fn create_with(
        &mut self,
        cx: &mut Context<'_>,
        topics: &[NewTopic<'_>],
    ) -> Vec<(String, Result<ProposalId, Rejection>)> {
        let mut results = Vec::new();
        for TopicResult { name, outcome } in validate(cx, topics, &mut self.rng_state, false) {
            let proposal = outcome.and_then(|created| Ok(cx.metadata.propose(&created.records)?));
            results.push((name, proposal));
        }
        results
    }
}

/// Validates topics against the image and the broker's limits, and returns their records. Topic ids are drawn from
/// `rng_state`.
pub(super) fn validate(
    cx: &Context<'_>,
    topics: &[NewTopic<'_>],
    rng_state: &mut u64,
    validate_only: bool,
) -> Vec<TopicResult> {
    let config = cx.config;
    let defaults = topic_defaults(config, cx.metadata.image());
    let mut results = controller::create_topics(
        cx.metadata.image(),
        topics,
        &defaults,
        &mut || random_topic_id(rng_state),
        &|configs| check_configs(cx, configs),
        validate_only,
    );

    // Topics that are created together may form a loop among themselves.
    let targets = topics.iter().flat_map(|topic| schedule_target::targets_of(topic).map(|it| (topic.name, Some(it))));
    let targets: BTreeMap<_, _> = targets.collect();
    for result in results.iter_mut().filter(|result| result.outcome.is_ok()) {
        if let Some(Some(target)) = targets.get(result.name.as_str())
            && let Err(rejection) = schedule_target::check(cx.metadata.image(), &result.name, target, &targets)
        {
            result.outcome = Err(rejection);
        }
    }
    results
}

/// Returns the controller's defaults and the broker's limits for new topics.
pub(super) fn topic_defaults(config: &BrokerConfig, image: &MetadataImage) -> TopicDefaults {
    let defaults = ControllerDefaults::new(config, image);
    TopicDefaults {
        num_partitions: defaults.num_partitions,
        replication_factor: defaults.replication_factor,
        partitions_max: config.partitions_max(),
    }
}

/// Validates topic overrides, including cross-key constraints.
fn check_configs(cx: &Context<'_>, configs: &BTreeMap<&str, &str>) -> Result<(), InvalidConfig> {
    let overrides = configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    match cx.config.topic_defaults.with_overrides(&overrides) {
        Ok(_) => Ok(()),
        Err(error) => Err(error.client_message(&overrides).into()),
    }
}
