//! Streams groups (KIP-1071), whose members run the tasks of one [`topology`].
//!
//! The first member supplies the topology, which cannot change afterwards. The group has no tasks until all of its
//! topics exist with fitting partition counts.
//!
//! Invariants:
//! - A task is active on at most one member.
//! - A member is not given a task that another member of its process holds in any role, since they share its directory.

mod assignor;
mod heartbeat;
mod records;
pub mod tasks;
pub mod topology;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, GroupConfig, MembershipConfig};
use corelog_base::types::Instant;
use corelog_wire::api::streams_group_heartbeat::{Endpoint, KeyValue};
use corelog_wire::array::Array;
use corelog_wire::consumer_offsets::heartbeat_protocol::{HeartbeatGroupKey, RecordTypes};
use corelog_wire::consumer_offsets::streams::{STREAMS_GROUP, STREAMS_GROUP_TOPOLOGY};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;

use self::assignor::{Assignee, TAG_CANDIDATES_MAX};
pub use self::heartbeat::StreamsResult;
use self::tasks::{Role, Task, TaskId};
use self::topology::{TaskSet, Topology};
use super::classic::MemberId;
use super::heartbeat_protocol::records::RecordKey;
use super::heartbeat_protocol::subscriptions::{Subscription, Subscriptions, mix};
use super::heartbeat_protocol::{GroupContext, HeartbeatGroup, Protocol};

/// Estimated memory per claim, tag or task offset, excluding its strings.
const ENTRY_BYTES: usize = 128;

/// A streams group.
pub type StreamsGroup = HeartbeatGroup<Streams>;

/// A status code of StreamsGroupHeartbeat and its detail.
pub type Status = (i8, String);

/// Identifies the topology record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopologyKey;

/// The attributes that are specific to a member of a streams group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StreamsDetails {
    /// `None` until the member's join has been applied.
    pub topology_epoch: Option<i32>,
    /// Identifies the application instance. Its members are threads that share a state directory.
    pub process_id: Arc<str>,
    /// The host and port for interactive queries.
    endpoint: Option<(Arc<str>, u16)>,
    /// The client tags for rack-aware standby assignment.
    tags: Arc<BTreeMap<String, String>>,
    /// The last reported changelog offsets and end offsets. They are not stored.
    pub offsets: [Arc<Vec<(TaskId, i64)>>; 2],
}

impl StreamsDetails {
    /// Applies the fields that are not `None`.
    fn update<'a>(
        &mut self,
        process_id: Option<&str>,
        endpoint: Option<Endpoint<'_>>,
        tags: Option<Array<'a, KeyValue<'a>>>,
    ) {
        if let Some(process_id) = process_id {
            self.process_id = process_id.into();
        }
        if let Some(endpoint) = endpoint {
            self.endpoint = Some((endpoint.host.into(), endpoint.port));
        }
        if let Some(tags) = tags {
            self.tags = Arc::new(tags.iter().map(|tag| (tag.key.into(), tag.value.into())).collect());
        }
    }

    /// Returns the endpoint in the form of responses and records.
    pub fn wire_endpoint(&self) -> Option<Endpoint<'_>> {
        self.endpoint.as_ref().map(|(host, port)| Endpoint { host, port: *port })
    }

    /// Returns the client tags in the form of responses and records.
    pub fn wire_tags(&self) -> Vec<KeyValue<'_>> {
        self.tags.iter().map(|(key, value)| KeyValue { key, value }).collect()
    }

    /// Returns the term of [`Streams::endpoints_hash`] for the member itself or for one of its tasks.
    fn endpoint_hash(&self, task: Option<&Task>) -> u64 {
        let Some((host, port)) = &self.endpoint else { return 0 };
        let mut hash = host.bytes().map(u64::from).fold(1, mix);
        if let Some(task) = task {
            hash = task.id.subtopology.bytes().map(u64::from).fold(hash, mix);
            hash = mix(hash, task.role as u64);
            hash = mix(hash, task.id.partition.cast_unsigned().into());
        }
        [u64::from(*port), 1, 2].into_iter().fold(hash, mix)
    }
}

