//! The messages of the streams protocol (KIP-1071), whose membership works like that of the consumer protocol.
//!
//! Each topic is a subtopology of the same name, so an active task is a partition. The member accepts standby tasks
//! but keeps no state.

use std::collections::BTreeMap;
use std::sync::Arc;

use corelog_wire::api::consumer_group_heartbeat::JOIN_EPOCH;
use corelog_wire::api::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TaskIds, TopicInfo, Topology,
};
use corelog_wire::array::Array;
use corelog_wire::encoder::{EncodeError, Segments};
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;

use super::membership::{Membership, millis};
use super::subscription::{Partitions, by_topic};

/// Converts tasks to the partitions that they read. `inputs` returns the source topics of a subtopology.
pub(crate) fn partitions<'a>(tasks: Array<'a, TaskIds<'a>>, inputs: impl Fn(&'a str) -> Vec<&'a str>) -> Partitions {
    let mut partitions = Partitions::new();
    for task_ids in tasks.iter() {
        for topic in inputs(task_ids.subtopology_id) {
            partitions.extend(task_ids.partitions.iter().map(|partition| (topic.into(), partition)));
        }
    }
    partitions
}

/// The tasks in a heartbeat response.
pub(super) struct TaskAssignment {
    pub(super) active: Partitions,
    pub(super) standby: Partitions,
}

impl TaskAssignment {
    /// Returns the assignment of a response, if it has one.
    pub(super) fn from_response(response: &StreamsGroupHeartbeatResponse<'_>) -> Option<Self> {
        let active = partitions(response.active_tasks?, |subtopology| vec![subtopology]);
        let standby = partitions(response.standby_tasks?, |subtopology| vec![subtopology]);
        Some(Self { active, standby })
    }
}

/// The contents of a StreamsGroupHeartbeat request.
pub(super) struct StreamsHeartbeat<'a> {
    pub(super) membership: &'a Membership,
    /// The owned partitions.
    pub(super) active: &'a Partitions,
    pub(super) standby: &'a Partitions,
    pub(super) process_id: &'a str,
    pub(super) epoch: i32,
    /// Whether to include the tasks.
    pub(super) reports_owned: bool,
}

impl StreamsHeartbeat<'_> {
    pub(super) fn encode(&self, header: &RequestHeader<'_>) -> Result<Segments, EncodeError> {
        let config = &self.membership.config;
        let group_id = &config.group_id;

        // The request borrows each level of the topology. A changelog makes a subtopology stateful.
        let topics = &self.membership.topics;
        let sources: Vec<[&str; 1]> = topics.iter().map(|topic| [&**topic]).collect();
        let changelog_names: Vec<_> = topics.iter().map(|topic| format!("{group_id}-{topic}-changelog")).collect();
        let changelogs: Vec<_> =
            changelog_names.iter().map(|name| [TopicInfo { name, ..Default::default() }]).collect();
        let mut subtopologies = Vec::new();
        for (source, changelog) in sources.iter().zip(&changelogs) {
            subtopologies.push(Subtopology {
                subtopology_id: source[0],
                source_topics: source.into(),
                state_changelog_topics: changelog.into(),
                ..Default::default()
            });
        }

        let active_by_topic = by_topic(self.active);
        let standby_by_topic = by_topic(self.standby);
        let active = task_ids(&active_by_topic);
        let standby = task_ids(&standby_by_topic);

        // Null and -1 mean that a field is unchanged.
        let is_join = self.epoch == JOIN_EPOCH;
        let topology = Topology { epoch: 0, subtopologies: (&subtopologies).into() };
        let request = StreamsGroupHeartbeatRequest {
            group_id,
            member_id: &self.membership.member_id,
            member_epoch: self.epoch,
            instance_id: config.instance_id.as_deref(),
            rebalance_timeout_ms: if is_join { millis(config.rebalance_timeout) } else { -1 },
            topology: if is_join { Some(topology) } else { None },
            process_id: if is_join { Some(self.process_id) } else { None },
            active_tasks: if self.reports_owned { Some((&active).into()) } else { None },
            standby_tasks: if self.reports_owned { Some((&standby).into()) } else { None },
            warmup_tasks: if self.reports_owned { Some(Array::EMPTY) } else { None },
            ..Default::default()
        };
        encode_request(header, &request)
    }
}

fn task_ids<'a>(topics: &'a BTreeMap<&Arc<str>, Vec<i32>>) -> Vec<TaskIds<'a>> {
    topics.iter().map(|(topic, partitions)| TaskIds { subtopology_id: topic, partitions: partitions.into() }).collect()
}
