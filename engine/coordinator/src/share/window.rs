//! The delivery state of a share partition's in-flight records (KIP-932).
//!
//! The window runs from the start offset to the first offset that was never acquired. It is stored as spans of offsets
//! in the same state, so the cost of an operation does not depend on its number of records.
//!
//! Invariants:
//! - The spans are contiguous, and the first one is unfinished or may have a deferred record.
//! - An offset is acquired only while it is available. A finished record stays finished.
//! - The records of a *deferred* key are archived from some offset on, although they are unfinished. The start offset does
//!   not pass that offset, and only those records become available again.
//! - Every change that must be stored raises the version and marks its spans.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::config::ShareOrder;
use corelog_base::limits;
use corelog_base::types::{Instant, Offset};
use corelog_partition::share_state::{DeferredKey, DeliveryState, StateBatch};
use corelog_wire::error_code::ErrorCode;

use super::{AcknowledgeType, Acknowledgement, Settings, ShareMember};

#[derive(Clone, Debug, PartialEq, Eq)]
enum SpanState {
    /// Can be acquired once the retry back-off is over.
    Available { not_before: Instant },
    /// Locked by a member until `deadline`.
    Acquired { holder: Arc<ShareMember>, deadline: Instant },
    /// Finished: processed by a member.
    Acknowledged,
    /// Waiting for the dead-letter topic.
    Archiving { is_rejected: bool },
    /// Finished without being processed.
    Archived,
}

/// Available without a back-off. [`Window::release`] turns a back-off that is over into this value.
const AVAILABLE: SpanState = SpanState::Available { not_before: Instant::ZERO };

/// The offsets `first..end`.
#[derive(Clone, Debug)]
struct Span {
    first: Offset,
    end: Offset,
    state: SpanState,
    deliveries: i16,
    /// The number of offsets that were first delivered together with these. Throttled deliveries are fractions of it.
    first_delivery_len: i64,
    /// Whether the span has changed since the last [`Window::take_changes`].
    is_dirty: bool,
}

impl Span {
    fn set(&mut self, state: SpanState) {
        self.state = state;
        self.is_dirty = true;
    }

    /// Ends a delivery that did not succeed.
    fn fail(&mut self, now: Instant, settings: &Settings, is_rejected: bool) {
        let state = if is_rejected || self.deliveries >= settings.delivery_limit {
            if settings.dead_letter_topic.is_some() {
                SpanState::Archiving { is_rejected }
            } else {
                SpanState::Archived
            }
        } else if settings.retry_backoff.0 == 0 {
            AVAILABLE
        } else {
            SpanState::Available { not_before: now + settings.retry_backoff }
        };
        self.set(state);
    }

