//! Decides the next reassignments of the controller's continuous balancer. The controller paces them.
//!
//! In order of priority, it replaces the replicas of lost brokers, relieves filling disks, and follows the [`planner`] in spreading
//! partitions over racks and evening out counts.
//!
//! Invariants:
//! - A partition that is being reassigned, or has no leader, is left alone.
//! - A [pinned](pin) partition loses only replicas on lost brokers.
//! - A broker that is fenced, demoted, cordoned or short of space gets no new replica.
//! - While a broker that is not yet lost is down or demoted, as in a rolling restart, only lost replicas are replaced.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use crate::ids::{BrokerId, PartitionIndex, TopicId};
use crate::planner::{self, Goal};
use crate::{ACTIVE_CONTROLLER, MetadataImage, MetadataRecord, PartitionAssignment};

/// The start of the facts that mark manually reassigned partitions. The topic id, a dot and the index follow.
const PIN_PREFIX: &str = "#pinned.";

/// A disk is relieved above this use, in percent, until it is below the next.
const RELIEF_START_PERCENT: u64 = 80;
const RELIEF_END_PERCENT: u64 = 75;
/// Relief moves a replica only to a disk that then has this many percentage points less in use than its source had.
const RELIEF_MARGIN_PERCENT: u64 = 10;
/// A disk takes further replicas up to this use, or slightly above the mean, but never above the last.
const RECEIVE_PERCENT: u64 = 70;
const RECEIVE_ABOVE_MEAN_PERCENT: u64 = 2;
const RECEIVE_PERCENT_MAX: u64 = 90;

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
    /// The replicas that the plan is based on.
    pub from: Vec<BrokerId>,
    /// The new replicas, preferred leader first.
    pub to: Vec<BrokerId>,
    /// The bytes that it copies.
    pub bytes: u64,
    /// Its purpose.
    pub reason: Reason,
}

fn pin_key((topic_id, index): Key) -> String {
    format!("{PIN_PREFIX}{topic_id}.{}", index.0)
}

/// Returns the record that keeps the balancer from undoing an operator's reassignment.
#[must_use]
pub fn pin(key: Key) -> MetadataRecord {
    MetadataRecord::PerBrokerConfig { broker_id: ACTIVE_CONTROLLER, key: pin_key(key), value: Some(String::new()) }
}

/// Returns the pinned partitions, which may have been deleted.
#[must_use]
pub fn pinned(image: &MetadataImage) -> BTreeSet<Key> {
    let facts = image.per_broker_configs.range((ACTIVE_CONTROLLER, String::from(PIN_PREFIX))..);
    let names =
        facts.map_while(|((id, key), _)| if *id == ACTIVE_CONTROLLER { key.strip_prefix(PIN_PREFIX) } else { None });
    let parse = |name: &str| {
        let (topic_id, index) = name.split_once('.')?;
        Some((topic_id.parse().ok()?, PartitionIndex(index.parse().ok()?)))
    };
    names.filter_map(parse).collect()
}

