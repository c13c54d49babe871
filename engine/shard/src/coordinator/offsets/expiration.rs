//! Expiration of old offsets, empty groups and offsets of deleted topics (KIP-211).
//!
//! A scan visits all groups of the shard, a bounded number per call, and writes tombstones. The periodic retention scan
//! also catches anything missed through a failed write or a crash after a topic deletion.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_replication::metadata::MetadataImage;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::coordinator::Coordinator;
use crate::coordinator::group::classic::{GroupState, OffsetExpiry};
use crate::coordinator::offsets::Committed;
use crate::coordinator::partition::Entry;
use crate::coordinator::runtime::writes::{Change, ChangeSet};
use crate::limits;
use crate::types::{Instant, Micros};

/// Schedule and progress of expiration scans.
#[derive(Debug, Default)]
pub(crate) struct Sweeps {
    /// Time of the next retention scan.
    due_at: Option<Instant>,
    /// The running scan, followed by queued ones.
    queue: VecDeque<Sweep>,
    /// Whether the running scan waits for loading or for log capacity.
    is_held_up: bool,
}

#[derive(Debug)]
struct Sweep {
    what: What,
    /// Cursor: the last partition and group visited.
    after: Option<(i32, Option<Arc<str>>)>,
}

#[derive(Debug)]
enum What {
    /// Offsets and groups past their retention time.
    Outdated,
    /// Offsets of these topics. Those without a topic id match if committed by `before_ms`.
    DeletedTopics { topics: DeletedTopics, before_ms: Option<i64> },
}

/// Topic ids by name. A recreated topic can have several.
type DeletedTopics = BTreeMap<Arc<str>, Vec<TopicId>>;

