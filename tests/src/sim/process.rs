//! Simulated broker process: state machines and the message queues between them.
//!
//! [`Core`] stands in for the reactor. Events queue up until the simulation schedules the core's next iteration, so any
//! legal interleaving of shards can occur.
//!
//! Invariants: messages between two shards arrive once and in order. An idle core sleeps; busy-looping is a violation.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use corelog_base::io::Action;
use corelog_base::types::{ConnectionId, Now, ShardId};
use corelog_control::plane::ControlPlane;
use corelog_shard::node::Machine;
use corelog_shard::shard::{Event, Message, Shard};
use corelog_storage::{LogStore, PartitionId};
use corelog_wire::ids::TopicId;

use super::timer::Timer;

/// Consecutive iterations without work after which a shard counts as busy-looping.
const IDLE_POLLS_MAX: u32 = 100;

/// A shard or the control plane, and its event queue.
pub(super) struct Core {
    pub(super) machine: Machine,
    inbox: VecDeque<Event>,
    pub(super) poll_timer: Timer,
    /// The core does not run before this time.
    pub(super) stalled_until: u64,
    pub(super) has_stopped: bool,
    pub(super) connections: usize,
    /// Memory of the log tails that recovery loaded, or 0 once the shard has been within its budget.
    pub(super) recovered_tail_bytes: usize,
    /// Whether the shard had a backlog after the last iteration.
    pub(super) has_backlog: bool,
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
    /// The process accepts clients.
    pub(super) is_ready: bool,
}

impl Process {
    pub(super) fn new(machines: Vec<Machine>, incarnation: u32) -> Self {
        let core = |machine: Machine| Core {
            recovered_tail_bytes: machine.as_shard().map_or(0, |shard| shard.logs().tail_accounts().memory),
            machine,
            inbox: VecDeque::new(),
            poll_timer: Timer::default(),
            stalled_until: 0,
            has_stopped: false,
            connections: 0,
            has_backlog: false,
            idle_polls: 0,
            deadline_us: None,
        };
        let cores = machines.into_iter().map(core).collect();
        Self { cores, shard_messages: BTreeMap::new(), incarnation, is_ready: false }
    }

    /// Returns the shards in order. They run on the first cores.
    pub(super) fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.cores.iter().filter_map(|core| core.machine.as_shard())
    }

    pub(super) fn shard(&self, id: ShardId) -> &Shard {
        self.cores[usize::from(id.0)].machine.as_shard().expect("the core runs a shard")
    }

    /// Finds the log of a partition. No shard has it while it is between two of them.
    pub(super) fn find_log(&self, topic: TopicId, partition: i32) -> Option<(&LogStore, PartitionId)> {
        self.shards().map(Shard::logs).find_map(|logs| {
            let log = logs.iter().find(|log| log.topic_id() == topic && log.index() == partition)?;
            Some((logs, log.id()))
        })
    }

    /// Returns the control plane, which runs on the last core.
    pub(super) fn control(&self) -> &ControlPlane {
        let Some(Machine::Control(control)) = self.cores.last().map(|core| &core.machine) else {
            panic!("every node has a control plane")
        };
        control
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

    /// Removes the undelivered frames of a connection that moves.
    pub(super) fn take_frames(&mut self, of: ConnectionId) -> VecDeque<Bytes> {
        let mut frames = VecDeque::new();
        for event in std::mem::take(&mut self.inbox) {
            match event {
                Event::Frame { connection, frame } if connection == of => frames.push_back(frame),
                event => self.inbox.push_back(event),
            }
        }
        frames
    }

    /// Runs one iteration and returns the next deadline. Fails if the shard is busy-looping.
    pub(super) fn poll(&mut self, now: Now, actions: &mut Vec<Action>) -> Result<Option<u64>, String> {
        let had_events = !self.inbox.is_empty();
        let before = actions.len();
        let mut moved = Vec::new();
        for _ in 0..self.inbox.len() {
            let event = self.inbox.pop_front().expect("counted above");
            let seen = actions.len();
            if matches!(&event, Event::Frame { connection, .. } if moved.contains(connection)) {
                self.inbox.push_back(event);
                continue;
            }
            self.machine.handle(now, event, actions);
            for action in &actions[seen..] {
                if let Action::Move { connection, .. } = action {
                    moved.push(*connection);
                }
            }
        }
        if self.deadline_us.is_some_and(|at| at <= now.monotonic.0) {
            self.machine.handle(now, Event::Tick, actions);
        }
        self.machine.poll(now, actions);
        let next = self.machine.next_deadline().map(|at| at.0);
        self.deadline_us = next;
        let is_empty = !had_events && actions.len() == before && next.is_some_and(|at| at <= now.monotonic.0);
        self.idle_polls = if is_empty { self.idle_polls + 1 } else { 0 };
        match self.idle_polls < IDLE_POLLS_MAX {
            true => Ok(next),
            false => Err("shard is busy-looping".to_owned()),
        }
    }
}
