//! Benchmark errors.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use corelog_client::transactional_producer::TransactionError;
use corelog_client::wire::error_code::ErrorCode;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Result of a benchmark operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reason a benchmark could not start, complete or be reported. The message includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The stop flag was set.
    #[error("interrupted")]
    Interrupted,
    /// An option is invalid, or conflicts with another option or the environment.
    #[error("{0}")]
    Options(String),
    /// Socket I/O failed.
    #[error("{address}: {source}")]
    Connection {
        /// Remote address.
        address: SocketAddr,
        /// Socket error.
        source: io::Error,
    },
    /// A message is malformed or unexpected.
    #[error("protocol error: {0}")]
    Protocol(String),
    /// The broker responded with an error code.
    #[error("{request} failed: {code}")]
    Rejected {
        /// API name and target of the request.
        request: String,
        /// Kafka error code.
        code: ErrorCode,
    },
    /// Any other failure reported by the broker.
    #[error("{0}")]
    Broker(String),
    /// An operation exceeded its time limit.
    #[error("{0}")]
    Timeout(String),
    /// Records were lost, duplicated, reordered or corrupted.
    #[error("{0}")]
    Verification(String),
    /// A run ended early and its partial result is unusable.
    #[error("{0}")]
    Aborted(String),
    /// A child process failed.
    #[error("{0}")]
    Process(String),
    /// A benchmark result is invalid.
    #[error("{0}")]
    Results(String),
    /// A system call failed.
    #[error("system call failed: {0}")]
    System(#[from] nix::errno::Errno),
    /// Reading `/proc` failed.
    #[error(transparent)]
    Procfs(#[from] procfs::ProcError),
    /// An error annotated with the operation or path that caused it.
    #[error("{0}: {1}")]
    Context(String, #[source] Cause),
    /// An error from another crate.
    #[error(transparent)]
    Other(Cause),
}

impl From<TransactionError> for Error {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Interrupted => Self::Interrupted,
            error => Self::other(error),
        }
    }
}

impl Error {
    /// Annotates `cause` with the operation that failed.
    pub fn context(context: impl Display, cause: impl Into<Cause>) -> Self {
        Self::Context(context.to_string(), cause.into())
    }

    /// Returns a `map_err` adapter that annotates I/O errors with `path`.
    pub fn at_path(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::context(path.display(), error)
    }

    /// Converts an error in arguments that did not come from this process's command line.
    pub fn usage(error: clap::Error) -> Self {
        Self::Options(error.to_string().trim_start_matches("error: ").trim_end().to_owned())
    }

    pub(crate) fn protocol(reason: impl Display) -> Self {
        Self::Protocol(reason.to_string())
    }

    pub(crate) fn other(cause: impl Into<Cause>) -> Self {
        Self::Other(cause.into())
    }
}
