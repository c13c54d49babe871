//! Reports refused batches to their partition, which keeps the batches pipelined after them in order.

use alloc::vec::Vec;

use corelog_base::types::{ShardId, ShardTopology};
use corelog_metadata::TopicImage;
use corelog_partition::RefusedTopic;
use corelog_wire::api::produce::TopicProduceData;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;

use super::PartitionResult;
use crate::context::Context;

/// Records a failed append if an idempotent producer will retry it. `known` is the topic, if the metadata has it.
///
/// Returns true if the partition is unknown. The metadata may arrive before the producer's next batch, so the request
/// must also reach the partition's future owner, which is one of the [`other_shards`] or this one.
#[cold]
pub(super) fn record(
    cx: &mut Context<'_>,
    known: Option<&TopicImage>,
    requested: &TopicProduceData<'_>,
    records: Option<&[u8]>,
    result: &PartitionResult,
) -> bool {
    let is_unknown = matches!(result.error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID);
    if !result.error.is_retriable() || result.follows_refusal || !(result.is_local || is_unknown) {
        return false;
    }
    let Some(Ok((batch, _))) = records.map(RecordBatch::split_from) else { return false };

    let topic = match known {
        Some(topic) => RefusedTopic::Id(topic.id()),
        None if requested.topic_id == TopicId::ZERO => RefusedTopic::named(requested.name),
        None => RefusedTopic::Id(requested.topic_id),
    };
    cx.partitions.record_refusal(cx.now, topic, result.index, &batch, result.error);
    is_unknown && batch.producer_id() >= 0
}

/// Returns all shards of the node but this one.
pub(super) fn other_shards(cx: &Context<'_>) -> Vec<ShardId> {
    let all = ShardTopology::all(cx.topology.shard_count).map(|topology| topology.shard_id);
    all.filter(|shard| *shard != cx.topology.shard_id).collect()
}
