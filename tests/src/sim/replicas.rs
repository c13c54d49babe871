//! Online checker for the replicas and metadata of a cluster. It inspects each shard after every iteration.
//!
//! - Metadata images with the same offset are identical, and a leader epoch has one leader.
//! - Only that leader appends in an epoch, in one process, and it never assigns an offset twice.
//! - All replicas agree below their high watermarks.
//! - A corrupt replica is emptied only if an intact one has been running.
//! - Every member of the ISR, and every intact one of the ELR, durably holds all committed records, and none that
//!   DeleteRecords has deleted.
//! - A fail-back voids the committed records from its fork on, and no others.
//!
//! A partition may lose committed records in three cases: all running members of its ISR and ELR have lost data, its topic
//! allows an unclean election, or a forced quorum has lost metadata.
//! From then on it is *lossy*, and agreement and completeness are checked only at the end.

mod files;

use std::collections::{BTreeMap, BTreeSet};

use corelog_base::types::{Durability, Offset};
use corelog_metadata::ids::{BrokerId, LeaderEpoch, PartitionIndex};
use corelog_metadata::{MetadataImage, PartitionAssignment, TopicImage};
use corelog_shard::shard::Shard;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_wire::ids::TopicId;
use corelog_wire::mirror::{MirrorState, Phase};

use super::history::{History, ShutdownKind};
use super::trace::{self, Level};

/// A topic id and partition index.
type Key = (TopicId, i32);

/// The offsets of a replica when it was last inspected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Replica {
    assigned_at: u64,
    log_start: Offset,
    high_watermark: Offset,
    durable_end: Offset,
    log_end: Offset,
}

/// The cluster-wide state of a partition.
#[derive(Default)]
struct Partition {
    /// The leader epoch of each committed offset, if known. The length is the highest high watermark.
    committed: Vec<Option<LeaderEpoch>>,
    /// The first leader epoch and the fork of each fail-back.
    forks: Vec<(LeaderEpoch, Offset)>,
    /// The leader of each epoch, and the process of it that has appended.
    leaders: BTreeMap<LeaderEpoch, (BrokerId, Option<u32>)>,
    /// The CRC of each batch, by leader epoch and base offset.
    batches: BTreeMap<(LeaderEpoch, Offset), u32>,
    /// The replicas whose process has started, by node.
    replicas: BTreeMap<BrokerId, Replica>,
    /// Nodes that may have lost records and have not registered since.
    damaged: BTreeSet<BrokerId>,
    /// Nodes that may have lost records and have not been seen with all committed ones since.
    incomplete: BTreeSet<BrokerId>,
    /// Those of them that the controller may elect: it has not been told of the loss, or all candidates have crashed.
    unnoticed: BTreeSet<BrokerId>,
    /// Nodes that have not registered since their disk was changed.
    unregistered: BTreeSet<BrokerId>,
    /// The plan always leaves an intact copy to elect.
    is_lossless: bool,
    /// The highest log start offset that any replica has had.
    log_start: Offset,
    level: Durability,
    is_lossy: bool,
}

/// The state of the checker.
#[derive(Default)]
pub(super) struct ReplicaChecker {
    /// Every image that a shard has had, by offset.
    images: BTreeMap<u64, MetadataImage>,
    /// The offset of each shard's image, by node and shard.
    offsets: BTreeMap<(BrokerId, u16), u64>,
    partitions: BTreeMap<Key, Partition>,
    /// Nodes that have not registered since they lost their disk.
    wiped: BTreeSet<BrokerId>,
    /// The nodes whose disks were changed.
    changed: BTreeSet<BrokerId>,
    /// The last time at which each node ran with a registration.
    served_at: BTreeMap<BrokerId, u64>,
    is_lossless: bool,
}

/// Returns the members of the ISR and ELR.
fn candidates(assignment: &PartitionAssignment) -> impl Iterator<Item = BrokerId> {
    assignment.isr.iter().chain(assignment.elr.iter()).copied()
}

