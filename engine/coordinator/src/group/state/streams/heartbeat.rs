//! The parts of a heartbeat that only streams groups have: topology, task offsets, statuses and endpoint information.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::Micros;
use corelog_metadata::MetadataImage;
use corelog_wire::api::consumer_group_heartbeat::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use corelog_wire::api::streams_group_heartbeat::{
    ASSIGNMENT_DELAYED, MISSING_CLIENT_TAGS, MISSING_INTERNAL_TOPICS, SHUTDOWN_APPLICATION, STALE_TOPOLOGY,
    StreamsGroupHeartbeatRequest,
};
use corelog_wire::error_code::ErrorCode;

use super::tasks::{ByRole, Task, TaskId};
use super::topology::{Topology, existing, listed};
use super::{Status, StreamsGroup, TopologyKey};
use crate::group::state::heartbeat_protocol::partitions::sorted;
use crate::group::state::heartbeat_protocol::records::RecordKey;
use crate::group::state::heartbeat_protocol::{GroupContext, Heartbeat, HeartbeatResult, Rejection};

/// Changelog offsets by task, if the request has any.
type ReportedOffsets = Option<Arc<Vec<(TaskId, i64)>>>;

/// The response to a successful heartbeat.
#[derive(Debug)]
pub struct StreamsResult {
    pub member: HeartbeatResult<Task>,
    pub statuses: Vec<Status>,
    /// A hash of the endpoint information, so that it keeps its meaning when the coordinator moves.
    pub endpoints_epoch: i32,
    /// `None` if the member has the current ones.
    pub endpoints: Option<Vec<EndpointPartitions>>,
}

/// The input partitions of a member that serves interactive queries.
#[derive(Debug)]
pub struct EndpointPartitions {
    pub host: Arc<str>,
    pub port: u16,
    /// Partitions by topic, of the active tasks and of the others.
    pub partitions: [Vec<(Arc<str>, Vec<i32>)>; 2],
}

impl StreamsGroup {
    /// Handles a validated StreamsGroupHeartbeat. `offered` is the topology of a joining member.
    ///
    /// # Errors
    /// Those of [`Self::heartbeat`], or `INVALID_REQUEST` for a different topology or a task that is not part of it.
    pub fn streams_heartbeat(
        &mut self,
        gx: &mut GroupContext<'_>,
        common: &Heartbeat<'_, Task>,
        request: &StreamsGroupHeartbeatRequest<'_>,
        offered: Option<Topology>,
    ) -> Result<StreamsResult, Rejection> {
        let topology_epoch = offered.as_ref().map(|it| it.epoch);
        if common.epoch >= JOIN_EPOCH {
            self.check_topology(common, offered)?;
        }
        // Static members that have left are not running, so the application has shut down.
        let is_restart = common.epoch == JOIN_EPOCH
            && self.protocol.shutdown_requester.is_some()
            && self.members().values().all(|member| member.current.epoch == STATIC_LEAVE_EPOCH);
        if common.epoch == JOIN_EPOCH && self.members().is_empty() {
            let delay = Micros::from_millis(gx.config.streams_initial_delay_ms);
            self.protocol.assign_from = gx.cx.now.monotonic.saturating_add(delay);
        }
        let offsets = self.reported_offsets(request);
        let set_offsets = |current: &mut [Arc<Vec<(TaskId, i64)>>; 2]| {
            current.iter_mut().zip(&offsets).for_each(|(old, new)| new.iter().for_each(|new| *old = Arc::clone(new)));
        };
        let member = self.heartbeat(gx, common, |details| {
            if topology_epoch.is_some() {
                (details.topology_epoch, details.endpoint) = (topology_epoch, None);
                set_offsets(&mut details.offsets);
            }
            details.update(request.process_id, request.user_endpoint, request.client_tags);
        })?;
        if is_restart {
            self.protocol.shutdown_requester = None;
        }
        if request.shutdown_application && self.protocol.shutdown_requester.is_none() {
            self.protocol.shutdown_requester = Some(Arc::clone(&member.member_id));
        }
        let mut result = StreamsResult { member, statuses: Vec::new(), endpoints_epoch: 0, endpoints: None };
        if common.epoch < JOIN_EPOCH {
            return Ok(result);
        }
        if common.epoch > JOIN_EPOCH && offsets.iter().any(Option::is_some) {
            // Unlike a change of the profile, this writes no record.
            self.update(common.member_id, |_, member| set_offsets(&mut member.profile.details.offsets));
        }
        result.statuses = self.statuses(gx, common.member_id);
        match self.protocol.tasks {
            Some(Err((MISSING_INTERNAL_TOPICS, _))) => result.member.expect_assignment(),
            // Clients measure their wait for source topics in heartbeat intervals.
            Some(Err(_)) => result.member.heartbeat_interval_ms = gx.config.streams.heartbeat_interval_ms,
            Some(Ok(_)) | None => {}
        }
        let hash = match self.protocol.endpoints_hash {
            0 => 0,
            hash => hash ^ self.protocol.topics.metadata_hash.cast_unsigned(),
        };
        result.endpoints_epoch = (hash >> 33) as i32;
        if common.epoch == JOIN_EPOCH || result.endpoints_epoch != request.endpoint_information_epoch {
            result.endpoints = Some(self.endpoints(gx.cx.metadata.image()));
        }
        Ok(result)
    }

