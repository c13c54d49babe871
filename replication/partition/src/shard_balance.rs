//! Chooses the shard of each replica by load.
//!
//! Every shard measures the load of its replicas and reports it to the metadata shard, which plans the moves. *Load* estimates
//! CPU time, in the unit of sending one byte per second. A move interrupts its partition briefly, so only a node with
//! substantial, lasting imbalance makes any.

mod plan;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::types::{Micros, ShardId};
use corelog_metadata::ids::PartitionIndex;
use corelog_metadata::{MetadataImage, ShardMove};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{LogStore, PartitionId};

use crate::handover::Key;
use crate::replica::ReplicaTable;

/// The load of a request or a replicated batch, apart from its bytes.
const REQUEST_LOAD: u64 = 8 << 10;
/// Below this load, about 1% of a core, the busiest shard needs no relief.
const BUSIEST_LOAD_MIN: u64 = 20_000_000;
/// A replica may move once it has been measured this often on its shard.
const MEASUREMENTS_MIN: u32 = 2;
/// The most replicas that a shard offers to move.
const CANDIDATES_MAX: usize = 512;

/// Returns the load of appending `batches` with `bytes` in all.
#[inline]
pub(crate) fn append_load(bytes: u64, batches: u64) -> u64 {
    2 * bytes + REQUEST_LOAD * batches
}

/// One measurement of a shard.
#[derive(Clone, Debug, Default)]
pub struct ShardLoad {
    /// The sum over all replicas.
    pub total: u64,
    /// The busiest replicas that may move.
    candidates: Vec<(u64, Key)>,
    /// Whether no replica is leaving or arriving.
    is_settled: bool,
}

/// The counters of a replica at the last measurement, and its smoothed load.
#[derive(Clone, Copy, Debug, Default)]
struct History {
    bytes_in: u64,
    bytes_out: u64,
    requests: u64,
    load: u64,
    measurements: u32,
}

/// Measures the replicas of one shard.
#[derive(Debug, Default)]
pub(crate) struct LoadMeter {
    /// The replicas that have had any load.
    replicas: BTreeMap<PartitionId, History>,
}

impl LoadMeter {
    pub(crate) fn measure(
        &mut self,
        logs: &LogStore,
        table: &mut ReplicaTable,
        elapsed: Micros,
        is_settled: bool,
    ) -> ShardLoad {
        self.replicas.retain(|id, _| logs.exists(*id));

        let mut report = ShardLoad { is_settled, ..ShardLoad::default() };
        for log in logs.iter() {
            let counts = log.counts();
            let requests = counts.produce_requests + counts.fetch_requests;
            let replicated = table.following_mut(log.id()).map_or(0, |it| core::mem::take(&mut it.unmeasured_load));
            if requests == 0 && replicated == 0 && !self.replicas.contains_key(&log.id()) {
                continue;
            }

            let history = self.replicas.entry(log.id()).or_default();
            let followers = table.leader(log.id()).map_or(0, |leader| leader.followers.len()) as u64;
            let bytes_in = counts.bytes_in - history.bytes_in;
            let sent = followers * bytes_in + (counts.bytes_out - history.bytes_out);
            let work = append_load(bytes_in, requests - history.requests) + sent + replicated;

            let rate = work.saturating_mul(1000) / elapsed.as_millis().max(1);
            let load = if history.measurements == 0 { rate } else { history.load.midpoint(rate) };
            let measurements = history.measurements.saturating_add(1);
            *history = History { bytes_in: counts.bytes_in, bytes_out: counts.bytes_out, requests, load, measurements };

            report.total += load;
            if load > 0 && measurements >= MEASUREMENTS_MIN && is_movable(logs, log) {
                report.candidates.push((load, (log.topic_id(), log.index())));
            }
        }

        report.candidates.sort_unstable_by(|a, b| b.cmp(a));
        report.candidates.truncate(CANDIDATES_MAX);
        report
    }
}

/// Returns whether a move would interrupt a log only briefly. Coordinators would have to load their whole state again.
fn is_movable(logs: &LogStore, log: &PartitionLog) -> bool {
    let is_changing_dirs = || logs.future_replicas().any(|future| future.id == log.id());
    let is_internal = log.topic().starts_with("__");
    !is_internal && !log.is_truncating() && !logs.is_disk_low() && !is_changing_dirs()
}

/// Plans the moves of a node.
#[derive(Debug, Default)]
pub struct ShardBalancer {
    /// The measurements of the current round.
    reports: BTreeMap<ShardId, ShardLoad>,
    /// The rounds to skip, until the measurements reflect the last moves.
    pause: u32,
    /// Whether the last round has found an imbalance.
    was_imbalanced: bool,
}

impl ShardBalancer {
    /// Records the measurement of a shard. Returns the moves to request once all `shard_count` have reported.
    pub fn handle_report(
        &mut self,
        image: &MetadataImage,
        shard_count: u32,
        from: ShardId,
        report: ShardLoad,
    ) -> Vec<ShardMove> {
        self.reports.insert(from, report);
        if self.reports.len() < shard_count as usize {
            return Vec::new();
        }

        let reports: Vec<ShardLoad> = core::mem::take(&mut self.reports).into_values().collect();
        let mut moves = Vec::new();
        for ((topic_id, index), shard) in self.end_round(reports) {
            if let Some(partition) = image.partition(topic_id, PartitionIndex(index)) {
                let leader_epoch = partition.leader_epoch;
                moves.push(ShardMove { topic_id, partition: partition.index, leader_epoch, shard: shard as u16 });
            }
        }
        moves
    }

    fn end_round(&mut self, reports: Vec<ShardLoad>) -> Vec<(Key, usize)> {
        if self.pause > 0 || reports.iter().any(|report| !report.is_settled) {
            self.pause = self.pause.saturating_sub(1);
            return Vec::new();
        }

        let totals: Vec<u64> = reports.iter().map(|report| report.total).collect();
        let is_imbalanced = totals.iter().any(|total| *total >= BUSIEST_LOAD_MIN) && plan::is_imbalanced(&totals);
        let is_lasting = core::mem::replace(&mut self.was_imbalanced, is_imbalanced) && is_imbalanced;
        if !is_lasting {
            return Vec::new();
        }

        let moves = plan::plan(totals, reports.into_iter().map(|report| report.candidates).collect());
        if !moves.is_empty() {
            self.pause = MEASUREMENTS_MIN;
        }
        moves
    }
}

#[cfg(test)]
mod tests;