/// Returns the offsets at which a fail-back has truncated the partitions of `topic` since the `previous` image.
fn new_forks(previous: &MetadataImage, topic: &TopicImage) -> Vec<Offset> {
    let state_of = |topic: &TopicImage| MirrorState::from_configs(|name| topic.configs().get(name).map(String::as_str));
    let state = state_of(topic);
    if state.phase != Phase::Truncating || previous.topic_by_id(topic.id()).is_some_and(|it| state_of(it) == state) {
        return Vec::new();
    }
    state.forks.iter().map(|fork| Offset(fork.end)).collect()
}

/// Returns whether recovery has left a gap in a log. It continues in a new segment after lost batches.
fn has_lost_batches(log: &PartitionLog) -> bool {
    let ends = std::iter::once(log.log_start()).chain(log.segments().iter().map(|segment| segment.next_offset));
    !log.config().cleanup_policy.compact && ends.zip(log.segments()).any(|(end, next)| end < next.base_offset)
}

/// Formats a partition's state for traces and violations.
pub(super) fn describe(topic: &str, it: &PartitionAssignment) -> String {
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect::<Vec<_>>();
    let leader = it.leader.map_or("none".to_owned(), |id| id.to_string());
    let mut text = format!("{topic}-{}: leader {leader}, epochs {}/{}", it.index, it.leader_epoch, it.partition_epoch);
    for (name, list) in [
        ("replicas", &it.replicas[..]),
        ("ISR", &it.isr[..]),
        ("ELR", &it.elr[..]),
        ("last known ELR", &it.last_known_elr[..]),
        ("adding", &it.adding[..]),
        ("removing", &it.removing[..]),
    ] {
        if !list.is_empty() {
            text += &format!(", {name} {:?}", ids(list));
        }
    }
    text
}

impl ReplicaChecker {
    /// With `is_lossless`, no partition ever becomes lossy.
    pub(super) fn new(is_lossless: bool) -> Self {
        Self { is_lossless, ..Self::default() }
    }

    /// Checks a shard of process number `incarnation` of `node`.
    pub(super) fn inspect(
        &mut self,
        now_us: u64,
        node: BrokerId,
        incarnation: u32,
        shard: &Shard,
        history: &mut History,
    ) {
        let image = shard.metadata().image();
        let offset = image.offset().0;
        if self.offsets.insert((node, shard.topology().shard_id.0), offset) != Some(offset) {
            match self.images.get(&offset) {
                Some(known) if known != image => {
                    history.fail(format!("node {node} has different metadata at offset {offset}"))
                }
                Some(_) => {}
                None => self.add_image(now_us, image, history),
            }
            if shard.metadata().broker_epoch().is_some() {
                self.wiped.remove(&node);
                for partition in self.partitions.values_mut() {
                    partition.damaged.remove(&node);
                    partition.unregistered.remove(&node);
                }
            }
        }
        if !self.changed.is_empty() && shard.metadata().broker_epoch().is_some() {
            self.served_at.insert(node, now_us);
        }
        for log in shard.logs().iter() {
            if let Err(message) = self.inspect_log(now_us, node, incarnation, log, history) {
                history.fail(format!("{}-{} on node {node}: {message}", log.topic(), log.index()));
            }
        }
    }

