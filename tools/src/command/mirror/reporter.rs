//! Progress reports of a migration.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Offsets;
use super::copy::Totals;
use crate::output::{Progress, count, notice};
use crate::size;

/// The time between progress lines if stderr is not a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The time between measurements of the rate on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);

/// Shows progress on stderr: one updated line on a terminal, and otherwise a line from time to time.
pub(super) struct Reporter {
    progress: Progress,
    started: Instant,
    has_caught_up: bool,
    /// The time and byte count at which the rate was last measured.
    sampled_at: Instant,
    sampled_bytes: u64,
    bytes_per_second: u64,
    /// The announcements of the last interval.
    announced: BTreeMap<String, Instant>,
}

impl Reporter {
    pub(super) fn new() -> Self {
        let started = Instant::now();
        Self {
            progress: Progress::new(true),
            started,
            has_caught_up: false,
            sampled_at: started,
            sampled_bytes: 0,
            bytes_per_second: 0,
            announced: BTreeMap::new(),
        }
    }

    pub(super) fn show(&mut self, offsets: &Offsets, totals: &Totals) {
        let bytes = totals.bytes.load(Ordering::Relaxed);
        let is_terminal = std::io::stderr().is_terminal();
        let interval = if is_terminal { TERMINAL_INTERVAL } else { REPORT_INTERVAL };
        let elapsed = self.sampled_at.elapsed();
        let is_sampled = elapsed >= interval;
        if is_sampled {
            self.bytes_per_second = ((bytes - self.sampled_bytes) as f64 / elapsed.as_secs_f64()) as u64;
            self.sampled_at = Instant::now();
            self.sampled_bytes = bytes;
        }

        let mut lag = 0;
        let mut lagging = 0;
        for (source, copy) in offsets {
            // Records that the source has deleted will not be copied.
            let missing = source.end - copy.end.max(source.start);
            if missing > 0 {
                lag += missing as u64;
                lagging += 1;
            }
        }

        let copied = size::show(bytes);
        let rate = size::show(self.bytes_per_second);
        let all = offsets.len();
        let line = format!("copied {copied}, {rate}/s; lag {} in {lagging} of {all} partitions", count(lag, "offset"));
        if is_sampled && !is_terminal {
            notice(&line);
        }
        self.progress.show(|_| line);

        if lag == 0 && !self.has_caught_up {
            self.has_caught_up = true;
            self.announce(format!("caught up after {:.2} s", self.started.elapsed().as_secs_f64()));
        }
    }

    /// Prints a message unless it was printed recently.
    pub(super) fn announce(&mut self, message: String) {
        self.announced.retain(|_, at| at.elapsed() < 6 * REPORT_INTERVAL);
        if !self.announced.contains_key(&message) {
            self.progress.suspend(|| notice(&message));
            self.announced.insert(message, Instant::now());
        }
    }

    /// Announces the reason that the cutover is postponed.
    pub(super) fn announce_wait(&mut self, reason: &str) {
        self.announce(format!("cutover is waiting for {reason}"));
    }

    pub(super) fn clear(&mut self) {
        self.progress.clear();
    }
}
