//! The table of a shard's partition logs.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

use corelog_base::types::IdMap;
use corelog_wire::ids::TopicId;

use crate::checkpoint::PartitionCheckpoint;
use crate::handover::Released;
use crate::log::partition_log::PartitionLog;
use crate::{PartitionId, PartitionMap};

/// Partition logs by id. Ids are never reused; indexing with that of a removed partition panics.
#[derive(Default)]
pub(crate) struct LogTable {
    by_id: PartitionMap<PartitionLog>,
    id_count: usize,
    by_key: IdMap<(TopicId, i32), PartitionId>,
    pub(crate) released: Released,
    /// Set when records are deleted, until write-back has noted that the journal may still have them.
    pub(crate) has_deleted_records: bool,
}

impl LogTable {
    /// Returns the number of ids assigned so far, including those of removed partitions.
    pub(crate) fn id_count(&self) -> usize {
        self.id_count
    }

    pub(crate) fn insert(&mut self, log: PartitionLog) {
        assert!(log.id().0 as usize == self.id_count, "ids are assigned in order");
        let previous = self.by_key.insert((log.topic_id(), log.index()), log.id());
        assert!(previous.is_none(), "a partition is created once");
        self.by_id.insert(log.id(), log);
        self.id_count += 1;
    }

    pub(crate) fn remove(&mut self, id: PartitionId) -> Option<Box<PartitionLog>> {
        let log = self.by_id.remove(id)?;
        self.by_key.remove(&(log.topic_id(), log.index()));
        self.has_deleted_records = true;
        Some(log)
    }

    #[inline]
    pub(crate) fn find(&self, topic: TopicId, index: i32) -> Option<PartitionId> {
        self.by_key.get(&(topic, index)).copied()
    }

    #[inline]
    pub(crate) fn get(&self, id: PartitionId) -> Option<&PartitionLog> {
        self.by_id.get(id)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: PartitionId) -> Option<&mut PartitionLog> {
        self.by_id.get_mut(id)
    }

    #[inline]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &PartitionLog> {
        self.by_id.values_from(PartitionId(0))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PartitionLog> {
        self.by_id.values_from_mut(PartitionId(0))
    }

    /// Captures the partitions for a checkpoint.
    pub(crate) fn capture(&self) -> Vec<PartitionCheckpoint> {
        let released = self.released.states();
        let logs = self.iter().filter(|log| !released.contains_key(&(log.topic_id(), log.index())));
        logs.filter_map(PartitionCheckpoint::of).chain(released.values().cloned()).collect()
    }

    /// Returns up to `count` partitions from the id `from` on, and the start of the next page if there is one.
    pub(crate) fn page(&self, from: usize, count: usize) -> (impl Iterator<Item = &PartitionLog>, Option<usize>) {
        let logs = || self.by_id.values_from(PartitionId(from as u32));
        (logs().take(count), logs().nth(count).map(|log| log.id().0 as usize))
    }

    /// Like [`Self::page`], with mutable references.
    pub(crate) fn page_mut(
        &mut self,
        from: usize,
        count: usize,
    ) -> (impl Iterator<Item = &mut PartitionLog>, Option<usize>) {
        let next = self.page(from, count).1;
        (self.by_id.values_from_mut(PartitionId(from as u32)).take(count), next)
    }
}

impl Index<PartitionId> for LogTable {
    type Output = PartitionLog;

    #[inline]
    fn index(&self, id: PartitionId) -> &PartitionLog {
        self.get(id).expect("the partition exists")
    }
}

impl IndexMut<PartitionId> for LogTable {
    #[inline]
    fn index_mut(&mut self, id: PartitionId) -> &mut PartitionLog {
        self.get_mut(id).expect("the partition exists")
    }
}