    fn add_image(&mut self, now_us: u64, image: &MetadataImage, history: &mut History) {
        self.images.insert(image.offset().0, image.clone());
        for topic in image.topics() {
            for assignment in topic.partitions() {
                let partition = self.partitions.entry((topic.id(), assignment.index.0));
                let partition = partition.or_insert_with(|| Partition {
                    damaged: self.wiped.clone(),
                    is_lossless: self.is_lossless,
                    ..Partition::default()
                });
                let Some(leader) = assignment.leader else { continue };
                let (known, _) = *partition.leaders.entry(assignment.leader_epoch).or_insert((leader, None));
                if known != leader {
                    history.fail(format!("{}, but node {known} led in that epoch", describe(topic.name(), assignment)));
                }
            }
        }
        if image.offset() <= history.metadata.offset() {
            return;
        }
        let previous = std::mem::replace(&mut history.metadata, image.clone());
        if trace::is_enabled(Level::Summary) {
            trace_changes(now_us, &previous, image);
        }
        let deleted = previous.topics().filter(|topic| image.topic_by_id(topic.id()).is_none());
        deleted.for_each(|topic| history.clear_lossy(topic.name()));
        for topic in image.topics() {
            let forks = new_forks(&previous, topic);
            for assignment in topic.partitions() {
                let key = (topic.id(), assignment.index.0);
                let before = previous.partition(topic.id(), assignment.index);
                if let Some(&fork) = forks.get(assignment.index.0 as usize) {
                    self.partitions.get_mut(&key).expect("added above").fail_back(assignment.leader_epoch, fork);
                } else if let Some(id) =
                    before.and_then(|before| self.emptied_without_copy(key, before, assignment, history))
                {
                    let state = describe(topic.name(), assignment);
                    history.fail(format!("{state}: node {id} is emptied, although no intact replica has been running"));
                }

                let partition = self.partitions.get_mut(&key).expect("added above");
                if before.is_some_and(|before| partition.has_elected_last_resort(before, assignment, image)) {
                    partition.set_lossy(now_us, topic, assignment.index, history);
                }
                let is_intact = |id: BrokerId| !partition.damaged.contains(&id);
                let was_candidate = |id| before.is_none_or(|before| candidates(before).any(|other| other == id));
                let allows_unclean =
                    topic.configs().get("unclean.leader.election.enable").is_some_and(|it| it == "true");
                let is_unclean = assignment.leader.is_some_and(|id| !was_candidate(id) || !is_intact(id));
                let is_lossy = allows_unclean && is_unclean;
                // A damaged node's registration may have removed it already, so the previous state counts too.
                let has_loss = !partition.damaged.is_empty() || !self.changed.is_empty();
                let is_exhausted = before.is_some_and(|before| !candidates(before).any(is_intact))
                    || has_loss && !candidates(assignment).any(is_intact);
                if is_lossy || is_exhausted {
                    partition.set_lossy(now_us, topic, assignment.index, history);
                }
                let recovery = &assignment.recovery;
                let is_undecidable = recovery.ahead.iter().any(|id| recovery.corrupt.contains(id));
                if is_undecidable || (partition.is_lossy && !self.changed.is_empty()) {
                    history.forked.insert(topic.name().to_owned());
                }
                let deleted = history.deleted_below(topic.name(), assignment.index.0);
                if let Err(message) = partition.check_candidates(assignment, Offset(deleted)) {
                    history.fail(format!("{}: {message}", describe(topic.name(), assignment)));
                }
            }
        }
    }

    /// Returns a node with a changed disk whose records are discarded, although no other replica has run since it started.
    fn emptied_without_copy(
        &self,
        key: Key,
        before: &PartitionAssignment,
        after: &PartitionAssignment,
        history: &History,
    ) -> Option<BrokerId> {
        self.changed.iter().copied().find(|id| {
            let has_records = self.partitions[&key].replicas.get(id).is_some_and(|it| it.log_start < it.log_end);
            let started_us = history.started_at[&id.0].as_micros() as u64;
            let is_source = |other| other != *id && self.served_at.get(&other).is_some_and(|at| *at >= started_us);
            has_records && after.assigned_at(*id) > before.assigned_at(*id) && !candidates(after).any(is_source)
        })
    }

    /// Records that the disk of a stopped node may have lost any records.
    pub(super) fn change_disk(&mut self, node: BrokerId) {
        self.changed.insert(node);
        for partition in self.partitions.values_mut() {
            partition.incomplete.insert(node);
            partition.unnoticed.insert(node);
            partition.unregistered.insert(node);
        }
    }

