//! Numbers the configured log directories by their contents, and links the others from the data directory.
//!
//! The order in `log.dirs` does not matter. Recovery verifies each directory and refuses a missing one.

use std::io;
use std::path::Path;

use corelog_base::config::BrokerConfig;
use corelog_storage::log_dirs::{LogDirMarker, MARKER};
use corelog_storage::{paths, superblock};

use super::BrokerError;

/// Puts the log directories of `config` in the order of their numbers, as absolute paths, and updates the links. The
/// directories must be locked.
pub(super) fn arrange(config: &mut BrokerConfig) -> Result<(), BrokerError> {
    // DescribeLogDirs reports the paths to clients.
    let absolute = |dir: &str| std::path::absolute(dir).ok().and_then(|path| path.into_os_string().into_string().ok());
    let dirs: Vec<String> = config.log_dirs().map(|dir| absolute(dir).unwrap_or_else(|| dir.to_owned())).collect();

    let mut slots = vec![None; dirs.len()];
    let mut unnumbered = Vec::new();
    let mut marked = None;
    for dir in dirs {
        let Some(number) = number_of(Path::new(&dir)) else {
            unnumbered.push(dir);
            continue;
        };
        match slots.get_mut(usize::from(number)) {
            Some(Some(other)) => return Err(BrokerError::ConflictingLogDirs(String::clone(other), dir)),
            Some(slot) => *slot = Some(dir.clone()),
            None => return Err(BrokerError::IncompleteLogDirs(dir)),
        }
        marked = Some(dir);
    }

    // Number 0 has the superblock, so a new directory cannot take its place once the others are numbered.
    if let Some(dir) = marked
        && slots[0].is_none()
    {
        return Err(BrokerError::IncompleteLogDirs(dir));
    }

    // New directories take the free numbers in their configured order.
    let mut unnumbered = unnumbered.into_iter();
    config.other_log_dirs = slots.into_iter().filter_map(|slot| slot.or_else(|| unnumbered.next())).collect();
    config.data_dir = config.other_log_dirs.remove(0);

    for (target, number) in config.other_log_dirs.iter().zip(1..=u8::MAX) {
        let path = Path::new(&config.data_dir).join(paths::log_dir(number));
        link(&path, Path::new(target)).map_err(|error| BrokerError::Directory(path, error))?;
    }
    Ok(())
}

/// Returns `None` for a directory that has no identity yet.
fn number_of(dir: &Path) -> Option<u8> {
    if superblock::PATHS.iter().any(|name| dir.join(name).exists()) {
        return Some(0);
    }
    Some(LogDirMarker::decode(&std::fs::read(dir.join(MARKER)).ok()?)?.number)
}

/// Needs no sync, because every start repeats it.
fn link(path: &Path, target: &Path) -> io::Result<()> {
    match path.read_link() {
        Ok(current) if current == target => return Ok(()),
        Ok(_) => std::fs::remove_file(path)?,
        Err(_) => {}
    }
    std::os::unix::fs::symlink(target, path)
}
