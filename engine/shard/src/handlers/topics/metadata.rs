//! Metadata handler, including automatic topic creation.
//!
//! The response is delayed until auto-created topics are durable and applied. Kafka instead returns a retriable error,
//! as a cluster does if the creation takes long.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::ids::random_topic_id;
use corelog_base::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC};
use corelog_base::types::{METADATA_SHARD, Session};
use corelog_metadata::controller::{self, NewTopic, Rejection, TopicDefaults, TopicResult};
use corelog_metadata::ids::BrokerId;
use corelog_metadata::limits::{PARTITIONS_PER_REQUEST_MAX, REPLICAS_PER_PARTITION_MAX};
use corelog_metadata::placement::Placement;
use corelog_metadata::quorum::ProposalId;
use corelog_metadata::{MetadataImage, PartitionAssignment, TopicImage, topic_name};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::metadata::{
    AUTHORIZED_OPERATIONS_OMITTED, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use smallvec::SmallVec;

use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::topics::create_topics::check_configs;
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// First version that supports lookup by topic ID. Versions 10 and 11 have the field but do not allow its use.
const FIRST_WITH_TOPIC_IDS: i16 = 12;
/// First version that supports `LISTENER_NOT_FOUND`.
const FIRST_WITH_LISTENER_ERROR: i16 = 6;
/// Topics owned by coordinators.
const INTERNAL_TOPICS: [&str; 3] = [OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC, SHARE_STATE_TOPIC];

/// Returns whether `name` is an internal topic.
pub(crate) fn is_internal(name: &str) -> bool {
    INTERNAL_TOPICS.contains(&name)
}

/// Returns the broker to which clients should send admin requests, or -1 if there is none.
///
/// Any broker accepts them. All brokers name the same one, so that a client's request is validated against metadata
/// that includes its earlier changes.
pub(crate) fn controller_id(image: &MetadataImage, listener: &str) -> i32 {
    image.endpoints(listener).next().map_or(-1, |(id, _)| id.0)
}

/// A Metadata request waiting for automatic topic creation.
#[derive(Debug)]
pub(crate) struct DelayedMetadata {
    to: ReplyTo,
    session: Session,
    selection: TopicSelection,
    /// Authorization and creation errors by topic name.
    errors: BTreeMap<String, ErrorCode>,
    with_topic_operations: bool,
    with_cluster_operations: bool,
    waiting: usize,
}

#[derive(Debug)]
enum TopicSelection {
    All,
    Names(Vec<String>),
    Ids(Vec<TopicId>),
    /// Entries that are invalid in this request version, kept to be echoed in the response.
    Malformed(Vec<(String, TopicId)>),
}

/// Creates topics on demand and holds the random state for topic IDs.
#[derive(Debug)]
pub(crate) struct TopicCreator {
    pub(super) rng_state: u64,
}

/// Responds immediately unless topics must be auto-created.
pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: MetadataRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.topics.map_or(0, |topics| topics.len()))?;
    let version = request_cx.to.version;
    let selection = match request.topics {
        None => TopicSelection::All,
        Some(topics) if version == 0 && topics.is_empty() => TopicSelection::All,
        Some(topics) => select_topics(version, topics),
    };
    let mut pending = DelayedMetadata {
        to: request_cx.to,
        session: request_cx.session().clone(),
        selection,
        errors: BTreeMap::new(),
        with_topic_operations: request.include_topic_authorized_operations,
        with_cluster_operations: request.include_cluster_authorized_operations,
        waiting: 0,
    };
    let mut proposals = Vec::new();
    let deadline = request_cx.auto_creation_deadline(cx);
    let may_create = request.allow_auto_topic_creation && cx.config.auto_create_topics;
    pending.authorize_names(cx, request_cx, may_create);
    if may_create && pending.needs_auto_creation(cx) {
        if !cx.topology.is_metadata_shard() {
            return Ok(HandlerResult::Forward(METADATA_SHARD));
        }
        match request_cx.attempt.permit {
            WritePermit::Deferred => return Ok(request_cx.queue_for_metadata(deadline)),
            WritePermit::Granted => proposals = pending.create_missing(services, cx),
            WritePermit::TimedOut => {}
        }
    }
    if proposals.is_empty() {
        return Ok(pending.on_complete(services, cx));
    }
    pending.waiting = proposals.len();
    let weight = request_cx.body.remaining() * 2;
    Ok(Wait::new(weight).deadline(deadline).proposals(proposals).delay(pending))
}