    fn inspect_log(
        &mut self,
        now_us: u64,
        node: BrokerId,
        incarnation: u32,
        log: &PartitionLog,
        history: &mut History,
    ) -> Result<(), String> {
        let Some(partition) = self.partitions.get_mut(&(log.topic_id(), log.index())) else { return Ok(()) };
        let assigned_at = log.assigned_at();
        let log_start = log.log_start();
        let durable_end = log.durable_end();
        let log_end = log.log_end();
        let high_watermark = Shard::high_watermark(log);
        let replica = Replica { assigned_at, log_start, high_watermark, durable_end, log_end };
        let before = partition.replicas.insert(node, replica);
        if before == Some(replica) {
            return Ok(());
        }
        trace::record_at(Level::Replicas, now_us, || {
            let topic = log.topic();
            let index = log.index();
            let epoch = log.epochs().latest().map_or(-1, |epoch| epoch.0);
            format!(
                "node {node}: {topic}-{index}: start {log_start}, high watermark {high_watermark}, durable \
                 {durable_end}, end {log_end}, last epoch {epoch}, assigned at {assigned_at}"
            )
        });
        if partition.incomplete.contains(&node) && partition.is_complete(log, history) {
            partition.incomplete.remove(&node);
            partition.unnoticed.remove(&node);
        }
        partition.level = log.config().durability;
        let before = before.filter(|before| before.assigned_at == assigned_at);
        partition.check_appended(node, incarnation, log, before.map_or(Offset::MIN, |before| before.log_end))?;
        if partition.has_void_offsets(log) {
            return Ok(());
        }
        partition.log_start = partition.log_start.max(log_start);
        let Some(assignment) = history.metadata.partition(log.topic_id(), PartitionIndex(log.index())) else {
            return Ok(());
        };
        let is_corrupt = partition.unnoticed.contains(&node) && has_lost_batches(log);
        if !partition.is_lossy && !is_corrupt {
            partition.check_committed(log, before.map_or(log_start, |before| before.high_watermark.max(log_start)))?;
            let checked =
                partition.check_candidates(assignment, Offset(history.deleted_below(log.topic(), log.index())));
            checked.map_err(|message| format!("{message}; {}", describe(log.topic(), assignment)))?;
            history.set_committed(log.topic(), log.index(), partition.committed.len() as i64);
        }
        Ok(())
    }

    /// Records the end of a node's process. With `is_wiped`, its disk is lost as well.
    pub(super) fn end_process(
        &mut self,
        now_us: u64,
        node: BrokerId,
        end: ShutdownKind,
        is_wiped: bool,
        history: &mut History,
    ) {
        self.offsets.retain(|(id, _), _| *id != node);
        self.wiped.extend(is_wiped.then_some(node));
        let image = history.metadata.clone();
        for (&(id, index), partition) in &mut self.partitions {
            partition.replicas.remove(&node);
            // A sole replica keeps its epoch over a clean restart.
            let assignment = image.partition(id, PartitionIndex(index));
            if end == ShutdownKind::Stopped
                && let Some(it) = assignment.filter(|it| it.replicas[..] == [node])
            {
                partition.leaders.entry(it.leader_epoch).and_modify(|(_, process)| *process = None);
            }
            if is_wiped || !end.preserves(partition.level) {
                partition.damaged.insert(node);
                partition.incomplete.insert(node);
                let (Some(topic), index) = (image.topic_by_id(id), PartitionIndex(index)) else { continue };
                if topic.partition(index).is_some_and(|it| candidates(it).all(|id| partition.damaged.contains(&id))) {
                    partition.set_lossy(now_us, topic, index, history);
                }
            }
        }
    }

    /// Continues from the image of a forced quorum that has lost metadata. Any ISR may be outdated.
    pub(super) fn rewind(&mut self, now_us: u64, image: &MetadataImage, history: &mut History) {
        let lost = std::mem::replace(&mut history.metadata, image.clone());
        for topic in lost.topics().chain(image.topics()) {
            for assignment in topic.partitions() {
                let partition = self.partitions.entry((topic.id(), assignment.index.0)).or_default();
                partition.set_lossy(now_us, topic, assignment.index, history);
                // The deletion of a topic that has now returned has cleared this.
                history.set_lossy(topic.name(), assignment.index.0);
            }
        }
    }

    /// Returns the end of the records in `log` that are known to have been committed.
    pub(super) fn committed_end(&self, log: &PartitionLog) -> Offset {
        let Some(partition) = self.partitions.get(&(log.topic_id(), log.index())) else { return Offset(0) };
        let is_committed = |offset: &i64| {
            let epoch = partition.committed.get(*offset as usize).copied().flatten();
            epoch.is_some() && epoch == log.epochs().epoch_at(Offset(*offset))
        };
        Offset((log.log_start().0..log.log_end().0).rfind(is_committed).map_or(0, |last| last + 1))
    }

    /// Returns the lowest high watermark of the replicas of a partition, or zero if one is not running.
    pub(super) fn replicated(&self, topic: TopicId, assignment: &PartitionAssignment) -> Offset {
        let partition = &self.partitions[&(topic, assignment.index.0)];
        let high_watermark = |id| partition.replicas.get(id).map_or(Offset(0), |replica| replica.high_watermark);
        assignment.replicas.iter().map(high_watermark).min().unwrap_or_default()
    }

