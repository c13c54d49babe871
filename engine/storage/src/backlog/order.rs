//! The order in which copying frees journal files soonest.
//!
//! A log that has moved between shards has a *run* of spans in each of several journals, and is copied in log order. So a journal's
//! oldest file can be freed only if no later run needs it.

use alloc::collections::BTreeSet;

use crate::journal::JournalId;
use crate::log::backlog::Span;

/// A journal file. The files of other journals count as older than the shard's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Age {
    Inherited(JournalId, u64),
    Own(u64),
}

impl Age {
    /// Returns an age beyond all files of the same journal.
    fn journal_end(self) -> Self {
        match self {
            Self::Inherited(journal, _) => Self::Inherited(journal, u64::MAX),
            Self::Own(_) => Self::Own(u64::MAX),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    /// The oldest file that it needs.
    age: Age,
    is_first: bool,
    log: u32,
}

impl Run {
    fn lowest(age: Age) -> Self {
        Self { age, is_first: false, log: 0 }
    }
}

/// The runs of some logs, which the caller numbers.
#[derive(Debug, Default)]
pub(crate) struct CopyOrder {
    own: Option<JournalId>,
    runs: BTreeSet<Run>,
}

fn runs_of<'a>(
    own: Option<JournalId>,
    log: u32,
    spans: impl IntoIterator<Item = &'a Span>,
) -> impl Iterator<Item = Run> {
    let mut last_journal = None;
    spans.into_iter().filter_map(move |&Span { journal, first_ordinal, .. }| {
        let previous = last_journal.replace(journal);
        let age = if Some(journal) == own { Age::Own(first_ordinal) } else { Age::Inherited(journal, first_ordinal) };
        (previous != Some(journal)).then_some(Run { age, is_first: previous.is_none(), log })
    })
}

impl CopyOrder {
    /// Creates the order for the shard that writes `journal`.
    pub(super) fn of_shard(journal: JournalId) -> Self {
        Self { own: Some(journal), runs: BTreeSet::new() }
    }

    pub(crate) fn add<'a>(&mut self, log: u32, spans: impl IntoIterator<Item = &'a Span>) {
        self.runs.extend(runs_of(self.own, log, spans));
    }

    /// Removes a log, whose `spans` must not have changed since [`Self::add`].
    pub(crate) fn remove<'a>(&mut self, log: u32, spans: impl IntoIterator<Item = &'a Span>) {
        for run in runs_of(self.own, log, spans) {
            // Two later runs may be equal.
            assert!(self.runs.remove(&run) || !run.is_first, "the log was added");
        }
    }

    /// Returns the oldest file that any log needs.
    pub(super) fn oldest(&self) -> Option<Age> {
        self.runs.first().map(|run| run.age)
    }

    /// Iterates over the logs to copy next, each with the oldest file of its first run.
    pub(crate) fn logs(&self) -> impl Iterator<Item = (Age, u32)> {
        let next_journal = |run: &&Run| self.runs.range(Run::lowest(run.age.journal_end())..).next();
        let ready = core::iter::successors(self.runs.first(), next_journal).find(|run| run.is_first);

        // No journal is ready if logs have moved in both directions within one file.
        let runs = ready.map_or_else(|| self.runs.range(..), |run| self.runs.range(*run..));
        runs.filter(|run| run.is_first).map(|run| (run.age, run.log))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_waits_for_the_earlier_run_of_a_moved_log() {
        let age = |shard, ordinal| Age::Inherited(JournalId { shard, ..JournalId::default() }, ordinal);
        let run = |age, is_first, log| Run { age, is_first, log };
        let next = |runs: &[Run]| CopyOrder { own: None, runs: runs.iter().copied().collect() }.logs().next();

        // Log 1 moved to journal 0 at its file 5, and log 2 stayed in journal 1.
        let others = [run(age(1, 2), true, 1), run(age(0, 5), false, 1), run(age(1, 1), true, 2)];
        let with_log_0_at = |ordinal| next(&[&others[..], &[run(age(0, ordinal), true, 0)]].concat());
        assert_eq!(with_log_0_at(4), Some((age(0, 4), 0)));
        assert_eq!(with_log_0_at(5), Some((age(1, 1), 2)));

        let swapped = [0, 1].map(|log| [run(age(log, 1), true, log.into()), run(age(1 - log, 1), false, log.into())]);
        assert_eq!(next(swapped.as_flattened()), Some((age(0, 1), 0)));
    }
}
