//! The ways in which a task fails, and their exit statuses.

use std::process::ExitCode;
use std::{fmt, io};

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(crate) enum Error {
    /// The arguments are invalid. Holds the usage text.
    Usage(&'static str),
    /// A failure that has already been printed, for example by Cargo. Holds the exit status, which is never zero.
    Status(u8),
    Message(String),
}

impl Error {
    /// Prints the error, and returns the exit status of the task.
    pub(crate) fn report(&self) -> ExitCode {
        match self {
            Self::Usage(usage) => {
                eprintln!("{usage}");
                ExitCode::from(2)
            }
            Self::Status(status) => ExitCode::from(*status),
            Self::Message(message) => {
                eprintln!("{message}");
                ExitCode::FAILURE
            }
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(usage) => formatter.write_str(usage),
            Self::Status(status) => write!(formatter, "exit status {status}"),
            Self::Message(message) => formatter.write_str(message),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Message(error.to_string())
    }
}

impl From<nix::Error> for Error {
    fn from(error: nix::Error) -> Self {
        Self::Message(error.to_string())
    }
}

/// Turns a non-zero exit status into an error.
pub(crate) fn require_success(status: u8) -> Result<()> {
    if status == 0 { Ok(()) } else { Err(Error::Status(status)) }
}

/// Parses a command-line argument as a positive number.
pub(crate) fn parse_count(argument: Option<&String>, usage: &'static str) -> Result<u64> {
    match argument.and_then(|text| text.parse().ok()) {
        None | Some(0) => Err(Error::Usage(usage)),
        Some(count) => Ok(count),
    }
}
