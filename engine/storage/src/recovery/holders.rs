//! Decides which shard recovers a partition that has [moved](crate::handover), or was moving.
//!
//! The shard that has released a log keeps an outdated state of it until its next checkpoint. The metadata may also name an
//! owner that has yet to take over the log. So the *holder* is the shard whose state has the highest identity.

use alloc::collections::BTreeMap;

use corelog_base::types::{ShardId, ShardTopology};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_wire::ids::TopicId;

use super::replay::Replay;

/// Leaves the state of each partition to at most one of `shards`, which are those of `shard_count` that are readable.
pub(super) fn resolve(
    shards: &mut [(ShardTopology, &mut Replay)],
    shard_count: u32,
    image: &MetadataImage,
    node: BrokerId,
) {
    if shard_count == 1 {
        return;
    }
    let topology = ShardTopology { shard_count, ..ShardTopology::SINGLE };
    let is_complete = shards.len() == shard_count as usize;

    // A moved partition without any state may still have one in an unreadable shard.
    let mut newest: BTreeMap<(TopicId, i32), Option<(u64, ShardId)>> = BTreeMap::new();
    for topic in image.topics() {
        let moved = topic.partitions().iter().filter(|partition| partition.shard_assignment(node).is_some());
        newest.extend(moved.map(|partition| ((topic.id(), partition.index.0), None)));
    }
    for (topology, replay) in shards.iter() {
        for (key, identity) in replay.identities() {
            let known = newest.entry(key).or_default();
            *known = (*known).max(Some((identity, topology.shard_id)));
        }
    }

    for (key, newest) in newest {
        let Some(partition) = image.partition(key.0, PartitionIndex(key.1)) else { continue };
        let owner = topology.owner(node, key.0, partition);
        let chosen = partition.shard_assignment(node);

        let has_arrived = |since| newest.is_some_and(|(identity, shard)| shard == owner && identity >= since);
        let is_undecided = !is_complete && chosen.is_some_and(|chosen| !has_arrived(chosen.since));

        // A later holder may have dropped the replica, and removed the files that this state needs.
        let is_obsolete =
            chosen.is_some() && newest.is_some_and(|(identity, _)| !partition.has_replica(node, identity));

        let holder = if is_undecided || is_obsolete { None } else { newest.map(|(_, shard)| shard) };
        if chosen.is_none() && holder == Some(owner) && newest.is_some_and(|(identity, _)| identity == 0) {
            // No other shard has ever had it.
            continue;
        }

        for (topology, replay) in shards.iter_mut() {
            if holder == Some(topology.shard_id) {
                continue;
            }
            replay.forget(key);

            if topology.shard_id != owner {
                continue;
            }
            if is_undecided {
                replay.undecided.insert(key);
            } else if is_obsolete {
                replay.discard_files(key);
            } else if holder.is_some() {
                replay.awaited.insert(key);
            }
        }
    }
}
