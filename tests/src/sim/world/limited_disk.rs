//! Checks of the I/O scheduler: producers are not delayed, and no background work starves.

use std::time::Duration;

use super::super::process::Process;
use super::super::trace;
use super::World;

/// The scheduler finds a limit by exceeding it in two probes. The first ends within 14 s, and the second waits for up to 10 s of
/// pending work. The next comes minutes later, so a short run would overweight them.
const WARM_UP: Duration = Duration::from_secs(24);
const PRODUCE_P99_MAX: Duration = Duration::from_millis(10);
/// More than the scrubber can read with its guaranteed share.
const SCRUBBED_BYTES_MIN: u64 = 100 << 20;
/// The producers write about three times as much.
const BACKLOG_BYTES_MAX: u64 = 16 << 20;

/// The time in which producers fill the queues before a saturated disk.
const QUEUEING: Duration = Duration::from_secs(2);
const SATURATED_PERCENT_MIN: u64 = 90;

impl World {
    /// Runs the producers, and requires that their batches get nearly all of the disk's throughput.
    pub(super) fn run_on_saturated_disk(&mut self) {
        self.run_until(self.now_us + QUEUEING.as_micros() as u64, |_| false);
        let before = self.appended_bytes();
        let length_us = self.plan.length.saturating_sub(QUEUEING).as_micros() as u64;
        self.run_until(self.now_us + length_us, |_| false);

        let rate = (self.appended_bytes() - before) * 1_000_000 / length_us.max(1);
        let percent = 100 * rate / self.plan.nodes[0].disk_rates[0].bytes_per_second;
        self.report.count("saturated disk: percent for producers", percent);
        if percent < SATURATED_PERCENT_MIN {
            self.history.fail(format!("producers got {percent}% of the disk; the bound is {SATURATED_PERCENT_MIN}%"));
        }
    }

    fn appended_bytes(&self) -> u64 {
        let shards = self.nodes[0].process.iter().flat_map(Process::shards);
        shards.flat_map(|shard| shard.logs().iter()).map(|log| log.counts().bytes_in).sum()
    }

    /// Runs until the scheduler has measured the disk.
    pub(super) fn warm_up_io_scheduling(&mut self) {
        self.run_until(self.now_us + WARM_UP.as_micros() as u64, |_| false);
        self.latencies.as_mut().expect("the plan bounds latency").reset_percentiles();
    }

    /// Runs before the producers stop, because an idle disk is not scheduled. Starved write-back shows as latency or as a backlog.
    pub(super) fn check_io_scheduling(&mut self) {
        let mut scrubbed = 0;
        let mut fetched = 0;
        let mut compactions = 0;
        let mut backlog = 0;
        for shard in self.nodes.iter().filter_map(|node| node.process.as_ref()).flat_map(Process::shards) {
            let stats = shard.logs().stats();
            scrubbed += stats.scrub.bytes;
            fetched += stats.counts.segment_bytes + stats.backlog_read_bytes;
            backlog += stats.backlog_bytes;
            compactions += shard.logs().cleaner_stats().cleanings;
        }

        let latencies = self.latencies.as_mut().expect("the plan bounds latency");
        let p90 = latencies.produce_percentile(90);
        let p99 = latencies.produce_percentile(99);
        let progress = format!(
            "{scrubbed} bytes scrubbed, {fetched} bytes fetched, {compactions} compactions, backlog of {backlog} bytes"
        );
        trace::record(self.now_us, || format!("Produce p90 {p90:?}, p99 {p99:?}, {progress}"));

        if p99 > PRODUCE_P99_MAX {
            self.history.fail(format!("the p99 of Produce is {p99:?}; the bound is {PRODUCE_P99_MAX:?}"));
        } else if scrubbed < SCRUBBED_BYTES_MIN || fetched == 0 || compactions == 0 || backlog > BACKLOG_BYTES_MAX {
            self.history.fail(format!("background work starved: {progress}"));
        }
    }
}
