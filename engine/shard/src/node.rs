//! The state machines of a node, behind the one interface that a reactor or the simulator drives.

use alloc::boxed::Box;
use alloc::vec::Vec;

use corelog_base::io::{Action, CommitPhase};
use corelog_base::metrics::MetricsSnapshot;
use corelog_base::types::{Instant, Micros, Now};
use corelog_control::message::ControlMessage;
use corelog_control::plane::ControlPlane;

use crate::handlers::messages::ShardMessage;
use crate::shard::{Event, Message, Shard};

/// A state machine with its own reactor. Its position in the node's list is its mesh endpoint.
pub enum Machine {
    /// A shard.
    Shard(Box<Shard>),
    /// The control plane.
    Control(Box<ControlPlane>),
}

impl Machine {
    /// Returns the shard, or `None` for the control plane.
    pub fn as_shard(&self) -> Option<&Shard> {
        match self {
            Self::Shard(shard) => Some(shard),
            Self::Control(_) => None,
        }
    }

    /// Like [`Self::as_shard`], for modification.
    pub fn as_shard_mut(&mut self) -> Option<&mut Shard> {
        match self {
            Self::Shard(shard) => Some(shard),
            Self::Control(_) => None,
        }
    }

    /// See [`Shard::handle`].
    #[inline]
    pub fn handle(&mut self, now: Now, event: Event, actions: &mut Vec<Action>) {
        match self {
            Self::Shard(shard) => shard.handle(now, event, actions),
            Self::Control(control) => control.handle(now, event.map_message(into_control_message), actions),
        }
    }

    /// See [`Shard::poll`].
    #[inline]
    pub fn poll(&mut self, now: Now, actions: &mut Vec<Action>) {
        match self {
            Self::Shard(shard) => shard.poll(now, actions),
            Self::Control(control) => control.poll(now, actions),
        }
    }

    /// See [`Shard::take_message`].
    pub fn take_message(&mut self) -> Message {
        match self {
            Self::Shard(shard) => shard.take_message(),
            Self::Control(control) => Message(control.take_message().into()),
        }
    }

    /// See [`Shard::next_deadline`].
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Shard(shard) => shard.next_deadline(),
            Self::Control(control) => control.next_deadline(),
        }
    }

    /// See [`Shard::unsent_bytes`].
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.as_shard().map_or(0, Shard::unsent_bytes)
    }

    /// See [`Shard::commit_phase`].
    #[inline]
    pub fn commit_phase(&self) -> CommitPhase {
        self.as_shard().map_or(CommitPhase::Other, Shard::commit_phase)
    }

    /// See [`Shard::measures_time`].
    #[inline]
    pub fn measures_time(&self) -> bool {
        self.as_shard().is_some_and(Shard::measures_time)
    }

    /// See [`Shard::record_elapsed`].
    pub fn record_elapsed(&mut self, now: Now, elapsed: Micros) {
        if let Self::Shard(shard) = self {
            shard.record_elapsed(now, elapsed);
        }
    }

    /// See [`Shard::prepare_metrics`].
    pub fn prepare_metrics(&mut self, now: Now, includes_lag: bool) {
        if let Self::Shard(shard) = self {
            shard.prepare_metrics(now, includes_lag);
        }
    }

    /// See [`Shard::is_preparing_metrics`].
    pub fn is_preparing_metrics(&self) -> bool {
        self.as_shard().is_some_and(Shard::is_preparing_metrics)
    }

    /// See [`Shard::metrics`].
    pub fn metrics(&self) -> MetricsSnapshot {
        match self {
            Self::Shard(shard) => shard.metrics(),
            Self::Control(control) => control.metrics(),
        }
    }

    /// See [`Shard::collect_partition_stats`].
    pub fn collect_partition_stats(
        &self,
        from: usize,
        partitions_max: usize,
        metrics: &mut MetricsSnapshot,
    ) -> Option<usize> {
        self.as_shard()?.collect_partition_stats(from, partitions_max, metrics)
    }
}

fn into_control_message(message: Message) -> ControlMessage {
    let ShardMessage::Control(message) = message.0 else { panic!("the control plane received {message:?}") };
    message
}
