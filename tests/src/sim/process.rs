//! Simulated broker process: shards and the message queues between them.
//!
//! [`Core`] stands in for the reactor. Events queue up until the simulation schedules the core's next iteration, so any
//! legal interleaving of shards can occur.
//!
//! Invariants: messages between two shards arrive once and in order. An idle core sleeps; busy-looping is a violation.

use std::collections::{BTreeMap, VecDeque};

use corelog_shard::io::Action;
use corelog_shard::shard::{Event, Message, Shard};
use corelog_shard::types::{Now, ShardId};

use super::timer::Timer;

/// Consecutive iterations without work after which a shard counts as busy-looping.
const IDLE_POLLS_MAX: u32 = 100;

/// A shard and its event queue.
pub(super) struct Core {
    pub(super) shard: Shard,
    inbox: VecDeque<Event>,
    pub(super) poll_timer: Timer,
    /// The core does not run before this time.
    pub(super) stalled_until: u64,
    pub(super) has_stopped: bool,
    pub(super) connections: usize,
    idle_polls: u32,
    /// The shard's deadline as of the last iteration.
    deadline_us: Option<u64>,
}

/// A running broker.
pub(super) struct Process {
    pub(super) cores: Vec<Core>,
    /// Messages in flight, by sender and receiver.
    pub(super) shard_messages: BTreeMap<(ShardId, ShardId), VecDeque<Message>>,
    /// Distinguishes successive processes on a node.
    pub(super) incarnation: u32,
}

impl Process {
    pub(super) fn new(shards: Vec<Shard>, incarnation: u32) -> Self {
        let core = |shard| Core {
            shard,
            inbox: VecDeque::new(),
            poll_timer: Timer::default(),
            stalled_until: 0,
            has_stopped: false,
            connections: 0,
            idle_polls: 0,
            deadline_us: None,
        };
        let cores = shards.into_iter().map(core).collect();
        Self { cores, shard_messages: BTreeMap::new(), incarnation }
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.cores.iter().all(|core| core.has_stopped)
    }
}

impl Core {
    /// Queues an event for the next iteration.
    pub(super) fn enqueue(&mut self, event: Event) {
        self.inbox.push_back(event);
    }

    /// Runs one iteration and returns the next deadline. Fails if the shard is busy-looping.
    pub(super) fn poll(&mut self, now: Now, actions: &mut Vec<Action>) -> Result<Option<u64>, String> {
        let had_events = !self.inbox.is_empty();
        let before = actions.len();
        while let Some(event) = self.inbox.pop_front() {
            self.shard.handle(now, event, actions);
        }
        if self.deadline_us.is_some_and(|at| at <= now.monotonic.0) {
            self.shard.handle(now, Event::Tick, actions);
        }
        self.shard.poll(now, actions);
        let next = self.shard.next_deadline().map(|at| at.0);
        self.deadline_us = next;
        let is_empty = !had_events && actions.len() == before && next.is_some_and(|at| at <= now.monotonic.0);
        self.idle_polls = if is_empty { self.idle_polls + 1 } else { 0 };
        match self.idle_polls < IDLE_POLLS_MAX {
            true => Ok(next),
            false => Err("shard is busy-looping".to_owned()),
        }
    }
}
