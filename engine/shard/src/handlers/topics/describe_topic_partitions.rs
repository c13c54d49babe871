//! DescribeTopicPartitions handler (KIP-966). Results are paginated and sorted by topic name and partition index.
//!
//! The page size is the lower of the client's limit and `max.request.partition.size.limit`. Unknown topics do not count
//! towards it.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_metadata::{PartitionAssignment, TopicImage};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::handlers::topics::metadata::{
    NodeIds, OnlineReplicas, PartitionInfo, is_internal, node_ids, unknown_topic_error,
};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeTopicPartitionsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.topics.len())?;

    let image = cx.metadata.image();
    let first = request.cursor.map_or("", |cursor| cursor.topic_name);
    let named: BTreeSet<&str> = request.topics.iter().map(|topic| topic.name).filter(|name| *name >= first).collect();
    if let Some(cursor) = request.cursor {
        let is_named = request.topics.is_empty() || named.contains(cursor.topic_name);
        if !is_named || cursor.partition_index < 0 {
            return Ok(invalid_cursor(&request_cx.to, &request));
        }
    }

    let limit = request.response_partition_limit.min(cx.config.topics.described_partitions_max).max(1);
    let mut page = Page {
        begin: request.cursor,
        remaining: usize::try_from(limit).expect("limit is at least 1"),
        topics: Vec::new(),
        next: None,
    };
    let online = OnlineReplicas::new(image, request_cx.to.listener_name(cx.config));
    if request.topics.is_empty() {
        let topics = image.topics().skip_while(|topic| topic.name() < first);
        let visible =
            topics.filter(|topic| request_cx.is_allowed(cx, AclOperation::Describe, Resource::Topic(topic.name())));
        page.fill(&online, visible.map(TopicLookup::Topic));
    } else {
        let find = |name| image.topic_by_name(name).map_or(TopicLookup::Unknown(name), TopicLookup::Topic);
        let (allowed, denied): (Vec<_>, Vec<_>) = named
            .into_iter()
            .partition(|name| request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(name)).is_ok());
        page.fill(&online, allowed.into_iter().map(find));
        page.topics.extend(denied.into_iter().map(|name| (TopicLookup::Denied(name), Vec::new())));
    }
    Ok(page.respond(&request_cx.to, |name| cx.authorized_operations(request_cx.session(), Resource::Topic(name))))
}

/// Reports an invalid cursor on every requested topic, because the response has no top-level error code.
fn invalid_cursor(to: &ReplyTo, request: &DescribeTopicPartitionsRequest<'_>) -> HandlerResult {
    let rejected = |name| DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::INVALID_REQUEST,
        name: Some(name),
        ..DescribeTopicPartitionsResponseTopic::default()
    };
    let topics: Vec<_> = request.topics.iter().map(|topic| rejected(topic.name)).collect();
    to.respond(&DescribeTopicPartitionsResponse { topics: (&topics).into(), ..Default::default() })
}

/// The result of looking up a requested topic.
enum TopicLookup<'a> {
    Topic(&'a Arc<TopicImage>),
    Unknown(&'a str),
    Denied(&'a str),
}

impl<'a> TopicLookup<'a> {
    fn name(&self) -> &'a str {
        match self {
            Self::Topic(topic) => topic.name(),
            Self::Unknown(name) | Self::Denied(name) => name,
        }
    }
}

/// Owns the arrays that the response for one partition borrows.
struct Row<'a> {
    info: PartitionInfo<'a>,
    elr: NodeIds,
    last_known_elr: NodeIds,
}

impl<'a> Row<'a> {
    fn of(online: &OnlineReplicas, topic_id: TopicId, partition: &'a PartitionAssignment) -> Self {
        let elr = node_ids(&partition.elr);
        // Either way, these are the replicas that an unclean election prefers.
        let last_known_elr =
            node_ids(if partition.leader.is_some() { &partition.recovery.ahead } else { &partition.last_known_elr });
        Self { info: PartitionInfo::of(online, topic_id, partition), elr, last_known_elr }
    }
}

