//! Metadata handler, including automatic topic creation.
//!
//! The response is delayed until auto-created topics are durable and applied. If that takes long, they have
//! `LEADER_NOT_AVAILABLE`. Kafka reports them as unknown, which kafka-go's group leader takes as final: it assigns nothing.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC};
use corelog_base::types::{METADATA_SHARD, Session};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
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
use crate::handlers::proposals::Proposals;
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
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

/// A decoded Metadata request, which may have to wait for automatic topic creation.
#[derive(Debug)]
struct MetadataQuery {
    to: ReplyTo,
    session: Session,
    selection: TopicSelection,
    /// Authorization and creation errors by topic name.
    errors: BTreeMap<String, ErrorCode>,
    /// Whether missing topics are created.
    may_create: bool,
    with_topic_operations: bool,
    with_cluster_operations: bool,
}

#[derive(Debug)]
enum TopicSelection {
    All,
    Names(Vec<String>),
    Ids(Vec<TopicId>),
    /// Entries that are invalid in this request version, kept to be echoed in the response.
    Malformed(Vec<(String, TopicId)>),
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

    let mut query = MetadataQuery {
        to: request_cx.to,
        session: request_cx.session().clone(),
        selection,
        errors: BTreeMap::new(),
        may_create: request.allow_auto_topic_creation && cx.config.topics.auto_create,
        with_topic_operations: request.include_topic_authorized_operations,
        with_cluster_operations: request.include_cluster_authorized_operations,
    };

    query.authorize_names(cx, request_cx);
    if !query.may_create || !query.needs_auto_creation(cx) {
        return Ok(query.respond(cx, &services.identity.cluster_id));
    }
    if !cx.topology.is_metadata_shard() {
        return Ok(HandlerResult::Forward(METADATA_SHARD));
    }

    let deadline = Some(request_cx.auto_creation_deadline());
    let proposals = match request_cx.attempt.permit {
        WritePermit::Deferred => return Ok(request_cx.queue_for_metadata(deadline)),
        WritePermit::Granted => query.create_missing(services, cx),
        WritePermit::TimedOut => Proposals::default(),
    };

    let proposals = proposals.with_timeout(deadline, "");
    let cluster_id = services.identity.cluster_id.clone();
    Ok(proposals.respond_when_done(cx, request_cx.body.remaining() * 2, move |cx, _| query.respond(cx, &cluster_id)))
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

impl MetadataQuery {
    /// Fails the names that the client may not describe or, if they would be created, may not create.
    fn authorize_names(&mut self, cx: &Context<'_>, request_cx: &RequestContext<'_>) {
        if cx.authorizer.is_none() {
            return;
        }

        let TopicSelection::Names(names) = &self.selection else { return };

        let needs_create = self.may_create && !request_cx.is_allowed(cx, AclOperation::Create, Resource::Cluster);
        for name in names {
            let authorize = |operation| request_cx.authorize(cx, operation, Resource::Topic(name));
            let mut outcome = authorize(AclOperation::Describe);
            if outcome.is_ok() && needs_create && cx.metadata.image().topic_by_name(name).is_none() {
                outcome = authorize(AclOperation::Create);
            }
            if let Err(error) = outcome {
                self.errors.insert(name.clone(), error);
            }
        }
    }

    /// Returns whether a requested topic is missing and eligible for auto-creation.
    fn needs_auto_creation(&self, cx: &Context<'_>) -> bool {
        let TopicSelection::Names(names) = &self.selection else { return false };
        names.iter().any(|name| !self.errors.contains_key(name) && cx.metadata.image().topic_by_name(name).is_none())
    }

    /// Proposes the creation of the missing topics.
    fn create_missing(&mut self, services: &mut Services, cx: &mut Context<'_>) -> Proposals {
        let mut proposals = Proposals::default();
        let TopicSelection::Names(names) = &self.selection else { return proposals };

        // Internal topics have their own settings. The others are created together, with the broker's defaults.
        let mut results = Vec::new();
        let mut missing = Vec::new();
        for name in names {
            if cx.metadata.image().topic_by_name(name).is_some() || self.errors.contains_key(name) {
                continue;
            }
            if is_internal(name) {
                results.push((name.clone(), services.topic_creator.create_internal_topic(cx, name)));
            } else {
                missing.push(name.as_str());
            }
        }

        if !missing.is_empty() {
            results.extend(services.topic_creator.create(cx, &missing));
        }

        for (entry, (name, result)) in results.into_iter().enumerate() {
            match result {
                Ok(proposal) => proposals.insert(proposal, entry),
                Err(rejection) => {
                    self.errors.insert(name, auto_creation_error(rejection.code));
                }
            }
        }
        proposals
    }

