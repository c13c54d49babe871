//! The delivery state of a share partition's in-flight records (KIP-932).
//!
//! The window runs from the start offset to the first offset that was never acquired. It is stored as spans of offsets
//! in the same state, so the cost of an operation does not depend on its number of records.
//!
//! Invariants:
//! - The spans are contiguous, and the first one is unfinished.
//! - An offset is acquired only while it is available. A finished offset never changes.
//! - Every change that must be stored raises the version and marks its spans.

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::{Instant, Offset};
use corelog_partition::share_state::{DeliveryState, StateBatch};
use corelog_wire::error_code::ErrorCode;

use super::{Acknowledgement, Outcome, Settings, ShareMember};

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Available { not_before: Instant },
    Acquired { holder: Arc<ShareMember>, deadline: Instant },
    Acknowledged,
    Archiving { is_rejected: bool },
    Archived,
}

const AVAILABLE: State = State::Available { not_before: Instant::ZERO };

/// The offsets `first..end`.
#[derive(Clone, Debug)]
struct Span {
    first: Offset,
    end: Offset,
    state: State,
    deliveries: i16,
    is_dirty: bool,
}

impl Span {
    fn set(&mut self, state: State) {
        (self.state, self.is_dirty) = (state, true);
    }

    /// Ends a delivery that did not succeed.
    fn fail(&mut self, now: Instant, settings: &Settings, is_rejected: bool) {
        self.set(match is_rejected || self.deliveries >= settings.delivery_limit {
            false if settings.retry_backoff.0 == 0 => AVAILABLE,
            false => State::Available { not_before: now + settings.retry_backoff },
            true if settings.dead_letter_topic.is_some() => State::Archiving { is_rejected },
            true => State::Archived,
        });
    }

    fn is_finished(&self) -> bool {
        matches!(self.state, State::Acknowledged | State::Archived)
    }
}

/// Consecutive offsets that can be acquired.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) first: Offset,
    /// No batch that starts at or after this offset may be acquired.
    pub(super) soft_end: Offset,
    pub(super) end: Offset,
    /// The run must be delivered without other records of the partition.
    pub(super) is_isolated: bool,
}

/// Offsets `first..end` that wait for the dead-letter topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeadLetters {
    pub(super) first: Offset,
    pub(super) end: Offset,
    pub(super) deliveries: i16,
    pub(super) is_rejected: bool,
}

#[derive(Debug)]
pub(super) struct Window {
    start: Offset,
    spans: Vec<Span>,
    version: u64,
}

impl Window {
    /// Restores a window from its stored state. The retry back-off starts again.
    pub(super) fn new(start: Offset, batches: &[StateBatch], now: Instant, settings: &Settings) -> Self {
        let mut window = Self { start, spans: Vec::new(), version: 0 };
        for batch in batches.iter().filter(|batch| batch.last >= start.0) {
            let state = match batch.state {
                DeliveryState::Available => State::Available { not_before: now + settings.retry_backoff },
                DeliveryState::Acknowledged => State::Acknowledged,
                DeliveryState::Archiving => {
                    State::Archiving { is_rejected: batch.deliveries < settings.delivery_limit }
                }
                DeliveryState::Archived => State::Archived,
            };
            for span in window.select(start.max(Offset(batch.first)), Offset(batch.last + 1)) {
                (span.state, span.deliveries) = (state.clone(), batch.deliveries);
            }
        }
        window.normalize();
        window
    }

    pub(super) fn start(&self) -> Offset {
        self.start
    }

