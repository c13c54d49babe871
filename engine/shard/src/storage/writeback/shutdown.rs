//! The end: a last pass of the write-back, then segment files as other programs expect them, then the journal is closed.
//!
//! Invariant: each part begins when the one before it is over, and nothing follows the closing commit.

use crate::io::Action;
use crate::types::Now;
use crate::storage::log::index_files;
use crate::storage::paths;
use crate::storage::store::Logs;
use crate::storage::writeback::steps::settle_steps;
use crate::storage::writeback::{Job, Pass};
use alloc::vec::Vec;

/// How far the end is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stop {
    Running,
    Draining,
    LastPass,
    Settling,
    Closing,
    Done,
}

impl Logs {
    /// Begins the end: write back, checkpoint, settle the segment files for readers, close the journal.
    pub fn begin_stop(&mut self) {
        if self.write_back.stop == Stop::Running {
            self.write_back.stop = Stop::Draining;
        }
    }

    /// Whether an end was begun.
    pub(in crate::storage) fn is_stopping(&self) -> bool {
        self.write_back.stop != Stop::Running
    }

    /// Whether everything is written back and the journal is closed.
    pub fn is_stopped(&self) -> bool {
        self.write_back.stop == Stop::Done
    }

    pub(super) fn stop_turn(&mut self, now: Now, actions: &mut Vec<Action>) {
        match self.write_back.stop {
            Stop::Running | Stop::Done => {}
            Stop::Draining => {
                self.journal.request_sync(&mut self.ids, actions);
                if self.write_back.pass == Pass::Idle && self.journal.is_idle() {
                    self.begin_pass(actions);
                    self.write_back.stop = Stop::LastPass;
                }
            }
            Stop::LastPass => {
                if self.write_back.pass == Pass::Idle {
                    let unsettled = self.iter().filter(|p| p.log_end > p.log_start || p.may_have_files()).map(|p| p.id);
                    self.write_back.to_settle = unsettled.collect();
                    self.write_back.stop = Stop::Settling;
                }
            }
            Stop::Settling => self.settle(actions),
            Stop::Closing => {
                if self.journal.close(now.monotonic_us, self.metadata_offset, &mut self.ids, actions) {
                    self.write_back.stop = Stop::Done;
                }
            }
        }
    }

    /// At a clean stop: writes the last block of every active segment and cuts the files to length, so that other
    /// programs can read them. The journal keeps the authority over these bytes.
    fn settle(&mut self, actions: &mut Vec<Action>) {
        while self.write_back.may_begin_job() {
            let Some(id) = self.write_back.to_settle.pop_front() else { break };
            let ids = &mut self.ids;
            let Some(p) = self.partitions[id.0 as usize].as_deref_mut() else { continue };
            let folder = paths::folder(&p.topic, p.index);
            if p.busy || self.write_back.folders.contains(&folder) {
                self.write_back.to_settle.push_back(id);
                break;
            }
            p.busy = true;
            self.write_back.partition_jobs += 1;
            let active = p.active();
            if !active.index_loaded {
                let job = Job::LoadIndex { id, segment: active.base_offset };
                let steps = index_files::reads(&folder, active, ids);
                self.write_back.to_settle.push_back(id);
                self.write_back.submit(job, steps, ids, actions);
                continue;
            }
            let steps = settle_steps(p, &folder, self.block, ids);
            self.write_back.submit(Job::Settle { id }, steps, ids, actions);
        }
        let is_written = self.write_back.to_settle.is_empty() && self.write_back.partition_jobs == 0;
        // What is read may lead to more: a cleaning that is given up removes its files.
        let is_read = !self.cleaner.is_at_work() && !self.repair.is_reading() && self.reads.is_idle();
        if is_written && is_read && self.write_back.removals.is_empty() && self.write_back.folders.is_empty() {
            self.write_back.stop = Stop::Closing;
        }
    }
}
