//! Lock-free cross-shard messaging: one single-producer, single-consumer mailbox per ordered pair of reactors.
//!
//! A sender batches an iteration's messages by destination. Empty batches are returned for reuse, so the steady state
//! does not allocate. Invariants:
//! - Messages from one shard to another arrive exactly once and in order. To append to an unread batch, the sender
//!   takes it out and puts it back.
//! - The receiver is notified after every put, so a temporarily empty mailbox loses nothing.
//! - Mailboxes are unbounded. Shards limit their outstanding requests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corelog_base::types::ShardId;

use super::notifier::Notifier;
use super::slot::Slot;

/// Largest batch capacity that is recycled.
const RECYCLED_CAPACITY_MAX: usize = 4096;

pub(crate) struct Batch<T>(pub(crate) VecDeque<T>);

/// Single-producer, single-consumer queue of batches.
#[repr(align(64))]
pub(crate) struct Mailbox<T> {
    batch: Slot<Batch<T>>,
    /// An emptied batch, for the sender to fill.
    spare: Slot<Batch<T>>,
}

impl<T> Mailbox<T> {
    pub(crate) fn new() -> Self {
        Self { batch: Slot::default(), spare: Slot::default() }
    }

    /// Moves all items into the mailbox. The caller must notify the receiver afterwards.
    pub(crate) fn put(&self, items: &mut VecDeque<T>) {
        let batch = self.batch.take().or_else(|| self.spare.take());
        let mut batch = batch.unwrap_or_else(|| Box::new(Batch(VecDeque::new())));
        if batch.0.is_empty() {
            std::mem::swap(&mut batch.0, items);
        } else {
            batch.0.append(items);
        }
        let other = self.batch.replace(Some(batch));
        assert!(other.is_none(), "a mailbox has one sender");
    }

    /// Takes the pending batch, if any.
    pub(crate) fn take(&self) -> Option<Box<Batch<T>>> {
        self.batch.take()
    }

    /// Returns an empty batch for reuse.
    pub(crate) fn recycle(&self, batch: Box<Batch<T>>) {
        assert!(batch.0.is_empty(), "a recycled batch must be empty");
        if batch.0.capacity() <= RECYCLED_CAPACITY_MAX {
            drop(self.spare.replace(Some(batch)));
        }
    }
}

/// The mailboxes of a node, indexed by receiver.
struct Mesh<M> {
    inboxes: Box<[Inbox<M>]>,
}

/// The mailboxes of one receiver.
struct Inbox<M> {
    notifier: Arc<Notifier>,
    /// By sender.
    from: Box<[Mailbox<M>]>,
    /// Bitmap of the senders with new batches.
    senders: Box<[AtomicU64]>,
}

/// One reactor's endpoint of the mesh.
pub(crate) struct MeshEndpoint<M> {
    shard_id: ShardId,
    mesh: Arc<Mesh<M>>,
    /// Unflushed messages, indexed by receiver.
    outgoing: Box<[VecDeque<M>]>,
    /// Receivers with unflushed messages.
    pending_receivers: Vec<ShardId>,
    /// Batches being read, at most one per sender.
    incoming: VecDeque<(ShardId, Box<Batch<M>>)>,
    /// A notification arrived since the mailboxes were last checked.
    due: bool,
}