/// The state that is specific to a streams group.
#[derive(Debug, Default)]
pub struct Streams {
    /// `None` only if its record is missing.
    pub topology: Option<Arc<Topology>>,
    /// Tracks the metadata of the topology's topics.
    topics: Subscriptions,
    /// The tasks for the current metadata, or the reason why there are none. `None` until the next heartbeat.
    tasks: Option<Result<Vec<TaskSet>, Status>>,
    /// Whether there were tasks at the last heartbeat.
    is_validated: bool,
    /// The assignor's settings at the last heartbeat.
    standby_replicas: usize,
    rack_aware_tags: Vec<String>,
    /// The role and process of each member that holds a task.
    claims: BTreeMap<TaskId, Vec<(Role, Arc<str>)>>,
    claim_count: usize,
    members: usize,
    /// A sum of hashes over the members that have endpoints and over their claims. A sum can be updated term by term.
    endpoints_hash: u64,
    /// The end of the initial rebalance delay.
    assign_from: Instant,
    /// The member that has asked all members to shut down. It is not stored.
    shutdown_requester: Option<MemberId>,
    /// The earliest time of the next attempt to create the internal topics.
    pub create_topics_at: Instant,
    /// The reason why the last attempt failed.
    pub creation_error: Option<String>,
}

impl Streams {
    fn set_topology(&mut self, topology: Topology) {
        let names = topology.topics().into_iter().map(Arc::from).collect();
        self.topics.add(&mut Arc::new(Subscription { names, regex: None }));
        self.topology = Some(Arc::new(topology));
    }

    /// Returns the active task that reads a partition.
    pub(crate) fn task_of(&self, topic: &str, partition: i32) -> Option<Task> {
        let subtopology = Arc::clone(self.topology.as_ref()?.readers.get(topic)?);
        Some(Task { role: Role::Active, id: TaskId { subtopology, partition } })
    }
}

impl Protocol for Streams {
    type Unit = Task;
    type Details = StreamsDetails;
    type Key = TopologyKey;

    const NAME: &'static str = "streams";
    const RECORD_TYPES: RecordTypes = STREAMS_GROUP;
    const REVOKES: bool = true;

    fn timing(config: &GroupConfig) -> MembershipConfig {
        config.streams
    }

    fn members_max(config: &BrokerConfig) -> usize {
        config.groups.streams_members_max
    }

    fn is_ready(&self) -> bool {
        self.is_validated
    }

    fn memory(&self) -> usize {
        self.topology.as_ref().map_or(0, |it| it.memory) + self.topics.memory() + self.claim_count * ENTRY_BYTES
    }

    fn details_memory(details: &StreamsDetails) -> usize {
        let tags = details.tags.iter().map(|(key, value)| ENTRY_BYTES + key.len() + value.len()).sum::<usize>();
        let offsets = details.offsets.iter().map(|it| it.len() * size_of::<(TaskId, i64)>()).sum::<usize>();
        details.process_id.len() + details.wire_endpoint().map_or(0, |it| it.host.len()) + tags + offsets
    }

    fn add_member(&mut self, details: &mut StreamsDetails) {
        self.members += 1;
        self.endpoints_hash = self.endpoints_hash.wrapping_add(details.endpoint_hash(None));
    }

    fn remove_member(&mut self, details: &StreamsDetails) -> Option<TopologyKey> {
        self.members -= 1;
        self.endpoints_hash = self.endpoints_hash.wrapping_sub(details.endpoint_hash(None));
        None
    }

    fn is_available(&self, task: &Task, details: &StreamsDetails) -> bool {
        let Some(claims) = self.claims.get(&task.id) else { return true };
        claims.iter().all(|(role, process)| {
            let is_second_active = *role == Role::Active && task.role == Role::Active;
            !is_second_active && *process != details.process_id
        })
    }

