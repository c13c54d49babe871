//! Expiration of old offsets, empty groups and offsets of deleted topics (KIP-211).
//!
//! A scan visits all groups of the shard, a bounded number per call, and writes tombstones. The periodic retention scan
//! also catches anything missed through a failed write or a crash after a topic deletion.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::{Instant, Micros};
use corelog_metadata::MetadataImage;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::group::changes::{Change, ChangeSet};
use crate::group::offsets::OffsetAndMetadata;
use crate::group::partition::GroupEntry;
use crate::group::state::classic::OffsetExpiry;
use crate::group::table::GroupTable;
use crate::runtime::Runtime;

/// The number of offsets or changes that may be examined for one unit of the scan budget.
const ENTRIES_PER_UNIT: usize = 16;

/// Schedule and progress of expiration scans.
#[derive(Debug, Default)]
pub(crate) struct Expiration {
    /// Time of the next retention scan.
    due_at: Option<Instant>,
    /// The running scan, followed by queued ones.
    queue: VecDeque<ExpirationScan>,
    /// Whether the running scan waits for loading or for log capacity.
    is_blocked: bool,
}

#[derive(Debug)]
struct ExpirationScan {
    kind: ExpirationKind,
    /// The partition being scanned. It need not be assigned, in which case the scan continues with the next one.
    index: i32,
    /// The last group visited in that partition.
    after: Option<Arc<str>>,
}

#[derive(Debug)]
enum ExpirationKind {
    /// Offsets and groups past their retention time.
    Retention,
    /// Offsets of these topics. Those without a topic id match if committed by `before_ms`.
    DeletedTopics { topics: DeletedTopics, before_ms: Option<i64> },
}

/// Topic ids by name. A recreated topic can have several.
type DeletedTopics = BTreeMap<Arc<str>, Vec<TopicId>>;

