//! Monotonic, wall and thread CPU clocks.

use corelog_base::types::{Instant, Now};
use nix::time::{ClockId, clock_gettime};

/// Reads the monotonic clock and the wall clock.
pub fn now() -> Now {
    let wall = clock_gettime(ClockId::CLOCK_REALTIME).expect("CLOCK_REALTIME is supported");
    let wall_ms = wall.tv_sec() * 1_000 + wall.tv_nsec() / 1_000_000;
    Now { monotonic: Instant(monotonic_us()), wall_ms: wall_ms + super::crash_points::clock_offset_ms() }
}

/// Microseconds of `CLOCK_MONOTONIC`.
pub fn monotonic_us() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_MONOTONIC).expect("CLOCK_MONOTONIC is supported");
    // The clock counts from boot, so both fields are non-negative.
    time.tv_sec() as u64 * 1_000_000 + time.tv_nsec() as u64 / 1_000
}

/// CPU time of the calling thread in microseconds.
pub fn thread_cpu_us() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("CLOCK_THREAD_CPUTIME_ID is supported");
    time.tv_sec() as u64 * 1_000_000 + time.tv_nsec() as u64 / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_are_plausible() {
        let first = now();
        let second = now();
        assert!(second.monotonic.0 >= first.monotonic.0);
        assert!(first.wall_ms > 1_600_000_000_000);
    }
}