    /// Describes a partition that is not fully replicated. With `is_idle`, all replicas must end at the same offset.
    pub(super) fn pending_work(&self, image: &MetadataImage, is_idle: bool) -> Option<String> {
        image.topics().find_map(|topic| {
            topic.partitions().iter().find_map(|it| {
                let is_reassigning = !it.adding.is_empty() || !it.removing.is_empty();
                if it.leader.is_none() || it.isr.len() < it.replicas.len() || is_reassigning {
                    return Some(describe(topic.name(), it));
                }
                let replicas = &self.partitions[&(topic.id(), it.index.0)].replicas;
                let end = it.leader.and_then(|leader| replicas.get(&leader)).map(|leader| leader.log_end);
                let is_behind = |id: &&BrokerId| {
                    replicas.get(id).is_none_or(|it| Some(it.log_end) != end || it.high_watermark != it.log_end)
                };
                let id = it.replicas.iter().find(is_behind)?;
                if !is_idle {
                    return None;
                }
                Some(format!(
                    "{}; node {id} has {:?}, the leader ends at {end:?}",
                    describe(topic.name(), it),
                    replicas.get(id)
                ))
            })
        })
    }
}

impl Partition {
    fn fail_back(&mut self, epoch: LeaderEpoch, fork: Offset) {
        self.forks.push((epoch, fork));
        self.committed.truncate(fork.0 as usize);
        self.log_start = self.log_start.min(fork);
    }

    /// Returns whether `log` has yet to apply a fail-back. If it never does, the replicas differ at the end.
    fn has_void_offsets(&self, log: &PartitionLog) -> bool {
        self.forks.iter().any(|(epoch, fork)| log.epochs().latest() < Some(*epoch) && log.log_end() > *fork)
    }

    fn set_lossy(&mut self, now_us: u64, topic: &TopicImage, index: PartitionIndex, history: &mut History) {
        if !self.is_lossless && !std::mem::replace(&mut self.is_lossy, true) {
            trace::record(now_us, || format!("checker: {}-{index} may lose committed records", topic.name()));
            history.set_lossy(topic.name(), index.0);
        }
    }

    /// Returns whether `log` has all committed records, and no deleted one.
    fn is_complete(&self, log: &PartitionLog, history: &History) -> bool {
        let end = Offset(self.committed.len() as i64);
        let has_diverged = match (self.committed.last(), log.epochs().epoch_at(end - 1)) {
            (Some(Some(committed)), Some(own)) => *committed != own,
            _ => false,
        };
        !has_lost_batches(log)
            && log.durable_end() >= end
            && !has_diverged
            && log.log_start().0 >= history.deleted_below(log.topic(), log.index())
    }

    /// Returns whether an incomplete replica was elected because no complete candidate was available.
    fn has_elected_last_resort(
        &mut self,
        before: &PartitionAssignment,
        after: &PartitionAssignment,
        image: &MetadataImage,
    ) -> bool {
        if self.level != Durability::Fsync {
            let readmitted = after.elr.iter().filter(|id| !candidates(before).any(|other| other == **id));
            self.unnoticed.extend(readmitted.filter(|id| self.incomplete.contains(id)));
        }

        let Some(leader) = after.leader.filter(|leader| !before.isr.contains(leader)) else { return false };
        let is_better =
            |id| image.is_unfenced(id) && !self.incomplete.contains(&id) && !after.recovery.corrupt.contains(&id);
        self.unnoticed.contains(&leader) && !candidates(before).any(is_better)
    }

    /// Checks the batches that `node` has appended at or after `from`.
    fn check_appended(
        &mut self,
        node: BrokerId,
        incarnation: u32,
        log: &PartitionLog,
        from: Offset,
    ) -> Result<(), String> {
        let is_compacted = log.config().cleanup_policy.compact;
        for batch in log.tail().batches().iter().rev().take_while(|batch| batch.base_offset >= from) {
            let epoch = batch.leader_epoch;
            let offset = batch.base_offset;
            let known = self.batches.insert((epoch, offset), batch.crc);
            if known.is_some_and(|crc| crc != batch.crc) && !is_compacted {
                return Err(format!("offset {offset} was assigned twice in leader epoch {epoch}"));
            }
            match self.leaders.get_mut(&epoch) {
                _ if known.is_some() => {}
                Some((leader, process)) if *leader == node => {
                    if process.replace(incarnation).is_some_and(|it| it != incarnation) {
                        return Err(format!("appended in leader epoch {epoch} both before and after a restart"));
                    }
                }
                leader => return Err(format!("appended offset {offset} in leader epoch {epoch} of {leader:?}")),
            }
        }
        Ok(())
    }