/// Validates and deduplicates the requested topics.
fn select_topics(version: i16, topics: Array<'_, MetadataRequestTopic<'_>>) -> TopicSelection {
    let has_id = |topic: MetadataRequestTopic<'_>| !topic.topic_id.is_zero();
    let by_id = topics.iter().any(has_id);
    if by_id && version >= FIRST_WITH_TOPIC_IDS {
        // As in Kafka, names are ignored if any topic has an ID.
        let ids: BTreeSet<TopicId> = topics.iter().filter(|topic| has_id(*topic)).map(|topic| topic.topic_id).collect();
        return TopicSelection::Ids(ids.into_iter().collect());
    }
    if by_id || topics.iter().any(|topic| topic.name.is_none()) {
        let echoed = topics.iter().map(|topic| (topic.name.unwrap_or_default().to_string(), topic.topic_id));
        return TopicSelection::Malformed(echoed.collect());
    }
    let mut seen = BTreeSet::new();
    let names = topics.iter().filter_map(|topic| topic.name).filter(|name| seen.insert(*name));
    TopicSelection::Names(names.map(ToString::to_string).collect())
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
        let BrokerConfig { groups, transactions, share, replication, .. } = cx.config;
        let (partitions, factor, segment_bytes) = match name {
            OFFSETS_TOPIC => {
                (groups.topic_partitions, replication.internal_replication_factor, groups.topic_segment_bytes)
            }
            SHARE_STATE_TOPIC => (share.topic_partitions, share.topic_replication_factor, share.topic_segment_bytes),
            _ => {
                (transactions.topic_partitions, transactions.topic_replication_factor, transactions.topic_segment_bytes)
            }
        };
        // The controller adds the missing replicas when more brokers join.
        let brokers = Placement::new(cx.metadata.image()).capacity().clamp(1, REPLICAS_PER_PARTITION_MAX);
        // Clamp instead of failing: as in Kafka, these configs are not checked against topic limits at startup.
        let segment_bytes = segment_bytes.max(cx.config.topic_defaults.bounds.segment_bytes_min).to_string();
        let partitions_max = i32::try_from(PARTITIONS_PER_REQUEST_MAX).expect("limit fits in i32");
        let is_share = name == SHARE_STATE_TOPIC;
        let min_isr = if is_share { share.topic_min_isr } else { transactions.topic_min_isr }.to_string();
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
            num_partitions: partitions.min(partitions_max),
            replication_factor: factor.min(brokers) as i16,
            configs,
            ..NewTopic::default()
        };
        let mut results = self.create_with(cx, &[topic]);
        results.pop().expect("one result for each topic").1
    }

    /// Creates topics with the broker's defaults. There is one result per name.
    fn create(&mut self, cx: &mut Context<'_>, names: &[&str]) -> Vec<(String, Result<ProposalId, Rejection>)> {
        let defaults = NewTopic { num_partitions: -1, replication_factor: -1, ..NewTopic::default() };
        let topics: Vec<_> = names.iter().map(|name| NewTopic { name, ..defaults.clone() }).collect();
        self.create_with(cx, &topics)
    }

    pub(super) fn create_with(
        &mut self,
        cx: &mut Context<'_>,
        topics: &[NewTopic<'_>],
    ) -> Vec<(String, Result<ProposalId, Rejection>)> {
        let config = cx.config;
        let results = controller::create_topics(
            cx.metadata.image(),
            topics,
            &topic_defaults(config),
            &mut || random_topic_id(&mut self.rng_state),
            &|configs| check_configs(config, configs),
            false,
        );
        let propose = |TopicResult { name, outcome }: TopicResult| {
            (name, outcome.and_then(|created| Ok(cx.metadata.propose(&created.records)?)))
        };
        results.into_iter().map(propose).collect()
    }
}

