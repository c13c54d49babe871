//! Decides the next reassignments of the controller's continuous balancer. The controller paces them.
//!
//! In order of priority, it replaces the replicas of lost brokers, relieves filling disks, and follows the [`planner`] in spreading
//! partitions over racks and evening out counts.
//!
//! Invariants:
//! - A partition without a leader is left alone.
//! - A running reassignment counts as complete, so it blocks no other. Its target changes only if it names a lost broker.
//! - No move reduces the number of racks of a partition, unless no broker of the rack is registered any more.
//! - A [pinned](pin) partition moves only from a lost broker, or to gain a rack.
//! - A [vacated] broker gets no replica for the sake of racks or counts.
//! - A broker that is fenced, demoted, cordoned or short of space gets no new replica.
//! - While a broker that is not yet lost is down or demoted, as in a rolling restart, only lost replicas are replaced.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use crate::ids::{BrokerEpoch, BrokerId, PartitionIndex, TopicId};
use crate::planner::{self, Goal};
use crate::{Fact, MetadataImage, MetadataRecord, PartitionAssignment};

/// A disk is relieved above this use, in percent, until it is below the next.
const RELIEF_START_PERCENT: u64 = 80;
const RELIEF_END_PERCENT: u64 = 75;
/// Relief moves a replica only to a disk that then has this many percentage points less in use than its source had.
const RELIEF_MARGIN_PERCENT: u64 = 10;
/// A disk takes further replicas up to this use, or slightly above the mean, but never above the last.
const RECEIVE_PERCENT: u64 = 70;
const RECEIVE_ABOVE_MEAN_PERCENT: u64 = 2;
const RECEIVE_PERCENT_MAX: u64 = 90;

/// Each move briefly interrupts its partition, so only this share of all partitions moves at a time, within the limits below.
const CONCURRENCY_DIVISOR: usize = 50;
const CONCURRENCY_MIN: usize = 2;
const CONCURRENCY_MAX: usize = 100;
/// With this multiple of the [`concurrency`] in unfinished reassignments, only lost replicas are replaced.
const UNFINISHED_FACTOR_MAX: usize = 4;

/// A partition.
pub type Key = (TopicId, PartitionIndex);

/// The space of a broker's log directories, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// In use, for whatever purpose.
    pub used: u64,
    /// The capacity.
    pub total: u64,
}

impl DiskUse {
    fn percent(self) -> u64 {
        (u128::from(self.used) * 100 / u128::from(self.total.max(1))) as u64
    }

    fn plus(self, bytes: u64) -> Self {
        Self { used: self.used.saturating_add(bytes), ..self }
    }
}

/// The knowledge of the controller that the metadata lacks.
#[derive(Debug, Default)]
pub struct Observations {
    /// The brokers that have been fenced or unregistered for too long.
    pub lost: BTreeSet<BrokerId>,
    /// The brokers whose disks were relieved recently. Evening out the counts would fill them again.
    pub relieved: BTreeSet<BrokerId>,
    /// The disks of the running brokers.
    pub disks: BTreeMap<BrokerId, DiskUse>,
    /// The sizes of the partitions in bytes. Small ones may be absent.
    pub sizes: BTreeMap<Key, u64>,
}

/// The purpose of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// This broker is lost.
    Lost(BrokerId),
    /// The disk of this broker is filled to this percentage.
    FillingDisk(BrokerId, u64),
    /// Two replicas share a rack.
    SharedRack,
    /// Brokers have different numbers of replicas.
    ReplicaCounts,
    /// Brokers are the preferred leaders of different numbers of partitions.
    LeaderCounts,
}

impl core::fmt::Display for Reason {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Lost(id) => write!(f, "broker {id} has been gone for longer than corelog.balancer.node.timeout.ms"),
            Self::FillingDisk(id, percent) => write!(f, "the disk of broker {id} is {percent}% full"),
            Self::SharedRack => f.write_str("two replicas share a rack"),
            Self::ReplicaCounts => f.write_str("the brokers have uneven numbers of replicas"),
            Self::LeaderCounts => f.write_str("the brokers lead uneven numbers of partitions"),
        }
    }
}

