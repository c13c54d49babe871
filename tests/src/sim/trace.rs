//! Thread-local trace of a run: printed as it happens, or kept in a ring buffer that is printed on a failure.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::fmt::Write;

const CAPACITY: usize = 60;

/// The amount of detail. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Level {
    /// Faults, broker logs, metadata changes and admin requests
    Summary,
    /// Offsets of each replica, and peer connections
    Replicas,
    /// Every simulation event
    Events,
}

thread_local! {
    static LAST: RefCell<VecDeque<String>> = const { RefCell::new(VecDeque::new()) };
    static LEVEL: Cell<Option<Level>> = const { Cell::new(None) };
    static IS_PRINTED: Cell<bool> = const { Cell::new(false) };
}

/// Enables tracing on this thread. With `is_printed`, lines go to standard output instead of the ring buffer.
pub fn enable(level: Level, is_printed: bool) {
    LEVEL.set(Some(level));
    IS_PRINTED.set(is_printed);
}

/// Returns true if lines of `level` are recorded.
pub(super) fn is_enabled(level: Level) -> bool {
    LEVEL.get() >= Some(level)
}

/// Records a line at [`Level::Summary`].
pub(super) fn record(at_us: u64, message: impl FnOnce() -> String) {
    record_at(Level::Summary, at_us, message);
}

/// Records a line. The message is built only if its level is enabled.
pub(super) fn record_at(level: Level, at_us: u64, message: impl FnOnce() -> String) {
    if !is_enabled(level) {
        return;
    }
    let line = format!("{:>11.6} s  {}", at_us as f64 / 1e6, message());
    if IS_PRINTED.get() {
        return println!("{line}");
    }
    LAST.with_borrow_mut(|last| {
        if last.len() == CAPACITY {
            last.pop_front();
        }
        last.push_back(line);
    });
}

/// Formats the ring buffer.
pub fn last() -> String {
    LAST.with_borrow(|last| {
        last.iter().fold(String::new(), |mut lines, line| {
            let _ = writeln!(lines, "{line}");
            lines
        })
    })
}