impl Sweeps {
    pub(crate) fn topic_deleted(&mut self, name: Arc<str>, id: TopicId) {
        // Merge into a scan that has not started.
        match self.queue.back_mut() {
            Some(Sweep { what: What::DeletedTopics { topics, before_ms: None }, .. }) => {
                topics.entry(name).or_default().push(id);
            }
            _ => {
                let what = What::DeletedTopics { topics: [(name, [id].into())].into(), before_ms: None };
                self.queue.push_back(Sweep { what, after: None });
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.queue.is_empty() || self.is_held_up { self.due_at } else { Some(Instant::ZERO) }
    }
}

impl Coordinator {
    /// Performs a bounded amount of expiration work.
    pub(crate) fn expire_offsets(&mut self, cx: &mut Context<'_>) {
        if self.is_stopping {
            self.sweeps = Sweeps::default();
            return;
        }
        if self.groups == 0 && self.loads.is_empty() {
            // Nothing can expire. The next group restarts the timer.
            self.sweeps = Sweeps::default();
            return;
        }
        let interval = Micros::from_millis(cx.config.groups.offsets_check_interval_ms);
        let due_at = *self.sweeps.due_at.get_or_insert(cx.now.monotonic.saturating_add(interval));
        if due_at <= cx.now.monotonic {
            self.sweeps.due_at = Some(cx.now.monotonic.saturating_add(interval));
            if !self.sweeps.queue.iter().any(|scan| matches!(scan.what, What::Outdated)) {
                self.sweeps.queue.push_back(Sweep { what: What::Outdated, after: None });
            }
        }
        let mut left = limits::GROUPS_SWEPT_PER_TURN;
        self.sweeps.is_held_up = false;
        while left > 0 && !self.writes.is_busy() {
            let Some(mut scan) = self.sweeps.queue.pop_front() else { break };
            if let What::DeletedTopics { before_ms, .. } = &mut scan.what {
                before_ms.get_or_insert(cx.now.wall_ms);
            }
            if self.sweep_on(cx, &mut scan, &mut left) {
                continue;
            }
            self.sweeps.queue.push_front(scan);
        }
        self.sweeps.is_held_up |= self.writes.is_busy();
    }

    /// Returns whether the scan has finished.
    fn sweep_on(&mut self, cx: &mut Context<'_>, scan: &mut Sweep, left: &mut usize) -> bool {
        while *left > 0 && !self.writes.is_busy() {
            *left -= 1;
            let (index, name) = match &scan.after {
                None => (i32::MIN, None),
                Some((index, name)) => (*index, name.as_deref()),
            };
            let Some((&index, partition)) = self.partitions.range(index..).next() else { return true };
            let is_same = scan.after.as_ref().is_some_and(|(at, _)| *at == index);
            if !partition.is_loaded {
                // A topic deletion must wait for the load; a retention scan can skip the partition.
                if matches!(scan.what, What::DeletedTopics { .. }) {
                    *left = 0;
                    self.sweeps.is_held_up = true;
                    return false;
                }
                scan.after = Some((index + 1, None));
                continue;
            }
            let Some(name) = partition.next_after(name.filter(|_| is_same)) else {
                scan.after = Some((index + 1, None));
                continue;
            };
            self.sweep_group(cx, index, &name, &scan.what, left);
            scan.after = Some((index, Some(name)));
        }
        false
    }

    fn sweep_group(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>, what: &What, left: &mut usize) {
        let Some(entry) = self.partitions.get(&index).and_then(|of| of.entry(name)) else { return };
        if entry.group.state() == GroupState::Dead {
            return;
        }
        let outdated = match what {
            What::Outdated => {
                let retention_ms = cx.config.groups.offsets_retention_ms;
                let mut outdated = outdated(entry, cx.metadata.image(), cx.now.wall_ms, retention_ms);
                let mut walked = 0;
                if entry.pending > 0 && !outdated.is_empty() {
                    // Skip offsets with a pending commit.
                    let all = self.writes.pending(index).inspect(|_| walked += 1);
                    let pending: BTreeSet<_> = all.filter_map(|it| it.offset_of(name)).collect();
                    *left = left.saturating_sub(walked / 16);
                    outdated.retain(|(topic, partition)| !pending.contains(&(&**topic, *partition)));
                }
                outdated
            }
            What::DeletedTopics { topics, before_ms } => {
                *left = left.saturating_sub(topics.len().min(entry.offsets.topics().len()) / 16);
                let mut gone = OfDeletedTopics::new(entry, topics, before_ms.unwrap_or(i64::MAX));
                if entry.pending > 0 {
                    let pending = self.writes.pending(index);
                    *left = left.saturating_sub(gone.follow(name, pending) / 16);
                }
                gone.keys.into_iter().collect()
            }
        };
        *left = left.saturating_sub(entry.offsets.len() / 16);
        let is_over =
            matches!(what, What::Outdated) && outdated.len() == entry.offsets.len() && entry.group.is_empty_and_idle();
        let is_over = is_over && entry.pending == 0;
        let mut set = ChangeSet::default();
        for (topic, partition) in outdated {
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
        if is_over && set.gone(name).is_err() {
            return;
        }
        if set.is_empty() || self.write(cx, index, set, None).is_err() || !is_over {
            return;
        }
        // Block joins and commits. The group is restored if the tombstone write fails.
        let entry = self.partitions.get_mut(&index).and_then(|of| of.entry_mut(name));
        let deleted = entry.expect("checked above").group.delete();
        assert_eq!(deleted, Ok(()), "a group without members can be deleted");
    }
}

/// Returns the offsets that are past retention or whose topic no longer exists.
fn outdated(entry: &Entry, image: &MetadataImage, now_ms: i64, retention_ms: i64) -> Vec<(Arc<str>, i32)> {
    let expiry = entry.group.offset_expiry();
    let is_outdated = |it: &Committed| {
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
    let mut outdated = Vec::new();
    for (topic, offsets) in entry.offsets.topics() {
        let id = image.topic_by_name(topic).map_or(TopicId::ZERO, |topic| topic.id());
        let is_in_use = entry.group.is_subscribed_to(topic);
        let is_over = |it: &Committed| !it.topic_id.is_zero() && it.topic_id != id || !is_in_use && is_outdated(it);
        outdated.extend(offsets.iter().filter(|(_, it)| is_over(it)).map(|(index, _)| (Arc::clone(topic), *index)));
    }
    outdated
}

/// Collects a group's offsets for deleted topics.
struct OfDeletedTopics<'a> {
    topics: &'a DeletedTopics,
    before_ms: i64,
    keys: BTreeSet<(Arc<str>, i32)>,
}

impl<'a> OfDeletedTopics<'a> {
    /// Starts with the durable offsets.
    fn new(entry: &Entry, topics: &'a DeletedTopics, before_ms: i64) -> Self {
        let mut found = Self { topics, before_ms, keys: BTreeSet::new() };
        let of_group = entry.offsets.topics();
        match of_group.len() < topics.len() {
            true => of_group.for_each(|(topic, offsets)| found.look_at(topic, offsets)),
            false => {
                let both = topics.keys().filter_map(|topic| entry.offsets.of_topic(topic));
                both.for_each(|(topic, offsets)| found.look_at(topic, offsets));
            }
        }
        found
    }

    fn look_at(&mut self, topic: &Arc<str>, offsets: &BTreeMap<i32, Committed>) {
        if !self.topics.contains_key(topic) {
            return;
        }
        for (index, committed) in offsets {
            if self.is_gone(topic, committed) {
                self.keys.insert((Arc::clone(topic), *index));
            }
        }
    }

    fn is_gone(&self, topic: &str, committed: &Committed) -> bool {
        self.topics.get(topic).is_some_and(|ids| match committed.topic_id.is_zero() {
            true => committed.commit_ms <= self.before_ms,
            false => ids.contains(&committed.topic_id),
        })
    }

    /// Accounts for pending changes. Tombstones are appended after them and must not erase a commit for a recreated
    /// topic. Returns the number of changes visited.
    fn follow<'c>(&mut self, group: &str, pending: impl Iterator<Item = &'c Change>) -> usize {
        let mut count = 0;
        for change in pending {
            count += 1;
            let Change::Offset { group: of, topic, partition, committed } = change else { continue };
            if **of != *group {
                continue;
            }
            let key = (Arc::clone(topic), *partition);
            match committed {
                Some(committed) if self.is_gone(topic, committed) => self.keys.insert(key),
                _ => self.keys.remove(&key),
            };
        }
        count
    }
}
