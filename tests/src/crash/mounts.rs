//! Private ext4 mounts for tests.
//!
//! Mounts live in the calling thread's own mount namespace, so the kernel releases them and their loop devices however
//! the test exits.

use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

/// Moves the calling thread and its future children into a private mount namespace.
///
/// # Errors
/// If the process lacks `CAP_SYS_ADMIN`.
pub fn enter_namespace() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    Ok(())
}

/// An ext4 file system that is unmounted on drop.
pub struct Mounted {
    dir: TempDir,
}

impl Mounted {
    /// Formats `image` as ext4.
    ///
    /// # Errors
    /// If `mkfs.ext4` fails.
    pub fn format(image: &Path) -> Result<()> {
        let eager_init = "lazy_itable_init=0,lazy_journal_init=0,nodiscard";
        run(Command::new("mkfs.ext4")
            .args(["-q", "-F", "-b", "4096", "-m", "0", "-J", "size=4", "-E", eager_init])
            .arg(image))
    }

    /// Mounts `image` on a temporary directory, replaying the ext4 journal if needed.
    ///
    /// # Errors
    /// If `mount` fails.
    pub fn new(image: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("corelog-mount-").tempdir()?;
        let mounted = Self { dir };
        mounted.mount(image)?;
        Ok(mounted)
    }

    /// Mounts `image` on this directory.
    ///
    /// # Errors
    /// If `mount` fails.
    pub fn mount(&self, image: &Path) -> Result<()> {
        run(Command::new("mount").args(["-t", "ext4", "-o", "loop"]).arg(image).arg(self.dir.path()))
    }

    /// Leaves the empty mount point. It is lazy, because files may still be open.
    ///
    /// # Errors
    /// If nothing is mounted.
    pub fn unmount(&self) -> Result<()> {
        Ok(umount2(self.dir.path(), MntFlags::MNT_DETACH)?)
    }

    /// Makes the file system fail, as after an error of its device. Its synced data is there at the next mount.
    ///
    /// # Errors
    /// If `mount` fails.
    pub fn fail(&self) -> Result<()> {
        run(Command::new("mount").args(["-o", "remount,abort"]).arg(self.dir.path()))
    }

    /// Returns the path for the broker's data directory.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = self.unmount();
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(Error::other(format!("{command:?}: {}: {stderr}", output.status)))
}
