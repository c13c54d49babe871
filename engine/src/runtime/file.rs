//! Asynchronous file I/O: runs chains of [`Step`]s on the ring, stopping each at its first error.
//!
//! Invariants:
//! - Paths and buffers passed to the backend are on the heap and owned by their chain until the completion.
//! - A file is closed only when no other chain uses it, because a worker resolves the descriptor only when it starts.
//!
//! A few short calls block the reactor: `flock`, `fstatvfs`, listing a directory before removing it, and `ftruncate` on
//! io_uring before Linux 6.9.

use std::collections::{HashMap, VecDeque};
use std::ffi::CString;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd};
use std::sync::{Arc, Weak};
use std::thread;

use bytes::Bytes;
use corelog_base::io::{FileId, IoError, OpId, OpenMode, Step, Steps, StorageTask, WRITE_PIECE_BYTES};
use corelog_storage::log_dirs::MARKER;
use corelog_wire::buffer::AlignedBuf;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, PosixFadviseAdvice, fcntl, posix_fadvise};
use nix::libc;
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::stat::Mode;
use slab::Slab;

use super::crash_points::{self, Phase};
use super::ext4;
use super::open_file::OpenFile;
use super::path::{checked_dir_path, checked_path};
use super::ring::{Dispatch, FileOp, Op, Quiesced, Ring, Token};
use super::shared_file::{LeasedFile, ReadBuffers};
use super::sync_group::SyncGroup;

/// Vectors per write (`UIO_MAXIOV`).
const IOVECS_MAX: usize = 1024;
/// Bytes of one durable write call; below Linux's limit of 2 GiB less a page, and a multiple of every block size.
const DURABLE_BYTES_MAX: usize = 1 << 30;
/// Reads from this size run on worker threads. Even without waiting for the data, ext4 waits for a file's extent tree, and the
/// kernel allocates and copies the pages. Smaller reads are mostly of the journal, whose files have few extents.
const OFFLOADED_READ_BYTES_MIN: usize = 64 << 10;
/// Further reads start in the reactor, so that commits still find a worker.
const OFFLOADED_READS_MAX: usize = 64;
/// After a read for a client, this many files get [`ext4::precache_extents`]. Without readers, a write would not wait long.
const PRECACHES_PER_READ: u32 = 256;
/// Permissions of new files, before the umask.
pub(crate) const FILE_MODE: u32 = 0o644;
/// As [`FILE_MODE`], for directories.
pub(crate) const DIRECTORY_MODE: u32 = 0o755;

/// A data directory and its table of open files.
pub struct DiskFiles {
    pub(crate) directory: OwnedFd,
    /// The log directories from number 1 on. Paths reach them through links in the data directory.
    pub(crate) other_log_dirs: Vec<OwnedFd>,
    /// By log directory, and the same for all shards.
    pub(crate) syncs: Vec<Arc<SyncGroup>>,
    pub(crate) open: HashMap<FileId, OpenFile>,
    /// The files that were moved out of `open` by [`Step::Share`].
    pub(crate) leased: HashMap<FileId, Weak<LeasedFile>>,
    pub(crate) buffers: ReadBuffers,
    pub(crate) block: usize,
    /// Whether the file system supports `O_DIRECT`. If not, direct files use the page cache, and `RWF_DSYNC` syncs the
    /// written range.
    pub(crate) direct_io: bool,
}

/// The file operations of one reactor.
pub(crate) struct FileOps {
    files: DiskFiles,
    chains: Slab<Chain>,
    finished: VecDeque<Finished>,
    truncate_on_ring: bool,
    /// See [`Self::offload_all`].
    offloads_all: bool,
    /// The number of chains with [`Chain::is_background_sync`].
    background_syncs: usize,
    /// The number of chains with [`Chain::is_offloaded_read`].
    offloaded_reads: usize,
    /// See [`PRECACHES_PER_READ`].
    precaches_left: u32,
    /// Whether any log directory is on ext4.
    has_ext4: bool,
}

