//! The group coordinator's changes and their records.

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_partition::Marker;
use corelog_partition::rpc::CallTicket;
use corelog_wire::encoder::EncodeError;

use super::offsets::OffsetAndMetadata;
use super::records;
use super::state::AnyGroup;
use super::state::classic::{PersistTicket, StoredGroup};
use crate::runtime;

/// The state change that records represent.
#[derive(Debug)]
pub(crate) enum Change {
    /// An offset commit, or a tombstone if `committed` is `None`.
    Offset { group: Arc<str>, topic: Arc<str>, partition: i32, committed: Option<OffsetAndMetadata> },
    /// An offset commit in a producer's transaction.
    PendingOffset { group: Arc<str>, topic: Arc<str>, partition: i32, producer_id: i64, offset: OffsetAndMetadata },
    /// The end of a producer's transaction, with the call that waits for it.
    Marker { marker: Marker, ticket: CallTicket },
    /// Creation of an empty group.
    Created { group: Arc<str> },
    /// A metadata write requested by the group.
    Stored { group: Arc<str>, ticket: PersistTicket },
    /// A batch of the group's [writer](super::writer).
    Records { group: Arc<str> },
    /// Deletion of a group and its offsets.
    Deleted { group: Arc<str> },
}

impl Change {
    pub(crate) fn group(&self) -> Option<&Arc<str>> {
        match self {
            Self::Marker { .. } => None,
            Self::Offset { group, .. }
            | Self::PendingOffset { group, .. }
            | Self::Created { group }
            | Self::Stored { group, .. }
            | Self::Records { group }
            | Self::Deleted { group } => Some(group),
        }
    }

    /// Returns the topic and partition if this is an offset change of the given group.
    pub(crate) fn offset_of(&self, group_id: &str) -> Option<(&Arc<str>, i32)> {
        match self {
            Self::Offset { group, topic, partition, .. } | Self::PendingOffset { group, topic, partition, .. }
                if **group == *group_id =>
            {
                Some((topic, *partition))
            }
            _ => None,
        }
    }
}

/// Group changes that are written atomically.
pub(crate) type ChangeSet = runtime::ChangeSet<Change>;

impl ChangeSet {
    /// Adds an offset commit or tombstone.
    pub(crate) fn offset(
        &mut self,
        group: &Arc<str>,
        topic: Arc<str>,
        partition: i32,
        committed: Option<OffsetAndMetadata>,
    ) -> Result<(), EncodeError> {
        let record = records::offset(group, &topic, partition, committed.as_ref())?;
        self.push(record, Change::Offset { group: Arc::clone(group), topic, partition, committed });
        Ok(())
    }

    /// Adds a transactional offset commit.
    pub(crate) fn pending_offset(
        &mut self,
        group: &Arc<str>,
        topic: Arc<str>,
        partition: i32,
        producer_id: i64,
        offset: OffsetAndMetadata,
    ) -> Result<(), EncodeError> {
        let record = records::offset(group, &topic, partition, Some(&offset))?;
        self.push(record, Change::PendingOffset { group: Arc::clone(group), topic, partition, producer_id, offset });
        Ok(())
    }

    /// Adds the record of a new, empty group.
    pub(crate) fn created(&mut self, group: &Arc<str>, now_ms: i64) -> Result<(), EncodeError> {
        let stored = StoredGroup {
            protocol_type: None,
            generation: 0,
            protocol_name: None,
            leader: None,
            current_state_timestamp_ms: Some(now_ms),
            members: Vec::new(),
        };
        self.push(records::group(group, Some(&stored))?, Change::Created { group: Arc::clone(group) });
        Ok(())
    }

    /// Adds the tombstones of an empty group.
    pub(crate) fn removed(&mut self, name: &Arc<str>, group: &AnyGroup) -> Result<(), EncodeError> {
        let tombstones = match group.heartbeat_group() {
            Some(group) => group.tombstones()?,
            None => [records::group(name, None)?].into(),
        };
        self.push_all(tombstones, Change::Deleted { group: Arc::clone(name) });
        Ok(())
    }
}
