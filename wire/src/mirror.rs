//! The state of a mirrored topic, which `corelog mirror` keeps in a topic config and brokers enforce.
//!
//! ```text
//! Following -> CutOver                                  a planned move
//! Following -> Fencing -> Aborting -> FailedOver        a fail-over
//! any writable topic -> Saving -> Truncating -> Following        a fail-back
//! ```
//!
//! Every change raises the *mirror epoch*. Brokers refuse a change that does not, and an
//! [import](crate::record_batch::import) with another epoch. A process that has missed a change is thereby fenced.

use alloc::vec::Vec;
use core::fmt;

/// The topic config that holds a [`MirrorState`].
pub const STATE_CONFIG: &str = "corelog.mirror.state";

/// A timestamp for ListOffsets that selects the offset from which the replica's compaction has read no record. It fails
/// with `OFFSET_NOT_AVAILABLE` outside a fail-back, where that offset could still grow.
pub const EARLIEST_UNCOMPACTED_TIMESTAMP: i64 = -100;

/// The role of a topic, or its progress between two roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// Mirrors import the source's records. A topic that was never mirrored has this phase too.
    #[default]
    Following,
    /// Writable after a planned move.
    CutOver,
    /// The leaders are learning that they must refuse the mirrors.
    Fencing,
    /// The forks are known, and the open transactions are being aborted.
    Aborting,
    /// Writable after a fail-over.
    FailedOver,
    /// A former primary's logs are frozen, while its records beyond the forks are saved.
    Saving,
    /// The replicas truncate their logs at the forks. The transactions that were open there are then aborted.
    Truncating,
    /// The topic holds the records that a fail-back has removed from another topic.
    Saved,
}

const PHASE_NAMES: [(Phase, &str); 8] = [
    (Phase::Following, "following"),
    (Phase::CutOver, "cut-over"),
    (Phase::Fencing, "fencing"),
    (Phase::Aborting, "aborting"),
    (Phase::FailedOver, "failed-over"),
    (Phase::Saving, "saving"),
    (Phase::Truncating, "truncating"),
    (Phase::Saved, "saved"),
];

/// The point up to which the two copies of a partition are equal. Its text form is `END` or `END/OPEN/STABLE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fork {
    /// The first offset that was not copied.
    pub end: i64,
    /// The number of transactions that were open there. Their abort markers take the offsets from `end` on.
    pub open: u32,
    /// The first offset of those transactions, or else `end`.
    pub stable: i64,
}

impl Fork {
    /// Returns a fork without open transactions.
    pub fn at(end: i64) -> Self {
        Self { end, open: 0, stable: end }
    }

    /// Returns the offset after the abort markers.
    pub fn markers_end(self) -> i64 {
        self.end.saturating_add(self.open.into())
    }

    fn parse(text: &str) -> Option<Self> {
        let fork = match text.split('/').collect::<Vec<_>>()[..] {
            [end] => Self::at(end.parse().ok()?),
            [end, open, stable] => {
                Self { end: end.parse().ok()?, open: open.parse().ok()?, stable: stable.parse().ok()? }
            }
            _ => return None,
        };
        (0..=fork.end).contains(&fork.stable).then_some(fork)
    }
}

/// The value of [`STATE_CONFIG`]. Its text form is `EPOCH:PHASE:FORKED_MS`, followed by `:FORK` for each partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorState {
    /// The mirror epoch.
    pub epoch: u32,
    /// The phase.
    pub phase: Phase,
    /// The Unix time of the fork in milliseconds, or 0.
    pub forked_ms: i64,
    /// By partition index. Empty if they are not known.
    pub forks: Vec<Fork>,
}

impl MirrorState {
    /// Parses the text form. An empty text is the default state.
    pub fn parse(text: &str) -> Option<Self> {
        if text.is_empty() {
            return Some(Self::default());
        }

        let mut fields = text.split(':');
        let epoch = fields.next()?.parse().ok()?;
        let name = fields.next()?;
        let (phase, _) = *PHASE_NAMES.iter().find(|(_, known)| *known == name)?;
        let forked_ms = fields.next()?.parse().ok()?;
        let forks = fields.map(Fork::parse).collect::<Option<_>>()?;
        Some(Self { epoch, phase, forked_ms, forks })
    }
}

impl fmt::Display for MirrorState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name) = PHASE_NAMES.iter().find(|(phase, _)| *phase == self.phase).expect("every phase has a name");
        write!(f, "{}:{name}:{}", self.epoch, self.forked_ms)?;
        for Fork { end, open, stable } in &self.forks {
            write!(f, ":{end}")?;
            if *open > 0 {
                write!(f, "/{open}/{stable}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn text_round_trips() {
        let text = "3:failed-over:17:0:90/2/85";
        let state = MirrorState::parse(text).unwrap();
        assert_eq!(state.forks, [Fork::at(0), Fork { end: 90, open: 2, stable: 85 }]);
        assert_eq!(state.to_string(), text);
    }

    #[test]
    fn rejects_malformed_text() {
        for text in ["1", "1:saving", "-1:saving:0", "1:other:0", "1:saving:0:", "1:saving:0:-1", "1:saving:0:5/1/6"] {
            assert_eq!(MirrorState::parse(text), None, "{text}");
        }
    }
}
