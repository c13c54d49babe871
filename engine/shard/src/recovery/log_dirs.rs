//! Verifies the log directories, and initializes new ones.
//!
//! A directory that the superblock counts must have its marker. An empty one is most likely an unmounted disk, so it is
//! never initialized without `--accept-loss`. A new directory holds no records until a layout change has counted it.

use super::{Recovery, StartError, data_loss, run_chain, start_error};
use crate::config::BrokerConfig;
use crate::io::Step;
use crate::storage::ab_file::read_file;
use crate::storage::log_dirs::{LogDirMarker, MARKER};
use crate::storage::paths;
use crate::storage::superblock::{self, Contents};
use crate::storage::writeback::steps::write_small_file;
use alloc::format;
use alloc::string::String;
use alloc::vec;

impl Recovery<'_> {
    /// Call before anything is created in a log directory.
    pub(super) fn open_log_dirs(&mut self, config: &BrokerConfig, contents: &Contents) -> Result<(), StartError> {
        if self.log_dirs < contents.log_dirs {
            return Err(start_error(format!(
                "the broker has {} log directories, but log.dirs names only {}; the links in {} show where they were",
                contents.log_dirs, self.log_dirs, config.data_dir
            )));
        }
        for (path, number) in config.log_dirs().zip(0..=u8::MAX).skip(1) {
            let expected = LogDirMarker { directory_id: contents.directory_id, number };
            let file = read_file(self.disk, &paths::in_log_dir(number, MARKER), &mut self.ids, false);
            let found = file.map_err(start_error)?.and_then(|bytes| LogDirMarker::decode(&bytes));
            let is_known = number < contents.log_dirs;
            if found.is_some_and(|found| found != expected) {
                return Err(start_error(format!("log directory {path} belongs to another broker or data directory")));
            }
            if !is_known {
                self.check_unused(number, path)?;
            } else if found.is_some() {
                continue;
            } else {
                let line = format!("log directory {path} has no valid {MARKER} (is its file system mounted?)");
                if !self.options.accept_loss {
                    return Err(data_loss(line));
                }
                self.report.warn(line);
            }
            let sync_dir = || Step::SyncDir { path: paths::log_dir(number) };
            let mut steps = vec![Step::CreateDir { path: paths::topics(number), is_new: false }, sync_dir()];
            write_small_file(paths::in_log_dir(number, MARKER), expected.encode().into(), &mut self.ids, &mut steps);
            run_chain(self.disk, steps.into_iter().chain([Step::SyncAll, sync_dir()])).map_err(start_error)?;
        }
        Ok(())
    }

    /// Refuses a new directory that holds the data of Kafka or of another broker.
    fn check_unused(&mut self, number: u8, path: &str) -> Result<(), StartError> {
        // The engine links the directory. Other disks have it as a subdirectory.
        self.disk.run(Step::CreateDir { path: paths::log_dir(number), is_new: false }).map_err(start_error)?;
        self.disk.run(Step::SyncDir { path: String::new() }).map_err(start_error)?;
        let entries = self.disk.list(&paths::log_dir(number)).map_err(start_error)?;
        let partitions = self.disk.list(&paths::topics(number)).map_err(start_error)?;
        let is_used = |name: &str| name == superblock::KAFKA_MARKER_FILE || superblock::PATHS.contains(&name);
        let found = entries.iter().find(|entry| is_used(&entry.name));
        match found.or_else(|| partitions.iter().find(|entry| paths::is_partition_dir(&entry.name))) {
            Some(entry) => Err(start_error(format!("cannot add log directory {path}: it already has {}", entry.name))),
            None => Ok(()),
        }
    }
}
