//! Enforces `corelog.key.partitioner`: in a schedule for the records with an id, and elsewhere for those with a key.
//!
//! The config lists the partitioners that are still possible. A batch is appended only if all of them choose its partition.
//! If just some do, the request waits until the others are removed from the list. A retriable error instead would reorder
//! the records of a producer without idempotence.
//!
//! Invariant: brokers only shorten the list, and never empty it. Some partitioner therefore matches all accepted records,
//! however old the metadata of their leaders was, so equal keys are in the same partition.

use alloc::format;
use alloc::string::ToString;

use corelog_base::config::TopicConfig;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::partitioner::{PARTITIONER_CONFIG, Partitioners};
use corelog_wire::record_batch::{BatchRejection, Records};
use corelog_wire::schedule::ID_HEADER;

use super::admission::Target;
use super::{AppendStep, PartitionResult, ProduceParams};
use crate::context::Context;
use crate::security::Resource;

/// Makes a request wait until its topic allows only the `matching` partitioners.
#[cold]
pub(super) fn restrict(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    target: Target,
    result: PartitionResult,
    matching: Partitioners,
) -> AppendStep {
    let replica = cx.partitions.replica(target.id);
    let topic_id = replica.topic_id();
    params.request_cx.audit_frequent_change(cx, "set_key_partitioner", Resource::Topic(replica.topic()));

    let changes = cx.partitions.partitioner_changes();
    changes.propose(cx.metadata.image(), topic_id, matching.to_string());
    if changes.try_wait(topic_id, params.request_cx.request.id.connection) {
        return AppendStep::AwaitingPartitioner;
    }

    // All clients retry this error.
    let message = format!("The controller has yet to store {PARTITIONER_CONFIG}");
    AppendStep::Done(result.with_error_message(ErrorCode::NOT_ENOUGH_REPLICAS, message).with_log_start(cx, target.id))
}

/// Partition `index` of `count`, which one of the `allowed` partitioners must choose for a batch.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Placement {
    allowed: Partitioners,
    index: i32,
    count: usize,
}

impl Placement {
    /// Returns `None` if the partition accepts any key.
    pub(super) fn of(cx: &Context<'_>, target: Target) -> Option<Self> {
        let image = cx.metadata.image();
        let replica = cx.partitions.replica(target.id);
        let allowed = replica.config().allowed_partitioners()?;
        let count = image.topic_by_id(replica.topic_id()).expect("the batch was admitted").partitions().len();
        if count == 1 {
            return None;
        }
        Some(Self { allowed, index: replica.index(), count })
    }

    /// Returns the allowed partitioners that match all `records`, or `None` if all do. Fails if none does.
    pub(super) fn check(
        self,
        config: &TopicConfig,
        records: Records<'_>,
    ) -> Result<Option<Partitioners>, BatchRejection> {
        let Self { allowed, index, count } = self;
        let mut matching = allowed;
        for (number, record) in records.enumerate() {
            let record = record?;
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
                    None => {
                        format!("Record {number} has a {ID_HEADER}, so it needs a key or must be sent to partition 0")
                    }
                };
                return Err(BatchRejection::new(ErrorCode::INVALID_RECORD, message));
            }
        }
        Ok((matching != allowed).then_some(matching))
    }
}
