//! Searches by time: in memory where the records are there, otherwise on the disk.
//!
//! Invariant: of batches in memory a turn unfolds as many for a time as [`SEARCHED_BYTES_PER_TURN`] allows; other searches wait for
//! the next one.

use crate::ids::Ids;
use crate::io::Action;
use crate::storage::log::partition_log::Partition;
use crate::storage::read::timestamps::{find_in_tail, hidden_segment, largest_timestamp};
use crate::storage::read::{Purpose, Reads};
use crate::storage::store::{Lookup, TimestampTarget};
use crate::storage::{PartitionId, Progress, ReadId};
use alloc::vec::Vec;
use corelog_wire::error_code::ErrorCode;

/// Bytes of batches in which a turn searches; nobody knows how far a compressed one unfolds, so it counts for all of them.
pub(in crate::storage) const SEARCHED_BYTES_PER_TURN: usize = 64 << 10;

impl Reads {
    /// Finds a record by timestamp, in memory if it is there.
    pub(in crate::storage) fn lookup(
        &mut self,
        partition: &Partition,
        target: TimestampTarget,
        block: usize,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) -> Lookup {
        let id = self.new_id();
        if !self.lookups.is_empty() || self.searched_bytes >= SEARCHED_BYTES_PER_TURN {
            self.lookups.push_back((id, partition.id, target));
            return Lookup::Pending(id);
        }
        self.lookup_as(id, partition, target, block, ids, actions)
    }

    /// The partition of the first search that waits, if this turn still has time for it.
    pub(in crate::storage) fn next_lookup(&self) -> Option<PartitionId> {
        let (_, partition, _) = self.lookups.front()?;
        (self.searched_bytes < SEARCHED_BYTES_PER_TURN).then_some(*partition)
    }

    /// Goes on with the first search that waits.
    pub(in crate::storage) fn go_on_with_lookup(
        &mut self,
        partition: &Partition,
        block: usize,
        ids: &mut Ids,
        progress: &mut Progress,
        actions: &mut Vec<Action>,
    ) {
        let Some((id, _, target)) = self.lookups.pop_front() else { return };
        let found = match self.lookup_as(id, partition, target, block, ids, actions) {
            Lookup::Done(found) => Ok(found),
            Lookup::Failed(error) => Err(error),
            Lookup::Pending(_) => return,
        };
        progress.lookups.push((id, found));
    }

    /// A turn is over.
    pub(in crate::storage) fn end_lookups(&mut self) {
        self.searched_bytes = 0;
    }

    /// Whether another turn is wanted for searches.
    pub(in crate::storage) fn has_lookups(&self) -> bool {
        !self.lookups.is_empty()
    }

    /// A partition is gone: who searches in it is told so.
    pub(super) fn forget_lookups(&mut self, partition: PartitionId, progress: &mut Progress) {
        self.lookups.retain(|(id, of, _)| {
            if *of == partition {
                progress.lookups.push((*id, Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)));
            }
            *of != partition
        });
    }

    fn lookup_as(
        &mut self,
        id: ReadId,
        partition: &Partition,
        target: TimestampTarget,
        block: usize,
        ids: &mut Ids,
        actions: &mut Vec<Action>,
    ) -> Lookup {
        let (purpose, segment) = match target {
            TimestampTarget::Max => {
                let known = largest_timestamp(partition, &mut self.searched_bytes);
                let Some(segment) = hidden_segment(partition, known) else { return Lookup::Done(known) };
                (Purpose::Latest { from: partition.log_start, best: None }, segment)
            }
            TimestampTarget::At(at_ms) => {
                let candidate = partition
                    .segments
                    .iter()
                    .find(|s| s.len > 0 && s.max_timestamp_ms >= at_ms && s.next_offset > partition.log_start);
                let Some(segment) = candidate else { return Lookup::Done(None) };
                let begin = segment.base_offset.max(partition.log_start);
                if partition.tail.first_offset().is_some_and(|first| first <= begin) {
                    return match find_in_tail(partition, at_ms, &mut self.searched_bytes) {
                        Ok(found) => Lookup::Done(found),
                        Err(_) => Lookup::Failed(ErrorCode::CORRUPT_MESSAGE),
                    };
                }
                (Purpose::Time { at_ms }, segment.base_offset)
            }
        };
        let mut job = Self::new_job(id, partition, purpose, segment, false);
        self.set_first_stage(partition, &mut job, block);
        self.submit(partition, job, block, ids, actions);
        Lookup::Pending(id)
    }
}