/// The result of a chain.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) op: OpId,
    pub(crate) result: Result<Vec<Bytes>, IoError>,
}

struct Chain {
    op: OpId,
    steps: <Steps as IntoIterator>::IntoIter,
    step: Step,
    index: usize,
    reads: Vec<Bytes>,
    call: Call,
    dispatch: Dispatch,
    /// Whether it is background work that may commit the file system's journal.
    is_background_sync: bool,
    /// Whether it is a large read for a client or follower, and has a worker.
    is_offloaded_read: bool,
}

/// State of the current step's in-flight operation.
enum Call {
    /// The operation needs no extra memory.
    Plain,
    Open(CString),
    /// `done` bytes are written, and `pieces` describes the next part.
    Write {
        done: usize,
        pieces: Vec<libc::iovec>,
    },
    /// A leased file is kept open for the read.
    Read(AlignedBuf, Option<Arc<LeasedFile>>),
    OpenDirectory(CString),
    SyncDirectory(OwnedFd),
    /// A helper thread writes `1 + errno` to the eventfd.
    Thread {
        event: Arc<EventFd>,
        outcome: Box<[u8; 8]>,
    },
    Path(CString),
    Rename(CString, CString),
    /// Unlinks the remaining files, then the directory.
    RemoveDirectory {
        path: CString,
        files: Vec<CString>,
    },
}

/// Whether a step needs another operation.
enum Progress {
    Done(Option<Bytes>),
    Again(Call),
}

impl FileOps {
    pub(crate) fn new(files: DiskFiles, ring: &Ring) -> Self {
        let truncate_on_ring = ring.features().truncate;
        let has_ext4 = files.other_log_dirs.iter().chain([&files.directory]).any(ext4::is_ext4);
        Self {
            files,
            chains: Slab::new(),
            finished: VecDeque::new(),
            truncate_on_ring,
            offloads_all: false,
            background_syncs: 0,
            offloaded_reads: 0,
            precaches_left: 0,
            has_ext4,
        }
    }

    /// Runs all later operations on worker threads, as the epoll backend always does.
    pub(crate) fn offload_all(&mut self) {
        self.offloads_all = true;
    }

    /// Number of running chains.
    pub(crate) fn in_flight(&self) -> usize {
        self.chains.len()
    }

    /// Returns the next finished chain, in completion order.
    pub(crate) fn take_finished(&mut self) -> Option<Finished> {
        self.finished.pop_front()
    }

    /// See [`ReadBuffers::trim`].
    pub(crate) fn trim_buffers(&self) {
        self.files.buffers.trim();
    }

    /// Returns the available and the total bytes of each log directory's file system, or `ENOTSUP` if one reports no size
    /// (ramfs).
    pub(crate) fn free_bytes(&self) -> impl Iterator<Item = Result<(u64, u64), Errno>> {
        [&self.files.directory].into_iter().chain(self.files.other_log_dirs.iter()).map(|directory| {
            let space = nix::sys::statvfs::fstatvfs(directory)?;
            if space.blocks() == 0 {
                return Err(Errno::ENOTSUP);
            }
            let bytes = |blocks| blocks * space.fragment_size() as u64;
            Ok((bytes(space.blocks_available() as u64), bytes(space.blocks() as u64)))
        })
    }

    /// Number of results waiting in [`FileOps::take_finished`].
    pub(crate) fn finished(&self) -> usize {
        self.finished.len()
    }

    /// Starts a chain, which may finish synchronously.
    pub(crate) fn start(&mut self, ring: &mut Ring, op: OpId, steps: Steps) {
        let mut dispatch = dispatch_of(op);
        let is_background_sync = dispatch == Dispatch::BACKGROUND && steps.iter().any(is_sync);
        self.background_syncs += usize::from(is_background_sync);

        if self.has_ext4 && dispatch == Dispatch::READ {
            self.precaches_left = PRECACHES_PER_READ;
        }

        let is_offloaded_read =
            dispatch == Dispatch::READ && self.offloaded_reads < OFFLOADED_READS_MAX && steps.iter().any(is_large_read);
        self.offloaded_reads += usize::from(is_offloaded_read);
        dispatch.is_offloaded |= is_offloaded_read;

        // A commit takes the slower path through a worker only while it is likely to block.
        dispatch.is_offloaded |= self.offloads_all || (dispatch.is_commit && self.background_syncs > 0);

        let mut steps = steps.into_iter();
        let step = steps.next().expect("a chain is never empty");
        let key = self.chains.insert(Chain {
            op,
            steps,
            step,
            index: 0,
            reads: Vec::new(),
            call: Call::Plain,
            dispatch,
            is_background_sync,
            is_offloaded_read,
        });
        self.run(ring, key as u32);
    }

