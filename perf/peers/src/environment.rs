//! Directories, ports and cores used by the brokers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::statvfs::statvfs;

use corelog_perf::{Error, Result};

/// Ports allocated per broker.
const PORTS: usize = 4;

/// The free disk space below which a broker is stopped. The fastest needs a few seconds to write this.
const FREE_BYTES_MIN: u64 = 4_000_000_000;

/// Paths used by the benchmark.
#[derive(Clone, Debug)]
pub struct Environment {
    /// Repository root.
    pub repository: PathBuf,
    /// Installation root, with one subdirectory per broker.
    pub installed: PathBuf,
    /// Root of the temporary data directories.
    pub data: PathBuf,
    /// The `corelog` binary.
    pub corelog: PathBuf,
}

impl Environment {
    /// Returns a broker's installation directory, creating it if necessary.
    pub fn installed(&self, name: &str) -> Result<PathBuf> {
        let dir = self.installed.join(name);
        fs::create_dir_all(&dir).map_err(Error::at_path(&dir))?;
        Ok(dir)
    }

    /// Fails if the disk of the data directory is nearly full.
    pub fn check_disk_space(&self) -> Result<()> {
        require_free_bytes(&self.data, FREE_BYTES_MIN)
    }
}

fn require_free_bytes(dir: &Path, bytes: u64) -> Result<()> {
    let disk = statvfs(dir).map_err(|error| Error::context(dir.display(), error))?;
    let free = disk.blocks_available() * disk.fragment_size();
    if free >= bytes {
        return Ok(());
    }

    Err(Error::Options(format!(
        "not enough disk space: {} has {:.1} GB left; change --data, or reduce --warm-up or --seconds",
        dir.display(),
        free as f64 / 1e9,
    )))
}

/// Resources allocated to one broker run.
#[derive(Clone, Debug)]
pub struct Instance {
    /// Initially empty working directory.
    pub dir: PathBuf,
    /// Free loopback ports; the first is for clients.
    pub ports: [u16; PORTS],
    /// Cores in `taskset` syntax.
    pub cores: String,
}

impl Instance {
    /// Recreates the broker's directory and picks free ports.
    pub fn begin(environment: &Environment, name: &str, cores: &str) -> Result<Self> {
        let dir = environment.data.join(name);
        remove(&dir)?;
        fs::create_dir_all(&dir).map_err(Error::at_path(&dir))?;

        let ports = corelog_perf::launcher::free_ports(PORTS)?.try_into().expect("as many as requested");
        Ok(Self { dir, ports, cores: cores.to_owned() })
    }

    /// Builds a command that runs in this directory, on these cores, and is killed if this process dies.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = corelog_perf::server::command(program, Some(&self.cores));
        command.current_dir(&self.dir);
        command
    }
}

/// Removes a directory tree if it exists.
pub fn remove(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if dir.exists() => Err(Error::at_path(dir)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn instance_has_empty_dir_and_free_ports() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().to_owned();
        let environment =
            Environment { repository: path.clone(), installed: path.clone(), data: path.clone(), corelog: path };
        let first = Instance::begin(&environment, "broker", "0").unwrap();
        fs::write(first.dir.join("old"), "").unwrap();
        let second = Instance::begin(&environment, "broker", "0").unwrap();
        assert_eq!(fs::read_dir(&second.dir).unwrap().count(), 0);
        assert!(second.ports.iter().all(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()));
    }

    #[test]
    fn lack_of_disk_space_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert!(require_free_bytes(dir.path(), 1).is_ok());
        assert!(require_free_bytes(dir.path(), u64::MAX).unwrap_err().to_string().starts_with("not enough disk"));
    }
}
