//! The behaviour of ext4 that commit latency depends on.

use std::os::fd::{AsRawFd, OwnedFd};

use corelog_base::io::FileSystem;
use nix::errno::Errno;
use nix::libc;
use nix::sys::statfs::{EXT4_SUPER_MAGIC, fstatfs};

/// `EXT4_IOC_PRECACHE_EXTENTS` of `linux/ext4.h`.
const PRECACHE_EXTENTS: libc::Ioctl = libc::_IO(b'f' as u32, 18);

pub(super) fn is_ext4(file: &OwnedFd) -> bool {
    fstatfs(file).is_ok_and(|system| system.filesystem_type() == EXT4_SUPER_MAGIC)
}

/// An overwrite needs only a cache flush. A first write commits the file system's journal, which submits each block by itself:
/// a descriptor, the inode and a commit record. The inode and the extent tree of a segment are journaled, and then written in place.
pub(super) fn with_costs(system: FileSystem) -> FileSystem {
    FileSystem { overwrite_operations: 2, first_write_operations: 4, metadata_operations: 3, ..system }
}

/// Reads a file's extent tree into the page cache, and blocks until it is there.
///
/// Otherwise a write reads the tree while it holds the file system's transaction open. Writes to all other files then wait for
/// that read, which queues behind those of lagging consumers.
pub(super) fn precache_extents(file: &OwnedFd) -> Result<(), Errno> {
    // SAFETY: The request takes no argument.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), PRECACHE_EXTENTS) }).map(drop)
}
