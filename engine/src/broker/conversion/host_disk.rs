//! Buffered, blocking file operations on absolute paths, for directories that are not Corelog's yet.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use corelog_adoption::Directories;
use corelog_base::io::{DirEntry, Disk, EIO, FileId, IoError, Step};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

pub(super) struct HostDisk {
    /// The directories whose file systems [`Step::SyncAll`] syncs. Paths are the host's, so all count as log directory 0.
    roots: Vec<String>,
    open: BTreeMap<FileId, (File, String)>,
}

impl HostDisk {
    pub(super) fn new(directories: &Directories) -> Self {
        Self { roots: directories.all().cloned().collect(), open: BTreeMap::new() }
    }

    fn change(&mut self, step: &Step) -> io::Result<()> {
        let tolerate = |kind, result: io::Result<()>| {
            result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
        };
        match step {
            Step::Open { file, path, mode } => {
                let opened =
                    File::options().read(true).write(mode.write).create(mode.create).truncate(false).open(path)?;

                // Read-ahead would fetch far more than the few batches that are needed. It is only advice.
                let _ = posix_fadvise(&opened, 0, 0, PosixFadviseAdvice::POSIX_FADV_RANDOM);
                self.open.insert(*file, (opened, path.clone()));
                Ok(())
            }
            Step::Close { file } => {
                self.open.remove(file);
                Ok(())
            }
            Step::Write { file, offset, data, durable: false } => {
                self.open[file].0.write_all_at(&data.concat(), *offset)
            }
            Step::SetLen { file, len } => self.open[file].0.set_len(*len),
            Step::Sync { file } => self.open[file].0.sync_all(),
            Step::SyncDir { path } => File::open(path)?.sync_all(),
            Step::SyncAll { .. } => self.roots.iter().try_for_each(|root| Ok(nix::unistd::syncfs(File::open(root)?)?)),
            Step::CreateDir { path, is_new: false } => tolerate(ErrorKind::AlreadyExists, fs::create_dir(path)),
            Step::Rename { from, to } => fs::rename(from, to),
            Step::RemoveFile { path } => tolerate(ErrorKind::NotFound, fs::remove_file(path)),
            _ => Err(ErrorKind::Unsupported.into()),
        }
    }

    fn read(&self, file: FileId, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut buffer = vec![0; len];
        let mut filled = 0;
        while filled < len {
            match self.open[&file].0.read_at(&mut buffer[filled..], offset + filled as u64)? {
                0 => break,
                count => filled += count,
            }
        }
        buffer.truncate(filled);
        Ok(buffer.into())
    }

    fn path<'a>(&'a self, step: &'a Step) -> &'a str {
        match step {
            Step::Open { path, .. }
            | Step::SyncDir { path }
            | Step::CreateDir { path, .. }
            | Step::RemoveFile { path } => path,
            Step::Rename { from, .. } => from,
            Step::Read { file, .. } | Step::Write { file, .. } | Step::SetLen { file, .. } | Step::Sync { file } => {
                &self.open[file].1
            }
            _ => &self.roots[0],
        }
    }
}

fn io_error(path: &str, error: &io::Error) -> IoError {
    IoError { step: 0, errno: error.raw_os_error().unwrap_or(EIO), what: format!("{path}: {error}") }
}

impl Disk for HostDisk {
    fn run(&mut self, step: Step) -> Result<Bytes, IoError> {
        let result = match step {
            Step::Read { file, offset, len } => self.read(file, offset, len),
            _ => self.change(&step).map(|()| Bytes::new()),
        };
        result.map_err(|error| io_error(self.path(&step), &error))
    }

    fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, IoError> {
        let list = || {
            let mut entries = Vec::new();
            for entry in fs::read_dir(path)? {
                let entry = entry?;

                // This follows links. A running Kafka may have removed the file by now.
                let metadata = match fs::metadata(entry.path()) {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    result => result?,
                };
                let name = entry.file_name().to_string_lossy().into_owned();
                entries.push(DirEntry { name, is_dir: metadata.is_dir(), len: metadata.len() });
            }
            Ok::<_, io::Error>(entries)
        };
        match list() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            result => result.map_err(|error| io_error(path, &error)),
        }
    }

    fn block_size(&self) -> usize {
        1
    }
}
