//! The replicas that [`Repairs`] cannot restore on its own. They [rejoin] after a loss in the journal, or are emptied.
//!
//! A replica discards records only after another in-sync replica has verified all its segments, and none that the leader has lost.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel, Mark};
use corelog_base::types::{Instant, Micros, Offset};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{LogReport, MetadataRecord};
use corelog_storage::scrub::Integrity;
use corelog_storage::{LogStore, PartitionId};
use corelog_wire::error_code::ErrorCode;

use crate::context::ReplicaContext;
use crate::log_reports;
use crate::rejoin::{self, Rejoin};
use crate::repair::{Conclusion, Repairs};
use crate::rpc::{Call, CallOutput, CallOwner, LogOutline, PartitionRpc};

/// A submission has no response and may be lost, so it is repeated until the metadata shows its effect.
const RETRY: Micros = Micros::from_secs(1);
const RESETS_PER_SUBMISSION_MAX: usize = 256;

/// The progress of a corrupt replica that may have to discard records.
#[derive(Debug, Default)]
struct Repair {
    /// The identity of the corrupt replica, once the repair has begun.
    assigned_at: Option<u64>,
    /// An in-sync replica that was found intact since then.
    source: Option<BrokerId>,
    has_warned: bool,
    /// Whether the metadata lists it as corrupt, because it has lost records while its broker was down.
    is_listed: bool,
    /// The leader's log, with which a listed replica compares its own.
    outline: Option<LogOutline>,
    /// The earliest time at which it is requested again.
    describe_at: Instant,
    /// Whether a listed replica has started a truncation. If it needs another one, that has failed.
    has_truncated: bool,
    /// The result of verifying a listed replica's own segments, if it is compacted.
    integrity: Option<Integrity>,
}

/// The corrupt replicas of one shard.
#[derive(Debug, Default)]
pub(crate) struct CorruptReplicas {
    replicas: BTreeMap<PartitionId, Repair>,
    /// Replicas, each with a call to another broker.
    unsent_checks: Vec<(PartitionId, BrokerId, Call)>,
    /// The time by which [`Self::poll`] must be called.
    pub(crate) poll_at: Option<Instant>,
}

/// Inputs.
impl CorruptReplicas {
    fn entry(&mut self, id: PartitionId) -> &mut Repair {
        if !self.contains(id) {
            self.poll_at = Some(Instant::ZERO);
        }
        self.replicas.entry(id).or_default()
    }

    /// Adds a replica that must be emptied.
    pub(crate) fn insert(&mut self, id: PartitionId) {
        self.entry(id);
    }

    /// Adds a replica that the metadata lists as corrupt. Returns whether that is new.
    pub(crate) fn insert_listed(&mut self, id: PartitionId) -> bool {
        !core::mem::replace(&mut self.entry(id).is_listed, true)
    }

    /// Adds the placeholder of the replica with `identity`, which needs an offline log directory.
    pub(crate) fn insert_offline(&mut self, id: PartitionId, identity: u64) {
        self.entry(id).assigned_at = Some(identity);
    }

    pub(crate) fn remove(&mut self, id: PartitionId) {
        self.replicas.remove(&id);
    }

    /// Handles the end of an attempt to repair a segment of any replica.
    pub(crate) fn handle_conclusion(&mut self, cx: &ReplicaContext<'_>, id: PartitionId, conclusion: Conclusion) {
        match self.replicas.get(&id) {
            Some(repair) if repair.is_listed => self.poll_at = Some(Instant::ZERO),
            Some(repair) if conclusion == Conclusion::Repaired && repair.source.is_none() => self.remove(id),
            None if conclusion == Conclusion::Repaired => self.verify_replicas(cx, id),
            Some(_) | None => {}
        }
    }

    /// Has all in-sync replicas of a partition verified now. Corruption is seldom alone, and the next scrub may be days away.
    fn verify_replicas(&mut self, cx: &ReplicaContext<'_>, id: PartitionId) {
        let log = cx.logs.partition(id);
        let Some(state) = cx.image.partition(log.topic_id(), PartitionIndex(log.index())) else { return };
        self.unsent_checks
            .extend(state.isr.iter().map(|broker| (id, *broker, Call::CheckReplica { broker: broker.0 })));
    }

    /// Handles the result of [`Call::CheckReplica`] or [`Call::DescribeLog`].
    pub(crate) fn handle_checked(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        is_offline: bool,
        broker: BrokerId,
        code: ErrorCode,
        output: Option<CallOutput>,
    ) {
        let Some(repair) = self.replicas.get_mut(&id) else { return };
        if let Some(CallOutput::Outline(outline)) = output {
            repair.outline = Some(*outline);
            self.poll_at = Some(Instant::ZERO);
            return;
        }
        if repair.source.is_some() || !cx.logs.exists(id) || broker.0 == cx.config.node_id {
            return;
        }

        let log = cx.logs.partition(id);
        let name = format!("{}-{}", log.topic(), log.index());
        if is_offline {
            // The other replica need not finish its verification, since nothing can be read from this one.
            if code.is_none() || code == ErrorCode::OFFSET_NOT_AVAILABLE {
                repair.source = Some(broker);
                self.poll_at = Some(Instant::ZERO);
                let message = format!("{name} needs an offline log directory: fetching it again from broker {broker}");
                cx.log(LogLevel::Warn, message);
            }
        } else if code.is_none() {
            repair.source = Some(broker);
            self.poll_at = Some(Instant::ZERO);
            cx.actions.push(Action::Mark(Mark::CorruptReplicaRepaired));
            let message = format!("{name} is corrupt: repairing it, since broker {broker} has an intact copy");
            cx.log(LogLevel::Warn, message);
        } else if code == ErrorCode::CORRUPT_MESSAGE && !repair.has_warned {
            repair.has_warned = true;
            let message = format!("{name} is also corrupt on broker {broker}: keeping it until a replica is intact");
            cx.log(LogLevel::Error, message);
        }
    }
}

