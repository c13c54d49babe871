//! Preflight checks, run by `corelog check` and at every startup.

use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::stat::Mode;

use super::backend::{BackendChoice, Unavailable, kernel_release};
use super::disk::direct_io;

/// Lowest acceptable hard `RLIMIT_NOFILE`.
const OPEN_FILES_MIN: u64 = 1024;

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    /// Name of the check.
    pub name: &'static str,
    /// Whether the broker can run, possibly with a fallback.
    pub ok: bool,
    /// The observed state.
    pub observed: String,
    /// How to fix a failed check. Empty if it passed.
    pub remediation: String,
}

impl CheckResult {
    fn passed(name: &'static str, observed: impl Into<String>) -> Self {
        Self { name, ok: true, observed: observed.into(), remediation: String::new() }
    }

    fn failed(name: &'static str, observed: impl Into<String>, remediation: impl Into<String>) -> Self {
        Self { name, ok: false, observed: observed.into(), remediation: remediation.into() }
    }
}

/// Checks the requirements of a broker with `shards` shards. The data directory `data` need not exist yet.
pub fn check_system(data: &Path, backend: BackendChoice, shards: u32) -> Vec<CheckResult> {
    let kernel = CheckResult::passed("kernel", format!("Linux {}", kernel_release()));
    vec![kernel, io_backend(backend, shards), open_files(), direct(data)]
}

fn io_backend(choice: BackendChoice, shards: u32) -> CheckResult {
    let name = "I/O backend";
    // The control plane has a ring too.
    match choice.resolve(shards + 1) {
        Ok((backend, None)) => CheckResult::passed(name, backend.to_string()),
        Ok((backend, Some(reason))) => CheckResult::passed(name, format!("{backend}, because {reason}")),
        Err(Unavailable { cause, fix }) => CheckResult::failed(
            name,
            format!("io_uring is unavailable ({cause})"),
            format!("{fix}, or use --io-backend auto"),
        ),
    }
}

fn open_files() -> CheckResult {
    let name = "open files";
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((0, 0));
    if hard >= OPEN_FILES_MIN {
        CheckResult::passed(name, format!("{hard}"))
    } else {
        let remediation = "ulimit -n 65536, LimitNOFILE=65536 in a systemd unit, or docker run --ulimit nofile=65536";
        CheckResult::failed(name, format!("{hard}"), remediation)
    }
}

fn direct(data: &Path) -> CheckResult {
    let name = "data directory";
    let at = data
        .ancestors()
        .find(|path| path.exists())
        .filter(|path| !path.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let support = nix::fcntl::open(at, flags, Mode::empty()).and_then(|directory| direct_io(&directory));
    match support {
        Ok(direct) if direct.offset > 0 => {
            let unit = direct.offset.max(direct.memory);
            CheckResult::passed(name, format!("{}: direct I/O with {unit}-byte alignment", at.display()))
        }
        Ok(_) => CheckResult::passed(name, format!("{}: no direct I/O, using buffered I/O", at.display())),
        Err(Errno::EACCES | Errno::EPERM | Errno::EROFS) => {
            let remediation = "make the data directory writable for this user, or choose another --data-dir";
            CheckResult::failed(name, format!("{}: not writable", at.display()), remediation)
        }
        Err(errno) => {
            CheckResult::failed(name, format!("{}: {}", at.display(), errno.desc()), "choose another --data-dir")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_can_run_a_broker() {
        let checks = check_system(Path::new("does/not/exist/yet"), BackendChoice::Auto, 1);
        assert_eq!(checks.len(), 4);
        for check in &checks {
            assert!(check.ok && !check.observed.is_empty() && check.remediation.is_empty(), "{check:?}");
        }
    }

    #[test]
    fn unusable_directory_fails_with_remediation() {
        let check = direct(Path::new("/proc/self"));
        assert!(!check.ok && check.observed.starts_with("/proc/self") && !check.remediation.is_empty(), "{check:?}");
    }
}
