//! A broker's process in the simulation: its shards, each with turns of its own, and what they tell each other.
//!
//! What the real host does on a core, [`Core`] does here: events gather until the core takes its next turn, are told one by
//! one, and the turn ends. When turns come is up to the world, so any legal interleaving of shards comes up.
//!
//! Invariants: what one shard sends to another arrives once and in order; a core that has nothing to do sleeps. One that asks
//! for turn after turn and does nothing in them is a failure, and so is a shard that gives up without a reason.

use std::collections::{BTreeMap, VecDeque};

use corelog_shard::io::{Action, Event};
use corelog_shard::mesh::Message;
use corelog_shard::shard::Shard;
use corelog_shard::types::{Now, ShardId};

use super::alarm::Alarm;

/// How many turns in a row may ask for the next one at once and do nothing.
const EMPTY_TURNS_MAX: u32 = 100;

/// A shard and what waits for its next turn.
pub(super) struct Core {
    pub(super) shard: Shard,
    inbox: VecDeque<Event>,
    /// When the next turn comes.
    pub(super) next_turn: Alarm,
    /// It does nothing before this.
    pub(super) stands_still_until: u64,
    pub(super) has_stopped: bool,
    /// How many connections it has.
    pub(super) connections: usize,
    empty_turns: u32,
    /// When it wanted the next turn at the end of the last one.
    deadline_us: Option<u64>,
}

/// See the module's description.
pub(super) struct Process {
    pub(super) cores: Vec<Core>,
    /// What was sent and has not arrived, by sender and receiver.
    pub(super) mail: BTreeMap<(ShardId, ShardId), VecDeque<Message>>,
    /// Tells a process from those before it on the same node.
    pub(super) life: u32,
}

impl Process {
    pub(super) fn new(shards: Vec<Shard>, life: u32) -> Self {
        let core = |shard| Core {
            shard,
            inbox: VecDeque::new(),
            next_turn: Alarm::default(),
            stands_still_until: 0,
            has_stopped: false,
            connections: 0,
            empty_turns: 0,
            deadline_us: None,
        };
        let cores = shards.into_iter().map(core).collect();
        Self { cores, mail: BTreeMap::new(), life }
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.cores.iter().all(|core| core.has_stopped)
    }
}

impl Core {
    /// An event for the next turn.
    pub(super) fn tell(&mut self, event: Event) {
        self.inbox.push_back(event);
    }

    /// One turn. Returns when it wants the next one, or what is wrong.
    pub(super) fn turn(&mut self, now: Now, actions: &mut Vec<Action>) -> Result<Option<u64>, String> {
        let had_events = !self.inbox.is_empty();
        let before = actions.len();
        while let Some(event) = self.inbox.pop_front() {
            self.shard.handle(now, event, actions);
        }
        if self.deadline_us.is_some_and(|at| at <= now.monotonic_us) {
            self.shard.handle(now, Event::Tick, actions);
        }
        self.shard.end_of_turn(now, actions);
        let next = self.shard.next_deadline_us();
        self.deadline_us = next;
        let is_empty = !had_events && actions.len() == before && next.is_some_and(|at| at <= now.monotonic_us);
        self.empty_turns = if is_empty { self.empty_turns + 1 } else { 0 };
        match self.empty_turns < EMPTY_TURNS_MAX {
            true => Ok(next),
            false => Err("a shard asks for turn after turn and does nothing in them".to_owned()),
        }
    }
}
