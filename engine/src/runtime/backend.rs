//! The I/O backends, the requirements of io_uring, and the explanations of why it is not usable.

use std::fmt;
use std::str::FromStr;
use std::sync::Once;

use nix::errno::Errno;

use super::limits;

/// Environment variable equivalent to `--io-backend`.
pub const BACKEND_VARIABLE: &str = "CORELOG_IO_BACKEND";

/// Oldest kernel on which io_uring is used.
const KERNEL_MIN: (u32, u32) = (6, 1);
/// glommio does not start below this `RLIMIT_MEMLOCK`.
const LOCKED_BYTES_MIN: u64 = 512 * 1024;
/// From this version on, the kernel charges the queues of a ring to `RLIMIT_MEMLOCK`.
const KERNEL_CHARGING_RINGS: (u32, u32) = (6, 14);
/// Locked memory of one shard on such a kernel, including glommio's rings and buffer.
const LOCKED_BYTES_PER_SHARD: u64 = 224 * 1024;

/// Kernel interface used for socket and file I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IoBackend {
    /// One io_uring instance per shard.
    #[default]
    IoUring,
    /// epoll for sockets and a thread pool for files.
    Epoll,
}

impl fmt::Display for IoBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        })
    }
}

/// The value of `--io-backend`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackendChoice {
    /// Prefer io_uring and fall back to epoll.
    #[default]
    Auto,
    /// Use this backend or fail.
    Only(IoBackend),
}

/// Error parsing a [`BackendChoice`].
#[derive(Debug, thiserror::Error)]
#[error("expected auto, io-uring or epoll")]
pub struct UnknownBackend;

impl FromStr for BackendChoice {
    type Err = UnknownBackend;

    fn from_str(text: &str) -> Result<Self, UnknownBackend> {
        match text {
            "" | "auto" => Ok(Self::Auto),
            "io-uring" | "io_uring" => Ok(Self::Only(IoBackend::IoUring)),
            "epoll" => Ok(Self::Only(IoBackend::Epoll)),
            _ => Err(UnknownBackend),
        }
    }
}

/// The reason io_uring is not usable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("io_uring is unavailable ({cause}); to enable it, {fix}")]
pub struct Unavailable {
    pub(super) cause: String,
    pub(super) fix: &'static str,
}

static FALLBACK: Once = Once::new();

/// Logs a fallback to epoll, once per process. It is not a warning: container runtimes block io_uring by default, and an
/// operator who depends on it selects it explicitly.
pub(crate) fn report_fallback(reason: &Unavailable) {
    FALLBACK.call_once(|| tracing::info!("using the epoll backend: {reason}"));
}

/// Whether any shard has fallen back to epoll.
pub(crate) fn has_fallen_back() -> bool {
    FALLBACK.is_completed()
}

const RAISE_MEMLOCK: &str =
    "raise the locked memory limit (ulimit -l, LimitMEMLOCK in a systemd unit, or docker run --ulimit memlock=-1)";

/// Checks that the kernel version and the locked memory limit allow `shards` rings. Raises the soft `RLIMIT_MEMLOCK`.
pub(super) fn check_system(shards: u32) -> Result<(), Unavailable> {
    let locked_bytes = limits::raise_locked_memory();
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let charged_shards = if has_ipc_lock(&status) { 0 } else { shards };
    check_requirements(&kernel_release(), locked_bytes, charged_shards)
}

/// Returns the kernel release, such as `6.1.0-13-amd64`.
pub(super) fn kernel_release() -> String {
    nix::sys::utsname::uname().map(|system| system.release().to_string_lossy().into_owned()).unwrap_or_default()
}

/// Whether `/proc/PID/status` lists `CAP_IPC_LOCK`, which exempts rings from `RLIMIT_MEMLOCK`.
fn has_ipc_lock(status: &str) -> bool {
    const CAP_IPC_LOCK: u64 = 1 << 14;
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & CAP_IPC_LOCK != 0)
}

/// Parses the major and minor version from a kernel release. Returns `(0, 0)` if it is malformed.
pub(super) fn kernel_version(release: &str) -> (u32, u32) {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).unwrap_or_default()
}

fn check_requirements(release: &str, locked_bytes: u64, shards: u32) -> Result<(), Unavailable> {
    let version = kernel_version(release);
    if version < KERNEL_MIN {
        return Err(Unavailable { cause: format!("Linux {release} is too old"), fix: "upgrade to Linux 6.1 or newer" });
    }
    // One more for the probe.
    let rings = if version >= KERNEL_CHARGING_RINGS { u64::from(shards) + 1 } else { 0 };
    let needed = LOCKED_BYTES_MIN.max(rings * LOCKED_BYTES_PER_SHARD);
    if locked_bytes < needed {
        let cause = format!("RLIMIT_MEMLOCK is {} KiB, {} KiB needed", locked_bytes / 1024, needed / 1024);
        return Err(Unavailable { cause, fix: RAISE_MEMLOCK });
    }
    Ok(())
}

/// Explains a failed probe. `disabled` is the value of `kernel.io_uring_disabled`.
pub(super) fn diagnose(errno: Errno, disabled: &str) -> Unavailable {
    let (cause, fix) = match (errno, disabled) {
        (Errno::EPERM, "2") => ("kernel.io_uring_disabled is 2", "run sysctl -w kernel.io_uring_disabled=0"),
        (Errno::EPERM, "1") => ("kernel.io_uring_disabled is 1", "add this user to the group in kernel.io_uring_group"),
        (Errno::EPERM | Errno::EACCES, _) => (
            "blocked by a seccomp profile or security module",
            "allow io_uring_setup, io_uring_enter and io_uring_register (docker run --security-opt seccomp=PROFILE)",
        ),
        (Errno::ENOSYS, _) => (
            "not implemented by this kernel or sandbox",
            "use a kernel with CONFIG_IO_URING and a seccomp profile that allows it",
        ),
        (Errno::ENOMEM, _) => ("out of locked memory", RAISE_MEMLOCK),
        _ => (errno.desc(), "run Linux 6.1 or newer without a sandbox that restricts io_uring"),
    };
    Unavailable { cause: cause.to_owned(), fix }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_probe_error_has_a_fix() {
        for (errno, disabled, fix) in [
            (Errno::EPERM, "2", "io_uring_disabled=0"),
            (Errno::EPERM, "1", "io_uring_group"),
            (Errno::EPERM, "0", "seccomp"),
            (Errno::EPERM, "", "seccomp"),
            (Errno::ENOSYS, "", "CONFIG_IO_URING"),
            (Errno::ENOMEM, "", "ulimit -l"),
        ] {
            assert!(diagnose(errno, disabled).fix.contains(fix), "{errno} {disabled}");
        }
    }

    #[test]
    fn old_kernels_and_low_memlock_are_rejected() {
        for (release, kib, shards, usable) in [
            ("6.1.0-13-amd64", 512, 64, true),
            ("6.1.0-13-amd64", 64, 1, false),
            ("6.18.44", 8192, 32, true),
            ("6.18.44", 8192, 64, false),
            ("6.0.19", 8192, 1, false),
            ("5.15", 8192, 1, false),
            ("odd", 8192, 1, false),
        ] {
            assert_eq!(check_requirements(release, kib << 10, shards).is_ok(), usable, "{release} {kib} {shards}");
        }
    }
}
