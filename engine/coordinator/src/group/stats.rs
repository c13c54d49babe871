//! Group statistics for metrics.

use corelog_base::types::Offset;

use super::partition::GroupEntry;
use super::table::GroupTable;

/// Read-only statistics of one group.
#[derive(Clone, Copy, Debug)]
pub struct GroupStats<'a> {
    group: &'a str,
    entry: &'a GroupEntry,
}

/// A group's durable committed offset for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedOffset<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The partition.
    pub partition: i32,
    /// The next offset to consume.
    pub offset: Offset,
}

impl<'a> GroupStats<'a> {
    /// Returns the groups of all loaded partitions.
    pub(super) fn all(table: &'a GroupTable) -> impl Iterator<Item = Self> {
        let loaded = table.partitions.values().filter(|partition| partition.is_loaded);
        let groups = loaded.flat_map(|partition| partition.groups()).filter(|(_, entry)| entry.is_stored);
        groups.map(|(group, entry)| Self { group, entry })
    }

    /// The group's id.
    pub fn group(&self) -> &'a str {
        self.group
    }

    /// The group's state, as named by Kafka.
    pub fn state(&self) -> &'static str {
        self.entry.group.state()
    }

    /// The group's type: `classic`, `consumer`, `share` or `streams`.
    pub fn group_type(&self) -> &'static str {
        self.entry.group.type_name()
    }

    /// The group epoch, or the generation of a classic group.
    pub fn epoch(&self) -> i32 {
        self.entry.group.epoch()
    }

    /// The number of members.
    pub fn members(&self) -> usize {
        self.entry.group.size()
    }

    /// The committed offsets, sorted by topic and partition.
    pub fn offsets(&self) -> impl Iterator<Item = CommittedOffset<'a>> + use<'a> {
        self.entry.offsets.iter().map(|(topic, partition, committed)| CommittedOffset {
            topic,
            partition,
            offset: committed.offset,
        })
    }
}