/// Outputs.
impl CorruptReplicas {
    pub(crate) fn len(&self) -> usize {
        self.replicas.len()
    }

    pub(crate) fn contains(&self, id: PartitionId) -> bool {
        self.replicas.contains_key(&id)
    }

    /// Returns whether a replica has found an intact copy, and so may discard its records at any time.
    pub(crate) fn may_be_emptied(&self, id: PartitionId) -> bool {
        self.replicas.get(&id).is_some_and(|repair| repair.source.is_some())
    }

    /// Sends the calls that are ready.
    #[inline]
    pub(crate) fn send(&mut self, logs: &LogStore, calls: &mut PartitionRpc) {
        while let Some((id, broker, call)) = self.unsent_checks.pop() {
            let log = logs.partition(id);
            calls.send(CallOwner::Repair(id, broker), log.topic_id(), log.index(), call);
        }
    }

    /// Advances each corrupt replica. One that must discard records first looks for an intact in-sync copy.
    #[cold]
    pub(crate) fn poll(&mut self, cx: &mut ReplicaContext<'_>, repairs: &Repairs, records: &mut Vec<MetadataRecord>) {
        self.poll_at = (!self.replicas.is_empty()).then_some(cx.now.monotonic + RETRY);

        let broker_id = BrokerId(cx.config.node_id);
        self.replicas.retain(|id, repair| {
            if !cx.logs.exists(*id) {
                return false;
            }
            let log = cx.logs.partition(*id);
            let topic_id = log.topic_id();
            let partition = PartitionIndex(log.index());

            // The repair ends once the replica has been replaced, or if there is no other replica.
            let identity = *repair.assigned_at.get_or_insert(log.assigned_at());
            let Some(state) = cx.image.partition(topic_id, partition) else { return false };
            let assigned_at = state.assigned_at(broker_id);
            if assigned_at > identity || state.replicas.len() == 1 {
                return false;
            }

            if repair.is_listed {
                // It is repaired, or an unclean election has made its log the partition's.
                if !state.recovery.corrupt.contains(&broker_id) {
                    return false;
                }
                // Nothing is left to protect.
                if log.log_start() == log.log_end() {
                    repair.source = state.leader;
                }
            }

            if cx.awaits_operator(log) {
                return true;
            }

            let mut step = Rejoin::Reset;
            if repair.is_listed && log.log_start() < log.log_end() {
                let (Some(leader), Some(epoch)) = (state.leader, cx.broker_epoch) else { return true };
                if log.is_truncating() || repairs.keeps_offline(*id) || records.len() >= RESETS_PER_SUBMISSION_MAX {
                    return true;
                }

                // A lost entry may have replaced segments, whose files then differ from their metadata.
                if log.config().cleanup_policy.compact && repair.integrity.is_none() {
                    match cx.logs.check_integrity(cx.now.monotonic, *id) {
                        Integrity::Unknown => {}
                        integrity => {
                            repair.integrity = Some(integrity);
                            self.poll_at = Some(Instant::ZERO);
                        }
                    }
                    return true;
                }

                // A gap may be filled or deleted at any time, so an outline is used once.
                let Some(outline) = repair.outline.take().filter(|it| it.leader_epoch == state.leader_epoch.0) else {
                    if repair.describe_at <= cx.now.monotonic {
                        repair.describe_at = cx.now.monotonic + Micros(RETRY.0 / 2);
                        self.unsent_checks.push((*id, leader, Call::DescribeLog));
                    }
                    return true;
                };

                let may_discard = cx.accepts_loss(log) || state.recovery.overruled.contains(&broker_id);
                if rejoin::is_ahead(log, &outline, &state.recovery) && !may_discard {
                    let log = log_reports::range_of(log, &state.recovery, repairs);
                    let report =
                        LogReport { topic_id, partition, leader_epoch: state.leader_epoch, log, has_waited: false };
                    records.push(MetadataRecord::ReportLogs { broker_id, epoch, reports: [report].into() });
                    return true;
                }

                if repair.integrity != Some(Integrity::Corrupt) {
                    step = rejoin::plan(log, &outline, state.recovery.diverged_at(broker_id).map(Offset));
                }
                if step == Rejoin::Follow {
                    records.push(MetadataRecord::ReplicaRepaired { broker_id, epoch, topic_id, partition });
                    // The loss may also have hit its backlog.
                    if log.has_backlog() {
                        cx.logs.check_integrity(cx.now.monotonic, *id);
                    }
                    return true;
                }
            }

            // Only an in-sync replica is known to have every committed record.
            repair.source.take_if(|source| !state.isr.contains(source));
            if repair.source.is_none() {
                let others = state.isr.iter().filter(|other| **other != broker_id);
                self.unsent_checks.extend(others.map(|other| (*id, *other, Call::CheckReplica { broker: other.0 })));
            } else if let Rejoin::Truncate(end) = step
                && !repair.has_truncated
            {
                repair.has_truncated = true;
                cx.log(LogLevel::Info, format!("fetching {}-{partition} again from offset {end}", log.topic()));
                // After a failure, the replica is reset.
                let _ = cx.logs.truncate(*id, end, cx.actions);
            } else if records.len() < RESETS_PER_SUBMISSION_MAX {
                records.push(MetadataRecord::ResetReplica { broker_id, topic_id, partition, assigned_at });
            }
            true
        });
    }
}
