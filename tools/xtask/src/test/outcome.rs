//! The counts of passed, failed and skipped tests.

/// The result of one job, or the sum of several.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Outcome {
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) skipped: usize,
    /// The names of skipped tests, with the reasons.
    pub(super) skip_notes: Vec<String>,
    /// Slow responses that a test has tolerated.
    pub(super) stalls: Vec<String>,
}

impl Outcome {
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
