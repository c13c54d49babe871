//! Volumes with the rate limits of a network disk: a loop device with direct I/O, throttled by a cgroup.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;
use nix::libc::{major, minor};

use crate::child::output;
use crate::{Error, Result};

const CGROUP_V1: &str = "/sys/fs/cgroup/blkio";
const CGROUP_V2: &str = "/sys/fs/cgroup";

/// The file system of a volume.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
#[expect(missing_docs, reason = "comments would become help text")]
pub enum FileSystem {
    Ext4,
    Xfs,
}

/// Linux limits reads and writes separately.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
#[expect(missing_docs, reason = "comments would become help text")]
pub enum Direction {
    Read,
    Write,
}

/// The completed I/O of a node's disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskUsage {
    pub(crate) reads: u64,
    pub(crate) bytes_read: u64,
    pub(crate) writes: u64,
    pub(crate) bytes_written: u64,
}

/// Dropping it removes the limits, the mount and the device.
#[derive(Debug)]
pub struct Volume {
    mount_point: PathBuf,
    device: String,
    /// `MAJOR:MINOR`.
    number: String,
    /// With cgroup v2, the group that has the limits. With v1 they are in the root group, to which the kernel charges the
    /// write-back of the page cache.
    group: Option<PathBuf>,
}

impl Volume {
    /// Mounts a new file system without limits. Its sparse image is beside the mount point.
    pub fn mount(mount_point: &Path, file_system: FileSystem, gibibytes: u32) -> Result<Self> {
        let is_v1 = Path::new(CGROUP_V1).exists();
        if !nix::unistd::geteuid().is_root() {
            return Err(Error::Options("a volume needs root privileges".to_owned()));
        }
        if is_v1 && !read("/proc/self/cgroup")?.lines().any(|line| line.ends_with(":blkio:/")) {
            return Err(Error::Options("with cgroup v1, a volume needs a process in the root blkio group".to_owned()));
        }

        let image = mount_point.with_extension("img");
        File::create(&image)
            .and_then(|file| file.set_len(u64::from(gibibytes) << 30))
            .map_err(Error::at_path(&image))?;
        let (program, options): (_, &[&str]) = match file_system {
            // Lazy initialization would write during the measurement.
            FileSystem::Ext4 => ("mkfs.ext4", &["-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0"]),
            FileSystem::Xfs => ("mkfs.xfs", &["-s", "size=4096"]),
        };
        output(Command::new(program).arg("-q").args(options).arg(&image))?;

        let device = output(Command::new("losetup").args(["-f", "--show", "--direct-io=on"]).arg(&image))?;
        let id = fs::metadata(&device).map_err(Error::other)?.rdev();
        let number = format!("{}:{}", major(id), minor(id));
        let group = (!is_v1).then(|| Path::new(CGROUP_V2).join(format!("corelog-bench-{number}")));
        let volume = Self { mount_point: mount_point.to_owned(), device, number, group };

        output(Command::new("mount").arg(&volume.device).arg(mount_point))?;
        if read(&format!("/sys/dev/block/{}/loop/dio", volume.number))?.trim() != "1" {
            return Err(Error::Options(format!("{} does not support direct I/O", image.display())));
        }
        if let Some(group) = &volume.group {
            // Write-back is charged to a group only if it has the memory controller too.
            write(&Path::new(CGROUP_V2).join("cgroup.subtree_control"), "+io +memory")?;
            fs::create_dir_all(group).map_err(Error::at_path(group))?;
        }
        // A benchmark that was killed may have left limits on this device number.
        volume.remove_limits()?;
        Ok(volume)
    }

    /// Returns the command that makes the limits apply to a shell and its children, unless they apply to all processes.
    pub fn join_command(&self) -> Option<String> {
        Some(format!("echo $$ >{}/cgroup.procs", self.group.as_ref()?.display()))
    }

    /// Returns the words to put before a command so that the limits apply to it.
    pub(super) fn command_prefix(&self) -> Vec<String> {
        let Some(join) = self.join_command() else { return Vec::new() };
        let script = format!(r#"{join} && exec "$@""#);
        ["sh", "-c", &script, "sh"].map(str::to_owned).into()
    }

    /// Sets the limits per second. 0 is no limit.
    pub fn limit(&self, direction: Direction, megabytes: u32, operations: u32) -> Result<()> {
        let name = match direction {
            Direction::Read => "read",
            Direction::Write => "write",
        };
        for (unit, limit) in [("bps", u64::from(megabytes) * 1_000_000), ("iops", operations.into())] {
            if let Some(group) = &self.group {
                let limit = if limit > 0 { limit.to_string() } else { "max".to_owned() };
                write(&group.join("io.max"), &format!("{} {}{unit}={limit}", self.number, &name[..1]))?;
            } else {
                let rule = Path::new(CGROUP_V1).join(format!("blkio.throttle.{name}_{unit}_device"));
                write(&rule, &format!("{} {limit}", self.number))?;
            }
        }
        Ok(())
    }

    fn remove_limits(&self) -> Result<()> {
        self.limit(Direction::Read, 0, 0).and(self.limit(Direction::Write, 0, 0))
    }

    /// See the kernel's `Documentation/block/stat.rst`. A sector is 512 bytes on every device.
    pub(crate) fn usage(&self) -> Result<DiskUsage> {
        let stat = read(&format!("/sys/dev/block/{}/stat", self.number))?;
        let fields: Vec<u64> = stat.split_whitespace().map_while(|field| field.parse().ok()).collect();
        let [reads, _, sectors_read, _, writes, _, sectors_written, ..] = fields[..] else {
            return Err(Error::Results(format!("unexpected statistics of {}: {stat}", self.device)));
        };
        Ok(DiskUsage { reads, bytes_read: sectors_read * 512, writes, bytes_written: sectors_written * 512 })
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // A limit must not outlive the device, whose number is reused. Each step is worth trying if another has failed.
        let _ = self.remove_limits();
        let _ = output(Command::new("umount").arg("--lazy").arg(&self.mount_point));
        let _ = output(Command::new("losetup").args(["--detach", &self.device]));
        if let Some(group) = &self.group {
            let _ = fs::remove_dir(group);
        }
    }
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(path).map_err(|error| Error::context(path, error))
}

fn write(path: &Path, value: &str) -> Result<()> {
    fs::write(path, value).map_err(Error::at_path(path))
}
