//! Pins a reactor to its core: on a glommio executor with io_uring, as a plain thread with epoll.
//!
//! The reactor is the executor's only task and never yields; it sleeps in its own ring. glommio's rings carry no I/O
//! and are kept small. If there is no locked memory left for them, the reactor runs as a plain thread.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use glommio::{LocalExecutorBuilder, Placement};

use super::ring::Ring;

/// Entries of each of glommio's three rings.
const RING_DEPTH: usize = 16;
/// glommio's minimum registered buffer size. Counts against `RLIMIT_MEMLOCK` without `CAP_IPC_LOCK`.
const IO_MEMORY_BYTES: usize = 64 * 1024;

/// Effectively disables preemption, which the only task does not need. With a short timer, glommio 0.9.0 has been seen
/// to hang at startup.
const PREEMPT_TIMER: Duration = Duration::from_secs(24 * 60 * 60);

/// Pins the calling thread to `cpu` if possible, creates its ring and runs `task`. Fails only if `make_ring` does.
pub(crate) fn run<T>(
    cpu: Option<usize>,
    make_ring: impl FnOnce() -> io::Result<Ring>,
    task: impl FnOnce(Ring) -> T,
) -> io::Result<T> {
    /// Keeps other shards from taking locked memory between the check and its use.
    static SETUP: Mutex<()> = Mutex::new(());
    // For a fixed placement, glommio panics without sysfs, as in a chroot. The thread is pinned either way.
    let has_sysfs = || std::path::Path::new("/sys/devices/system/cpu/online").exists();
    let placement = cpu.filter(|&cpu| pin(cpu) && has_sysfs()).map_or(Placement::Unbound, Placement::Fixed);
    let builder = LocalExecutorBuilder::new(placement)
        .ring_depth(RING_DEPTH)
        .io_memory(IO_MEMORY_BYTES)
        .preempt_timer(PREEMPT_TIMER)
        .name("shard");
    let guard = SETUP.lock();
    let ring = make_ring()?;
    // glommio requires some free locked memory.
    let executor = ring.can_lock(IO_MEMORY_BYTES).then(|| builder.make());
    drop(guard);
    match executor {
        Some(Ok(executor)) => return Ok(executor.run(async { task(ring) })),
        Some(Err(error)) => tracing::debug!("cannot start the executor, running as a plain thread: {error}"),
        None => {}
    }
    Ok(task(ring))
}

fn pin(id: usize) -> bool {
    let pinned = id < nix::sched::CpuSet::count() && core_affinity::set_for_current(core_affinity::CoreId { id });
    if !pinned {
        tracing::warn!("cannot pin to core {id}, running unpinned");
    }
    pinned
}
