//! Checks that the default placement policy follows the load.

use corelog_shard::recovery::RecoveryEvent;

use super::super::trace;
use super::World;

const BEGAN: &str = "placement: began";
const ENDED: &str = "placement: ended";

impl World {
    /// Counts a change between the journal and placement. The end of a process is none.
    pub(super) fn observe_placement(&mut self, node: usize, core: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let core = &mut process.cores[core];
        let is_placing = core.machine.as_shard().is_some_and(|shard| shard.logs().is_placing());
        if is_placing == core.is_placing {
            return;
        }

        core.is_placing = is_placing;
        let label = if is_placing { BEGAN } else { ENDED };
        trace::record(self.now_us, || label.to_owned());
        self.report.increment(label);
    }

    /// Requires placement in each of the three phases of heavy load, and its end under light load.
    pub(super) fn check_auto_placement(&mut self) {
        let count = |label: &str| self.report.counters.get(label).copied().unwrap_or(0);
        let began = count(BEGAN);
        let ended = count(ENDED);
        let recovered = count(&format!("recovery: {}", RecoveryEvent::PlacedRecords));
        if began < 3 || ended == 0 || recovered == 0 {
            self.history.fail(format!(
                "placement began {began} times and ended {ended} times, and {recovered} recoveries found placed records"
            ));
        }
    }
}
