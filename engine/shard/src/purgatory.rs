//! The purgatory: delayed operations, indexed by the deadlines and events that they wait for.
//!
//! Invariants:
//! - An operation is removed exactly once. Its deadline and watches are removed with it; its other registrations are
//!   discarded when they fire.
//! - Each event finds its waiters through an index. Only [`Purgatory::insert_short_lived`] causes a scan, once per timeout.
//! - [`Purgatory::bytes`] is the sum of the weights of all operations. The server keeps it bounded.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, IdMap, Instant, RequestId};
use corelog_metadata::quorum::ProposalId;
use corelog_partition::{AckPoint, PartitionId, ReadId};
use slab::Slab;

/// The delayed operations of a shard, of type `T`.
#[derive(Debug)]
pub(crate) struct Purgatory<T> {
    /// Keys into `entries`. Operations are too large to store in tree nodes.
    by_id: IdMap<RequestId, usize>,
    entries: Slab<Entry<T>>,
    deadlines: Deadlines,
    /// Waiters for journal progress in append order: index 1 if they need a sync, 0 otherwise. Each queue is nearly
    /// sorted, so only its head is checked.
    acks: [VecDeque<(AckPoint, RequestId)>; 2],
    /// Waiters for new records, with the partition's index in the request.
    watches: BTreeMap<(PartitionId, RequestId), usize>,
    reads: IdMap<ReadId, ReadWaiter>,
    proposals: BTreeMap<ProposalId, Vec<RequestId>>,
    bytes: usize,
}

/// An operation that waits for a disk read or timestamp lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadWaiter {
    pub(crate) id: RequestId,
    /// Index of the partition in the request.
    pub(crate) index: usize,
    /// Memory reserved for the read.
    pub(crate) bytes: usize,
}

/// The deadlines of all operations. Those of short-lived operations are indexed only once one of them may have passed.
#[derive(Debug, Default)]
struct Deadlines {
    indexed: BTreeSet<(Instant, RequestId)>,
    /// The number of deadlines that are stored only in their entries.
    unindexed: usize,
    /// A lower bound of those, if there are any.
    unindexed_from: Option<Instant>,
}

#[derive(Debug)]
struct Entry<T> {
    operation: T,
    /// The bytes that are kept for as long as the operation waits.
    weight: usize,
    deadline: Option<Instant>,
    /// Whether `deadline` is missing from the index.
    is_unindexed: bool,
    watched: Vec<PartitionId>,
}

