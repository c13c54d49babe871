//! The clean shutdown state machine.
//!
//! The control plane starts it. All shards drain their requests before any starts write-back. After all have written back,
//! the control plane closes the metadata log, and only then does the metadata shard mark the superblock clean.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{Action, IoError, LogLevel, OpId, OpOwner};
use corelog_base::types::{Instant, METADATA_SHARD, Micros};
use corelog_control::message::ControlMessage;
use corelog_storage::superblock::Superblock;

use crate::context::Context;
use crate::handlers::Env;
use crate::handlers::messages::ShardMessage;
use crate::server::KafkaServer;

/// Time allowed for in-flight requests to complete.
const DRAIN_TIMEOUT: Micros = Micros::from_secs(5);
/// Time for which write-back is retried on a full disk.
const DISK_FULL_TIMEOUT: Micros = Micros::from_secs(5);

/// The phases in order. Shards other than the metadata shard are done once they have written back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShutdownPhase {
    Running,
    /// Waiting for this shard's requests to complete.
    Draining {
        until: Instant,
    },
    /// Still serving the sub-requests of the shards that are draining.
    OthersDraining,
    /// Writing all records to their segments.
    WritingBack {
        since: Instant,
    },
    /// Waiting for the other shards to write back.
    OthersWritingBack,
    /// Waiting for the control plane to close the metadata log.
    ControlPlaneStopping,
    /// Waiting for the write of the superblock.
    MarkingClean {
        op: OpId,
    },
    Done,
}

/// The progress of one shard's shutdown.
pub(super) struct Shutdown {
    phase: ShutdownPhase,
    /// Present on the metadata shard only.
    superblock: Option<Superblock>,
    /// On the metadata shard, the number of other shards that have drained. Elsewhere, 1 once all have.
    drained: u32,
    /// On the metadata shard, the number of other shards that have finished write-back.
    written_back: u32,
}

impl Shutdown {
    pub(super) fn new(superblock: Option<Superblock>) -> Self {
        Self { phase: ShutdownPhase::Running, superblock, drained: 0, written_back: 0 }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.phase != ShutdownPhase::Running
    }

    /// Once write-back has started, the origin of any late sub-request has already abandoned it.
    pub(super) fn accepts_subrequests(&self) -> bool {
        matches!(self.phase, ShutdownPhase::Running | ShutdownPhase::Draining { .. } | ShutdownPhase::OthersDraining)
    }

    /// Starts draining, unless the shutdown has already begun.
    pub(super) fn begin(&mut self, env: &mut Env<'_>, server: &mut KafkaServer) {
        if !self.has_begun() {
            self.phase = ShutdownPhase::Draining { until: env.cx.now.monotonic + DRAIN_TIMEOUT };
            env.services.coordinator.stop(&mut env.cx.for_coordinator());
            env.services.transactions.stop(&mut env.cx.for_coordinator());
            server.handle_stop(env);
        }
    }

    pub(super) fn handle_drained(&mut self) {
        self.drained += 1;
    }

    pub(super) fn handle_written_back(&mut self) {
        self.written_back += 1;
    }

    /// Marks the superblock clean.
    pub(super) fn handle_metadata_closed(&mut self, actions: &mut Vec<Action>) {
        assert_eq!(self.phase, ShutdownPhase::ControlPlaneStopping);

        let ids = &mut Ids::owned_by(METADATA_SHARD, OpOwner::Superblock);
        let op = ids.op();
        let steps = self.superblock.as_mut().expect("the metadata shard owns the superblock").mark_clean(ids);
        actions.push(Action::Io { op, steps: steps.into() });
        self.phase = ShutdownPhase::MarkingClean { op };
    }

    /// Handles the completion of the superblock write.
    pub(super) fn handle_completion(&mut self, op: OpId, error: Option<IoError>, actions: &mut Vec<Action>) {
        assert_eq!(self.phase, ShutdownPhase::MarkingClean { op });
        if let Some(error) = error {
            let message = format!("failed to record the clean shutdown: {error}");
            actions.push(Action::Log { level: LogLevel::Error, message });
        }
        self.phase = ShutdownPhase::Done;
        actions.push(Action::Stopped);
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if let ShutdownPhase::Draining { until } = self.phase { Some(until) } else { None }
    }

    /// Advances through as many phases as possible.
    pub(super) fn poll(&mut self, env: &mut Env<'_>, server: &mut KafkaServer) {
        if let ShutdownPhase::Draining { until } = self.phase {
            self.poll_draining(env, server, until);
        }
        if self.phase == ShutdownPhase::OthersDraining {
            self.poll_others_draining(env, server);
        }
        if let ShutdownPhase::WritingBack { since } = self.phase {
            self.poll_writing_back(&mut env.cx, since);
        }
        if self.phase == ShutdownPhase::OthersWritingBack {
            self.poll_others_writing_back(env);
        }
    }

    fn poll_draining(&mut self, Env { services, cx }: &mut Env<'_>, server: &KafkaServer, until: Instant) {
        if !server.is_idle() && cx.now.monotonic < until {
            return;
        }
        self.phase = ShutdownPhase::OthersDraining;
        if !cx.topology.is_metadata_shard() {
            services.outbox.send(METADATA_SHARD, ShardMessage::Idle, cx.actions);
        }
    }

    fn poll_others_draining(&mut self, Env { services, cx }: &mut Env<'_>, server: &mut KafkaServer) {
        // The metadata shard hears from every other shard, and then tells them all.
        let expected = if cx.topology.is_metadata_shard() { cx.topology.shard_count - 1 } else { 1 };
        if self.drained < expected {
            return;
        }
        if cx.topology.is_metadata_shard() {
            for to in cx.topology.others() {
                services.outbox.send(to, ShardMessage::WriteBack, cx.actions);
            }
        }

        server.abandon_metadata_writes();
        services.share_coordinator.stop();
        cx.partitions.begin_stop(cx.now, cx.actions);
        self.phase = ShutdownPhase::WritingBack { since: cx.now.monotonic };
    }

    fn poll_writing_back(&mut self, cx: &mut Context<'_>, since: Instant) {
        if cx.partitions.is_stopped() {
            self.phase = ShutdownPhase::OthersWritingBack;
        } else if cx.partitions.awaits_space() && cx.now.monotonic >= since + DISK_FULL_TIMEOUT {
            self.phase = ShutdownPhase::Done;
            let message = "stopped without writing everything back: the disk is full or writes keep failing (see \
                earlier messages); the remaining records will be recovered from the journal at the next startup";
            cx.actions.push(Action::Fatal { message: message.into() });
        }
    }

    fn poll_others_writing_back(&mut self, Env { services, cx }: &mut Env<'_>) {
        if !cx.topology.is_metadata_shard() {
            services.outbox.send(METADATA_SHARD, ControlMessage::WrittenBack, cx.actions);
            self.phase = ShutdownPhase::Done;
            cx.actions.push(Action::Stopped);
            return;
        }
        if self.written_back != cx.topology.shard_count - 1 {
            return;
        }

        services.outbox.send(cx.topology.control_id(), ControlMessage::WrittenBack, cx.actions);
        self.phase = ShutdownPhase::ControlPlaneStopping;
    }
}
