//! Block device statistics, and volumes with the limits of a small network disk.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::libc::{major, minor};

use crate::error::{Error, Result};
use crate::process::{self, CleanUpScript};

const OPERATIONS_PER_SECOND: u64 = 3_000;

/// Holds two minutes of writes at the limit, and Kafka's dirty pages. The image is sparse.
const VOLUME_BYTES: u64 = 24 << 30;

const CGROUP_V1: &str = "/sys/fs/cgroup/blkio";
const CGROUP_V2: &str = "/sys/fs/cgroup";

/// The completed writes of a block device.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Writes {
    pub(super) count: u64,
    pub(super) bytes: u64,
}

impl Writes {
    /// Reads the statistics of the device that holds `path`. Returns `None` if there is none, as on tmpfs or Btrfs.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let number = device_number(fs::metadata(path).ok()?.dev());
        Self::parse(&fs::read_to_string(format!("/sys/dev/block/{number}/stat")).ok()?)
    }

    /// See the kernel's `Documentation/block/stat.rst`. A sector is 512 bytes on every device.
    fn parse(stat: &str) -> Option<Self> {
        let field = |index| stat.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some(Self { count: field(4)?, bytes: field(6)? * 512 })
    }

    pub(super) fn since(self, earlier: Self) -> Self {
        Self { count: self.count - earlier.count, bytes: self.bytes - earlier.bytes }
    }
}

fn device_number(device: u64) -> String {
    format!("{}:{}", major(device), minor(device))
}

/// The file system of a [`Volume`].
#[derive(Clone, Copy)]
pub(super) enum FileSystem {
    Ext4,
    Xfs,
}

/// The properties of a [`Volume`]. The default is a basic cloud volume.
#[derive(Clone, Copy)]
pub(super) struct VolumeType {
    pub(super) file_system: FileSystem,
    pub(super) bytes_per_second: u64,
}

impl Default for VolumeType {
    fn default() -> Self {
        Self { file_system: FileSystem::Ext4, bytes_per_second: 125_000_000 }
    }
}

/// Linux limits reads and writes separately.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    Read,
    Write,
}

/// A file system on a loop device with direct I/O. Dropping it removes the limits, the mount and the device.
pub(super) struct Volume {
    /// `MAJOR:MINOR`.
    number: String,
    bytes_per_second: u64,
    /// With cgroup v2, the group that has the limits. With v1 they are in the root group, because write-back of the
    /// page cache is charged to that.
    group: Option<PathBuf>,
    // Dropped in this order: a limit must not outlive the device, whose number is reused.
    _remove_limits: CleanUpScript,
    _detach: CleanUpScript,
}

impl Volume {
    /// Mounts a new file system at `directory`, initially without limits.
    pub(super) fn mount(directory: &Path, volume_type: VolumeType) -> Result<Self> {
        let VolumeType { file_system, bytes_per_second } = volume_type;
        let is_v1 = Path::new(CGROUP_V1).exists();
        if !nix::unistd::geteuid().is_root() {
            return Err(Error::Message("a limited disk needs root privileges".to_owned()));
        }
        if is_v1 && !fs::read_to_string("/proc/self/cgroup")?.lines().any(|line| line.ends_with(":blkio:/")) {
            return Err(Error::Message("with cgroup v1, this task must run in the root blkio group".to_owned()));
        }

        let image = directory.with_extension("img");
        File::create(&image)?.set_len(VOLUME_BYTES)?;
        let detach = CleanUpScript::register(
            r#"umount -lq "$1"; losetup -nO NAME -j "$1.img" | xargs -r losetup -d; rm "$1.img""#,
            directory,
        );

        let (program, options): (_, &[&str]) = match file_system {
            // Lazy initialization would write during the measurement.
            FileSystem::Ext4 => ("mkfs.ext4", &["-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0"]),
            FileSystem::Xfs => ("mkfs.xfs", &["-s", "size=4096"]),
        };
        process::run(Command::new(program).arg("-q").args(options).arg(&image))?;
        let device = process::output(Command::new("losetup").args(["-f", "--show", "--direct-io=on"]).arg(&image))?;
        process::run(Command::new("mount").arg(device.trim()).arg(directory))?;

        let number = device_number(fs::metadata(device.trim())?.rdev());
        if fs::read_to_string(format!("/sys/dev/block/{number}/loop/dio"))?.trim() != "1" {
            return Err(Error::Message(format!("{} does not support direct I/O", image.display())));
        }

        if is_v1 {
            let script = format!(r#"for rule in {CGROUP_V1}/blkio.throttle.*_device; do echo "$1 0" >"$rule"; done"#);
            let remove_limits = CleanUpScript::register(&script, &number);
            return Ok(Self { number, bytes_per_second, group: None, _remove_limits: remove_limits, _detach: detach });
        }

        // Write-back is charged to a group only if it has the memory controller too.
        write_setting(&Path::new(CGROUP_V2).join("cgroup.subtree_control"), "+io +memory")?;
        let group = Path::new(CGROUP_V2).join(format!("corelog-bench-{number}"));
        // A group cannot be removed until its killed processes have exited.
        let script = r#"for _ in $(seq 100); do rmdir "$1" 2>/dev/null && exit; sleep 0.1; done; rmdir "$1""#;
        let remove_limits = CleanUpScript::register(script, &group);
        fs::create_dir_all(&group)?;
        Ok(Self { number, bytes_per_second, group: Some(group), _remove_limits: remove_limits, _detach: detach })
    }

    /// Returns the words to put before a command so that the limits apply to it.
    pub(super) fn command_prefix(&self) -> Vec<String> {
        let Some(group) = &self.group else { return Vec::new() };
        let script = format!(r#"echo $$ >{}/cgroup.procs && exec "$@""#, group.display());
        ["sh", "-c", &script, "sh"].map(str::to_owned).into()
    }

    pub(super) fn set_limited(&self, direction: Direction, is_limited: bool) -> Result<()> {
        let (v1_name, v2_name) = match direction {
            Direction::Read => ("read", "r"),
            Direction::Write => ("write", "w"),
        };

        for (unit, limit) in [("bps", self.bytes_per_second), ("iops", OPERATIONS_PER_SECOND)] {
            if let Some(group) = &self.group {
                let limit = if is_limited { limit.to_string() } else { "max".to_owned() };
                write_setting(&group.join("io.max"), &format!("{} {v2_name}{unit}={limit}", self.number))?;
            } else {
                let limit = if is_limited { limit } else { 0 };
                let rule = Path::new(CGROUP_V1).join(format!("blkio.throttle.{v1_name}_{unit}_device"));
                write_setting(&rule, &format!("{} {limit}", self.number))?;
            }
        }
        Ok(())
    }
}

fn write_setting(path: &Path, value: &str) -> Result<()> {
    fs::write(path, value).map_err(|error| Error::Message(format!("cannot write {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_device_statistics() {
        assert_eq!(Writes::parse("  1  2  3  4  50  6  8  9 0 1 2\n"), Some(Writes { count: 50, bytes: 4096 }));
        assert_eq!(Writes::parse("1 2 3"), None);
    }
}
