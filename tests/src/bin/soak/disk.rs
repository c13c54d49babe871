//! A disk with rate limits for each node.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use corelog_perf::launcher::volume::{Direction, FileSystem, Volume};
use corelog_tests::harness::broker::{Options, new_work_dir};
use tempfile::TempDir;

/// Enough for the full reads of the topics.
const READ_MEGABYTES_PER_SECOND: u32 = 40;
const OPERATIONS_PER_SECOND: u32 = 3_000;

/// A volume in a temporary directory. It must outlive its node.
pub(crate) struct Disk {
    volume: Volume,
    mount_point: PathBuf,
    /// Dropped after the volume.
    _dir: TempDir,
}

impl Disk {
    /// Mounts a volume with room for the records that a run of this `length` keeps. Needs root privileges.
    pub(crate) fn mount(length: Duration, write_megabytes_per_second: u32) -> Result<Self, Box<dyn Error>> {
        let dir = new_work_dir();
        let mount_point = dir.path().join("volume");
        std::fs::create_dir(&mount_point)?;

        let gibibytes = 3 + u32::try_from(length.as_secs() / 7_200)?;
        let volume = Volume::mount(&mount_point, FileSystem::Ext4, gibibytes)?;
        volume.limit(Direction::Write, write_megabytes_per_second, OPERATIONS_PER_SECOND)?;
        volume.limit(Direction::Read, READ_MEGABYTES_PER_SECOND, OPERATIONS_PER_SECOND)?;
        Ok(Self { volume, mount_point, _dir: dir })
    }

    /// Puts a node on this disk. The node has to measure the limits itself.
    pub(crate) fn apply_to(&self, options: Options) -> Options {
        let options = options.data_dir(&self.mount_point.join("data"));
        match self.volume.join_command() {
            Some(command) => options.after(&command),
            None => options,
        }
    }
}
