//! A copy-on-write view of a data directory, on which a dry run can recover it.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_base::io::{DirEntry, Disk, EEXIST, EIO, ENOENT, FileId, IoError, Step};
use corelog_storage::paths;

use crate::Files;
use crate::files::join;

/// The index of the data directory in [`Overlay::nodes`].
const ROOT: usize = 0;

/// A [`Disk`] that only reads from another, and keeps all changes in memory. It takes no locks.
pub struct Overlay<'a> {
    files: Files<'a>,
    nodes: Vec<Node>,
    open: BTreeMap<FileId, usize>,
}

/// A file or a directory.
#[derive(Default)]
struct Node {
    is_dir: bool,
    /// The path of its original. A directory has none once its entries are loaded.
    source: Option<String>,
    /// The nodes in a directory.
    entries: BTreeMap<String, usize>,
    len: u64,
    /// The number of bytes of the original that no truncation has removed.
    source_len: u64,
    /// The position and the data of each write, oldest first.
    writes: Vec<(u64, Bytes)>,
}

impl Node {
    fn original(path: String, is_dir: bool, len: u64) -> Self {
        Self { is_dir, source: Some(path), len, source_len: len, ..Self::default() }
    }

    fn set_len(&mut self, len: u64) {
        self.len = len;
        self.source_len = self.source_len.min(len);
        for (position, data) in &mut self.writes {
            data.truncate(len.saturating_sub(*position) as usize);
        }
    }
}

fn error(errno: i32, what: &str) -> IoError {
    IoError { step: 0, errno, what: what.to_owned() }
}

impl<'a> Overlay<'a> {
    /// `log_dirs` has the paths on `disk` of the log directories, in the order of their numbers. They take the place of the links in
    /// the first, which may be outdated.
    ///
    /// # Errors
    /// An I/O error.
    pub fn new(disk: &'a mut dyn Disk, log_dirs: &[&str]) -> Result<Self, IoError> {
        let nodes = log_dirs.iter().map(|dir| Node::original((*dir).to_owned(), true, 0)).collect();
        let mut overlay = Self { files: Files::new(disk), nodes, open: BTreeMap::new() };
        for number in 1..log_dirs.len() {
            overlay.entries(ROOT)?.insert(paths::log_dir(number as u8), number);
        }
        Ok(overlay)
    }

    fn entries(&mut self, dir: usize) -> Result<&mut BTreeMap<String, usize>, IoError> {
        if let Some(source) = self.nodes[dir].source.clone() {
            for DirEntry { name, is_dir, len } in self.files.list(&source)? {
                let node = self.add(Node::original(join(&source, &name), is_dir, len));
                self.nodes[dir].entries.insert(name, node);
            }
            self.nodes[dir].source = None;
        }
        Ok(&mut self.nodes[dir].entries)
    }

    fn add(&mut self, node: Node) -> usize {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn find(&mut self, path: &str) -> Result<Option<usize>, IoError> {
        let mut node = ROOT;
        for name in path.split_terminator('/') {
            let Some(entry) = self.entries(node)?.get(name) else { return Ok(None) };
            node = *entry;
        }
        Ok(Some(node))
    }

    fn link(&mut self, path: &str, node: usize) -> Result<(), IoError> {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        let dir = self.find(dir)?.ok_or_else(|| error(ENOENT, path))?;
        self.entries(dir)?.insert(name.to_owned(), node);
        Ok(())
    }

    fn unlink(&mut self, path: &str) -> Result<(), IoError> {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        if let Some(dir) = self.find(dir)? {
            self.entries(dir)?.remove(name);
        }
        Ok(())
    }

    fn create(&mut self, path: &str, is_dir: bool) -> Result<usize, IoError> {
        let node = self.add(Node { is_dir, ..Node::default() });
        self.link(path, node)?;
        Ok(node)
    }

    fn file(&mut self, file: FileId) -> &mut Node {
        &mut self.nodes[self.open[&file]]
    }

    fn read(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, IoError> {
        let node = &self.nodes[self.open[&file]];
        let len = len.min(node.len.saturating_sub(offset) as usize);

        let mut content = Vec::new();
        if let Some(source) = &node.source {
            let len = len.min(node.source_len.saturating_sub(offset) as usize);
            content = self.files.with_file(source, |files, file| files.read_at(file, offset, len))?.into();
        }
        content.resize(len, 0);

        for (position, data) in &node.writes {
            let data = data.get(offset.saturating_sub(*position) as usize..).unwrap_or_default();
            let target = content.get_mut(position.saturating_sub(offset) as usize..).unwrap_or_default();
            let count = data.len().min(target.len());
            target[..count].copy_from_slice(&data[..count]);
        }
        Ok(content.into())
    }
}

impl Disk for Overlay<'_> {
    fn run(&mut self, step: Step) -> Result<Bytes, IoError> {
        match step {
            Step::Open { file, path, mode } => {
                let node = match self.find(&path)? {
                    Some(node) => node,
                    None if mode.create => self.create(&path, false)?,
                    None => return Err(error(ENOENT, &path)),
                };
                self.open.insert(file, node);
            }
            Step::Close { file } => {
                self.open.remove(&file);
            }
            Step::Read { file, offset, len } => return self.read(file, offset, len),
            Step::Write { file, mut offset, data, .. } => {
                let node = self.file(file);
                for buffer in data.iter() {
                    node.writes.push((offset, buffer.clone()));
                    offset += buffer.len() as u64;
                    node.len = node.len.max(offset);
                }
            }
            Step::Allocate { file, len } => {
                let node = self.file(file);
                node.len = node.len.max(len);
            }
            Step::SetLen { file, len } => self.file(file).set_len(len),
            Step::CreateDir { path, is_new } => {
                if self.find(&path)?.is_none() {
                    self.create(&path, true)?;
                } else if is_new {
                    return Err(error(EEXIST, &path));
                }
            }
            Step::Rename { from, to } => {
                let node = self.find(&from)?.ok_or_else(|| error(ENOENT, &from))?;
                self.unlink(&from)?;
                self.link(&to, node)?;
            }
            Step::RemoveFile { path } | Step::RemoveDir { path } => self.unlink(&path)?,
            Step::Sync { .. } | Step::SyncDir { .. } | Step::SyncAll { .. } => {}
            Step::Share { .. } => return Err(error(EIO, "a dry run cannot lease a file")),
        }
        Ok(Bytes::new())
    }

    fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, IoError> {
        let Some(dir) = self.find(path)? else { return Ok(Vec::new()) };
        let mut entries = Vec::new();
        for (name, node) in self.entries(dir)?.clone() {
            let Node { is_dir, len, .. } = self.nodes[node];
            entries.push(DirEntry { name, is_dir, len: if is_dir { 0 } else { len } });
        }
        Ok(entries)
    }

    /// Returns the least value, which fits every data directory.
    fn block_size(&self) -> usize {
        512
    }
}
