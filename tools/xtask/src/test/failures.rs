//! Describes failed jobs from their logs.
//!
//! CI services show only the end of the output. The excerpts are therefore short, and ordered so that compiler output
//! cannot displace the message of a failed test.

use std::fmt::Write;

use super::libtest::{self, FailedTest};

/// Lines from the end of a compiler's or a script's log.
const COMPILER_LINES: usize = 60;
const SCRIPT_LINES: usize = 150;

/// Lines from the output of a test binary that belongs to no single test, such as that of its child processes.
const UNCAPTURED_LINES: usize = 30;

/// Lines from the output of one failed test. Many failed tests share [`ALL_TESTS_LINES`], down to the minimum.
const MAX_TEST_LINES: usize = 50;
const MIN_TEST_LINES: usize = 5;
const ALL_TESTS_LINES: usize = 200;

/// Lines from the start of a panic message.
const MESSAGE_LINES: usize = 8;

/// A failed `assert_eq!` can print megabytes on one line.
const LINE_CHARS: usize = 500;

/// The source of a log. Excerpts are printed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogKind {
    /// Lints, instruction counts and rustdoc, whose logs consist mostly of build output.
    Compiler,
    Script,
    TestHarness,
}

/// Returns the part of a failed job's log that is most likely to explain the failure.
pub(super) fn excerpt(kind: LogKind, log: &str) -> String {
    match kind {
        LogKind::Compiler => tail(log.lines(), COMPILER_LINES),
        LogKind::Script => tail(log.lines(), SCRIPT_LINES),
        LogKind::TestHarness => harness_excerpt(log),
    }
}

fn harness_excerpt(log: &str) -> String {
    let failures = libtest::failures(log);
    let mut text = tail(failures.uncaptured.iter().copied(), UNCAPTURED_LINES);

    let lines_per_test = (ALL_TESTS_LINES / failures.tests.len().max(1)).clamp(MIN_TEST_LINES, MAX_TEST_LINES);
    for test in failures.tests.iter().filter(|test| !test.output.is_empty()) {
        let _ = writeln!(text, "---- {} stdout ----", test.name);
        text += &tail(test.output.iter().copied(), lines_per_test);
    }
    text
}

/// Lists the failed tests of a test binary, each with its panic message.
pub(super) fn panic_messages(job: &str, log: &str) -> String {
    let failures = libtest::failures(log);
    let mut text = String::new();

    for test in &failures.tests {
        let _ = writeln!(text, "failed test: {job} {}", test.name);
        for line in message(test) {
            let _ = writeln!(text, "    {}", clip(line));
        }
    }

    // After a crash or a timeout, the harness has named no test. The runner's own last lines give the cause.
    if failures.tests.is_empty() {
        let _ = writeln!(text, "failed test: {job} (the binary did not finish)");
        for line in tail(log.lines(), 3).lines() {
            let _ = writeln!(text, "    {line}");
        }
    }
    text
}

fn message<'a>(test: &FailedTest<'a>) -> Vec<&'a str> {
    let mut panics = test.panics();

    // A test that returns an error, or that should have panicked, ends its output with the reason.
    if panics.is_empty() {
        return test.output[test.output.len().saturating_sub(MESSAGE_LINES)..].to_vec();
    }

    // The first panic is the cause if another thread failed. The last has the minimal input of a property test.
    if panics.len() > 2 {
        panics.drain(1..panics.len() - 1);
    }
    let mut lines = Vec::new();
    for panic in panics {
        lines.extend(panic.iter().take(MESSAGE_LINES));
    }
    lines
}

/// Returns the last lines, without blank ones and those of passed tests.
fn tail<'a>(lines: impl Iterator<Item = &'a str>, count: usize) -> String {
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty() && !line.ends_with("... ok")).collect();

    let mut text = String::new();
    for line in &lines[lines.len().saturating_sub(count)..] {
        let _ = writeln!(text, "{}", clip(line));
    }
    text
}

fn clip(line: &str) -> String {
    match line.char_indices().nth(LINE_CHARS) {
        Some((end, _)) => format!("{} [...]", &line[..end]),
        None => line.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log() -> String {
        let noise = "noise\n".repeat(400);
        let backtrace = "   0: frame\n".repeat(100);
        format!(
            "test a ... FAILED\ntest b ... FAILED\ntest c ... FAILED\ntest d ... ok\n{noise}\nfailures:\n\n\
             ---- a stdout ----\n{noise}\nthread 'a' (7) panicked at a.rs:1:1:\nunequal\n left: 1\n\
             stack backtrace:\n{backtrace}\n\
             ---- b stdout ----\n\nthread 'x' panicked at b.rs:1:1:\nfirst\nnote: run with `RUST_BACKTRACE=1`\n{noise}\n\
             thread 'y' panicked at b.rs:2:1:\nsecond\n\nthread 'b' panicked at b.rs:3:1:\nlast\n\n\
             ---- c stdout ----\nError: returned\n\n\n\
             failures:\n    a\n    b\n    c\n\ntest result: FAILED. 1 passed; 3 failed\n{noise}"
        )
    }

    #[test]
    fn excerpt_has_the_end_of_each_failed_test() {
        let text = excerpt(LogKind::TestHarness, &log());
        assert!(text.contains("---- a stdout ----\n"));
        assert!(text.ends_with("last\n---- c stdout ----\nError: returned\n"), "{text}");
        assert_eq!(text.lines().count(), UNCAPTURED_LINES + 2 * (1 + MAX_TEST_LINES) + 2);
    }

    #[test]
    fn lists_panic_messages() {
        let expected = "\
failed test: j a
    thread 'a' (7) panicked at a.rs:1:1:
    unequal
     left: 1
failed test: j b
    thread 'x' panicked at b.rs:1:1:
    first
    thread 'b' panicked at b.rs:3:1:
    last
failed test: j c
    Error: returned
";
        assert_eq!(panic_messages("j", &log()), expected);
    }

    #[test]
    fn describes_a_binary_that_crashed() {
        let expected = "failed test: j (the binary did not finish)\n    exit status 134\n";
        assert_eq!(panic_messages("j", "test a ... ok\nexit status 134\n"), expected);
        assert_eq!(panic_messages("j", "test a ... FAILED\nexit status 134\n"), "failed test: j a\n");
    }

    #[test]
    fn excerpt_of_a_script_is_short() {
        let log = "noise\n".repeat(400) + &"é".repeat(9000) + "\n" + &"test a ... ok\n".repeat(400);
        let text = excerpt(LogKind::Script, &log);
        assert_eq!(text.lines().count(), SCRIPT_LINES);
        assert!(text.ends_with(&format!("noise\n{} [...]\n", "é".repeat(LINE_CHARS))));
    }
}
