//! A map keyed by partition id.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::PartitionId;

const IDS_PER_CHUNK: usize = 256;

/// Values by [`PartitionId`], with lookups in constant time and iteration in the order of the ids.
///
/// Ids are never reused, so one array would keep a slot for every partition that ever existed. The slots are therefore
/// grouped in chunks, and a chunk is freed with its last value.
#[derive(Debug)]
pub struct PartitionMap<T> {
    chunks: Vec<Vec<Option<Box<T>>>>,
}

impl<T> Default for PartitionMap<T> {
    fn default() -> Self {
        Self { chunks: Vec::new() }
    }
}

impl<T> PartitionMap<T> {
    /// Returns the value of a partition.
    #[inline]
    pub fn get(&self, id: PartitionId) -> Option<&T> {
        let (chunk, slot) = locate(id);
        self.chunks.get(chunk)?.get(slot)?.as_deref()
    }

    /// Like [`Self::get`], for modification.
    #[inline]
    pub fn get_mut(&mut self, id: PartitionId) -> Option<&mut T> {
        let (chunk, slot) = locate(id);
        self.chunks.get_mut(chunk)?.get_mut(slot)?.as_deref_mut()
    }

    /// Adds a value. Panics if the partition has one.
    pub fn insert(&mut self, id: PartitionId, value: T) {
        let (chunk, slot) = locate(id);
        if chunk >= self.chunks.len() {
            self.chunks.resize_with(chunk + 1, Vec::new);
        }
        let slots = &mut self.chunks[chunk];
        if slot >= slots.len() {
            slots.resize_with(slot + 1, || None);
        }

        let previous = slots[slot].replace(Box::new(value));
        assert!(previous.is_none(), "a partition is inserted once");
    }

    /// Removes and returns the value of a partition.
    pub fn remove(&mut self, id: PartitionId) -> Option<Box<T>> {
        let (chunk, slot) = locate(id);
        let slots = self.chunks.get_mut(chunk)?;
        let value = slots.get_mut(slot)?.take()?;
        if slots.iter().all(Option::is_none) {
            *slots = Vec::new();
        }
        Some(value)
    }

    /// Iterates over all ids that have a value.
    pub fn ids(&self) -> impl Iterator<Item = PartitionId> {
        self.chunks.iter().enumerate().flat_map(|(chunk, slots)| {
            let used = slots.iter().enumerate().filter(|(_, value)| value.is_some());
            used.map(move |(slot, _)| PartitionId((chunk * IDS_PER_CHUNK + slot) as u32))
        })
    }

    /// Iterates over the values of the ids from `first` on.
    #[inline]
    pub fn values_from(&self, first: PartitionId) -> impl Iterator<Item = &T> {
        let (chunk, slot) = locate(first);
        let mut chunks = self.chunks.iter().skip(chunk);
        let head = chunks.next().and_then(|slots| slots.get(slot..)).unwrap_or_default();
        head.iter().chain(chunks.flatten()).filter_map(Option::as_deref)
    }

    /// Like [`Self::values_from`], for modification.
    pub fn values_from_mut(&mut self, first: PartitionId) -> impl Iterator<Item = &mut T> {
        let (chunk, slot) = locate(first);
        let mut chunks = self.chunks.iter_mut().skip(chunk);
        let head = chunks.next().and_then(|slots| slots.get_mut(slot..)).unwrap_or_default();
        head.iter_mut().chain(chunks.flatten()).filter_map(Option::as_deref_mut)
    }
}

/// Returns the chunk of an id and its slot there.
#[inline]
fn locate(id: PartitionId) -> (usize, usize) {
    (id.0 as usize / IDS_PER_CHUNK, id.0 as usize % IDS_PER_CHUNK)
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn removed_partitions_leave_no_slots_behind() {
        let mut map = PartitionMap::default();
        map.insert(PartitionId(0), 0);

        for id in 1..10_000 {
            map.insert(PartitionId(id), id);
            map.remove(PartitionId(id));
        }

        assert_eq!(map.chunks.iter().map(Vec::capacity).sum::<usize>(), IDS_PER_CHUNK);
    }

    proptest! {
        #[test]
        fn behaves_like_an_ordered_map(toggled in prop::collection::vec(0..40u32, 0..60), first in 0..2_600u32) {
            let mut map = PartitionMap::default();
            let mut model = BTreeMap::new();

            // Four ids to a chunk, so that chunks are emptied and filled again.
            for id in toggled.into_iter().map(|n| PartitionId(n * 64)) {
                let removed = model.remove(&id);
                prop_assert_eq!(map.get(id).copied(), removed);
                prop_assert_eq!(map.remove(id).map(|value| *value), removed);
                if removed.is_none() {
                    map.insert(id, id.0);
                    model.insert(id, id.0);
                }
            }

            let first = PartitionId(first);
            let expected = || model.range(first..).map(|(_, value)| value);
            prop_assert!(map.ids().eq(model.keys().copied()));
            prop_assert!(map.values_from(first).eq(expected()));
            prop_assert!(map.values_from_mut(first).map(|value| &*value).eq(expected()));
        }
    }
}