/// A planned reassignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub key: Key,
    /// The replicas that the plan is based on, or the target of the running reassignment.
    pub from: Vec<BrokerId>,
    /// The new replicas, preferred leader first.
    pub to: Vec<BrokerId>,
    /// The bytes that it copies.
    pub bytes: u64,
    /// Its purpose.
    pub reason: Reason,
}

/// Returns the record that keeps the balancer from undoing an operator's reassignment to `target`, or its cancellation.
#[must_use]
pub fn pin(image: &MetadataImage, key: Key, target: Option<&[BrokerId]>) -> MetadataRecord {
    let earlier = image.facts.pins.get(&key).into_iter().flatten();
    let mut sources = not_restarted(image, earlier);

    if let Some(partition) = image.partition(key.0, key.1) {
        match target {
            Some(target) => {
                // A broker that is drained takes replicas again as soon as its cordon is lifted.
                sources.extend(partition.target().filter(|id| image.is_unfenced(*id) && !image.is_cordoned(*id)));
                sources.retain(|id| !target.contains(id));
            }
            None => sources.retain(|id| !partition.removing.contains(id)),
        }
    }

    let sources = sources.iter().map(|id| (*id, image.brokers()[id].epoch)).collect();
    MetadataRecord::Fact(Fact::Pin(key, Some(sources)))
}

/// Returns the brokers whose epoch is current.
fn not_restarted<'a>(
    image: &MetadataImage,
    brokers: impl Iterator<Item = &'a (BrokerId, BrokerEpoch)>,
) -> BTreeSet<BrokerId> {
    let current = brokers.filter(|(id, epoch)| image.brokers().get(id).is_some_and(|broker| broker.epoch == *epoch));
    current.map(|(id, _)| *id).collect()
}

/// Returns the pinned partitions, which may have been deleted.
#[must_use]
pub fn pinned(image: &MetadataImage) -> BTreeSet<Key> {
    image.facts.pins.keys().copied().collect()
}

/// Returns the brokers from which an operator has moved a replica since their last start.
#[must_use]
pub fn vacated(image: &MetadataImage) -> BTreeSet<BrokerId> {
    not_restarted(image, image.facts.pins.values().flatten())
}

/// Returns the number of moves that start together.
#[must_use]
pub fn concurrency(image: &MetadataImage) -> usize {
    (image.partition_count() / CONCURRENCY_DIVISOR).clamp(CONCURRENCY_MIN, CONCURRENCY_MAX)
}

/// Returns records that remove the pins of deleted partitions, or all pins, as many as fit into one entry.
#[must_use]
pub fn remove_pins(image: &MetadataImage, removes_all: bool) -> Vec<MetadataRecord> {
    let obsolete = pinned(image).into_iter().filter(|key| removes_all || image.partition(key.0, key.1).is_none());
    let remove = |key| MetadataRecord::Fact(Fact::Pin(key, None));
    obsolete.take(crate::limits::PARTITION_CHANGES_PER_ENTRY_MAX).map(remove).collect()
}

/// Returns about `moves_max` next moves, or none if the cluster is at rest.
#[must_use]
pub fn plan(image: &MetadataImage, observed: &Observations, moves_max: usize) -> Vec<Move> {
    let mut cluster = Cluster::new(image, observed);

    let replacements = cluster.replace_lost(moves_max);
    if !replacements.is_empty() || !cluster.is_stable() {
        return replacements;
    }

    let relief = cluster.relieve_disks(moves_max);
    if !relief.is_empty() {
        return relief;
    }
    cluster.even_out(moves_max)
}

