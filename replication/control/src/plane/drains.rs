//! The active controller's side of a drain, which precedes every planned move of a leader. See the README.
//!
//! Invariants:
//! - A [`PlannedChange`] is proposed only after its leaders have drained its partitions, or after [`DRAIN_TIMEOUT`].
//! - One drain runs at a time, for all waiting changes of one kind.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::{Instant, Micros};
use corelog_metadata::ids::{BrokerId, MetadataOffset};
use corelog_metadata::planned_change::PlannedChange;

use super::Context;
use super::demotions::Demotions;
use super::links::Route;
use super::protocol::PeerMessage;
use crate::message::DrainId;

/// The time after which a change goes ahead although a leader has not drained.
pub(super) const DRAIN_TIMEOUT: Micros = Micros::from_secs(1);
/// A leader with this latency cannot complete two commits within the timeout, so it is not awaited.
const LATENCY_MAX: Micros = Micros(DRAIN_TIMEOUT.0 / 2);
/// Time between a change and the next drain, in which the brokers respond to the requests that they have held.
const DRAIN_SPACING: Micros = Micros::from_millis(100);

#[derive(Default)]
enum State {
    /// Collects changes until the end of the iteration.
    #[default]
    Idle,
    Draining {
        leaders: BTreeSet<BrokerId>,
        until: Instant,
    },
    /// Admits the changes until the end of the iteration.
    Drained,
    Committing {
        offset: MetadataOffset,
    },
    Spacing {
        until: Instant,
    },
}

#[derive(Default)]
pub(super) struct Drains {
    state: State,
    id: DrainId,
    change: PlannedChange,
    /// The brokers that take part in the current drain.
    routes: Vec<Route>,
}

impl Drains {
    /// Returns whether [`Self::admit`] has any effect now.
    pub(super) fn is_admitting(&self) -> bool {
        matches!(self.state, State::Idle | State::Drained)
    }

    /// Returns whether a change may be proposed now. If not, the caller must ask again whenever [`Self::advance`] returns true.
    pub(super) fn admit(&mut self, change: PlannedChange) -> bool {
        match self.state {
            State::Idle if change.partitions.is_empty() => true,
            State::Idle => {
                // A move between shards holds a connection for longer, which would delay the errors that name a new leader.
                if self.change.partitions.is_empty() || self.change.is_transfer == change.is_transfer {
                    self.change.is_transfer = change.is_transfer;
                    self.change.partitions.extend(change.partitions);
                }
                false
            }
            State::Drained => {
                self.change.is_transfer == change.is_transfer && change.partitions.is_subset(&self.change.partitions)
            }
            State::Draining { .. } | State::Committing { .. } | State::Spacing { .. } => false,
        }
    }

    pub(super) fn handle_drained(&mut self, broker: BrokerId, id: DrainId) {
        if let State::Draining { leaders, .. } = &mut self.state
            && id == self.id
        {
            leaders.remove(&broker);
        }
    }

    /// Begins an iteration. Returns whether waiting changes must ask for admission again.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, demotions: &Demotions) -> bool {
        let is_too_slow = |id: &BrokerId| demotions.latency(*id) >= LATENCY_MAX;
        self.state = match &self.state {
            State::Draining { leaders, .. } if leaders.iter().all(|id| !cx.log.image().is_unfenced(*id)) => {
                State::Drained
            }
            State::Draining { leaders, until } if cx.now >= *until || leaders.iter().all(is_too_slow) => {
                let late: Vec<_> = leaders.iter().map(|id| id.0).collect();
                cx.log(
                    LogLevel::Warn,
                    format!("moving leaders although brokers {late:?} have not completed their writes"),
                );
                State::Drained
            }
            State::Committing { offset } if cx.log.image().offset() >= *offset => {
                // A sole member refuses none of the held requests.
                if cx.log.is_sole_member() { State::Idle } else { State::Spacing { until: cx.now + DRAIN_SPACING } }
            }
            State::Spacing { until } if cx.now >= *until => State::Idle,
            _ => return false,
        };
        self.is_admitting()
    }

    /// Ends an iteration: starts a drain for the collected changes, or announces the offset of the admitted ones.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        match self.state {
            State::Idle if !self.change.partitions.is_empty() => self.begin(cx),
            State::Drained => {
                let offset = cx.log.quorum.last();
                for route in self.routes.drain(..) {
                    cx.send(route, PeerMessage::EndDrain { id: self.id, offset: offset.0 });
                }
                self.change = PlannedChange::default();
                self.state = State::Committing { offset };
            }
            State::Idle | State::Draining { .. } | State::Committing { .. } | State::Spacing { .. } => {}
        }
    }

    fn begin(&mut self, cx: &mut Context<'_>) {
        let image = cx.log.image();
        let is_transfer = self.change.is_transfer;
        let mut paused: BTreeMap<BrokerId, Vec<_>> = BTreeMap::new();
        if is_transfer {
            // Every broker delays its Metadata responses.
            paused.extend(image.brokers().keys().map(|id| (*id, Vec::new())));
        }

        let mut leaders = BTreeSet::new();
        for &(topic_id, index) in &self.change.partitions {
            let Some(partition) = image.partition(topic_id, index) else { continue };
            leaders.extend(partition.leader);

            // A client may reach the successor before that has applied the change.
            let brokers = if is_transfer { &partition.replicas[..] } else { partition.leader.as_slice() };
            for broker in brokers {
                paused.entry(*broker).or_default().push((topic_id.0, index.0));
            }
        }

        self.id = DrainId { term: cx.log.quorum.term(), number: self.id.number + 1 };
        for (broker, partitions) in paused {
            if let Some(route) = cx.route(broker, true)
                && cx.send(route, PeerMessage::BeginDrain { id: self.id, partitions, is_transfer })
            {
                self.routes.push(route);
            } else {
                // It is unreachable, or runs an earlier release.
                leaders.remove(&broker);
            }
        }
        self.state = State::Draining { leaders, until: cx.now + DRAIN_TIMEOUT };
    }
}
