//! Thread-local ring buffer of recent events, printed on a violation or panic.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::Write;

const REMEMBERED: usize = 60;

thread_local! {
    static LAST: RefCell<VecDeque<(u64, String)>> = const { RefCell::new(VecDeque::new()) };
    static IS_ON: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Enables tracing on this thread.
pub fn switch_on() {
    IS_ON.set(true);
}

/// Records an event. The message is built only if tracing is enabled.
pub(super) fn note(at_us: u64, what: impl FnOnce() -> String) {
    if IS_ON.get() {
        LAST.with_borrow_mut(|last| {
            if last.len() == REMEMBERED {
                last.pop_front();
            }
            last.push_back((at_us, what()));
        });
    }
}

/// Formats the recent events, one per line.
pub fn last() -> String {
    LAST.with_borrow(|last| {
        last.iter().fold(String::new(), |mut lines, (at_us, what)| {
            let _ = writeln!(lines, "{:>14.6} s  {what}", *at_us as f64 / 1e6);
            lines
        })
    })
}
