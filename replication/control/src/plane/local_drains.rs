//! A broker's side of a [drain](super::drains): takes all its shards through each [`DrainStep`] together.
//!
//! Invariant: every drain ends, even if the controller or a shard does not respond.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use corelog_base::types::{Instant, Micros};
use corelog_metadata::planned_change::PlannedChange;

use super::Context;
use super::drains::DRAIN_TIMEOUT;
use super::links::Route;
use super::protocol::PeerMessage;
use super::shards::Shards;
use crate::message::{ControlMessage, DrainId, DrainStep};

/// Time allowed for the controller to propose the change.
const PROPOSAL_TIMEOUT: Micros = Micros(2 * DRAIN_TIMEOUT.0);
/// Time allowed from then until the partitions have their leaders. A move between shards first writes its log back.
const CHANGE_TIMEOUT: Micros = Micros::from_secs(5);

struct Drain {
    /// The route to the controller, until the drain has been reported.
    report_to: Option<Route>,
    step: DrainStep,
    /// The number of shards that have completed the step.
    completed: usize,
    until: Instant,
}

impl Drain {
    fn begin_step(&mut self, cx: &mut Context<'_>, shards: &mut Shards, id: DrainId, step: DrainStep) {
        shards.broadcast(|| ControlMessage::Drain(id, step.clone()), cx.actions);
        self.step = step;
        self.completed = 0;
    }

    fn begin_apply(&mut self, cx: &mut Context<'_>, shards: &mut Shards, id: DrainId, offset: u64) {
        self.until = cx.now + CHANGE_TIMEOUT;
        self.begin_step(cx, shards, id, DrainStep::Apply { offset });
    }

    fn is_applying(&self) -> bool {
        matches!(self.step, DrainStep::Apply { .. })
    }
}

#[derive(Default)]
pub(super) struct LocalDrains {
    drains: BTreeMap<DrainId, Drain>,
}

impl LocalDrains {
    pub(super) fn is_empty(&self) -> bool {
        self.drains.is_empty()
    }

    pub(super) fn handle_begin(
        &mut self,
        cx: &mut Context<'_>,
        shards: &mut Shards,
        from: Route,
        id: DrainId,
        change: PlannedChange,
    ) {
        let step = DrainStep::Pause(Arc::new(change));
        shards.broadcast(|| ControlMessage::Drain(id, step.clone()), cx.actions);
        self.drains.insert(id, Drain { report_to: Some(from), step, completed: 0, until: cx.now + PROPOSAL_TIMEOUT });
    }

    pub(super) fn handle_end(&mut self, cx: &mut Context<'_>, shards: &mut Shards, id: DrainId, offset: u64) {
        if let Some(drain) = self.drains.get_mut(&id)
            && !drain.is_applying()
        {
            drain.begin_apply(cx, shards, id, offset);
        }
    }

    pub(super) fn handle_completed(&mut self, id: DrainId, step: &DrainStep) {
        if let Some(drain) = self.drains.get_mut(&id)
            && drain.step == *step
        {
            drain.completed += 1;
        }
    }

    /// Advances the drains. An isolated node ends them, so that its clients can leave.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, shards: &mut Shards, is_isolated: bool) {
        let mut is_moving = false;
        self.drains.retain(|&id, drain| {
            // A deposed controller sends no `EndDrain`. If it has proposed the change, that precedes the entries of its successor.
            if cx.log.quorum.last_term() > id.term && !drain.is_applying() {
                let offset = cx.log.quorum.last();
                drain.begin_apply(cx, shards, id, offset.0);
            }

            let is_complete = drain.completed == shards.states().len();
            let is_applied = is_complete && drain.is_applying();
            if is_applied || is_isolated || cx.now >= drain.until {
                drain.begin_step(cx, shards, id, DrainStep::Resume);
                return false;
            }

            // The logs of an earlier drain may still be moving between shards.
            if is_complete && !is_moving {
                if drain.step != DrainStep::Replicate {
                    drain.begin_step(cx, shards, id, DrainStep::Replicate);
                } else if let Some(route) = drain.report_to.take() {
                    cx.send(route, PeerMessage::Drained { id });
                }
            }
            is_moving |= drain.is_applying();
            true
        });
    }
}
