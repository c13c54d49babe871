//! Reports a shard's logs to the controller, so that it [elects the most complete one](corelog_metadata::recovery).

use alloc::vec::Vec;

use corelog_base::types::{Instant, Micros};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{LogRange, LogReport, MetadataRecord};
use corelog_storage::log::partition_log::PartitionLog;

use crate::context::ReplicaContext;
use crate::replica::ReplicaTable;

/// A submission has no response and may be lost, so it is repeated until the metadata shows its effect.
const RETRY: Micros = Micros::from_millis(500);
const REPORTS_PER_RECORD_MAX: usize = 4_096;

/// Returns the reports that elections wait for, and sets [`ReplicaTable::report_at`] if more may follow.
///
/// After an outage, the brokers start at about the same time. So a candidate waits for absent ones until a session timeout after
/// `registered_at`.
pub(crate) fn collect(
    cx: &ReplicaContext<'_>,
    table: &mut ReplicaTable,
    registered_at: Instant,
) -> Option<MetadataRecord> {
    let now = cx.now.monotonic;
    let broker_id = BrokerId(cx.config.node_id);
    let epoch = cx.broker_epoch?;
    let has_waited = now >= registered_at + cx.config.replication.session_timeout();

    let mut reports = Vec::new();
    for log in cx.logs.iter() {
        let topic_id = log.topic_id();
        let Some(state) = cx.image.partition(topic_id, PartitionIndex(log.index())) else { continue };
        let is_candidate = state.is_candidate(broker_id);
        let must_take_over = is_candidate && table.following(log.id()).is_some_and(|it| it.is_ahead);
        if state.leader.is_some() && !must_take_over {
            continue;
        }
        table.report_at = Some(now + RETRY);

        // The log of an earlier assignment is about to be emptied.
        let range = if state.has_replica(broker_id, log.assigned_at()) { range_of(log) } else { LogRange::EMPTY };
        let is_needed = state.recovery.log(broker_id) != Some(range) || (is_candidate && has_waited);
        if is_needed && cx.image.available_replicas(topic_id, state).contains(&broker_id) {
            reports.push(LogReport { topic_id, partition: state.index, leader_epoch: state.leader_epoch, log: range });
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
    Some(MetadataRecord::ReportLogs { broker_id, epoch, has_waited, reports })
}

fn range_of(log: &PartitionLog) -> LogRange {
    let last_epoch = log.epochs().latest().unwrap_or(LogRange::EMPTY.last_epoch);
    LogRange { start: log.first_offset().0, end: log.log_end().0, last_epoch }
}
