//! The records of a group: which are out of date, their order, and loading.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::consumer_offsets::heartbeat_protocol::{
    HeartbeatGroupKey, TargetAssignmentMetadataValue, read_value, write_value,
};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;

use super::{Current, GroupContext, HeartbeatGroup, MemberId, MemberState, Protocol};
use crate::runtime::NewRecord;

/// The last value of each of a group's records, by encoded key.
pub(crate) type LoadedRecords = BTreeMap<Vec<u8>, Vec<u8>>;

/// Identifies a record within its group. Ordered as Kafka writes tombstones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKey<K> {
    /// A member's epoch and current assignment.
    Current(MemberId),
    /// A member's target assignment.
    Target(MemberId),
    /// The assignment epoch.
    TargetEpoch,
    /// A member's profile.
    Member(MemberId),
    /// A [`Protocol::Key`].
    Other(K),
    /// The group epoch.
    Group,
}

impl<K> RecordKey<K> {
    pub(super) fn of_member(id: &MemberId) -> [Self; 3] {
        [Self::Current, Self::Target, Self::Member].map(|key| key(Arc::clone(id)))
    }

    /// Returns the position in a write. After any prefix, loading finds a group epoch above the assignment epoch
    /// unless the target is complete.
    fn rank(&self, is_tombstone: bool) -> u8 {
        match self {
            Self::Group => 0,
            _ if is_tombstone => 1,
            Self::Member(_) => 2,
            Self::Other(_) => 3,
            Self::Target(_) => 4,
            Self::TargetEpoch => 5,
            Self::Current(_) => 6,
        }
    }
}

impl<P: Protocol> HeartbeatGroup<P> {
    fn encode_key(&self, key: &RecordKey<P::Key>) -> Result<Vec<u8>, EncodeError> {
        let types = P::RECORD_TYPES;
        let (record_type, name) = match key {
            RecordKey::Current(id) => (types.current, Some(&**id)),
            RecordKey::Target(id) => (types.target, Some(&**id)),
            RecordKey::TargetEpoch => (types.target_epoch, None),
            RecordKey::Member(id) => (types.member, Some(&**id)),
            RecordKey::Other(key) => P::key_fields(key),
            RecordKey::Group => (types.group, None),
        };
        HeartbeatGroupKey { record_type, group: &self.id, name }.to_bytes()
    }

    /// Encodes the records that are out of date, in the order in which they must be written.
    pub(super) fn encode_dirty(&self) -> Result<Vec<NewRecord>, EncodeError> {
        let mut records = Vec::with_capacity(self.dirty.len());
        for key in &self.dirty {
            let value = match key {
                RecordKey::Current(id) | RecordKey::Target(id) | RecordKey::Member(id)
                    if !self.members.contains_key(id) =>
                {
                    None
                }
                RecordKey::TargetEpoch => Some(write_value(&TargetAssignmentMetadataValue {
                    assignment_epoch: self.assignment_epoch,
                    assignment_timestamp: self.assigned_at_ms,
                })?),
                key => P::encode(self, key)?,
            };
            records.push((key.rank(value.is_none()), NewRecord { key: self.encode_key(key)?, value }));
        }

        records.sort_by_key(|(rank, _)| *rank);
        Ok(records.into_iter().map(|(_, record)| record).collect())
    }

    /// Encodes a tombstone for every record that the group may have in the log.
    pub(super) fn encode_tombstones(&self) -> Result<Vec<NewRecord>, EncodeError> {
        let mut keys: BTreeSet<_> = self.members.keys().flat_map(RecordKey::of_member).collect();
        keys.extend(self.protocol.keys().into_iter().map(RecordKey::Other));
        keys.extend(self.dirty.iter().cloned().chain([RecordKey::TargetEpoch, RecordKey::Group]));
        keys.iter().map(|key| Ok(NewRecord { key: self.encode_key(key)?, value: None })).collect()
    }

    /// Rebuilds the group and starts its members' sessions. Returns `None` if the records are not of this protocol.
    /// Malformed records are skipped and counted in `malformed`.
    pub(crate) fn restore(
        gx: &GroupContext<'_>,
        id: &Arc<str>,
        records: &LoadedRecords,
        malformed: &mut usize,
    ) -> Option<Self> {
        let types = P::RECORD_TYPES;
        let keyed = records.iter().filter_map(|(key, value)| Some((HeartbeatGroupKey::from_bytes(key).ok()?, value)));
        let (members, others): (Vec<_>, Vec<_>) = keyed.partition(|(key, _)| key.record_type == types.member);
        if !others.iter().any(|(key, _)| key.record_type == types.group) {
            return None;
        }

        // The other records refer to members, so those come first.
        let mut group = Self::new(Arc::clone(id));
        for (key, value) in members.into_iter().chain(others) {
            if group.restore_record(key, value).is_err() {
                *malformed += 1;
            }
        }

        // A record that no member refers to stays dirty, so that it gets a tombstone.
        let live = group.protocol.keys();
        group.dirty.retain(|key| matches!(key, RecordKey::Other(key) if !live.contains(key)));
        group.revoke_conflicts();
        group.start_sessions(gx);
        Some(group)
    }

    fn restore_record(&mut self, key: HeartbeatGroupKey<'_>, value: &[u8]) -> Result<(), DecodeError> {
        if key.record_type != P::RECORD_TYPES.target_epoch {
            return P::restore(self, key, value);
        }

        let value: TargetAssignmentMetadataValue = read_value(value)?;
        self.assignment_epoch = value.assignment_epoch;
        self.assigned_at_ms = value.assignment_timestamp;
        Ok(())
    }

    /// Starts the timers of members that were inserted without a heartbeat.
    pub(crate) fn start_sessions(&mut self, gx: &GroupContext<'_>) {
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let member = self.members.get_mut(&id).expect("listed above");
            // A trimmed target is stored with the member's assignment, which already reflects it.
            member.is_target_trimmed = false;
            let is_revoking = member.current.state == MemberState::Unrevoked && !member.current.revoking.is_empty();
            self.renew_session(gx, &id);
            self.set_rebalancing(gx, &id, is_revoking);
        }
    }

    /// Applies a loaded target assignment. Ignores an unknown member.
    pub(crate) fn restore_target(&mut self, id: Option<&str>, target: Vec<P::Unit>) {
        if let Some(id) = self.members.get_key_value(id.unwrap_or_default()).map(|(id, _)| Arc::clone(id)) {
            self.set_target(&id, target);
        }
    }

    /// Applies a loaded current assignment. Ignores an unknown member.
    pub(crate) fn restore_current(&mut self, id: Option<&str>, current: Current<P::Unit>) {
        if let Some(id) = id.filter(|id| self.members.contains_key(*id)) {
            self.update(id, |_, member| member.current = current);
        }
    }
}
