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

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

/// The topic config that holds a [`MirrorState`].
pub const STATE_CONFIG: &str = "corelog.mirror.state";

/// The forks in one config. A value has at most 32 KiB, and brokers parse [`STATE_CONFIG`] for each replica that they open.
const FORKS_PER_CONFIG: usize = 256;

/// Returns the name of the config with the forks from partition `number * FORKS_PER_CONFIG` on.
fn config_name(number: usize) -> String {
    if number == 0 { STATE_CONFIG.into() } else { format!("{STATE_CONFIG}.{number}") }
}

/// Returns whether a topic config continues [`STATE_CONFIG`] with the forks of further partitions.
pub fn is_continuation(name: &str) -> bool {
    let number = name.strip_prefix(STATE_CONFIG).and_then(|suffix| suffix.strip_prefix('.'));
    number.is_some_and(|it| it.len() <= 3 && it.parse::<u16>().is_ok())
}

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
        let fork = match text.split_once('/') {
            None => Self::at(text.parse().ok()?),
            Some((end, rest)) => {
                let (open, stable) = rest.split_once('/')?;
                Self { end: end.parse().ok()?, open: open.parse().ok()?, stable: stable.parse().ok()? }
            }
        };
        (0..=fork.end).contains(&fork.stable).then_some(fork)
    }
}

/// The state of a topic. Its text form is `EPOCH:PHASE:FORKED_MS`, followed by `:FORK` for each partition.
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

    /// Reads the state from a topic's configs. Continuations that an earlier state has left are ignored.
    pub fn from_configs<'a>(value_of: impl Fn(&str) -> Option<&'a str>) -> Self {
        let mut parts = (0..).map_while(|number| value_of(&config_name(number)).and_then(Self::parse));
        let mut state = parts.next().unwrap_or_default();
        for part in parts.take_while(|part| part.epoch == state.epoch) {
            state.forks.extend(part.forks);
        }
        state
    }

    /// Returns the configs that store the state in a topic with this many partitions. Those without a value are deleted.
    pub fn to_configs(&self, partitions: usize) -> Vec<(String, Option<String>)> {
        let mut chunks = self.forks.chunks(FORKS_PER_CONFIG);
        let count = chunks.len().max(partitions.div_ceil(FORKS_PER_CONFIG));
        let text = |forks: &[Fork]| Self { forks: forks.to_vec(), ..*self }.to_string();

        let mut configs = Vec::from([(config_name(0), Some(text(chunks.next().unwrap_or_default())))]);
        configs.extend((1..count).map(|number| (config_name(number), chunks.next().map(text))));
        configs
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
    use super::*;

    #[test]
    fn text_round_trips() {
        let text = "3:failed-over:17:0:90/2/85";
        let state = MirrorState::parse(text).unwrap();
        assert_eq!(state.forks, [Fork::at(0), Fork { end: 90, open: 2, stable: 85 }]);
        assert_eq!(state.to_string(), text);
    }

    #[test]
    fn wide_state_continues_in_further_configs() {
        let longest = |index| Fork { end: i64::MAX, open: u32::MAX, stable: i64::MAX - index };
        let mut stored = alloc::collections::BTreeMap::new();
        // The second state leaves a continuation of the first.
        for (epoch, forks, partitions, configs) in [(1, 513, 513, 3), (2, 512, 0, 3), (3, 0, 513, 1)] {
            let state = MirrorState { epoch, forks: (0..forks).map(longest).collect(), ..Default::default() };
            stored.extend(state.to_configs(partitions));
            assert_eq!(MirrorState::from_configs(|name| stored.get(name)?.as_deref()), state);
            assert_eq!(stored.values().flatten().count(), configs);
            assert!(stored.values().flatten().all(|text| text.len() <= crate::limits::STRING_BYTES_MAX));
        }
        assert!(stored.keys().all(|name| is_continuation(name) == (name != STATE_CONFIG)));
    }

    #[test]
    fn rejects_malformed_text() {
        for text in ["1", "1:saving", "-1:saving:0", "1:other:0", "1:saving:0:", "1:saving:0:-1", "1:saving:0:5/1/6"] {
            assert_eq!(MirrorState::parse(text), None, "{text}");
        }
    }
}
