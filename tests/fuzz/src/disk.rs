//! The simulated disk, set up for fuzzing.

use corelog_tests::sim::disk::{FaultDisk, Limits};

/// The unit of direct I/O.
pub(crate) const BLOCK: usize = 4096;

const CAPACITY_BYTES: u64 = 4 << 20;

/// Creates a small disk with the given paths and contents.
///
/// It panics if a path escapes the data directory, or if the number of operations indicates an endless loop.
pub(crate) fn with_files(files: &[(String, Vec<u8>)]) -> FaultDisk {
    let mut disk = FaultDisk::new(BLOCK, 0);
    for (path, content) in files {
        disk.replace(path, content);
    }
    disk.set_capacity(CAPACITY_BYTES);
    disk.set_limits(Limits { steps: 100_000, file_bytes: CAPACITY_BYTES });
    disk
}
