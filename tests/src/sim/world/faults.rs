//! Injection and removal of the plan's faults.

use std::time::Duration;

use corelog_shard::config::SegmentReads;
use corelog_shard::io::Step;
use corelog_shard::shard::Event;

use super::super::disk::StepKind;
use super::super::history::End;
use super::super::plan::{DiskPlan, Fault, Moment};
use super::super::process::Process;
use super::super::{indexes, snapshots};
use super::{Occurrence, World};

/// Maximum delay between opening a trigger file and the crash.
const FUSE_US_MAX: usize = 3_000;

/// Disk capacity in bytes outside disk-full faults.
const CAPACITY: u64 = 2 << 40;

impl World {
    /// Injects the plan's fault at `index`.
    pub(super) fn fault(&mut self, index: usize) {
        let fault = self.plan.faults[index].2.clone();
        if self.nodes[0].is_stopping || self.nodes[0].process.as_ref().is_none_or(Process::has_stopped) {
            return; // Faults apply only to a running broker.
        }
        if let Fault::Restart { moment, .. } = fault {
            return self.end_at(moment, index);
        }
        self.report.saw(fault.words());
        let until = |duration: Duration| self.now_us + duration.as_micros() as u64;
        match fault {
            Fault::Restart { .. } => unreachable!("handled above"),
            Fault::Reset(percent) => self.break_links(percent, false),
            Fault::Cut(percent) => self.break_links(percent, true),
            Fault::SlowNetwork(by, duration) => self.slow = (until(duration), by.as_micros() as u64),
            Fault::StallCore(core, duration) => {
                let until = until(duration);
                let process = self.nodes[0].process.as_mut().expect("checked above");
                let core = core as usize % process.cores.len();
                process.cores[core].stands_still_until = until;
                process.cores[core].next_turn.silence();
                self.wake(0, core, until);
            }
            Fault::StallDisk(duration) => {
                let until = until(duration);
                self.nodes[0].disk.as_mut().expect("a process has a disk").stall("", until);
            }
            Fault::Full(duration) => {
                let until = until(duration);
                let disk = self.nodes[0].disk.as_mut().expect("a process has a disk");
                disk.set_capacity(disk.total_bytes() - disk.free_bytes());
                self.nodes[0].full_until = until;
                self.plan_at(until, Occurrence::Room { node: 0 });
            }
            Fault::Clock(ms) => self.wall_off_ms = ms,
            Fault::ClientDies(number) => {
                if let Some(client) = self.place_of(number) {
                    self.client_dies(client);
                }
            }
            Fault::Deaf(number, duration) => {
                let until = until(duration);
                if let Some(client) = self.place_of(number) {
                    self.actors[client].deaf_until = until;
                }
            }
        }
    }

    /// Arms the trigger of a restart fault.
    fn end_at(&mut self, moment: Moment, index: usize) {
        match moment {
            Moment::Now => self.restart(index),
            Moment::Writing(path) => self.nodes[0].fuse = Some((path, index)),
            Moment::StandingStill(duration) => {
                let (us, life) = (duration.as_micros() as u64, self.nodes[0].lives);
                self.nodes[0].disk.as_mut().expect("a process has a disk").stall("", self.now_us + us);
                self.plan_in(us.saturating_sub(1), Occurrence::End { life, index });
            }
        }
    }

    /// Executes the restart fault at `index`.
    fn restart(&mut self, index: usize) {
        let Fault::Restart { end, shards, away, cuts, .. } = self.plan.faults[index].2 else {
            unreachable!("not a restart fault")
        };
        self.report.saw(self.plan.faults[index].2.words());
        (self.nodes[0].shards, self.nodes[0].cuts) = (shards, cuts);
        self.nodes[0].away_us = away.as_micros() as u64;
        match end {
            End::Stopped => self.ask_to_stop(0),
            End::Killed | End::PowerCut => self.end(0, end),
        }
    }

    /// Schedules the armed crash if `steps` open its trigger file.
    pub(super) fn light_fuse(&mut self, steps: &[Step]) {
        let Some((path, index)) = self.nodes[0].fuse else { return };
        if steps.iter().any(|step| opens(step, path)) {
            self.nodes[0].fuse = None;
            let life = self.nodes[0].lives;
            let us = self.random.below(FUSE_US_MAX) as u64;
            self.plan_in(us, Occurrence::End { life, index });
        }
    }

