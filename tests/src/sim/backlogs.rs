//! Hides the segment files that a backlog leaves incomplete from the checks that read files directly.

use std::borrow::Cow;
use std::collections::BTreeMap;

use corelog_base::types::Offset;
use corelog_storage::{LogStore, paths};

use super::disk::FaultDisk;

/// The logs of a node that have a backlog, by the path of their directory.
#[derive(Clone, Debug, Default)]
pub struct Backlogs(BTreeMap<String, LogBacklog>);

#[derive(Clone, Copy, Debug)]
struct LogBacklog {
    /// The base offset of the first segment whose file is incomplete.
    segment: Offset,
    is_compacted: bool,
}

impl Backlogs {
    /// Collects the backlogs of a node's shards.
    pub fn of<'a>(stores: impl IntoIterator<Item = &'a LogStore>) -> Self {
        let mut backlogs = BTreeMap::new();
        for store in stores {
            for log in store.iter().filter(|log| !log.backlog().is_empty()) {
                let dir = paths::in_log_dir(log.log_dir(), paths::partition_dir(log.topic(), log.index()));
                let segment = log.written_point().segment;
                backlogs.insert(dir, LogBacklog { segment, is_compacted: log.config().cleanup_policy.compact });
            }
        }
        Self(backlogs)
    }

    /// Returns the base offset of the first incomplete segment in `dir`, if that log has a backlog.
    pub(super) fn first_incomplete(&self, dir: &str) -> Option<Offset> {
        self.0.get(dir).map(|backlog| backlog.segment)
    }

    /// Returns `disk` without the incomplete segments, their indexes and the producer snapshots that depend on them.
    pub fn complete_files<'a>(&self, disk: &'a FaultDisk) -> Cow<'a, FaultDisk> {
        let mut complete = Cow::Borrowed(disk);
        for path in disk.paths() {
            if self.is_incomplete(&path) {
                complete.to_mut().erase(&path);
            }
        }
        complete
    }

    fn is_incomplete(&self, path: &str) -> bool {
        let Some((dir, name)) = path.rsplit_once('/') else { return false };
        let Some(backlog) = self.0.get(dir) else { return false };
        let Some((offset, extension)) = paths::parse_name(name) else { return false };

        // A snapshot describes the segments before its offset. Compaction keeps only the batches that the last one names.
        if extension == "snapshot" && !backlog.is_compacted {
            return offset > backlog.segment;
        }
        offset >= backlog.segment
    }
}
