//! Writes the log lines of the state machines, with a rate limit for level info.

use corelog_base::io::LogLevel;
use corelog_base::types::ShardTopology;

/// The target that the logger `corelog.shard` controls.
const TARGET: &str = "corelog_engine::reactor";
/// Info lines per [`WINDOW_US`] for all shards of a node together, and again for its control plane.
const INFO_LINES_MAX: u32 = 200;
/// The least portion of one shard.
const SHARD_INFO_LINES_MIN: u32 = 10;
const WINDOW_US: u64 = 10_000_000;

/// Writes one line.
pub(crate) fn log(level: LogLevel, message: &str) {
    match level {
        LogLevel::Error => tracing::error!(target: TARGET, "{message}"),
        LogLevel::Warn => tracing::warn!(target: TARGET, "{message}"),
        LogLevel::Info => tracing::info!(target: TARGET, "{message}"),
        LogLevel::Audit => tracing::info!(target: "audit", "{message}"),
        LogLevel::Debug => tracing::debug!(target: TARGET, "{message}"),
    }
}

/// Lowers a reactor's excess info lines to level debug. A fail-over can cause one for every partition or group.
pub(crate) struct LimitedLog {
    lines_max: u32,
    lines: u32,
    window_end_us: u64,
}

impl LimitedLog {
    pub(crate) fn new(topology: ShardTopology) -> Self {
        let reactors = if topology.shard_id == topology.control_id() { 1 } else { topology.shard_count };
        Self { lines_max: (INFO_LINES_MAX / reactors).max(SHARD_INFO_LINES_MIN), lines: 0, window_end_us: 0 }
    }

    pub(crate) fn write(&mut self, now_us: u64, level: LogLevel, message: &str) {
        self.limit(now_us, level, message, log);
    }

    fn limit(&mut self, now_us: u64, level: LogLevel, message: &str, mut log: impl FnMut(LogLevel, &str)) {
        if level != LogLevel::Info {
            return log(level, message);
        }
        if now_us >= self.window_end_us {
            self.window_end_us = now_us + WINDOW_US;
            self.lines = 0;
        }
        if self.lines == self.lines_max {
            log(level, "too many lines: this shard logs further ones at level debug for up to 10 s");
        }
        log(if self.lines < self.lines_max { level } else { LogLevel::Debug }, message);
        self.lines = self.lines.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_info_lines_are_limited() {
        let mut limited = LimitedLog::new(ShardTopology { shard_count: 4, ..ShardTopology::SINGLE });
        let mut written = |now_us, level| {
            let mut count = 0;
            (0..10_000).for_each(|_| limited.limit(now_us, level, "", |it, _| count += usize::from(it == level)));
            count
        };
        assert_eq!(written(1, LogLevel::Info), 50 + 1, "this shard's portion and the notice");
        assert_eq!(written(WINDOW_US, LogLevel::Info), 0);
        assert_eq!([LogLevel::Warn, LogLevel::Audit].map(|level| written(WINDOW_US, level)), [10_000; 2]);
        assert_eq!(written(WINDOW_US + 1, LogLevel::Info), 50 + 1);
    }
}
