//! Second copies of the small files without which a log directory cannot be used.
//!
//! `<name>.copy` has the contents of the file, followed by their CRC-32C. It is written once a start has accepted the file, which does
//! not change afterwards. So a file that differs from a valid copy is corrupt. A missing file is not restored, because removing it
//! can be deliberate.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use corelog_storage::{log_dirs, offline};
use corelog_wire::record_batch::crc_of;

const SUFFIX: &str = ".copy";

/// Returns the path of each protected file in `directory`, and that of its copy. One of the two may be missing.
fn protected_files(directory: &Path) -> Vec<(PathBuf, PathBuf)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let Ok(name) = entry.file_name().into_string() else { continue };
        let name = name.strip_suffix(SUFFIX).unwrap_or(&name);
        let is_offline_state = name.strip_prefix(offline::PREFIX).is_some_and(|number| number.parse::<u64>().is_ok());
        if is_offline_state || ["founding.id", "founding.voters", "cluster.id", log_dirs::MARKER].contains(&name) {
            files.push((directory.join(name), directory.join(format!("{name}{SUFFIX}"))));
        }
    }
    files.sort_unstable();
    files.dedup();
    files
}

fn read_copy(path: &Path) -> Option<Vec<u8>> {
    let bytes = fs::read(path).ok()?;
    let (content, crc) = bytes.split_last_chunk()?;
    (!content.is_empty() && crc_of(content).to_le_bytes() == *crc).then(|| content.to_vec())
}

/// Replaces the corrupt files of a locked directory. If that fails, their readers report them.
pub(super) fn restore(directory: &Path) {
    for (path, copy) in protected_files(directory) {
        let Some(content) = read_copy(&copy) else { continue };
        let result = match fs::read(&path) {
            Ok(found) if found == content => continue,
            // This start may write the file with other contents.
            Err(error) if error.kind() == ErrorKind::NotFound => fs::remove_file(&copy),
            Ok(_) | Err(_) => {
                tracing::warn!("{} is corrupt; restoring it from {}", path.display(), copy.display());
                replace(&path, &content)
            }
        };
        if let Err(error) = result {
            tracing::warn!("cannot restore {}: {error}", path.display());
        }
    }
}

/// Updates the copies in a directory that recovery has accepted. The node also runs without them, for example on a full disk.
pub(super) fn save(directory: &Path) {
    for (path, copy) in protected_files(directory) {
        let result = match fs::read(&path) {
            Ok(_) if read_copy(&copy).is_some() => continue,
            Ok(content) => replace(&copy, &[&content[..], &crc_of(&content).to_le_bytes()].concat()),
            Err(error) if error.kind() == ErrorKind::NotFound => fs::remove_file(&copy),
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::warn!("cannot update {}: {error}", copy.display());
        }
    }
}

/// Gives a protected file new contents, atomically and durably.
pub(super) fn write(directory: &Path, name: &str, content: &str) -> io::Result<()> {
    match fs::remove_file(directory.join(format!("{name}{SUFFIX}"))) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => replace(&directory.join(name), content.as_bytes()),
    }
}

fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");

    let mut file = File::create(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_copy_may_be_corrupt() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        for name in ["founding.id", "founding.voters", "cluster.id", "offline.3", "log-dir.metadata"] {
            for content in ["old\n", "new\n"] {
                write(directory, name, content).unwrap();
                save(directory);
            }

            for suffix in ["", SUFFIX, ""] {
                fs::write(directory.join(format!("{name}{suffix}")), [0; 4]).unwrap();
                restore(directory);
                save(directory);
                assert_eq!(fs::read_to_string(directory.join(name)).unwrap(), "new\n");
            }

            fs::remove_file(directory.join(name)).unwrap();
            restore(directory);
            assert_eq!(protected_files(directory), []);
        }
    }
}