    /// Handles the completion of a chain's current operation.
    pub(crate) fn completed(&mut self, ring: &mut Ring, key: u32, outcome: Result<u32, Errno>) {
        let chain = self.chains.get_mut(key as usize).expect("a chain stays until its completion has arrived");
        let call = std::mem::replace(&mut chain.call, Call::Plain);
        let precaches = self.precaches_left > 0 && matches!(call, Call::Open(_));
        match finish_call(&mut self.files, &chain.step, call, outcome) {
            Err(errno) => self.end(key, Err(errno)),
            Ok(Progress::Again(call)) => {
                crash_points::hit(Phase::During, &chain.step, &self.files.open);
                chain.call = call;
                self.submit(ring, key);
            }
            Ok(Progress::Done(read)) => {
                chain.reads.extend(read);
                if precaches && let Some(call) = spawn_precache(&self.files, &chain.step) {
                    self.precaches_left -= 1;
                    chain.call = call;
                    self.submit(ring, key);
                } else if self.next_step(key) {
                    self.run(ring, key);
                }
            }
        }
    }

    /// Frees the buffers of operations whose completions were discarded.
    pub(crate) fn release(&mut self, _quiesced: &Quiesced) {
        self.chains = Slab::new();
    }

    /// Runs steps until one is asynchronous or the chain ends.
    fn run(&mut self, ring: &mut Ring, key: u32) {
        loop {
            let chain = self.chains.get_mut(key as usize).expect("the chain is running");
            crash_points::hit(Phase::Before, &chain.step, &self.files.open);
            let call = match chain.step {
                Step::Share { file } => self.files.share(file).map(|lease| chain.reads.push(lease)).map(|()| None),
                _ => begin(&self.files, &chain.step, self.truncate_on_ring),
            };
            match call {
                Err(errno) => return self.end(key, Err(errno)),
                Ok(Some(call)) => {
                    chain.call = call;
                    return self.submit(ring, key);
                }
                Ok(None) if self.next_step(key) => {}
                Ok(None) => return,
            }
        }
    }

    /// Advances to the next step, or finishes the chain and returns `false`.
    fn next_step(&mut self, key: u32) -> bool {
        let chain = self.chains.get_mut(key as usize).expect("the chain is running");
        crash_points::hit(Phase::After, &chain.step, &self.files.open);
        match chain.steps.next() {
            Some(step) => {
                chain.step = step;
                chain.index += 1;
                true
            }
            None => {
                self.end(key, Ok(()));
                false
            }
        }
    }

    fn end(&mut self, key: u32, outcome: Result<(), Errno>) {
        let chain = self.chains.remove(key as usize);
        self.background_syncs -= usize::from(chain.is_background_sync);
        self.offloaded_reads -= usize::from(chain.is_offloaded_read);
        let result = match outcome {
            Ok(()) => Ok(chain.reads),
            Err(errno) => Err(io_error(chain.index, errno, &chain.step, &self.files)),
        };
        self.finished.push_back(Finished { op: chain.op, result });
    }

    fn submit(&mut self, ring: &mut Ring, key: u32) {
        let chain = self.chains.get_mut(key as usize).expect("the chain is running");
        match file_op(&mut self.files, &chain.step, &mut chain.call) {
            // SAFETY: The operation points to heap memory owned by the chain's step and call, which stay unchanged in the
            // slab until the completion, or are leaked.
            Ok(op) => unsafe { ring.push(Op::File(op, chain.dispatch), Token::File(key)) },
            Err(errno) => self.end(key, Err(errno)),
        }
    }
}

