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
const BELIEVED: Duration = Duration::from_secs(3600);
/// Maximum unflushed versions kept per block.
const VERSIONS_MAX: usize = 4;

type Block = [u8; BLOCK];

/// Disk request counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Requests {
    /// Writes.
    pub writes: u64,
    /// Flushes.
    pub flushes: u64,
    /// Blocks that were written and not flushed when the power was cut, over all cuts.
    pub blocks_in_doubt: u64,
}

struct Platter {
    bytes: u64,
    /// Number of power cycles; identifies the current image file.
    life: u64,
    has_power: bool,
    left: Option<u64>,
    random: Random,
    /// Durable blocks.
    flushed: HashMap<u64, Box<Block>>,
    /// Unflushed versions of each block, oldest first.
    cached: BTreeMap<u64, Vec<Box<Block>>>,
    requests: Requests,
}

impl Platter {
    fn latest(&self, block: u64) -> Option<&Block> {
        let cached = self.cached.get(&block).and_then(|versions| versions.last());
        cached.or_else(|| self.flushed.get(&block)).map(|block| &**block)
    }

    /// Counts down to a scheduled cut. Fails if the power is off or `image` is stale.
    fn count(&mut self, image: INodeNo) -> Result<(), Errno> {
        if let Some(left) = &mut self.left {
            match left.checked_sub(1) {
                Some(fewer) => *left = fewer,
                None => self.cut(),
            }
        }
        if self.has_power && image == self.image() { Ok(()) } else { Err(Errno::EIO) }
    }

    fn image(&self) -> INodeNo {
        INodeNo(2 + self.life)
    }

    fn read(&self, offset: u64, size: usize) -> Vec<u8> {
        let end = (offset + size as u64).min(self.bytes);
        let mut read = Vec::with_capacity(size);
        let mut at = offset;
        while at < end {
            let (block, from) = (at / BLOCK as u64, (at % BLOCK as u64) as usize);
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
            let (number, from) = (at / BLOCK as u64, (at % BLOCK as u64) as usize);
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
        self.left = None;
        self.has_power = false;
        self.requests.blocks_in_doubt += self.cached.len() as u64;
        for (number, mut versions) in std::mem::take(&mut self.cached) {
            let landed = self.random.below(versions.len() + 1);
            if landed < versions.len() {
                self.flushed.insert(number, versions.swap_remove(landed));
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
struct Shown(Arc<Mutex<Platter>>);

impl Shown {
    fn platter(&self) -> MutexGuard<'_, Platter> {
        lock(&self.0)
    }
}

fn lock(platter: &Mutex<Platter>) -> MutexGuard<'_, Platter> {
    platter.lock().unwrap_or_else(PoisonError::into_inner)
}

fn name(life: u64) -> String {
    format!("image-{life}")
}

impl Filesystem for Shown {
    fn lookup(&self, _: &Request, _: INodeNo, wanted: &OsStr, reply: ReplyEntry) {
        let platter = self.platter();
        match *wanted == *name(platter.life) {
            true => reply.entry(&BELIEVED, &platter.attributes(platter.image()), Generation(0)),
            false => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, file: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&BELIEVED, &self.platter().attributes(file));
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
        let platter = self.platter();
        match platter.has_power && file == platter.image() {
            true => reply.data(&platter.read(offset, size as usize)),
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
        let mut platter = self.platter();
        match platter.count(file) {
            Ok(()) => {
                platter.requests.writes += 1;
                platter.write(offset, data);
                reply.written(data.len() as u32);
            }
            Err(error) => reply.error(error),
        }
    }

    fn fsync(&self, _: &Request, file: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let mut platter = self.platter();
        match platter.count(file) {
            Ok(()) => {
                platter.requests.flushes += 1;
                platter.flush();
                reply.ok();
            }
            Err(error) => reply.error(error),
        }
    }
}

/// A disk whose power can be cut. Requires root and a private mount namespace.
pub struct VolatileDisk {
    platter: Arc<Mutex<Platter>>,
    // Must be unmounted before the directory is removed.
    _session: BackgroundSession,
    folder: TempDir,
}

impl VolatileDisk {
    /// An empty disk of this size.
    ///
    /// # Errors
    /// If FUSE is unavailable or not permitted.
    pub fn new(bytes: u64, seed: u64) -> io::Result<Self> {
        let platter = Arc::new(Mutex::new(Platter {
            bytes,
            life: 0,
            has_power: true,
            left: None,
            random: Random::new(seed),
            flushed: HashMap::new(),
            cached: BTreeMap::new(),
            requests: Requests::default(),
        }));
        let folder = tempfile::Builder::new().prefix("corelog-disk-").tempdir()?;
        let session = Session::new(Shown(Arc::clone(&platter)), folder.path(), &Config::default())?.spawn()?;
        Ok(Self { platter, _session: session, folder })
    }

    /// Returns the image path for the current power cycle.
    #[must_use]
    pub fn image(&self) -> PathBuf {
        self.folder.path().join(name(lock(&self.platter).life))
    }

    /// Schedules a power cut after `requests` more writes and flushes.
    pub fn cut_after(&self, requests: u64) {
        lock(&self.platter).left = Some(requests);
    }

    /// Cuts the power, if it has not been cut yet.
    pub fn cut(&self) {
        let mut platter = lock(&self.platter);
        if platter.has_power {
            platter.cut();
        }
    }

    /// Restores the power.
    pub fn restore(&self) {
        let mut platter = lock(&self.platter);
        platter.has_power = true;
        platter.life += 1;
    }

    /// Returns the request counters.
    #[must_use]
    pub fn requests(&self) -> Requests {
        lock(&self.platter).requests
    }
}
