//! The per-partition results of an AddPartitionsToTxn response.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult,
};
use corelog_wire::error_code::ErrorCode;

use crate::handlers::{HandlerResult, ReplyTo};

/// Topic names with their partitions.
pub(super) type Topics = Vec<(String, Vec<i32>)>;

/// Builds a response of version 3 or earlier.
pub(super) fn respond(to: &ReplyTo, topics: &Topics, code: impl FnMut(&str, i32) -> ErrorCode) -> HandlerResult {
    let partitions = partition_results(topics, code);
    let results = topic_results(topics, &partitions);
    to.respond(&AddPartitionsToTxnResponse { results_by_topic_v3_and_below: (&results).into(), ..Default::default() })
}

/// Returns the rows of each topic. `code` is called for every partition, in order.
pub(super) fn partition_results(
    topics: &Topics,
    mut code: impl FnMut(&str, i32) -> ErrorCode,
) -> Vec<Vec<AddPartitionsToTxnPartitionResult>> {
    let mut result = |name: &str, partition_index| AddPartitionsToTxnPartitionResult {
        partition_index,
        partition_error_code: code(name, partition_index),
    };
    topics.iter().map(|(name, indexes)| indexes.iter().map(|index| result(name, *index)).collect()).collect()
}

/// Pairs the topics with their [`partition_results`].
pub(super) fn topic_results<'a>(
    topics: &'a Topics,
    partitions: &'a [Vec<AddPartitionsToTxnPartitionResult>],
) -> Vec<AddPartitionsToTxnTopicResult<'a>> {
    let named = topics.iter().zip(partitions);
    named
        .map(|((name, _), results)| AddPartitionsToTxnTopicResult { name, results_by_partition: results.into() })
        .collect()
}
