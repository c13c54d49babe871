//! Assertions on the output of commands.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use corelog_harness::WAIT_MAX;
use regex::Regex;
use serde_json::{Deserializer, Value};

/// The result of a command.
#[derive(Debug)]
#[must_use]
pub(crate) struct Output {
    pub(crate) is_success: bool,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Output {
    /// Asserts success, and returns stdout without trailing whitespace.
    #[track_caller]
    pub(crate) fn succeeds(&self) -> String {
        assert!(self.is_success, "the command failed:\n{}{}", self.stdout, self.stderr);
        self.stdout.trim_end().to_owned()
    }

    /// Asserts success with exactly this output.
    #[track_caller]
    pub(crate) fn prints(&self, expected: &str) {
        assert_eq!(self.succeeds(), expected.trim_end(), "{}", self.stderr);
    }

    /// Asserts that [`Self::plain`] matches, whatever the exit status is.
    #[track_caller]
    pub(crate) fn shows(&self, pattern: &str) {
        assert!(regex(pattern).is_match(&self.plain()), "no match of {pattern} in {self:#?}");
    }

    /// Asserts success, and that [`Self::plain`] matches.
    #[track_caller]
    pub(crate) fn succeeds_with(&self, pattern: &str) {
        self.succeeds();
        self.shows(pattern);
    }

    /// Asserts success, and that [`Self::plain`] does not match.
    #[track_caller]
    pub(crate) fn omits(&self, pattern: &str) {
        assert!(self.is_success && self.find(pattern).is_empty(), "expected no {pattern}: {self:#?}");
    }

    /// Asserts success with exactly these lines in [`Self::plain`], in any order and apart from empty ones.
    #[track_caller]
    pub(crate) fn prints_table(&self, head: &str, rows: &str) {
        self.succeeds();
        assert_eq!(self.find("(.+)"), sorted(head.lines().chain(rows.lines())));
    }

    /// Returns the JSON objects in the lines that start with one.
    pub(crate) fn json(&self) -> Vec<Value> {
        let lines = self.stdout.lines().filter(|line| line.starts_with('{'));
        let objects = lines.flat_map(|line| Deserializer::from_str(line).into_iter());
        objects.map(|object| object.expect("valid JSON")).collect()
    }

    /// Asserts failure with a matching message.
    #[track_caller]
    pub(crate) fn fails(&self, pattern: &str) {
        assert!(self.has_failed_with(pattern), "expected a failure with {pattern}: {self:#?}");
    }

    pub(crate) fn has_failed_with(&self, pattern: &str) -> bool {
        !self.is_success && regex(pattern).is_match(&format!("{}{}", self.stdout, self.stderr))
    }

    /// Returns stdout with single spaces between the words of each line.
    pub(crate) fn plain(&self) -> String {
        let lines = self.stdout.trim().lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Returns the matches in [`Self::plain`], sorted. Each consists of its capture groups, separated by spaces.
    pub(crate) fn find(&self, pattern: &str) -> Vec<String> {
        let mut found = Vec::new();
        for captures in regex(pattern).captures_iter(&self.plain()) {
            let groups: Vec<_> = captures.iter().skip(1).flatten().map(|group| group.as_str()).collect();
            found.push(groups.join(" "));
        }
        sorted(found)
    }
}

/// Compiles a pattern whose `^` and `$` match at each line.
pub(crate) fn regex(pattern: &str) -> Regex {
    Regex::new(&format!("(?m){pattern}")).expect("a valid pattern")
}

/// Returns a line for each item.
pub(crate) fn lines(items: impl Iterator<Item = impl ToString>) -> String {
    items.map(|item| item.to_string() + "\n").collect()
}

pub(crate) fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<_> = items.into_iter().collect();
    items.sort();
    items
}

/// Repeats `probe` until it returns `expected`. The pauses are long, because most probes start a client.
#[track_caller]
pub(crate) fn eventually<E: Debug, A: Debug + PartialEq<E>>(expected: E, mut probe: impl FnMut() -> A) {
    let start = Instant::now();
    loop {
        let actual = probe();
        if actual == expected {
            return;
        }
        assert!(start.elapsed() < WAIT_MAX, "expected {expected:?}, but still got {actual:?}");
        std::thread::sleep(Duration::from_millis(250));
    }
}
