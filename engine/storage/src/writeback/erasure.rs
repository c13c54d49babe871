//! Erases the journal's copies of deleted records.
//!
//! A busy journal soon overwrites them. Otherwise its newest file is ended, a checkpoint releases it, and the free files are
//! emptied. The files of a backlog go once that is copied, which only `corelog.journal.erase.max.ms` forces.

use alloc::collections::VecDeque;

use corelog_base::types::{Instant, Micros};

use super::context::WriteBackContext;
use crate::backlog::Age;

const CHECK_INTERVAL: Micros = Micros::from_secs(10);
/// The time that the journal gets to overwrite deleted records by itself. The deletions within it are erased together.
const DELAY: Micros = Micros::from_secs(60);
/// With a deadline, the backlog is copied one to two such parts of it after it was written. Copying gets half of the device,
/// so it takes up to four more.
const DEADLINE_PARTS: u64 = 8;

/// The end of the journal at some time.
#[derive(Clone, Copy, Debug, Default)]
struct JournalEnd {
    at: Instant,
    /// All records were in files with a lower ordinal.
    ordinal: u64,
}

/// The deletions whose records may remain in a shard's journal.
#[derive(Debug, Default)]
pub(super) struct Erasure {
    deadline: Option<Micros>,
    deletions: VecDeque<JournalEnd>,
    /// The backlog below this ordinal must be copied, and from the time of `next_copy` on, that below its ordinal.
    copy_below: u64,
    next_copy: JournalEnd,
    /// The generation of the checkpoint at the last check.
    generation: u64,
    pub(super) check_at: Option<Instant>,
    /// The age of the oldest deletion at the last check.
    pub(super) age: Micros,
}

impl Erasure {
    pub(super) fn new(deadline: Option<Micros>) -> Self {
        Self { deadline, check_at: deadline.map(|_| Instant::ZERO), ..Self::default() }
    }

    /// Returns whether the deadline requires a backlog of this age to be copied. Other shards cannot erase their records
    /// from inherited files, so those are always due.
    pub(super) fn must_copy(&self, oldest: Option<Age>) -> bool {
        self.deadline.is_some() && oldest.is_some_and(|age| age < Age::Own(self.copy_below))
    }

    /// Notes new deletions, and erases those that are due. Returns whether that needs a checkpoint after `generation`.
    #[inline]
    pub(super) fn poll(&mut self, now: Instant, generation: u64, cx: &mut WriteBackContext<'_>) -> bool {
        if cx.partitions.has_deleted_records {
            cx.partitions.has_deleted_records = false;
            self.add_deletion(now, cx.journal.next_ordinal());
        }
        self.check_at.take_if(|at| *at <= now).is_some() && !cx.slots.is_stopping && self.check(now, generation, cx)
    }

    #[cold]
    fn add_deletion(&mut self, at: Instant, ordinal: u64) {
        match self.deletions.back_mut() {
            Some(last) if last.ordinal == ordinal || at < last.at + DELAY => last.ordinal = ordinal,
            _ => self.deletions.push_back(JournalEnd { at, ordinal }),
        }
        self.check_at.get_or_insert(at + CHECK_INTERVAL);
    }

    #[cold]
    fn check(&mut self, now: Instant, generation: u64, cx: &mut WriteBackContext<'_>) -> bool {
        let erased_below = cx.journal.erased_below();
        while self.deletions.pop_front_if(|deletion| deletion.ordinal <= erased_below).is_some() {}
        self.age = self.deletions.front().map_or(Micros(0), |oldest| now.saturating_duration_since(oldest.at));
        if self.deadline.is_some() || !self.deletions.is_empty() {
            self.check_at = Some(now + CHECK_INTERVAL);
        }

        // Any record may be deleted at any time, so a deadline limits the age of the whole backlog.
        let newest = cx.journal.newest_ordinal().unwrap_or(0);
        if let Some(deadline) = self.deadline
            && now >= self.next_copy.at
        {
            self.copy_below = self.next_copy.ordinal;
            self.next_copy = JournalEnd { at: now + Micros(deadline.0 / DEADLINE_PARTS), ordinal: newest + 1 };
        }

        let is_quiet = core::mem::replace(&mut self.generation, generation) == generation;
        let Some(due) = self.deletions.iter().rfind(|deletion| deletion.at + DELAY <= now) else { return false };
        cx.journal.erase_below(due.ordinal);
        is_quiet && cx.journal.replay_ordinal() < newest
    }
}