    fn in_other_role<'a>(task: &Task, tasks: &'a [Task]) -> Option<&'a Task> {
        let find = |role| tasks.binary_search_by(|it| (it.role, &it.id).cmp(&(role, &task.id))).ok();
        let position = tasks::ROLES.into_iter().filter(|role| *role != task.role).find_map(find)?;
        Some(&tasks[position])
    }

    fn is_replica(task: &Task) -> bool {
        task.role != Role::Active
    }

    fn claim(&mut self, task: &Task, details: &StreamsDetails) {
        self.claims.entry(task.id.clone()).or_default().push((task.role, Arc::clone(&details.process_id)));
        self.claim_count += 1;
        self.endpoints_hash = self.endpoints_hash.wrapping_add(details.endpoint_hash(Some(task)));
    }

    fn release(&mut self, task: &Task, details: &StreamsDetails) {
        let claims = self.claims.get_mut(&task.id).expect("the task was claimed");
        let own = claims.iter().position(|(role, process)| *role == task.role && *process == details.process_id);
        claims.swap_remove(own.expect("the member claimed the task"));
        if claims.is_empty() {
            self.claims.remove(&task.id);
        }

        self.claim_count -= 1;
        self.endpoints_hash = self.endpoints_hash.wrapping_sub(details.endpoint_hash(Some(task)));
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        self.members > 0 && self.task_of(topic, 0).is_some()
    }

    fn refresh(
        group: &mut StreamsGroup,
        gx: &GroupContext<'_>,
        id: &MemberId,
        previous: Option<&StreamsDetails>,
    ) -> bool {
        let new = &group.members()[id].profile.details;
        let is_member_changed = previous.is_some_and(|old| {
            old.topology_epoch != new.topology_epoch || old.process_id != new.process_id || old.tags != new.tags
        });

        let streams = &mut group.protocol;
        let image = gx.cx.metadata.image();
        let config = gx.config;
        let mut is_changed = streams.topics.refresh(image, |topic| topic.partitions().len());
        if is_changed || streams.tasks.is_none() {
            streams.tasks = streams.topology.as_ref().map(|topology| topology.tasks(image));
            let is_validated = matches!(streams.tasks, Some(Ok(_)));
            is_changed |= streams.is_validated != is_validated;
            streams.is_validated = is_validated;
        }

        if streams.standby_replicas != config.standby_replicas || streams.rack_aware_tags != config.rack_aware_tags {
            streams.standby_replicas = config.standby_replicas;
            streams.rack_aware_tags.clone_from(&config.rack_aware_tags);
            is_changed = true;
        }
        (is_changed && group.handle_metadata_change()) || is_member_changed
    }

    fn assign(group: &StreamsGroup, gx: &mut GroupContext<'_>) -> Option<Vec<Vec<Task>>> {
        let Streams { tasks, standby_replicas, rack_aware_tags, assign_from, .. } = &group.protocol;
        // A group that is not ready gets an empty assignment.
        let sets = tasks.as_ref()?.as_deref().unwrap_or_default();
        let standbys = (*standby_replicas).min(group.members().len().saturating_sub(1));
        let units: usize = sets.iter().map(|set| set.count * if set.is_stateful { 1 + standbys } else { 1 }).sum();
        let exceeds_memory = units > group.target_units() + gx.room_in_units();
        if gx.cx.now.monotonic < *assign_from || exceeds_memory {
            return None;
        }

        let members = group.members().values().map(|member| {
            let details = &member.profile.details;
            let tags = rack_aware_tags.iter().map(|key| details.tags.get(key).map(String::as_str)).collect();
            Assignee { process: &details.process_id, tags, previous: &member.target, offsets: &details.offsets[0] }
        });
        let members: Vec<_> = members.collect();

        let per_unit = if rack_aware_tags.is_empty() { 4 } else { 4 + TAG_CANDIDATES_MAX / 8 };
        let cost = members.iter().map(|it| 1 + it.offsets.len()).sum::<usize>() + per_unit * units;
        *gx.budget = gx.budget.saturating_sub(cost);
        Some(assignor::assign(sets, &members, standbys))
    }

    fn keys(&self) -> Vec<TopologyKey> {
        self.topology.iter().map(|_| TopologyKey).collect()
    }

    fn key_fields(_: &TopologyKey) -> (i16, Option<&str>) {
        (STREAMS_GROUP_TOPOLOGY, None)
    }

    fn encode(group: &StreamsGroup, key: &RecordKey<TopologyKey>) -> Result<Option<Vec<u8>>, EncodeError> {
        records::encode(group, key)
    }

    fn restore(group: &mut StreamsGroup, key: HeartbeatGroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
        records::restore(group, key, value)
    }
}