    /// Looks up the selected topics. As in Kafka, denied ones come last.
    fn found<'s>(&'s self, cx: &'s Context<'_>) -> Vec<TopicLookup<'s>> {
        let image = cx.metadata.image();
        let session = &self.session;
        let describe = AclOperation::Describe;
        let by_id = |id: &TopicId| match image.topic_by_id(*id) {
            Some(topic) => match cx.authorize(session, self.to.api, describe, Resource::Topic(topic.name())) {
                Ok(()) => TopicLookup::Topic(topic),
                Err(error) => TopicLookup::UnknownId(*id, error),
            },
            None => TopicLookup::UnknownId(*id, ErrorCode::UNKNOWN_TOPIC_ID),
        };
        let mut found: Vec<_> = match &self.selection {
            TopicSelection::All => image
                .topics()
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
            None if self.may_create && topic_name::validate(name).is_ok() => {
                TopicLookup::UnknownName(name, ErrorCode::LEADER_NOT_AVAILABLE)
            }
            None => TopicLookup::UnknownName(name, unknown_topic_error(name)),
        }
    }

    fn respond(&self, cx: &Context<'_>, cluster_id: &str) -> HandlerResult {
        let image = cx.metadata.image();
        let found = self.found(cx);
        let listener = self.to.listener_name(cx.config);
        let online = OnlineReplicas::new(image, listener);
        let row = |topic_id, partition| {
            let mut row = PartitionInfo::of(&online, topic_id, partition);
            // Clients of version 0 expect an address for every replica.
            if self.to.version == 0 {
                row.replicas.retain(|id| !row.offline.contains(id));
                row.in_sync.retain(|id| !row.offline.contains(id));
            }
            row
        };
        let rows: Vec<Vec<PartitionInfo<'_>>> =
            found.iter().map(|topic| topic.partitions().iter().map(|it| row(topic.id(), it)).collect()).collect();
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
                topic_authorized_operations: if self.with_topic_operations && topic.error().is_none() {
                    cx.authorized_operations(&self.session, Resource::Topic(topic.name().unwrap_or_default()))
                } else {
                    AUTHORIZED_OPERATIONS_OMITTED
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
            cluster_id: Some(cluster_id),
            controller_id: controller_id(image, listener),
            topics: (&topics).into(),
            cluster_authorized_operations: if self.with_cluster_operations {
                cx.authorized_operations(&self.session, Resource::Cluster)
            } else {
                AUTHORIZED_OPERATIONS_OMITTED
            },
            error_code: match self.selection {
                TopicSelection::Malformed(_) => ErrorCode::INVALID_REQUEST,
                _ => ErrorCode::NONE,
            },
            ..MetadataResponse::default()
        })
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
pub(super) type NodeIds = SmallVec<i32, 4>;

pub(super) fn node_ids(brokers: &[BrokerId]) -> NodeIds {
    brokers.iter().map(|id| id.0).collect()
}

/// The replicas that a client can use.
pub(super) struct OnlineReplicas {
    /// The brokers that the client can reach, sorted.
    brokers: Vec<BrokerId>,
    /// The replicas that need an offline log directory.
    failed: BTreeSet<(TopicId, PartitionIndex, BrokerId)>,
}

impl OnlineReplicas {
    /// Returns the view of a client of this listener.
    pub(super) fn new(image: &MetadataImage, listener: &str) -> Self {
        Self { brokers: image.endpoints(listener).map(|(id, _)| id).collect(), failed: image.offline_replicas() }
    }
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
    pub(super) fn of(online: &OnlineReplicas, topic_id: TopicId, partition: &'a PartitionAssignment) -> Self {
        let is_intact = |id: &BrokerId| !online.failed.contains(&(topic_id, partition.index, *id));
        let is_online = |id: &BrokerId| online.brokers.binary_search(id).is_ok() && is_intact(id);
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
            error_code: match self.partition.leader.is_some() {
                _ if self.leader >= 0 && version == 0 && !self.offline.is_empty() => ErrorCode::REPLICA_NOT_AVAILABLE,
                _ if self.leader >= 0 => ErrorCode::NONE,
                true if version >= FIRST_WITH_LISTENER_ERROR => ErrorCode::LISTENER_NOT_FOUND,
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
        ErrorCode::THROTTLING_QUOTA_EXCEEDED | ErrorCode::NOT_CONTROLLER => ErrorCode::LEADER_NOT_AVAILABLE,
        _ => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    }
}

#[cfg(test)]
mod tests;