    fn is_finished(&self) -> bool {
        matches!(self.state, SpanState::Acknowledged | SpanState::Archived)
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

/// The in-flight records of one share partition.
#[derive(Debug)]
pub(super) struct Window {
    /// The share-partition start offset: everything below it is finished.
    start: Offset,
    spans: Vec<Span>,
    /// Counts the changes that must be stored.
    version: u64,
    /// The offset from which each key is deferred, by its checksum.
    deferred: BTreeMap<u32, Offset>,
    /// Whether a change since the last write cannot be merged into the stored state.
    needs_replacement: bool,
}

impl Window {
    /// Restores a window from its stored state. The retry back-off starts again.
    pub(super) fn new(
        start: Offset,
        batches: &[StateBatch],
        deferred_keys: &[DeferredKey],
        now: Instant,
        settings: &Settings,
    ) -> Self {
        let deferred = deferred_keys.iter().map(|key| (key.checksum, start.max(Offset(key.from)))).collect();
        let mut window = Self { start, spans: Vec::new(), version: 0, deferred, needs_replacement: false };
        for batch in batches.iter().filter(|batch| batch.last >= start.0) {
            let state = match batch.state {
                // A record that waited for its key has not failed.
                DeliveryState::Available if batch.deliveries == 0 && settings.order == ShareOrder::Key => AVAILABLE,
                DeliveryState::Available => SpanState::Available { not_before: now + settings.retry_backoff },
                DeliveryState::Acknowledged => SpanState::Acknowledged,
                DeliveryState::Archiving => {
                    // The reason is not stored, but only a rejection comes before the delivery limit.
                    SpanState::Archiving { is_rejected: batch.deliveries < settings.delivery_limit }
                }
                DeliveryState::Archived => SpanState::Archived,
            };
            for span in window.select(start.max(Offset(batch.first)), Offset(batch.last + 1)) {
                span.state = state.clone();
                span.deliveries = batch.deliveries;
                span.first_delivery_len = batch.last + 1 - batch.first;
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
        let acquired = sum(|span| matches!(span.state, SpanState::Acquired { .. }));

        let deferred_from = self.deferred_from();
        let finished = self.spans.iter().filter(|span| span.is_finished() && span.first < deferred_from);
        let finished: i64 = finished.map(|span| span.end.min(deferred_from) - span.first).sum();
        (acquired, (end - self.start - finished).max(0))
    }

    pub(super) fn span_count(&self) -> usize {
        self.spans.len()
    }

    /// Frees most of the unused capacity, and returns the bytes of the spans.
    pub(super) fn trim(&mut self) -> usize {
        if self.spans.capacity() > 4 * (self.spans.len() + 4) {
            self.spans.shrink_to(2 * self.spans.len());
        }
        size_of_val(&*self.spans)
    }

    /// Returns the offset from which each key is deferred, by its checksum.
    pub(super) fn deferred(&self) -> &BTreeMap<u32, Offset> {
        &self.deferred
    }

    /// Returns the lowest offset that may have a deferred record, or [`Offset::MAX`].
    pub(super) fn deferred_from(&self) -> Offset {
        self.deferred.values().copied().min().unwrap_or(Offset::MAX)
    }

    /// Sets the offset from which a key is deferred. The caller archives the key's records from there on, and reopens
    /// those below. [`Self::normalize`] must follow.
    pub(super) fn defer(&mut self, checksum: u32, from: Offset) {
        assert!(from >= self.start, "deferred records are in the window");
        self.deferred.insert(checksum, from);
        self.require_replacement();
    }

    /// Makes deferred records available. [`Self::normalize`] must follow the last call.
    pub(super) fn reopen(&mut self, offsets: Range<Offset>) {
        for span in self.select(offsets.start, offsets.end).iter_mut().filter(|span| span.is_finished()) {
            span.set(AVAILABLE);
            span.deliveries = 0;
        }
        self.require_replacement();
    }

    /// Has the next write replace the stored state.
    pub(super) fn require_replacement(&mut self) {
        self.needs_replacement = true;
        self.version += 1;
    }

    /// Returns the deferred keys if the next write must replace the stored state. The next changes then have all spans.
    pub(super) fn take_replacement(&mut self) -> Option<Vec<DeferredKey>> {
        if !core::mem::take(&mut self.needs_replacement) {
            return None;
        }
        self.mark_all_changed();
        Some(self.deferred.iter().map(|(&checksum, from)| DeferredKey { checksum, from: from.0 }).collect())
    }

    /// Returns the span that has `offset`.
    fn span_at(&self, offset: Offset) -> Option<&Span> {
        self.spans.get(self.spans.partition_point(|span| span.end <= offset)).filter(|span| span.first <= offset)
    }

    pub(super) fn is_finished(&self, offset: Offset) -> bool {
        offset < self.start || self.span_at(offset).is_some_and(Span::is_finished)
    }

    pub(super) fn is_available(&self, offset: Offset) -> bool {
        offset >= self.start && self.span_at(offset).is_none_or(|span| span.state == AVAILABLE)
    }

    /// Returns the member that has locked `offset`.
    pub(super) fn holder(&self, offset: Offset) -> Option<&ShareMember> {
        if let SpanState::Acquired { holder, .. } = &self.span_at(offset)?.state { Some(holder) } else { None }
    }

    /// Returns the first unfinished offset from `from` on.
    pub(super) fn next_unfinished(&self, from: Offset) -> Offset {
        let mut offset = from.max(self.start);
        while let Some(span) = self.span_at(offset).filter(|span| span.is_finished()) {
            offset = span.end;
        }
        offset
    }

    /// Returns a run of only `offset`, if that can be acquired.
    pub(super) fn single_run(&self, offset: Offset, delivery_limit: i16) -> Option<Run> {
        if !self.is_available(offset) {
            return None;
        }
        let deliveries = self.span_at(offset).map_or(0, |span| span.deliveries);
        let is_isolated = shrink(1, deliveries, delivery_limit).is_some();
        Some(Run { first: offset, soft_end: offset + 1, end: offset + 1, is_isolated })
    }

    /// Returns the lowest offsets below `readable_end` that can be acquired, unless the group is ordered by key.
    pub(super) fn next_run(&self, readable_end: Offset, settings: &Settings) -> Option<Run> {
        let is_ordered = settings.order == ShareOrder::Partition;
        let mut run = if is_ordered { self.next_ordered_run()? } else { self.next_unordered_run(settings) };
        run.end = run.end.min(readable_end);
        run.soft_end = run.soft_end.min(run.end);
        if run.first < run.soft_end { Some(run) } else { None }
    }

    /// In an ordered group, only the record at the start offset can be in flight.
    fn next_ordered_run(&self) -> Option<Run> {
        let first = match self.spans.first() {
            Some(span) if span.state != AVAILABLE => return None,
            _ => self.start,
        };
        Some(Run { first, soft_end: first + 1, end: first + 1, is_isolated: true })
    }

    /// Prefers offsets within the window to those that were never acquired.
    fn next_unordered_run(&self, settings: &Settings) -> Run {
        let Some(span) = self.spans.iter().find(|span| span.state == AVAILABLE) else {
            // The last batch may exceed the limit on locks, but not that on the window.
            return Run {
                first: self.end(),
                soft_end: self.start + settings.locks_max,
                end: self.start + limits::SHARE_WINDOW_MAX,
                is_isolated: false,
            };
        };

        let shrunk = shrink(span.first_delivery_len, span.deliveries, settings.delivery_limit);
        let end = shrunk.map_or(span.end, |len| span.end.min(span.first + len));
        // The window is longer than the limit only if the group was ordered by key.
        let end = end.min(self.start + limits::SHARE_WINDOW_MAX);
        Run { first: span.first, soft_end: end, end, is_isolated: shrunk.is_some() }
    }

    /// Locks a prefix of the last run. Returns its delivery count. [`Self::normalize`] must follow the last call.
    pub(super) fn acquire(&mut self, first: Offset, end: Offset, holder: &Arc<ShareMember>, deadline: Instant) -> i16 {
        let [span] = self.select(first, end) else { panic!("a run is within one span") };
        assert_eq!(span.state, AVAILABLE, "only available records are acquired");

        span.state = SpanState::Acquired { holder: Arc::clone(holder), deadline };
        if span.deliveries == 0 {
            span.first_delivery_len = end - first;
        }
        span.deliveries = span.deliveries.saturating_add(1);
        span.deliveries
    }

    /// Archives the available offsets in `first..end`, which have no records to deliver.
    pub(super) fn skip(&mut self, first: Offset, end: Offset) {
        self.skip_unnormalized(first, end);
        self.normalize();
    }

    /// Like [`Self::skip`], for many ranges in a row. [`Self::normalize`] must follow the last call.
    pub(super) fn skip_unnormalized(&mut self, first: Offset, end: Offset) {
        self.archive(first, end, |state| matches!(state, SpanState::Available { .. }));
    }

    /// Archives the offsets below the log start offset, except pending dead letters.
    pub(super) fn handle_log_start(&mut self, log_start: Offset) {
        let is_lost = |state: &SpanState| matches!(state, SpanState::Available { .. } | SpanState::Acquired { .. });
        let mut deleted = self.spans.iter().take_while(|span| span.first < log_start);
        if self.end() < log_start || deleted.any(|span| is_lost(&span.state)) || self.deferred_from() < log_start {
            for from in self.deferred.values_mut() {
                *from = log_start.max(*from);
            }
            self.archive(self.start, log_start, is_lost);
            self.normalize();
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
        for acknowledgement in current.clone() {
            self.check_acknowledgement(member, acknowledgement, settings)?;
        }

        for &Acknowledgement { first, end, outcome } in current {
            // Locks are not stored.
            if outcome != AcknowledgeType::Renew {
                self.version += 1;
            }
            for span in self.select(first.max(start), end) {
                match (outcome, &mut span.state) {
                    (AcknowledgeType::Gap, _) => span.set(SpanState::Archived),
                    (AcknowledgeType::Accept, _) => span.set(SpanState::Acknowledged),
                    (AcknowledgeType::Release | AcknowledgeType::Reject, _) => {
                        span.fail(now, settings, outcome == AcknowledgeType::Reject)
                    }
                    (AcknowledgeType::Renew, SpanState::Acquired { deadline, .. }) => {
                        *deadline = now + settings.lock_duration
                    }
                    (AcknowledgeType::Renew, _) => unreachable!("checked above"),
                }
            }
        }
        self.normalize();
        Ok(())
    }

    fn check_acknowledgement(
        &self,
        member: &ShareMember,
        acknowledgement: &Acknowledgement,
        settings: &Settings,
    ) -> Result<(), ErrorCode> {
        let Acknowledgement { first, end, outcome } = *acknowledgement;
        if end > self.end() {
            let overlaps_window = first < self.end();
            return Err(if overlaps_window { ErrorCode::INVALID_REQUEST } else { ErrorCode::INVALID_RECORD_STATE });
        }

        let from = self.spans.partition_point(|span| span.end <= first);
        let mut spans = self.spans[from..].iter().take_while(|span| span.first < end);
        let is_held =
            |span: &Span| matches!(&span.state, SpanState::Acquired { holder, .. } if holder.is_same_member(member));
        if !spans.all(is_held) || (outcome == AcknowledgeType::Renew && !settings.may_renew) {
            return Err(ErrorCode::INVALID_RECORD_STATE);
        }
        Ok(())
    }

    /// Releases the locks that have expired or whose holder `has_left`, and ends the back-offs that are over.
    pub(super) fn release(&mut self, now: Instant, settings: &Settings, has_left: impl Fn(&ShareMember) -> bool) {
        for span in &mut self.spans {
            match &span.state {
                SpanState::Acquired { holder, deadline } if *deadline <= now || has_left(holder) => {
                    span.fail(now, settings, false);
                    self.version += 1;
                }
                SpanState::Available { not_before } if *not_before <= now => span.state = AVAILABLE,
                _ => {}
            }
        }
        self.normalize();
    }

    /// Returns the time at which [`Self::release`] is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadline = |span: &Span| match span.state {
            SpanState::Acquired { deadline, .. } => Some(deadline),
            SpanState::Available { not_before } if span.state != AVAILABLE => Some(not_before),
            _ => None,
        };
        self.spans.iter().filter_map(deadline).min()
    }

    /// Returns the first dead letters that are not waiting for [`Self::take_changes`].
    pub(super) fn dead_letters(&self) -> Option<DeadLetters> {
        for span in &self.spans {
            if let SpanState::Archiving { is_rejected } = span.state
                && !span.is_dirty
            {
                return Some(DeadLetters {
                    first: span.first,
                    end: span.end,
                    deliveries: span.deliveries,
                    is_rejected,
                });
            }
        }
        None
    }

    /// Archives dead letters that were written or cannot be written.
    pub(super) fn finish_dead_letters(&mut self, first: Offset, end: Offset) {
        self.archive(first, end, |state| matches!(state, SpanState::Archiving { .. }));
        self.normalize();
    }

    /// Returns the spans that changed since the last call.
    pub(super) fn take_changes(&mut self) -> Vec<StateBatch> {
        let mut changes = Vec::new();
        for span in self.spans.iter_mut().filter(|span| span.is_dirty) {
            let (state, deliveries) = match span.state {
                SpanState::Available { .. } => (DeliveryState::Available, span.deliveries),
                // An acquisition is not stored, so neither is its delivery.
                SpanState::Acquired { .. } => (DeliveryState::Available, span.deliveries - 1),
                SpanState::Acknowledged => (DeliveryState::Acknowledged, span.deliveries),
                SpanState::Archiving { .. } => (DeliveryState::Archiving, span.deliveries),
                SpanState::Archived => (DeliveryState::Archived, span.deliveries),
            };
            changes.push(StateBatch { first: span.first.0, last: span.end.0 - 1, state, deliveries });
            span.is_dirty = false;
        }
        changes
    }

    /// Joins finished neighbours, so that a window which one record holds open does not grow with the later records.
    ///
    /// The result takes precedence over each of its parts in the stored state, which therefore joins them too.
    pub(super) fn join_finished(&mut self) {
        self.spans.dedup_by(|next, span| {
            let is_joined = span.is_finished() && next.is_finished();
            if is_joined {
                span.end = next.end;
                span.deliveries = span.deliveries.max(next.deliveries);
                span.set(SpanState::Archived);
            }
            is_joined
        });
    }

    /// Includes every span in the next changes, after a write failed.
    pub(super) fn mark_all_changed(&mut self) {
        for span in &mut self.spans {
            span.is_dirty = true;
        }
    }

    fn archive(&mut self, first: Offset, end: Offset, is_affected: impl Fn(&SpanState) -> bool) {
        for span in self.select(first, end) {
            if is_affected(&span.state) {
                span.set(SpanState::Archived);
            }
        }
        self.version += 1;
    }

    /// Returns the spans of exactly `first..end`, splitting spans and extending the window as needed.
    fn select(&mut self, first: Offset, end: Offset) -> &mut [Span] {
        assert!(self.start <= first && first < end, "the range is not empty or below the window");
        if end > self.end() {
            let first = self.end();
            self.spans.push(Span {
                first,
                end,
                state: AVAILABLE,
                deliveries: 0,
                first_delivery_len: 0,
                is_dirty: false,
            });
        }

        let from = self.split_at(first);
        let to = self.split_at(end);
        &mut self.spans[from..to]
    }

    /// Makes `offset` a boundary between spans, and returns the number of spans below it.
    fn split_at(&mut self, offset: Offset) -> usize {
        let at = self.spans.partition_point(|span| span.end <= offset);
        let Some(span) = self.spans.get_mut(at).filter(|span| span.first < offset) else { return at };

        let rest = Span { first: offset, ..span.clone() };
        span.end = offset;
        self.spans.insert(at + 1, rest);
        at + 1
    }

    /// Advances the start offset and joins equal neighbours.
    pub(super) fn normalize(&mut self) {
        let mut start_max = Offset::MAX;
        if !self.deferred.is_empty() {
            // No record is archived beyond the window, so a key that has caught up with its end is ordinary again.
            let end = self.end();
            if self.deferred.extract_if(.., |_, from| *from >= end).count() > 0 {
                self.require_replacement();
            }
            start_max = self.deferred_from();
            self.split_at(start_max);
        }

        let finished = self.spans.iter().take_while(|span| span.is_finished() && span.end <= start_max).count();
        if let Some(last) = self.spans.drain(..finished).next_back() {
            self.start = last.end;
        }

        self.spans.dedup_by(|next, span| {
            let is_equal = next.deliveries == span.deliveries && next.state == span.state;
            if is_equal {
                span.end = next.end;
                span.first_delivery_len = span.first_delivery_len.max(next.first_delivery_len);
                span.is_dirty |= next.is_dirty;
            }
            is_equal
        });
    }
}

/// Returns how many records to deliver together if they have failed repeatedly, so that one bad record does not use up
/// the deliveries of its neighbours. As in Kafka, the `len` of their first delivery halves with each one from half the
/// limit on, and is 1 at the end.
fn shrink(len: i64, deliveries: i16, limit: i16) -> Option<i64> {
    let half_limit = (limit - limit / 2).max(2);
    if deliveries < half_limit {
        None
    } else if deliveries >= limit - 1 {
        Some(1)
    } else {
        let halvings = i32::from(deliveries - half_limit + 1).min(63);
        Some((len >> halvings).max(1))
    }
}
