//! Encodes and decodes the records of a streams group, in Kafka 4.4's format.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use corelog_wire::api::streams_group_heartbeat::KeyValue;
use corelog_wire::array::Array;
use corelog_wire::consumer_offsets::heartbeat_protocol::{HeartbeatGroupKey, read_value, write_value};
use corelog_wire::consumer_offsets::streams::{
    OwnedTasks, STREAMS_GROUP, STREAMS_GROUP_TOPOLOGY, StreamsGroupCurrentMemberAssignmentValue,
    StreamsGroupMemberMetadataValue, StreamsGroupMetadataValue, StreamsGroupTargetAssignmentMemberValue,
    StreamsGroupTopologyValue,
};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;

use super::tasks::{self, ByRole, ROLES, Role, Task};
use super::topology::Topology;
use super::{StreamsDetails, StreamsGroup, TopologyKey};
use crate::group::state::heartbeat_protocol::partitions::sorted;
use crate::group::state::heartbeat_protocol::records::RecordKey;
use crate::group::state::heartbeat_protocol::{Current, Member, MemberState, Profile};

/// The keys of the assignor's settings.
const STANDBY_REPLICAS: &str = "num.standby.replicas";
const RACK_AWARE_TAGS: &str = "rack.aware.assignment.tags";

/// Implements `Protocol::encode`.
pub(super) fn encode(group: &StreamsGroup, key: &RecordKey<TopologyKey>) -> Result<Option<Vec<u8>>, EncodeError> {
    let streams = &group.protocol;
    let value = match key {
        RecordKey::Group => {
            let standbys = streams.standby_replicas.to_string();
            let tags = streams.rack_aware_tags.join(",");
            let mut configs = vec![KeyValue { key: STANDBY_REPLICAS, value: &standbys }];
            if !tags.is_empty() {
                configs.push(KeyValue { key: RACK_AWARE_TAGS, value: &tags });
            }

            let validated = if streams.is_validated { streams.topology.as_ref() } else { None };
            write_value(&StreamsGroupMetadataValue {
                epoch: group.epoch,
                metadata_hash: streams.topics.metadata_hash,
                validated_topology_epoch: validated.map_or(-1, |topology| topology.epoch),
                last_assignment_configs: Some((&configs).into()),
            })
        }
        RecordKey::Member(id) => {
            let profile = &group.members()[id].profile;
            write_value(&StreamsGroupMemberMetadataValue {
                instance_id: profile.instance_id.as_deref(),
                rack_id: profile.rack_id.as_deref(),
                client_id: &profile.client_id,
                client_host: &profile.client_host,
                rebalance_timeout_ms: profile.rebalance_timeout_ms,
                topology_epoch: profile.details.topology_epoch.unwrap_or_default(),
                process_id: &profile.details.process_id,
                user_endpoint: profile.details.wire_endpoint(),
                client_tags: (&profile.details.wire_tags()).into(),
            })
        }
        RecordKey::Target(id) => {
            let target = ByRole::new(&group.members()[id].target);
            let lists = target.to_wire();
            let [active_tasks, standby_tasks, warmup_tasks] = lists.each_ref().map(Array::from);
            write_value(&StreamsGroupTargetAssignmentMemberValue { active_tasks, standby_tasks, warmup_tasks })
        }
        RecordKey::Current(id) => encode_current(&group.members()[id].current),
        RecordKey::TargetEpoch => return Ok(None),
        RecordKey::Other(TopologyKey) => return Ok(streams.topology.as_ref().map(|it| it.value.clone())),
    };
    value.map(Some)
}

/// A member's tasks with the epochs in which they were assigned. Owns the lists that [`OwnedTasks`] borrow.
struct AssignedTasks {
    tasks: ByRole,
    /// In the order of the tasks, so those of the active tasks come first.
    epochs: Vec<i32>,
}

impl AssignedTasks {
    fn new(units: &[(Task, i32)]) -> Self {
        Self {
            tasks: ByRole::new(units.iter().map(|(task, _)| task)),
            epochs: units.iter().map(|(_, epoch)| *epoch).collect(),
        }
    }

    /// Returns the tasks in one role. Only active tasks are stored with their epochs.
    fn to_wire(&self, role: Role) -> Vec<OwnedTasks<'_>> {
        let mut epochs = self.epochs.as_slice();
        let mut rows = Vec::new();
        for (subtopology_id, partitions) in &self.tasks.0[role as usize] {
            let assignment_epochs = match role {
                Role::Active => epochs.split_off(..partitions.len()).map(Array::from),
                Role::Standby | Role::Warmup => None,
            };
            rows.push(OwnedTasks { subtopology_id, partitions: partitions.into(), assignment_epochs });
        }
        rows
    }
}