/// The inputs of one plan, and the disks as the planned moves leave them.
struct Cluster<'a> {
    image: &'a MetadataImage,
    observed: &'a Observations,
    pinned: BTreeSet<Key>,
    vacated: BTreeSet<BrokerId>,
    /// The vacated brokers without any replica. They get one only to replace a lost one that no other broker can take.
    emptied: BTreeSet<BrokerId>,
    demoted: crate::BrokerList,
    disks: BTreeMap<BrokerId, DiskUse>,
    /// The use in percent up to which a disk takes replicas that need not move.
    receive_percent: u64,
}

impl<'a> Cluster<'a> {
    fn new(image: &'a MetadataImage, observed: &'a Observations) -> Self {
        let disks = observed.disks.clone();
        let mean = disks.values().map(|disk| disk.percent()).sum::<u64>() / disks.len().max(1) as u64;
        let receive_percent = (mean + RECEIVE_ABOVE_MEAN_PERCENT).clamp(RECEIVE_PERCENT, RECEIVE_PERCENT_MAX);
        let vacated = vacated(image);
        let mut cluster = Self {
            image,
            observed,
            pinned: pinned(image),
            emptied: vacated.clone(),
            vacated,
            demoted: image.demoted_brokers(),
            disks,
            receive_percent,
        };

        for (key, partition) in cluster.partitions() {
            for id in partition.target() {
                cluster.emptied.remove(&id);
            }

            // A running move may still take all of its space, and may never free any.
            for id in &partition.adding {
                let size = cluster.size(key);
                cluster.disks.entry(*id).and_modify(|disk| *disk = disk.plus(size));
            }
        }
        cluster
    }

    fn partitions(&self) -> impl Iterator<Item = (Key, &'a PartitionAssignment)> + use<'a> {
        let topics = self.image.topics();
        topics.flat_map(|topic| topic.partitions().iter().map(|partition| ((topic.id(), partition.index), partition)))
    }

    fn size(&self, key: Key) -> u64 {
        self.observed.sizes.get(&key).copied().unwrap_or(0)
    }

    /// Returns whether every broker is either lost or healthy, and few reassignments are copying.
    fn is_stable(&self) -> bool {
        let copying = self.partitions().filter(|(_, it)| it.is_reassigning() && it.leader.is_some()).count();
        let mut brokers = self.image.brokers().values().filter(|broker| !self.observed.lost.contains(&broker.id));
        brokers.all(|broker| !broker.is_fenced && !self.demoted.contains(&broker.id))
            && copying < UNFINISHED_FACTOR_MAX * concurrency(self.image)
    }

    /// Returns whether a broker may get a replica of `bytes`, if its disk may then be filled to `percent`.
    fn accepts(&self, id: BrokerId, bytes: u64, percent: u64) -> bool {
        let has_space = self.disks.get(&id).is_some_and(|disk| disk.plus(bytes).percent() <= percent);
        has_space && self.image.is_unfenced(id) && !self.demoted.contains(&id) && !self.image.is_cordoned(id)
    }

    /// Returns whether a broker may get a replica of `bytes` for the sake of racks or counts.
    fn accepts_for_balance(&self, id: BrokerId, bytes: u64) -> bool {
        let was_unloaded = self.observed.relieved.contains(&id) || self.vacated.contains(&id);
        !was_unloaded && self.accepts(id, bytes, self.receive_percent)
    }

    fn rack(&self, id: BrokerId) -> Option<&'a str> {
        self.image.brokers().get(&id)?.rack.as_deref()
    }

    fn shares_rack(&self, id: BrokerId, replicas: &[BrokerId], except: BrokerId) -> bool {
        let rack = self.rack(id);
        rack.is_some() && replicas.iter().any(|other| *other != except && self.rack(*other) == rack)
    }

    /// Returns the number of replicas that are in the rack of an earlier one.
    fn rack_duplicates(&self, replicas: &[BrokerId]) -> usize {
        replicas.iter().enumerate().filter(|(at, id)| self.shares_rack(**id, &replicas[..*at], **id)).count()
    }

