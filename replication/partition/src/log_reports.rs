//! Reports a shard's logs to the controller, so that it [elects the most complete one](corelog_metadata::recovery).

use alloc::vec::Vec;

use corelog_base::types::{Instant, Micros};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{LogRange, LogReport, MetadataRecord, RecoveryState};
use corelog_storage::log::partition_log::PartitionLog;

use crate::context::ReplicaContext;
use crate::rejoin::{first_possible_gap, valid_end};
use crate::repair::Repairs;
use crate::replica::ReplicaTable;

/// A submission has no response and may be lost, so it is repeated until the metadata shows its effect.
const RETRY: Micros = Micros::from_millis(500);
/// The time for which the only running candidate waits for another one if its journal ended in an invalid commit. That was
/// probably a torn write, but may have been acknowledged and then corrupted. This covers the boot of a server.
const TORN_JOURNAL_WAIT: Micros = Micros::from_secs(300);
/// The time for which any other candidate waits for the repair of a longer log.
const REPAIR_WAIT: Micros = Micros::from_secs(30);
const REPORTS_PER_RECORD_MAX: usize = 4_096;

/// Returns the reports that elections wait for, and sets [`ReplicaTable::report_at`] if more may follow.
///
/// After an outage, the brokers start at about the same time. So a candidate waits for absent ones until a session timeout after
/// `registered_at`.
pub(crate) fn collect(
    cx: &ReplicaContext<'_>,
    table: &mut ReplicaTable,
    repairs: &Repairs,
    registered_at: Instant,
) -> Option<MetadataRecord> {
    let now = cx.now.monotonic;
    let broker_id = BrokerId(cx.config.node_id);
    let epoch = cx.broker_epoch?;

    let mut reports = Vec::new();
    for log in cx.logs.iter() {
        let topic_id = log.topic_id();
        let Some(state) = cx.image.partition(topic_id, PartitionIndex(log.index())) else { continue };
        let is_candidate = state.is_candidate(broker_id);
        let is_ahead = table.following(log.id()).is_some_and(|it| it.is_ahead);
        if state.leader.is_some() && (!is_ahead || state.recovery.ahead.contains(&broker_id)) {
            continue;
        }
        table.report_at = Some(now + RETRY);

        let is_alone = state.elr.iter().all(|id| *id == broker_id || !cx.image.is_unfenced(*id));
        let available = cx.image.available_replicas(topic_id, state);
        let mut wait = cx.config.replication.session_timeout();
        if !cx.accepts_loss(log) {
            if is_alone && cx.logs.was_journal_torn() {
                wait = TORN_JOURNAL_WAIT;
            } else if state.recovery.longer_than(broker_id, &available, true).is_some() {
                wait = wait.max(REPAIR_WAIT);
            }
        }
        let has_waited = now >= registered_at + wait;

        // The log of an earlier assignment is about to be emptied.
        let range = if state.has_replica(broker_id, log.assigned_at()) {
            range_of(log, &state.recovery, repairs)
        } else {
            LogRange::EMPTY
        };
        let is_needed = state.recovery.log(broker_id) != Some(range) || (is_candidate && has_waited);
        if is_needed && available.contains(&broker_id) {
            reports.push(LogReport {
                topic_id,
                partition: state.index,
                leader_epoch: state.leader_epoch,
                log: range,
                has_waited,
            });
        }
    }
    if reports.is_empty() || !cx.image.tracks_recovery() {
        return None;
    }

    // First reports take precedence, because other brokers wait for them.
    reports.sort_by_cached_key(|report| {
        cx.image.partition(report.topic_id, report.partition).is_some_and(|it| it.recovery.log(broker_id).is_some())
    });
    reports.truncate(REPORTS_PER_RECORD_MAX);
    Some(MetadataRecord::ReportLogs { broker_id, epoch, reports })
}

/// Describes a log as it will be after the truncations that it has missed.
pub(crate) fn range_of(log: &PartitionLog, recovery: &RecoveryState, repairs: &Repairs) -> LogRange {
    let end = valid_end(log, recovery);
    let mut epochs = log.epochs().starts();
    if end < log.log_end() {
        epochs = &epochs[..epochs.partition_point(|it| it.start_offset < end)];
    }

    let last_epoch = epochs.last().map_or(LogRange::EMPTY.last_epoch, |last| last.epoch);
    let last_two = epochs.last_chunk();
    LogRange {
        start: log.first_offset().min(end).0,
        end: end.0,
        last_epoch,
        previous_epoch: last_two
            .map_or(LogRange::EMPTY.previous_epoch, |[previous, last]| (previous.epoch, last.start_offset.0)),
        has_gaps: log.needs_rebuild() || first_possible_gap(log).is_some(),
        is_repairing: (log.needs_rebuild() || repairs.fills_gap(log.id())) && !repairs.has_unfillable_gap(log.id()),
        former_end: log.former_end().map_or(i64::MAX, |end| end.0),
    }
}