    /// Compares the offsets between `from` and the high watermark with those that other replicas have committed.
    fn check_committed(&mut self, log: &PartitionLog, from: Offset) -> Result<(), String> {
        let end = Shard::high_watermark(log);
        self.committed.resize(self.committed.len().max(end.0 as usize), None);
        let mut compare = |offset: Offset, epoch: LeaderEpoch| match self.committed[offset.0 as usize].replace(epoch) {
            Some(other) if other != epoch => {
                Err(format!("offset {offset} is committed in leader epoch {epoch}, but elsewhere in {other}"))
            }
            _ => Ok(()),
        };

        let mut contiguous_from = from;
        if log.config().cleanup_policy.compact || log.config().is_migrating {
            // A follower cannot know the epochs of removed records, so only batches count up to the last gap.
            for batch in log.tail().batches().iter().rev().take_while(|batch| batch.last_offset >= from) {
                for offset in batch.base_offset.max(from).0..end.min(batch.last_offset + 1).0 {
                    compare(Offset(offset), batch.leader_epoch)?;
                }
            }
            let sparse = log.segments().iter().rfind(|segment| segment.has_gaps || segment.cleaned > 0);
            contiguous_from = sparse.map_or(from, |segment| segment.next_offset.max(from));
        }

        (contiguous_from.0..end.0).map(Offset).try_for_each(|offset| {
            compare(offset, log.epochs().epoch_at(offset).ok_or(format!("offset {offset} has no leader epoch"))?)
        })
    }

    /// Checks that the running members of the ISR and ELR hold all committed records, and none below `deleted`.
    fn check_candidates(&self, assignment: &PartitionAssignment, deleted: Offset) -> Result<(), String> {
        let committed = Offset(self.committed.len() as i64);
        for id in candidates(assignment).filter(|id| !self.is_lossy && !self.damaged.contains(id)) {
            let Some(&Replica { log_start, durable_end: end, .. }) = self.replicas.get(&id) else { continue };
            if self.unnoticed.contains(&id) && (self.unregistered.contains(&id) || !assignment.isr.contains(&id)) {
                continue;
            }
            if end < committed {
                return Err(format!("records up to {committed} are committed, but node {id} is durable up to {end}"));
            }
            if log_start < deleted {
                return Err(format!("records below {deleted} are deleted, but node {id} starts at {log_start}"));
            }
        }
        Ok(())
    }
}

/// Traces the differences between two images.
fn trace_changes(now_us: u64, old: &MetadataImage, new: &MetadataImage) {
    let record = |line: String| trace::record(now_us, || format!("metadata {}: {line}", new.offset()));
    for (id, broker) in new.brokers().iter().filter(|(id, broker)| old.brokers().get(id) != Some(broker)) {
        let state = if broker.is_fenced { "fenced" } else { "unfenced" };
        record(format!("broker {id} is {state}, {:?}, {} shards", broker.epoch, broker.shard_count));
    }
    if old.nodes() != new.nodes() || old.brokers().len() > new.brokers().len() {
        let ids = |ids: &mut dyn Iterator<Item = &BrokerId>| ids.map(|id| id.0).collect::<Vec<_>>();
        record(format!("nodes {:?}, brokers {:?}", ids(&mut new.nodes().keys()), ids(&mut new.brokers().keys())));
    }
    for topic in old.topics().filter(|topic| new.topic_by_id(topic.id()).is_none()) {
        record(format!("{} is deleted", topic.name()));
    }
    for topic in new.topics() {
        let changed = topic.partitions().iter().filter(|it| old.partition(topic.id(), it.index) != Some(it));
        changed.for_each(|assignment| record(describe(topic.name(), assignment)));
    }
}