/// Returns records that remove the pins of deleted partitions, or all pins, as many as fit into one entry.
#[must_use]
pub fn remove_pins(image: &MetadataImage, removes_all: bool) -> Vec<MetadataRecord> {
    let obsolete = pinned(image).into_iter().filter(|key| removes_all || image.partition(key.0, key.1).is_none());
    let remove = |key| MetadataRecord::PerBrokerConfig { broker_id: ACTIVE_CONTROLLER, key: pin_key(key), value: None };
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
        Self { image, observed, pinned: pinned(image), demoted: image.demoted_brokers(), disks, receive_percent }
    }

    fn partitions(&self) -> impl Iterator<Item = (Key, &'a PartitionAssignment)> + use<'a> {
        let topics = self.image.topics();
        topics.flat_map(|topic| topic.partitions().iter().map(|partition| ((topic.id(), partition.index), partition)))
    }

    fn size(&self, key: Key) -> u64 {
        self.observed.sizes.get(&key).copied().unwrap_or(0)
    }

    /// Returns whether every broker is either lost or healthy, and no reassignment is running. One without a leader may never end.
    fn is_stable(&self) -> bool {
        let mut brokers = self.image.brokers().values().filter(|broker| !self.observed.lost.contains(&broker.id));
        brokers.all(|broker| !broker.is_fenced && !self.demoted.contains(&broker.id))
            && self.partitions().all(|(_, partition)| !partition.is_reassigning() || partition.leader.is_none())
    }

    /// Returns whether a broker may get a replica of `bytes`, if its disk may then be filled to `percent`.
    fn accepts(&self, id: BrokerId, bytes: u64, percent: u64) -> bool {
        let has_space = self.disks.get(&id).is_some_and(|disk| disk.plus(bytes).percent() <= percent);
        has_space && self.image.is_unfenced(id) && !self.demoted.contains(&id) && !self.image.is_cordoned(id)
    }

    fn shares_rack(&self, id: BrokerId, replicas: &[BrokerId], except: BrokerId) -> bool {
        let rack = |id: &BrokerId| self.image.brokers().get(id).and_then(|broker| broker.rack.as_deref());
        rack(&id).is_some() && replicas.iter().any(|other| *other != except && rack(other) == rack(&id))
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
        for id in self.partitions().flat_map(|(_, partition)| &partition.replicas) {
            counts.entry(*id).and_modify(|count| *count += 1);
        }

        let mut moves = Vec::new();
        for (key, partition) in self.partitions().filter(|(_, it)| it.leader.is_some() && !it.is_reassigning()) {
            let Some(first) = partition.replicas.iter().find(|id| lost.contains(id)) else { continue };

            let mut to = partition.replicas.to_vec();
            for at in (0..to.len()).filter(|at| lost.contains(&partition.replicas[*at])) {
                let is_usable =
                    |id: &&BrokerId| !to.contains(id) && self.accepts(**id, self.size(key), RECEIVE_PERCENT_MAX);
                let best =
                    counts.keys().filter(is_usable).min_by_key(|id| (self.shares_rack(**id, &to, to[at]), counts[id]));
                if let Some(&best) = best {
                    to[at] = best;
                    counts.entry(best).and_modify(|count| *count += 1);
                }
            }

            // A target cannot name an unregistered broker, and the replication factor must not fall.
            if to[..] != partition.replicas[..] && to.iter().all(|id| self.image.brokers().contains_key(id)) {
                moves.push(self.record(key, &partition.replicas, to, Reason::Lost(*first)));
            }
            if moves.len() >= moves_max {
                break;
            }
        }
        moves
    }

    /// Moves the largest replicas from the fullest disk that can be relieved.
    fn relieve_disks(&mut self, moves_max: usize) -> Vec<Move> {
        let mut filling: Vec<(u64, BrokerId)> = self.disks.iter().map(|(id, disk)| (disk.percent(), *id)).collect();
        filling.retain(|(percent, _)| *percent > RELIEF_START_PERCENT);
        filling.sort_unstable();

        let mut moves = Vec::new();
        while moves.is_empty()
            && let Some((percent, source)) = filling.pop()
        {
            let is_candidate =
                |key, it: &PartitionAssignment| it.replicas.contains(&source) && self.is_movable(key, it);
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
                    let keeps_racks =
                        !self.shares_rack(**id, replicas, source) || self.shares_rack(source, replicas, source);
                    !replicas.contains(id) && keeps_racks && self.accepts(**id, size, percent_max)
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

    fn is_movable(&self, key: Key, partition: &PartitionAssignment) -> bool {
        let is_complete = partition.isr.len() == partition.replicas.len();
        is_complete && !partition.is_reassigning() && !self.pinned.contains(&key)
    }

    fn even_out(&mut self, moves_max: usize) -> Vec<Move> {
        let mut brokers = Vec::new();
        for broker in self.image.brokers().values() {
            let accepts =
                self.accepts(broker.id, 0, self.receive_percent) && !self.observed.relieved.contains(&broker.id);
            brokers.push(planner::Broker {
                id: broker.id.0,
                rack: broker.rack.clone(),
                is_fenced: broker.is_fenced,
                is_full: !accepts,
            });
        }

        // A partition with an unregistered broker would have been repaired if that were possible.
        let is_registered = |id| self.image.brokers().contains_key(id);
        let partitions: Vec<_> = self.partitions().filter(|(_, it)| it.replicas.iter().all(is_registered)).collect();
        let mut topics = BTreeMap::new();
        let mut inputs = Vec::with_capacity(partitions.len());
        for (key, partition) in &partitions {
            let next = topics.len();
            inputs.push(planner::Partition {
                topic: *topics.entry(key.0).or_insert(next),
                replicas: partition.replicas.iter().map(|id| id.0).collect(),
                factor: partition.replicas.len(),
                bytes: self.size(*key),
                is_pinned: !self.is_movable(*key, partition),
            });
        }
        let targets = planner::plan(&brokers, &inputs, Goal::Counts(moves_max)).expect("no broker is vacated");

        let mut moves = vec![];
        for ((key, partition), target) in partitions.into_iter().zip(targets) {
            let from = &partition.replicas;
            let to: Vec<BrokerId> = target.into_iter().map(BrokerId).collect();
            let mut added = to.iter().filter(|id| !from.contains(id));
            if to[..] == from[..] || !added.clone().all(|id| self.accepts(*id, self.size(key), self.receive_percent)) {
                continue;
            }

            let sharing = |ids: &[BrokerId]| ids.iter().filter(|id| self.shares_rack(**id, ids, **id)).count();
            let reason = match added.next() {
                Some(_) if sharing(&to) < sharing(from) => Reason::SharedRack,
                Some(_) => Reason::ReplicaCounts,
                None => Reason::LeaderCounts,
            };
            moves.push(self.record(key, from, to, reason));
        }
        moves
    }
}

#[cfg(test)]
mod tests;
