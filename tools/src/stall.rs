//! Stall detection: decides when to warn or give up while a topic is unavailable.
//!
//! Each stall is reported once, and short stalls not at all. The caller supplies elapsed time.

use std::time::Duration;

/// Default warning threshold, long enough for a leader change or a quick broker restart.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The action that the caller should take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    GoOn,
    Tell,
    GiveUp,
}

/// Tracks the duration of the current stall.
#[derive(Debug)]
pub(crate) struct Vigil {
    silence: Duration,
    /// `None` waits forever.
    patience: Option<Duration>,
    /// Duration of the current stall, if there is one.
    waited: Option<Duration>,
    is_told: bool,
}

impl Vigil {
    pub(crate) fn new(patience: Option<Duration>) -> Self {
        Self { silence: SILENCE_MAX, patience, waited: None, is_told: false }
    }

    /// Creates a monitor with a custom warning threshold and no timeout.
    pub(crate) fn of_usual(silence: Duration) -> Self {
        Self { silence, ..Self::new(None) }
    }

    /// Adds time spent waiting for the broker. Callers exclude time blocked on output.
    pub(crate) fn pass(&mut self, time: Duration) {
        if let Some(waited) = &mut self.waited {
            *waited += time;
        }
    }

    /// Records whether the operation is stalled and returns the action to take.
    pub(crate) fn look(&mut self, is_there: bool) -> Verdict {
        if !is_there {
            (self.waited, self.is_told) = (None, false);
            return Verdict::GoOn;
        }
        let waited = *self.waited.get_or_insert(Duration::ZERO);
        if self.patience.is_some_and(|patience| waited >= patience) {
            return Verdict::GiveUp;
        }
        if self.is_told || waited < self.silence {
            return Verdict::GoOn;
        }
        self.is_told = true;
        Verdict::Tell
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one sample per second.
    fn verdicts<const N: usize>(vigil: &mut Vigil, is_there: [bool; N]) -> [Verdict; N] {
        is_there.map(|is_there| {
            let verdict = vigil.look(is_there);
            vigil.pass(Duration::from_secs(1));
            verdict
        })
    }

    #[test]
    fn warns_once_and_ignores_short_stalls() {
        let mut vigil = Vigil::new(None);
        assert_eq!(verdicts(&mut vigil, [false, true, true, true, false, false]), [Verdict::GoOn; 6]);
        let told = [Verdict::GoOn, Verdict::GoOn, Verdict::GoOn, Verdict::Tell, Verdict::GoOn];
        assert_eq!(verdicts(&mut vigil, [true; 5]), told);
        assert_eq!(verdicts(&mut vigil, [true; 100]), [Verdict::GoOn; 100]);
        vigil.look(false);
        assert_eq!(verdicts(&mut vigil, [true; 5]), told, "a new stall warns again");
    }

    #[test]
    fn gives_up_after_timeout() {
        let mut vigil = Vigil::new(Some(Duration::from_secs(2)));
        assert_eq!(verdicts(&mut vigil, [true, true, false]), [Verdict::GoOn; 3]);
        vigil.look(false);
        assert_eq!(verdicts(&mut vigil, [true; 3]), [Verdict::GoOn, Verdict::GoOn, Verdict::GiveUp]);
    }
}
