//! The parts of a heartbeat that only streams groups have: topology, task offsets, statuses and endpoint information.
//!
//! Membership and reconciliation are those of any heartbeat protocol group. Around them, a streams heartbeat first checks
//! the member's topology, and afterwards tells the member why the group is not running normally (its *statuses*) and
//! which member serves interactive queries for which partitions (the *endpoint information*).

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::Micros;
use corelog_metadata::MetadataImage;
use corelog_wire::api::consumer_group_heartbeat::{JOIN_EPOCH, STATIC_LEAVE_EPOCH};
use corelog_wire::api::streams_group_heartbeat::{
    ASSIGNMENT_DELAYED, MISSING_CLIENT_TAGS, MISSING_INTERNAL_TOPICS, SHUTDOWN_APPLICATION, STALE_TOPOLOGY,
    StreamsGroupHeartbeatRequest, TaskOffset,
};
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;

use super::tasks::{ByRole, Task, TaskId};
use super::topology::{Topology, existing, listed};
use super::{Status, StreamsDetails, StreamsGroup, TopologyKey};
use crate::group::state::heartbeat_protocol::partitions::sorted;
use crate::group::state::heartbeat_protocol::records::RecordKey;
use crate::group::state::heartbeat_protocol::{GroupContext, Heartbeat, HeartbeatResult, Rejection};

/// Partition indexes by topic, or by subtopology.
type PartitionLists = Vec<(Arc<str>, Vec<i32>)>;

/// Changelog offsets, sorted by task.
type TaskOffsets = Arc<Vec<(TaskId, i64)>>;

/// The response to a successful heartbeat.
#[derive(Debug)]
pub struct StreamsResult {
    /// The member's epoch and assignment.
    pub member: HeartbeatResult<Task>,
    /// The conditions that the application should know of, such as missing topics.
    pub statuses: Vec<Status>,
    /// A hash of the endpoint information, so that it keeps its meaning when the coordinator moves.
    pub endpoints_epoch: i32,
    /// `None` if the member has the current ones.
    pub endpoints: Option<Vec<EndpointPartitions>>,
}

/// The input partitions of a member that serves interactive queries.
#[derive(Debug)]
pub struct EndpointPartitions {
    /// The host of the member's `application.server`.
    pub host: Arc<str>,
    /// The port of the member's `application.server`.
    pub port: u16,
    /// Partitions by topic, of the active tasks and of the others.
    pub partitions: [PartitionLists; 2],
}

/// The changelog positions in a request. `None` means unchanged.
struct ReportedOffsets {
    offsets: Option<TaskOffsets>,
    end_offsets: Option<TaskOffsets>,
}

impl ReportedOffsets {
    fn new(topology: Option<&Topology>, request: &StreamsGroupHeartbeatRequest<'_>) -> Self {
        let Some(topology) = topology else { return Self { offsets: None, end_offsets: None } };
        Self {
            offsets: request.task_offsets.map(|reported| known_offsets(topology, reported)),
            end_offsets: request.task_end_offsets.map(|reported| known_offsets(topology, reported)),
        }
    }

    fn is_empty(&self) -> bool {
        self.offsets.is_none() && self.end_offsets.is_none()
    }

    fn apply_to(&self, details: &mut StreamsDetails) {
        let [offsets, end_offsets] = &mut details.offsets;
        if let Some(reported) = &self.offsets {
            *offsets = Arc::clone(reported);
        }
        if let Some(reported) = &self.end_offsets {
            *end_offsets = Arc::clone(reported);
        }
    }
}

