//! Whole-file operations on a [`Disk`].

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{DirEntry, Disk, ENOENT, FileId, IoError, OpenMode, Step};
use corelog_storage::recovery::{NO_SHARD, run_chain};

/// Returns the path of `name` in `dir`, which is empty for the root of the disk.
pub(crate) fn join(dir: &str, name: impl AsRef<str>) -> String {
    if dir.is_empty() { name.as_ref().to_owned() } else { format!("{dir}/{}", name.as_ref()) }
}

pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// The file system that has a node's directories.
pub struct Files<'a> {
    disk: &'a mut dyn Disk,
    ids: Ids,
}

impl<'a> Files<'a> {
    /// Paths are passed to `disk` as they are.
    pub fn new(disk: &'a mut dyn Disk) -> Self {
        Self { disk, ids: Ids::of_shard(NO_SHARD) }
    }

    pub(crate) fn run(&mut self, step: Step) -> Result<(), IoError> {
        self.disk.run(step).map(drop)
    }

    /// Returns the entries in the order of their names, or none if the directory does not exist.
    pub(crate) fn list(&mut self, dir: &str) -> Result<Vec<DirEntry>, IoError> {
        let mut entries = self.disk.list(dir)?;
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    pub(crate) fn file_len(&mut self, path: &str) -> Result<u64, IoError> {
        self.disk.file_len(path)
    }

    /// Runs `read` on an open file.
    pub(crate) fn with_file<T, E: From<IoError>>(
        &mut self,
        path: &str,
        read: impl FnOnce(&mut Self, FileId) -> Result<T, E>,
    ) -> Result<T, E> {
        self.with_mode(path, OpenMode::READ_BUFFERED, read)
    }

    /// Runs `access` on a file that is opened with `mode`.
    pub(crate) fn with_mode<T, E: From<IoError>>(
        &mut self,
        path: &str,
        mode: OpenMode,
        access: impl FnOnce(&mut Self, FileId) -> Result<T, E>,
    ) -> Result<T, E> {
        let file = self.ids.file();
        self.run(Step::Open { file, path: path.to_owned(), mode })?;
        let result = access(self, file);
        self.run(Step::Close { file })?;
        result
    }

    /// Returns fewer bytes at the end of the file.
    pub(crate) fn read_at(&mut self, file: FileId, offset: u64, len: usize) -> Result<Bytes, IoError> {
        self.disk.run(Step::Read { file, offset, len })
    }

    /// Returns the content of a file, or `None` if it does not exist.
    pub(crate) fn read(&mut self, path: &str) -> Result<Option<Vec<u8>>, IoError> {
        let content = self.with_file(path, |files, file| {
            let mut content = Vec::new();
            loop {
                let wanted = content.len().max(4096);
                let part = files.read_at(file, content.len() as u64, wanted)?;
                content.extend_from_slice(&part);
                if part.len() < wanted {
                    return Ok(content);
                }
            }
        });
        match content {
            Err(IoError { errno: ENOENT, .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    pub(crate) fn read_text(&mut self, path: &str) -> Result<Option<String>, IoError> {
        Ok(self.read(path)?.map(|content| String::from_utf8_lossy(&content).into_owned()))
    }

    /// Replaces the content of a file, and does not sync it.
    pub(crate) fn write(&mut self, path: &str, content: &[u8]) -> Result<(), IoError> {
        self.change(path, content.len() as u64, Some(content), false)
    }

    pub(crate) fn set_len(&mut self, path: &str, len: u64) -> Result<(), IoError> {
        self.change(path, len, None, false)
    }

    /// Replaces a file atomically and durably.
    pub(crate) fn replace(&mut self, path: &str, content: &[u8]) -> Result<(), IoError> {
        let temporary = format!("{path}.tmp");
        self.change(&temporary, content.len() as u64, Some(content), true)?;
        self.run(Step::Rename { from: temporary, to: path.to_owned() })?;
        self.run(Step::SyncDir { path: parent(path).to_owned() })
    }

    fn change(&mut self, path: &str, len: u64, content: Option<&[u8]>, is_synced: bool) -> Result<(), IoError> {
        let file = self.ids.file();
        let mut steps = vec![Step::Open { file, path: path.to_owned(), mode: OpenMode::BUFFERED }];
        if let Some(content) = content.filter(|content| !content.is_empty()) {
            let data = [Bytes::copy_from_slice(content)].into_iter().collect();
            steps.push(Step::Write { file, offset: 0, data, durable: false });
        }
        steps.push(Step::SetLen { file, len });
        if is_synced {
            steps.push(Step::Sync { file });
        }
        steps.push(Step::Close { file });
        run_chain(self.disk, steps).map(drop)
    }

    /// Does nothing if `from` does not exist, because an earlier attempt has renamed it.
    pub(crate) fn rename(&mut self, from: &str, to: &str) -> Result<(), IoError> {
        match self.run(Step::Rename { from: from.to_owned(), to: to.to_owned() }) {
            Err(IoError { errno: ENOENT, .. }) => Ok(()),
            result => result,
        }
    }
}
