//! The log directories of a broker, and their cordons (KIP-1066).

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_metadata::CORDONED_LOG_DIRS;
use corelog_wire::ids::TopicId;

use super::{BrokerConfig, BrokerValues};
use crate::config::key::{ConfigKey, keys};
use crate::config::{ConfigError, ConfigErrorKind};
use crate::limits::LOG_DIRS_MAX;

pub(super) const METADATA_LOG_DIR: &str = "metadata.log.dir";

/// A set of log directories, by number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogDirSet([u64; 4]);

impl LogDirSet {
    /// Adds a directory.
    pub fn insert(&mut self, number: u8) {
        self.0[usize::from(number / 64)] |= 1 << (number % 64);
    }

    /// Returns whether the set has a directory.
    #[must_use]
    pub fn contains(self, number: u8) -> bool {
        self.0[usize::from(number / 64)] & 1 << (number % 64) != 0
    }

    /// Returns whether the set has no directory.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Iterates over the numbers in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(move |number| self.contains(*number))
    }

    /// Returns the set as a bitmap, in which number `n` is bit `n % 8` of byte `n / 8`.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 32] {
        core::array::from_fn(|at| self.0[at / 8].to_le_bytes()[at % 8])
    }

    /// The inverse of [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let (words, _) = bytes.as_chunks::<8>();
        Self(core::array::from_fn(|at| u64::from_le_bytes(words[at])))
    }

    /// Iterates over the numbers below `count` that the set does not have.
    pub fn complement(self, count: u8) -> impl Iterator<Item = u8> {
        (0..count).filter(move |number| !self.contains(*number))
    }
}

impl FromIterator<u8> for LogDirSet {
    fn from_iter<T: IntoIterator<Item = u8>>(numbers: T) -> Self {
        let mut set = Self::default();
        for number in numbers {
            set.insert(number);
        }
        set
    }
}

fn is_same(a: &str, b: &str) -> bool {
    a.trim_end_matches('/') == b.trim_end_matches('/')
}

/// The log directories and their state.
#[derive(Clone, Debug, Default)]
pub struct LogDirsConfig {
    /// The log directory with the superblock and the metadata log. Until startup has found it, the first of `log.dirs`.
    pub data_dir: String,
    /// The other `log.dirs`. After startup, log directory N is element N - 1.
    pub others: Vec<String>,
    /// The log directories that have failed. Recovery adds those that it finds empty. Never has the first.
    pub offline: LogDirSet,
    /// The log directories that are empty, and not because their file system is unmounted.
    pub replacements: LogDirSet,
    /// Set by recovery: the replicas that need an offline log directory, by topic id and partition. Each has its identity,
    /// since a later replica of the same partition is not offline.
    pub offline_replicas: BTreeMap<(TopicId, i32), u64>,
    /// `replica.alter.log.dirs.io.max.bytes.per.second`, for the whole node.
    pub move_throttle: Option<u64>,
    cordoned: Vec<String>,
}

impl LogDirsConfig {
    /// Replaces the log directories. As in Kafka, identical entries count once.
    ///
    /// # Errors
    /// Fails if there is none, or more than [`LOG_DIRS_MAX`].
    pub fn set(&mut self, dirs: &[String]) -> Result<(), ConfigErrorKind> {
        if !(1..=LOG_DIRS_MAX).contains(&dirs.len()) {
            return Err(format!("must not be empty, and may name at most {LOG_DIRS_MAX} directories").into());
        }

        let mut distinct: Vec<String> = Vec::new();
        for dir in dirs {
            if !distinct.iter().any(|earlier| is_same(earlier, dir)) {
                distinct.push(dir.clone());
            }
        }
        self.data_dir = distinct.remove(0);
        self.others = distinct;
        Ok(())
    }

