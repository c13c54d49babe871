//! Path validation and directory listing, relative to the data directory.

use std::ffi::{CStr, CString};
use std::os::fd::OwnedFd;

use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

/// Converts a relative path to a C string. Fails with `EINVAL` if it could escape the data directory.
pub(crate) fn checked_path(path: &str) -> Result<CString, Errno> {
    let is_contained = path.split('/').all(|name| !name.is_empty() && name != "." && name != "..");
    if !is_contained {
        return Err(Errno::EINVAL);
    }
    CString::new(path).map_err(|_| Errno::EINVAL)
}

/// Also accepts the empty path, which denotes the data directory.
pub(crate) fn checked_dir_path(path: &str) -> Result<CString, Errno> {
    if path.is_empty() { Ok(c".".to_owned()) } else { checked_path(path) }
}

/// The paths of everything in a directory, relative to the data directory.
pub(crate) fn entry_paths(root: &OwnedFd, path: &CStr) -> Result<Vec<CString>, Errno> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let mut directory = Dir::openat(root, path, flags, Mode::empty())?;
    let mut entry_paths = Vec::new();
    for entry in directory.iter() {
        let entry = entry?;
        let name = entry.file_name();
        if name != c"." && name != c".." {
            let joined = [path.to_bytes(), b"/", name.to_bytes()].concat();
            entry_paths.push(CString::new(joined).map_err(|_| Errno::EINVAL)?);
        }
    }
    Ok(entry_paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_paths_are_rejected() {
        for path in ["a", "a/b", "topics/x-0/00.log", "..a", "a."] {
            assert_eq!(checked_path(path).unwrap().to_str().unwrap(), path);
        }
        for path in ["", "/a", "a/", "a//b", ".", "..", "a/../b", "a\0b"] {
            assert_eq!(checked_path(path), Err(Errno::EINVAL), "{path:?}");
        }
        assert_eq!(checked_dir_path("").unwrap().as_c_str(), c".");
        assert!(checked_dir_path("/").is_err());
    }
}
