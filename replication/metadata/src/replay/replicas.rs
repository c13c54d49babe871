//! Replay of the records that change brokers and replicas.
//!
//! These records are commands: every node derives the same partition changes from them, so a fail-over is one small
//! record however many partitions it affects.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::UndoLog;
use crate::error::ApplyError;
use crate::ids::{BrokerEpoch, BrokerId, PartitionIndex, TopicId};
use crate::partition::{Loss, Transition, check_replicas};
use crate::{
    BrokerImage, CORDONED_LOG_DIRS, LogReport, MetadataImage, PartitionAssignment, PreviousShutdown, TopicImage, limits,
};

/// The topic config that selects when records are acknowledged.
const DURABILITY_KEY: &str = "corelog.durability";
/// Its value for acknowledging after a sync.
const DURABILITY_FSYNC: &str = "fsync";
/// The topic config that lists the offsets which the operator has given up, as `PARTITION:FIRST-LAST`.
pub(super) const LOST_OFFSETS_KEY: &str = "corelog.lost.offsets";

impl MetadataImage {
    pub(super) fn register_broker(
        &mut self,
        mut broker: BrokerImage,
        mut previous: PreviousShutdown,
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        let id = broker.id;
        broker.check()?;

        let known = self.brokers.get(&id);
        let directory = known.map(|known| known.directory_id).or(self.unregistered.get(&id).copied());
        let current = broker.directory_id;
        let mut replaced = directory.filter(|directory| *directory != current);
        if replaced.is_some() {
            if !self.tracks_recovery() {
                previous = PreviousShutdown::DataLoss;
                replaced = None;
            }
        } else if known.is_some_and(|known| known.incarnation > broker.incarnation) {
            return Err(ApplyError::StaleIncarnation(id));
        } else if let Some(known) = known.filter(|known| known.incarnation == broker.incarnation) {
            // A retry must not repeat the effects of the restart.
            broker.epoch = known.epoch;
            undo.brokers.entry(id).or_insert(self.brokers.insert(id, broker));
            return self.update_partitions(undo, |partition| partition.elr.contains(&id), |_, _| {});
        }

        undo.brokers.entry(id).or_insert(self.brokers.insert(id, broker));
        undo.unregistered.entry(id).or_insert(self.unregistered.remove(&id));
        let restart = |topic: &TopicImage, transition: &mut Transition<'_>| {
            if let Some(replaced) = replaced {
                transition.change_directory(id, replaced, current);
            }
            transition.restart(id, loss(topic, previous));
        };
        self.update_partitions(undo, |partition| partition.replicas.contains(&id), restart)
    }

    pub(super) fn lose_replicas(
        &mut self,
        broker: BrokerId,
        partitions: &[(TopicId, PartitionIndex)],
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        for &(id, index) in partitions {
            if self.partition(id, index).is_some_and(|partition| partition.replicas.contains(&broker)) {
                self.update_partition(id, index, undo, |transition| transition.restart(broker, Loss::Unbounded))?;
            }
        }
        Ok(())
    }

    pub(super) fn report_logs(
        &mut self,
        (broker, epoch): (BrokerId, BrokerEpoch),
        reports: &[LogReport],
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        if self.brokers.get(&broker).is_none_or(|registered| registered.epoch != epoch) {
            return Ok(());
        }
        for report in reports {
            self.update_partition(report.topic_id, report.partition, undo, |it| it.report_log(broker, report))?;
        }
        Ok(())
    }

    pub(super) fn unregister_broker(&mut self, id: BrokerId, undo: &mut UndoLog) -> Result<(), ApplyError> {
        let broker = self.brokers.remove(&id).ok_or(ApplyError::UnknownBroker(id))?;
        if self.topics.values().any(|topic| topic.partitions.iter().any(|partition| partition.replicas.contains(&id))) {
            undo.unregistered.entry(id).or_insert(self.unregistered.insert(id, broker.directory_id));
        }
        undo.brokers.entry(id).or_insert(Some(broker));

        // A node that joins under this id later must not inherit the cordon of a drain.
        let cordon = (id, CORDONED_LOG_DIRS.into());
        let previous = self.per_broker_configs.remove(&cordon);
        undo.per_broker_configs.entry(cordon).or_insert(previous);

        self.update_partitions(undo, |partition| partition.isr.contains(&id), |_, _| {})
    }

    /// Fences or unfences the brokers whose epochs are current.
    pub(super) fn set_fenced(
        &mut self,
        brokers: &[(BrokerId, BrokerEpoch)],
        is_fenced: bool,
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        let mut changed = Vec::new();
        for (id, epoch) in brokers {
            if let Some(broker) = self.brokers.get_mut(id).filter(|it| it.epoch == *epoch && it.is_fenced != is_fenced)
            {
                undo.brokers.entry(*id).or_insert_with(|| Some(broker.clone()));
                broker.is_fenced = is_fenced;
                changed.push(*id);
            }
        }
        if changed.is_empty() {
            return Ok(());
        }

        // Fencing shrinks ISRs. Unfencing can only elect an ELR member.
        let is_affected = |partition: &PartitionAssignment| {
            let members = if is_fenced { &partition.isr } else { &partition.elr };
            members.iter().any(|id| changed.contains(id))
        };
        self.update_partitions(undo, is_affected, |_, _| {})
    }

    pub(super) fn elect_leaders(
        &mut self,
        partitions: &[(TopicId, PartitionIndex)],
        is_unclean: bool,
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        for &(id, index) in partitions {
            self.update_partition(
                id,
                index,
                undo,
                |it| if is_unclean { it.elect_unclean() } else { it.elect_preferred() },
            )?;
        }
        Ok(())
    }

    pub(super) fn reassign(
        &mut self,
        id: TopicId,
        index: PartitionIndex,
        target: Option<&[BrokerId]>,
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        let Some(target) = target else {
            return self.try_update_partition(id, index, undo, |_, transition| transition.cancel_reassignment());
        };

        check_replicas(target, limits::REPLICAS_PER_PARTITION_MAX)?;
        if !target.iter().all(|id| self.brokers.contains_key(id)) {
            return Err(ApplyError::InvalidReassignment(index, "a target broker is not registered"));
        }
        self.try_update_partition(id, index, undo, |_, transition| transition.reassign(target))
    }

    /// Returns a new topic's or added partitions, with only unfenced brokers as leaders and ISR members.
    pub(super) fn new_partitions(
        &self,
        proposed: &[PartitionAssignment],
        min_isr: usize,
    ) -> Result<Vec<PartitionAssignment>, ApplyError> {
        let create = |proposed: &PartitionAssignment| {
            check_replicas(&proposed.replicas, limits::REPLICAS_PER_PARTITION_MAX)?;
            let stored = proposed.without_replica_state();
            stored.check()?;
            Ok(Transition::new(&stored, &self.brokers, min_isr, self.offset.0).settle())
        };
        proposed.iter().map(create).collect()
    }

    /// Clears the ELR of the partitions whose effective minimum ISR differs from `old`, as KIP-966 requires.
    pub(super) fn min_isr_changed(&mut self, id: TopicId, old: usize, undo: &mut UndoLog) -> Result<(), ApplyError> {
        let topic = &self.topics[&id];
        let new = self.configured_min_isr(topic);
        if new == old {
            return Ok(());
        }

        let is_affected = |it: &&PartitionAssignment| !it.elr.is_empty() && old.min(new) < it.replication_factor();
        let affected: Vec<_> = topic.partitions.iter().filter(is_affected).map(|partition| partition.index).collect();
        for index in affected {
            self.update_partition(id, index, undo, |it| it.clear_elr())?;
        }
        Ok(())
    }

    /// Handles the unrepaired offsets of a topic that the operator has given up, although some replica may have them.
    pub(super) fn lost_offsets_changed(&mut self, id: TopicId, undo: &mut UndoLog) -> Result<(), ApplyError> {
        let Some(given_up) = self.topics[&id].configs.get(LOST_OFFSETS_KEY) else { return Ok(()) };

        // These facts exist only with `Feature::BatchRepair`, so release 0.4.0 derives the same state.
        let mut forced = Vec::new();
        for (&(_, (topic_id, index)), ranges) in self.facts().unrepaired.iter() {
            for range in ranges.iter().filter(|range| topic_id == id && !range.is_lost) {
                let item = format!("{index}:{}-{}", range.start, range.end.saturating_sub(1));
                if given_up.split(',').any(|it| it.trim() == item) {
                    forced.push((index, range.start));
                }
            }
        }

        for (index, offset) in forced {
            self.update_partition(id, index, undo, |it| it.give_up(offset))?;
        }
        Ok(())
    }

    /// Scans all partitions and changes the selected ones. Even an empty `change` restores their invariants, for example
    /// by removing a fenced broker from the ISR.
    pub(super) fn update_partitions(
        &mut self,
        undo: &mut UndoLog,
        is_selected: impl Fn(&PartitionAssignment) -> bool,
        change: impl Fn(&TopicImage, &mut Transition<'_>),
    ) -> Result<(), ApplyError> {
        let mut selected = Vec::new();
        for topic in self.topics.values() {
            selected.extend(topic.partitions.iter().filter(|it| is_selected(it)).map(|it| (topic.id, it.index)));
        }

        for (id, index) in selected {
            self.try_update_partition(id, index, undo, |topic, transition| {
                change(topic, transition);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Changes one partition, if it exists.
    pub(super) fn update_partition(
        &mut self,
        id: TopicId,
        index: PartitionIndex,
        undo: &mut UndoLog,
        change: impl FnOnce(&mut Transition<'_>),
    ) -> Result<(), ApplyError> {
        self.try_update_partition(id, index, undo, |_, transition| {
            change(transition);
            Ok(())
        })
    }

    /// Updates the partition in place. The topic's partitions are copied only if a delta or another image shares them.
    fn try_update_partition(
        &mut self,
        id: TopicId,
        index: PartitionIndex,
        undo: &mut UndoLog,
        change: impl FnOnce(&TopicImage, &mut Transition<'_>) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let Some(topic) = self.topics.get(&id) else { return Ok(()) };
        let Some(old) = topic.partition(index) else { return Ok(()) };

        // With a minimum of 1, only the last members of an ISR stay eligible, as before KIP-966.
        let min_isr = if self.is_elr_enabled() { self.configured_min_isr(topic) } else { 1 };
        let mut transition = Transition::new(old, &self.brokers, min_isr, self.offset.0);
        transition.set_offline(self.unelectable_replicas(id, old));
        transition.set_tracks_recovery(self.tracks_recovery());
        change(topic, &mut transition)?;
        let Some(new) = transition.finish().map_err(|_| ApplyError::EpochExhausted(id, index))? else { return Ok(()) };

        let old = Arc::make_mut(self.topics.get_mut(&id).expect("topic exists")).replace_partition(new);
        if !undo.topics.contains_key(&id) {
            undo.partitions.entry(id).or_default().entry(index).or_insert(old);
        }
        Ok(())
    }
}

/// Returns the records of `topic` that a broker may have lost, given how its previous process ended.
fn loss(topic: &TopicImage, previous: PreviousShutdown) -> Loss {
    match previous {
        PreviousShutdown::Clean => Loss::None,
        PreviousShutdown::Crash { is_default_durable } => {
            let configured =
                topic.configs.get(DURABILITY_KEY).map(|level| level.trim().eq_ignore_ascii_case(DURABILITY_FSYNC));
            if configured.unwrap_or(is_default_durable) { Loss::Uncommitted } else { Loss::Unsynced }
        }
        PreviousShutdown::DataLoss => Loss::Unbounded,
    }
}
