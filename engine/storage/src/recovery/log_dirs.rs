//! Verifies the log directories, and initializes new ones.
//!
//! A directory that the superblock counts must have its marker. An empty one is offline. It is initialized if it is no
//! unmounted disk and no replica needs the old one, or else with `--accept-loss`. A new directory holds no records until a layout change has counted it.
//!
//! The other directories and `topics/` also record the last incarnation. If only the rest were restored from a backup, recovery would
//! otherwise discard their newer records and topics.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::io::{ENOSPC, OpenMode, Step, is_full};

use super::{Recovery, StartError, StartErrorKind, run_chain, start_error};
use crate::ab_file::read_file;
use crate::log_dirs::{INCARNATION_PREFIX, LogDirMarker, MARKER, TOPICS_INCARNATION_PREFIX};
use crate::paths;
use crate::superblock::{self, Contents};
use crate::writeback::steps::write_small_file;

/// The state of each log directory in this start.
pub(super) struct LogDirStates {
    /// Number of configured log directories.
    pub(super) count: u8,
    /// The log directories that this start cannot use.
    pub(super) offline: LogDirSet,
    /// The online log directories that are cordoned and have no replica.
    pub(super) drained: LogDirSet,
    /// The offline directories are empty, and the operator accepts the loss of their contents.
    pub(super) is_replacing: bool,
}

impl LogDirStates {
    /// Verifies the configured directories. Call before anything is created in a log directory.
    pub(super) fn open(
        recovery: &mut Recovery<'_>,
        config: &BrokerConfig,
        contents: &Contents,
    ) -> Result<Self, StartError> {
        let mut dirs = Self {
            count: config.log_dirs.count(),
            offline: config.log_dirs.offline,
            drained: LogDirSet::default(),
            is_replacing: false,
        };
        if (dirs.count..contents.log_dirs).any(|number| !contents.drained_dirs.contains(number)) {
            return Err(start_error(format!(
                "the broker has {} log directories, but log.dirs names only {}; the links in {} show where they were. To \
                 remove one, cordon it, move its replicas, and restart once before",
                contents.log_dirs, dirs.count, config.log_dirs.data_dir
            )));
        }
        for (path, number) in config.log_dirs.paths().zip(0..=u8::MAX).skip(1) {
            if dirs.offline.contains(number) {
                continue;
            }

            let expected = LogDirMarker { directory_id: contents.directory_id, number };
            let file = read_file(recovery.disk, &paths::in_log_dir(number, MARKER), &mut recovery.ids, false);
            let found = file.map_err(start_error)?.and_then(|bytes| LogDirMarker::decode(&bytes));
            if found.is_some_and(|found| found != expected) {
                return Err(start_error(format!("log directory {path} belongs to another broker or data directory")));
            }
            if found.is_some() && recorded_incarnation(recovery, number)? > Some(contents.incarnation) {
                let message = format!(
                    "log directory {path} is newer than {} (partial restore?); restore all log directories from one \
                     backup, into empty directories",
                    config.log_dirs.data_dir
                );
                return Err(StartError { message, kind: StartErrorKind::Corrupt });
            }

            if number >= contents.log_dirs {
                check_unused(recovery, number, path)?;
                write_marker(recovery, number, expected)?;
            } else if found.is_none() {
                recovery
                    .report
                    .warn(format!("log directory {path} has no valid {MARKER} (is its file system mounted?)"));
                let has_data =
                    recorded_incarnation(recovery, number)?.is_some() || find_data(recovery, number)?.is_some();
                if recovery.accepts_loss && has_data {
                    // Only the marker is lost.
                    write_marker(recovery, number, expected)?;
                } else {
                    dirs.offline.insert(number);
                }
            }
        }

        let is_degraded = !dirs.offline.is_empty() || contents.has_offline_state;
        if is_degraded && dirs.count != contents.log_dirs {
            return Err(start_error(
                "cannot add or remove a log directory until the broker has started with all others online",
            ));
        }

        // It is unknown which offline directory has a replica, so none is given up while a failed one may come back.
        dirs.is_replacing = recovery.accepts_loss && !dirs.offline.is_empty();
        if dirs.is_replacing && !config.log_dirs.offline.is_empty() {
            dirs.is_replacing = false;
            if dirs.offline != config.log_dirs.offline {
                recovery.report.warn("no empty log directory is initialized while another one has failed".into());
            }
        }
        Ok(dirs)
    }

