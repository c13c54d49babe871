//! Observes the JIT compiler of a running JVM.

use std::fs;
use std::time::Duration;

use nix::unistd::Pid;

use crate::error::Result;
use crate::process::CpuTime;

/// Returns the CPU time of HotSpot's compiler threads, which is zero for other programs.
///
/// The time can decrease, because a JVM with many cores ends idle compiler threads.
pub(super) fn compiler_time(process: Pid) -> Result<Duration> {
    let mut time = Duration::ZERO;
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        let thread = thread?.path();

        // The kernel truncates names such as `C2 CompilerThread0`. The reads fail if the thread has just exited.
        if fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.contains(" CompilerThre"))
            && let Ok(cpu) = CpuTime::read(&thread.join("stat"))
        {
            time += cpu.own;
        }
    }
    Ok(time)
}
