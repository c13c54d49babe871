//! Encodes and decodes the records of a streams group, in Kafka 4.4's format.

use alloc::string::ToString;
use alloc::sync::Arc;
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

pub(super) fn encode(group: &StreamsGroup, key: &RecordKey<TopologyKey>) -> Result<Option<Vec<u8>>, EncodeError> {
    let streams = &group.protocol;
    let value = match key {
        RecordKey::Group => {
            let (standbys, tags) = (streams.standby_replicas.to_string(), streams.rack_aware_tags.join(","));
            let configs = [(STANDBY_REPLICAS, &*standbys), (RACK_AWARE_TAGS, &*tags)].into_iter();
            let configs: Vec<_> =
                configs.filter(|it| !it.1.is_empty()).map(|(key, value)| KeyValue { key, value }).collect();
            let validated = streams.topology.as_ref().filter(|_| streams.is_validated);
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

fn encode_current(current: &Current<Task>) -> Result<Vec<u8>, EncodeError> {
    let columns = [&current.assigned, &current.revoking].map(|tasks| {
        let epochs: Vec<_> = tasks.iter().map(|(_, epoch)| *epoch).collect();
        (ByRole::new(tasks.iter().map(|(task, _)| task)), epochs)
    });
    let [assigned, revoking] = columns.each_ref().map(|(tasks, epochs)| {
        let mut epochs = &epochs[..];
        ROLES.map(|role| {
            let rows = tasks.0[role as usize].iter().map(|(id, partitions)| OwnedTasks {
                subtopology_id: id,
                partitions: partitions.into(),
                assignment_epochs: epochs
                    .split_off(..partitions.len())
                    .filter(|_| role == Role::Active)
                    .map(Array::from),
            });
            rows.collect::<Vec<_>>()
        })
    });
    write_value(&StreamsGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state as i8 + 1,
        active_tasks: (&assigned[0]).into(),
        standby_tasks: (&assigned[1]).into(),
        warmup_tasks: (&assigned[2]).into(),
        active_tasks_pending_revocation: (&revoking[0]).into(),
        standby_tasks_pending_revocation: (&revoking[1]).into(),
        warmup_tasks_pending_revocation: (&revoking[2]).into(),
    })
}

pub(super) fn restore(group: &mut StreamsGroup, key: HeartbeatGroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
    match key.record_type {
        it if it == STREAMS_GROUP.group => {
            let (value, streams) = (read_value::<StreamsGroupMetadataValue<'_>>(value)?, &mut group.protocol);
            (group.epoch, streams.topics.metadata_hash) = (value.epoch, value.metadata_hash);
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
            Topology::new(epoch, subtopologies).into_iter().for_each(|it| group.protocol.set_topology(it));
        }
        _ => {}
    }
    Ok(())
}

fn decode_current<'a>(value: StreamsGroupCurrentMemberAssignmentValue<'a>) -> Current<Task> {
    let units = |lists: [Array<'a, OwnedTasks<'a>>; 3]| {
        let entries = ROLES.into_iter().zip(lists).flat_map(|(role, list)| list.iter().map(move |it| (role, it)));
        sorted(entries.flat_map(|(role, it)| {
            let epochs = it.assignment_epochs.unwrap_or_default().iter();
            let epochs = epochs.chain(core::iter::repeat(value.member_epoch.max(0)));
            tasks::tasks_of(role, it.subtopology_id, it.partitions).zip(epochs)
        }))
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
