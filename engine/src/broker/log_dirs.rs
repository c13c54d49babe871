//! Numbers the configured log directories by their contents, and links the others from the data directory.
//!
//! The order in `log.dirs` does not matter. Recovery verifies each directory, and takes a failed or empty one offline.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::io::{IoError, is_transient};
use corelog_storage::log_dirs::{LogDirMarker, MARKER};
use corelog_storage::{paths, superblock};

use super::{BrokerError, lock_directory};

/// The file with which a directory is tested.
const PROBE: &str = ".probe";

/// Locks and numbers the log directories, and marks those that have failed. They stay locked while the files are open.
pub(super) fn open(config: &mut BrokerConfig) -> Result<Vec<File>, BrokerError> {
    let has_several = config.log_dirs.count() > 1;
    let mut locks = Vec::new();
    let mut failed = Vec::new();
    for dir in config.log_dirs.paths().map(Path::new) {
        let probed = |lock| match if has_several { probe(dir) } else { Ok(()) } {
            Ok(()) => Ok(lock),
            Err(error) => Err(BrokerError::Directory(dir.to_owned(), error)),
        };
        match lock_directory(dir).and_then(probed) {
            Ok(lock) => {
                super::spare_copies::restore(dir);
                locks.push(lock);
            }
            Err(BrokerError::Directory(path, error)) if is_failure(&error) => failed.push((path, error)),
            Err(error) => return Err(error),
        }
    }

    // The node cannot run without the directory that has the metadata log, and a new node needs all of them.
    let is_failed = |dir: &Path| failed.iter().any(|(path, _)| path == dir);
    let has_metadata = config.log_dirs.paths().map(Path::new).any(|dir| !is_failed(dir) && number_of(dir) == Some(0));
    if !has_metadata && let Some((path, error)) = failed.drain(..).next() {
        return Err(BrokerError::Directory(path, error));
    }

    arrange(config)?;
    for (target, number) in config.log_dirs.others.iter().zip(1..=u8::MAX) {
        let path = Path::new(&config.log_dirs.data_dir).join(paths::log_dir(number));
        link(&path, Path::new(target)).map_err(|error| BrokerError::Directory(path, error))?;
    }

    for (path, error) in failed {
        tracing::error!("log directory {} has failed: {error}", path.display());
        let number = config.log_dirs.number(&absolute(&path.to_string_lossy()));
        let number = number.filter(|number| *number > 0).ok_or(BrokerError::Directory(path, error))?;
        config.log_dirs.offline.insert(number);
    }
    Ok(locks)
}

/// Closes the metadata log, which holds credentials, to other users. Release 0.4.0 or a copy may have left it open.
pub(super) fn restrict_metadata(config: &BrokerConfig) {
    let path = Path::new(&config.log_dirs.data_dir).join(paths::METADATA);
    let Ok(mode) = fs::metadata(&path).map(|it| it.permissions().mode()) else { return };
    if mode & 0o077 != 0
        && let Err(error) = fs::set_permissions(&path, Permissions::from_mode(mode & !0o077))
    {
        tracing::warn!("{} holds credentials, but cannot be closed to other users: {error}", path.display());
    }
}

/// Locks and numbers the log directories, but neither creates, tests nor links them.
pub(super) fn open_read_only(config: &mut BrokerConfig) -> Result<Vec<File>, BrokerError> {
    let existing = config.log_dirs.paths().map(Path::new).filter(|dir| dir.exists());
    let locks = existing.map(lock_directory).collect::<Result<_, _>>()?;
    arrange(config)?;
    Ok(locks)
}

/// Returns a log directory that has failed and is not among the `offline` ones, if the node can run without it.
/// Calls `report` with the number of a directory before its test, and with `None` after the last.
pub(super) fn find_new_failure(config: &BrokerConfig, offline: LogDirSet, report: impl Fn(Option<u8>)) -> Option<&str> {
    // This opens no file to test the identity, because a lack of descriptors is no failure.
    let has_identity = |dir: &Path| [MARKER].iter().chain(&superblock::PATHS).any(|name| dir.join(name).exists());
    let has_failed = |dir: &str| !has_identity(Path::new(dir)) || probe(Path::new(dir)).is_err();
    let mut others = config.log_dirs.paths().zip(0..=u8::MAX).skip(1).filter(|(_, number)| !offline.contains(*number));
    let failed = others.find(|(dir, number)| {
        report(Some(*number));
        has_failed(dir)
    });
    report(None);

    let (dir, _) = failed?;
    (!has_failed(&config.log_dirs.data_dir)).then_some(dir)
}

/// Tests whether a directory can store data. A full one passes.
pub(super) fn probe(dir: &Path) -> io::Result<()> {
    let path = dir.join(PROBE);
    let written = File::create(&path).and_then(|mut file| file.write_all(b"probe").and_then(|()| file.sync_all()));

    // Another thread may be probing too.
    let removed = fs::remove_file(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) });
    written.and(removed).or_else(|error| if is_failure(&error) { Err(error) } else { Ok(()) })
}

/// Returns whether an error is due to the directory, and not to a lack of space or of other resources.
fn is_failure(error: &io::Error) -> bool {
    !is_transient(&IoError { step: 0, errno: error.raw_os_error().unwrap_or(0), what: String::new() })
}

pub(super) fn absolute(dir: &str) -> String {
    let path = std::path::absolute(dir).ok().and_then(|path| path.into_os_string().into_string().ok());
    path.unwrap_or_else(|| dir.to_owned())
}

/// Puts the log directories of `config` in the order of their numbers, as absolute paths. The directories must be locked.
fn arrange(config: &mut BrokerConfig) -> Result<(), BrokerError> {
    // DescribeLogDirs reports the paths to clients.
    let dirs: Vec<String> = config.log_dirs.paths().map(absolute).collect();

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
    config.log_dirs.others = slots.into_iter().filter_map(|slot| slot.or_else(|| unnumbered.next())).collect();
    config.log_dirs.data_dir = config.log_dirs.others.remove(0);
    Ok(())
}

/// Returns `None` for a directory that has no identity yet.
pub(super) fn number_of(dir: &Path) -> Option<u8> {
    if superblock::PATHS.iter().any(|name| dir.join(name).exists()) {
        return Some(0);
    }
    Some(LogDirMarker::decode(&fs::read(dir.join(MARKER)).ok()?)?.number)
}

/// Needs no sync, because every start repeats it.
fn link(path: &Path, target: &Path) -> io::Result<()> {
    match path.read_link() {
        Ok(current) if current == target => return Ok(()),
        Ok(_) => fs::remove_file(path)?,
        Err(_) => {}
    }
    std::os::unix::fs::symlink(target, path)
}
