//! The marker of a data directory that has lost partition data.
//!
//! Recovery writes it before discarding anything. While it exists, each later start registers the broker as having lost data,
//! so that its replicas leave the ISRs and are fetched again. A crash before that registration cannot hide the loss.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, OpenMode, Step};

/// The marker's path, relative to the data directory. The file is empty.
pub const PATH: &str = "needs-repair";

/// Returns whether the marker exists.
pub fn exists(disk: &mut dyn Disk) -> Result<bool, IoError> {
    Ok(disk.list("")?.iter().any(|entry| entry.name == PATH))
}

/// Creates the marker durably.
pub fn write(disk: &mut dyn Disk, ids: &mut Ids) -> Result<(), IoError> {
    let file = ids.file();
    let open = Step::Open { file, path: PATH.into(), mode: OpenMode::BUFFERED };
    let steps = [open, Step::Sync { file }, Step::Close { file }, Step::SyncDir { path: String::new() }];
    for step in steps {
        disk.run(step)?;
    }
    Ok(())
}

/// Returns the steps that remove the marker. Run them once the registration that reports the loss has been applied.
pub fn removal_steps() -> Vec<Step> {
    vec![Step::RemoveFile { path: PATH.into() }, Step::SyncDir { path: String::new() }]
}