    /// Executes a delayed restart fault if its target process is still running.
    pub(super) fn fuse_has_burnt(&mut self, life: u32, index: usize) {
        if !self.nodes[0].is_stopping && self.process(0, life).is_some_and(|process| !process.has_stopped()) {
            self.restart(index);
        }
    }

    /// Requests a clean shutdown of all shards.
    pub(super) fn ask_to_stop(&mut self, node: usize) {
        self.nodes[node].is_stopping = true;
        let cores = self.nodes[node].process.as_ref().map_or(0, |process| process.cores.len());
        for core in 0..cores {
            self.tell(node, core, Event::Stop);
        }
    }

    /// Terminates the node's process and schedules its restart.
    pub(super) fn end(&mut self, node: usize, end: End) {
        // Recovery must preserve the state that was visible at the last moment.
        self.look_around(node);
        let seed = self.random.next_u64();
        let place = &mut self.nodes[node];
        assert!(place.process.take().is_some(), "process is not running");
        (place.is_stopping, place.fuse) = (false, None);
        place.ended = end;
        let disk = place.disk.take().expect("a process has a disk");
        place.disk = Some(match end {
            End::PowerCut => disk.restart(seed),
            End::Killed | End::Stopped => disk.kill(seed),
        });
        let away_us = place.away_us;
        for link in self.links_to(node) {
            self.hang_up(link);
        }
        self.plan_in(away_us, Occurrence::Start { node });
    }

    /// Completes a clean shutdown once all shards have stopped.
    pub(super) fn has_stopped(&mut self, node: usize, life: u32) {
        if self.process(node, life).is_some() {
            self.check_files(node);
            self.end(node, End::Stopped);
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
        if self.plan.disk != DiskPlan::Lying {
            indexes::check(disk);
            snapshots::check(disk, |path| path.contains("/keyed-"));
        }
    }

    /// Restarts the broker cleanly, which runs the file and recovery checks.
    pub(super) fn stop_and_check(&mut self) {
        self.ask_to_stop(0);
        let lives = self.nodes[0].lives;
        let until = self.now_us + 60_000_000;
        let is_back = self.run_until(until, |world| world.nodes[0].lives > lives);
        if !is_back && self.history.violation().is_none() {
            self.history.fail("clean restart did not complete within 60 s".to_owned());
        }
    }

    /// Enables the plan's random disk faults.
    pub(super) fn make_trouble(&mut self) {
        self.history.may_lose = self.plan.disk == DiskPlan::Lying;
        self.history.sends_unseen = self.plan.config.segment_reads == SegmentReads::Splice;
        if let Some(disk) = &mut self.nodes[0].disk {
            self.plan.hazards.iter().for_each(|hazard| disk.expose(hazard.clone()));
        }
    }

    /// Returns true while random disk faults are enabled.
    pub(super) fn is_in_trouble(&self) -> bool {
        self.plan.disk != DiskPlan::Sound && !self.is_healed
    }

    /// Ends an expired disk-full fault.
    pub(super) fn make_room(&mut self, node: usize) {
        if self.now_us >= self.nodes[node].full_until
            && let Some(disk) = &mut self.nodes[node].disk
        {
            disk.set_capacity(CAPACITY);
        }
    }

    /// Stops all fault injection.
    pub(super) fn heal(&mut self) {
        self.is_healed = true;
        self.slow = (0, 0);
        self.nodes[0].cuts = 0;
        (self.nodes[0].full_until, self.nodes[0].fuse) = (self.nodes[0].full_until.min(self.now_us), None);
        if let Some(disk) = &mut self.nodes[0].disk {
            disk.heal();
            for (what, times) in disk.counts() {
                self.report.count(&format!("disk: {what}"), *times);
            }
        }
        self.make_room(0);
    }
}

/// Returns true if `step` opens a file whose path contains `path`.
pub(super) fn opens(step: &Step, path: &str) -> bool {
    matches!(step, Step::Open { path: opened, .. } if opened.contains(path))
}