impl<M> MeshEndpoint<M> {
    /// Creates one endpoint per notifier, in shard order.
    pub(crate) fn all(notifiers: &[Arc<Notifier>]) -> Vec<Self> {
        let inbox = |notifier: &Arc<Notifier>| Inbox {
            notifier: Arc::clone(notifier),
            from: notifiers.iter().map(|_| Mailbox::new()).collect(),
            senders: (0..notifiers.len().div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
        };
        let mesh = Arc::new(Mesh { inboxes: notifiers.iter().map(inbox).collect() });
        let endpoint = |shard_id| Self {
            shard_id: ShardId(shard_id),
            mesh: Arc::clone(&mesh),
            outgoing: notifiers.iter().map(|_| VecDeque::new()).collect(),
            pending_receivers: Vec::new(),
            incoming: VecDeque::new(),
            due: false,
        };
        (0..notifiers.len() as u16).map(endpoint).collect()
    }

    /// Queues a message until the next flush.
    pub(crate) fn send(&mut self, to: ShardId, message: M) {
        assert!(to != self.shard_id, "a shard sends nothing to itself");
        let outgoing = &mut self.outgoing[usize::from(to.0)];
        if outgoing.is_empty() {
            self.pending_receivers.push(to);
        }
        outgoing.push_back(message);
    }

    /// Publishes the queued messages and notifies their receivers.
    pub(crate) fn flush(&mut self) {
        let shard_id = usize::from(self.shard_id.0);
        for to in self.pending_receivers.drain(..) {
            let inbox = &self.mesh.inboxes[usize::from(to.0)];
            inbox.from[shard_id].put(&mut self.outgoing[usize::from(to.0)]);
            // Release: a receiver that sees the bit also sees the batch.
            inbox.senders[shard_id / 64].fetch_or(1 << (shard_id % 64), Ordering::Release);
            inbox.notifier.notify();
        }
    }

    /// Collects new batches once the previous ones are consumed. Call once per iteration.
    pub(crate) fn receive(&mut self, notified: bool) {
        self.due |= notified;
        if !self.due || !self.incoming.is_empty() {
            return;
        }
        self.due = false;
        let inbox = &self.mesh.inboxes[usize::from(self.shard_id.0)];
        for (word, senders) in inbox.senders.iter().enumerate() {
            if senders.load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut bits = senders.swap(0, Ordering::Acquire);
            while bits != 0 {
                let sender = 64 * word + bits.trailing_zeros() as usize;
                bits &= bits - 1;
                // The sender may have taken it out to append. It will notify again.
                if let Some(batch) = inbox.from[sender].take() {
                    self.incoming.push_back((ShardId(sender as u16), batch));
                }
            }
        }
    }

    /// Returns the next message and its sender, round-robin across senders.
    pub(crate) fn next(&mut self) -> Option<(ShardId, M)> {
        let (from, mut batch) = self.incoming.pop_front()?;
        let message = batch.0.pop_front().expect("a batch is not empty");
        if batch.0.is_empty() {
            self.mesh.inboxes[usize::from(self.shard_id.0)].from[usize::from(from.0)].recycle(batch);
        } else {
            self.incoming.push_back((from, batch));
        }
        Some((from, message))
    }

    /// Whether messages may be pending, in which case the reactor must not sleep.
    pub(crate) fn has_more(&self) -> bool {
        self.due || !self.incoming.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notifiers(count: usize) -> Vec<Arc<Notifier>> {
        (0..count).map(|_| Arc::new(Notifier::new().unwrap())).collect()
    }

    #[test]
    fn unread_batches_are_merged_in_order() {
        let notifiers = notifiers(2);
        let [mut first, mut second] = MeshEndpoint::all(&notifiers).try_into().ok().unwrap();
        for number in 0..10 {
            first.send(ShardId(1), number);
            if number % 3 == 0 {
                first.flush();
            }
        }
        second.receive(notifiers[1].take_pending());
        let got: Vec<_> = std::iter::from_fn(|| second.next()).collect();
        assert_eq!(got, (0..10).map(|number| (ShardId(0), number)).collect::<Vec<_>>());
        assert!(!second.has_more() && !notifiers[1].take_pending() && !notifiers[0].take_pending());
        first.flush();
        assert!(!notifiers[1].take_pending(), "nothing was sent");
    }

    #[test]
    fn senders_are_read_round_robin() {
        let notifiers = notifiers(3);
        let [mut first, mut second, mut third] = MeshEndpoint::all(&notifiers).try_into().ok().unwrap();
        (0..3).for_each(|number| first.send(ShardId(2), number));
        (10..12).for_each(|number| second.send(ShardId(2), number));
        first.flush();
        second.flush();
        third.receive(notifiers[2].take_pending());
        assert_eq!((third.next(), third.next()), (Some((ShardId(0), 0)), Some((ShardId(1), 10))));
        first.send(ShardId(2), 3);
        first.flush();
        third.receive(notifiers[2].take_pending());
        assert!(third.has_more());
        let mut got: Vec<_> = std::iter::from_fn(|| third.next()).map(|(_, number)| number).collect();
        assert!(third.has_more(), "a notification is still pending");
        third.receive(false);
        got.extend(std::iter::from_fn(|| third.next()).map(|(_, number)| number));
        assert_eq!((got, third.has_more()), (vec![1, 11, 2, 3], false));
    }

    #[test]
    fn batches_are_recycled() {
        let notifiers = notifiers(2);
        let [mut first, mut second] = MeshEndpoint::all(&notifiers).try_into().ok().unwrap();
        let mut batches = std::collections::BTreeSet::new();
        for _ in 0..100 {
            (0..50).for_each(|number| first.send(ShardId(1), number));
            first.flush();
            second.receive(notifiers[1].take_pending());
            let batch = &second.incoming[0].1;
            batches.insert((&raw const **batch, batch.0.capacity()));
            while second.next().is_some() {}
        }
        assert_eq!(batches.len(), 1, "one batch is reused");
        assert!(first.outgoing[1].capacity() >= 50, "the sender keeps its capacity");
    }

    #[test]
    fn unread_messages_are_dropped() {
        let counted = Arc::new(());
        let notifiers = notifiers(2);
        let [mut first, second] = MeshEndpoint::all(&notifiers).try_into().ok().unwrap();
        (0..5).for_each(|_| first.send(ShardId(1), Arc::clone(&counted)));
        first.flush();
        first.send(ShardId(1), Arc::clone(&counted));
        assert_eq!(Arc::strong_count(&counted), 7);
        drop((first, second));
        assert_eq!(Arc::strong_count(&counted), 1);
    }

    /// All shards send to each other in random bursts and sleep when idle.
    #[test]
    fn concurrent_delivery_is_exactly_once_and_ordered() {
        const SHARDS: u16 = 4;
        const EACH: u64 = 30_000;
        let notifiers = notifiers(usize::from(SHARDS));
        let endpoints = MeshEndpoint::<Box<u64>>::all(&notifiers);
        std::thread::scope(|scope| {
            for (mut endpoint, notifier) in endpoints.into_iter().zip(&notifiers) {
                scope.spawn(move || {
                    let shard_id = endpoint.shard_id.0;
                    let others: Vec<u16> = (0..SHARDS).filter(|&other| other != shard_id).collect();
                    let mut sent = 0;
                    let mut expected = [0; SHARDS as usize];
                    let mut rng = fastrand::Rng::with_seed(shard_id.into());
                    let all = |expected: &[u64]| others.iter().all(|&other| expected[usize::from(other)] == EACH);
                    while sent < EACH || !all(&expected) {
                        for _ in 0..rng.u32(..100) {
                            if sent < EACH {
                                others.iter().for_each(|&other| endpoint.send(ShardId(other), Box::new(sent)));
                                sent += 1;
                            }
                        }
                        endpoint.flush();
                        endpoint.receive(notifier.take_pending());
                        for _ in 0..rng.u32(..200) {
                            let Some((from, number)) = endpoint.next() else { break };
                            let expected = &mut expected[usize::from(from.0)];
                            assert_eq!(*number, *expected, "from {from:?}");
                            *expected += 1;
                        }
                        if sent == EACH && !endpoint.has_more() && !all(&expected) && notifier.may_sleep() {
                            let descriptor = notifier.descriptor();
                            // SAFETY: The notifier outlives this thread.
                            let event = unsafe { std::os::fd::BorrowedFd::borrow_raw(descriptor) };
                            let mut poll = [nix::poll::PollFd::new(event, nix::poll::PollFlags::POLLIN)];
                            assert_eq!(nix::poll::poll(&mut poll, 20_000u16).unwrap(), 1, "lost wake-up");
                            notifier.awake();
                            nix::unistd::read(event, &mut [0; 8]).unwrap();
                        }
                    }
                    assert!(endpoint.next().is_none());
                });
            }
        });
    }
}
