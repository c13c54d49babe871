//! Coordinator state of one `__consumer_offsets` partition.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use corelog_base::types::{Instant, Now, Principal};
use corelog_partition::rpc::CallTicket;

use super::offsets::Offsets;
use super::state::AnyGroup;
use super::state::classic::{ClassicGroup, GroupSettings, StoredGroup};
use super::state::heartbeat_protocol::records::LoadedRecords;
use super::writer::GroupWriter;

/// A group with its offsets and the coordinator's bookkeeping.
#[derive(Debug)]
pub(super) struct GroupEntry {
    /// Membership state. Empty while the partition is loading.
    pub(super) group: AnyGroup,
    pub(super) offsets: Offsets,
    /// The records of a group that is not classic, while the partition is loading.
    pub(super) loaded: LoadedRecords,
    pub(super) writer: GroupWriter,
    /// Latest classic metadata record. After loading it is kept only for empty groups, to undo a failed deletion.
    pub(super) stored: Option<StoredGroup>,
    /// Whether the group has a committed record, which makes it visible to clients.
    pub(super) is_stored: bool,
    /// Number of changes that are not committed yet.
    pub(super) pending: usize,
    /// The group's key in the coordinator's timer set.
    pub(super) timer: Option<Instant>,
    /// Bytes accounted to the group, excluding offsets and members.
    pub(super) group_memory: usize,
    /// Bytes accounted to the members and their assignments.
    pub(super) members_memory: usize,
    /// Bytes accounted to offsets that are not committed yet.
    pub(super) reserved_memory: usize,
    /// The principal that the group's memory is charged to.
    pub(super) owner: Principal,
}

impl GroupEntry {
    /// Creates the entry of an empty classic group.
    pub(super) fn new(now: Now, name: &str) -> Self {
        Self {
            group: AnyGroup::Classic(ClassicGroup::new(now, name.to_string())),
            loaded: LoadedRecords::new(),
            writer: GroupWriter::default(),
            offsets: Offsets::default(),
            stored: None,
            is_stored: false,
            pending: 0,
            timer: None,
            group_memory: 0,
            members_memory: 0,
            reserved_memory: 0,
            owner: Principal::Anonymous,
        }
    }

    /// Rebuilds the classic group from `stored`, or returns an empty one.
    pub(super) fn restore_group(&self, now: Now, settings: &GroupSettings, name: &str) -> AnyGroup {
        AnyGroup::Classic(match &self.stored {
            Some(stored) => ClassicGroup::restore(now, settings, name.to_string(), stored.clone()),
            None => ClassicGroup::new(now, name.to_string()),
        })
    }

    /// Returns the bytes accounted to the group and its offsets.
    pub(super) fn memory(&self) -> usize {
        self.group_memory + self.offsets.allocated_bytes() + self.reserved_memory
    }

    /// Returns whether the group has changes that are not encoded as records yet.
    pub(super) fn is_dirty(&self) -> bool {
        self.group.heartbeat_group().is_some_and(|group| group.is_dirty())
    }

    /// Returns whether the group has changes that only its writer will commit.
    pub(super) fn is_writing(&self) -> bool {
        self.writer.has_records() || self.is_dirty()
    }

    /// Returns the earliest deadline of the group and its writer.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.group.next_deadline().into_iter().chain(self.writer.deadline()).min()
    }
}

/// The groups that hash to one partition.
#[derive(Debug, Default)]
pub(super) struct Partition {
    pub(super) is_loaded: bool,
    /// The groups in which each producer may have pending offsets.
    pub(super) open_transactions: BTreeMap<i64, BTreeSet<Arc<str>>>,
    /// The calls whose markers are not committed yet.
    pub(super) marker_tickets: Vec<CallTicket>,
    groups: BTreeMap<Arc<str>, GroupEntry>,
}

impl Partition {
    pub(super) fn entry(&self, group: &str) -> Option<&GroupEntry> {
        self.groups.get(group)
    }

    pub(super) fn entry_mut(&mut self, group: &str) -> Option<&mut GroupEntry> {
        self.groups.get_mut(group)
    }

    /// Returns a group's interned id.
    pub(super) fn name_of(&self, group: &str) -> Option<Arc<str>> {
        self.groups.get_key_value(group).map(|(name, _)| Arc::clone(name))
    }

    pub(super) fn insert(&mut self, name: Arc<str>, entry: GroupEntry) {
        let before = self.groups.insert(name, entry);
        assert!(before.is_none(), "duplicate group");
    }

    pub(super) fn remove(&mut self, group: &str) -> Option<GroupEntry> {
        self.groups.remove(group)
    }

    pub(super) fn groups_mut(&mut self) -> impl Iterator<Item = (&Arc<str>, &mut GroupEntry)> {
        self.groups.iter_mut()
    }

    /// Iterates in group id order.
    pub(super) fn groups(&self) -> impl Iterator<Item = (&Arc<str>, &GroupEntry)> {
        self.groups.iter()
    }

    /// Returns the first group id after `name`, or the first overall.
    pub(super) fn next_after(&self, name: Option<&str>) -> Option<Arc<str>> {
        let from = name.map_or(Bound::Unbounded, Bound::Excluded);
        self.groups.range::<str, _>((from, Bound::Unbounded)).next().map(|(name, _)| Arc::clone(name))
    }
}
