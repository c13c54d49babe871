//! Detects that this node no longer receives or applies metadata, and whether the cluster may have moved on without it.
//!
//! A node that reaches no other node cannot tell a network partition from the failure of all others. It then counts as
//! isolated, and the Kafka server treats its clients in a way that suits both cases.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::{Instant, Micros};

use super::Context;

/// Interval at which the warning about a missing controller is repeated.
const WARNING_INTERVAL: Micros = Micros::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Connected,
    /// All other brokers respond, and none of them has a controller either. So no leader has changed.
    QuorumLost,
    /// Other brokers may have taken over this node's partitions and groups.
    Isolated,
}

/// The reason why the metadata of a node may be stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Staleness {
    /// No controller has been heard from for a session timeout.
    NoController,
    /// The local metadata log makes no progress, so no new entry is applied.
    LogStalled,
    /// A shard or its journal makes no progress, so the node reports itself as unhealthy and is fenced.
    ShardStalled,
    /// The node is demoted, and has not applied the entries that name its successors.
    Demoted,
}

#[derive(Default)]
pub(super) struct Connectivity {
    state: State,
    /// The last time since the loss of the controller at which another node named an active one.
    redirected_at: Option<Instant>,
    next_warning: Instant,
}

impl Connectivity {
    pub(super) fn is_isolated(&self) -> bool {
        self.state == State::Isolated
    }

    /// Records that another node has a controller.
    pub(super) fn handle_redirect(&mut self, now: Instant) {
        self.redirected_at = Some(now);
    }

    /// Updates the state and logs it. Returns whether [`Self::is_isolated`] has changed.
    pub(super) fn update(&mut self, cx: &mut Context<'_>, staleness: Option<Staleness>) -> bool {
        let was_isolated = self.is_isolated();
        let Some(staleness) = staleness else {
            if self.state != State::Connected {
                cx.log(LogLevel::Info, "this node applies metadata from an active controller again".into());
            }
            *self = Self::default();
            return was_isolated;
        };

        // A fenced broker counts too, because it may have returned since.
        let local = cx.log.local().id;
        let others = || cx.log.image().brokers().keys().filter(|id| **id != local);
        let is_reached = |id| cx.route(id, true).is_some() || cx.links.reaches_as_broker(id);
        let unreachable: Vec<_> = others().filter(|id| !is_reached(**id)).map(|id| id.0).collect();
        let has_controller_elsewhere = match staleness {
            Staleness::NoController => self.redirected_at.is_some_and(|at| cx.now < at + cx.session_timeout()),
            Staleness::LogStalled | Staleness::ShardStalled | Staleness::Demoted => true,
        };
        let may_be_replaced = !unreachable.is_empty() || (has_controller_elsewhere && others().next().is_some());
        let state = if may_be_replaced { State::Isolated } else { State::QuorumLost };

        if state != self.state || cx.now >= self.next_warning {
            self.state = state;
            self.next_warning = cx.now + WARNING_INTERVAL;
            self.warn(cx, staleness, &unreachable);
        }
        self.is_isolated() != was_isolated
    }

    fn warn(&self, cx: &mut Context<'_>, staleness: Staleness, unreachable: &[i32]) {
        let cause = match staleness {
            Staleness::LogStalled => "writes to the metadata log do not complete".into(),
            Staleness::ShardStalled => "a shard does not respond, or its writes do not complete".into(),
            Staleness::Demoted => "this broker is demoted, and too slow to apply that".into(),
            Staleness::NoController if unreachable.is_empty() => "no active controller is reachable".into(),
            Staleness::NoController => format!(
                "no active controller is reachable, nor are brokers {unreachable:?}, so this node is cut off or the \
                 metadata quorum is lost"
            ),
        };
        let effect = if self.is_isolated() {
            "refusing writes that cannot be replicated, and disconnecting clients so that they try other brokers"
        } else {
            "partitions keep their leaders, but nothing fails over until the metadata quorum works again"
        };
        cx.log(LogLevel::Warn, format!("{cause}: {effect}"));
    }
}
