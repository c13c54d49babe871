//! Injection and removal of the plan's faults.

use std::time::Duration;

use corelog_base::config::SegmentReads;
use corelog_base::io::Step;
use corelog_metadata::ids::BrokerId;
use corelog_shard::shard::{Event, Shard};

use super::super::backlogs::Backlogs;
use super::super::disk::StepKind;
use super::super::history::ShutdownKind;
use super::super::plan::{DiskPlan, Fault, Scenario, Trigger};
use super::super::{indexes, snapshots, trace};
use super::{SimEvent, World, new_disk};

/// Maximum delay between opening a trigger file and the crash.
const CRASH_DELAY_US_MAX: usize = 3_000;

/// Disk capacity in bytes outside disk-full faults.
const CAPACITY: u64 = 2 << 40;

impl World {
    /// Injects the plan's fault at `index`.
    pub(super) fn fault(&mut self, index: usize) {
        let (number, _, target, fault) = self.plan.faults[index].clone();
        let mut nodes = self.resolve(target);
        trace::record(self.now_us, || format!("FAULT {number}: {fault:?} on {target:?} = {nodes:?}"));
        match fault {
            Fault::Partition(others, direction, duration) => {
                self.partition(&nodes, others, direction, self.now_us + duration.as_micros() as u64)
            }
            Fault::Join => nodes.iter().for_each(|node| self.join(*node)),
            Fault::ExpectCommits(duration) => self.expect_commits(duration),
            Fault::ForceQuorum { lost } => self.force_quorum(nodes[0], &self.resolve(lost)),
            // All other faults apply only to a running process.
            _ => {
                nodes.retain(|node| self.is_running(*node));
                return nodes.into_iter().for_each(|node| self.fault_node(node, index));
            }
        }
        self.report.increment(fault.label());
    }

    fn is_running(&self, node: usize) -> bool {
        !self.nodes[node].is_stopping && self.nodes[node].process.as_ref().is_some_and(|it| !it.has_stopped())
    }

    fn fault_node(&mut self, node: usize, index: usize) {
        let fault = self.plan.faults[index].3.clone();
        if let Fault::Restart { trigger, .. } = fault {
            return self.schedule_shutdown(node, trigger, index);
        }
        self.report.increment(fault.label());
        let until = |duration: Duration| self.now_us + duration.as_micros() as u64;
        let cores = self.nodes[node].process.as_ref().map_or(0, |process| process.cores.len());
        match fault {
            Fault::Restart { .. }
            | Fault::Partition(..)
            | Fault::Join
            | Fault::ForceQuorum { .. }
            | Fault::ExpectCommits(_) => {
                unreachable!("handled earlier")
            }
            Fault::Reset(percent) => {
                self.break_links(percent, false);
                self.reset_peers(percent);
            }
            Fault::Blackhole(percent) => self.break_links(percent, true),
            Fault::SlowNetwork(by, duration) => self.network_delay = (until(duration), by.as_micros() as u64),
            Fault::StallCore(core, duration) => self.stall_core(node, core as usize % cores, until(duration)),
            Fault::Pause(duration) => {
                let until = until(duration);
                (0..cores).for_each(|core| self.stall_core(node, core, until));
            }
            Fault::StallDisk(duration) => {
                let until = until(duration);
                self.nodes[node].disk.as_mut().expect("a process has a disk").stall("", until);
            }
            Fault::SlowDisk(delay, duration) => {
                let until = until(duration);
                self.nodes[node]
                    .disk
                    .as_mut()
                    .expect("a process has a disk")
                    .delay_flushes(delay.as_micros() as u64, until);
            }
            Fault::LimitDisk(limit) => {
                self.nodes[node].disk.as_mut().expect("a process has a disk").set_rate_limits(&[limit])
            }
            Fault::MoveShards => self.move_shards(node),
            Fault::DiskFull(duration) => self.fill_disk(node, until(duration)),
            Fault::ClientPartition(duration) => self.cut_from_clients(node, until(duration)),
            Fault::Clock(ms) if self.plan.is_cluster() => self.nodes[node].clock.skew_ms = ms,
            Fault::Clock(ms) => self.clock_skew_ms = ms,
            Fault::ClientCrash(number) => {
                if let Some(client) = self.actor_index(number) {
                    self.crash_client(client);
                }
            }
            Fault::StallClient(number, duration) => {
                let until = until(duration);
                if let Some(client) = self.actor_index(number) {
                    self.actors[client].reads_paused_until = until;
                }
            }
            Fault::Wipe(downtime) => self.wipe(node, downtime),
            Fault::ChangeDisk(change, downtime) => self.change_disk(node, change, downtime),
            Fault::SnapshotDisk => self.save_disk(node),
            Fault::Corrupt => self.corrupt_segment(node),
            Fault::Retire => {
                self.history.retiring = Some(BrokerId(node as i32));
                self.retire_if_drained(node);
            }
        }
    }