/// Returns the broker's defaults and limits for new topics.
pub(super) fn topic_defaults(config: &BrokerConfig) -> TopicDefaults {
    TopicDefaults {
        num_partitions: config.num_partitions,
        replication_factor: config.default_replication_factor,
        partitions_max: config.partitions_max(),
    }
}

impl DelayedMetadata {
    /// Fails the names that the client may not describe or, if they would be created, may not create.
    fn authorize_names(&mut self, cx: &Context<'_>, request_cx: &RequestContext<'_>, may_create: bool) {
        let (TopicSelection::Names(names), Some(_)) = (&self.selection, cx.authorizer) else { return };
        let needs_create = may_create && !request_cx.is_allowed(cx, AclOperation::Create, Resource::Cluster);
        for name in names {
            let authorize = |operation| request_cx.authorize(cx, operation, Resource::Topic(name));
            let outcome =
                authorize(AclOperation::Describe).and_then(|()| match cx.metadata.image().topic_by_name(name) {
                    None if needs_create => authorize(AclOperation::Create),
                    Some(_) | None => Ok(()),
                });
            self.errors.extend(outcome.err().map(|error| (name.clone(), error)));
        }
    }

    /// Returns whether a requested topic is missing and eligible for auto-creation.
    fn needs_auto_creation(&self, cx: &Context<'_>) -> bool {
        let TopicSelection::Names(names) = &self.selection else { return false };
        names.iter().any(|name| !self.errors.contains_key(name) && cx.metadata.image().topic_by_name(name).is_none())
    }

    /// Proposes the creation of the missing topics.
    fn create_missing(&mut self, services: &mut Services, cx: &mut Context<'_>) -> Vec<ProposalId> {
        let TopicSelection::Names(names) = &self.selection else { return Vec::new() };
        let mut proposals = Vec::new();
        let mut missing = Vec::new();
        for name in names {
            if cx.metadata.image().topic_by_name(name).is_some() || self.errors.contains_key(name) {
                continue;
            }
            if is_internal(name) {
                match services.topic_creator.create_internal_topic(cx, name) {
                    Ok(proposal) => proposals.push(proposal),
                    Err(rejection) => {
                        self.errors.insert(name.clone(), auto_creation_error(rejection.code));
                    }
                }
            } else if !is_internal(name) {
                // The other internal topic is skipped: its coordinator is not implemented.
                missing.push(name.as_str());
            }
        }
        if missing.is_empty() {
            return proposals;
        }
        for (name, proposal) in services.topic_creator.create(cx, &missing) {
            match proposal {
                Ok(proposal) => proposals.push(proposal),
                Err(rejection) => {
                    self.errors.insert(name, auto_creation_error(rejection.code));
                }
            }
        }
        proposals
    }

