//! Enforces `corelog.key.partitioner`: in a schedule for the records with an id, and elsewhere for those with a key.
//!
//! The config lists the partitioners that are still possible. A batch is appended only if all of them choose its partition.
//! If just some do, the request waits until the others are removed from the list. A retriable error instead would reorder
//! the records of a producer without idempotence.
//!
//! Invariant: brokers only shorten the list, and never empty it. Some partitioner therefore matches all accepted records,
//! however old the metadata of their leaders was, so equal keys are in the same partition.

use alloc::format;
use alloc::string::{String, ToString};

use corelog_base::config::TopicConfig;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::limits::DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;
use corelog_wire::partitioner::{PARTITIONER_CONFIG, Partitioners};
use corelog_wire::record_batch::RecordBatch;
use corelog_wire::schedule::{BATCH_BYTES_MAX, ID_HEADER};

use super::admission::Target;
use super::{AppendStep, PartitionResult, ProduceParams};
use crate::context::Context;

/// Checks a validated batch. Returns `None` if it may be appended now.
#[cold]
pub(super) fn check(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    target: Target,
    allowed: Partitioners,
    batch: &RecordBatch<'_>,
) -> Option<AppendStep> {
    let image = cx.metadata.image();
    let replica = cx.partitions.replica(target.id);
    let topic_id = replica.topic_id();
    let index = replica.index();
    let count = image.topic_by_id(topic_id).expect("the batch was admitted").partitions().len();
    if count == 1 {
        return None;
    }

    let (code, message) = match matching_partitioners(replica.config(), allowed, batch, index, count) {
        Ok(matching) if matching == allowed => return None,
        Ok(matching) => {
            let changes = cx.partitions.partitioner_changes();
            changes.propose(image, topic_id, matching.to_string());
            if changes.try_wait(topic_id, params.request_cx.request.id.connection) {
                return Some(AppendStep::AwaitingPartitioner);
            }
            // All clients retry this error.
            (ErrorCode::NOT_ENOUGH_REPLICAS, format!("The controller has yet to store {PARTITIONER_CONFIG}"))
        }
        Err(refusal) => refusal,
    };
    let result = PartitionResult { is_local: true, ..PartitionResult::new(index) };
    Some(AppendStep::Done(result.with_error_message(code, message).with_log_start(cx, target.id)))
}

/// Returns the allowed partitioners that choose partition `index` of `count` for the whole batch. Fails if there is none.
fn matching_partitioners(
    config: &TopicConfig,
    allowed: Partitioners,
    batch: &RecordBatch<'_>,
    index: i32,
    count: usize,
) -> Result<Partitioners, (ErrorCode, String)> {
    let bytes_max = if config.is_schedule() {
        BATCH_BYTES_MAX
    } else {
        config.reencoded_bytes_max().min(DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT)
    };
    let payload =
        batch.decompressed_payload(bytes_max).map_err(|error| (ErrorCode::MESSAGE_TOO_LARGE, error.to_string()))?;

    let mut matching = allowed;
    for (number, record) in batch.records(&payload).enumerate() {
        let record = record.expect("the batch was validated");
        if !config.is_tied_to_partition(&record) {
            continue;
        }

        matching = matching.filter(|partitioner| partitioner.partition_of(record.key, count) == index);
        if matching.is_empty() {
            let message = match record.key {
                Some(_) => format!(
                    "The key of record {number} does not belong in partition {index} of {count}: all producers of this \
                     topic must use the same partitioner ({PARTITIONER_CONFIG}={allowed})"
                ),
                None => format!("Record {number} has a {ID_HEADER}, so it needs a key or must be sent to partition 0"),
            };
            return Err((ErrorCode::INVALID_RECORD, message));
        }
    }
    Ok(matching)
}
