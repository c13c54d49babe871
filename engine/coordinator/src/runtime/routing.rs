//! Maps a coordinator key, such as a group id, to its partition of an internal topic and the owning shard.

use corelog_base::types::ShardId;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_partition::transactions::partition_of;
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;

/// The reason why this shard cannot serve a group or a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocateError {
    /// Another shard of this node coordinates it.
    OtherShard(ShardId),
    /// The request fails with this error.
    Rejected(ErrorCode),
}

/// The location of a key's coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// On this shard, with the partition index.
    Local(i32),
    /// On another shard of this node.
    OtherShard(ShardId),
    /// Not on this node. The client must rediscover the coordinator.
    Unavailable(ErrorCode),
}

/// Locates the coordinator of `key`, which is the leader of the key's partition of `topic`.
pub(crate) fn route(cx: &Context<'_>, topic: &str, key: &str) -> Route {
    let unavailable = Route::Unavailable(ErrorCode::NOT_COORDINATOR);
    let Some(topic) = cx.metadata.image().topic_by_name(topic) else { return unavailable };
    let Ok(count) = i32::try_from(topic.partitions().len()) else { return unavailable };
    let index = partition_of(key, count);

    let node = BrokerId(cx.config.node_id);
    let Some(assignment) = topic.partition(PartitionIndex(index)) else { return unavailable };
    if assignment.leader != Some(node) {
        return unavailable;
    }

    let owner = cx.topology.owner(node, topic.id(), assignment);
    if owner == cx.topology.shard_id { Route::Local(index) } else { Route::OtherShard(owner) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitioning_matches_kafka() {
        for (text, hash) in [
            ("", 0_i32),
            ("a", 97),
            ("group", 98_629_247),
            ("my-group", -1_906_497_762),
            ("console-consumer-12345", 158_455_506),
            // The well-known string whose hash has no absolute value.
            ("polygenelubricants", i32::MIN),
            // Two units of a surrogate pair: 0xd83d and 0xde00.
            ("\u{1f600}", 0xd83d * 31 + 0xde00),
            ("é", 233),
        ] {
            assert_eq!(partition_of(text, i32::MAX), hash.checked_abs().unwrap_or(0), "{text}");
        }
        assert_eq!(partition_of("polygenelubricants", 50), 0);
        assert_eq!(partition_of("group", 50), 47);
        assert_eq!(partition_of("my-group", 50), 12);
        assert_eq!(partition_of("", 50), 0);
        assert_eq!(partition_of("a", 1), 0);
    }
}
