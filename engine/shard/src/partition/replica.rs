//! The high watermark, and the consumer's view of a log below it.
//!
//! Storage only reports how far a log is durable. This module decides which records are committed.

use crate::io::Action;
use crate::storage::log::partition_log::PartitionLog;
use crate::storage::{LogStore, Lookup, PartitionId, Read, ReadRequest, TimestampTarget};
use crate::types::Offset;
use alloc::vec::Vec;

/// Returns the offset below which records are committed: the minimum durable end offset over the in-sync replicas.
/// The local replica is currently the only one.
pub(crate) fn high_watermark(log: &PartitionLog) -> Offset {
    log.durable_end
}

/// Reads batches below the high watermark. See [`ReadRequest`] for the parameters.
pub(crate) fn read(
    logs: &mut LogStore,
    id: PartitionId,
    from: Offset,
    max_bytes: usize,
    min_one_batch: bool,
    zero_copy: bool,
    actions: &mut Vec<Action>,
) -> Read {
    let end = high_watermark(logs.partition(id));
    logs.read(id, ReadRequest { from, end, max_bytes, min_one_batch, zero_copy }, actions)
}

/// Finds a record by timestamp below the high watermark.
pub(crate) fn lookup_timestamp(
    logs: &mut LogStore,
    id: PartitionId,
    target: TimestampTarget,
    actions: &mut Vec<Action>,
) -> Lookup {
    logs.lookup_timestamp(id, target, high_watermark(logs.partition(id)), actions)
}

/// Estimates the bytes between offset `from` and the high watermark.
pub(crate) fn available_bytes(logs: &LogStore, id: PartitionId, from: Offset) -> u64 {
    let log = logs.partition(id);
    log.available_bytes(from, high_watermark(log))
}
