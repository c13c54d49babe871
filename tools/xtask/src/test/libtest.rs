//! Parses the output of Rust's test harness. Child processes of the tests write to the same log, so any other line is allowed.

use super::outcome::{Outcome, Skip};

/// Returns the ignored tests whose reason, in `#[ignore = "..."]`, is one of the satisfied `requirements`.
pub(super) fn runnable_ignored_tests<'a>(log: &'a str, requirements: &[&str]) -> Vec<&'a str> {
    log.lines().filter_map(|line| runnable_ignored_test(line, requirements)).collect()
}

fn runnable_ignored_test<'a>(line: &'a str, requirements: &[&str]) -> Option<&'a str> {
    let (test, rest) = line.strip_prefix("test ")?.split_once(' ')?;
    let (_, reason) = rest.rsplit_once(" ignored, ")?;
    if requirements.contains(&reason) { Some(test) } else { None }
}

/// Parses `test NAME ... ignored, REASON` into the name and the reason, which is optional.
fn ignored_test(line: &str) -> Option<(&str, &str)> {
    let (test, rest) = line.strip_prefix("test ")?.split_once(" ... ignored")?;
    Some((test, rest.strip_prefix(", ").unwrap_or("no reason given")))
}

/// Returns the number of runs that reached their summary line.
pub(super) fn completed_runs(log: &str) -> usize {
    log.lines().filter(|line| line.starts_with("test result:")).count()
}

/// Sums up all runs in the log of `job`. Ignored tests whose requirement is satisfied have run again, so are not skipped.
pub(super) fn outcome(job: &str, log: &str, requirements: &[&str]) -> Outcome {
    let mut outcome = Outcome::default();
    let mut ignored = 0;
    let mut run_again = 0;

    for line in log.lines() {
        if line.starts_with("test result:") {
            // test result: ok. 3 passed; 0 failed; 1 ignored; ...
            let count = |index| line.split(' ').nth(index).and_then(|word| word.parse::<usize>().ok()).unwrap_or(0);
            outcome.passed += count(3);
            outcome.failed += count(5);
            ignored += count(7);
        } else if runnable_ignored_test(line, requirements).is_some() {
            run_again += 1;
        } else if let Some((test, reason)) = ignored_test(line) {
            outcome.skips.push(Skip { test: format!("{job} {test}"), reason: reason.to_owned() });
        } else if let Some(stall) = line.strip_prefix("stall: ") {
            outcome.stalls.push(format!("{job} {stall}"));
        }
    }

    outcome.skipped = ignored.saturating_sub(run_again);
    outcome
}

/// Returns the lines in which the simulator names its seeds, which differ from commit to commit.
pub(super) fn replay_lines(log: &str) -> impl Iterator<Item = &str> {
    log.lines().filter(|line| line.starts_with("seeds ") && line.contains("; replay: "))
}

/// A log, divided into the output of each failed test and the rest.
#[derive(Default)]
pub(super) struct Failures<'a> {
    pub(super) tests: Vec<FailedTest<'a>>,
    pub(super) uncaptured: Vec<&'a str>,
}

pub(super) struct FailedTest<'a> {
    pub(super) name: &'a str,
    /// The lines of its `---- NAME stdout ----` section, without blank ones. Empty if the harness ended before printing it.
    pub(super) output: Vec<&'a str>,
}

pub(super) fn failures(log: &str) -> Failures<'_> {
    let mut failures = Failures::default();
    // The index of the test whose section contains the current line.
    let mut section = None;

    for line in log.lines().filter(|line| !line.is_empty()) {
        if let Some(name) = between(line, "---- ", " stdout ----") {
            section = Some(failures.index_of(name));
        } else if line == "failures:" {
            // This heading comes before the first section, and again after the last.
            section = None;
        } else if let Some(index) = section {
            failures.tests[index].output.push(line);
        } else {
            if let Some(name) = between(line, "test ", " ... FAILED") {
                failures.index_of(name.trim_end_matches(" - should panic"));
            }
            failures.uncaptured.push(line);
        }
    }
    failures
}

fn between<'a>(line: &'a str, prefix: &str, suffix: &str) -> Option<&'a str> {
    line.strip_prefix(prefix)?.strip_suffix(suffix)
}

impl<'a> Failures<'a> {
    /// Adds the test if it is new.
    fn index_of(&mut self, name: &'a str) -> usize {
        if let Some(index) = self.tests.iter().position(|test| test.name == name) {
            return index;
        }
        self.tests.push(FailedTest { name, output: Vec::new() });
        self.tests.len() - 1
    }
}

impl<'a> FailedTest<'a> {
    /// Returns the lines of each panic: its location and its message, without the backtrace.
    pub(super) fn panics(&self) -> Vec<&[&'a str]> {
        let starts_panic = |line: &str| line.starts_with("thread '") && line.contains(" panicked at ");
        let ends_panic =
            |line: &str| starts_panic(line) || line == "stack backtrace:" || line.starts_with("note: run with `RUST_");

        let mut panics = Vec::new();
        for (start, line) in self.output.iter().enumerate() {
            if starts_panic(line) {
                let message_lines = self.output[start + 1..].iter().take_while(|line| !ends_panic(line)).count();
                panics.push(&self.output[start..=start + message_lines]);
            }
        }
        panics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUIREMENTS: &[&str] = &["full tier", "needs io_uring"];

    const LOG: &str = "
running 7 tests
test a::passes ... ok
test a::large ... ignored, full tier
test ring ... output of a child ignored, needs io_uring
test mounts ... ignored, needs root
test similar ... ignored, full tier only
test plain ... ignored
stall: Produce took 6 s
seeds 5..9; replay: sim --from 5
seeds are random
test fails ... FAILED

test result: FAILED. 1 passed; 1 failed; 5 ignored; 0 measured; 0 filtered out; finished in 0.01s

running 2 tests
test a::large ... ok
test ring ... ok

test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 5 filtered out; finished in 0.01s
";

    #[test]
    fn selects_ignored_tests_by_their_exact_reason() {
        assert_eq!(runnable_ignored_tests(LOG, REQUIREMENTS), ["a::large", "ring"]);
        assert!(runnable_ignored_tests(LOG, &[]).is_empty());
    }

    #[test]
    fn sums_up_both_runs() {
        let expected = Outcome {
            passed: 3,
            failed: 1,
            skipped: 3,
            skips: vec![
                skip("j mounts", "needs root"),
                skip("j similar", "full tier only"),
                skip("j plain", "no reason given"),
            ],
            stalls: vec!["j Produce took 6 s".into()],
        };
        assert_eq!(outcome("j", LOG, REQUIREMENTS), expected);
        assert_eq!(completed_runs(LOG), 2);
        assert_eq!(Vec::from_iter(replay_lines(LOG)), ["seeds 5..9; replay: sim --from 5"]);
    }

    #[test]
    fn a_crashed_run_has_no_counts() {
        let log = "running 2 tests\ntest a ... ok\ntest b ... ignored, full tier\ntest c ... ";
        assert_eq!(outcome("j", log, REQUIREMENTS), Outcome::default());
        assert_eq!(completed_runs(log), 0);
    }

    #[test]
    fn names_of_doctests_contain_spaces() {
        let log = "test wire/src/lib.rs - f (line 3) ... ignored";
        assert_eq!(outcome("j", log, &[]).skips, [skip("j wire/src/lib.rs - f (line 3)", "no reason given")]);
    }

    fn skip(test: &str, reason: &str) -> Skip {
        Skip { test: test.to_owned(), reason: reason.to_owned() }
    }
}
