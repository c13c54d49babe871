//! FUSE-backed disk image with a volatile write cache, to be mounted through a loop device.
//!
//! Fault model: a write is durable once a later flush completes. At a power cut, each unflushed 4 KiB block
//! independently keeps its old contents or a recent version. Requests then fail until power is restored. Each power
//! cycle exposes a new image file, so stale requests cannot reach it.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, Generation, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyWrite, Request, Session, WriteFlags,
};
use tempfile::TempDir;

use crate::sim::random::Random;

const BLOCK: usize = 4096;
/// How long the kernel may cache entries and attributes.
const ATTRIBUTE_TTL: Duration = Duration::from_secs(3600);
/// Maximum unflushed versions kept per block.
const VERSIONS_MAX: usize = 4;

type Block = [u8; BLOCK];

/// Disk request counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskStats {
    /// Writes.
    pub writes: u64,
    /// Flushes.
    pub flushes: u64,
    /// Blocks that were written and not flushed when the power was cut, over all cuts.
    pub blocks_in_doubt: u64,
}

struct DiskState {
    bytes: u64,
    /// Number of power cycles; identifies the current image file.
    generation: u64,
    has_power: bool,
    requests_until_cut: Option<u64>,
    random: Random,
    /// Durable blocks.
    flushed: HashMap<u64, Box<Block>>,
    /// Unflushed versions of each block, oldest first.
    cached: BTreeMap<u64, Vec<Box<Block>>>,
    requests: DiskStats,
}

impl DiskState {
    fn latest(&self, block: u64) -> Option<&Block> {
        let cached = self.cached.get(&block).and_then(|versions| versions.last());
        cached.or_else(|| self.flushed.get(&block)).map(|block| &**block)
    }

    /// Counts down to a scheduled cut. Fails if the power is off or `image` is stale.
    fn count(&mut self, image: INodeNo) -> Result<(), Errno> {
        if let Some(requests_until_cut) = &mut self.requests_until_cut {
            match requests_until_cut.checked_sub(1) {
                Some(fewer) => *requests_until_cut = fewer,
                None => self.cut(),
            }
        }
        if self.has_power && image == self.image() { Ok(()) } else { Err(Errno::EIO) }
    }

    fn image(&self) -> INodeNo {
        INodeNo(2 + self.generation)
    }

    fn read(&self, offset: u64, size: usize) -> Vec<u8> {
        let end = (offset + size as u64).min(self.bytes);
        let mut read = Vec::with_capacity(size);
        let mut at = offset;
        while at < end {
            let block = at / BLOCK as u64;
            let from = (at % BLOCK as u64) as usize;
            let to = BLOCK.min(from + (end - at) as usize);
            match self.latest(block) {
                Some(block) => read.extend_from_slice(&block[from..to]),
                None => read.resize(read.len() + to - from, 0),
            }
            at += (to - from) as u64;
        }
        read
    }

    fn write(&mut self, offset: u64, mut data: &[u8]) {
        let mut at = offset;
        while !data.is_empty() {
            let number = at / BLOCK as u64;
            let from = (at % BLOCK as u64) as usize;
            let (part, rest) = data.split_at(data.len().min(BLOCK - from));
            let mut block = Box::new(self.latest(number).copied().unwrap_or([0; BLOCK]));
            block[from..from + part.len()].copy_from_slice(part);
            let versions = self.cached.entry(number).or_default();
            if versions.len() == VERSIONS_MAX {
                versions.remove(0);
            }
            versions.push(block);
            at += part.len() as u64;
            data = rest;
        }
    }

    fn flush(&mut self) {
        for (number, versions) in std::mem::take(&mut self.cached) {
            self.flushed.extend(versions.into_iter().next_back().map(|block| (number, block)));
        }
    }

    fn cut(&mut self) {
        self.requests_until_cut = None;
        self.has_power = false;
        self.requests.blocks_in_doubt += self.cached.len() as u64;
        for (number, mut versions) in std::mem::take(&mut self.cached) {
            let survivor = self.random.below(versions.len() + 1);
            if survivor < versions.len() {
                self.flushed.insert(number, versions.swap_remove(survivor));
            }
        }
    }