/// The contents of one response.
struct Page<'a> {
    /// The request's cursor.
    begin: Option<Cursor<'a>>,
    /// Number of partitions that still fit.
    remaining: usize,
    topics: Vec<(TopicLookup<'a>, Vec<Row<'a>>)>,
    /// Cursor of the next page.
    next: Option<Cursor<'a>>,
}

impl<'a> Page<'a> {
    /// Adds topics until the page is full, and sets the cursor of the next page.
    fn fill(&mut self, online: &OnlineReplicas, topics: impl Iterator<Item = TopicLookup<'a>>) {
        for found in topics {
            let topic_name = found.name();
            if self.remaining == 0 {
                self.next = Some(Cursor { topic_name, partition_index: 0 });
                return;
            }

            let TopicLookup::Topic(topic) = found else {
                self.topics.push((found, Vec::new()));
                continue;
            };

            let begin = self.begin.filter(|cursor| cursor.topic_name == topic_name);
            let begin = begin.map_or(0, |cursor| usize::try_from(cursor.partition_index).unwrap_or(0));
            let partitions = topic.partitions();
            let rest = partitions.get(begin..).unwrap_or_default();
            let rows: Vec<Row<'a>> =
                rest.iter().take(self.remaining).map(|partition| Row::of(online, topic.id(), partition)).collect();
            self.remaining -= rows.len();
            let next = rest.get(rows.len()).map(|partition| partition.index.0);
            self.topics.push((found, rows));
            if let Some(partition_index) = next {
                self.next = Some(Cursor { topic_name, partition_index });
                return;
            }
        }
    }

    fn respond(&self, to: &ReplyTo, operations: impl Fn(&str) -> i32) -> HandlerResult {
        let partitions: Vec<Vec<_>> =
            self.topics.iter().map(|(_, rows)| rows.iter().map(partition).collect()).collect();
        let topics: Vec<_> = self
            .topics
            .iter()
            .zip(&partitions)
            .map(|((found, _), partitions)| topic(found, partitions, operations(found.name())))
            .collect();
        to.respond(&DescribeTopicPartitionsResponse {
            topics: (&topics).into(),
            next_cursor: self.next,
            ..DescribeTopicPartitionsResponse::default()
        })
    }
}

fn topic<'r>(
    found: &TopicLookup<'r>,
    partitions: &'r [DescribeTopicPartitionsResponsePartition<'r>],
    topic_authorized_operations: i32,
) -> DescribeTopicPartitionsResponseTopic<'r> {
    let name = found.name();
    let response = DescribeTopicPartitionsResponseTopic {
        name: Some(name),
        is_internal: is_internal(name),
        partitions: partitions.into(),
        // Unlike Metadata, this API always includes them.
        topic_authorized_operations,
        ..DescribeTopicPartitionsResponseTopic::default()
    };
    match found {
        TopicLookup::Topic(topic) => DescribeTopicPartitionsResponseTopic { topic_id: topic.id(), ..response },
        TopicLookup::Denied(name) => DescribeTopicPartitionsResponseTopic {
            error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            name: Some(name),
            ..DescribeTopicPartitionsResponseTopic::default()
        },
        TopicLookup::Unknown(name) => {
            DescribeTopicPartitionsResponseTopic { error_code: unknown_topic_error(name), ..response }
        }
    }
}

/// Unlike in Metadata, a missing leader is not an error.
fn partition<'r>(Row { info, elr, last_known_elr }: &'r Row<'_>) -> DescribeTopicPartitionsResponsePartition<'r> {
    DescribeTopicPartitionsResponsePartition {
        error_code: ErrorCode::NONE,
        partition_index: info.partition.index.0,
        leader_id: info.leader,
        leader_epoch: info.partition.leader_epoch.0,
        replica_nodes: info.replicas.as_slice().into(),
        isr_nodes: info.in_sync.as_slice().into(),
        eligible_leader_replicas: Some(elr.as_slice().into()),
        last_known_elr: Some(last_known_elr.as_slice().into()),
        offline_replicas: info.offline.as_slice().into(),
    }
}

#[cfg(test)]
mod tests;
