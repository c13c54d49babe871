//! Exit statuses and the top-level error type.

/// General failure, such as a port in use or a missing file.
pub(crate) const FAILED: u8 = 1;
/// Invalid arguments, as in clap.
pub(crate) const USAGE: u8 = 2;
/// `bench compare` could neither show nor rule out a regression.
pub(crate) const INCONCLUSIVE: u8 = 3;
/// Corruption found by `dump` or during recovery.
pub(crate) const CORRUPT: u8 = 65;

/// Help text for the exit statuses of local commands.
pub(crate) const HELP: &str = "\
Exit statuses:
  0  success; for start: clean shutdown
  1  failure
  2  invalid usage
  65 corrupt data; start does not discard acknowledged records without --accept-loss
  70 storage failure at runtime (journal I/O error or failed sync);
     acknowledged records are recovered on the next start";

/// Help text for the exit statuses of client commands.
pub(crate) const CLIENT_HELP: &str = "\
Exit statuses:
  0  success
  1  failure
  2  invalid usage
  130 aborted by a second Ctrl-C";

/// A failed command: its exit status and user-facing message.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) status: u8,
    /// Empty if the error has already been printed.
    pub(crate) message: String,
}

impl Failure {
    /// Creates a failure with status [`FAILED`].
    pub(crate) fn new(message: impl ToString) -> Self {
        Self::with_status(FAILED, message)
    }

    pub(crate) fn with_status(status: u8, message: impl ToString) -> Self {
        Self { status, message: message.to_string() }
    }

    /// Creates a failure with status [`USAGE`].
    pub(crate) fn usage(message: impl ToString) -> Self {
        Self::with_status(USAGE, message)
    }
}

/// Fails with a line for each message, if there are any.
pub(crate) fn fail_if_any(messages: &[String]) -> Result<(), Failure> {
    // The first line gets its prefix when the failure is printed.
    if messages.is_empty() { Ok(()) } else { Err(Failure::new(messages.join("\ncorelog: "))) }
}