fn encode_current(current: &Current<Task>) -> Result<Vec<u8>, EncodeError> {
    let assigned = AssignedTasks::new(&current.assigned);
    let revoking = AssignedTasks::new(&current.revoking);
    write_value(&StreamsGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        // Unlike in consumer groups, the states are numbered from 1.
        state: current.state as i8 + 1,
        active_tasks: (&assigned.to_wire(Role::Active)).into(),
        standby_tasks: (&assigned.to_wire(Role::Standby)).into(),
        warmup_tasks: (&assigned.to_wire(Role::Warmup)).into(),
        active_tasks_pending_revocation: (&revoking.to_wire(Role::Active)).into(),
        standby_tasks_pending_revocation: (&revoking.to_wire(Role::Standby)).into(),
        warmup_tasks_pending_revocation: (&revoking.to_wire(Role::Warmup)).into(),
    })
}

/// Implements `Protocol::restore`.
pub(super) fn restore(group: &mut StreamsGroup, key: HeartbeatGroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
    match key.record_type {
        it if it == STREAMS_GROUP.group => {
            let value: StreamsGroupMetadataValue<'_> = read_value(value)?;
            let streams = &mut group.protocol;
            group.epoch = value.epoch;
            streams.topics.metadata_hash = value.metadata_hash;
            streams.is_validated = value.validated_topology_epoch != -1;
            for KeyValue { key, value } in value.last_assignment_configs.unwrap_or_default() {
                match key {
                    STANDBY_REPLICAS => streams.standby_replicas = value.parse().unwrap_or_default(),
                    RACK_AWARE_TAGS => streams.rack_aware_tags = value.split_terminator(',').map(Into::into).collect(),
                    _ => {}
                }
            }
        }
        it if it == STREAMS_GROUP.member => {
            let value: StreamsGroupMemberMetadataValue<'_> = read_value(value)?;
            let mut details =
                StreamsDetails { topology_epoch: Some(value.topology_epoch), ..StreamsDetails::default() };
            details.update(Some(value.process_id), value.user_endpoint, Some(value.client_tags));
            let profile = Profile {
                instance_id: value.instance_id.map(Arc::from),
                rack_id: value.rack_id.map(Arc::from),
                client_id: value.client_id.into(),
                client_host: value.client_host.into(),
                rebalance_timeout_ms: value.rebalance_timeout_ms,
                details,
            };
            group.insert(&key.name.unwrap_or_default().into(), Member::new(profile));
        }
        it if it == STREAMS_GROUP.target => {
            let it: StreamsGroupTargetAssignmentMemberValue<'_> = read_value(value)?;
            group.restore_target(key.name, tasks::from_wire([it.active_tasks, it.standby_tasks, it.warmup_tasks]));
        }
        it if it == STREAMS_GROUP.current => group.restore_current(key.name, decode_current(read_value(value)?)),
        STREAMS_GROUP_TOPOLOGY => {
            let StreamsGroupTopologyValue { epoch, subtopologies } = read_value(value)?;
            // Without a valid topology, the members must rejoin and supply one.
            if let Ok(topology) = Topology::new(epoch, subtopologies) {
                group.protocol.set_topology(topology);
            }
        }
        _ => {}
    }
    Ok(())
}

fn decode_current<'a>(value: StreamsGroupCurrentMemberAssignmentValue<'a>) -> Current<Task> {
    let units = |lists: [Array<'a, OwnedTasks<'a>>; 3]| {
        let mut units = Vec::new();
        for (role, list) in ROLES.into_iter().zip(lists) {
            for owned in list {
                // A task without an epoch of its own counts as assigned in the member's epoch.
                let epochs = owned.assignment_epochs.unwrap_or_default().iter();
                let epochs = epochs.chain(core::iter::repeat(value.member_epoch.max(0)));
                units.extend(tasks::tasks_of(role, owned.subtopology_id, owned.partitions).zip(epochs));
            }
        }
        sorted(units)
    };

    Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: match value.state {
            1 => MemberState::Stable,
            2 => MemberState::Unrevoked,
            // A member in an unknown state is reconciled in its next heartbeat.
            _ => MemberState::Unreleased,
        },
        assigned: units([value.active_tasks, value.standby_tasks, value.warmup_tasks]),
        revoking: units([
            value.active_tasks_pending_revocation,
            value.standby_tasks_pending_revocation,
            value.warmup_tasks_pending_revocation,
        ]),
    }
}
