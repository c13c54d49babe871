//! The counts of passed, failed and skipped tests.

use std::collections::BTreeMap;
use std::fmt;

/// A test that did not run.
#[derive(Debug, PartialEq)]
pub(super) struct Skip {
    pub(super) test: String,
    pub(super) reason: String,
}

impl fmt::Display for Skip {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} ({})", self.test, self.reason)
    }
}

/// The result of one job, or the sum of several.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Outcome {
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) skipped: usize,
    pub(super) skips: Vec<Skip>,
    /// Slow responses that a test has tolerated.
    pub(super) stalls: Vec<String>,
}

impl Outcome {
    /// Formats the counts as in `9 passed, 0 failed, 3 skipped (full tier: 2, needs root: 1)`.
    pub(super) fn summary(&self) -> String {
        let counts = format!("{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped);
        if self.skips.is_empty() {
            return counts;
        }

        let mut reasons = BTreeMap::<&str, usize>::new();
        for skip in &self.skips {
            *reasons.entry(&skip.reason).or_default() += 1;
        }
        let reasons = Vec::from_iter(reasons.iter().map(|(reason, count)| format!("{reason}: {count}")));
        format!("{counts} ({})", reasons.join(", "))
    }

    pub(super) fn verdict(&self) -> &'static str {
        if self.failed > 0 {
            "FAILED"
        } else if self.passed == 0 && self.skipped > 0 {
            "skipped"
        } else {
            "ok"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts() {
        let verdict = |passed, failed, skipped| Outcome { passed, failed, skipped, ..Outcome::default() }.verdict();
        assert_eq!(verdict(0, 0, 0), "ok");
        assert_eq!(verdict(1, 0, 1), "ok");
        assert_eq!(verdict(0, 0, 1), "skipped");
        assert_eq!(verdict(0, 1, 1), "FAILED");
        assert_eq!(verdict(9, 1, 0), "FAILED");
    }
}