    /// Adopts the first topology, and checks a later one and the member's tasks against it.
    fn check_topology(&mut self, common: &Heartbeat<'_, Task>, offered: Option<Topology>) -> Result<(), Rejection> {
        let invalid = |message| Err(Rejection::new(ErrorCode::INVALID_REQUEST, message));
        match (&self.protocol.topology, offered) {
            (None, None) => Err(Rejection::new(ErrorCode::UNKNOWN_MEMBER_ID, "The group has no topology.")),
            (None, Some(offered)) => {
                self.protocol.set_topology(offered);
                self.mark_dirty(RecordKey::Other(TopologyKey));
                Ok(())
            }
            (Some(topology), Some(offered)) if offered.epoch >= topology.epoch && offered != **topology => {
                invalid("The topology differs from the group's. Delete the group in order to change it.".into())
            }
            (Some(topology), _) => {
                let sets = self.protocol.tasks.iter().flatten().flatten();
                let counts: BTreeMap<_, _> = sets.map(|set| (&set.subtopology, set.count)).collect();
                // A member may still hold the task of a source topic that was recreated with fewer partitions.
                let is_out_of_range = |id: &TaskId| {
                    let is_beyond = |count: &usize| id.partition as usize >= *count;
                    id.partition < 0
                        || counts.get(&id.subtopology).is_some_and(is_beyond) && !self.protocol.claims.contains_key(id)
                };
                let mut owned = common.owned.iter().flatten().map(|task| &task.id);
                match owned.find(|id| is_out_of_range(id) || !topology.inputs.contains_key(&id.subtopology)) {
                    Some(id) => {
                        invalid(format!("Task {:.300}_{} is not in the topology.", id.subtopology, id.partition))
                    }
                    None => Ok(()),
                }
            }
        }
    }

    /// Returns the request's task offsets and end offsets, without those of unknown subtopologies.
    fn reported_offsets(&self, request: &StreamsGroupHeartbeatRequest<'_>) -> [ReportedOffsets; 2] {
        [request.task_offsets, request.task_end_offsets].map(|offsets| {
            let inputs = &self.protocol.topology.as_ref()?.inputs;
            let known = offsets?.iter().filter_map(|it| {
                let subtopology = Arc::clone(inputs.get_key_value(it.subtopology_id)?.0);
                Some((TaskId { subtopology, partition: it.partition }, it.offset))
            });
            let mut known = sorted(known);
            known.dedup_by(|a, b| a.0 == b.0);
            Some(Arc::new(known))
        })
    }

    fn statuses(&self, gx: &GroupContext<'_>, id: &str) -> Vec<Status> {
        let (streams, details) = (&self.protocol, &self.members()[id].profile.details);
        let mut statuses = Vec::new();
        let epochs = details.topology_epoch.zip(streams.topology.as_ref().map(|it| it.epoch));
        if let Some((own, current)) = epochs.filter(|(own, current)| own < current) {
            statuses.push((STALE_TOPOLOGY, format!("The member has topology epoch {own}, and the group {current}.")));
        }
        if self.epoch > self.assignment_epoch {
            let cause = if gx.cx.now.monotonic < streams.assign_from {
                "initial rebalance delay"
            } else {
                "assignment interval"
            };
            statuses.push((ASSIGNMENT_DELAYED, format!("The assignment waits for the {cause}.")));
        }
        statuses.extend(streams.tasks.iter().filter_map(|tasks| tasks.as_ref().err()).cloned());
        if let Some(member) = &streams.shutdown_requester {
            let detail = format!("Member {member:.300} had a fatal error and asked the application to shut down.");
            statuses.push((SHUTDOWN_APPLICATION, detail));
        }
        let missing = listed(streams.rack_aware_tags.iter().filter(|key| !details.tags.contains_key(*key)));
        if !missing.is_empty() {
            statuses.push((MISSING_CLIENT_TAGS, format!("The member lacks the client tags {missing}.")));
        }
        statuses
    }

    /// Lists the members that have endpoints. A task counts until its revocation is confirmed.
    fn endpoints(&self, image: &MetadataImage) -> Vec<EndpointPartitions> {
        let inputs = |id: &str| self.protocol.topology.as_ref().and_then(|it| it.inputs.get(id)).into_iter().flatten();
        let by_topic = |tasks: Vec<(Arc<str>, Vec<i32>)>| {
            let mut topics = Vec::new();
            for (subtopology, indexes) in tasks {
                for name in inputs(&subtopology) {
                    // The inputs of a subtopology may differ in size.
                    let count = existing(image, name).unwrap_or(0);
                    let indexes: Vec<_> =
                        indexes.iter().copied().take_while(|index| (*index as usize) < count).collect();
                    topics.extend((!indexes.is_empty()).then(|| (Arc::clone(name), indexes)));
                }
            }
            topics
        };
        let members = self.members().values().filter_map(|member| {
            let (host, port) = member.profile.details.endpoint.clone()?;
            let ByRole([active, standby, warmup]) = ByRole::new(sorted(member.current.claimed()));
            Some(EndpointPartitions { host, port, partitions: [active, [standby, warmup].concat()].map(by_topic) })
        });
        members.collect()
    }
}
