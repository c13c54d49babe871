//! A shard's side of a drain, which precedes every planned move of a leader. See the README of `corelog-control`.
//!
//! Invariant: a Produce request for a drained partition stays in its connection's input queue until the partition has moved. An
//! error would not do, because the batches pipelined after it could be accepted before its retry.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, Instant, Micros, RequestId};
use corelog_control::message::{ControlMessage, DrainId, DrainStep};
use corelog_metadata::ids::{PartitionIndex, TopicId};
use corelog_metadata::planned_change::PlannedChange;
use corelog_partition::CommitPoint;
use corelog_wire::api_key::ApiKey;

use super::connection::Connection;
use super::scheduler::Scheduler;
use crate::context::Context;
use crate::handlers::records::produce::{self, is_led_by_node};
use crate::handlers::topics::metadata::is_internal;
use crate::handlers::{Delayed, Env};
use crate::purgatory::Purgatory;

/// Time after a transfer for which Metadata requests wait. A producer that learned of the new leader before the old one has
/// refused its held batches would send later ones first. This is below the usual `retry.backoff.ms`.
const METADATA_DELAY: Micros = Micros::from_millis(50);

#[derive(Debug)]
struct Drain {
    change: Arc<PlannedChange>,
    /// The current step, until it is complete.
    step: Option<DrainStep>,
    /// The requests that [`DrainStep::Pause`] waits for.
    requests: Vec<RequestId>,
    /// The log ends that [`DrainStep::Replicate`] waits for.
    writes: Vec<CommitPoint>,
    /// Whether this shard has applied the change.
    is_applied: bool,
}

impl Drain {
    fn holds(&self, cx: &Context<'_>, key: (TopicId, PartitionIndex), acks: i16) -> bool {
        if !self.change.partitions.contains(&key) {
            return false;
        }
        if self.is_applied {
            return is_led_by_node(cx, key);
        }

        // A batch with acks=0 is never retried, so it survives only if it is replicated before the transfer.
        !(acks == 0 && self.change.is_transfer && is_led_by_node(cx, key))
    }
}

/// The drains in progress, and the connections that they hold.
#[derive(Debug, Default)]
pub(super) struct Drains {
    drains: BTreeMap<DrainId, Drain>,
    held: Vec<ConnectionId>,
    /// Whether the held connections must be checked again.
    has_changed: bool,
    /// The end of the [`METADATA_DELAY`].
    pub(super) metadata_at: Option<Instant>,
    is_active: bool,
}

impl Drains {
    /// Returns whether [`Self::hold`] and [`Self::poll`] must be called.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) fn handle_step(
        &mut self,
        cx: &mut Context<'_>,
        purgatory: &mut Purgatory<Delayed>,
        scheduler: &Scheduler,
        id: DrainId,
        step: DrainStep,
    ) {
        self.is_active = true;
        if let DrainStep::Pause(change) = &step {
            let mut requests = purgatory.ids();
            requests.retain(
                |id| matches!(purgatory.get_mut(*id), Some(Delayed::Produce(it)) if it.writes_to(&change.partitions)),
            );
            for request in scheduler.suspended() {
                if produce::any_partition(cx, &request.frame, |key, _| change.partitions.contains(&key)) {
                    requests.push(request.id);
                }
            }
            let change = Arc::clone(change);
            self.drains.insert(id, Drain { change, step: None, requests, writes: Vec::new(), is_applied: false });
        }

        let drain = self.drains.get_mut(&id).expect("a drain begins with its pause");
        match step {
            DrainStep::Pause(_) | DrainStep::Apply { .. } => {}
            DrainStep::Replicate => {
                for (topic_id, index) in &drain.change.partitions {
                    let leader = cx.partitions.find(*topic_id, index.0).and_then(|id| cx.partitions.leader(id));

                    // Coordinators are not paused, and acknowledge only committed records.
                    if let Some(leader) = leader
                        && !is_internal(leader.replica().topic())
                    {
                        drain.writes.push(leader.commit_point());
                    }
                }
            }
            DrainStep::Resume => {
                self.drains.remove(&id);
                self.has_changed = true;
                return;
            }
        }
        drain.step = Some(step);
    }

    /// Blocks a connection if its next request must wait. Returns whether it did.
    #[cold]
    pub(super) fn hold(&mut self, cx: &Context<'_>, id: ConnectionId, connection: &mut Connection) -> bool {
        self.observe_metadata(cx);
        let Some(frame) = connection.next_frame() else { return false };

        let is_held = if frame.starts_with(&ApiKey::Metadata.key().to_be_bytes()) {
            self.metadata_at.is_some()
        } else {
            produce::any_partition(cx, frame, |key, acks| self.drains.values().any(|it| it.holds(cx, key, acks)))
        };
        if is_held {
            connection.block(true);
            self.held.push(id);
        }
        is_held
    }

    /// Reports the completed steps. Returns the connections to unblock.
    pub(super) fn poll(
        &mut self,
        Env { services, cx }: &mut Env<'_>,
        purgatory: &mut Purgatory<Delayed>,
        scheduler: &Scheduler,
    ) -> Vec<ConnectionId> {
        self.observe_metadata(cx);
        for (id, drain) in &mut self.drains {
            let is_complete = match drain.step {
                Some(DrainStep::Pause(_)) => {
                    let mut is_done =
                        |id| purgatory.get_mut(id).is_none() && scheduler.suspended().all(|it| it.id != id);
                    while drain.requests.pop_if(|id| is_done(*id)).is_some() {}
                    drain.requests.is_empty()
                }
                Some(DrainStep::Replicate) => {
                    while drain.writes.pop_if(|point| !cx.partitions.awaits_followers(*point)).is_some() {}
                    drain.writes.is_empty()
                }
                Some(DrainStep::Apply { .. }) => {
                    drain.is_applied && !drain.change.partitions.iter().any(|key| awaits_log(cx, *key))
                }
                Some(DrainStep::Resume) | None => false,
            };
            if is_complete && let Some(step) = drain.step.take() {
                services.outbox.send(cx.topology.control_id(), ControlMessage::Drain(*id, step), cx.actions);
            }
        }

        self.has_changed |= self.metadata_at.take_if(|at| *at <= cx.now.monotonic).is_some();
        self.is_active = !self.drains.is_empty() || self.metadata_at.is_some();
        if core::mem::take(&mut self.has_changed) { core::mem::take(&mut self.held) } else { Vec::new() }
    }

    /// Notes the changes that this shard has applied since the last call.
    fn observe_metadata(&mut self, cx: &Context<'_>) {
        for drain in self.drains.values_mut().filter(|drain| !drain.is_applied) {
            if let Some(DrainStep::Apply { offset }) = drain.step
                && cx.metadata.image().offset().0 >= offset
            {
                drain.is_applied = true;
                self.has_changed = true;
                if drain.change.is_transfer {
                    self.metadata_at.get_or_insert(cx.now.monotonic + METADATA_DELAY);
                }
            }
        }
    }
}

/// Returns whether this shard should lead a partition, but does not yet.
fn awaits_log(cx: &Context<'_>, (topic_id, index): (TopicId, PartitionIndex)) -> bool {
    is_led_by_node(cx, (topic_id, index))
        && cx.metadata.image().topic_by_id(topic_id).is_some_and(|topic| cx.owns(topic, index.0))
        && cx.partitions.find_leader(topic_id, index.0).is_none()
}