    /// Returns whether the racks allow `to` to replace `from`. A rack counts while any of its brokers is registered, because two
    /// replicas in one of the others could satisfy `min.insync.replicas` on their own.
    fn keeps_racks(&self, replicas: &[BrokerId], from: BrokerId, to: BrokerId) -> bool {
        let is_in_unused_rack = |id: &BrokerId| self.rack(*id).is_some() && !self.shares_rack(*id, replicas, from);
        !self.shares_rack(to, replicas, from)
            || self.shares_rack(from, replicas, from)
            || !self.image.brokers().keys().any(is_in_unused_rack)
    }

    /// Returns whether two replicas share a rack, and a broker in an unused rack can take one.
    fn can_gain_rack(&self, key: Key, replicas: &[BrokerId]) -> bool {
        let is_usable = |id: &BrokerId| {
            !replicas.contains(id)
                && !self.shares_rack(*id, replicas, *id)
                && self.accepts_for_balance(*id, self.size(key))
        };
        self.rack_duplicates(replicas) > 0 && self.image.brokers().keys().any(is_usable)
    }

    /// Returns a move, and accounts for the space that it takes and frees.
    fn record(&mut self, key: Key, from: &[BrokerId], to: Vec<BrokerId>, reason: Reason) -> Move {
        let size = self.size(key);
        let mut bytes = 0;
        for (id, disk) in &mut self.disks {
            match (from.contains(id), to.contains(id)) {
                (false, true) => {
                    *disk = disk.plus(size);
                    bytes += size;
                }
                (true, false) => disk.used = disk.used.saturating_sub(size),
                (false, false) | (true, true) => {}
            }
        }
        Move { key, from: from.to_vec(), to, bytes, reason }
    }

    fn replace_lost(&mut self, moves_max: usize) -> Vec<Move> {
        let lost = &self.observed.lost;
        if lost.is_empty() {
            return Vec::new();
        }

        let mut counts: BTreeMap<BrokerId, usize> = self.image.brokers().keys().map(|id| (*id, 0)).collect();
        for id in self.partitions().flat_map(|(_, partition)| partition.target()) {
            counts.entry(id).and_modify(|count| *count += 1);
        }

        let mut moves = Vec::new();
        for (key, partition) in self.partitions().filter(|(_, it)| it.leader.is_some()) {
            let Some(first) = partition.target().find(|id| lost.contains(id)) else { continue };

            let from: Vec<BrokerId> = partition.target().collect();
            let mut to = from.clone();
            for at in (0..to.len()).filter(|at| lost.contains(&from[*at])) {
                let is_usable = |id: &&BrokerId| {
                    !to.contains(id)
                        && self.accepts(**id, self.size(key), RECEIVE_PERCENT_MAX)
                        && self.keeps_racks(&to, to[at], **id)
                };
                let rank =
                    |id: &&BrokerId| (self.emptied.contains(id), self.shares_rack(**id, &to, to[at]), counts[id]);
                if let Some(&best) = counts.keys().filter(is_usable).min_by_key(rank) {
                    to[at] = best;
                    counts.entry(best).and_modify(|count| *count += 1);
                }
            }

            // A target cannot name an unregistered broker, and the replication factor must not fall.
            if to != from && to.iter().all(|id| self.image.brokers().contains_key(id)) {
                moves.push(self.record(key, &from, to, Reason::Lost(first)));
            }
            if moves.len() >= moves_max {
                break;
            }
        }
        moves
    }

