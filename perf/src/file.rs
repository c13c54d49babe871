//! Bounded reads of input files, and checks of output files.

use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::path::Path;

use crate::{Error, Result};

/// Size limit of a workload, driver or suite file.
pub(crate) const YAML_BYTES_MAX: usize = 64 << 10;

pub(crate) fn read(path: &Path, bytes_max: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(Error::at_path(path))?;
    file.take(bytes_max as u64 + 1).read_to_end(&mut bytes).map_err(Error::at_path(path))?;
    if bytes.len() > bytes_max {
        return Err(Error::Options(format!("{}: larger than {bytes_max} bytes", path.display())));
    }
    Ok(bytes)
}

/// Checks before a long run that `path` is writable, without modifying it or leaving a new file.
pub fn check_writable(path: &Path) -> Result<()> {
    let metadata = fs::metadata(path);
    // Opening and closing a FIFO would send EOF to its reader.
    if metadata.as_ref().is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir()) {
        return Ok(());
    }

    let opened = OpenOptions::new().create(true).append(true).open(path);
    opened.map_err(|error| Error::context(format!("cannot write to {}", path.display()), error))?;
    if metadata.is_err() {
        // A leftover empty file is harmless.
        let _ = fs::remove_file(path);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_has_no_side_effects() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("runs.json");
        check_writable(&file).unwrap();
        assert!(!file.exists());
        fs::write(&file, "kept").unwrap();
        check_writable(&file).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"kept");
        check_writable(Path::new("/dev/null")).unwrap();
        assert!(check_writable(dir.path()).unwrap_err().to_string().starts_with("cannot write to "));
        assert!(
            check_writable(&dir.path().join("none/runs.json")).unwrap_err().to_string().contains("none/runs.json: ")
        );
    }
}