impl Drop for FileOps {
    fn drop(&mut self) {
        if !self.chains.is_empty() {
            // The kernel may still read or write the chains' buffers: never free them.
            std::mem::forget(std::mem::take(&mut self.chains));
        }
    }
}

impl DiskFiles {
    /// Splits the table by owning shard. Each part gets its own directory descriptor.
    ///
    /// # Panics
    /// If a file belongs to a shard outside `0..shards`.
    pub fn split(self, shards: usize) -> std::io::Result<Vec<Self>> {
        assert!(shards > 0, "at least one shard is required");
        let block = self.block;
        let direct_io = self.direct_io;
        let part = |directory, other_log_dirs| Self {
            directory,
            other_log_dirs,
            syncs: self.syncs.clone(),
            open: HashMap::new(),
            leased: HashMap::new(),
            buffers: ReadBuffers::default(),
            block,
            direct_io,
        };
        // Reopened, not duplicated: `syncfs` reports an error once per open file description, and every shard must see
        // it.
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let reopen = |directory| nix::fcntl::openat(directory, ".", flags, Mode::empty());
        let mut parts = Vec::new();
        for _ in 1..shards {
            let others = self.other_log_dirs.iter().map(reopen).collect::<Result<_, _>>()?;
            parts.push(part(reopen(&self.directory)?, others));
        }
        parts.insert(0, part(self.directory, self.other_log_dirs));

        for (file, open) in self.open {
            let previous = parts[usize::from(file.shard().0)].open.insert(file, open);
            assert!(previous.is_none(), "duplicate file id");
        }
        Ok(parts)
    }

    /// Returns the `open` flags for `mode`.
    pub(crate) fn open_flags(&self, mode: OpenMode) -> i32 {
        let access = if mode.write { libc::O_RDWR } else { libc::O_RDONLY };
        let direct = if mode.direct && self.direct_io { libc::O_DIRECT } else { 0 };
        libc::O_CLOEXEC | access | direct | if mode.create { libc::O_CREAT } else { 0 }
    }

    pub(crate) fn get(&self, file: FileId) -> Result<&OpenFile, Errno> {
        self.open.get(&file).ok_or(Errno::EBADF)
    }

    /// Executes [`Step::Share`].
    pub(crate) fn share(&mut self, file: FileId) -> Result<Bytes, Errno> {
        self.leased.retain(|_, leased| leased.strong_count() > 0);
        let (lease, weak) = LeasedFile::lease(self.open.remove(&file).ok_or(Errno::EBADF)?, self.leased.len());
        self.leased.insert(file, weak);
        Ok(lease)
    }

    pub(crate) fn leased(&self, file: FileId) -> Option<Arc<LeasedFile>> {
        self.leased.get(&file)?.upgrade()
    }

    /// Like [`Self::get`], but prefers the result of [`Self::leased`].
    pub(crate) fn readable<'a>(&'a self, file: FileId, leased: Option<&'a LeasedFile>) -> Result<&'a OpenFile, Errno> {
        leased.map_or_else(|| self.get(file), |leased| Ok(leased.open()))
    }

    /// Returns the log directory with this number.
    pub(crate) fn log_dir(&self, number: u8) -> &OwnedFd {
        if number == 0 { &self.directory } else { &self.other_log_dirs[usize::from(number) - 1] }
    }

