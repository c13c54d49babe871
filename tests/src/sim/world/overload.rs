//! Checks that the backlog of the default write-back policy follows the load.

use corelog_shard::recovery::RecoveryEvent;

use super::super::trace;
use super::{SimEvent, World};

const BEGAN: &str = "backlog: began";
const ENDED: &str = "backlog: ended";

impl World {
    /// Counts a change between an empty backlog and another one. The end of a process is none.
    pub(super) fn observe_backlog(&mut self, node: usize, core: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let core = &mut process.cores[core];
        let has_backlog = core.machine.as_shard().is_some_and(|shard| shard.logs().tail_accounts().backlog_bytes > 0);
        if has_backlog == core.has_backlog {
            return;
        }

        core.has_backlog = has_backlog;
        let label = if has_backlog { BEGAN } else { ENDED };
        trace::record(self.now_us, || label.to_owned());
        self.report.increment(label);
    }

    /// Schedules the armed crash if this shard retains journal files for its backlog.
    pub(super) fn check_backlog_trigger(&mut self, node: usize, core: usize) {
        let machine = &mut self.nodes[node];
        let (Some(index), Some(process)) = (machine.backlog_trigger, &machine.process) else { return };

        let shard = process.cores[core].machine.as_shard();
        if shard.is_some_and(|shard| shard.logs().stats().backlog_files > 0) {
            machine.backlog_trigger = None;
            let incarnation = machine.incarnations;
            self.schedule_in(0, SimEvent::Shutdown { node, incarnation, index });
        }
    }

    /// Requires a backlog under heavy load, also at a crash, and its end under light load.
    pub(super) fn check_overload(&mut self) {
        let count = |label: &str| self.report.counters.get(label).copied().unwrap_or(0);
        let began = count(BEGAN);
        let ended = count(ENDED);
        let recovered = count(&format!("recovery: {}", RecoveryEvent::Backlog));
        if began < 2 || ended == 0 || recovered == 0 {
            self.history.fail(format!(
                "a backlog began {began} times and ended {ended} times, and {recovered} recoveries found one"
            ));
        }
    }
}
