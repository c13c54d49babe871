//! Pins a reactor to its core: on a glommio executor with io_uring, as a plain thread with epoll.
//!
//! The reactor is the executor's only task and never yields; it sleeps in its own ring. glommio's rings carry no I/O
//! and are kept small.

use std::time::Duration;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};

use super::backend::IoBackend;

/// Entries of each of glommio's three rings.
const RING_DEPTH: usize = 16;
/// glommio's minimum registered buffer size. Counts against `RLIMIT_MEMLOCK` without `CAP_IPC_LOCK`.
const IO_MEMORY_BYTES: usize = 64 * 1024;

/// Effectively disables preemption, which the only task does not need. With a short timer, glommio 0.9.0 has been seen
/// to hang at startup.
const PREEMPT_TIMER: Duration = Duration::from_secs(24 * 60 * 60);

/// Runs `task` on the calling thread, pinned to `cpu` if possible.
pub(crate) fn run<T>(backend: IoBackend, cpu: Option<usize>, task: impl FnOnce() -> T) -> std::io::Result<T> {
    if backend == IoBackend::Epoll {
        let pin = |id| id < nix::sched::CpuSet::count() && core_affinity::set_for_current(core_affinity::CoreId { id });
        if let Some(cpu) = cpu
            && !pin(cpu)
        {
            tracing::warn!("cannot pin to core {cpu}, running unpinned");
        }
        return Ok(task());
    }
    let make = |placement| -> glommio::Result<LocalExecutor, ()> {
        LocalExecutorBuilder::new(placement)
            .ring_depth(RING_DEPTH)
            .io_memory(IO_MEMORY_BYTES)
            .preempt_timer(PREEMPT_TIMER)
            .name("shard")
            .make()
    };
    let pinned = cpu.and_then(|cpu| match make(Placement::Fixed(cpu)) {
        Ok(executor) => Some(executor),
        Err(error) => {
            tracing::warn!("cannot pin to core {cpu}, running unpinned: {error}");
            None
        }
    });
    let executor = match pinned {
        Some(executor) => executor,
        None => make(Placement::Unbound).map_err(|error| std::io::Error::other(error.to_string()))?,
    };
    Ok(executor.run(async { task() }))
}
