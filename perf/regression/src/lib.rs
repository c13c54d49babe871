//! Regression checks for the instruction and allocation counts of the broker's hot paths.

pub mod baseline;
pub mod broker;
pub mod cluster;
pub mod counts;

/// Result of reading or writing counts.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Failure to read or write counts.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// I/O on the named file failed.
    #[error("{0}: {1}")]
    Io(String, std::io::Error),
    /// gungraun's output is not valid JSON.
    #[error("invalid gungraun output: {0}")]
    Json(#[from] serde_json::Error),
    /// gungraun's output lacks the named value.
    #[error("gungraun output has no {0}")]
    Missing(String),
    /// The described change was to be accepted without a reason.
    #[error("{0}; give its reason as PATH=REASON")]
    NoReason(String),
    /// The baseline file is malformed.
    #[error("line {line} of the baseline: expected a path, three counts, `#` and a reason")]
    InvalidBaseline {
        /// One-based line number.
        line: usize,
    },
}