    /// Iterates over the numbers of the log directories that this start uses.
    pub(super) fn online(&self) -> impl Iterator<Item = u8> + use<> {
        self.offline.complement(self.count)
    }

    /// Returns the paths of the directories in the online log directories.
    pub(super) fn list(&self, recovery: &mut Recovery<'_>) -> Result<Vec<String>, StartError> {
        let mut dirs = Vec::new();
        for number in self.online() {
            let entries = recovery.disk.list(&paths::log_dir(number)).map_err(start_error)?;
            dirs.extend(
                entries.iter().filter(|entry| entry.is_dir).map(|entry| paths::in_log_dir(number, &entry.name)),
            );
        }
        Ok(dirs)
    }

    /// Makes the creation and removal of shard directories durable.
    pub(super) fn sync(&self, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
        let steps = self.online().map(|number| Step::SyncDir { path: paths::log_dir(number) });
        run_chain(recovery.disk, steps).map(drop).map_err(start_error)
    }

    /// Finds the directories that the operator has cordoned and emptied (KIP-1066). They are about to be replaced or
    /// removed, so they must not keep the journal of replicas that are elsewhere.
    pub(super) fn find_drained(
        &mut self,
        recovery: &mut Recovery<'_>,
        config: &BrokerConfig,
    ) -> Result<(), StartError> {
        let usable = config.log_dirs.usable();
        for number in self.online().skip(1).filter(|number| !usable.contains(number)) {
            let entries = recovery.disk.list(&paths::topics(number)).map_err(start_error)?;
            if !entries.iter().any(|entry| paths::is_partition_dir(&entry.name)) {
                self.drained.insert(number);
            }
        }
        Ok(())
    }

    /// Returns the empty directories that replace lost ones now. Call once the layout does without the offline directories.
    pub(super) fn replacements(&self, config: &BrokerConfig, has_offline_replicas: bool) -> LogDirSet {
        if self.is_replacing {
            self.offline
        } else if !has_offline_replicas {
            self.offline.iter().filter(|number| config.log_dirs.replacements.contains(*number)).collect()
        } else {
            LogDirSet::default()
        }
    }

    /// Initializes the empty directories that replace lost ones.
    pub(super) fn initialize_replacements(
        &mut self,
        recovery: &mut Recovery<'_>,
        dirs: LogDirSet,
        contents: &Contents,
    ) -> Result<(), StartError> {
        for number in dirs.iter() {
            write_marker(recovery, number, LogDirMarker { directory_id: contents.directory_id, number })?;
        }
        self.offline = self.offline.iter().filter(|number| !dirs.contains(*number)).collect();
        self.is_replacing = false;
        self.record_incarnation(recovery)
    }

