//! Test harness: the broker as a child process, test tiers and bounded waiting.
//!
//! This crate depends on no other Corelog crate, so the tests of any crate can use it.

pub mod broker;

use std::time::{Duration, Instant};

/// Upper bound of every wait. It is generous because one synced write can take long on a shared disk.
pub const WAIT_MAX: Duration = Duration::from_secs(120);

/// Picks a value for the tier in `CORELOG_TEST_TIER`, which `tests/run` sets.
pub fn by_tier<T>(default: T, full: T, long: T) -> T {
    match std::env::var("CORELOG_TEST_TIER").as_deref() {
        Err(_) | Ok("default") => default,
        Ok("full") => full,
        Ok("long") => long,
        Ok(other) => panic!("CORELOG_TEST_TIER must be default, full or long, not {other:?}"),
    }
}

/// Reads a numeric environment variable. Panics if it is set to anything but a number.
pub fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Polls until `condition` holds. Panics after [`WAIT_MAX`].
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    assert!(poll(WAIT_MAX, || condition().then_some(())).is_some(), "timed out waiting until {what}");
}

/// Calls `probe`, sleeping between calls, until it returns a value or `timeout` expires.
pub fn poll<T>(timeout: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        if let Some(value) = probe() {
            return Some(value);
        }
        std::thread::sleep(timeout.checked_sub(start.elapsed())?.min(Duration::from_millis(5)));
    }
}
