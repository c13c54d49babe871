//! Removal of files and directories.

pub(super) mod dirs;
pub(super) mod files;
