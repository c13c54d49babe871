//! Recognizes the empty directory that replaces a failed log directory.
//!
//! An unmounted disk looks empty too, and filling its mount point would fill the file system above. So the data directory
//! records the mount point of each other log directory.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_storage::paths;

use super::log_dirs::probe;

/// Returns the file that records the mount point of a log directory.
fn record_path(config: &BrokerConfig, number: u8) -> PathBuf {
    Path::new(&config.log_dirs.data_dir).join(format!("{}.mount", paths::log_dir(number)))
}

/// Returns the root of the file system that has `dir`, or that would have it once it is created.
fn mount_point(dir: &Path) -> io::Result<PathBuf> {
    let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(dir).canonicalize()?;
    let device = existing.metadata()?.dev();
    let on_device = existing.ancestors().take_while(|path| path.metadata().is_ok_and(|it| it.dev() == device));
    Ok(on_device.last().unwrap_or(&existing).to_owned())
}

/// Records the mount points of the log directories in use. Without a record, a replacement needs `--accept-loss`.
pub(super) fn record_mount_points(config: &BrokerConfig, offline: LogDirSet) {
    for (dir, number) in
        config.log_dirs.paths().zip(0..=u8::MAX).skip(1).filter(|(_, number)| !offline.contains(*number))
    {
        let path = record_path(config, number);
        let recorded = mount_point(Path::new(dir)).and_then(|mount_point| {
            let line = format!("{}\n", mount_point.display());
            if fs::read_to_string(&path).is_ok_and(|old| old == line) { Ok(()) } else { fs::write(&path, line) }
        });
        if let Err(error) = recorded {
            tracing::warn!("cannot record the mount point of log directory {dir}: {error}");
        }
    }
}

/// Returns whether the log directory with this number is empty and writable, and not an unmounted disk.
pub(super) fn is_replacement(config: &BrokerConfig, number: u8) -> bool {
    let Some(dir) = config.log_dirs.paths().nth(number.into()).map(Path::new) else { return false };
    let Ok(record) = fs::read_to_string(record_path(config, number)) else { return false };
    let (Some(before), Ok(now)) = (record.strip_suffix('\n').map(Path::new), mount_point(dir)) else { return false };
    if before != now && before.starts_with(&now) {
        return false;
    }

    // A new file system does not have the directory yet, unless that is its root.
    let Ok(mut entries) = fs::create_dir_all(dir).and_then(|()| fs::read_dir(dir)) else { return false };
    entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")) && probe(dir).is_ok()
}

/// Returns the log directories that are replacements, if their old ones are not needed.
pub(super) fn find_all(config: &BrokerConfig) -> LogDirSet {
    (1..config.log_dirs.count()).filter(|number| is_replacement(config, *number)).collect()
}
