//! File system semantics of each [`Step`].
//!
//! Invariant: valid steps fail with the same `errno` as on Linux. Steps that a shard must never issue panic.

use std::collections::BTreeSet;

use bytes::Bytes;
use corelog_base::io::{EEXIST, ENOENT, EWOULDBLOCK, FileId, OpenMode, Step};

use super::{FaultDisk, OpenFile, UNUSED_MAX, USED_IDS_MAX};
use crate::content::File;
use crate::namespace::{Node, parent};

/// Not a directory.
const ENOTDIR: i32 = 20;
/// Is a directory.
const EISDIR: i32 = 21;
/// Invalid argument.
const EINVAL: i32 = 22;
/// Directory not empty.
const ENOTEMPTY: i32 = 39;

/// Larger reads indicate a bug in the shard.
const READ_BYTES_MAX: usize = 1 << 30;

impl FaultDisk {
    /// Executes a step that started at `began`. Errors are `errno` values.
    pub(super) fn perform(&mut self, step: &Step, began: u64) -> Result<Bytes, i32> {
        self.check_limits(step)?;

        let now = self.clock;
        match step {
            Step::Open { file, path, mode } => self.open(*file, path, *mode)?,
            Step::Close { file } => self.close(*file),
            Step::Share { file } => return Ok(self.share(*file)),
            Step::Write { file, offset, data, durable } => self.write(*file, *offset, data, *durable)?,
            Step::Read { file, offset, len } => {
                let opened = self.opened(*file);
                self.check_aligned(opened, *offset, *len);
                assert!(*len <= READ_BYTES_MAX, "oversized read of {len} bytes at {offset}");
                return Ok(Bytes::from(match (opened.inode, opened.mode.direct) {
                    (inode, true) => self.files[inode].read(*offset, *len),
                    (inode, false) => self.read_cached(inode, *offset, *len),
                }));
            }
            Step::Sync { file } => {
                let inode = self.opened(*file).inode;
                self.files[inode].sync(began);
            }
            Step::SyncAll { log_dir } => {
                // Each log directory may be a file system of its own.
                self.files.sync(began, &self.names.files_outside(*log_dir));
                self.names.sync_all(began, *log_dir);
                self.collect_unused();
            }
            Step::SyncDir { path } => {
                self.check_dir(path)?;
                self.names.sync(began, path);
                self.collect_unused();
            }
            Step::Allocate { file, len } => {
                if *len == 0 {
                    return Err(EINVAL);
                }
                self.reserve(*file, *len)?;
            }
            Step::SetLen { file, len } => {
                let inode = self.opened_for_writing(*file).inode;
                self.before_set_len(inode, *len);
                self.files[inode].set_len(now, *len);
                self.space.invalidate();
            }
            Step::CreateDir { path, is_new } => {
                self.check_parent(path)?;
                match self.node(path) {
                    Some(_) if *is_new => return Err(EEXIST),
                    Some(_) => {}
                    None => self.names.create(now, path, Node::Dir),
                }
            }
            Step::Rename { from, to } => self.rename(from, to)?,
            Step::RemoveFile { path } => self.remove_file(path)?,
            Step::RemoveDir { path } => self.remove_dir(path)?,
        }
        Ok(Bytes::new())
    }

    fn open(&mut self, file: FileId, path: &str, mode: OpenMode) -> Result<(), i32> {
        assert!(self.used_ids.insert(file) || self.allows_id_reuse, "{file:?} is used twice");
        if self.used_ids.len() > USED_IDS_MAX {
            self.used_ids.pop_first();
        }
        self.check_parent(path)?;
        let inode = match self.node(path) {
            Some(Node::File(inode)) => inode,
            Some(Node::Dir) => return Err(EISDIR),
            None if !mode.create => return Err(ENOENT),
            None => {
                let inode = self.add(File::new(self.block));
                self.names.create(self.clock, path, Node::File(inode));
                inode
            }
        };
        if mode.lock && !self.locks.insert(inode) {
            return Err(EWOULDBLOCK);
        }
        self.open.insert(file, OpenFile { inode, path: path.to_owned(), mode });
        Ok(())
    }

    fn close(&mut self, file: FileId) {
        if let Some(opened) = self.open.remove(&file)
            && opened.mode.lock
        {
            self.locks.remove(&opened.inode);
        }
        self.space.invalidate();
    }

    /// Performs a vectored write.
    pub(super) fn write(&mut self, file: FileId, offset: u64, data: &[Bytes], durable: bool) -> Result<(), i32> {
        let opened = self.opened_for_writing(file);
        let inode = opened.inode;
        let direct = opened.mode.direct;
        if direct {
            self.before_direct_write(inode, offset, data.iter().map(Bytes::len).sum());
        }
        let mut at = offset;
        for piece in data {
            self.check_aligned(self.opened(file), at, piece.len());
            let aligned = (piece.as_ptr() as usize).is_multiple_of(self.block);
            assert!(!direct || aligned, "direct write from an unaligned buffer");
            self.write_bytes(inode, at, piece, durable)?;
            at += piece.len() as u64;
        }
        Ok(())
    }

