//! Injection and removal of the plan's faults.

use std::time::Duration;

use corelog_shard::config::SegmentReads;
use corelog_shard::io::Step;
use corelog_shard::shard::Event;

use super::super::disk::StepKind;
use super::super::history::ShutdownKind;
use super::super::plan::{DiskPlan, Fault, Trigger};
use super::super::process::Process;
use super::super::{indexes, snapshots};
use super::{SimEvent, World};

/// Maximum delay between opening a trigger file and the crash.
const CRASH_DELAY_US_MAX: usize = 3_000;

/// Disk capacity in bytes outside disk-full faults.
const CAPACITY: u64 = 2 << 40;

impl World {
    /// Injects the plan's fault at `index`.
    pub(super) fn fault(&mut self, index: usize) {
        let fault = self.plan.faults[index].2.clone();
        if self.nodes[0].is_stopping || self.nodes[0].process.as_ref().is_none_or(Process::has_stopped) {
            return; // Faults apply only to a running broker.
        }
        if let Fault::Restart { trigger, .. } = fault {
            return self.schedule_shutdown(trigger, index);
        }
        self.report.increment(fault.label());
        let until = |duration: Duration| self.now_us + duration.as_micros() as u64;
        match fault {
            Fault::Restart { .. } => unreachable!("handled above"),
            Fault::Reset(percent) => self.break_links(percent, false),
            Fault::Blackhole(percent) => self.break_links(percent, true),
            Fault::SlowNetwork(by, duration) => self.network_delay = (until(duration), by.as_micros() as u64),
            Fault::StallCore(core, duration) => {
                let until = until(duration);
                let process = self.nodes[0].process.as_mut().expect("checked above");
                let core = core as usize % process.cores.len();
                process.cores[core].stalled_until = until;
                process.cores[core].poll_timer.cancel();
                self.wake(0, core, until);
            }
            Fault::StallDisk(duration) => {
                let until = until(duration);
                self.nodes[0].disk.as_mut().expect("a process has a disk").stall("", until);
            }
            Fault::DiskFull(duration) => {
                let until = until(duration);
                let disk = self.nodes[0].disk.as_mut().expect("a process has a disk");
                disk.set_capacity(disk.total_bytes() - disk.free_bytes());
                self.nodes[0].full_until = until;
                self.schedule_at(until, SimEvent::SpaceRestored { node: 0 });
            }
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
        }
    }

    /// Arms the trigger of a restart fault.
    fn schedule_shutdown(&mut self, trigger: Trigger, index: usize) {
        match trigger {
            Trigger::Now => self.restart(index),
            Trigger::Writing(path) => self.nodes[0].crash_trigger = Some((path, index)),
            Trigger::AfterDiskStall(duration) => {
                let (us, incarnation) = (duration.as_micros() as u64, self.nodes[0].incarnations);
                self.nodes[0].disk.as_mut().expect("a process has a disk").stall("", self.now_us + us);
                self.schedule_in(us.saturating_sub(1), SimEvent::Shutdown { incarnation, index });
            }
        }
    }

    /// Executes the restart fault at `index`.
    fn restart(&mut self, index: usize) {
        let Fault::Restart { end, shards, downtime, recovery_power_cuts: cuts, .. } = self.plan.faults[index].2 else {
            unreachable!("not a restart fault")
        };
        self.report.increment(self.plan.faults[index].2.label());
        (self.nodes[0].shards, self.nodes[0].recovery_power_cuts) = (shards, cuts);
        self.nodes[0].downtime_us = downtime.as_micros() as u64;
        match end {
            ShutdownKind::Stopped => self.request_stop(0),
            ShutdownKind::Killed | ShutdownKind::PowerCut => self.end(0, end),
        }
    }

    /// Schedules the armed crash if `steps` open its trigger file.
    pub(super) fn check_crash_trigger(&mut self, steps: &[Step]) {
        let Some((path, index)) = self.nodes[0].crash_trigger else { return };
        if steps.iter().any(|step| opens(step, path)) {
            self.nodes[0].crash_trigger = None;
            let incarnation = self.nodes[0].incarnations;
            let us = self.random.below(CRASH_DELAY_US_MAX) as u64;
            self.schedule_in(us, SimEvent::Shutdown { incarnation, index });
        }
    }

    /// Executes a delayed restart fault if its target process is still running.
    pub(super) fn handle_delayed_shutdown(&mut self, incarnation: u32, index: usize) {
        if !self.nodes[0].is_stopping && self.process(0, incarnation).is_some_and(|process| !process.has_stopped()) {
            self.restart(index);
        }
    }

    /// Requests a clean shutdown of all shards.
    pub(super) fn request_stop(&mut self, node: usize) {
        self.nodes[node].is_stopping = true;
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
        (machine.is_stopping, machine.crash_trigger) = (false, None);
        machine.last_shutdown = end;
        let disk = machine.disk.take().expect("a process has a disk");
        machine.disk = Some(match end {
            ShutdownKind::PowerCut => disk.restart(seed),
            ShutdownKind::Killed | ShutdownKind::Stopped => disk.kill(seed),
        });
        let downtime_us = machine.downtime_us;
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
        let disk = self.nodes[node].disk.as_ref().expect("a process has a disk");
        // Closes left over from reads are harmless.
        let changing: Vec<StepKind> =
            disk.kinds_in_flight().into_iter().filter(|kind| *kind != StepKind::Close).collect();
        if !changing.is_empty() {
            self.history.fail(format!("disk operations in flight after shutdown: {changing:?}"));
        }
        if self.plan.disk != DiskPlan::SilentCorruption {
            indexes::check(disk);
            snapshots::check(disk, |path| path.contains("/keyed-"));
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
        self.history.is_zero_copy = self.plan.config.segment_reads == SegmentReads::Splice;
        if let Some(disk) = &mut self.nodes[0].disk {
            self.plan.fault_rates.iter().for_each(|rate| disk.add_fault_rate(rate.clone()));
        }
    }

    /// Returns true while random disk faults are enabled.
    pub(super) fn has_disk_faults(&self) -> bool {
        self.plan.disk != DiskPlan::Healthy && !self.is_healed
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
        self.is_healed = true;
        self.network_delay = (0, 0);
        self.nodes[0].recovery_power_cuts = 0;
        (self.nodes[0].full_until, self.nodes[0].crash_trigger) = (self.nodes[0].full_until.min(self.now_us), None);
        if let Some(disk) = &mut self.nodes[0].disk {
            disk.heal();
            for (label, times) in disk.counts() {
                self.report.count(&format!("disk: {label}"), *times);
            }
        }
        self.restore_disk_space(0);
    }
}

/// Returns true if `step` opens a file whose path contains `path`.
pub(super) fn opens(step: &Step, path: &str) -> bool {
    matches!(step, Step::Open { path: opened, .. } if opened.contains(path))
}