    fn end(&self) -> Offset {
        self.spans.last().map_or(self.start, |span| span.end)
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Requires a write although nothing changed.
    pub(super) fn raise_version(&mut self) {
        self.version += 1;
    }

    /// Returns the numbers of acquired offsets, and of unfinished offsets below `end`.
    pub(super) fn count(&self, end: Offset) -> (i64, i64) {
        let sum = |wanted: fn(&Span) -> bool| -> i64 {
            self.spans.iter().filter(|span| wanted(span)).map(|span| span.end - span.first).sum()
        };
        (sum(|span| matches!(span.state, State::Acquired { .. })), (end - self.start - sum(Span::is_finished)).max(0))
    }

    /// Returns the lowest offsets below `readable_end` that can be acquired.
    pub(super) fn next_run(&self, readable_end: Offset, settings: &Settings) -> Option<Run> {
        let candidates = if settings.is_ordered { self.spans.len().min(1) } else { self.spans.len() };
        let (first, soft_end, end, is_isolated) = match self.spans[..candidates].iter().find(|it| it.state == AVAILABLE)
        {
            Some(span) if settings.is_ordered => (span.first, span.first + 1, span.first + 1, true),
            None if settings.is_ordered => (self.end(), self.start + 1, self.start + 1, true),
            Some(span) => {
                let shrunk = shrink(span.end - span.first, span.deliveries, settings.delivery_limit);
                let end = shrunk.map_or(span.end, |len| span.first + len);
                (span.first, end, end, shrunk.is_some())
            }
            None => (self.end(), self.start + settings.locks_max, self.start + limits::SHARE_WINDOW_MAX, false),
        };
        let end = end.min(readable_end);
        (first < soft_end.min(end)).then_some(Run { first, soft_end: soft_end.min(end), end, is_isolated })
    }

    /// Locks a prefix of the last run. Returns its delivery count.
    pub(super) fn acquire(&mut self, first: Offset, end: Offset, holder: &Arc<ShareMember>, deadline: Instant) -> i16 {
        let [span] = self.select(first, end) else { panic!("a run is within one span") };
        assert_eq!(span.state, AVAILABLE, "only available records are acquired");
        span.state = State::Acquired { holder: Arc::clone(holder), deadline };
        span.deliveries = span.deliveries.saturating_add(1);
        let deliveries = span.deliveries;
        self.normalize();
        deliveries
    }

    /// Archives the available offsets in `first..end`, which have no records to deliver.
    pub(super) fn skip(&mut self, first: Offset, end: Offset) {
        self.archive(first, end, |state| matches!(state, State::Available { .. }));
    }

    /// Archives the offsets below the log start offset, except pending dead letters.
    pub(super) fn handle_log_start(&mut self, log_start: Offset) {
        let is_lost = |state: &State| matches!(state, State::Available { .. } | State::Acquired { .. });
        if self.end() < log_start
            || self.spans.iter().take_while(|it| it.first < log_start).any(|it| is_lost(&it.state))
        {
            self.archive(self.start, log_start, is_lost);
        }
    }

    /// Applies all acknowledgements, or none. Those below the start offset have no effect.
    ///
    /// # Errors
    /// `INVALID_RECORD_STATE` if the member does not hold an offset, or `INVALID_REQUEST` for a range that extends beyond
    /// the window.
    pub(super) fn acknowledge(
        &mut self,
        member: &ShareMember,
        acknowledgements: &[Acknowledgement],
        now: Instant,
        settings: &Settings,
    ) -> Result<(), ErrorCode> {
        let start = self.start;
        let current = acknowledgements.iter().filter(|it| it.end > start);
        for &Acknowledgement { first, end, outcome } in current.clone() {
            if first < self.end() && end > self.end() {
                return Err(ErrorCode::INVALID_REQUEST);
            }
            let from = self.spans.partition_point(|span| span.end <= first);
            let mut spans = self.spans[from..].iter().take_while(|span| span.first < end);
            let is_held =
                |it: &Span| matches!(&it.state, State::Acquired { holder, .. } if holder.is_same_member(member));
            if end > self.end() || !spans.all(is_held) || outcome == Outcome::Renew && !settings.may_renew {
                return Err(ErrorCode::INVALID_RECORD_STATE);
            }
        }
        for &Acknowledgement { first, end, outcome } in current {
            self.version += u64::from(outcome != Outcome::Renew);
            for span in self.select(first.max(start), end) {
                match (outcome, &mut span.state) {
                    (Outcome::Gap, _) => span.set(State::Archived),
                    (Outcome::Accept, _) => span.set(State::Acknowledged),
                    (Outcome::Release | Outcome::Reject, _) => span.fail(now, settings, outcome == Outcome::Reject),
                    (Outcome::Renew, State::Acquired { deadline, .. }) => *deadline = now + settings.lock_duration,
                    (Outcome::Renew, _) => unreachable!("checked above"),
                }
            }
        }
        self.normalize();
        Ok(())
    }

    /// Releases the locks that have expired or whose holder `has_left`, and ends the back-offs that are over.
    pub(super) fn release(&mut self, now: Instant, settings: &Settings, has_left: impl Fn(&ShareMember) -> bool) {
        for span in &mut self.spans {
            match &span.state {
                State::Acquired { holder, deadline } if *deadline <= now || has_left(holder) => {
                    span.fail(now, settings, false);
                    self.version += 1;
                }
                State::Available { not_before } if *not_before <= now => span.state = AVAILABLE,
                _ => {}
            }
        }
        self.normalize();
    }

    /// Returns the time at which [`Self::release`] is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadline = |span: &Span| match span.state {
            State::Acquired { deadline, .. } => Some(deadline),
            State::Available { not_before } if span.state != AVAILABLE => Some(not_before),
            _ => None,
        };
        self.spans.iter().filter_map(deadline).min()
    }

    /// Returns the first dead letters that are not waiting for [`Self::take_changes`].
    pub(super) fn dead_letters(&self) -> Option<DeadLetters> {
        self.spans.iter().find_map(|&Span { first, end, ref state, deliveries, is_dirty }| match *state {
            State::Archiving { is_rejected } if !is_dirty => Some(DeadLetters { first, end, deliveries, is_rejected }),
            _ => None,
        })
    }

    pub(super) fn finish_dead_letters(&mut self, first: Offset, end: Offset) {
        self.archive(first, end, |state| matches!(state, State::Archiving { .. }));
    }

    /// Returns the spans that changed since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<StateBatch> {
        let stored = |span: &mut Span| {
            let (state, deliveries) = match span.state {
                State::Available { .. } => (DeliveryState::Available, span.deliveries),
                State::Acquired { .. } => (DeliveryState::Available, span.deliveries - 1),
                State::Acknowledged => (DeliveryState::Acknowledged, span.deliveries),
                State::Archiving { .. } => (DeliveryState::Archiving, span.deliveries),
                State::Archived => (DeliveryState::Archived, span.deliveries),
            };
            core::mem::take(&mut span.is_dirty).then_some(StateBatch {
                first: span.first.0,
                last: span.end.0 - 1,
                state,
                deliveries,
            })
        };
        self.spans.iter_mut().filter_map(stored).collect()
    }

    /// Includes every span in the next changes, after a write failed.
    pub(super) fn mark_all_changed(&mut self) {
        self.spans.iter_mut().for_each(|span| span.is_dirty = true);
    }

    fn archive(&mut self, first: Offset, end: Offset, is_affected: impl Fn(&State) -> bool) {
        self.select(first, end).iter_mut().filter(|it| is_affected(&it.state)).for_each(|it| it.set(State::Archived));
        self.version += 1;
        self.normalize();
    }

    /// Returns the spans of exactly `first..end`, splitting spans and extending the window as needed.
    fn select(&mut self, first: Offset, end: Offset) -> &mut [Span] {
        assert!(self.start <= first && first < end, "the range is not empty or below the window");
        if end > self.end() {
            self.spans.push(Span { first: self.end(), end, state: AVAILABLE, deliveries: 0, is_dirty: false });
        }
        let [from, to] = [first, end].map(|offset| {
            let at = self.spans.partition_point(|span| span.end <= offset);
            let Some(span) = self.spans.get_mut(at).filter(|span| span.first < offset) else { return at };
            let rest = Span { first: offset, ..span.clone() };
            span.end = offset;
            self.spans.insert(at + 1, rest);
            at + 1
        });
        &mut self.spans[from..to]
    }

    /// Advances the start offset and joins equal neighbours.
    fn normalize(&mut self) {
        let finished = self.spans.iter().take_while(|span| span.is_finished()).count();
        self.start = self.spans.drain(..finished).next_back().map_or(self.start, |span| span.end);
        self.spans.dedup_by(|next, span| {
            let is_equal = next.deliveries == span.deliveries && next.state == span.state;
            if is_equal {
                (span.end, span.is_dirty) = (next.end, span.is_dirty || next.is_dirty);
            }
            is_equal
        });
    }
}

/// Returns how many of `len` records to deliver together if they have failed repeatedly, so that one bad record does not
/// use up the deliveries of its neighbours. As in Kafka, the number halves from half the limit on, and is 1 at the end.
fn shrink(len: i64, deliveries: i16, limit: i16) -> Option<i64> {
    (deliveries >= (limit - limit / 2).max(2)).then(|| if deliveries >= limit - 1 { 1 } else { (len / 2).max(1) })
}
