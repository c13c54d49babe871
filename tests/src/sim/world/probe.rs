//! Durability probes: cut the power on a copy of the disk, recover it and compare with the running broker.
//!
//! The broker is unaffected, so a run can test many more crash points than it has restarts.

use corelog_base::io::Step;
use corelog_base::types::Durability;
use corelog_shard::node::Machine;
use corelog_shard::recovery::{StartOptions, recover_without_backlog, start_node};
use corelog_shard::shard::Shard;
use corelog_shard::shard::StartErrorKind;
use corelog_wire::mirror::Phase;

use super::super::disk::FaultDisk;
use super::super::plan::Scenario;
use super::faults::opens;
use super::{SimEvent, World};

/// Mean number of iterations between random probes.
const ITERATIONS_PER_PROBE: usize = 1_500;

/// The same for the scenarios with a backlog or moves, in which the order of many writes matters.
const ITERATIONS_PER_DENSE_PROBE: usize = 100;

/// Maximum delay between the start of a rare operation and its probe.
const PROBE_US_MAX: usize = 2_000;

/// Percentage of checkpoints that are probed when the journal is slow.
const CHECKPOINT_PROBE_PERCENT: u32 = 30;

/// Percentage of probes that kill and recover the process before cutting the power.
const KILL_FIRST_PERCENT: u32 = 25;

impl World {
    /// Probes with a small probability.
    pub(super) fn probe_sometimes(&mut self, node: usize) {
        let is_dense = !self.plan.is_cluster()
            && matches!(self.plan.scenario, Some(Scenario::Backlog | Scenario::Overload | Scenario::LogDirs));
        let iterations = if is_dense { ITERATIONS_PER_DENSE_PROBE } else { ITERATIONS_PER_PROBE };
        if self.random.below(iterations) == 0 {
            self.probe_if_busy(node);
        }
    }

    /// Schedules a probe during a rare operation that has just started.
    pub(super) fn probe_soon(&mut self, node: usize) {
        let us = self.random.below(PROBE_US_MAX) as u64;
        self.schedule_in(us, SimEvent::Probe { node });
    }

    /// Schedules a probe if `first` starts a checkpoint or snapshot and the journal is slow. These files take effect
    /// once written, so they must wait for the journal entries that they depend on.
    pub(super) fn probe_ab_file_write(&mut self, node: usize, first: &Step) {
        // The previous checkpoint is about to be superseded, so the journal files that it released have had the most time to be reused.
        if self.plan.scenario == Some(Scenario::Backlog) && opens(first, "/checkpoint-") {
            self.probe_if_enabled(node);
        }

        if self.plan.nodes[node].disk_slowdown.0 == "/journal-"
            && (opens(first, "/snapshot-")
                || opens(first, "/checkpoint-") && self.random.chance(CHECKPOINT_PROBE_PERCENT))
        {
            self.probe_soon(node);
        }
    }

    /// Probes if disk operations are in flight.
    pub(super) fn probe_if_busy(&mut self, node: usize) {
        if self.nodes[node].disk.as_ref().is_some_and(|disk| disk.in_flight() > 0) {
            self.probe_if_enabled(node);
        }
    }

    /// Probes even if the disk is idle.
    pub(super) fn probe_if_enabled(&mut self, node: usize) {
        let machine = &self.nodes[node];
        if self.plan.is_probed && machine.process.is_some() && self.now_us >= machine.full_until {
            self.report.increment("durability probe");
            if let Err(what) = self.probe(node) {
                self.history.fail(format!("durability probe: {what}"));
            }
        }
    }

    fn probe(&mut self, node: usize) -> Result<(), String> {
        let seed = self.random.next_u64();
        let is_killed_first = self.random.chance(KILL_FIRST_PERCENT);
        let process = self.nodes[node].process.as_ref().expect("checked by the caller");
        let mut options = self.start_options(node, seed);
        // Keep each partition on its current shard.
        options.shards = process.shards().count() as u32;
        let disk = self.nodes[node].disk.as_ref().expect("a process has a disk");
        let running = process.shards();
        if !is_killed_first {
            return self.check_preserved(running, &self.start_copy(&mut disk.restart(seed), &options)?);
        }
        // Recovery exposes the killed process's unsynced writes, which must then survive a power cut too.
        let mut disk = disk.kill(seed);
        let next = self.start_copy(&mut disk, &options)?;
        self.check_preserved(running, &next)?;
        let last = self.start_copy(&mut disk.restart(seed), &options);
        last.and_then(|last| self.check_preserved(next.iter().filter_map(Machine::as_shard), &last))
            .map_err(|what| format!("after a kill and restart, {what}"))
    }