    /// Records this incarnation in the other log directories. Call once it is durable in the superblock.
    pub(super) fn record_incarnation(&self, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
        for number in self.online().skip(1) {
            let path = |incarnation: u64| paths::in_log_dir(number, format!("{INCARNATION_PREFIX}{incarnation}"));
            let file = recovery.ids.file();
            let to = path(recovery.incarnation);
            let mut steps = match recorded_incarnation(recovery, number)? {
                Some(previous) => vec![Step::Rename { from: path(previous), to }],
                None => vec![Step::Open { file, path: to, mode: OpenMode::BUFFERED }, Step::Close { file }],
            };

            steps.push(Step::SyncDir { path: paths::log_dir(number) });
            match run_chain(recovery.disk, steps) {
                // The broker must start on a full disk, so that topics can be deleted.
                Err(error) if error.errno != ENOSPC => return Err(start_error(error)),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Initializes a log directory and makes that durable.
pub(super) fn write_marker(recovery: &mut Recovery<'_>, number: u8, marker: LogDirMarker) -> Result<(), StartError> {
    let sync_dir = || Step::SyncDir { path: paths::log_dir(number) };
    let mut steps = vec![Step::CreateDir { path: paths::topics(number), is_new: false }, sync_dir()];
    write_small_file(paths::in_log_dir(number, MARKER), marker.encode().into(), &mut recovery.ids, &mut steps);
    steps.extend([Step::SyncAll { log_dir: number }, sync_dir()]);
    run_chain(recovery.disk, steps).map(drop).map_err(start_error)
}

/// Refuses a `topics/` that is newer than the checkpoints, since its later records would be overwritten. Returns the
/// path of its marker, if it has one.
pub(super) fn check_topics_age(recovery: &mut Recovery<'_>, contents: &Contents) -> Result<Option<String>, StartError> {
    let entries = recovery.disk.list(paths::TOPICS).map_err(start_error)?;
    let recorded = entries.iter().filter_map(|it| it.name.strip_prefix(TOPICS_INCARNATION_PREFIX)?.parse().ok());
    let Some(incarnation) = recorded.max() else { return Ok(None) };

    let marker = topics_marker(incarnation);
    if incarnation > contents.incarnation && !recovery.report.is_new {
        let message = format!(
            "topics/ is newer than the rest of the data directory (partial restore?); restore everything from one \
                 backup, into an empty directory, or remove {marker} to give up the newer records"
        );
        return Err(StartError { message, kind: StartErrorKind::Corrupt });
    }
    Ok(Some(marker))
}

/// Records this incarnation in `topics/`, once it is durable in the superblock. A marker that a crash reverts is harmless.
pub(super) fn mark_topics(recovery: &mut Recovery<'_>, previous: Option<String>) -> Result<(), StartError> {
    let path = topics_marker(recovery.incarnation);
    let step = match previous {
        Some(from) => Step::Rename { from, to: path },
        None => Step::CreateDir { path, is_new: false },
    };
    match recovery.disk.run(step) {
        Err(error) if !is_full(&error) => Err(start_error(error)),
        _ => Ok(()),
    }
}

/// Returns the last incarnation that used a log directory.
fn recorded_incarnation(recovery: &mut Recovery<'_>, number: u8) -> Result<Option<u64>, StartError> {
    let entries = recovery.disk.list(&paths::log_dir(number)).map_err(start_error)?;
    Ok(entries.iter().filter_map(|entry| entry.name.strip_prefix(INCARNATION_PREFIX)?.parse().ok()).max())
}

/// Refuses a new directory that holds the data of Kafka or of another broker.
fn check_unused(recovery: &mut Recovery<'_>, number: u8, path: &str) -> Result<(), StartError> {
    // The engine links the directory. Other disks have it as a subdirectory.
    recovery.disk.run(Step::CreateDir { path: paths::log_dir(number), is_new: false }).map_err(start_error)?;
    recovery.disk.run(Step::SyncDir { path: String::new() }).map_err(start_error)?;
    match find_data(recovery, number)? {
        Some(name) => Err(start_error(format!("cannot add log directory {path}: it already has {name}"))),
        None => Ok(()),
    }
}

/// Returns the name of an entry which shows that a broker has used a log directory.
fn find_data(recovery: &mut Recovery<'_>, number: u8) -> Result<Option<String>, StartError> {
    let entries = recovery.disk.list(&paths::log_dir(number)).map_err(start_error)?;
    let partitions = recovery.disk.list(&paths::topics(number)).map_err(start_error)?;
    let is_used = |name: &str| name == superblock::KAFKA_MARKER_FILE || superblock::PATHS.contains(&name);
    let found = entries.into_iter().find(|entry| is_used(&entry.name));
    let found = found.or_else(|| partitions.into_iter().find(|entry| paths::is_partition_dir(&entry.name)));
    Ok(found.map(|entry| entry.name))
}

fn topics_marker(incarnation: u64) -> String {
    format!("{}/{TOPICS_INCARNATION_PREFIX}{incarnation}", paths::TOPICS)
}