impl Expiration {
    /// Queues a scan for the offsets of a deleted topic.
    pub(crate) fn topic_deleted(&mut self, name: Arc<str>, id: TopicId) {
        // Merge into a scan that has not started.
        match self.queue.back_mut() {
            Some(ExpirationScan { kind: ExpirationKind::DeletedTopics { topics, before_ms: None }, .. }) => {
                topics.entry(name).or_default().push(id);
            }
            _ => {
                let kind = ExpirationKind::DeletedTopics { topics: [(name, [id].into())].into(), before_ms: None };
                self.queue.push_back(ExpirationScan::new(kind));
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.queue.is_empty() || self.is_blocked { self.due_at } else { Some(Instant::ZERO) }
    }

    /// Performs a bounded amount of expiration work, and queues the tombstones in `runtime`.
    pub(in crate::group) fn poll(&mut self, cx: &Context<'_>, table: &mut GroupTable, runtime: &mut Runtime<Change>) {
        if table.usage.groups() == 0 && !table.is_loading() {
            // Nothing can expire. The next group restarts the timer.
            *self = Self::default();
            return;
        }
        self.schedule_retention_scan(cx);

        self.is_blocked = false;
        let mut scanner = Scanner { cx, table, runtime, budget: limits::GROUPS_SCANNED_PER_ITERATION };
        while scanner.can_continue() {
            let Some(scan) = self.queue.front_mut() else { break };
            if let ExpirationKind::DeletedTopics { before_ms, .. } = &mut scan.kind {
                before_ms.get_or_insert(cx.now.wall_ms);
            }

            match scanner.continue_scan(scan) {
                ScanProgress::Finished => drop(self.queue.pop_front()),
                ScanProgress::Paused => break,
                ScanProgress::AwaitingLoad => {
                    self.is_blocked = true;
                    break;
                }
            }
        }
        self.is_blocked |= runtime.is_busy();
    }

    /// Queues a retention scan if one is due, unless the last one has not finished.
    fn schedule_retention_scan(&mut self, cx: &Context<'_>) {
        let interval = Micros::from_millis(cx.config.groups.offsets_check_interval_ms);
        let next = cx.now.monotonic.saturating_add(interval);
        if *self.due_at.get_or_insert(next) > cx.now.monotonic {
            return;
        }

        self.due_at = Some(next);
        if !self.queue.iter().any(|scan| matches!(scan.kind, ExpirationKind::Retention)) {
            self.queue.push_back(ExpirationScan::new(ExpirationKind::Retention));
        }
    }
}

impl ExpirationScan {
    fn new(kind: ExpirationKind) -> Self {
        Self { kind, index: 0, after: None }
    }

    fn start_partition(&mut self, index: i32) {
        self.index = index;
        self.after = None;
    }
}

/// The reason why a scan stopped.
enum ScanProgress {
    Finished,
    /// The budget is used up, or the write queue is full.
    Paused,
    /// The next partition is still loading.
    AwaitingLoad,
}

/// The state that scans borrow for one event loop iteration.
struct Scanner<'a, 'b> {
    cx: &'a Context<'b>,
    table: &'a mut GroupTable,
    runtime: &'a mut Runtime<Change>,
    /// A group costs one unit, plus one per [`ENTRIES_PER_UNIT`] entries examined.
    budget: usize,
}

impl Scanner<'_, '_> {
    fn can_continue(&self) -> bool {
        self.budget > 0 && !self.runtime.is_busy()
    }

    fn continue_scan(&mut self, scan: &mut ExpirationScan) -> ScanProgress {
        while self.can_continue() {
            self.budget -= 1;
            let Some((&index, partition)) = self.table.partitions.range(scan.index..).next() else {
                return ScanProgress::Finished;
            };

            if !partition.is_loaded {
                // A topic deletion must wait for the load; a retention scan can skip the partition.
                if matches!(scan.kind, ExpirationKind::DeletedTopics { .. }) {
                    return ScanProgress::AwaitingLoad;
                }
                scan.start_partition(index + 1);
                continue;
            }

            if index != scan.index {
                scan.start_partition(index);
            }
            match partition.next_after(scan.after.as_deref()) {
                Some(name) => {
                    self.expire_group(index, &name, &scan.kind);
                    scan.after = Some(name);
                }
                None => scan.start_partition(index + 1),
            }
        }
        ScanProgress::Paused
    }

    /// Deletes a group's expired offsets, and the group if nothing else is left of it.
    fn expire_group(&mut self, index: i32, name: &Arc<str>, kind: &ExpirationKind) {
        let Some(entry) = self.table.entry(index, name) else { return };
        if entry.group.is_deleted() || !entry.group.has_offsets() {
            return;
        }

        let mut charge = |entries: usize| self.budget = self.budget.saturating_sub(entries / ENTRIES_PER_UNIT);
        let mut expired = match kind {
            ExpirationKind::Retention => {
                let retention_ms = self.cx.config.groups.offsets_retention_ms;
                let now_ms = self.cx.partitions.expiry_time_ms(self.cx.now);
                let mut expired = expired(entry, self.cx.metadata.image(), now_ms, retention_ms);
                if entry.pending > 0 && !expired.is_empty() {
                    charge(remove_pending(&mut expired, name, self.runtime.pending(index)));
                }
                expired
            }
            ExpirationKind::DeletedTopics { topics, before_ms } => {
                charge(topics.len().min(entry.offsets.topics().len()));
                let mut orphaned = DeletedTopicOffsets::new(entry, topics, before_ms.unwrap_or(i64::MAX));
                if entry.pending > 0 {
                    charge(orphaned.apply_pending(name, self.runtime.pending(index)));
                }
                orphaned.keys.into_iter().collect()
            }
        };
        // A tombstone would also erase the offset of an open transaction.
        expired.retain(|(topic, partition)| !entry.offsets.is_pending(topic, *partition));
        charge(entry.offsets.len());

        let deletes_group = matches!(kind, ExpirationKind::Retention)
            && expired.len() == entry.offsets.len()
            && entry.group.is_empty_and_idle()
            && !entry.is_writing()
            && entry.pending == 0
            && entry.offsets.pending_partitions().next().is_none();

        // After a failure, the next retention scan finds the same offsets.
        let _ = self.write_tombstones(index, name, expired, deletes_group);
    }

    fn write_tombstones(
        &mut self,
        index: i32,
        name: &Arc<str>,
        offsets: Vec<(Arc<str>, i32)>,
        deletes_group: bool,
    ) -> Result<(), ErrorCode> {
        let failed = |_| ErrorCode::UNKNOWN_SERVER_ERROR;
        let mut set = ChangeSet::default();
        for (topic, partition) in offsets {
            if set.bytes() >= limits::GROUP_BATCH_BYTES / 2 {
                self.table.write(self.runtime, self.cx, index, core::mem::take(&mut set), None)?;
            }
            set.offset(name, topic, partition, None).map_err(failed)?;
        }

        if deletes_group {
            let entry = self.table.entry(index, name).expect("found by the caller");
            set.removed(name, &entry.group).map_err(failed)?;
        }
        if set.is_empty() {
            return Ok(());
        }
        self.table.write(self.runtime, self.cx, index, set, None)?;

        if deletes_group {
            // Block joins and commits. The group is restored if the tombstone write fails.
            self.table.entry_mut(index, name).expect("found by the caller").group.mark_deleted();
        }
        Ok(())
    }
}

/// Removes from `expired` the offsets that have an uncommitted change. Returns the number of changes visited.
fn remove_pending<'c>(
    expired: &mut Vec<(Arc<str>, i32)>,
    group: &str,
    pending: impl Iterator<Item = &'c Change>,
) -> usize {
    let mut visited = 0;
    let mut changed = BTreeSet::new();
    for change in pending {
        visited += 1;
        changed.extend(change.offset_of(group));
    }

    expired.retain(|(topic, partition)| !changed.contains(&(topic, *partition)));
    visited
}

/// Returns the offsets that are past retention or whose topic no longer exists.
fn expired(entry: &GroupEntry, image: &MetadataImage, now_ms: i64, retention_ms: i64) -> Vec<(Arc<str>, i32)> {
    let expiry = entry.group.offset_expiry();
    let is_expired = |it: &OffsetAndMetadata| {
        let since_ms = match expiry {
            OffsetExpiry::Never => return false,
            OffsetExpiry::SinceEmpty(at_ms) => at_ms,
            OffsetExpiry::SinceCommit => it.commit_ms,
        };
        if it.expire_ms >= 0 { now_ms >= it.expire_ms } else { now_ms.saturating_sub(since_ms) >= retention_ms }
    };

    let mut expired = Vec::new();
    for (topic, offsets) in entry.offsets.topics() {
        let id = image.topic_by_name(topic).map_or(TopicId::ZERO, |topic| topic.id());
        let is_in_use = entry.group.is_subscribed_to(topic);
        for (partition, committed) in offsets {
            let is_topic_deleted = !committed.topic_id.is_zero() && committed.topic_id != id;
            if is_topic_deleted || (!is_in_use && is_expired(committed)) {
                expired.push((Arc::clone(topic), *partition));
            }
        }
    }
    expired
}

/// Collects a group's offsets for deleted topics.
struct DeletedTopicOffsets<'a> {
    topics: &'a DeletedTopics,
    before_ms: i64,
    keys: BTreeSet<(Arc<str>, i32)>,
}

