//! Thread-local ring buffer of recent events, printed on a violation or panic.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::Write;

const CAPACITY: usize = 60;

thread_local! {
    static LAST: RefCell<VecDeque<(u64, String)>> = const { RefCell::new(VecDeque::new()) };
    static ENABLED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Enables tracing on this thread.
pub fn enable() {
    ENABLED.set(true);
}

/// Records an event. The message is built only if tracing is enabled.
pub(super) fn record(at_us: u64, message: impl FnOnce() -> String) {
    if ENABLED.get() {
        LAST.with_borrow_mut(|last| {
            if last.len() == CAPACITY {
                last.pop_front();
            }
            last.push_back((at_us, message()));
        });
    }
}

/// Formats the recent events, one per line.
pub fn last() -> String {
    LAST.with_borrow(|last| {
        last.iter().fold(String::new(), |mut lines, (at_us, message)| {
            let _ = writeln!(lines, "{:>14.6} s  {message}", *at_us as f64 / 1e6);
            lines
        })
    })
}
