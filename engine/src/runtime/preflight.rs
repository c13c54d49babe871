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
pub struct Finding {
    /// Name of the check.
    pub name: &'static str,
    /// Whether the broker can run, possibly with a fallback.
    pub ok: bool,
    /// The observed state.
    pub seen: String,
    /// How to fix a failed check. Empty if it passed.
    pub cure: String,
}

impl Finding {
    fn good(name: &'static str, seen: impl Into<String>) -> Self {
        Self { name, ok: true, seen: seen.into(), cure: String::new() }
    }

    fn bad(name: &'static str, seen: impl Into<String>, cure: impl Into<String>) -> Self {
        Self { name, ok: false, seen: seen.into(), cure: cure.into() }
    }
}

/// Checks the requirements of a broker with `shards` shards. The data directory `data` need not exist yet.
pub fn findings(data: &Path, backend: BackendChoice, shards: u32) -> Vec<Finding> {
    let kernel = Finding::good("kernel", format!("Linux {}", kernel_release()));
    vec![kernel, io_backend(backend, shards), open_files(), direct(data)]
}

fn io_backend(choice: BackendChoice, shards: u32) -> Finding {
    let name = "I/O backend";
    match choice.resolve(shards) {
        Ok((backend, None)) => Finding::good(name, backend.to_string()),
        Ok((backend, Some(reason))) => Finding::good(name, format!("{backend}, because {reason}")),
        Err(Unavailable { cause, fix }) => {
            Finding::bad(name, format!("io_uring is unavailable ({cause})"), format!("{fix}, or use --io-backend auto"))
        }
    }
}

fn open_files() -> Finding {
    let name = "open files";
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((0, 0));
    if hard >= OPEN_FILES_MIN {
        Finding::good(name, format!("{hard}"))
    } else {
        let cure = "ulimit -n 65536, LimitNOFILE=65536 in a systemd unit, or docker run --ulimit nofile=65536";
        Finding::bad(name, format!("{hard}"), cure)
    }
}

fn direct(data: &Path) -> Finding {
    let name = "direct I/O";
    let at = data
        .ancestors()
        .find(|path| path.exists())
        .filter(|path| !path.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let answer = nix::fcntl::open(at, flags, Mode::empty()).and_then(|directory| direct_io(&directory));
    match answer {
        Ok(direct) if direct.offset > 0 => {
            let unit = direct.offset.max(direct.memory);
            Finding::good(name, format!("{}: {unit}-byte alignment", at.display()))
        }
        Ok(_) => Finding::good(name, format!("{}: not supported, using buffered I/O", at.display())),
        Err(Errno::EACCES | Errno::EPERM | Errno::EROFS) => {
            let cure = "make the data directory writable for this user, or choose another --data-dir";
            Finding::bad(name, format!("{}: not writable", at.display()), cure)
        }
        Err(errno) => Finding::bad(name, format!("{}: {}", at.display(), errno.desc()), "choose another --data-dir"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_can_run_a_broker() {
        let findings = findings(Path::new("does/not/exist/yet"), BackendChoice::Auto, 1);
        assert_eq!(findings.len(), 4);
        for finding in &findings {
            assert!(finding.ok && !finding.seen.is_empty() && finding.cure.is_empty(), "{finding:?}");
        }
    }

    #[test]
    fn unusable_directory_fails_with_remediation() {
        let finding = direct(Path::new("/proc/self"));
        assert!(!finding.ok && finding.seen.starts_with("/proc/self") && !finding.cure.is_empty(), "{finding:?}");
    }
}
