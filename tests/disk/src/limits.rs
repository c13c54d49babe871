//! Limits for a broker that runs on fuzzed input.

use bytes::Bytes;
use corelog_base::io::Step;

use crate::FaultDisk;
use crate::steps::check_name;

/// File too large.
pub(crate) const EFBIG: i32 = 27;

/// Bounds on the work and the memory that the disk's user can cause.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number of steps that indicates an endless loop. Reaching it panics.
    pub steps: u64,
    /// Steps that would make a file longer fail with `EFBIG`. The capacity does not bound sparse files.
    pub file_bytes: u64,
}

impl FaultDisk {
    /// Enforces `limits`. In addition, a path outside the data directory now panics instead of failing with `EINVAL`.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = Some(limits);
    }

    pub(crate) fn check_limits(&self, step: &Step) -> Result<(), i32> {
        let Some(limits) = self.limits else { return Ok(()) };
        assert!(self.boundaries < limits.steps, "too many disk operations: {step:?}");

        let mut file_end = 0;
        match step {
            Step::Open { path, .. }
            | Step::CreateDir { path, .. }
            | Step::RemoveFile { path }
            | Step::RemoveDir { path } => assert_contained(path),
            Step::Rename { from, to } => {
                assert_contained(from);
                assert_contained(to);
            }
            Step::Write { offset, data, .. } => {
                let len: usize = data.iter().map(Bytes::len).sum();
                file_end = offset.saturating_add(len as u64);
            }
            Step::Allocate { len, .. } | Step::SetLen { len, .. } => file_end = *len,
            Step::Close { .. }
            | Step::Share { .. }
            | Step::Read { .. }
            | Step::Sync { .. }
            | Step::SyncAll { .. }
            | Step::SyncDir { .. } => {}
        }
        if file_end > limits.file_bytes { Err(EFBIG) } else { Ok(()) }
    }
}

fn assert_contained(path: &str) {
    assert!(check_name(path).is_ok(), "{path:?} is outside the data directory");
}