    /// Removes all free space from a node's disk until `until_us`.
    pub(super) fn fill_disk(&mut self, node: usize, until_us: u64) {
        let disk = self.nodes[node].disk.as_mut().expect("a process has a disk");
        disk.set_capacity(disk.total_bytes() - disk.free_bytes());
        self.nodes[node].full_until = until_us;
        self.schedule_at(until_us, SimEvent::SpaceRestored { node });
    }

    pub(super) fn stall_core(&mut self, node: usize, core: usize, until: u64) {
        let this = &mut self.nodes[node].process.as_mut().expect("process is running").cores[core];
        this.stalled_until = until;
        this.poll_timer.cancel();
        self.wake(node, core, until);
    }

    /// Arms the trigger of a restart fault.
    fn schedule_shutdown(&mut self, node: usize, trigger: Trigger, index: usize) {
        match trigger {
            Trigger::Now => self.restart(node, index),
            Trigger::Writing(path) => self.nodes[node].crash_trigger = Some((path, index)),
            Trigger::Backlog => self.nodes[node].backlog_trigger = Some(index),
            Trigger::AfterDiskStall(duration) => {
                let us = duration.as_micros() as u64;
                let incarnation = self.nodes[node].incarnations;
                self.nodes[node].disk.as_mut().expect("a process has a disk").stall("", self.now_us + us);
                self.schedule_in(us.saturating_sub(1), SimEvent::Shutdown { node, incarnation, index });
            }
        }
    }

    /// Executes the restart fault at `index`.
    fn restart(&mut self, node: usize, index: usize) {
        let Fault::Restart { end, shards, downtime, recovery_power_cuts: cuts, .. } = self.plan.faults[index].3 else {
            unreachable!("not a restart fault")
        };
        self.report.increment(self.plan.faults[index].3.label());
        self.nodes[node].shards = shards;
        self.nodes[node].recovery_power_cuts = cuts;
        self.nodes[node].downtime_us = downtime.as_micros() as u64;
        match end {
            ShutdownKind::Stopped => self.request_stop(node),
            ShutdownKind::Killed | ShutdownKind::PowerCut => self.end(node, end),
        }
    }

    /// Schedules the armed crash if `steps` open its trigger file.
    pub(super) fn check_crash_trigger(&mut self, node: usize, steps: &[Step]) {
        let Some((path, index)) = self.nodes[node].crash_trigger else { return };
        if steps.iter().any(|step| opens(step, path)) {
            self.nodes[node].crash_trigger = None;
            let incarnation = self.nodes[node].incarnations;
            let us = self.random.below(CRASH_DELAY_US_MAX) as u64;
            self.schedule_in(us, SimEvent::Shutdown { node, incarnation, index });
        }
    }

    /// Executes a delayed restart fault if its target process is still running.
    pub(super) fn handle_delayed_shutdown(&mut self, node: usize, incarnation: u32, index: usize) {
        let is_too_late = self.history.is_healed && self.plan.is_cluster();
        if self.is_running(node) && self.nodes[node].incarnations == incarnation && !is_too_late {
            self.restart(node, index);
        }
    }

    /// Requests a clean shutdown of all shards.
    pub(super) fn request_stop(&mut self, node: usize) {
        self.nodes[node].is_stopping = self.nodes[node].process.is_some();
        let cores = self.nodes[node].process.as_ref().map_or(0, |process| process.cores.len());
        for core in 0..cores {
            self.deliver(node, core, Event::Stop);
        }
    }

    /// Terminates the node's process and schedules its restart.
    pub(super) fn end(&mut self, node: usize, end: ShutdownKind) {
        // Recovery must preserve the state that was visible at the last moment.
        self.check_visible_state(node);
        let seed = self.random.next_u64();
        let machine = &mut self.nodes[node];
        assert!(machine.process.take().is_some(), "process is not running");
        machine.is_stopping = false;
        machine.crash_trigger = None;
        machine.last_shutdown = end;
        let disk = machine.disk.take().expect("a process has a disk");
        let is_wiped = std::mem::take(&mut machine.is_wiped);
        machine.wipes += u8::from(is_wiped);
        machine.disk = Some(match end {
            _ if is_wiped => new_disk(&self.plan.nodes[node], seed),
            ShutdownKind::PowerCut => disk.restart(seed),
            ShutdownKind::Killed | ShutdownKind::Stopped => disk.kill(seed),
        });
        let downtime_us = machine.downtime_us;
        trace::record(self.now_us, || format!("node {node} ends: {end:?}"));
        if end == ShutdownKind::PowerCut {
            machine.powered_off_until = self.now_us + downtime_us;
        }
        // A power cut during the next recovery loses what this process has not synced. A clean stop syncs everything.
        let loses_unsynced = end == ShutdownKind::Killed && machine.recovery_power_cuts > 0;
        let worst = if loses_unsynced { ShutdownKind::PowerCut } else { end };
        self.checker.end_process(self.now_us, BrokerId(node as i32), worst, is_wiped, &mut self.history);
        self.drop_peers(node, end == ShutdownKind::PowerCut);
        for link in self.links_to(node) {
            self.close_link(link);
        }
        self.schedule_in(downtime_us, SimEvent::Start { node });
    }