    /// Looks up the selected topics. As in Kafka, denied ones come last.
    fn found<'s>(&'s self, cx: &'s Context<'_>) -> Vec<TopicLookup<'s>> {
        let (image, session, describe) = (cx.metadata.image(), &self.session, AclOperation::Describe);
        let by_id = |id: &TopicId| match image.topic_by_id(*id) {
            Some(topic) => match cx.authorize(session, self.to.api, describe, Resource::Topic(topic.name())) {
                Ok(()) => TopicLookup::Topic(topic),
                Err(error) => TopicLookup::UnknownId(*id, error),
            },
            None => TopicLookup::UnknownId(*id, ErrorCode::UNKNOWN_TOPIC_ID),
        };
        let mut found: Vec<_> = match &self.selection {
            TopicSelection::All => (image.topics())
                .filter(|topic| cx.is_allowed(session, describe, Resource::Topic(topic.name())))
                .map(TopicLookup::Topic)
                .collect(),
            TopicSelection::Names(names) => names.iter().map(|name| self.lookup_by_name(image, name)).collect(),
            TopicSelection::Ids(ids) => ids.iter().map(by_id).collect(),
            TopicSelection::Malformed(topics) => {
                topics.iter().map(|(name, id)| TopicLookup::Malformed(name, *id)).collect()
            }
        };
        found.sort_by_key(|topic| topic.error() == ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        found
    }

    fn lookup_by_name<'s>(&'s self, image: &'s MetadataImage, name: &'s str) -> TopicLookup<'s> {
        if let Some(error) = self.errors.get(name) {
            return TopicLookup::UnknownName(name, *error);
        }
        match image.topic_by_name(name) {
            Some(topic) => TopicLookup::Topic(topic),
            None => TopicLookup::UnknownName(name, unknown_topic_error(name)),
        }
    }
}

impl DelayedOperation for DelayedMetadata {
    fn on_complete(self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        let image = cx.metadata.image();
        let found = self.found(cx);
        let listener = self.to.listener_name(cx.config);
        let online = online_brokers(image, listener);
        let rows: Vec<Vec<PartitionInfo<'_>>> = (found.iter().map(TopicLookup::partitions))
            .map(|partitions| partitions.iter().map(|partition| PartitionInfo::of(&online, partition)).collect())
            .collect();
        let partitions: Vec<Vec<MetadataResponsePartition<'_>>> =
            rows.iter().map(|rows| rows.iter().map(|row| row.response(self.to.version)).collect()).collect();
        let topics: Vec<_> = found
            .iter()
            .zip(&partitions)
            .map(|(topic, partitions)| MetadataResponseTopic {
                error_code: topic.error(),
                name: topic.name(),
                topic_id: topic.id(),
                is_internal: topic.name().is_some_and(is_internal),
                partitions: partitions.into(),
                topic_authorized_operations: match self.with_topic_operations && topic.error().is_none() {
                    true => cx.authorized_operations(&self.session, Resource::Topic(topic.name().unwrap_or_default())),
                    false => AUTHORIZED_OPERATIONS_OMITTED,
                },
            })
            .collect();
        let brokers: Vec<_> = image
            .endpoints(listener)
            .map(|(id, endpoint)| MetadataResponseBroker {
                node_id: id.0,
                host: &endpoint.host,
                port: i32::from(endpoint.port),
                rack: image.brokers()[&id].rack.as_deref(),
            })
            .collect();
        self.to.respond(&MetadataResponse {
            brokers: (&brokers).into(),
            cluster_id: Some(&services.identity.cluster_id),
            controller_id: controller_id(image, listener),
            topics: (&topics).into(),
            cluster_authorized_operations: match self.with_cluster_operations {
                true => cx.authorized_operations(&self.session, Resource::Cluster),
                false => AUTHORIZED_OPERATIONS_OMITTED,
            },
            error_code: match self.selection {
                TopicSelection::Malformed(_) => ErrorCode::INVALID_REQUEST,
                _ => ErrorCode::NONE,
            },
            ..MetadataResponse::default()
        })
    }
}

impl TryComplete<ProposalResult> for DelayedMetadata {
    fn try_complete(&mut self, _: &mut Env<'_>, _: ProposalResult) -> Status {
        self.waiting -= 1;
        Status::complete_if(self.waiting == 0)
    }
}

impl TryComplete<Expired> for DelayedMetadata {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        Status::Complete
    }
}

