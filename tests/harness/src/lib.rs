//! Test harness: brokers and clusters as child processes, test tiers and bounded waiting.
//!
//! This crate depends on no other Corelog crate, so the tests of any crate can use it.

pub mod broker;
pub mod cluster;
pub mod formats;
pub mod port;

use std::fmt::Display;
use std::time::{Duration, Instant};

use nix::libc;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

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

/// A wait for a broker that is longer than this is a stall. It is the default of `offsets.commit.timeout.ms`, which some
/// tests raise.
const STALL: Duration = Duration::from_secs(5);

/// Reports a stall that the test tolerates, because the machine may have caused it.
pub fn report_stall(description: &str) {
    eprintln!("stall: {description}");
}

/// Reports a stall if `operation`, which began at `start` and has just ended, took too long.
pub fn report_if_stalled(operation: impl Display, start: Instant) {
    if start.elapsed() > STALL {
        report_stall(&format!("{operation} took {:.1?}", start.elapsed()));
    }
}

/// Removes the stall notices from the stderr of a `corelog` command, and reports each of them.
pub fn take_stall_notices(stderr: &str) -> String {
    let mut rest = String::new();
    for line in stderr.split_inclusive('\n') {
        if line.ends_with("; still trying\n") || line.contains("waiting for the other members") {
            report_stall(line.trim_end());
        } else {
            rest.push_str(line);
        }
    }
    rest
}

/// Runs `work` on a thread whose io_uring system calls fail with `EPERM`, as under Docker's default seccomp profile.
///
/// Threads and processes started by `work` inherit the filter.
pub fn without_io_uring<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let calls = [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];
    let rules = calls.map(|call| (call, Vec::new())).into();
    let arch = std::env::consts::ARCH.try_into().expect("an architecture supported by seccompiler");
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, SeccompAction::Errno(libc::EPERM as u32), arch);
    let program = filter.and_then(BpfProgram::try_from).expect("compile the seccomp filter");
    let filtered = || {
        seccompiler::apply_filter(&program).expect("install the seccomp filter");
        work()
    };
    std::thread::scope(|scope| scope.spawn(filtered).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
