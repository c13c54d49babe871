//! An entry of the table of open files.

use std::os::fd::OwnedFd;

/// An open file of the data directory.
pub(crate) struct OpenFile {
    pub(crate) descriptor: OwnedFd,
    pub(crate) path: String,
    /// Whether the file was opened for direct I/O.
    pub(crate) direct: bool,
}