impl<'a> DeletedTopicOffsets<'a> {
    /// Starts with the durable offsets.
    fn new(entry: &GroupEntry, topics: &'a DeletedTopics, before_ms: i64) -> Self {
        let mut found = Self { topics, before_ms, keys: BTreeSet::new() };

        // Iterate over the smaller of the two sets of topics.
        if entry.offsets.topics().len() < topics.len() {
            for (topic, offsets) in entry.offsets.topics() {
                found.add_topic(topic, offsets);
            }
        } else {
            for (topic, offsets) in topics.keys().filter_map(|topic| entry.offsets.of_topic(topic)) {
                found.add_topic(topic, offsets);
            }
        }
        found
    }

    fn add_topic(&mut self, topic: &Arc<str>, offsets: &BTreeMap<i32, OffsetAndMetadata>) {
        if !self.topics.contains_key(topic) {
            return;
        }
        for (index, committed) in offsets {
            if self.is_deleted(topic, committed) {
                self.keys.insert((Arc::clone(topic), *index));
            }
        }
    }

    fn is_deleted(&self, topic: &str, committed: &OffsetAndMetadata) -> bool {
        let Some(ids) = self.topics.get(topic) else { return false };
        if committed.topic_id.is_zero() {
            committed.commit_ms <= self.before_ms
        } else {
            ids.contains(&committed.topic_id)
        }
    }

    /// Accounts for pending changes. Tombstones are appended after them and must not erase a commit for a recreated
    /// topic. Returns the number of changes visited.
    fn apply_pending<'c>(&mut self, group: &str, pending: impl Iterator<Item = &'c Change>) -> usize {
        let mut count = 0;
        for change in pending {
            count += 1;
            let Some((topic, partition)) = change.offset_of(group) else { continue };
            let key = (Arc::clone(topic), partition);
            match change {
                Change::Offset { committed: Some(it), .. } if self.is_deleted(topic, it) => self.keys.insert(key),
                _ => self.keys.remove(&key),
            };
        }
        count
    }
}