impl<T> Default for Purgatory<T> {
    fn default() -> Self {
        Self {
            by_id: IdMap::default(),
            entries: Slab::new(),
            deadlines: Deadlines::default(),
            acks: [const { VecDeque::new() }; 2],
            watches: BTreeMap::new(),
            reads: IdMap::default(),
            proposals: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl<T> Purgatory<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the total weight.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Iterates over the operations with their weights, in no particular order.
    pub(crate) fn weights(&self) -> impl Iterator<Item = (RequestId, usize)> {
        self.by_id.iter().map(|(id, key)| (*id, self.entries[*key].weight))
    }

    /// Adds to the weight of an operation, if it exists.
    pub(crate) fn add_weight(&mut self, id: RequestId, bytes: usize) {
        if let Some(entry) = self.entry(id) {
            entry.weight += bytes;
            self.bytes += bytes;
        }
    }

    /// Adds an operation that holds `weight` bytes, with an optional monotonic deadline.
    pub(crate) fn insert(&mut self, id: RequestId, operation: T, weight: usize, deadline: Option<Instant>) {
        if let Some(deadline) = deadline {
            self.deadlines.indexed.insert((deadline, id));
        }
        self.insert_entry(id, Entry { operation, weight, deadline, is_unindexed: false, watched: Vec::new() });
    }

    /// Like [`Self::insert`], but cheaper for an operation that usually ends long before its deadline. The deadline must be
    /// distant, because all operations are scanned when the earliest such deadline passes.
    #[inline]
    pub(crate) fn insert_short_lived(&mut self, id: RequestId, operation: T, weight: usize, deadline: Instant) {
        self.deadlines.unindexed += 1;
        self.deadlines.unindexed_from = Some(self.deadlines.unindexed_from.map_or(deadline, |from| from.min(deadline)));
        self.insert_entry(
            id,
            Entry { operation, weight, deadline: Some(deadline), is_unindexed: true, watched: Vec::new() },
        );
    }

    #[inline]
    fn insert_entry(&mut self, id: RequestId, entry: Entry<T>) {
        self.bytes += entry.weight;
        let key = self.entries.insert(entry);
        let before = self.by_id.insert(id, key);
        assert!(before.is_none(), "operation inserted twice");
    }

    pub(crate) fn get_mut(&mut self, id: RequestId) -> Option<&mut T> {
        Some(&mut self.entry(id)?.operation)
    }

    /// Removes an operation with its deadline and watches.
    pub(crate) fn take(&mut self, id: RequestId) -> Option<T> {
        let key = self.by_id.remove(&id)?;
        let entry = &mut self.entries[key];
        self.bytes -= entry.weight;
        Self::unregister(&mut self.deadlines, &mut self.watches, id, entry);
        Some(self.entries.remove(key).operation)
    }

    /// Registers an operation to be woken when the journal reaches `ack`.
    pub(crate) fn wait_for_ack(&mut self, id: RequestId, ack: AckPoint) {
        self.acks[usize::from(ack.durable > 0)].push_back((ack, id));
    }

    /// Returns the next waiter whose ack point is reached. Its operation may already have been removed.
    pub(crate) fn next_acknowledged(&mut self, reached: impl Fn(AckPoint) -> bool) -> Option<RequestId> {
        for queue in &mut self.acks {
            if let Some((_, id)) = queue.pop_front_if(|(ack, _)| reached(*ack)) {
                return Some(id);
            }
        }
        None
    }

    /// Registers entry `index` of a request for new records. If a partition is repeated, the last entry wins.
    pub(crate) fn watch(&mut self, id: RequestId, partition: PartitionId, index: usize) {
        if self.watches.insert((partition, id), index).is_none() {
            self.entry(id).expect("operation is in the purgatory").watched.push(partition);
        }
    }

    /// Removes an operation's deadline and watches but keeps the operation.
    pub(crate) fn unwatch(&mut self, id: RequestId) {
        if let Some(key) = self.by_id.get(&id) {
            Self::unregister(&mut self.deadlines, &mut self.watches, id, &mut self.entries[*key]);
        }
    }

    /// Sets the deadline of an operation that has none.
    pub(crate) fn set_deadline(&mut self, id: RequestId, deadline: Instant) {
        let entry = self.entry(id).expect("operation is in the purgatory");
        assert!(entry.deadline.is_none(), "operation already has a deadline");
        entry.deadline = Some(deadline);
        self.deadlines.indexed.insert((deadline, id));
    }

    /// Returns the operations that watch a partition, each with its entry index.
    pub(crate) fn watchers(&self, partition: PartitionId) -> impl Iterator<Item = (RequestId, usize)> {
        let first = RequestId { connection: ConnectionId(0), number: 0 };
        let last = RequestId { connection: ConnectionId(u64::MAX), number: u64::MAX };
        self.watches.range((partition, first)..=(partition, last)).map(|((_, id), index)| (*id, *index))
    }

    /// Registers an operation for the result of a read or lookup.
    pub(crate) fn wait_for_read(&mut self, read: ReadId, awaited: ReadWaiter) {
        self.reads.insert(read, awaited);
    }

    /// Removes the waiter for a finished read or lookup. Its operation may already have been removed.
    pub(crate) fn take_read_waiter(&mut self, read: ReadId) -> Option<ReadWaiter> {
        self.reads.remove(&read)
    }

    /// Registers an operation for the result of a metadata proposal.
    pub(crate) fn wait_for_proposal(&mut self, id: RequestId, proposal: ProposalId) {
        self.proposals.entry(proposal).or_default().push(id);
    }

    /// Whether any registered metadata proposal is undecided.
    pub(crate) fn awaits_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// Removes the waiters for a decided proposal. Their operations may already have been removed.
    pub(crate) fn take_proposal_waiters(&mut self, proposal: ProposalId) -> Vec<RequestId> {
        self.proposals.remove(&proposal).unwrap_or_default()
    }

    /// Clears the next expired deadline and returns its operation, which stays in the purgatory.
    pub(crate) fn next_expired(&mut self, now: Instant) -> Option<RequestId> {
        if self.deadlines.unindexed_from.is_some_and(|from| from <= now) {
            self.index_deadlines();
        }

        let &(deadline, id) = self.deadlines.indexed.first()?;
        if deadline > now {
            return None;
        }
        self.deadlines.indexed.pop_first();
        self.entry(id).expect("deadlines are removed with their operation").deadline = None;
        Some(id)
    }

    /// Adds the deadlines of the short-lived operations to the index.
    #[cold]
    fn index_deadlines(&mut self) {
        for (id, key) in &self.by_id {
            let entry = &mut self.entries[*key];
            if core::mem::take(&mut entry.is_unindexed) {
                self.deadlines.indexed.extend(entry.deadline.map(|deadline| (deadline, *id)));
            }
        }
        self.deadlines.unindexed = 0;
        self.deadlines.unindexed_from = None;
    }

    /// Returns a lower bound of the deadlines.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let indexed = self.deadlines.indexed.first().map(|(deadline, _)| *deadline);
        indexed.into_iter().chain(self.deadlines.unindexed_from).min()
    }

    /// Returns the ids of all operations in ascending order.
    pub(crate) fn ids(&self) -> Vec<RequestId> {
        let mut ids: Vec<_> = self.by_id.keys().copied().collect();
        ids.sort_unstable();
        ids
    }

    fn entry(&mut self, id: RequestId) -> Option<&mut Entry<T>> {
        self.entries.get_mut(*self.by_id.get(&id)?)
    }

    /// Removes the deadline and the watches of an entry.
    fn unregister(
        deadlines: &mut Deadlines,
        watches: &mut BTreeMap<(PartitionId, RequestId), usize>,
        id: RequestId,
        entry: &mut Entry<T>,
    ) {
        let deadline = entry.deadline.take();
        if core::mem::take(&mut entry.is_unindexed) {
            deadlines.unindexed -= 1;
            if deadlines.unindexed == 0 {
                deadlines.unindexed_from = None;
            }
        } else if let Some(deadline) = deadline {
            deadlines.indexed.remove(&(deadline, id));
        }

        for partition in core::mem::take(&mut entry.watched) {
            watches.remove(&(partition, id));
        }
    }

    /// Returns the numbers of operations, of deadlines and watches, and of other registrations.
    #[cfg(test)]
    pub(crate) fn size(&self) -> (usize, usize, usize) {
        let acks = self.acks.iter().map(VecDeque::len).sum::<usize>();
        let deadlines = self.deadlines.indexed.len() + self.deadlines.unindexed;
        (self.by_id.len(), deadlines + self.watches.len(), acks + self.reads.len() + self.proposals.len())
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_storage::{Durability, JournalWatermarks};

    use super::*;

    fn id(connection: u64, number: u64) -> RequestId {
        RequestId { connection: ConnectionId(connection), number }
    }

    #[test]
    fn deadlines_pass_in_order_and_once() {
        let mut purgatory = Purgatory::default();
        purgatory.insert(id(1, 0), "late", 0, Some(Instant(20)));
        purgatory.insert(id(1, 1), "early", 0, Some(Instant(10)));
        purgatory.insert(id(1, 2), "never", 0, None);
        assert_eq!(purgatory.next_deadline(), Some(Instant(10)));
        assert_eq!(purgatory.next_expired(Instant(9)), None);
        assert_eq!(purgatory.next_expired(Instant(30)), Some(id(1, 1)));
        assert_eq!(purgatory.take(id(1, 1)), Some("early"));
        assert_eq!(purgatory.take(id(1, 1)), None);
        purgatory.take(id(1, 0));
        assert_eq!(purgatory.next_expired(Instant(30)), None);
        assert_eq!(purgatory.next_deadline(), None);
        assert!(!purgatory.is_empty());
    }

    #[test]
    fn short_lived_operations_expire_on_time() {
        let mut purgatory = Purgatory::default();
        for (number, deadline) in [(0, 10), (1, 40), (2, 20)] {
            purgatory.insert_short_lived(id(1, number), (), 0, Instant(deadline));
        }
        purgatory.insert(id(2, 0), (), 0, Some(Instant(30)));
        purgatory.take(id(1, 0));
        assert_eq!((purgatory.next_deadline(), purgatory.next_expired(Instant(10))), (Some(Instant(10)), None));
        assert_eq!(purgatory.next_deadline(), Some(Instant(20)));
        purgatory.insert_short_lived(id(1, 3), (), 0, Instant(35));
        let expired: Vec<_> = core::iter::from_fn(|| purgatory.next_expired(Instant(39))).collect();
        assert_eq!(expired, [id(1, 2), id(2, 0), id(1, 3)]);
        purgatory.insert_short_lived(id(1, 4), (), 0, Instant(50));
        purgatory.ids().into_iter().for_each(|id| assert!(purgatory.take(id).is_some()));
        assert_eq!((purgatory.next_deadline(), purgatory.size()), (None, (0, 0, 0)));
    }

    #[test]
    fn acknowledgements_come_in_order_per_level() {
        let mut purgatory = Purgatory::default();
        let fsync = Durability::Fsync;
        for (number, point) in
            [AckPoint::of(5, fsync), AckPoint::of(6, fsync), AckPoint::of(5, Durability::Write)].into_iter().enumerate()
        {
            purgatory.insert(id(1, number as u64), number, 0, None);
            purgatory.wait_for_ack(id(1, number as u64), point);
        }
        let reached =
            |written: u64, durable: u64| move |ack: AckPoint| JournalWatermarks { written, durable }.is_reached(ack);
        assert_eq!(purgatory.next_acknowledged(reached(5, 4)), Some(id(1, 2)), "fsync does not hold up write");
        assert_eq!(purgatory.next_acknowledged(reached(5, 4)), None);
        assert_eq!(purgatory.next_acknowledged(reached(6, 5)), Some(id(1, 0)));
        assert_eq!(purgatory.next_acknowledged(reached(6, 5)), None);
        assert_eq!(purgatory.next_acknowledged(reached(6, 6)), Some(id(1, 1)));
    }

    #[test]
    fn watches_are_removed_with_the_operation() {
        let mut purgatory = Purgatory::default();
        let hot = PartitionId(7);
        let cold = PartitionId(8);
        for number in 0..3 {
            purgatory.insert(id(number, 0), number, 0, Some(Instant(100)));
            purgatory.watch(id(number, 0), hot, 4);
        }
        purgatory.watch(id(1, 0), cold, 5);
        purgatory.watch(id(1, 0), cold, 6);
        assert_eq!(purgatory.watchers(cold).collect::<Vec<_>>(), vec![(id(1, 0), 6)]);
        purgatory.unwatch(id(0, 0));
        assert_eq!(purgatory.get_mut(id(0, 0)), Some(&mut 0));
        assert_eq!(purgatory.take(id(1, 0)), Some(1));
        assert_eq!(purgatory.watchers(hot).collect::<Vec<_>>(), vec![(id(2, 0), 4)]);
        assert_eq!(purgatory.watchers(cold).count(), 0);
        purgatory.take(id(0, 0));
        purgatory.take(id(2, 0));
        assert_eq!(purgatory.size(), (0, 0, 0));
    }

    #[test]
    fn reads_and_proposals_find_their_waiters() {
        let mut purgatory = Purgatory::default();
        purgatory.insert(id(1, 0), (), 0, None);
        let awaited = ReadWaiter { id: id(1, 0), index: 2, bytes: 7 };
        purgatory.wait_for_read(ReadId(3), awaited);
        assert_eq!(purgatory.take_read_waiter(ReadId(3)), Some(awaited));
        assert_eq!(purgatory.take_read_waiter(ReadId(3)), None);
        purgatory.wait_for_proposal(id(1, 0), ProposalId(9));
        purgatory.wait_for_proposal(id(2, 0), ProposalId(9));
        assert_eq!(purgatory.take_proposal_waiters(ProposalId(9)), vec![id(1, 0), id(2, 0)]);
        assert!(purgatory.take_proposal_waiters(ProposalId(9)).is_empty());
    }

    #[test]
    #[should_panic(expected = "inserted twice")]
    fn inserting_twice_panics() {
        let mut purgatory = Purgatory::default();
        purgatory.insert(id(1, 0), (), 0, None);
        purgatory.insert(id(1, 0), (), 0, None);
    }
}
