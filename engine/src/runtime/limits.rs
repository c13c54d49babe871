//! Process resource limits.

use nix::libc;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Tries to raise the soft `RLIMIT_NOFILE` to the hard limit and returns the effective value.
pub fn raise_open_files() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return 1024 };
    if soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() {
        return hard;
    }
    soft
}

/// Returns the part of an open file `limit` that connections may not use.
pub(crate) fn descriptors_for_files(limit: u64) -> u64 {
    (limit / 4).min(limit / 8 + 2048)
}

/// Tries to raise the soft `RLIMIT_MEMLOCK` to the hard limit and returns the effective value in bytes.
pub fn raise_locked_memory() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_MEMLOCK) else { return 0 };
    if soft < hard && setrlimit(Resource::RLIMIT_MEMLOCK, hard, hard).is_ok() {
        return hard;
    }
    soft
}

/// Tries to give the calling thread a quarter of a CPU that it shares with a busy reactor, and to keep it from preempting
/// that reactor on wake-up.
pub(crate) fn lower_thread_priority() {
    const NICE: i32 = 5;
    // SAFETY: `sched_param` is valid when zeroed and outlives the call. On Linux, both calls affect only this thread.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
        libc::nice(NICE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limits_are_raised() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(raise_open_files(), hard);
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap(), (hard, hard));
        assert_eq!(raise_locked_memory(), getrlimit(Resource::RLIMIT_MEMLOCK).unwrap().0);
    }
}
