//! Scenarios for the slot, the notifier and the mesh.
//!
//! Messages are boxed, so that Miri reports a missing happens-before edge as a data race, and a dropped or duplicated
//! message as a leak or a double free. A lost wake-up is a deadlock.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use corelog_base::types::ShardId;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use crate::mesh::MeshEndpoint;
use crate::notifier::Notifier;
use crate::slot::Slot;

/// The part of a reactor that exchanges messages and sleeps.
struct Reactor {
    endpoint: MeshEndpoint<Box<u32>>,
    notifier: Arc<Notifier>,
    epoll: Epoll,
}

impl Reactor {
    /// Creates the reactors of a node, in shard order.
    fn all<const COUNT: usize>() -> [Self; COUNT] {
        let notifiers = [(); COUNT].map(|()| Arc::new(Notifier::new().expect("create an eventfd")));
        let mut endpoints = MeshEndpoint::all(&notifiers).into_iter();
        notifiers.map(|notifier| Self::new(endpoints.next().expect("one endpoint per notifier"), notifier))
    }

    fn new(endpoint: MeshEndpoint<Box<u32>>, notifier: Arc<Notifier>) -> Self {
        // SAFETY: The notifier keeps the descriptor open until after this function returns.
        let event = unsafe { BorrowedFd::borrow_raw(notifier.descriptor()) };
        let epoll = Epoll::new(EpollCreateFlags::empty()).expect("create an epoll instance");
        epoll.add(event, EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, 0)).expect("watch the eventfd");
        Self { endpoint, notifier, epoll }
    }

    fn send(&mut self, to: ShardId, number: u32) {
        self.endpoint.send(to, Box::new(number));
        self.endpoint.flush();
    }

    /// Returns the next message, sleeping without a timeout while there is none.
    fn receive(&mut self) -> (ShardId, u32) {
        loop {
            self.endpoint.receive(self.notifier.take_pending());
            if let Some((from, number)) = self.endpoint.next() {
                return (from, *number);
            }

            if !self.endpoint.has_more() && self.notifier.may_sleep() {
                self.epoll.wait(&mut [EpollEvent::empty()], EpollTimeout::NONE).expect("wait for the eventfd");
                self.notifier.awake();
            }
        }
    }

    /// Checks that no message is left. All senders must have finished.
    fn assert_drained(&mut self) {
        self.endpoint.receive(true);
        assert_eq!(self.endpoint.next(), None);
    }
}

pub(crate) fn slot_gives_each_value_to_one_thread() {
    let slot = Slot::default();
    let exchange = |number: u32| slot.replace(Some(Box::new(number))).map(|previous| *previous);

    let results = thread::scope(|scope| {
        let threads = [scope.spawn(|| exchange(1)), scope.spawn(|| exchange(2)), scope.spawn(|| exchange(3))];
        threads.map(|thread| thread.join().expect("the thread succeeds"))
    });

    let mut numbers: Vec<u32> = results.into_iter().flatten().collect();
    numbers.extend(slot.take().map(|last| *last));
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2, 3]);
}

/// With a single message, no later notification can make up for a lost one.
pub(crate) fn notification_races_with_sleep() {
    let [mut sender, mut receiver] = Reactor::all();
    thread::scope(|scope| {
        scope.spawn(|| sender.send(ShardId(1), 7));
        scope.spawn(|| assert_eq!(receiver.receive(), (ShardId(0), 7)));
    });
}

/// Other threads than shards also notify a reactor. Their notification must not hide a message.
pub(crate) fn unrelated_notification_hides_no_message() {
    let [mut sender, mut receiver] = Reactor::all();
    let notifier = Arc::clone(&receiver.notifier);
    let is_sent = AtomicBool::new(false);
    let is_notified = AtomicBool::new(false);

    // The flags arrange the order of the steps. They are relaxed, so that they add no happens-before edge.
    let wait_for = |flag: &AtomicBool| {
        while !flag.load(Ordering::Relaxed) {
            thread::yield_now();
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            sender.send(ShardId(1), 7);
            is_sent.store(true, Ordering::Relaxed);
        });
        scope.spawn(|| {
            wait_for(&is_sent);
            notifier.notify();
            is_notified.store(true, Ordering::Relaxed);
        });
        wait_for(&is_notified);
        assert_eq!(receiver.receive(), (ShardId(0), 7));
    });
}

/// The sender takes unread batches back to append to them, while the receiver takes and recycles them.
pub(crate) fn batches_are_merged_and_recycled() {
    const MESSAGES: u32 = 4;
    let [mut sender, mut receiver] = Reactor::all();

    thread::scope(|scope| {
        scope.spawn(|| {
            for number in 0..MESSAGES {
                sender.send(ShardId(1), number);
            }
        });
        for number in 0..MESSAGES {
            assert_eq!(receiver.receive(), (ShardId(0), number));
        }
    });
    receiver.assert_drained();
}

/// The senders write the same bitmap word and the same notifier.
pub(crate) fn two_senders_share_a_receiver() {
    const MESSAGES: u32 = 2;
    let [first, second, mut receiver] = Reactor::all();

    thread::scope(|scope| {
        for mut sender in [first, second] {
            scope.spawn(move || {
                for number in 0..MESSAGES {
                    sender.send(ShardId(2), number);
                }
            });
        }

        let mut expected = [0; 2];
        for _ in 0..2 * MESSAGES {
            let (from, number) = receiver.receive();
            assert_eq!(number, expected[usize::from(from.0)], "from {from:?}");
            expected[usize::from(from.0)] += 1;
        }
    });
    receiver.assert_drained();
}

/// Each reactor sleeps and is woken repeatedly.
pub(crate) fn requests_get_responses() {
    const REQUESTS: u32 = 3;
    let [mut requester, mut responder] = Reactor::all();

    thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..REQUESTS {
                let (from, number) = responder.receive();
                responder.send(from, number);
            }
        });
        for number in 0..REQUESTS {
            requester.send(ShardId(1), number);
            assert_eq!(requester.receive(), (ShardId(1), number));
        }
    });
}
