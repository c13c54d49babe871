//! Blocking [`Disk`] implementation for recovery and offline tools.
//!
//! Steps behave as they do on the ring. [`DirectDisk::into_files`] hands the open files over to the reactors.

use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use bytes::Bytes;
use corelog_base::config::LogDirSet;
use corelog_base::io::{DirEntry, Disk, FileSystem, IoError, Step};
use corelog_storage::log_dirs::MARKER;
use corelog_storage::paths::{is_partition_dir, log_dir};
use corelog_wire::buffer::AlignedBuf;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, FallocateFlags, OFlag};
use nix::libc;
use nix::sys::stat::{FileStat, Mode, SFlag, fstatat};
use nix::sys::statfs::{FUSE_SUPER_MAGIC, fstatfs};
use nix::unistd::UnlinkatFlags;

use super::backend::{kernel_release, kernel_version};
use super::crash_points::{self, Phase};
use super::file::{DIRECTORY_MODE, DiskFiles, FILE_MODE, extend, io_error, resume_position, sync_all, to_file_offset};
use super::path::{checked_dir_path, checked_path, entry_paths};
use super::{block_stats, ext4};

/// The smallest block, whatever the file system reports.
const BLOCK_BYTES_MIN: usize = 4096;

/// A data directory accessed through blocking system calls.
pub struct DirectDisk {
    files: DiskFiles,
}

/// Direct I/O alignment requirements of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DirectIo {
    /// The alignment of addresses, in bytes; 0 when there is no direct I/O.
    pub(crate) memory: usize,
    /// The alignment of offsets and lengths, in bytes; 0 when there is no direct I/O.
    pub(crate) offset: usize,
}