    /// Probes the backlog on the `disk` of a node that is about to start.
    pub(super) fn probe_backlog(&mut self, node: usize, disk: &FaultDisk, options: &StartOptions) {
        if self.plan.is_probed
            && self.now_us >= self.nodes[node].full_until
            && let Err(what) = self.probe_missing_file(disk, options).and_then(|()| self.probe_export(disk, options))
        {
            self.history.fail(format!("backlog probe: {what}"));
        }
    }

    /// Checks that recovery refuses a directory that lacks an archived file of its backlog.
    fn probe_missing_file(&mut self, disk: &FaultDisk, options: &StartOptions) -> Result<(), String> {
        let machines = self.start_copy(&mut disk.clone(), options)?;
        let logs = machines.iter().filter_map(Machine::as_shard).flat_map(|shard| shard.logs().iter());
        let mut needed = logs.flat_map(|log| log.backlog().spans()).map(|it| it.journal.archive_path(it.list.ordinal));
        let Some(path) = needed.find(|path| disk.bytes(path).is_some()) else { return Ok(()) };

        self.report.increment("backlog probe: file missing");
        let mut disk = disk.clone();
        disk.erase(&path);
        match start_node(&mut disk, self.nodes[0].config.clone(), options) {
            Err(error) if error.kind == StartErrorKind::Corrupt => Ok(()),
            Err(error) => Err(format!("the loss of {path} would not be reported as such: {}", error.message)),
            Ok(_) => Err(format!("the loss of {path} would not be detected")),
        }
    }

    /// Checks that the segments into which an export copies the backlog survive a power cut.
    fn probe_export(&self, disk: &FaultDisk, options: &StartOptions) -> Result<(), String> {
        // Only a change of the shard count copies the backlog.
        let options = StartOptions { shards: options.shards + 1, ..options.clone() };
        let mut disk = disk.clone();
        let (exported, _) = recover_without_backlog(&mut disk, self.nodes[0].config.clone(), &options)
            .map_err(|error| format!("an export would fail: {}", error.message))?;

        let after = disk.restart(options.seed);
        for log in exported.logs.iter().flat_map(|(_, logs)| logs.iter()) {
            for segment in log.segments().iter().filter(|it| it.base_offset < log.written_point().segment) {
                let path = log.segment_path(segment.base_offset);
                if after.bytes(&path) != disk.bytes(&path) {
                    return Err(format!("{path} would not be durable after an export"));
                }
            }
        }
        Ok(())
    }

    fn start_copy(&self, disk: &mut FaultDisk, options: &StartOptions) -> Result<Vec<Machine>, String> {
        let started = start_node(disk, self.nodes[0].config.clone(), options);
        started.map(|(machines, _)| machines).map_err(|error| format!("recovery would fail: {}", error.message))
    }

    /// Checks that the shards `after` recovery have everything that was visible `before`.
    fn check_preserved<'a>(&self, before: impl Iterator<Item = &'a Shard>, after: &[Machine]) -> Result<(), String> {
        for before in before {
            for live in before.logs().iter().filter(|live| live.config().durability == Durability::Fsync) {
                let what = format!("{}-{}", live.topic(), live.index());
                let mut shards = after.iter().filter_map(Machine::as_shard);
                let held = shards.find_map(|shard| Some((shard, shard.logs().find(live.topic_id(), live.index())?)));
                let Some((after, id)) = held else {
                    match self.history.may_be_deleted(live.topic()) {
                        true => continue,
                        false => return Err(format!("{what} would be lost")),
                    }
                };
                let log_start = after.logs().log_start_offset(id);
                let end = after.logs().durable_end_offset(id);
                // The importer checks the outcome of a fail-back's truncation, which is durable before it is visible.
                let is_truncating = after.logs().partition(id).config().mirror_phase == Phase::Truncating;
                if !is_truncating && (end < live.durable_end() || log_start < live.log_start()) {
                    return Err(format!(
                        "{what} would recover offsets {log_start}..{end}, but {}..{} are visible",
                        live.log_start(),
                        live.durable_end()
                    ));
                }
                let after = after.logs().partition(id);
                let mut known = after.producers().iter().flat_map(|(_, producer)| &producer.batches);
                if known.any(|batch| batch.last_offset >= after.log_end()) {
                    return Err(format!("{what} would have producer state beyond the log end offset"));
                }
            }
        }
        Ok(())
    }
}