    /// Moves the largest replicas from the fullest disk that can be relieved.
    fn relieve_disks(&mut self, moves_max: usize) -> Vec<Move> {
        let mut filling: Vec<(u64, BrokerId)> =
            self.observed.disks.iter().map(|(id, disk)| (disk.percent(), *id)).collect();
        filling.retain(|(percent, _)| *percent > RELIEF_START_PERCENT);
        filling.sort_unstable();

        let mut moves = Vec::new();
        while moves.is_empty()
            && let Some((percent, source)) = filling.pop()
        {
            let is_candidate = |key, it: &PartitionAssignment| {
                it.replicas.contains(&source) && is_settled(it) && !self.pinned.contains(&key)
            };
            let mut candidates: Vec<_> = self.partitions().filter(|(key, it)| is_candidate(*key, it)).collect();
            candidates.sort_by_key(|(key, _)| core::cmp::Reverse(self.size(*key)));

            for (key, partition) in candidates {
                let size = self.size(key);
                let disk = self.disks[&source];
                if size == 0 || disk.percent() <= RELIEF_END_PERCENT || moves.len() >= moves_max {
                    break;
                }

                let percent_max = disk.percent().saturating_sub(RELIEF_MARGIN_PERCENT).min(RELIEF_END_PERCENT);
                let replicas = &partition.replicas;
                let is_usable = |id: &&BrokerId| {
                    !replicas.contains(id)
                        && !self.emptied.contains(id)
                        && self.accepts(**id, size, percent_max)
                        && self.keeps_racks(replicas, source, **id)
                };
                let Some(&best) = self.disks.keys().filter(is_usable).min_by_key(|id| self.disks[id].percent()) else {
                    continue;
                };

                let to = replicas.iter().map(|id| if *id == source { best } else { *id }).collect();
                moves.push(self.record(key, replicas, to, Reason::FillingDisk(source, percent)));
            }
        }
        moves
    }

    fn even_out(&mut self, moves_max: usize) -> Vec<Move> {
        let mut brokers = Vec::new();
        for broker in self.image.brokers().values() {
            brokers.push(planner::Broker {
                id: broker.id.0,
                rack: broker.rack.clone(),
                is_fenced: broker.is_fenced,
                is_full: !self.accepts_for_balance(broker.id, 0),
            });
        }

        // A partition with an unregistered broker would have been repaired if that were possible.
        let is_registered = |id| self.image.brokers().contains_key(id);
        let partitions: Vec<_> = self.partitions().filter(|(_, it)| it.replicas.iter().all(is_registered)).collect();
        let mut topics = BTreeMap::new();
        let mut inputs = Vec::with_capacity(partitions.len());
        for (key, partition) in &partitions {
            let is_pinned = self.pinned.contains(key) && !self.can_gain_rack(*key, &partition.replicas);
            let next = topics.len();
            inputs.push(planner::Partition {
                topic: *topics.entry(key.0).or_insert(next),
                replicas: partition.target().map(|id| id.0).collect(),
                factor: partition.target().count(),
                bytes: self.size(*key),
                is_pinned: is_pinned || !is_settled(partition),
            });
        }
        let targets = planner::plan(&brokers, &inputs, Goal::Counts(moves_max)).expect("no broker is vacated");

        let mut moves = vec![];
        for ((key, partition), target) in partitions.into_iter().zip(targets) {
            let from: crate::BrokerList = partition.target().collect();
            let to: Vec<BrokerId> = target.into_iter().map(BrokerId).collect();
            let mut added = to.iter().filter(|id| !from.contains(id));
            if to[..] == from[..] || !added.clone().all(|id| self.accepts_for_balance(*id, self.size(key))) {
                continue;
            }

            let reason = match added.next() {
                Some(_) if self.rack_duplicates(&to) < self.rack_duplicates(&from) => Reason::SharedRack,
                Some(_) => Reason::ReplicaCounts,
                None => Reason::LeaderCounts,
            };
            moves.push(self.record(key, &from, to, reason));
        }
        moves
    }
}

/// Returns whether all replicas are in sync, and none is being moved.
fn is_settled(partition: &PartitionAssignment) -> bool {
    partition.isr.len() == partition.replicas.len() && !partition.is_reassigning()
}

#[cfg(test)]
mod tests;