/// The result of looking up a requested topic.
enum TopicLookup<'a> {
    Topic(&'a Arc<TopicImage>),
    UnknownName(&'a str, ErrorCode),
    UnknownId(TopicId, ErrorCode),
    Malformed(&'a str, TopicId),
}

impl TopicLookup<'_> {
    fn error(&self) -> ErrorCode {
        match self {
            Self::Topic(_) => ErrorCode::NONE,
            Self::UnknownName(_, error) | Self::UnknownId(_, error) => *error,
            Self::Malformed(..) => ErrorCode::INVALID_REQUEST,
        }
    }

    fn name(&self) -> Option<&str> {
        match self {
            Self::Topic(topic) => Some(topic.name()),
            Self::UnknownName(name, _) | Self::Malformed(name, _) => Some(name),
            Self::UnknownId(..) => None,
        }
    }

    fn partitions(&self) -> &[PartitionAssignment] {
        match self {
            Self::Topic(topic) => topic.partitions(),
            Self::UnknownName(..) | Self::UnknownId(..) | Self::Malformed(..) => &[],
        }
    }

    fn id(&self) -> TopicId {
        match self {
            Self::Topic(topic) => topic.id(),
            Self::UnknownName(..) => TopicId::ZERO,
            Self::UnknownId(id, _) | Self::Malformed(_, id) => *id,
        }
    }
}

/// Broker ids as in a response.
pub(super) type NodeIds = SmallVec<[i32; 4]>;

pub(super) fn node_ids(brokers: &[BrokerId]) -> NodeIds {
    brokers.iter().map(|id| id.0).collect()
}

/// Returns the brokers that a client of this listener can reach, sorted.
pub(super) fn online_brokers(image: &MetadataImage, listener: &str) -> Vec<BrokerId> {
    image.endpoints(listener).map(|(id, _)| id).collect()
}

/// Leader and replica state of a partition. Owns the arrays that a response borrows.
pub(super) struct PartitionInfo<'a> {
    pub(super) partition: &'a PartitionAssignment,
    /// -1 if there is no leader or the client cannot reach it.
    pub(super) leader: i32,
    pub(super) replicas: NodeIds,
    pub(super) in_sync: NodeIds,
    pub(super) offline: NodeIds,
}

impl<'a> PartitionInfo<'a> {
    /// `online` is the result of [`online_brokers`].
    pub(super) fn of(online: &[BrokerId], partition: &'a PartitionAssignment) -> Self {
        let is_online = |id: &BrokerId| online.binary_search(id).is_ok();
        Self {
            partition,
            leader: partition.leader.filter(is_online).map_or(-1, |id| id.0),
            replicas: node_ids(&partition.replicas),
            in_sync: node_ids(&partition.isr),
            offline: partition.replicas.iter().filter(|id| !is_online(id)).map(|id| id.0).collect(),
        }
    }

    fn response(&self, version: i16) -> MetadataResponsePartition<'_> {
        MetadataResponsePartition {
            error_code: match self.partition.leader {
                _ if self.leader >= 0 => ErrorCode::NONE,
                Some(_) if version >= FIRST_WITH_LISTENER_ERROR => ErrorCode::LISTENER_NOT_FOUND,
                _ => ErrorCode::LEADER_NOT_AVAILABLE,
            },
            partition_index: self.partition.index.0,
            leader_id: self.leader,
            leader_epoch: self.partition.leader_epoch.0,
            replica_nodes: self.replicas.as_slice().into(),
            isr_nodes: self.in_sync.as_slice().into(),
            offline_replicas: self.offline.as_slice().into(),
        }
    }
}

/// Returns the error for a missing topic, depending on whether its name is valid.
pub(super) fn unknown_topic_error(name: &str) -> ErrorCode {
    match topic_name::validate(name) {
        Ok(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Err(_) => ErrorCode::INVALID_TOPIC_EXCEPTION,
    }
}

/// Maps a creation error to a Metadata error. All but an invalid name or replication factor become retriable.
fn auto_creation_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::INVALID_TOPIC_EXCEPTION | ErrorCode::INVALID_REPLICATION_FACTOR => error,
        ErrorCode::INVALID_REQUEST => ErrorCode::INVALID_TOPIC_EXCEPTION,
        _ => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    }
}

#[cfg(test)]
mod tests;
