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
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::group::GroupCoordinator;
use crate::group::changes::{Change, ChangeSet};
use crate::group::offsets::OffsetAndMetadata;
use crate::group::partition::GroupEntry;
use crate::group::state::classic::OffsetExpiry;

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
    /// Cursor: the last partition and group visited.
    after: Option<(i32, Option<Arc<str>>)>,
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
    pub(crate) fn topic_deleted(&mut self, name: Arc<str>, id: TopicId) {
        // Merge into a scan that has not started.
        match self.queue.back_mut() {
            Some(ExpirationScan { kind: ExpirationKind::DeletedTopics { topics, before_ms: None }, .. }) => {
                topics.entry(name).or_default().push(id);
            }
            _ => {
                let kind = ExpirationKind::DeletedTopics { topics: [(name, [id].into())].into(), before_ms: None };
                self.queue.push_back(ExpirationScan { kind, after: None });
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.queue.is_empty() || self.is_blocked { self.due_at } else { Some(Instant::ZERO) }
    }
}

impl GroupCoordinator {
    /// Performs a bounded amount of expiration work.
    pub(crate) fn expire_offsets(&mut self, cx: &mut Context<'_>) {
        if self.is_stopping {
            self.expiration = Expiration::default();
            return;
        }
        if self.groups == 0 && self.partitions.values().all(|partition| partition.is_loaded) {
            // Nothing can expire. The next group restarts the timer.
            self.expiration = Expiration::default();
            return;
        }
        let interval = Micros::from_millis(cx.config.groups.offsets_check_interval_ms);
        let due_at = *self.expiration.due_at.get_or_insert(cx.now.monotonic.saturating_add(interval));
        if due_at <= cx.now.monotonic {
            self.expiration.due_at = Some(cx.now.monotonic.saturating_add(interval));
            if !self.expiration.queue.iter().any(|scan| matches!(scan.kind, ExpirationKind::Retention)) {
                self.expiration.queue.push_back(ExpirationScan { kind: ExpirationKind::Retention, after: None });
            }
        }
        let mut budget = limits::GROUPS_SCANNED_PER_ITERATION;
        self.expiration.is_blocked = false;
        while budget > 0 && !self.runtime.is_busy() {
            let Some(mut scan) = self.expiration.queue.pop_front() else { break };
            if let ExpirationKind::DeletedTopics { before_ms, .. } = &mut scan.kind {
                before_ms.get_or_insert(cx.now.wall_ms);
            }
            if self.continue_scan(cx, &mut scan, &mut budget) {
                continue;
            }
            self.expiration.queue.push_front(scan);
        }
        self.expiration.is_blocked |= self.runtime.is_busy();
    }

    /// Returns whether the scan has finished. A group costs one unit of `budget`, plus one per 16 entries examined.
    fn continue_scan(&mut self, cx: &mut Context<'_>, scan: &mut ExpirationScan, budget: &mut usize) -> bool {
        while *budget > 0 && !self.runtime.is_busy() {
            *budget -= 1;
            let (index, name) = match &scan.after {
                None => (i32::MIN, None),
                Some((index, name)) => (*index, name.as_deref()),
            };
            let Some((&index, partition)) = self.partitions.range(index..).next() else { return true };
            let is_same_partition = scan.after.as_ref().is_some_and(|(at, _)| *at == index);
            if !partition.is_loaded {
                // A topic deletion must wait for the load; a retention scan can skip the partition.
                if matches!(scan.kind, ExpirationKind::DeletedTopics { .. }) {
                    *budget = 0;
                    self.expiration.is_blocked = true;
                    return false;
                }
                scan.after = Some((index + 1, None));
                continue;
            }
            let Some(name) = partition.next_after(name.filter(|_| is_same_partition)) else {
                scan.after = Some((index + 1, None));
                continue;
            };
            self.expire_group(cx, index, &name, &scan.kind, budget);
            scan.after = Some((index, Some(name)));
        }
        false
    }

    fn expire_group(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        kind: &ExpirationKind,
        budget: &mut usize,
    ) {
        let Some(entry) = self.partitions.get(&index).and_then(|it| it.entry(name)) else { return };
        if entry.group.is_deleted() || !entry.group.has_offsets() {
            return;
        }
        let mut expired = match kind {
            ExpirationKind::Retention => {
                let retention_ms = cx.config.groups.offsets_retention_ms;
                let mut expired = expired(entry, cx.metadata.image(), cx.now.wall_ms, retention_ms);
                let mut visited = 0;
                if entry.pending > 0 && !expired.is_empty() {
                    // Skip offsets with a pending commit.
                    let all = self.runtime.pending(index).inspect(|_| visited += 1);
                    let pending: BTreeSet<_> = all.filter_map(|it| it.offset_of(name)).collect();
                    *budget = budget.saturating_sub(visited / 16);
                    expired.retain(|(topic, partition)| !pending.contains(&(topic, *partition)));
                }
                expired
            }
            ExpirationKind::DeletedTopics { topics, before_ms } => {
                *budget = budget.saturating_sub(topics.len().min(entry.offsets.topics().len()) / 16);
                let mut orphaned = DeletedTopicOffsets::new(entry, topics, before_ms.unwrap_or(i64::MAX));
                if entry.pending > 0 {
                    let pending = self.runtime.pending(index);
                    *budget = budget.saturating_sub(orphaned.apply_pending(name, pending) / 16);
                }
                orphaned.keys.into_iter().collect()
            }
        };
        // A tombstone would also erase the offset of an open transaction.
        expired.retain(|(topic, partition)| !entry.offsets.is_pending(topic, *partition));
        *budget = budget.saturating_sub(entry.offsets.len() / 16);
        let should_delete = matches!(kind, ExpirationKind::Retention)
            && expired.len() == entry.offsets.len()
            && entry.group.is_empty_and_idle()
            && !entry.is_writing();
        let should_delete = should_delete && entry.pending == 0 && entry.offsets.pending_partitions().next().is_none();
        let mut set = ChangeSet::default();
        for (topic, partition) in expired {
            if set.bytes() >= limits::GROUP_BATCH_BYTES / 2 {
                let full = core::mem::take(&mut set);
                if self.write(cx, index, full, None).is_err() {
                    return;
                }
            }
            if set.offset(name, topic, partition, None).is_err() {
                return;
            }
        }
        if should_delete && self.entry(index, name).is_none_or(|entry| set.removed(name, &entry.group).is_err()) {
            return;
        }
        if set.is_empty() || self.write(cx, index, set, None).is_err() || !should_delete {
            return;
        }
        // Block joins and commits. The group is restored if the tombstone write fails.
        self.entry_mut(index, name).expect("checked above").group.mark_deleted();
    }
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
        match it.expire_ms {
            expire_ms if expire_ms >= 0 => now_ms >= expire_ms,
            _ => now_ms.saturating_sub(since_ms) >= retention_ms,
        }
    };
    let mut expired = Vec::new();
    for (topic, offsets) in entry.offsets.topics() {
        let id = image.topic_by_name(topic).map_or(TopicId::ZERO, |topic| topic.id());
        let is_in_use = entry.group.is_subscribed_to(topic);
        let should_delete =
            |it: &OffsetAndMetadata| !it.topic_id.is_zero() && it.topic_id != id || !is_in_use && is_expired(it);
        expired
            .extend(offsets.iter().filter(|(_, it)| should_delete(it)).map(|(index, _)| (Arc::clone(topic), *index)));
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
        let group_topics = entry.offsets.topics();
        match group_topics.len() < topics.len() {
            true => group_topics.for_each(|(topic, offsets)| found.add_topic(topic, offsets)),
            false => {
                let common = topics.keys().filter_map(|topic| entry.offsets.of_topic(topic));
                common.for_each(|(topic, offsets)| found.add_topic(topic, offsets));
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
        self.topics.get(topic).is_some_and(|ids| match committed.topic_id.is_zero() {
            true => committed.commit_ms <= self.before_ms,
            false => ids.contains(&committed.topic_id),
        })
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