    /// Applies `metadata.log.dir`. The first log directory of a new node gets the metadata log, so that one is moved to the
    /// front. It replaces the others if none is configured, or on a node that holds no partitions.
    ///
    /// `has_data` tells whether a directory is in use by a node, which then keeps its directories.
    pub fn apply_metadata_log_dir(&mut self, values: &BrokerValues, has_data: impl Fn(&str) -> bool) {
        let Some(dir) = values.explicit(METADATA_LOG_DIR).filter(|dir| !dir.is_empty()) else { return };
        let mut dirs = alloc::vec![dir];
        if self.contains(&dirs[0]) {
            dirs.extend(self.paths().map(String::from));
        } else {
            let has_partition_dirs =
                values.has_role("broker") && (values.is_set("log.dirs") || values.is_set("log.dir"));
            if has_partition_dirs || self.paths().any(has_data) {
                return;
            }
        }

        self.data_dir = dirs.remove(0);
        dirs.retain(|dir| !is_same(dir, &self.data_dir));
        self.others = dirs;
    }

    /// Whether `metadata.log.dir` names a directory that the node does not use.
    pub(super) fn has_unused_metadata_log_dir(&self, values: &BrokerValues) -> bool {
        values.explicit(METADATA_LOG_DIR).is_some_and(|dir| !self.contains(&dir))
    }

    /// Returns the paths of the log directories, by number.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        [&self.data_dir].into_iter().chain(&self.others).map(String::as_str)
    }

    /// Returns the number of log directories.
    #[must_use]
    pub fn count(&self) -> u8 {
        self.others.len() as u8 + 1
    }

    /// Returns whether `path` is one of the log directories.
    pub fn contains(&self, path: &str) -> bool {
        self.number(path).is_some()
    }

    /// Returns the number of the log directory at `path`.
    pub fn number(&self, path: &str) -> Option<u8> {
        self.paths().position(|dir| is_same(dir, path)).map(|number| number as u8)
    }

    /// Returns whether the log directory at `path` gets no new partitions.
    pub fn is_cordoned(&self, path: &str) -> bool {
        self.cordoned.iter().any(|dir| dir == "*" || is_same(dir, path))
    }

    /// Returns the numbers of the log directories for new partitions: those online and not cordoned, or else all that
    /// are online.
    pub fn usable(&self) -> Vec<u8> {
        let online = || self.paths().zip(0..=u8::MAX).filter(|(_, number)| !self.offline.contains(*number));
        let has_choice = !online().all(|(path, _)| self.is_cordoned(path));
        online().filter(|(path, _)| !has_choice || !self.is_cordoned(path)).map(|(_, number)| number).collect()
    }

    /// Checks a value of `cordoned.log.dirs`.
    pub fn check_cordoned(&self, dirs: &str) -> Result<(), ConfigError> {
        let mut dirs = dirs.split(',').map(str::trim).filter(|dir| !matches!(*dir, "" | "*"));
        if dirs.all(|dir| self.contains(dir)) {
            return Ok(());
        }
        let own = self.paths().collect::<Vec<_>>().join(",");
        Err(ConfigError::new(
            CORDONED_LOG_DIRS,
            format!("must be * or a subset of the broker's log directories, {own}"),
        ))
    }
}

pub(super) const LOG_DIR_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "log.dir", List(&[]) => Some("./corelog-data"),
        "Log directories. `log.dirs` takes precedence.",
        |config, value| {
            if !config.values.is_set("log.dirs") {
                config.log_dirs.set(value.list())?;
            }
        };
    "log.dirs", List(&[]) => None,
        "Log directories, usually one per disk. Directories can be added and reordered, but not removed.",
        |config, value| config.log_dirs.set(value.list())?;
    "metadata.log.dir", Text => None,
        "The log directory that gets the metadata log at the first start, and the default of `log.dirs`.", LookedUp;
    "cordoned.log.dirs", List(&[]) => Some(""),
        "Log directories that get no new partitions. With all of them, or `*`, the broker gets no new replicas.",
        |config, value| config.log_dirs.cordoned = value.list().into();
};