impl DirectDisk {
    /// Opens an existing data directory. Falls back to buffered I/O if its file system lacks `O_DIRECT`.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let directory = nix::fcntl::open(path, flags, Mode::empty())?;
        let direct = direct_io(&directory)?;
        let block = direct.offset.max(direct.memory).max(BLOCK_BYTES_MIN).next_power_of_two();
        let (other_log_dirs, open, leased, buffers) = Default::default();
        let syncs = vec![Default::default()];
        Ok(Self {
            files: DiskFiles {
                directory,
                other_log_dirs,
                syncs,
                open,
                leased,
                buffers,
                block,
                direct_io: direct.offset > 0,
            },
        })
    }

    /// Opens the linked log directories, `count` with the data directory, and uses the strictest alignment of all.
    /// The data directory stands in for the `offline` ones, so that they are neither synced nor measured.
    pub(crate) fn with_log_dirs(mut self, count: u8, offline: LogDirSet) -> io::Result<Self> {
        let files = &mut self.files;
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let path = |number| if offline.contains(number) { String::from(".") } else { log_dir(number) };
        let open = |number| nix::fcntl::openat(&files.directory, path(number).as_str(), flags, Mode::empty());
        files.other_log_dirs = (1..count).map(open).collect::<Result<_, _>>()?;
        files.syncs.resize_with(1 + files.other_log_dirs.len(), Default::default);
        for directory in files.other_log_dirs.iter() {
            let direct = direct_io(directory)?;
            files.block = files.block.max(direct.offset.max(direct.memory).next_power_of_two());
            files.direct_io &= direct.offset > 0;
        }
        Ok(self)
    }

    /// Whether a successful `syncfs` can be trusted in place of an `fdatasync` of each file.
    ///
    /// Kernels before 5.17 discard some of its errors, and FUSE does not forward it to most file systems. Other file
    /// systems without `O_DIRECT` are not trusted either.
    fn has_reliable_syncfs(&self, log_dir: u8) -> bool {
        self.files.direct_io
            && self.is_one_file_system(log_dir)
            && kernel_version(&kernel_release()) >= (5, 17)
            && fstatfs(self.files.log_dir(log_dir)).is_ok_and(|fs| fs.filesystem_type() != FUSE_SUPER_MAGIC)
    }

    /// Whether the partition directories, which may be mounts or symlinks, are on the file system of their log directory.
    pub(crate) fn is_one_file_system(&self, log_dir: u8) -> bool {
        let root = self.files.log_dir(log_dir);
        let root_device = device_of(root, c".");
        let mut paths = match entry_paths(root, c"topics") {
            Ok(paths) => paths,
            Err(errno) => return errno == Errno::ENOENT,
        };
        paths.push(c"topics".to_owned());
        paths.iter().filter_map(|path| device_of(root, path)).all(|device| Some(device) == root_device)
    }

    /// Like [`DirectDisk::open`], but first creates the directory and its parents.
    pub fn create(path: &Path) -> io::Result<Self> {
        std::fs::create_dir_all(path)?;
        Self::open(path)
    }

    /// Releases the directory and its open files for use by reactors.
    pub fn into_files(self) -> DiskFiles {
        self.files
    }

    fn try_run(&mut self, step: &Step) -> Result<Bytes, Errno> {
        let directory = self.files.directory.as_fd();
        match step {
            Step::Open { file, path, mode } => {
                let flags = OFlag::from_bits_retain(self.files.open_flags(*mode));
                let name = checked_path(path)?;
                let descriptor =
                    nix::fcntl::openat(directory, name.as_c_str(), flags, Mode::from_bits_retain(FILE_MODE))?;
                self.files.opened(*file, path, *mode, descriptor)?;
            }
            Step::Close { file } => drop(self.files.open.remove(file)),
            Step::Share { file } => return self.files.share(*file),
            Step::Write { file, offset, data, durable } => {
                let open = self.files.get(*file)?;
                write(&open.descriptor, *offset, data, *durable, open.direct, self.files.block)?;
            }
            Step::Read { file, offset, len } => {
                let leased = self.files.leased(*file);
                let open = self.files.readable(*file, leased.as_deref())?;
                return read(&open.descriptor, *offset, *len, open.direct, self.files.block).map(AlignedBuf::freeze);
            }
            Step::Sync { file } => nix::unistd::fdatasync(&self.files.get(*file)?.descriptor)?,
            Step::SyncAll { log_dir } => {
                sync_all(self.files.log_dir(*log_dir), *log_dir)?;
                sync_other_file_systems(self.files.log_dir(*log_dir))?;
            }
            Step::SyncDir { path } => {
                let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
                let name = checked_dir_path(path)?;
                nix::unistd::fsync(nix::fcntl::openat(directory, name.as_c_str(), flags, Mode::empty())?)?;
            }
            Step::Allocate { file, len } => {
                let descriptor = &self.files.get(*file)?.descriptor;
                match nix::fcntl::fallocate(descriptor, FallocateFlags::empty(), 0, to_file_offset(*len)?) {
                    Err(Errno::EOPNOTSUPP) => extend(descriptor, *len)?,
                    allocated => allocated?,
                }
            }
            Step::SetLen { file, len } => {
                nix::unistd::ftruncate(&self.files.get(*file)?.descriptor, to_file_offset(*len)?)?;
            }
            Step::CreateDir { path, is_new } => {
                let mode = Mode::from_bits_retain(DIRECTORY_MODE);
                let created = nix::sys::stat::mkdirat(directory, checked_path(path)?.as_c_str(), mode);
                if *is_new { created? } else { ignore_errno(Errno::EEXIST, created)? }
            }
            Step::Rename { from, to } => {
                nix::fcntl::renameat(
                    directory,
                    checked_path(from)?.as_c_str(),
                    directory,
                    checked_path(to)?.as_c_str(),
                )?;
            }
            Step::RemoveFile { path } => unlink(&self.files.directory, &checked_path(path)?)?,
            Step::RemoveDir { path } => {
                let path = checked_path(path)?;
                let files = match entry_paths(&self.files.directory, &path) {
                    Ok(files) => files,
                    Err(Errno::ENOENT) => return Ok(Bytes::new()),
                    Err(errno) => return Err(errno),
                };
                for file in files {
                    unlink(&self.files.directory, &file)?;
                }
                let removed = nix::unistd::unlinkat(directory, path.as_c_str(), UnlinkatFlags::RemoveDir);
                ignore_errno(Errno::ENOENT, removed)?;
            }
        }
        Ok(Bytes::new())
    }
}

impl Disk for DirectDisk {
    fn run(&mut self, step: Step) -> Result<Bytes, IoError> {
        crash_points::hit(Phase::Before, &step, &self.files.open);
        let done = self.try_run(&step).map_err(|errno| io_error(0, errno, &step, &self.files))?;
        crash_points::hit(Phase::After, &step, &self.files.open);
        Ok(done)
    }

    fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, IoError> {
        list(&self.files.directory, path).map_err(|errno| IoError {
            step: 0,
            errno: errno as i32,
            what: format!("cannot list the directory {path:?}: {}", errno.desc()),
        })
    }

