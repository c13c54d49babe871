//! Hides the segment files that a backlog leaves incomplete from the checks that read files directly.

use std::borrow::Cow;
use std::collections::BTreeMap;

use corelog_base::types::Offset;
use corelog_storage::{LogStore, paths};

use super::disk::FaultDisk;

/// The base offset of the first incomplete segment of each log with a backlog, by the path of its directory.
#[derive(Clone, Debug, Default)]
pub struct Backlogs(BTreeMap<String, Offset>);

impl Backlogs {
    /// Collects the backlogs of a node's shards.
    pub fn of<'a>(stores: impl IntoIterator<Item = &'a LogStore>) -> Self {
        let mut backlogs = BTreeMap::new();
        for store in stores {
            for log in store.iter().filter(|log| !log.backlog().is_empty()) {
                let dir = paths::in_log_dir(log.log_dir(), paths::partition_dir(log.topic(), log.index()));
                backlogs.insert(dir, log.written_point().segment);
            }
        }
        Self(backlogs)
    }

    /// Returns the base offset of the first incomplete segment in `dir`, if that log has a backlog.
    pub(super) fn first_incomplete(&self, dir: &str) -> Option<Offset> {
        self.0.get(dir).copied()
    }

    /// Returns `disk` without the incomplete segments, their indexes and their producer snapshots.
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
        let Some(first) = self.first_incomplete(dir) else { return false };
        paths::parse_name(name).is_some_and(|(offset, _)| offset >= first)
    }
}
