//! I/O backend selection: io_uring if a trial ring works, otherwise epoll.

use std::sync::OnceLock;

use nix::errno::Errno;

use super::Features;
use super::uring::Uring;
use crate::runtime::backend::{BACKEND_VARIABLE, BackendChoice, IoBackend, Unavailable, check_system, diagnose};

impl BackendChoice {
    /// Returns the backend for a broker with `shards` shards and, after a fallback, the reason for it.
    ///
    /// # Errors
    /// io_uring was required but is not usable.
    pub fn resolve(self, shards: u32) -> Result<(IoBackend, Option<Unavailable>), Unavailable> {
        if self == Self::Only(IoBackend::Epoll) {
            return Ok((IoBackend::Epoll, None));
        }
        match check_io_uring(shards) {
            Ok(()) => Ok((IoBackend::IoUring, None)),
            Err(reason) if self == Self::Auto => Ok((IoBackend::Epoll, Some(reason))),
            Err(reason) => Err(reason),
        }
    }
}

impl IoBackend {
    /// Returns the backend for tools without `--io-backend`: epoll if [`BACKEND_VARIABLE`] selects it or io_uring is
    /// not usable.
    pub fn detect() -> Self {
        let choice: Option<BackendChoice> = std::env::var(BACKEND_VARIABLE).ok().and_then(|text| text.parse().ok());
        choice.unwrap_or_default().resolve(1).map_or(Self::Epoll, |(backend, _)| backend)
    }
}

/// Checks that `shards` shards can run on io_uring. Raises the soft `RLIMIT_MEMLOCK`.
pub(super) fn check_io_uring(shards: u32) -> Result<(), Unavailable> {
    check_system(shards)?;

    // Probed once: the kernel frees a closed ring asynchronously, and until then it counts as locked memory.
    static PROBE: OnceLock<Result<(), Errno>> = OnceLock::new();
    let Err(errno) = *PROBE.get_or_init(probe_io_uring) else { return Ok(()) };
    let disabled = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    Err(diagnose(errno, disabled.trim()))
}

/// Creates and enters a ring as a reactor would, which exercises all three io_uring system calls.
fn probe_io_uring() -> Result<(), Errno> {
    let probed = Uring::new(Features::NEWEST, 1).and_then(|(mut uring, _buffers, _)| uring.submit());
    probed.map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
}