    fn file_len(&mut self, path: &str) -> Result<u64, IoError> {
        match checked_path(path).and_then(|path| fstatat(&self.files.directory, path.as_c_str(), AtFlags::empty())) {
            Ok(status) => Ok(status.st_size as u64),
            Err(Errno::ENOENT) => Ok(0),
            Err(errno) => {
                Err(IoError { step: 0, errno: errno as i32, what: format!("cannot stat {path:?}: {}", errno.desc()) })
            }
        }
    }

    fn block_size(&self) -> usize {
        self.files.block
    }

    fn file_system(&self, log_dir: u8) -> FileSystem {
        let device = device_of(self.files.log_dir(log_dir), c".").unwrap_or(0);
        let system = FileSystem {
            has_reliable_syncfs: self.has_reliable_syncfs(log_dir),
            write_counter: block_stats::open(device),
            ..FileSystem::on(device)
        };
        if ext4::is_ext4(self.files.log_dir(log_dir)) { ext4::with_costs(system) } else { system }
    }
}

fn device_of(directory: &OwnedFd, path: &CStr) -> Option<u64> {
    fstatat(directory, path, AtFlags::empty()).ok().map(|status| status.st_dev)
}

/// Queries direct I/O support with `statx` on a temporary file. Without `STATX_DIOALIGN`, tries `O_DIRECT` instead.
pub(crate) fn direct_io(directory: &OwnedFd) -> Result<DirectIo, Errno> {
    let open = |extra_flags| {
        let flags = OFlag::O_RDWR | OFlag::O_CLOEXEC | extra_flags;
        let mode = Mode::from_bits_retain(FILE_MODE);
        let temporary = match nix::fcntl::openat(directory, c".", flags | OFlag::O_TMPFILE, mode) {
            // Many FUSE and network file systems lack `O_TMPFILE`.
            Err(Errno::EOPNOTSUPP) => {
                let name = c".direct-io-probe";
                let opened = nix::fcntl::openat(directory, name, flags | OFlag::O_CREAT, mode);
                unlink(directory, name).and(opened)
            }
            opened => opened,
        };
        match temporary {
            // The broker must start on a full disk, so that topics can be deleted.
            Err(Errno::ENOSPC | Errno::EDQUOT) => nix::fcntl::openat(directory, c"superblock-a", flags, mode)
                .or_else(|_| nix::fcntl::openat(directory, MARKER, flags, mode)),
            opened => opened,
        }
    };
    let file = open(OFlag::empty())?;
    // SAFETY: All zeros is a valid `statx`.
    let mut status: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: The descriptor is open, the path is a C string, and the output is a valid local.
    let result = Errno::result(unsafe {
        libc::statx(file.as_raw_fd(), c"".as_ptr(), libc::AT_EMPTY_PATH, libc::STATX_DIOALIGN, &raw mut status)
    });
    if result.is_ok() && status.stx_mask & libc::STATX_DIOALIGN != 0 {
        let memory = status.stx_dio_mem_align as usize;
        let offset = status.stx_dio_offset_align as usize;
        return Ok(DirectIo { memory, offset });
    }
    match open(OFlag::O_DIRECT) {
        Ok(_) => Ok(DirectIo { memory: BLOCK_BYTES_MIN, offset: BLOCK_BYTES_MIN }),
        Err(Errno::EINVAL) => Ok(DirectIo { memory: 0, offset: 0 }),
        Err(errno) => Err(errno),
    }
}

/// Syncs partition directories that are mounted or linked from other file systems. Needed only at startup: afterwards
/// their segments are synced individually.
fn sync_other_file_systems(root: &OwnedFd) -> Result<(), Errno> {
    let is_partition = |path: &CString| path.to_str().is_ok_and(is_partition_dir);
    let dirs = match entry_paths(root, c"topics") {
        Ok(dirs) => dirs.into_iter().filter(is_partition),
        Err(Errno::ENOENT) => return Ok(()),
        Err(errno) => return Err(errno),
    };
    let root_device = fstatat(root, c".", AtFlags::empty())?.st_dev;
    // Per device: whether a regular file was synced as well (see `sync_all`).
    let mut synced = HashMap::new();
    for dir in [c"topics".to_owned()].into_iter().chain(dirs) {
        let device = match fstatat(root, dir.as_c_str(), AtFlags::empty()) {
            Ok(status) if has_type(&status, SFlag::S_IFDIR) => status.st_dev,
            Ok(_) | Err(Errno::ENOENT) => continue,
            Err(errno) => return Err(errno),
        };
        if device == root_device || synced.get(&device) == Some(&true) {
            continue;
        }
        let open = |path: &CStr| nix::fcntl::openat(root, path, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty());
        if !synced.contains_key(&device) {
            nix::unistd::syncfs(open(&dir)?)?;
        }
        let is_file = |path: &CString| {
            fstatat(root, path.as_c_str(), AtFlags::AT_SYMLINK_NOFOLLOW)
                .is_ok_and(|status| has_type(&status, SFlag::S_IFREG))
        };
        let file = entry_paths(root, &dir)?.into_iter().find(is_file);
        if let Some(file) = &file {
            nix::unistd::fdatasync(open(file)?)?;
        }
        synced.insert(device, file.is_some());
    }
    Ok(())
}