    /// Writes some of the blocks of a write that fails.
    pub(super) fn write_in_part(&mut self, file: FileId, offset: u64, data: &[Bytes]) {
        let inode = self.opened_for_writing(file).inode;
        let mut at = offset;
        for block in data.iter().flat_map(|piece| piece.chunks(self.block)) {
            if self.random.chance(50) {
                self.files[inode].write(self.clock, at, block, false);
            }
            at += block.len() as u64;
        }
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), i32> {
        check_name(from)?;
        check_name(to)?;
        self.check_parent(from)?;
        self.check_parent(to)?;
        let moved = self.node(from).ok_or(ENOENT)?;
        let is_below = |path: &str, dir: &str| path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'));
        if is_below(to, from) {
            return Err(EINVAL);
        }
        if is_below(from, to) {
            return Err(ENOTEMPTY);
        }
        match (moved, self.node(to)) {
            _ if from == to => return Ok(()),
            (Node::Dir, Some(Node::File(_))) => return Err(ENOTDIR),
            (Node::File(_), Some(Node::Dir)) => return Err(EISDIR),
            (Node::Dir, Some(Node::Dir)) if self.names.children(to).next().is_some() => return Err(ENOTEMPTY),
            (_, Some(Node::File(_))) => self.unlinked += 1,
            _ => {}
        }
        self.names.rename(self.clock, from, to);
        self.space.invalidate();
        Ok(())
    }

    fn remove_file(&mut self, path: &str) -> Result<(), i32> {
        match self.check_parent(path) {
            Err(ENOENT) => return Ok(()),
            checked => checked?,
        }
        match self.node(path) {
            None => {}
            Some(Node::Dir) => return Err(EISDIR),
            Some(Node::File(_)) => {
                self.names.remove(self.clock, path);
                self.unlinked += 1;
                self.space.invalidate();
            }
        }
        Ok(())
    }

    fn remove_dir(&mut self, path: &str) -> Result<(), i32> {
        match self.check_dir(path) {
            Err(ENOENT) => return Ok(()),
            checked => checked?,
        }
        let inside: Vec<String> = self.names.children(path).map(|(name, _)| name.to_owned()).collect();
        for name in inside {
            self.remove_file(&name)?;
        }
        self.names.remove(self.clock, path);
        Ok(())
    }

    pub(super) fn node(&self, path: &str) -> Option<Node> {
        self.names.visible.get(path).copied()
    }

    /// Checks that `path` is valid and its parent is a directory.
    fn check_parent(&self, path: &str) -> Result<(), i32> {
        check_name(path)?;
        match parent(path) {
            "" => Ok(()),
            above => self.check_dir(above),
        }
    }

    pub(super) fn check_dir(&self, path: &str) -> Result<(), i32> {
        match self.node(path) {
            _ if path.is_empty() => Ok(()),
            Some(Node::Dir) => Ok(()),
            Some(Node::File(_)) => Err(ENOTDIR),
            None => Err(self.check_parent(path).err().unwrap_or(ENOENT)),
        }
    }

    pub(super) fn opened(&self, file: FileId) -> &OpenFile {
        self.open.get(&file).unwrap_or_else(|| panic!("{file:?} is not open"))
    }

    pub(super) fn opened_for_writing(&self, file: FileId) -> &OpenFile {
        let opened = self.opened(file);
        assert!(opened.mode.write, "{} is open for reading only", opened.path);
        opened
    }

    fn check_aligned(&self, opened: &OpenFile, offset: u64, len: usize) {
        let aligned = offset.is_multiple_of(self.block as u64) && len.is_multiple_of(self.block);
        assert!(!opened.mode.direct || aligned, "direct I/O on {} at {offset} with {len} bytes", opened.path);
    }

    /// Allocates an inode for `file`.
    pub(super) fn add(&mut self, file: File) -> usize {
        if let Some(inode) = self.unused.pop() {
            self.files[inode] = file;
            self.cache.remove(inode);
            return inode;
        }
        self.files.push(file);
        self.files.len() - 1
    }

    /// Frees unreferenced inodes once enough files have been unlinked.
    fn collect_unused(&mut self) {
        if self.unlinked < UNUSED_MAX {
            return;
        }
        self.unlinked = 0;
        let open = self.open.values().map(|opened| opened.inode);
        let used: BTreeSet<usize> = self.names.files().chain(open).chain(self.locks.iter().copied()).collect();
        self.unused = (0..self.files.len()).filter(|inode| !used.contains(inode)).collect();
        for inode in &self.unused {
            self.files[*inode] = File::new(self.block);
        }
    }
}

/// Rejects paths that could escape the data directory.
pub(super) fn check_name(path: &str) -> Result<(), i32> {
    let is_contained =
        path.split('/').all(|name| !name.is_empty() && name != "." && name != ".." && !name.contains('\0'));
    if is_contained { Ok(()) } else { Err(EINVAL) }
}
