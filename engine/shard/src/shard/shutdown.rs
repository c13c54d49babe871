//! The clean shutdown state machine.
//!
//! All shards drain their requests before any starts write-back. After all have written back, the metadata shard closes
//! the metadata log, and only then marks the superblock clean. In a cluster, the control plane starts the shutdown of
//! the shards and closes the log.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{Action, IoError, LogLevel, OpId, OpOwner};
use corelog_base::types::{Instant, METADATA_SHARD, Micros};
use corelog_control::message::ControlMessage;
use corelog_partition::replica;
use corelog_storage::superblock::Superblock;

use crate::handlers::Env;
use crate::handlers::messages::ShardMessage;
use crate::server::KafkaServer;

/// Time allowed for in-flight requests to complete.
const DRAIN_TIMEOUT: Micros = Micros::from_secs(5);
/// Time for which write-back is retried on a full disk.
const DISK_FULL_TIMEOUT: Micros = Micros::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    Draining { until: Instant },
    OthersDraining,
    WritingBack { since: Instant },
    OthersWritingBack,
    ControlPlaneStopping,
    ClosingMetadata,
    MarkingClean { op: OpId },
    Done,
}

pub(super) struct Shutdown {
    phase: Phase,
    /// Present on the metadata shard only.
    superblock: Option<Superblock>,
    /// On the metadata shard, the number of other shards that have drained. Elsewhere, 1 once all have.
    drained: u32,
    /// On the metadata shard, the number of other shards that have finished write-back.
    written_back: u32,
}

impl Shutdown {
    pub(super) fn new(superblock: Option<Superblock>) -> Self {
        Self { phase: Phase::Running, superblock, drained: 0, written_back: 0 }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.phase != Phase::Running
    }

    /// Once write-back has started, the origin of any late sub-request has already abandoned it.
    pub(super) fn accepts_subrequests(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Draining { .. } | Phase::OthersDraining)
    }

    pub(super) fn begin(&mut self, env: &mut Env<'_>, server: &mut KafkaServer) {
        if !self.has_begun() {
            self.phase = Phase::Draining { until: env.cx.now.monotonic + DRAIN_TIMEOUT };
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

    pub(super) fn handle_metadata_closed(&mut self) {
        assert_eq!(self.phase, Phase::ControlPlaneStopping);
        self.phase = Phase::ClosingMetadata;
    }

    /// Handles the completion of the superblock write.
    pub(super) fn handle_completion(&mut self, op: OpId, error: Option<IoError>, actions: &mut Vec<Action>) {
        assert_eq!(self.phase, Phase::MarkingClean { op });
        if let Some(error) = error {
            let message = format!("failed to record the clean shutdown: {error}");
            actions.push(Action::Log { level: LogLevel::Error, message });
        }
        self.phase = Phase::Done;
        actions.push(Action::Stopped);
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if let Phase::Draining { until } = self.phase { Some(until) } else { None }
    }

    /// Advances through as many phases as possible.
    pub(super) fn poll(&mut self, Env { services, cx }: &mut Env<'_>, server: &mut KafkaServer) {
        let (now, is_metadata_shard, others) =
            (cx.now.monotonic, cx.topology.is_metadata_shard(), cx.topology.shard_count - 1);
        if let Phase::Draining { until } = self.phase
            && (server.is_idle() || now >= until)
        {
            self.phase = Phase::OthersDraining;
            if !is_metadata_shard {
                services.outbox.send(METADATA_SHARD, ShardMessage::Idle, cx.actions);
            }
        }
        let all_drained = if is_metadata_shard { self.drained >= others } else { self.drained > 0 };
        if self.phase == Phase::OthersDraining && all_drained {
            if is_metadata_shard {
                cx.topology.others().for_each(|to| services.outbox.send(to, ShardMessage::WriteBack, cx.actions));
            }
            server.abandon_metadata_writes();
            services.share_coordinator.stop();
            cx.logs.begin_stop();
            self.phase = Phase::WritingBack { since: now };
            cx.logs.poll(cx.now, &replica::high_watermark, cx.actions);
        }
        if let Phase::WritingBack { since } = self.phase {
            if cx.logs.is_stopped() {
                self.phase = Phase::OthersWritingBack;
            } else if cx.logs.is_out_of_space() && now >= since + DISK_FULL_TIMEOUT {
                self.phase = Phase::Done;
                let message = "stopped without writing everything back: the disk is full or a path is blocked (see \
                    earlier messages); the remaining records will be recovered from the journal at the next startup";
                cx.actions.push(Action::Fatal { message: message.into() });
            }
        }
        if self.phase == Phase::OthersWritingBack {
            if !is_metadata_shard {
                services.outbox.send(METADATA_SHARD, ControlMessage::WrittenBack, cx.actions);
                self.phase = Phase::Done;
                cx.actions.push(Action::Stopped);
            } else if self.written_back == others && cx.metadata.has_controller() {
                services.outbox.send(cx.topology.control_id(), ControlMessage::WrittenBack, cx.actions);
                self.phase = Phase::ControlPlaneStopping;
            } else if self.written_back == others {
                self.phase = Phase::ClosingMetadata;
            }
        }
        if self.phase == Phase::ClosingMetadata && cx.metadata.close(cx.now, cx.actions) {
            let ids = &mut Ids::owned_by(cx.topology.shard_id, OpOwner::Superblock);
            let op = ids.op();
            let steps = self.superblock.as_mut().expect("the metadata shard owns the superblock").mark_clean(ids);
            cx.actions.push(Action::Io { op, steps: steps.into() });
            self.phase = Phase::MarkingClean { op };
        }
    }
}
