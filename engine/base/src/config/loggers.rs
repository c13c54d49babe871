//! The broker's loggers, whose levels clients can change at run time (KIP-412).
//!
//! The levels belong to the process, so all shards and the log filter share them. As in Kafka, changes are not persisted.

use core::sync::atomic::{AtomicU8, Ordering};

/// The levels, from the least to the most verbose. Nothing is logged at `FATAL`.
pub const LOG_LEVELS: [&str; 6] = ["FATAL", "ERROR", "WARN", "INFO", "DEBUG", "TRACE"];

/// The name of each logger, and the prefix of its `tracing` targets. The first is the root logger.
pub const LOGGERS: [(&str, &str); 6] = [
    ("root", "corelog"),
    ("corelog.admin", "corelog_engine::admin"),
    ("corelog.audit", "audit"),
    ("corelog.network", "corelog_engine::net"),
    ("corelog.peer", "corelog_engine::peer"),
    ("corelog.shard", "corelog_engine::reactor"),
];

const UNSET: u8 = u8::MAX;
/// The level of audit lines: `INFO`.
const AUDIT_LEVEL: u8 = 3;

/// The levels of [`LOGGERS`], as indexes into [`LOG_LEVELS`].
#[derive(Debug)]
pub struct Loggers {
    at_startup: [u8; LOGGERS.len()],
    changed: [AtomicU8; LOGGERS.len()],
}

impl Default for Loggers {
    fn default() -> Self {
        Self::new(|_| 2)
    }
}

impl Loggers {
    /// Creates the loggers with the level that `level_of` returns for each target prefix.
    pub fn new(level_of: impl Fn(&str) -> u8) -> Self {
        Self { at_startup: LOGGERS.map(|(_, target)| level_of(target)), changed: LOGGERS.map(|_| AtomicU8::new(UNSET)) }
    }

    /// Returns the level that a client has set for a `tracing` target. Libraries never have one, because their debug
    /// output could contain secrets.
    pub fn changed_level(&self, target: &str) -> Option<u8> {
        self.changed(LOGGERS.iter().rposition(|(_, prefix)| target.starts_with(prefix))?)
    }

    /// A logger follows the root logger unless it has its own level or is the audit log.
    fn changed(&self, logger: usize) -> Option<u8> {
        let own = |logger: usize| Some(self.changed[logger].load(Ordering::Relaxed)).filter(|level| *level != UNSET);
        if let Some(level) = own(logger) {
            return Some(level);
        }

        let inherits = self.at_startup[logger] == self.at_startup[0] && LOGGERS[logger].1.starts_with(LOGGERS[0].1);
        if inherits { own(0) } else { None }
    }

    /// Returns the name of a logger's effective level.
    pub fn level(&self, logger: usize) -> &'static str {
        LOG_LEVELS[usize::from(self.changed(logger).unwrap_or(self.at_startup[logger]))]
    }

    /// Whether [`Self::set`] with these arguments would leave the audit log disabled.
    pub fn silences_audit(&self, logger: usize, level: Option<u8>) -> bool {
        LOGGERS[logger].1 == "audit" && level.unwrap_or(self.at_startup[logger]) < AUDIT_LEVEL
    }

    /// Sets a logger's level, or removes the one that was set.
    pub fn set(&self, logger: usize, level: Option<u8>) {
        self.changed[logger].store(level.unwrap_or(UNSET), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loggers_follow_the_root_unless_they_have_a_level() {
        let loggers = Loggers::new(|target| if target.ends_with("peer") { 3 } else { 2 });
        let levels = || {
            ["corelog::start", "corelog_engine::net::listener", "corelog_engine::peer", "rustls"]
                .map(|target| loggers.changed_level(target))
        };
        assert_eq!(levels(), [None; 4]);
        loggers.set(0, Some(5));
        assert_eq!((levels(), loggers.changed_level("audit")), ([Some(5), Some(5), None, None], None));
        let network = LOGGERS.iter().position(|(name, _)| *name == "corelog.network").unwrap();
        loggers.set(network, Some(1));
        assert_eq!((levels()[1], loggers.level(network), loggers.level(network + 1)), (Some(1), "ERROR", "INFO"));
        loggers.set(network, None);
        assert_eq!(loggers.level(network), "TRACE");
    }
}
