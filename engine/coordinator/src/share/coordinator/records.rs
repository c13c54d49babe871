//! Encodes and replays the records of `__share_group_state`.

use alloc::vec::Vec;

use corelog_partition::share_state::{DeferredKey, ShareState, StateBatch, StateKey};
use corelog_wire::array::Array;
use corelog_wire::encoder::EncodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::share_group_state::{
    self as wire, KEYED_SNAPSHOT, KeyedSnapshotValue, SNAPSHOT, ShareSnapshotValue, ShareStateKey, ShareUpdateValue,
    UPDATE,
};

use crate::runtime::NewRecord;

/// The state of a share partition, with its position in the sequence of snapshots.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(super) state: ShareState,
    pub(super) deferred_keys: Vec<DeferredKey>,
    pub(super) snapshot_epoch: i32,
    /// Update records since the snapshot.
    pub(super) updates: usize,
    /// The time of the last snapshot that changed the state, in Unix milliseconds.
    pub(super) changed_ms: i64,
}

/// Encodes the whole state.
pub(super) fn snapshot(key: &StateKey, stored: &Stored, now_ms: i64) -> Result<NewRecord, ErrorCode> {
    let batches: Vec<_> = stored.state.batches.iter().map(|batch| batch.to_wire()).collect();
    let value = ShareSnapshotValue {
        snapshot_epoch: stored.snapshot_epoch,
        state_epoch: stored.state.state_epoch,
        leader_epoch: stored.state.leader_epoch,
        start_offset: stored.state.start_offset,
        delivery_complete_count: stored.state.delivery_complete_count(),
        create_timestamp: stored.changed_ms,
        write_timestamp: now_ms,
        state_batches: (&batches).into(),
    };
    if stored.deferred_keys.is_empty() {
        return record(key, SNAPSHOT, value.to_bytes().map(Some));
    }

    let to_wire = |key: &DeferredKey| wire::DeferredKey { checksum: key.checksum.cast_signed(), from: key.from };
    let keys: Vec<_> = stored.deferred_keys.iter().map(to_wire).collect();
    let keyed =
        |snapshot: Vec<u8>| KeyedSnapshotValue { snapshot: &snapshot, deferred_keys: (&keys).into() }.to_bytes();
    record(key, KEYED_SNAPSHOT, value.to_bytes().and_then(keyed).map(Some))
}

/// Encodes the `changed` batches, which `stored` already includes.
pub(super) fn update(key: &StateKey, stored: &Stored, changed: &[StateBatch]) -> Result<NewRecord, ErrorCode> {
    let batches: Vec<_> = changed.iter().map(|batch| batch.to_wire()).collect();
    let value = ShareUpdateValue {
        snapshot_epoch: stored.snapshot_epoch,
        leader_epoch: stored.state.leader_epoch,
        start_offset: stored.state.start_offset,
        delivery_complete_count: stored.state.delivery_complete_count(),
        state_batches: (&batches).into(),
    };
    record(key, UPDATE, value.to_bytes().map(Some))
}

/// Encodes the deletion of the state.
pub(super) fn tombstone(key: &StateKey) -> Result<NewRecord, ErrorCode> {
    record(key, SNAPSHOT, Ok(None))
}

fn record(key: &StateKey, kind: i16, value: Result<Option<Vec<u8>>, EncodeError>) -> Result<NewRecord, ErrorCode> {
    let key = ShareStateKey { group_id: &key.group, topic_id: TopicId(key.topic_id), partition: key.partition };
    match (key.to_bytes(kind), value) {
        (Ok(key), Ok(value)) => Ok(NewRecord { key, value }),
        _ => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}

/// Returns a record's type and share partition.
pub(super) fn decode_key(bytes: &[u8]) -> Option<(i16, StateKey)> {
    let (record_type, key) = ShareStateKey::from_bytes(bytes).ok()?;
    Some((record_type, StateKey::new(key.group_id, key.topic_id, key.partition)))
}

/// Applies a record. Returns `None` if it is malformed.
pub(super) fn replay(stored: &mut Option<Stored>, record_type: i16, value: Option<&[u8]>) -> Option<()> {
    let batches = |all: Array<'_, wire::StateBatch>| all.iter().map(StateBatch::from_wire).collect::<Option<Vec<_>>>();
    match (record_type, value) {
        (SNAPSHOT, None) => *stored = None,
        (SNAPSHOT, Some(value)) => {
            let value = ShareSnapshotValue::from_bytes(value).ok()?;
            let ShareSnapshotValue { snapshot_epoch, state_epoch, leader_epoch, start_offset, .. } = value;
            let mut state = ShareState { state_epoch, leader_epoch, start_offset, batches: Vec::new() };
            state.merge(leader_epoch, start_offset, &batches(value.state_batches)?);
            let changed_ms = value.create_timestamp;
            *stored = Some(Stored { state, deferred_keys: Vec::new(), snapshot_epoch, updates: 0, changed_ms });
        }
        (KEYED_SNAPSHOT, Some(value)) => {
            let value = KeyedSnapshotValue::from_bytes(value).ok()?;
            replay(stored, SNAPSHOT, Some(value.snapshot))?;

            let from_wire =
                |key: wire::DeferredKey| DeferredKey { checksum: key.checksum.cast_unsigned(), from: key.from };
            stored.as_mut()?.deferred_keys = value.deferred_keys.iter().map(from_wire).collect();
        }
        (UPDATE, Some(value)) => {
            let value = ShareUpdateValue::from_bytes(value).ok()?;
            // If the snapshot was pruned, a later one follows.
            if let Some(stored) = stored {
                stored.state.merge(value.leader_epoch, value.start_offset, &batches(value.state_batches)?);
                stored.updates += 1;
            }
        }
        _ => return None,
    }
    Some(())
}
