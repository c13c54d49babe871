//! The life cycle of the control plane.
//!
//! ```text
//! Running -> Fencing -> HandingOver -> StoppingShards -> ClosingLog -> Done
//! ```
//!
//! A fatal error leads to `Done` from any phase. A stale data directory does so through `MarkingStale`.

use corelog_base::io::OpId;
use corelog_base::types::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    /// Controlled shutdown: waiting for the controller to fence this broker.
    Fencing {
        until: Instant,
    },
    /// Waiting for another voter to become the leader.
    HandingOver {
        until: Instant,
    },
    /// The shards drain their requests and write back.
    StoppingShards,
    /// The peer connections are closed, and the last writes of the metadata log complete.
    ClosingLog,
    /// Writing the [`STALE_MARKER`](super::STALE_MARKER) before exiting.
    MarkingStale {
        op: OpId,
    },
    Done,
}

impl Phase {
    /// Enters `next`.
    ///
    /// # Panics
    /// If `next` cannot follow this phase.
    pub(super) fn advance(&mut self, next: Self) {
        let is_allowed = match next {
            Self::Running => false,
            Self::Fencing { .. } => *self == Self::Running,
            Self::HandingOver { .. } => matches!(self, Self::Fencing { .. }),
            Self::StoppingShards => matches!(self, Self::HandingOver { .. }),
            Self::ClosingLog => *self == Self::StoppingShards,
            Self::MarkingStale { .. } => *self != Self::ClosingLog,
            Self::Done => *self != Self::Done,
        };
        assert!(is_allowed, "the control plane cannot go from {self:?} to {next:?}");
        *self = next;
    }

    /// Returns whether the control plane has stopped processing events.
    pub(super) fn is_halted(self) -> bool {
        matches!(self, Self::MarkingStale { .. } | Self::Done)
    }

    /// Returns whether the shards have not been told to stop.
    pub(super) fn is_serving(self) -> bool {
        matches!(self, Self::Running | Self::Fencing { .. } | Self::HandingOver { .. })
    }
}