    /// Registers an opened file, locking it if `mode` says so.
    pub(crate) fn opened(
        &mut self,
        file: FileId,
        path: &str,
        mode: OpenMode,
        descriptor: OwnedFd,
    ) -> Result<(), Errno> {
        if mode.lock {
            lock(&descriptor)?;
            if !self.direct_io {
                // After a failed sync, clean cached pages may differ from the disk. Journal recovery must not see them.
                let _ = posix_fadvise(&descriptor, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
            }
        }
        if !mode.write && !mode.direct {
            // A read that updates the access time holds up ext4's journal while it loads the inode. Only the owner may turn that off.
            let _ = fcntl(&descriptor, FcntlArg::F_SETFL(OFlag::O_NOATIME));
        }

        let previous = self.open.insert(file, OpenFile { descriptor, path: path.to_owned(), direct: mode.direct });
        assert!(previous.is_none(), "{file:?} was opened twice");
        Ok(())
    }
}

fn dispatch_of(op: OpId) -> Dispatch {
    let Some(task) = op.task() else { return Dispatch::COMMIT };
    match task {
        StorageTask::Journal => Dispatch::COMMIT,
        StorageTask::Read => Dispatch::READ,
        StorageTask::Preparation
        | StorageTask::WriteBack
        | StorageTask::Backlog
        | StorageTask::Compaction
        | StorageTask::IndexRepair
        | StorageTask::Removal
        | StorageTask::Truncation
        | StorageTask::Scrub
        | StorageTask::Move
        | StorageTask::Close => Dispatch::BACKGROUND,
    }
}

fn is_large_read(step: &Step) -> bool {
    matches!(step, Step::Read { len: OFFLOADED_READ_BYTES_MIN.., .. })
}

fn is_sync(step: &Step) -> bool {
    matches!(step, Step::Sync { .. } | Step::SyncAll { .. } | Step::SyncDir { .. } | Step::Write { durable: true, .. })
}

/// Takes an exclusive lock on the file's description without waiting.
fn lock(descriptor: &OwnedFd) -> Result<(), Errno> {
    // SAFETY: A plain system call on a descriptor that is open.
    Errno::result(unsafe { libc::flock(descriptor.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) }).map(drop)
}

/// Grows a file to at least `len` bytes without reserving space, for file systems that lack `fallocate`.
pub(crate) fn extend(descriptor: &OwnedFd, len: u64) -> Result<(), Errno> {
    let len = to_file_offset(len)?;
    if nix::sys::stat::fstat(descriptor)?.st_size < len { nix::unistd::ftruncate(descriptor, len) } else { Ok(()) }
}

/// Returns where to resume after a short write. Direct I/O must resume at a block boundary.
pub(crate) fn resume_position(done: usize, direct: bool, block: usize) -> usize {
    if direct { done - done % block } else { done }
}

/// Prepares a step's first operation. Returns `None` if the step completed synchronously.
fn begin(files: &DiskFiles, step: &Step, truncate_on_ring: bool) -> Result<Option<Call>, Errno> {
    let call = match step {
        Step::Open { path, .. } => Call::Open(checked_path(path)?),
        Step::Close { file } if !files.open.contains_key(file) => return Ok(None),
        Step::Close { .. } | Step::Sync { .. } | Step::Allocate { .. } => Call::Plain,
        Step::Write { data, .. } if data.iter().all(Bytes::is_empty) => return Ok(None),
        Step::Write { .. } => Call::Write { done: 0, pieces: Vec::new() },
        Step::Read { file, len, .. } => Call::Read(files.buffers.take(*len, files.block), files.leased(*file)),
        Step::Share { .. } => unreachable!("the caller changes the file table"),
        Step::SyncAll { log_dir } => spawn_sync_all(files, *log_dir)?,
        Step::SyncDir { path } => Call::OpenDirectory(checked_dir_path(path)?),
        Step::SetLen { file, len } if !truncate_on_ring => {
            nix::unistd::ftruncate(&files.get(*file)?.descriptor, to_file_offset(*len)?)?;
            return Ok(None);
        }
        Step::SetLen { .. } => Call::Plain,
        Step::CreateDir { path, .. } | Step::RemoveFile { path } => Call::Path(checked_path(path)?),
        Step::Rename { from, to } => Call::Rename(checked_path(from)?, checked_path(to)?),
        Step::RemoveDir { path } => {
            let path = checked_path(path)?;
            match super::path::entry_paths(&files.directory, &path) {
                Ok(files) => Call::RemoveDirectory { path, files },
                Err(Errno::ENOENT) => return Ok(None),
                Err(errno) => return Err(errno),
            }
        }
    };
    Ok(Some(call))
}

/// Builds the ring operation for a call.
fn file_op(files: &mut DiskFiles, step: &Step, call: &mut Call) -> Result<FileOp, Errno> {
    let dir = files.directory.as_raw_fd();
    let descriptor = |file: &FileId| files.get(*file).map(|open| open.descriptor.as_raw_fd());
    Ok(match (step, call) {
        (Step::Open { mode, .. }, Call::Open(path)) => {
            FileOp::Open { dir, path: path.as_ptr(), flags: files.open_flags(*mode), mode: FILE_MODE }
        }
        (Step::Close { file }, _) => {
            let open = files.open.remove(file).ok_or(Errno::EBADF)?;
            FileOp::Close { fd: open.descriptor.into_raw_fd() }
        }
        (Step::Write { file, offset, data, durable }, Call::Write { done, pieces }) => {
            let max = if *durable { DURABLE_BYTES_MAX } else { WRITE_PIECE_BYTES as usize };
            fill_iovecs(data, *done, max, pieces);
            let flags = if *durable { libc::RWF_DSYNC } else { 0 };
            let offset = offset + *done as u64;
            let fd = descriptor(file)?;
            match pieces[..] {
                [piece] => FileOp::Write { fd, buf: piece.iov_base.cast(), len: piece.iov_len as u32, offset, flags },
                _ => FileOp::Writev { fd, vectors: pieces.as_ptr(), count: pieces.len() as u32, offset, flags },
            }
        }
        (Step::Read { file, offset, len }, Call::Read(buffer, leased)) => {
            let fd = files.readable(*file, leased.as_deref())?.descriptor.as_raw_fd();
            let offset = offset + buffer.len() as u64;
            let len = u32::try_from(len - buffer.len()).map_err(|_| Errno::EINVAL)?;
            FileOp::Read { fd, buf: buffer.spare_mut().as_mut_ptr().cast(), len, offset }
        }
        (Step::Sync { file }, _) => FileOp::Fdatasync { fd: descriptor(file)? },
        (Step::SyncAll { .. } | Step::Open { .. }, Call::Thread { event, outcome }) => {
            FileOp::Read { fd: event.as_raw_fd(), buf: outcome.as_mut_ptr(), len: 8, offset: u64::MAX }
        }
        (Step::SyncDir { .. }, Call::OpenDirectory(path)) => {
            let flags = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_CLOEXEC;
            FileOp::Open { dir, path: path.as_ptr(), flags, mode: 0 }
        }
        (Step::SyncDir { .. }, Call::SyncDirectory(opened)) => FileOp::Fsync { fd: opened.as_raw_fd() },
        (Step::Allocate { file, len }, _) => FileOp::Allocate { fd: descriptor(file)?, len: *len },
        (Step::SetLen { file, len }, _) => FileOp::Truncate { fd: descriptor(file)?, len: *len },
        (Step::CreateDir { .. }, Call::Path(path)) => FileOp::Mkdir { dir, path: path.as_ptr(), mode: DIRECTORY_MODE },
        (Step::RemoveFile { .. }, Call::Path(path)) => FileOp::Unlink { dir, path: path.as_ptr(), flags: 0 },
        (Step::Rename { .. }, Call::Rename(from, to)) => FileOp::Rename { dir, from: from.as_ptr(), to: to.as_ptr() },
        (Step::RemoveDir { .. }, Call::RemoveDirectory { path, files }) => match files.last() {
            Some(file) => FileOp::Unlink { dir, path: file.as_ptr(), flags: 0 },
            None => FileOp::Unlink { dir, path: path.as_ptr(), flags: libc::AT_REMOVEDIR },
        },
        (step, _) => unreachable!("call state does not match {step:?}"),
    })
}

/// Applies the result of an operation to its step.
fn finish_call(files: &mut DiskFiles, step: &Step, call: Call, outcome: Result<u32, Errno>) -> Result<Progress, Errno> {
    if outcome == Err(Errno::EINTR) {
        return Ok(Progress::Again(call));
    }
    match (step, call) {
        (Step::Open { file, path, mode }, Call::Open(_)) => {
            files.opened(*file, path, *mode, owned_fd(outcome?))?;
        }
        (Step::Write { file, data, .. }, Call::Write { done, pieces }) => {
            let written = outcome? as usize;
            let total: usize = data.iter().map(Bytes::len).sum();
            if written == 0 {
                return Err(Errno::EIO);
            }
            let reached = done + written;
            if reached < total {
                let resume_position = resume_position(reached, files.get(*file)?.direct, files.block);
                if resume_position == done {
                    return Err(Errno::EIO);
                }
                return Ok(Progress::Again(Call::Write { done: resume_position, pieces }));
            }
            assert_eq!(reached, total, "more was written than given");
        }
        (Step::Read { file, len, .. }, Call::Read(mut buffer, leased)) => {
            let read = outcome? as usize;
            let reached = buffer.len() + read;
            assert!(reached <= *len, "more was read than asked for");
            // SAFETY: The kernel initialized `read` more bytes.
            unsafe { buffer.set_len(reached) };
            // With direct I/O, a partial block means end of file.
            let at_end =
                read == 0 || (files.readable(*file, leased.as_deref())?.direct && !reached.is_multiple_of(files.block));
            if reached < *len && !at_end {
                return Ok(Progress::Again(Call::Read(buffer, leased)));
            }
            return Ok(Progress::Done(Some(files.buffers.freeze(buffer))));
        }
        // The file is open, and its extents were only read ahead.
        (Step::Open { .. }, Call::Thread { .. }) => {}
        (Step::SyncAll { .. }, Call::Thread { outcome: status, .. }) => {
            outcome?;
            match u64::from_ne_bytes(*status) - 1 {
                0 => {}
                errno => return Err(Errno::from_raw(errno as i32)),
            }
        }
        (Step::SyncDir { .. }, Call::OpenDirectory(_)) => {
            return Ok(Progress::Again(Call::SyncDirectory(owned_fd(outcome?))));
        }
        (Step::Allocate { file, len }, _) if outcome == Err(Errno::EOPNOTSUPP) => {
            extend(&files.get(*file)?.descriptor, *len)?
        }
        (Step::CreateDir { is_new: false, .. }, _) if outcome == Err(Errno::EEXIST) => {}
        (Step::RemoveFile { .. }, _) if outcome == Err(Errno::ENOENT) => {}
        (Step::RemoveDir { .. }, Call::RemoveDirectory { path, mut files }) => {
            if outcome != Err(Errno::ENOENT) {
                outcome?;
            }
            if files.pop().is_some() {
                return Ok(Progress::Again(Call::RemoveDirectory { path, files }));
            }
        }
        _ => {
            outcome?;
        }
    }
    Ok(Progress::Done(None))
}

/// Syncs the file system of `directory`, which is the log directory with this number.
pub(crate) fn sync_all(directory: &OwnedFd, log_dir: u8) -> Result<(), Errno> {
    nix::unistd::syncfs(directory)?;
    // On XFS, `syncfs` flushes the device cache only if it wrote something. `fdatasync` always does.
    let name = if log_dir == 0 { "superblock-a" } else { MARKER };
    match nix::fcntl::openat(directory, name, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty()) {
        // The directory is not initialized yet, so it has no records.
        Err(Errno::ENOENT) => Ok(()),
        file => nix::unistd::fdatasync(file?),
    }
}

/// Starts [`sync_all`].
fn spawn_sync_all(files: &DiskFiles, log_dir: u8) -> Result<Call, Errno> {
    // Report resource exhaustion with an errno that the shard retries.
    let to_errno = |error: std::io::Error| error.raw_os_error().map_or(Errno::ENOMEM, Errno::from_raw);
    let directory = files.log_dir(log_dir).try_clone().map_err(to_errno)?;

    let group = Arc::clone(&files.syncs[usize::from(log_dir)]);
    let ticket = group.ticket();
    spawn("syncfs", move || group.sync(ticket, || sync_all(&directory, log_dir)))
}

/// Starts [`ext4::precache_extents`] if `step` has opened a file for writing, and resources allow.
fn spawn_precache(files: &DiskFiles, step: &Step) -> Option<Call> {
    let Step::Open { file, mode: OpenMode { write: true, .. }, .. } = step else { return None };
    let descriptor = files.get(*file).ok()?.descriptor.try_clone().ok()?;
    spawn("extents", move || ext4::precache_extents(&descriptor)).ok()
}

/// Runs a system call that io_uring lacks on a new thread.
fn spawn(name: &str, call: impl FnOnce() -> Result<(), Errno> + Send + 'static) -> Result<Call, Errno> {
    let event = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?);
    let status = Arc::clone(&event);
    let run = move || {
        let errno = call().err().map_or(0, |errno| errno as u64);
        // A single write cannot overflow the counter.
        let _ = status.write(1 + errno);
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map_err(|_| Errno::ENOMEM)?;
    Ok(Call::Thread { event, outcome: Box::default() })
}

/// Fills `pieces` with vectors for up to `max` bytes of `data`, skipping the first `done`.
fn fill_iovecs(data: &[Bytes], done: usize, max: usize, pieces: &mut Vec<libc::iovec>) {
    pieces.clear();
    let mut skip = done;
    let mut bytes = 0;
    for piece in data {
        let from = skip.min(piece.len());
        skip -= from;
        let rest = (piece.len() - from).min(max - bytes);
        if rest > 0 {
            let base = piece[from..].as_ptr().cast_mut().cast();
            pieces.push(libc::iovec { iov_base: base, iov_len: rest });
            bytes += rest;
        }
        if pieces.len() == IOVECS_MAX || bytes == max {
            break;
        }
    }
}

/// Owns a descriptor that the kernel has just returned.
fn owned_fd(descriptor: u32) -> OwnedFd {
    // SAFETY: A successful open returns a new descriptor with no other owner.
    unsafe { OwnedFd::from_raw_fd(descriptor as i32) }
}

pub(crate) fn to_file_offset(len: u64) -> Result<i64, Errno> {
    i64::try_from(len).map_err(|_| Errno::EFBIG)
}

/// Builds an error that describes the failed step.
pub(crate) fn io_error(step: usize, errno: Errno, what: &Step, files: &DiskFiles) -> IoError {
    let name = |file: &FileId| {
        let leased = files.leased(*file);
        files.readable(*file, leased.as_deref()).map_or_else(|_| format!("{file:?}"), |open| open.path.clone())
    };
    let what = match what {
        Step::Open { path, mode, .. } => {
            let direct = if mode.direct { " for direct I/O" } else { "" };
            format!("open {path}{direct}")
        }
        Step::Close { file } => format!("close {}", name(file)),
        Step::Share { file } => format!("share {}", name(file)),
        Step::Write { file, offset, data, durable } => {
            let bytes: usize = data.iter().map(Bytes::len).sum();
            let durable = if *durable { " durably" } else { "" };
            format!("write {bytes} bytes at {offset} of {}{durable}", name(file))
        }
        Step::Read { file, offset, len } => format!("read {len} bytes at {offset} of {}", name(file)),
        Step::Sync { file } => format!("sync {}", name(file)),
        Step::SyncAll { .. } => "sync the file system".to_owned(),
        Step::SyncDir { path } => format!("sync the directory {path:?}"),
        Step::Allocate { file, len } => format!("allocate {len} bytes for {}", name(file)),
        Step::SetLen { file, len } => format!("set the length of {} to {len}", name(file)),
        Step::CreateDir { path, .. } => format!("create the directory {path}"),
        Step::Rename { from, to } => format!("rename {from} to {to}"),
        Step::RemoveFile { path } => format!("remove {path}"),
        Step::RemoveDir { path } => format!("remove the directory {path}"),
    };
    IoError { step, errno: errno as i32, what: format!("cannot {what}: {}", errno.desc()) }
}
