//! Verifies the log directories, and initializes new ones.
//!
//! A directory that the superblock counts must have its marker. An empty one is offline. It is initialized if it is no
//! unmounted disk and no replica needs the old one, or else with `--accept-loss`. A new directory holds no records until a layout change has counted it.
//!
//! The other directories and `topics/` also record the last incarnation. If only the rest were restored from a backup, recovery would
//! otherwise discard their newer records and topics.

use alloc::string::String;
use alloc::{format, vec};

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::io::{ENOSPC, OpenMode, Step, is_full};
use corelog_storage::ab_file::read_file;
use corelog_storage::log_dirs::{INCARNATION_PREFIX, LogDirMarker, MARKER, TOPICS_INCARNATION_PREFIX};
use corelog_storage::paths;
use corelog_storage::superblock::{self, Contents};
use corelog_storage::writeback::steps::write_small_file;

use super::{Recovery, StartError, StartErrorKind, run_chain, start_error};

impl Recovery<'_> {
    /// Call before anything is created in a log directory.
    pub(super) fn open_log_dirs(&mut self, config: &BrokerConfig, contents: &Contents) -> Result<(), StartError> {
        if (self.log_dirs..contents.log_dirs).any(|number| !contents.drained_dirs.contains(number)) {
            return Err(start_error(format!(
                "the broker has {} log directories, but log.dirs names only {}; the links in {} show where they were. To \
                 remove one, cordon it, move its replicas, and restart once before",
                contents.log_dirs, self.log_dirs, config.data_dir
            )));
        }
        for (path, number) in config.log_dirs().zip(0..=u8::MAX).skip(1) {
            if self.offline_dirs.contains(number) {
                continue;
            }

            let expected = LogDirMarker { directory_id: contents.directory_id, number };
            let file = read_file(self.disk, &paths::in_log_dir(number, MARKER), &mut self.ids, false);
            let found = file.map_err(start_error)?.and_then(|bytes| LogDirMarker::decode(&bytes));
            if found.is_some_and(|found| found != expected) {
                return Err(start_error(format!("log directory {path} belongs to another broker or data directory")));
            }
            if found.is_some() && self.recorded_incarnation(number)? > Some(contents.incarnation) {
                let message = format!(
                    "log directory {path} is newer than {} (partial restore?); restore all log directories from one \
                     backup, into empty directories",
                    config.data_dir
                );
                return Err(StartError { message, kind: StartErrorKind::Corrupt });
            }

            if number >= contents.log_dirs {
                self.check_unused(number, path)?;
                self.write_marker(number, expected)?;
            } else if found.is_none() {
                self.report.warn(format!("log directory {path} has no valid {MARKER} (is its file system mounted?)"));
                let has_data = self.recorded_incarnation(number)?.is_some() || self.find_data(number)?.is_some();
                if self.options.accept_loss && has_data {
                    // Only the marker is lost.
                    self.write_marker(number, expected)?;
                } else {
                    self.offline_dirs.insert(number);
                }
            }
        }

        let is_degraded = !self.offline_dirs.is_empty() || contents.has_offline_state;
        if is_degraded && self.log_dirs != contents.log_dirs {
            return Err(start_error(
                "cannot add or remove a log directory until the broker has started with all others online",
            ));
        }

        // It is unknown which offline directory has a replica, so none is given up while a failed one may come back.
        self.is_replacing = self.options.accept_loss && !self.offline_dirs.is_empty();
        if self.is_replacing && !config.offline_log_dirs.is_empty() {
            self.is_replacing = false;
            if self.offline_dirs != config.offline_log_dirs {
                self.report.warn("no empty log directory is initialized while another one has failed".into());
            }
        }
        Ok(())
    }

    /// Finds the directories that the operator has cordoned and emptied (KIP-1066). They are about to be replaced or
    /// removed, so they must not keep the journal of replicas that are elsewhere.
    pub(super) fn find_drained_dirs(&mut self, config: &BrokerConfig) -> Result<(), StartError> {
        let usable = config.usable_log_dirs();
        for number in self.online_log_dirs().skip(1).filter(|number| !usable.contains(number)) {
            let entries = self.disk.list(&paths::topics(number)).map_err(start_error)?;
            if !entries.iter().any(|entry| paths::is_partition_dir(&entry.name)) {
                self.drained_dirs.insert(number);
            }
        }
        Ok(())
    }

    /// Returns the empty directories that replace lost ones now. Call once the layout does without the offline directories.
    pub(super) fn replacements(&self, config: &BrokerConfig) -> LogDirSet {
        if self.is_replacing {
            self.offline_dirs
        } else if self.offline_replicas.is_empty() {
            self.offline_dirs.iter().filter(|number| config.replacement_log_dirs.contains(*number)).collect()
        } else {
            LogDirSet::default()
        }
    }

    /// Initializes the empty directories that replace lost ones.
    pub(super) fn initialize_replacements(&mut self, dirs: LogDirSet, contents: &Contents) -> Result<(), StartError> {
        for number in dirs.iter() {
            self.write_marker(number, LogDirMarker { directory_id: contents.directory_id, number })?;
        }
        self.offline_dirs = self.offline_dirs.iter().filter(|number| !dirs.contains(*number)).collect();
        self.is_replacing = false;
        self.record_incarnation()
    }

    /// Initializes a log directory and makes that durable.
    fn write_marker(&mut self, number: u8, marker: LogDirMarker) -> Result<(), StartError> {
        let sync_dir = || Step::SyncDir { path: paths::log_dir(number) };
        let mut steps = vec![Step::CreateDir { path: paths::topics(number), is_new: false }, sync_dir()];
        write_small_file(paths::in_log_dir(number, MARKER), marker.encode().into(), &mut self.ids, &mut steps);
        steps.extend([Step::SyncAll, sync_dir()]);
        run_chain(self.disk, steps).map(drop).map_err(start_error)
    }

    /// Records this incarnation in the other log directories. Call once it is durable in the superblock.
    pub(super) fn record_incarnation(&mut self) -> Result<(), StartError> {
        for number in self.online_log_dirs().skip(1) {
            let path = |incarnation: u64| paths::in_log_dir(number, format!("{INCARNATION_PREFIX}{incarnation}"));
            let file = self.ids.file();
            let to = path(self.incarnation);
            let mut steps = match self.recorded_incarnation(number)? {
                Some(previous) => vec![Step::Rename { from: path(previous), to }],
                None => vec![Step::Open { file, path: to, mode: OpenMode::BUFFERED }, Step::Close { file }],
            };

            steps.push(Step::SyncDir { path: paths::log_dir(number) });
            match run_chain(self.disk, steps) {
                // The broker must start on a full disk, so that topics can be deleted.
                Err(error) if error.errno != ENOSPC => return Err(start_error(error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Refuses a `topics/` that is newer than the checkpoints, since its later records would be overwritten. Returns the
    /// path of its marker, if it has one.
    pub(super) fn check_topics_age(&mut self, contents: &Contents) -> Result<Option<String>, StartError> {
        let entries = self.disk.list(paths::TOPICS).map_err(start_error)?;
        let recorded = entries.iter().filter_map(|it| it.name.strip_prefix(TOPICS_INCARNATION_PREFIX)?.parse().ok());
        let Some(incarnation) = recorded.max() else { return Ok(None) };

        let marker = topics_marker(incarnation);
        if incarnation > contents.incarnation && !self.report.is_new {
            let message = format!(
                "topics/ is newer than the rest of the data directory (partial restore?); restore everything from one \
                 backup, into an empty directory, or remove {marker} to give up the newer records"
            );
            return Err(StartError { message, kind: StartErrorKind::Corrupt });
        }
        Ok(Some(marker))
    }

    /// Records this incarnation in `topics/`, once it is durable in the superblock. A marker that a crash reverts is harmless.
    pub(super) fn mark_topics(&mut self, previous: Option<String>) -> Result<(), StartError> {
        let path = topics_marker(self.incarnation);
        let step = match previous {
            Some(from) => Step::Rename { from, to: path },
            None => Step::CreateDir { path, is_new: false },
        };
        match self.disk.run(step) {
            Err(error) if !is_full(&error) => Err(start_error(error)),
            _ => Ok(()),
        }
    }

    /// Returns the last incarnation that used a log directory.
    fn recorded_incarnation(&mut self, number: u8) -> Result<Option<u64>, StartError> {
        let entries = self.disk.list(&paths::log_dir(number)).map_err(start_error)?;
        Ok(entries.iter().filter_map(|entry| entry.name.strip_prefix(INCARNATION_PREFIX)?.parse().ok()).max())
    }

    /// Refuses a new directory that holds the data of Kafka or of another broker.
    fn check_unused(&mut self, number: u8, path: &str) -> Result<(), StartError> {
        // The engine links the directory. Other disks have it as a subdirectory.
        self.disk.run(Step::CreateDir { path: paths::log_dir(number), is_new: false }).map_err(start_error)?;
        self.disk.run(Step::SyncDir { path: String::new() }).map_err(start_error)?;
        match self.find_data(number)? {
            Some(name) => Err(start_error(format!("cannot add log directory {path}: it already has {name}"))),
            None => Ok(()),
        }
    }

    /// Returns the name of an entry which shows that a broker has used a log directory.
    fn find_data(&mut self, number: u8) -> Result<Option<String>, StartError> {
        let entries = self.disk.list(&paths::log_dir(number)).map_err(start_error)?;
        let partitions = self.disk.list(&paths::topics(number)).map_err(start_error)?;
        let is_used = |name: &str| name == superblock::KAFKA_MARKER_FILE || superblock::PATHS.contains(&name);
        let found = entries.into_iter().find(|entry| is_used(&entry.name));
        let found = found.or_else(|| partitions.into_iter().find(|entry| paths::is_partition_dir(&entry.name)));
        Ok(found.map(|entry| entry.name))
    }
}

fn topics_marker(incarnation: u64) -> String {
    format!("{}/{TOPICS_INCARNATION_PREFIX}{incarnation}", paths::TOPICS)
}