/// Returns the offsets of the tasks whose subtopologies exist. Of several for one task, the lowest is kept.
fn known_offsets<'a>(topology: &Topology, reported: Array<'a, TaskOffset<'a>>) -> TaskOffsets {
    let mut known = Vec::new();
    for task in reported {
        // Using the topology's copy of the id avoids an allocation per task.
        if let Some((subtopology, _)) = topology.inputs.get_key_value(task.subtopology_id) {
            let id = TaskId { subtopology: Arc::clone(subtopology), partition: task.partition };
            known.push((id, task.offset));
        }
    }

    known.sort_unstable();
    known.dedup_by(|(a, _), (b, _)| a == b);
    Arc::new(known)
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
        let is_joining = common.epoch == JOIN_EPOCH;
        let is_leaving = common.epoch < JOIN_EPOCH;
        let offered_epoch = offered.as_ref().map(|topology| topology.epoch);
        if !is_leaving {
            self.check_topology(common, offered)?;
        }

        // Both depend on the members before this one joins.
        let is_restart = is_joining && self.has_shut_down();
        if is_joining && self.members().is_empty() {
            let delay = Micros::from_millis(gx.config.streams_initial_delay_ms);
            self.protocol.assign_from = gx.cx.now.monotonic.saturating_add(delay);
        }

        let reported = ReportedOffsets::new(self.protocol.topology.as_deref(), request);
        let mut member = self.heartbeat(gx, common, |details| {
            if offered_epoch.is_some() {
                details.topology_epoch = offered_epoch;
                // In a join, a missing endpoint means that the member has none, not that it is unchanged.
                details.endpoint = None;
                // The join may compute an assignment, which prefers members that have a task's state.
                reported.apply_to(details);
            }
            details.update(request.process_id, request.user_endpoint, request.client_tags);
        })?;

        if is_restart {
            self.protocol.shutdown_requester = None;
        }
        if request.shutdown_application && self.protocol.shutdown_requester.is_none() {
            self.protocol.shutdown_requester = Some(Arc::clone(&member.member_id));
        }
        if is_leaving {
            return Ok(StreamsResult { member, statuses: Vec::new(), endpoints_epoch: 0, endpoints: None });
        }

        // After a lost response, clients repeat their tasks but no other field.
        let assigned = self.members()[common.member_id].current.assigned.iter().map(|(task, _)| task);
        if common.owned.as_ref().is_some_and(|owned| !owned.iter().eq(assigned.clone())) {
            member.assignment = Some(assigned.cloned().collect());
        }

        if !is_joining && !reported.is_empty() {
            // Unlike a change of the profile, this writes no record.
            self.update(common.member_id, |_, member| reported.apply_to(&mut member.profile.details));
        }

        // A joining member knows no endpoints, for which the epoch is 0.
        let known_endpoints_epoch = if is_joining { 0 } else { request.endpoint_information_epoch };
        Ok(self.response(gx, common.member_id, member, known_endpoints_epoch))
    }

    /// Returns whether a shutdown was requested and no member is running any more. Static members that have left remain
    /// in the group, but are not running.
    fn has_shut_down(&self) -> bool {
        self.protocol.shutdown_requester.is_some()
            && self.members().values().all(|member| member.current.epoch == STATIC_LEAVE_EPOCH)
    }

    /// Adopts the first topology, and checks a later one and the member's tasks against it.
    fn check_topology(&mut self, common: &Heartbeat<'_, Task>, offered: Option<Topology>) -> Result<(), Rejection> {
        let Some(topology) = &self.protocol.topology else {
            // This error makes the member rejoin, and a join includes the topology.
            let Some(offered) = offered else {
                return Err(Rejection::new(ErrorCode::UNKNOWN_MEMBER_ID, "The group has no topology."));
            };
            self.protocol.set_topology(offered);
            self.mark_dirty(RecordKey::Other(TopologyKey));
            return Ok(());
        };

        // A member with an older topology may join, and gets the status `STALE_TOPOLOGY`.
        if let Some(offered) = offered
            && offered.epoch >= topology.epoch
            && offered != **topology
        {
            let message = "The topology differs from the group's. Delete the group in order to change it.";
            return Err(Rejection::new(ErrorCode::INVALID_REQUEST, message));
        }
        self.check_owned_tasks(topology, common.owned.as_deref().unwrap_or_default())
    }

    /// Checks that the tasks that a member reports are part of the topology.
    fn check_owned_tasks(&self, topology: &Topology, owned: &[Task]) -> Result<(), Rejection> {
        // The numbers of tasks are unknown while the group is not ready.
        let task_counts: BTreeMap<_, _> = match &self.protocol.tasks {
            Some(Ok(sets)) => sets.iter().map(|set| (&set.subtopology, set.count)).collect(),
            Some(Err(_)) | None => BTreeMap::new(),
        };

        for Task { id, .. } in owned {
            let is_malformed = id.partition < 0 || !topology.inputs.contains_key(&id.subtopology);
            let is_beyond_count = task_counts.get(&id.subtopology).is_some_and(|count| id.partition as usize >= *count);

            // A member may still hold the task of a source topic that was recreated with fewer partitions.
            if is_malformed || (is_beyond_count && !self.protocol.claims.contains_key(id)) {
                let message = format!("Task {:.300}_{} is not in the topology.", id.subtopology, id.partition);
                return Err(Rejection::new(ErrorCode::INVALID_REQUEST, message));
            }
        }
        Ok(())
    }

    /// Completes the response to a member that remains in the group.
    fn response(
        &self,
        gx: &GroupContext<'_>,
        id: &str,
        mut member: HeartbeatResult<Task>,
        known_endpoints_epoch: i32,
    ) -> StreamsResult {
        match self.protocol.tasks {
            // The broker creates these topics, so the assignment follows soon.
            Some(Err((MISSING_INTERNAL_TOPICS, _))) => member.expect_assignment(),
            // Clients measure their wait for source topics in heartbeat intervals.
            Some(Err(_)) => member.heartbeat_interval_ms = gx.config.streams.heartbeat_interval_ms,
            Some(Ok(_)) | None => {}
        }

        let endpoints_epoch = self.endpoints_epoch();
        let is_current = known_endpoints_epoch == endpoints_epoch;
        let endpoints = if is_current { None } else { Some(self.endpoints(gx.cx.metadata.image())) };
        StreamsResult { member, statuses: self.statuses(gx, id), endpoints_epoch, endpoints }
    }

    /// Returns the conditions that apply to a member.
    fn statuses(&self, gx: &GroupContext<'_>, id: &str) -> Vec<Status> {
        let streams = &self.protocol;
        let details = &self.members()[id].profile.details;
        let mut statuses = Vec::new();

        if let Some(own) = details.topology_epoch
            && let Some(topology) = &streams.topology
            && own < topology.epoch
        {
            let detail =
                format!("The member's topology epoch {own} is behind the group's topology epoch {}.", topology.epoch);
            statuses.push((STALE_TOPOLOGY, detail));
        }

        if self.epoch > self.assignment_epoch {
            let is_initial = gx.cx.now.monotonic < streams.assign_from;
            let cause = if is_initial { "initial rebalance delay" } else { "assignment interval" };
            statuses.push((ASSIGNMENT_DELAYED, format!("Assignment delayed due to the configured {cause}.")));
        }

        if let Some(Err(not_ready)) = &streams.tasks {
            statuses.push(not_ready.clone());
        }

        if let Some(member) = &streams.shutdown_requester {
            let detail = format!(
                "Streams group member {member:.300} encountered a fatal error and requested a shutdown for the entire \
                 application."
            );
            statuses.push((SHUTDOWN_APPLICATION, detail));
        }

        let missing = listed(streams.rack_aware_tags.iter().filter(|key| !details.tags.contains_key(*key)));
        if !missing.is_empty() {
            statuses.push((MISSING_CLIENT_TAGS, format!("The member lacks the client tags {missing}.")));
        }
        statuses
    }

    /// Returns a number that changes with the result of [`Self::endpoints`], or 0 if no member has an endpoint.
    fn endpoints_epoch(&self) -> i32 {
        if self.protocol.endpoints_hash == 0 {
            return 0;
        }

        // The partitions of a task also depend on the partition counts of its topics.
        let hash = self.protocol.endpoints_hash ^ self.protocol.topics.metadata_hash.cast_unsigned();
        // The upper 31 bits, so that the epoch is not negative.
        (hash >> 33) as i32
    }

    /// Lists the members that have endpoints. A task counts until its revocation is confirmed.
    fn endpoints(&self, image: &MetadataImage) -> Vec<EndpointPartitions> {
        let mut endpoints = Vec::new();
        for member in self.members().values() {
            let Some((host, port)) = member.profile.details.endpoint.clone() else { continue };
            let ByRole([active, mut others, warmup]) = ByRole::new(sorted(member.current.claimed()));
            others.extend(warmup);

            let partitions = [self.input_partitions(image, &active), self.input_partitions(image, &others)];
            endpoints.push(EndpointPartitions { host, port, partitions });
        }
        endpoints
    }

    /// Converts tasks by subtopology to the partitions that they read, by topic.
    fn input_partitions(&self, image: &MetadataImage, tasks: &PartitionLists) -> PartitionLists {
        let mut topics = Vec::new();
        let Some(topology) = &self.protocol.topology else { return topics };

        for (subtopology, indexes) in tasks {
            let Some(inputs) = topology.inputs.get(subtopology) else { continue };
            for name in inputs {
                // The inputs of a subtopology may differ in size.
                let count = existing(image, name).unwrap_or(0);
                let partitions: Vec<_> =
                    indexes.iter().copied().take_while(|index| (*index as usize) < count).collect();
                if !partitions.is_empty() {
                    topics.push((Arc::clone(name), partitions));
                }
            }
        }
        topics
    }
}
