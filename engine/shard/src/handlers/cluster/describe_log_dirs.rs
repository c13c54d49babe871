//! DescribeLogDirs handler.
//!
//! As in Kafka, it lists the local leaders and followers. A partition's size is the sum of its segment sizes, including
//! batches not yet written back. A replica that is being moved is also listed in its target, as a future replica. Only
//! that entry has an offset lag. A volume on which only the reserve is left has no usable bytes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use corelog_partition::Volume;
use corelog_wire::api::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult,
    DescribeLogDirsTopic, VOLUME_BYTES_UNKNOWN,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::PerShard;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// Partition descriptions by log directory number and topic name.
pub(crate) type PartitionsByTopic = BTreeMap<(u8, String), Vec<DescribeLogDirsPartition>>;

deny_with!(DescribeLogDirsResponse);

/// Describes the local partitions and gathers the rest from the other shards.
pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeLogDirsRequest<'_> = request_cx.decode()?;
    let entries = request.topics.iter().flatten().map(|topic| 1 + topic.partitions.len()).sum();
    request_cx.check_entries(entries)?;

    let to = request_cx.to;
    let weight = request_cx.body.remaining() * 2;
    let shards = PerShard::new(cx, request_cx.is_subrequest, describe_local(cx, &request));
    Ok(shards.respond_when_done(cx, weight, move |cx, shards| respond(cx, to, shards)))
}

fn describe_local(cx: &Context<'_>, request: &DescribeLogDirsRequest<'_>) -> PartitionsByTopic {
    let mut requested: BTreeMap<&str, BTreeSet<i32>> = BTreeMap::new();
    for topic in request.topics.into_iter().flatten() {
        requested.entry(topic.topic).or_default().extend(topic.partitions);
    }

    let is_requested = |topic: &str, index: i32| {
        request.topics.is_none() || requested.get(topic).is_some_and(|indexes| indexes.contains(&index))
    };
    let mut found = PartitionsByTopic::new();
    for future in cx.partitions.future_replicas() {
        let partition = cx.partitions.replica(future.id);
        if is_requested(partition.topic(), partition.index()) {
            found.entry((future.log_dir, partition.topic().into())).or_default().push(DescribeLogDirsPartition {
                partition_index: partition.index(),
                partition_size: bytes(future.size_bytes),
                offset_lag: future.offset_lag,
                is_future_key: true,
            });
        }
    }

    let online = cx.partitions.iter().filter(|partition| !partition.is_in_offline_dir());
    for partition in online.filter(|partition| is_requested(partition.topic(), partition.index())) {
        found.entry((partition.log_dir(), partition.topic().into())).or_default().push(DescribeLogDirsPartition {
            partition_index: partition.index(),
            partition_size: bytes(partition.size_bytes()),
            offset_lag: 0,
            is_future_key: false,
        });
    }
    found
}

fn respond(cx: &Context<'_>, to: ReplyTo, shards: Vec<PartitionsByTopic>) -> HandlerResult {
    let mut found = PartitionsByTopic::new();
    for (topic, partitions) in shards.into_iter().flatten() {
        found.entry(topic).or_default().extend(partitions);
    }
    for partitions in found.values_mut() {
        partitions.sort_unstable_by_key(|partition| partition.partition_index);
    }

    let mut topics = vec![Vec::new(); cx.config.log_dirs.count().into()];
    for ((log_dir, name), partitions) in &found {
        topics[usize::from(*log_dir)].push(DescribeLogDirsTopic { name, partitions: partitions.into() });
    }

    let usable_bytes = |volume: Volume| if cx.partitions.is_full(volume) { 0 } else { bytes(volume.free_bytes) };
    let describe = |(number, log_dir): (usize, _)| {
        let is_offline = cx.config.log_dirs.offline.contains(number as u8);
        let volume = if is_offline { None } else { cx.partitions.volume(number, topics.len()) };
        DescribeLogDirsResult {
            error_code: if is_offline { ErrorCode::KAFKA_STORAGE_ERROR } else { ErrorCode::NONE },
            log_dir,
            topics: (&topics[number]).into(),
            total_bytes: volume.map_or(VOLUME_BYTES_UNKNOWN, |Volume { total_bytes, .. }| bytes(total_bytes)),
            usable_bytes: volume.map_or(VOLUME_BYTES_UNKNOWN, usable_bytes),
            is_cordoned: cx.config.log_dirs.is_cordoned(log_dir),
        }
    };
    let results: Vec<_> = cx.config.log_dirs.paths().enumerate().map(describe).collect();
    to.respond(&DescribeLogDirsResponse { results: (&results).into(), ..DescribeLogDirsResponse::default() })
}

fn bytes(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