    fn attributes(&self, file: INodeNo) -> FileAttr {
        let is_root = file == INodeNo::ROOT;
        FileAttr {
            ino: file,
            size: if is_root { 0 } else { self.bytes },
            blocks: if is_root { 0 } else { self.bytes / 512 },
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if is_root { FileType::Directory } else { FileType::RegularFile },
            perm: if is_root { 0o755 } else { 0o644 },
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: BLOCK as u32,
            flags: 0,
        }
    }
}

/// The FUSE file system that contains the image.
struct ImageFs(Arc<Mutex<DiskState>>);

impl ImageFs {
    fn state(&self) -> MutexGuard<'_, DiskState> {
        lock(&self.0)
    }
}

fn lock(state: &Mutex<DiskState>) -> MutexGuard<'_, DiskState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn name(generation: u64) -> String {
    format!("image-{generation}")
}

impl Filesystem for ImageFs {
    fn lookup(&self, _: &Request, _: INodeNo, wanted: &OsStr, reply: ReplyEntry) {
        let state = self.state();
        match *wanted == *name(state.generation) {
            true => reply.entry(&ATTRIBUTE_TTL, &state.attributes(state.image()), Generation(0)),
            false => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, file: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&ATTRIBUTE_TTL, &self.state().attributes(file));
    }

    fn read(
        &self,
        _: &Request,
        file: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let state = self.state();
        match state.has_power && file == state.image() {
            true => reply.data(&state.read(offset, size as usize)),
            false => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        file: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut state = self.state();
        match state.count(file) {
            Ok(()) => {
                state.requests.writes += 1;
                state.write(offset, data);
                reply.written(data.len() as u32);
            }
            Err(error) => reply.error(error),
        }
    }

    fn fsync(&self, _: &Request, file: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut state = self.state();
        match state.count(file) {
            Ok(()) => {
                state.requests.flushes += 1;
                state.flush();
                reply.ok();
            }
            Err(error) => reply.error(error),
        }
    }
}

/// A disk whose power can be cut. Requires root and a private mount namespace.
pub struct VolatileDisk {
    state: Arc<Mutex<DiskState>>,
    // Must be unmounted before the directory is removed.
    _session: BackgroundSession,
    dir: TempDir,
}

impl VolatileDisk {
    /// An empty disk of this size.
    ///
    /// # Errors
    /// If FUSE is unavailable or not permitted.
    pub fn new(bytes: u64, seed: u64) -> io::Result<Self> {
        let state = Arc::new(Mutex::new(DiskState {
            bytes,
            generation: 0,
            has_power: true,
            requests_until_cut: None,
            random: Random::new(seed),
            flushed: HashMap::new(),
            cached: BTreeMap::new(),
            requests: DiskStats::default(),
        }));
        let dir = tempfile::Builder::new().prefix("corelog-disk-").tempdir()?;
        let session = Session::new(ImageFs(Arc::clone(&state)), dir.path(), &Config::default())?.spawn()?;
        Ok(Self { state, _session: session, dir })
    }

    /// Returns the image path for the current power cycle.
    #[must_use]
    pub fn image(&self) -> PathBuf {
        self.dir.path().join(name(lock(&self.state).generation))
    }

    /// Schedules a power cut after `requests` more writes and flushes.
    pub fn cut_after(&self, requests: u64) {
        lock(&self.state).requests_until_cut = Some(requests);
    }

    /// Cuts the power, if it has not been cut yet.
    pub fn cut(&self) {
        let mut state = lock(&self.state);
        if state.has_power {
            state.cut();
        }
    }

    /// Restores the power.
    pub fn restore(&self) {
        let mut state = lock(&self.state);
        state.has_power = true;
        state.generation += 1;
    }

    /// Returns the request counters.
    #[must_use]
    pub fn requests(&self) -> DiskStats {
        lock(&self.state).requests
    }
}
