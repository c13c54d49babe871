//! Small synchronous in-memory disk for fuzzing.
//!
//! Panics if a path escapes the data directory, or if the number of operations indicates an endless loop. Returns
//! `ENOSPC` when full.

use std::collections::{BTreeMap, HashMap, VecDeque};

use bytes::Bytes;
use corelog_base::io::{DirEntry, Disk, EEXIST, ENOENT, ENOSPC, FileId, FileRange, IoError, OpId, Step};
use corelog_shard::recovery::run_chain;
use corelog_tests::sim::disk::Advance;
use corelog_tests::sim::node::NodeDisk;

/// The unit of direct I/O.
pub(crate) const BLOCK: usize = 4096;

/// Total capacity.
const DISK_BYTES_MAX: usize = 4 << 20;

const STEPS_MAX: u32 = 100_000;

/// An in-memory file system without faults.
#[derive(Default)]
pub(crate) struct FuzzDisk {
    /// Maps a path to its index in `files`, or to `None` for a directory.
    names: BTreeMap<String, Option<usize>>,
    files: Vec<Vec<u8>>,
    open: HashMap<FileId, usize>,
    steps: u32,
    completed: VecDeque<Advance>,
}

impl FuzzDisk {
    /// Creates a disk with the given paths and contents.
    pub(crate) fn with_files<'a>(files: impl Iterator<Item = (&'a str, Vec<u8>)>) -> Self {
        let mut disk = Self::default();
        for (path, content) in files {
            let mut dir = path;
            while let Some((parent, _)) = dir.rsplit_once('/') {
                disk.names.insert(parent.to_owned(), None);
                dir = parent;
            }
            disk.names.insert(path.to_owned(), Some(disk.files.len()));
            disk.files.push(content);
        }
        disk
    }

    fn has_dir(&self, path: &str) -> bool {
        path.is_empty() || self.names.get(path) == Some(&None)
    }

    fn resize(&mut self, file: usize, len: u64) -> Result<(), i32> {
        let others: usize = self.files.iter().map(Vec::len).sum::<usize>() - self.files[file].len();
        let len = usize::try_from(len).ok().filter(|len| others.saturating_add(*len) <= DISK_BYTES_MAX);
        self.files[file].resize(len.ok_or(ENOSPC)?, 0);
        Ok(())
    }

    fn file(&self, file: FileId) -> usize {
        *self.open.get(&file).unwrap_or_else(|| panic!("{file:?} is not open"))
    }

    fn perform(&mut self, step: Step) -> Result<Bytes, i32> {
        match step {
            Step::Open { file, path, mode } => {
                check_path(&path);
                let inode = match self.names.get(&path) {
                    Some(Some(inode)) => *inode,
                    None if mode.create && self.has_dir(parent(&path)) => {
                        self.names.insert(path, Some(self.files.len()));
                        self.files.push(Vec::new());
                        self.files.len() - 1
                    }
                    _ => return Err(ENOENT),
                };
                assert!(self.open.insert(file, inode).is_none(), "{file:?} is used twice");
            }
            Step::Close { file } => {
                self.open.remove(&file);
            }
            // The file stays open until the target ends.
            Step::Share { .. } => {}
            Step::Write { file, offset, data, .. } => {
                let inode = self.file(file);
                let data = data.concat();
                let end = offset.checked_add(data.len() as u64).ok_or(ENOSPC)?;
                if end > self.files[inode].len() as u64 {
                    self.resize(inode, end)?;
                }
                self.files[inode][offset as usize..end as usize].copy_from_slice(&data);
            }
            Step::Read { file, offset, len } => {
                let content = &self.files[self.file(file)];
                let begin = usize::try_from(offset).unwrap_or(usize::MAX).min(content.len());
                return Ok(Bytes::copy_from_slice(&content[begin..begin.saturating_add(len).min(content.len())]));
            }
            Step::Allocate { file, len } => {
                let inode = self.file(file);
                if len > self.files[inode].len() as u64 {
                    self.resize(inode, len)?;
                }
            }
            Step::SetLen { file, len } => self.resize(self.file(file), len)?,
            Step::Sync { file } => {
                self.file(file);
            }
            Step::SyncAll => {}
            Step::SyncDir { path } => return if self.has_dir(&path) { Ok(Bytes::new()) } else { Err(ENOENT) },
            Step::CreateDir { path, is_new } => {
                check_path(&path);
                if is_new && self.names.contains_key(&path) {
                    return Err(EEXIST);
                }
                if !self.has_dir(parent(&path)) {
                    return Err(ENOENT);
                }
                self.names.entry(path).or_insert(None);
            }
            Step::Rename { from, to } => self.rename(&from, &to)?,
            Step::RemoveFile { path } => {
                check_path(&path);
                self.names.remove(&path);
            }
            Step::RemoveDir { path } => {
                check_path(&path);
                self.names.retain(|name, _| *name != path && parent(name) != path);
            }
        }
        Ok(Bytes::new())
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), i32> {
        check_path(from);
        check_path(to);
        if !self.names.contains_key(from) || !self.has_dir(parent(to)) {
            return Err(ENOENT);
        }
        let moves = |name: &String| name == from || parent(name) == from;
        let moved: Vec<String> = self.names.keys().filter(|name| moves(name)).cloned().collect();
        for name in moved {
            let node = self.names.remove(&name).expect("the name was just listed");
            self.names.insert(format!("{to}{}", &name[from.len()..]), node);
        }
        Ok(())
    }
}

impl Disk for FuzzDisk {
    fn run(&mut self, step: Step) -> Result<Bytes, IoError> {
        self.steps += 1;
        assert!(self.steps < STEPS_MAX, "too many disk operations: {step:?}");
        self.perform(step).map_err(|errno| IoError { step: 0, errno, what: String::from("a step") })
    }

    fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, IoError> {
        let inside = self.names.iter().filter(|(name, _)| parent(name) == path);
        let entry = |(name, node): (&String, &Option<usize>)| DirEntry {
            name: name.rsplit('/').next().unwrap_or(name).to_owned(),
            is_dir: node.is_none(),
            len: node.map_or(0, |file| self.files[file].len() as u64),
        };
        Ok(inside.map(entry).collect())
    }

    fn block_size(&self) -> usize {
        BLOCK
    }
}

impl NodeDisk for FuzzDisk {
    fn submit(&mut self, op: OpId, steps: impl IntoIterator<Item = Step>) {
        let result = run_chain(self, steps);
        self.completed.push_back(Advance::Done(op, result));
    }
    fn advance(&mut self) -> Advance {
        self.completed.pop_front().unwrap_or(Advance::Idle)
    }
    fn in_flight(&self) -> usize {
        self.completed.len()
    }
    fn is_off(&self) -> bool {
        false
    }
    fn send(&mut self, range: &FileRange) -> Option<Vec<u8>> {
        // The targets never look at responses.
        Some(vec![0; range.len])
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn check_path(path: &str) {
    let is_inside = path.split('/').all(|name| !name.is_empty() && name != "." && name != "..");
    assert!(is_inside && !path.contains('\0'), "{path:?} is outside the data directory");
}