    /// Completes a clean shutdown once all shards have stopped.
    pub(super) fn handle_stopped(&mut self, node: usize, incarnation: u32) {
        if self.process(node, incarnation).is_some() {
            self.check_files(node);
            self.end(node, ShutdownKind::Stopped);
        }
    }

    /// Checks the consistency of the files after a clean shutdown.
    fn check_files(&mut self, node: usize) {
        let shards = self.nodes[node].process.as_ref().expect("checked by the caller").shards();
        self.nodes[node].backlogs = Backlogs::of(shards.map(Shard::logs));

        let disk = self.nodes[node].disk.as_ref().expect("a process has a disk");
        // Closes left over from reads are harmless.
        let changing: Vec<StepKind> =
            disk.kinds_in_flight().into_iter().filter(|kind| *kind != StepKind::Close).collect();
        if !changing.is_empty() {
            self.history.fail(format!("disk operations in flight after shutdown: {changing:?}"));
        }

        // A shutdown does not wait for a repair (seed 740 of a cluster).
        if self.plan.disk != DiskPlan::SilentCorruption && !self.has_injected_corruption(node) {
            let disk = self.nodes[node].backlogs.complete_files(disk);
            indexes::check(&disk);
            let may_truncate = self.plan.is_cluster() || self.plan.scenario == Some(Scenario::FailBack);
            let is_compacted = |path: &str| path.contains("keyed-") || path.contains("/__");
            snapshots::check_with(
                &disk,
                &self.nodes[node].backlogs,
                is_compacted,
                may_truncate,
                self.plan.limits_producers(),
            );
        }
    }

    /// Restarts the broker cleanly, which runs the file and recovery checks.
    pub(super) fn stop_and_check(&mut self) {
        self.request_stop(0);
        let incarnations = self.nodes[0].incarnations;
        let until = self.now_us + 60_000_000;
        let has_restarted = self.run_until(until, |world| world.nodes[0].incarnations > incarnations);
        if !has_restarted && self.history.violation().is_none() {
            self.history.fail("clean restart did not complete within 60 s".to_owned());
        }
    }

    /// Enables the plan's random disk faults.
    pub(super) fn enable_disk_faults(&mut self) {
        self.history.allows_data_loss = self.plan.disk == DiskPlan::SilentCorruption;
        self.history.is_zero_copy = self.nodes[0].config.segment_reads == SegmentReads::Splice;
        for disk in self.nodes.iter_mut().filter_map(|node| node.disk.as_mut()) {
            self.plan.fault_rates.iter().for_each(|rate| disk.add_fault_rate(rate.clone()));
        }
    }

    /// Returns true while random disk faults are enabled.
    pub(super) fn has_disk_faults(&self) -> bool {
        self.plan.disk != DiskPlan::Healthy && !self.history.is_healed
    }

    /// Ends an expired disk-full fault.
    pub(super) fn restore_disk_space(&mut self, node: usize) {
        if self.now_us >= self.nodes[node].full_until
            && let Some(disk) = &mut self.nodes[node].disk
        {
            disk.set_capacity(CAPACITY);
        }
    }

    /// Stops all fault injection.
    pub(super) fn heal(&mut self) {
        trace::record(self.now_us, || "faults end".to_owned());
        self.history.is_healed = true;
        self.network_delay = (0, 0);
        for node in 0..self.nodes.len() {
            let machine = &mut self.nodes[node];
            machine.recovery_power_cuts = 0;
            machine.full_until = machine.full_until.min(self.now_us);
            machine.crash_trigger = None;
            if let Some(disk) = &mut machine.disk {
                disk.heal();
                if self.plan.nodes[node].disk_rates.is_empty() {
                    disk.set_rate_limits(&[]);
                }
                for (label, times) in disk.counts() {
                    self.report.count(&format!("disk: {label}"), *times);
                }
            }
            self.restore_disk_space(node);
        }
    }
}

/// Returns true if `step` opens a file whose path contains `path`.
pub(super) fn opens(step: &Step, path: &str) -> bool {
    matches!(step, Step::Open { path: opened, .. } if opened.contains(path))
}
