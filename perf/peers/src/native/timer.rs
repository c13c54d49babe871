//! High-resolution async timer. Tokio's millisecond granularity would inflate measured latencies.

use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::net::unix::pipe;

use corelog_perf::{Error, Result};

/// One-shot timerfd for a single task.
pub struct Timer {
    timer: TimerFd,
    /// Duplicate descriptor, registered with Tokio as a pipe; yields eight bytes on expiry.
    expirations: pipe::Receiver,
}

fn timer_error(error: impl Into<std::io::Error>) -> Error {
    let error: std::io::Error = error.into();
    Error::context("timerfd", error)
}

impl Timer {
    /// Creates a disarmed timer.
    pub fn new() -> Result<Self> {
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, flags).map_err(timer_error)?;
        let same = timer.as_fd().try_clone_to_owned().map_err(timer_error)?;
        let expirations = pipe::Receiver::from_file_unchecked(File::from(same)).map_err(timer_error)?;
        Ok(Self { timer, expirations })
    }

    /// Sleeps for `nanoseconds`.
    pub async fn after(&self, nanoseconds: u64) -> Result<()> {
        // Zero would disarm the timer.
        let time = TimeSpec::from(Duration::from_nanos(nanoseconds.max(1)));
        self.timer.set(Expiration::OneShot(time), TimerSetTimeFlags::empty()).map_err(timer_error)?;
        loop {
            self.expirations.readable().await.map_err(timer_error)?;
            // Rearming clears earlier expirations, so readiness may be stale.
            match self.expirations.try_read(&mut [0; 8]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read.map(|_| ()).map_err(timer_error),
            }
        }
    }
}