fn has_type(status: &FileStat, kind: SFlag) -> bool {
    SFlag::from_bits_truncate(status.st_mode) & SFlag::S_IFMT == kind
}

fn list(root: &OwnedFd, path: &str) -> Result<Vec<DirEntry>, Errno> {
    let path = checked_dir_path(path)?;
    let names = match entry_paths(root, &path) {
        Ok(names) => names,
        Err(Errno::ENOENT) => return Ok(Vec::new()),
        Err(errno) => return Err(errno),
    };
    let mut entries = Vec::with_capacity(names.len());
    for joined in names {
        let status = match fstatat(root, joined.as_c_str(), AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(status) => status,
            Err(Errno::ENOENT) => continue,
            Err(errno) => return Err(errno),
        };
        let is_dir = has_type(&status, SFlag::S_IFDIR);
        let name = joined.to_bytes().rsplit(|&byte| byte == b'/').next().unwrap_or_default();
        entries.push(DirEntry {
            name: String::from_utf8(name.to_vec()).map_err(|_| Errno::EILSEQ)?,
            is_dir,
            len: if is_dir { 0 } else { status.st_size as u64 },
        });
    }
    Ok(entries)
}

fn unlink(root: &OwnedFd, path: &CStr) -> Result<(), Errno> {
    ignore_errno(Errno::ENOENT, nix::unistd::unlinkat(root, path, UnlinkatFlags::NoRemoveDir))
}

fn ignore_errno(ignored: Errno, outcome: Result<(), Errno>) -> Result<(), Errno> {
    if outcome == Err(ignored) { Ok(()) } else { outcome }
}

/// Writes each buffer in turn, continuing after short writes.
fn write(file: &OwnedFd, offset: u64, data: &[Bytes], durable: bool, direct: bool, block: usize) -> Result<(), Errno> {
    let flags = if durable { libc::RWF_DSYNC } else { 0 };
    let mut at = offset;
    for piece in data {
        let mut done = 0;
        while done < piece.len() {
            let rest = &piece[done..];
            let vector = libc::iovec { iov_base: rest.as_ptr().cast_mut().cast(), iov_len: rest.len() };
            // SAFETY: The descriptor is open and the vector describes a live slice, which the call only reads.
            let written = Errno::result(unsafe {
                libc::pwritev2(file.as_raw_fd(), &raw const vector, 1, to_file_offset(at + done as u64)?, flags)
            });
            match written {
                Ok(written) if done + written as usize == piece.len() => break,
                Ok(written) => match resume_position(done + written as usize, direct, block) {
                    resume_at if resume_at == done => return Err(Errno::EIO),
                    resume_at => done = resume_at,
                },
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno),
            }
        }
        at += piece.len() as u64;
    }
    Ok(())
}

fn read(file: &OwnedFd, offset: u64, len: usize, direct: bool, block: usize) -> Result<AlignedBuf, Errno> {
    let mut buffer = AlignedBuf::with_capacity_and_align(len, block);
    while buffer.len() < len {
        let done = buffer.len();
        let rest = len - buffer.len();
        let into = buffer.spare_mut().as_mut_ptr();
        // SAFETY: The descriptor is open; `rest` bytes of the buffer's spare part are writable, since it holds `len`.
        let got = Errno::result(unsafe {
            libc::pread(file.as_raw_fd(), into.cast(), rest, to_file_offset(offset + done as u64)?)
        });
        match got {
            Ok(got) => {
                // SAFETY: The kernel initialized `got` more bytes.
                unsafe { buffer.set_len(done + got as usize) };
                if got == 0 || (direct && !buffer.len().is_multiple_of(block)) {
                    break;
                }
            }
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(buffer)
}
