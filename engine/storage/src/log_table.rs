//! The table of a shard's partition logs.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

use corelog_base::types::IdMap;
use corelog_wire::ids::TopicId;

use crate::PartitionId;
use crate::checkpoint::PartitionCheckpoint;
use crate::handover::Released;
use crate::log::partition_log::PartitionLog;

/// Partition logs by id. Ids are never reused; indexing with that of a removed partition panics.
#[derive(Default)]
pub(crate) struct LogTable {
    by_id: Vec<Option<Box<PartitionLog>>>,
    by_key: IdMap<(TopicId, i32), PartitionId>,
    pub(crate) released: Released,
    /// Set when records are deleted, until write-back has noted that the journal may still have them.
    pub(crate) has_deleted_records: bool,
}

impl LogTable {
    /// Returns the number of ids assigned so far, including those of removed partitions.
    pub(crate) fn id_count(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn insert(&mut self, log: PartitionLog) {
        assert!(log.id().0 as usize == self.by_id.len(), "ids are assigned in order");
        let previous = self.by_key.insert((log.topic_id(), log.index()), log.id());
        assert!(previous.is_none(), "a partition is created once");
        self.by_id.push(Some(Box::new(log)));
    }

    pub(crate) fn remove(&mut self, id: PartitionId) -> Option<Box<PartitionLog>> {
        let log = self.by_id[id.0 as usize].take()?;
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
        self.by_id.get(id.0 as usize)?.as_deref()
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: PartitionId) -> Option<&mut PartitionLog> {
        self.by_id.get_mut(id.0 as usize)?.as_deref_mut()
    }

    #[inline]
    pub(crate) fn iter(&self) -> impl Iterator<Item = &PartitionLog> {
        self.by_id.iter().filter_map(Option::as_deref)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PartitionLog> {
        self.by_id.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// Captures the partitions for a checkpoint.
    pub(crate) fn capture(&self) -> Vec<PartitionCheckpoint> {
        let released = self.released.states();
        let logs = self.iter().filter(|log| !released.contains_key(&(log.topic_id(), log.index())));
        logs.filter_map(PartitionCheckpoint::of).chain(released.values().cloned()).collect()
    }

    /// Returns the partitions among `count` ids starting at `from`, and the start of the next page if there is one.
    pub(crate) fn page(&self, from: usize, count: usize) -> (impl Iterator<Item = &PartitionLog>, Option<usize>) {
        let end = from.saturating_add(count).min(self.by_id.len());
        let page = self.by_id.get(from..end).unwrap_or_default().iter().filter_map(Option::as_deref);
        (page, (end < self.by_id.len()).then_some(end))
    }

    /// Like [`Self::page`], with mutable references.
    pub(crate) fn page_mut(
        &mut self,
        from: usize,
        count: usize,
    ) -> (impl Iterator<Item = &mut PartitionLog>, Option<usize>) {
        let end = from.saturating_add(count).min(self.by_id.len());
        let next = (end < self.by_id.len()).then_some(end);
        let page = self.by_id.get_mut(from..end).unwrap_or_default().iter_mut().filter_map(Option::as_deref_mut);
        (page, next)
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
