//! What would a power cut take back at this moment? A copy of the disk is cut and started, and the broker goes on as if nothing
//! had happened: so many more moments are looked at than a run can have cuts.

use corelog_shard::io::Step;
use corelog_shard::recovery::{StartOptions, start};
use corelog_shard::shard::Shard;
use corelog_shard::types::Durability;

use super::super::disk::FaultDisk;
use super::faults::opens;
use super::{Occurrence, World};

/// One in so many turns is followed by a look, if the disk has something to do.
const TURNS_PER_PROBE: usize = 1_500;

/// How long after the beginning of something rare there is a look at the latest, in microseconds.
const PROBE_US_MAX: usize = 2_000;

/// Of so many checkpoints in a hundred the beginning is looked at, where it is worth it.
const CHECKPOINTS_PROBED: u32 = 30;

/// Of so many looks in a hundred the process is killed first, and the power goes behind the next start.
const KILLED_FIRST: u32 = 25;

impl World {
    /// Every so often, holds what any client could be told now against what a power cut would leave.
    pub(super) fn probe_sometimes(&mut self, node: usize) {
        if self.random.below(TURNS_PER_PROBE) == 0 {
            self.probe_now(node);
        }
    }

    /// Something begins that is rare: there is a look while it is under way.
    pub(super) fn probe_soon(&mut self, node: usize) {
        let us = self.random.below(PROBE_US_MAX) as u64;
        self.plan_in(us, Occurrence::Probe { node });
    }

    /// The broker begins something with this step. A checkpoint or a snapshot counts as soon as it is there, and needs what is in a
    /// journal: where journals are slow there is a look whether it waits for that.
    pub(super) fn probe_copies(&mut self, node: usize, first: &Step) {
        if self.plan.disk_slowness.0 == "/journal-"
            && (opens(first, "/snapshot-") || opens(first, "/checkpoint-") && self.random.chance(CHECKPOINTS_PROBED))
        {
            self.probe_soon(node);
        }
    }

    /// Looks if the disk has something to do: what it has done is safe.
    pub(super) fn probe_now(&mut self, node: usize) {
        if self.nodes[node].disk.as_ref().is_some_and(|disk| disk.in_flight() > 0) {
            self.probe_anyway(node);
        }
    }

    /// Looks whether the disk has something to do or not.
    pub(super) fn probe_anyway(&mut self, node: usize) {
        let place = &self.nodes[node];
        if self.plan.is_probed && place.process.is_some() && self.now_us >= place.full_until {
            self.report.saw("a moment is looked at as if the power went");
            if let Err(what) = self.probe(node) {
                self.history.fail(format!("if the power went now, {what}"));
            }
        }
    }

    fn probe(&mut self, node: usize) -> Result<(), String> {
        let (seed, is_killed_first) = (self.random.next_u64(), self.random.chance(KILLED_FIRST));
        let process = self.nodes[node].process.as_ref().expect("looked at");
        let mut options = self.start_options(node, seed);
        // Every partition is then on the shard that has it now.
        options.shards = process.cores.len() as u32;
        let disk = self.nodes[node].disk.as_ref().expect("a process has a disk");
        let running = process.cores.iter().map(|core| &core.shard);
        if !is_killed_first {
            return self.check_kept(running, &self.start_copy(&mut disk.restart(seed), &options)?);
        }
        // A start shows what the process before it had written and not synced: from then on that has to stay, too.
        let mut disk = disk.kill(seed);
        let next = self.start_copy(&mut disk, &options)?;
        self.check_kept(running, &next)?;
        let last = self.start_copy(&mut disk.restart(seed), &options);
        last.and_then(|last| self.check_kept(next.iter(), &last))
            .map_err(|what| format!("behind a kill and a start, {what}"))
    }

    fn start_copy(&self, disk: &mut FaultDisk, options: &StartOptions) -> Result<Vec<Shard>, String> {
        let started = start(disk, self.plan.config.clone(), options);
        started.map(|(shards, _)| shards).map_err(|error| format!("the next start would be refused: {}", error.message))
    }

    /// Holds shards that have started against what those before them could tell clients.
    fn check_kept<'a>(&self, before: impl Iterator<Item = &'a Shard>, after: &[Shard]) -> Result<(), String> {
        for (before, after) in before.zip(after) {
            for now in before.logs().iter().filter(|now| now.config.durability == Durability::Fsync) {
                let what = format!("{}-{}", now.topic, now.index);
                let Some(id) = after.logs().find(now.topic_id, now.index) else {
                    match self.history.is_doomed(&now.topic) {
                        true => continue,
                        false => return Err(format!("{what} would be gone")),
                    }
                };
                let (log_start, end) = (after.logs().log_start_offset(id), after.logs().durable_end_offset(id));
                if end < now.durable_end || log_start < now.log_start {
                    return Err(format!(
                        "{what} would go from {log_start} to {end}; clients can be told {} to {}",
                        now.log_start, now.durable_end
                    ));
                }
                let after = after.logs().partition(id);
                let mut known = after.producers.iter().flat_map(|(_, producer)| &producer.batches);
                if known.any(|batch| batch.last_offset >= after.log_end) {
                    return Err(format!("{what} would take records for duplicates that it does not have"));
                }
            }
        }
        Ok(())
    }
}
