//! Journal recovery scan: locks the files and follows the commit chain across files and incarnations, read-only.
//!
//! Invariants:
//! - A commit is delivered if it continues the chain. After corruption, the scan resumes at an intact commit only if
//!   everything skipped had been durable.
//! - A gap is a torn tail only if no durability mark anywhere in the ring covers it. Otherwise it is corruption.
//! - Corruption does not stop the scan. All of it is reported, and the caller decides.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, ENOENT, EWOULDBLOCK, FileId, IoError, OpenMode, Step};

use super::archive::{Archive, parse_marker};
use super::format::{CommitHeader, EntryHeader, FileHeader, FormatError, RetiredHeader};
use super::reader::{CommitError, FileReader, ParsedEntry, commit_len, parse_entries};
use super::tag::HeaderFilter;
use super::{FileSet, Geometry, JournalKind, SLOTS_MAX};

/// Failure to open, scan or start a journal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the fields")]
pub enum OpenError {
    /// Worth retrying briefly: a killed process holds the lock until its last write completes.
    #[error("{path} is in use by another process")]
    Locked { path: String },
    #[error("error {context}: {error}")]
    Io { context: &'static str, error: IoError },
    #[error("cannot prepare a journal file: {0}; free disk space on this file system")]
    DiskFull(IoError),
    /// The file is intact but belongs to another journal, geometry or format version.
    #[error("{path}: {reason}")]
    Foreign { path: String, reason: String },
}

impl OpenError {
    pub(super) fn io(context: &'static str) -> impl Fn(IoError) -> Self {
        move |error| Self::Io { context, error }
    }
}

/// A corrupt or missing journal range that had been durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The file, relative to the data directory.
    pub path: String,
    /// The corrupt byte range.
    pub bytes: Range<u64>,
    /// Affected commits. Empty if only a file header is corrupt or, when not `complete`, if they are unknown.
    pub sequences: Range<u64>,
    /// Lost entries whose headers are intact.
    pub lost: Vec<EntryHeader>,
    /// Whether `lost` lists every lost entry.
    pub complete: bool,
    /// Description for the operator.
    pub reason: String,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, bytes {} to {}: {}", self.path, self.bytes.start, self.bytes.end, self.reason)?;
        if !self.sequences.is_empty() {
            write!(f, "; commits {} to {} are affected", self.sequences.start, self.sequences.end - 1)?;
        }
        Ok(())
    }
}

/// An intact journal entry.
#[derive(Debug)]
pub struct ScannedEntry<'a> {
    /// Its header.
    pub header: &'a EntryHeader,
    /// Its payload. Keeps the whole read buffer alive.
    pub payload: Bytes,
    /// The ordinal of its file.
    pub ordinal: u64,
    /// The byte position of its payload in that file.
    pub position: u32,
    /// The metadata offset that the shard had applied when its commit was built.
    pub metadata_offset: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OpenFile {
    pub(super) file: FileId,
    pub(super) len: u64,
}

/// The files of a journal, open and locked.
#[derive(Debug)]
pub struct Files {
    geometry: Geometry,
    /// By slot.
    files: Vec<Option<OpenFile>>,
    /// Expected number of files.
    expected_count: u32,
    /// See [`Self::set_checkpointed_end`].
    checkpointed_end: (u64, u64),
    /// The slots whose file is archived, each with its ordinal and an id under which the scan can open it.
    vacant: BTreeMap<u32, (u64, FileId)>,
    /// The paths of the other vacancy markers.
    stale_markers: Vec<String>,
    /// See [`Self::set_backlog`].
    archive: Archive,
    archived_files: FileSet,
    backlog_files: Vec<(u64, u32)>,
}

/// A file with a valid header.
#[derive(Clone, Copy, Debug)]
pub(super) struct UsedFile {
    pub(super) slot: u32,
    pub(super) header: FileHeader,
}

/// The first blocks of all files.
#[derive(Default)]
struct Headers {
    /// By slot; `None` for a missing or retired file.
    readers: Vec<Option<FileReader>>,
    /// By ordinal.
    uses: BTreeMap<u64, UsedFile>,
    /// By slot.
    retired: BTreeMap<u32, RetiredHeader>,
}

/// Result of a scan, from which the writer starts.
#[derive(Debug)]
pub struct RecoveredJournal {
    pub(crate) geometry: Geometry,
    pub(super) files: Vec<Option<OpenFile>>,
    pub(super) uses: BTreeMap<u64, UsedFile>,
    /// The files with a retired header, by slot. They may have any length.
    pub(super) retired: BTreeMap<u32, RetiredHeader>,
    /// Slot and commit bytes of each file with valid commits, by ordinal.
    pub(super) valid_files: BTreeMap<u64, (u32, u64)>,
    pub(super) first_needed: u64,
    /// The slots of the files before `first_needed` that the backlog needs, by ordinal.
    pub(super) backlog_files: BTreeMap<u64, u32>,
    /// The backlog's files that are gone.
    pub(crate) lost_backlog_files: FileSet,
    /// The ordinal of the archived file of each vacant slot. Those that the scan has read are in `files`.
    pub(super) vacant: BTreeMap<u32, u64>,
    pub(super) stale_markers: Vec<String>,
    pub(super) archive: Archive,
    /// The files that the recovered spans need. The caller of the scan sets this.
    pub(crate) needed: FileSet,
    pub(super) end_crc: u32,
    pub(super) end_ordinal: u64,
    pub(crate) next_ordinal: u64,
    /// The highest sequence that a valid commit records as durable.
    pub marked_durable: u64,
    /// Expected file count according to the superblock and the file headers.
    slots_known: u32,
    /// Expected file count according to the commit headers.
    slots_in_commits: u32,
    /// Sequence of the last valid commit, or 0.
    pub end: u64,
    /// Metadata offset in the last valid commit. Decreases only after an accepted loss.
    pub metadata_offset: u64,
    /// The incarnation of that commit.
    pub end_incarnation: u64,
    /// The highest incarnation in any file.
    pub incarnation: u64,
    /// Newest checkpoint or snapshot generation recorded in a file's first commit or a retired file, or 0. Files needed
    /// only by older generations may have been recycled.
    pub checkpoint_generation: u32,
    /// Whether incomplete, unacknowledged commits follow the end.
    pub is_torn: bool,
    /// All corruption, in scan order. Each item means data loss unless it is `complete` and its entries are in the
    /// segments.
    pub corruption: Vec<Corruption>,
}

impl Files {
    /// Opens and locks all journal files, creating the directory if needed.
    ///
    /// Call before reading the checkpoint, which another process could otherwise still be writing.
    pub fn open(disk: &mut dyn Disk, geometry: Geometry, ids: &mut Ids) -> Result<Self, OpenError> {
        if let Err(error) = geometry.check() {
            return Err(OpenError::Foreign { path: geometry.dir, reason: error.to_string() });
        }

        let context = OpenError::io("opening the journal");
        disk.run(Step::CreateDir { path: geometry.dir.clone(), is_new: false }).map_err(&context)?;
        let parent = geometry.dir.rsplit_once('/').map_or("", |(parent, _)| parent);
        disk.run(Step::SyncDir { path: parent.to_string() }).map_err(&context)?;

        let mut found = BTreeMap::new();
        let mut markers = Vec::new();
        for entry in disk.list(&geometry.dir).map_err(&context)? {
            if let Some(slot) = slot_of(&entry.name) {
                found.insert(slot, entry.len);
            }
            markers.extend(parse_marker(&entry.name));
        }

        // Only a slot's newest marker counts, and only until the next file is fully allocated.
        markers.sort_unstable();
        let mut vacant = BTreeMap::new();
        let mut stale_markers = Vec::new();
        for (slot, ordinal) in markers.into_iter().rev() {
            if vacant.contains_key(&slot) || found.get(&slot).is_some_and(|len| *len >= geometry.file_len) {
                stale_markers.push(geometry.marker_path(slot, ordinal));
            } else {
                found.remove(&slot);
                vacant.insert(slot, (ordinal, ids.file()));
            }
        }

        let slots = found.keys().chain(vacant.keys()).max().map_or(0, |slot| slot + 1);
        let mut this = Self {
            geometry,
            files: (0..slots).map(|_| None).collect(),
            expected_count: 0,
            checkpointed_end: (0, 0),
            vacant,
            stale_markers,
            archive: Archive::default(),
            archived_files: FileSet::default(),
            backlog_files: Vec::new(),
        };
        for (slot, len) in found {
            let file = ids.file();
            let path = this.geometry.path(slot);
            if let Err(error) = disk.run(Step::Open { file, path: path.clone(), mode: OpenMode::JOURNAL }) {
                this.close(disk);
                return Err(match error.errno {
                    EWOULDBLOCK => OpenError::Locked { path },
                    _ => context(error),
                });
            }
            this.files[slot as usize] = Some(OpenFile { file, len });
        }
        Ok(this)
    }

    /// Sets the file count from the superblock, so that the scan detects deleted files.
    pub fn set_expected_count(&mut self, expected_count: u32) {
        self.expected_count = expected_count.min(SLOTS_MAX);
    }

    /// Sets the incarnation and sequence of the last commit that was durable when the checkpoint was written. It may have the only
    /// copy of carried batches, so a corrupt payload in it must not pass for a torn write.
    pub(crate) fn set_checkpointed_end(&mut self, end: (u64, u64)) {
        self.checkpointed_end = end;
    }

    /// Sets the files that are kept only for a checkpoint's backlog: the ordinal and slot of those that were in the ring, and
    /// those that were in the `archive`. The scan does not read these files, and reports those that are lost.
    pub(crate) fn set_backlog(&mut self, archive: Archive, mut in_ring: Vec<(u64, u32)>, mut archived: FileSet) {
        let id = self.geometry.id;
        let moved = in_ring.extract_if(.., |(ordinal, _)| archive.contains(id, *ordinal));
        archived.add(&moved.map(|(ordinal, _)| (id, ordinal)).collect());

        self.archive = archive;
        self.archived_files = archived;
        self.backlog_files = in_ring;
    }

    /// Opens the archived files that the chain from `first_needed` may pass through, in place of their slots. An older
    /// checkpoint needs them, and so does a layout from which a change has archived files.
    fn open_archived(&mut self, disk: &mut dyn Disk, first_needed: u64) -> Result<(), OpenError> {
        let ordinals = self.vacant.values().map(|(ordinal, _)| *ordinal);
        let first = ordinals.filter(|ordinal| *ordinal <= first_needed).max().unwrap_or(first_needed);

        for (&slot, &(ordinal, file)) in self.vacant.iter().filter(|(_, (ordinal, _))| *ordinal >= first) {
            if ordinal >= first_needed {
                self.archived_files.add(&FileSet::of(self.geometry.id, ordinal..ordinal + 1));
            }
            match disk.run(Step::Open { file, path: self.geometry.id.archive_path(ordinal), mode: OpenMode::READ }) {
                Ok(_) => self.files[slot as usize] = Some(OpenFile { file, len: self.geometry.file_len }),
                Err(error) if error.errno == ENOENT => {}
                Err(error) => return Err(OpenError::Io { context: "opening the journal", error }),
            }
        }
        Ok(())
    }

    /// Returns the number of open files.
    pub fn count(&self) -> usize {
        self.files.iter().flatten().count()
    }

    /// Rejects files newer than the superblock's `incarnation`. Call before modifying the data directory.
    pub fn check_incarnation(&self, disk: &mut dyn Disk, incarnation: u64) -> Result<(), OpenError> {
        let newest = self.headers(disk)?.uses.values().map(|used| used.header.incarnation).max();
        self.geometry.check_incarnation(newest.unwrap_or(0), incarnation + 1)
    }

    fn headers(&self, disk: &mut dyn Disk) -> Result<Headers, OpenError> {
        let context = OpenError::io("reading the journal");
        let mut headers = Headers::default();
        headers.readers.resize_with(self.files.len(), || None);
        for (slot, open) in (0u32..).zip(&self.files) {
            let Some(open) = open else { continue };
            let mut reader = FileReader::new(open.file, self.geometry.block, open.len);
            let bytes = reader.read(disk, 0, self.geometry.block, false).map_err(&context)?;
            if let Some(header) = RetiredHeader::decode(&bytes) {
                self.geometry.check_owner(slot, header.directory, header.kind, header.shard)?;
                // The header of another slot is a misdirected write, which may have hit a file in use.
                if header.slot == slot {
                    headers.retired.insert(slot, header);
                    continue;
                }
            } else if let Some(header) = self.geometry.file_header(slot, &bytes)? {
                headers.uses.insert(header.ordinal, UsedFile { slot, header });
            }
            headers.readers[slot as usize] = Some(reader);
        }
        Ok(headers)
    }

    /// Closes and unlocks the files.
    pub fn close(self, disk: &mut dyn Disk) {
        for open in self.files.into_iter().flatten() {
            // Nothing was written, so errors can be ignored.
            let _ = disk.run(Step::Close { file: open.file });
        }
    }

    /// Delivers all entries in order, starting at ordinal `first_needed` (1 without a checkpoint).
    pub fn scan(
        mut self,
        disk: &mut dyn Disk,
        first_needed: u64,
        deliver: &mut dyn FnMut(ScannedEntry<'_>),
    ) -> Result<RecoveredJournal, OpenError> {
        assert!(first_needed > 0, "ordinals begin at 1");
        self.open_archived(disk, first_needed)?;
        let vacant: BTreeMap<u32, u64> = self.vacant.iter().map(|(slot, (ordinal, _))| (*slot, *ordinal)).collect();

        // The archive may have files that the ring knows nothing of, for example after the shard was discarded.
        let after_vacant = vacant.values().max().map_or(0, |ordinal| ordinal + 1);
        let next_ordinal = first_needed.max(after_vacant).max(self.archive.next_ordinal(self.geometry.id));

        let Headers { readers, uses, retired } = self.headers(disk)?;
        let checkpoint_generation = retired.values().map(|header| header.checkpoint_generation).max().unwrap_or(0);
        let mut scanner = Scanner {
            disk,
            deliver,
            readers,
            scanned_to: BTreeMap::new(),
            header_index: None,
            checkpointed_end: self.checkpointed_end,
            recovered: RecoveredJournal {
                geometry: self.geometry,
                files: self.files,
                uses,
                retired,
                valid_files: BTreeMap::new(),
                first_needed,
                vacant,
                stale_markers: self.stale_markers,
                archive: self.archive,
                needed: FileSet::default(),
                backlog_files: BTreeMap::new(),
                lost_backlog_files: FileSet::default(),
                end_crc: 0,
                end_ordinal: 0,
                end_incarnation: 0,
                next_ordinal,
                marked_durable: 0,
                end: 0,
                metadata_offset: 0,
                incarnation: 0,
                checkpoint_generation,
                is_torn: false,
                slots_known: self.expected_count,
                slots_in_commits: 0,
                corruption: Vec::new(),
            },
        };
        scanner.recovered.check_archived_files(&self.archived_files);
        scanner.check_backlog_files(&self.backlog_files)?;
        scanner.run()
    }
}

/// The slot in a journal file's name.
fn slot_of(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("journal-")?;
    let canonical = digits.len() >= 4 && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|&slot| canonical && slot < SLOTS_MAX)
}

impl Geometry {
    /// Checks that the starting `incarnation` is later than the `newest` one in the journal.
    pub(super) fn check_incarnation(&self, newest: u64, incarnation: u64) -> Result<(), OpenError> {
        if newest < incarnation {
            return Ok(());
        }
        let reason = format!(
            "superblock is older than the journal (starting incarnation {incarnation}, found {newest}; \
             partial restore?); restore the entire data directory from one backup"
        );
        Err(OpenError::Foreign { path: self.dir.clone(), reason })
    }

    /// Checks that a header in `slot` belongs to this journal.
    fn check_owner(&self, slot: u32, directory: u64, kind: JournalKind, shard: u32) -> Result<(), OpenError> {
        if directory == self.directory && kind == self.kind && shard == u32::from(self.id.shard) {
            return Ok(());
        }
        let reason = String::from("file belongs to another data directory, shard or log; remove it");
        Err(OpenError::Foreign { path: self.path(slot), reason })
    }

    /// Decodes a file header. Returns `None` if it is corrupt or belongs to another slot.
    fn file_header(&self, slot: u32, bytes: &[u8]) -> Result<Option<FileHeader>, OpenError> {
        let foreign = |reason| OpenError::Foreign { path: self.path(slot), reason };
        let header = match FileHeader::decode(bytes) {
            Ok(header) => header,
            Err(error @ FormatError::Version { .. }) => {
                return Err(foreign(format!("{error}; use the Corelog version that wrote it, or a later one")));
            }
            Err(_) => return Ok(None),
        };
        self.check_owner(slot, header.directory, header.kind, header.shard)?;
        if header.block as usize != self.block || header.file_len != self.file_len {
            return Err(foreign(format!(
                "file has {} bytes in blocks of {}, but the superblock specifies {} in blocks of {}",
                header.file_len, header.block, self.file_len, self.block
            )));
        }
        Ok((header.slot == slot).then_some(header))
    }
}

/// Location and expected identity of the next commit.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    /// `None` before the first file.
    slot: Option<u32>,
    ordinal: u64,
    incarnation: u64,
    offset: u64,
    sequence: u64,
    predecessor: u32,
}

/// A commit with valid headers. Its payloads may be corrupt.
struct Commit {
    header: CommitHeader,
    crc: u32,
    len: u64,
    bytes: Bytes,
    entries: Vec<ParsedEntry>,
}

impl Commit {
    fn is_intact(&self) -> bool {
        self.entries.iter().all(|entry| entry.intact)
    }
}

/// A commit header anywhere in the ring.
#[derive(Clone, Copy, Debug)]
struct LocatedHeader {
    slot: u32,
    offset: u64,
    header: CommitHeader,
}

/// Evidence of how far the journal had been durable.
#[derive(Clone, Copy, Debug)]
struct DurabilityMark {
    sequence: u64,
    /// The later incarnation that continued after `sequence`, if any.
    successor: Option<u64>,
}

/// The state of [`Files::scan`].
struct Scanner<'a> {
    disk: &'a mut dyn Disk,
    deliver: &'a mut dyn FnMut(ScannedEntry<'_>),
    readers: Vec<Option<FileReader>>,
    /// End offset of the last valid commit, by slot.
    scanned_to: BTreeMap<u32, u64>,
    /// The result of [`Self::all_headers`], once it was needed.
    header_index: Option<Vec<LocatedHeader>>,
    /// See [`Files::set_checkpointed_end`].
    checkpointed_end: (u64, u64),
    recovered: RecoveredJournal,
}

impl Scanner<'_> {
    /// Follows the chain to its end.
    fn run(mut self) -> Result<RecoveredJournal, OpenError> {
        let headers = self.recovered.uses.values().map(|used| used.header.slots).max().unwrap_or(0);
        let slots = headers.max(self.recovered.slots_known);
        self.check_files(0, slots);
        self.recovered.slots_known = slots;

        let mut at = self.first()?;
        loop {
            let reason = match self.commit_at(&at)? {
                Ok(commit) if commit.is_intact() => {
                    at = self.accept_commit(&at, &commit);
                    continue;
                }
                Ok(commit) => {
                    // Corrupt payloads are a torn write, unless the commit is known to have been durable.
                    let mark = self.mark(&at)?;
                    let (incarnation, end) = self.checkpointed_end;
                    let is_checkpointed =
                        mark.successor.is_none() && at.incarnation == incarnation && at.sequence <= end;
                    if at.sequence <= mark.sequence || is_checkpointed {
                        self.report_corrupt_payloads(&at, &commit);
                        at = self.accept_commit(&at, &commit);
                        continue;
                    }
                    self.recovered.is_torn = true;
                    CommitError::PayloadChecksum
                }
                Err(reason) => reason,
            };

            // The chain does not continue in this file.
            if let Some(next) = self.next_file(&at) {
                at = next;
            } else if let Some(next) = self.handle_gap(&mut at, reason)? {
                at = next;
            } else {
                return self.finish(&at);
            }
        }
    }

    /// Keeps the backlog's files, given by ordinal and slot, and reports those that are gone.
    fn check_backlog_files(&mut self, files: &[(u64, u32)]) -> Result<(), OpenError> {
        let mut ordinals = BTreeMap::new();
        for (&ordinal, used) in &self.recovered.uses {
            ordinals.insert(used.slot, ordinal);
        }

        let first_needed = self.recovered.first_needed;
        for &(ordinal, slot) in files.iter().filter(|(ordinal, _)| *ordinal < first_needed) {
            // A corrupt header loses nothing, since every extent has its own checksum. But a file that was retired and
            // prepared again has no header either, and an older checkpoint may still name it.
            let found = match ordinals.get(&slot) {
                Some(found) => Some(*found),
                None => self.first_commit_ordinal(slot)?,
            };

            let recovered = &mut self.recovered;
            let file_len = recovered.geometry.file_len;
            let is_whole =
                recovered.files.get(slot as usize).copied().flatten().is_some_and(|open| open.len >= file_len);

            if is_whole && found == Some(ordinal) {
                recovered.backlog_files.insert(ordinal, slot);
                ordinals.insert(slot, ordinal);
                continue;
            }

            recovered
                .report_lost(recovered.geometry.path(slot), FileSet::of(recovered.geometry.id, ordinal..ordinal + 1));
        }
        Ok(())
    }

    /// Returns the ordinal in the first valid commit header of a file. A missing or retired file has none.
    fn first_commit_ordinal(&mut self, slot: u32) -> Result<Option<u64>, OpenError> {
        let geometry = &self.recovered.geometry;
        let Some(Some(reader)) = self.readers.get_mut(slot as usize) else { return Ok(None) };

        let mut filter = HeaderFilter::default();
        for offset in (geometry.block as u64..reader.len().min(geometry.file_len)).step_by(geometry.block) {
            let block = reader.read(self.disk, offset, geometry.block, true);
            let block = block.map_err(OpenError::io("reading the journal"))?;
            if let Some(header) = filter.handle_block(geometry, offset, &block) {
                return Ok(Some(header.ordinal));
            }
        }
        Ok(None)
    }

    /// Reports missing or truncated files from slot `first` on, given that `slots` files are expected.
    fn check_files(&mut self, first: u32, slots: u32) {
        let recovered = &mut self.recovered;
        let geometry = &recovered.geometry;
        for slot in first..slots.max(recovered.files.len() as u32) {
            let ordinal = recovered.uses.values().find(|used| used.slot == slot).map(|used| used.header.ordinal);
            let len = recovered.files.get(slot as usize).copied().flatten().map(|open| open.len);
            let is_whole = len.is_some_and(|len| len >= geometry.file_len);
            let is_needed = match ordinal {
                Some(ordinal) => ordinal >= recovered.first_needed,
                // A file that no header counts may come from an interrupted preparation.
                None => slot < slots,
            };
            if is_whole || !is_needed || recovered.retired.contains_key(&slot) || recovered.vacant.contains_key(&slot) {
                continue;
            }

            let reason = match len {
                None => String::from("file is missing (put it back if it was moved)"),
                Some(len) => format!("file is truncated at {len} bytes"),
            };
            recovered.corruption.push(Corruption {
                path: geometry.path(slot),
                bytes: len.unwrap_or(0)..geometry.file_len,
                sequences: 0..0,
                lost: Vec::new(),
                complete: false,
                reason,
            });
        }
    }

    /// Finds the start of the chain. In order of preference: the first needed file, a later file that needs no
    /// predecessor, the newest earlier file, or a needed file that lost its header.
    fn first(&mut self) -> Result<Cursor, OpenError> {
        let recovered = &self.recovered;
        let needed = recovered.first_needed;
        if let Some((&ordinal, used)) = recovered.uses.range(needed..).next()
            && (ordinal == needed || used.header.first_needed == ordinal)
        {
            return Ok(used.start());
        }
        if let Some((_, used)) = recovered.uses.range(..=needed).next_back() {
            return Ok(used.start());
        }

        let block = recovered.geometry.block as u64;
        let is_first_commit = |seen: &&LocatedHeader| seen.header.ordinal == needed && seen.offset == block;
        if let Some(seen) =
            self.all_headers()?.iter().filter(is_first_commit).max_by_key(|seen| seen.header.incarnation)
        {
            // The durability marks decide whether it is valid.
            let CommitHeader { ordinal, incarnation, sequence, predecessor, .. } = seen.header;
            return Ok(Cursor { slot: None, ordinal, incarnation, offset: 0, sequence, predecessor });
        }

        let recovered = &mut self.recovered;
        // If no file has a header, the commits' durability marks decide instead.
        if needed > 1 && (!recovered.uses.is_empty() || recovered.files.is_empty()) {
            recovered.corruption.push(Corruption {
                path: recovered.geometry.dir.clone(),
                bytes: 0..0,
                sequences: 0..0,
                lost: Vec::new(),
                complete: false,
                reason: format!("file of ordinal {needed} and its predecessor are missing"),
            });
            if let Some((_, used)) = recovered.uses.first_key_value() {
                return Ok(used.start());
            }
        }
        let incarnation = recovered.uses.values().map(|used| used.header.incarnation).min().unwrap_or(0);
        Ok(Cursor { slot: None, ordinal: 0, incarnation, offset: 0, sequence: 1, predecessor: 0 })
    }

    /// Reads the commit at the cursor. The inner error explains why the chain does not continue there.
    fn commit_at(&mut self, at: &Cursor) -> Result<Result<Commit, CommitError>, OpenError> {
        let Some(slot) = at.slot else { return Ok(Err(CommitError::MissingFile)) };
        self.read_commit(slot, at.offset, |header| {
            if header.ordinal != at.ordinal || header.incarnation != at.incarnation {
                return Err(CommitError::Stale(header.ordinal));
            }
            if header.sequence != at.sequence {
                return Err(CommitError::Sequence { expected: at.sequence, found: header.sequence });
            }
            if header.predecessor != at.predecessor {
                return Err(CommitError::Unchained(header.sequence));
            }
            Ok(())
        })
    }

    /// Reads the commit at `offset` if its header passes `check` and its entry headers are valid.
    fn read_commit(
        &mut self,
        slot: u32,
        offset: u64,
        check: impl FnOnce(&CommitHeader) -> Result<(), CommitError>,
    ) -> Result<Result<Commit, CommitError>, OpenError> {
        let context = OpenError::io("reading the journal");
        let RecoveredJournal { geometry, .. } = &self.recovered;
        let Some(reader) = self.readers[slot as usize].as_mut() else { return Ok(Err(CommitError::MissingFile)) };
        if offset >= geometry.file_len {
            return Ok(Err(CommitError::MissingNextFile));
        }

        let block = reader.read(self.disk, offset, geometry.block, true).map_err(&context)?;
        let (header, crc) = match CommitHeader::decode(&block) {
            Ok(decoded) => decoded,
            Err(_) if reader.unreadable.contains(&offset) => return Ok(Err(CommitError::Unreadable)),
            // That includes another version: the file header decides, since this block may be an old payload.
            Err(error) => return Ok(Err(CommitError::Header(error))),
        };

        if header.tag != geometry.commit_tag(header.incarnation) {
            return Ok(Err(CommitError::Foreign));
        }
        if let Err(reason) = check(&header) {
            return Ok(Err(reason));
        }

        let len = commit_len(&header, geometry.block).filter(|&len| len <= geometry.file_len - offset);
        let Some(len) = len else { return Ok(Err(CommitError::Truncated)) };
        let bytes = reader.read(self.disk, offset, len as usize, true).map_err(&context)?;
        Ok(parse_entries(&header, &bytes).map(|entries| Commit { header, crc, len, bytes, entries }))
    }

    /// Delivers a commit's intact entries and returns the cursor after it.
    fn accept_commit(&mut self, at: &Cursor, commit: &Commit) -> Cursor {
        if at.ordinal >= self.recovered.first_needed {
            for entry in commit.entries.iter().filter(|entry| entry.intact) {
                (self.deliver)(ScannedEntry {
                    header: &entry.header,
                    payload: commit.bytes.slice(entry.payload()),
                    ordinal: at.ordinal,
                    position: (at.offset + entry.payload().start as u64) as u32,
                    metadata_offset: commit.header.metadata_offset,
                });
            }
        }

        let slot = at.slot.expect("a commit was read from a file");
        self.scanned_to.insert(slot, at.offset + commit.len);
        let recovered = &mut self.recovered;
        recovered.end_ordinal = at.ordinal;
        recovered.marked_durable = recovered.marked_durable.max(commit.header.durable_sequence);
        recovered.metadata_offset = commit.header.metadata_offset;
        recovered.end_incarnation = at.incarnation;
        recovered.observe_commit(at.offset, &commit.header);
        recovered.valid_files.entry(at.ordinal).or_insert((slot, 0)).1 += commit.len;
        Cursor { offset: at.offset + commit.len, sequence: at.sequence + 1, predecessor: commit.crc, ..*at }
    }

    /// Finds the file whose first commit continues the chain at the cursor.
    fn next_file(&self, at: &Cursor) -> Option<Cursor> {
        let mut later = self.recovered.uses.range(at.ordinal + 1..).map(|(_, used)| used.start());
        later.find(|next| {
            next.sequence == at.sequence && next.predecessor == at.predecessor && next.incarnation >= at.incarnation
        })
    }

    /// Returns the highest sequence that was durable in the cursor's incarnation. Uses the file header of a later
    /// incarnation if there is one; otherwise searches every block of the ring.
    fn mark(&mut self, at: &Cursor) -> Result<DurabilityMark, OpenError> {
        let uses = &self.recovered.uses;
        let later = uses.range(at.ordinal + 1..).map(|(_, used)| used.header);
        let later = later.filter(|header| header.incarnation > at.incarnation);
        if let Some(header) = later.min_by_key(|header| (header.previous_end, header.incarnation)) {
            return Ok(DurabilityMark { sequence: header.previous_end, successor: Some(header.incarnation) });
        }

        let mut sequence = 0;
        for UsedFile { header, .. } in uses.values() {
            if header.incarnation >= at.incarnation {
                sequence = sequence.max(header.durable_sequence);
            }
        }
        for LocatedHeader { header, .. } in self.all_headers()? {
            if header.incarnation >= at.incarnation {
                sequence = sequence.max(header.durable_sequence);
            }
        }
        Ok(DurabilityMark { sequence, successor: None })
    }

    /// Returns all commit headers in the unscanned part of the ring, except those known to be stale. Cached.
    fn all_headers(&mut self) -> Result<&[LocatedHeader], OpenError> {
        if self.header_index.is_none() {
            let found = self.search_headers()?;
            for seen in &found {
                self.recovered.observe_commit(seen.offset, &seen.header);
            }
            self.header_index = Some(found);
        }
        Ok(self.header_index.as_deref().expect("initialized above"))
    }

    fn search_headers(&mut self) -> Result<Vec<LocatedHeader>, OpenError> {
        let geometry = &self.recovered.geometry;
        let mut found = Vec::new();
        for (slot, reader) in (0u32..).zip(&mut self.readers) {
            let Some(reader) = reader else { continue };

            // The backlog may be far larger than the rest, and precedes the checkpoint.
            let is_archived =
                self.recovered.vacant.get(&slot).is_some_and(|ordinal| *ordinal < self.recovered.first_needed);
            if is_archived || self.recovered.backlog_files.values().any(|retained| *retained == slot) {
                continue;
            }

            // Commits with a lower ordinal than the file's were written before it was recycled.
            let used = self.recovered.uses.values().find(|used| used.slot == slot);
            let ordinal = used.map_or(0, |used| used.header.ordinal);
            let begin = self.scanned_to.get(&slot).copied().unwrap_or(geometry.block as u64);
            let end = reader.len().min(geometry.file_len);

            // Without a secret tag, the filter needs the scanned commits too.
            let mut filter = used.map(|used| HeaderFilter::after(&used.header)).unwrap_or_default();
            let has_secret =
                used.is_some_and(|used| geometry.commit_tag(used.header.incarnation) != geometry.directory);
            let first = if has_secret { begin } else { geometry.block as u64 };

            for offset in (first..end).step_by(geometry.block) {
                let block = reader.read(self.disk, offset, geometry.block, true);
                let block = block.map_err(OpenError::io("reading the journal"))?;
                if let Some(header) = filter.handle_block(geometry, offset, &block)
                    && offset >= begin
                    && header.ordinal >= ordinal
                {
                    found.push(LocatedHeader { slot, offset, header });
                }
            }
        }
        Ok(found)
    }

    /// Handles a break in the chain, recording it as corruption unless it is the torn tail. Returns the cursor at which
    /// to resume, if any.
    fn handle_gap(&mut self, at: &mut Cursor, reason: CommitError) -> Result<Option<Cursor>, OpenError> {
        let mark = loop {
            let mark = self.mark(at)?;
            match mark.successor {
                // This incarnation is complete; the start of the next one is missing.
                Some(successor) if at.sequence == mark.sequence + 1 => at.incarnation = successor,
                None if at.sequence > mark.sequence => return Ok(None),
                _ => break mark,
            }
        };

        let next = self.resume_point(at, mark)?;
        let corruption = self.describe_gap(at, next, mark, &reason);
        self.recovered.corruption.push(corruption);
        Ok(next)
    }

    /// Describes the loss between the cursor `at` and `next`, or the durability mark if the scan cannot resume.
    fn describe_gap(
        &self,
        at: &Cursor,
        next: Option<Cursor>,
        mark: DurabilityMark,
        reason: &CommitError,
    ) -> Corruption {
        let geometry = &self.recovered.geometry;

        // A gap that ends before the first needed file only affects checkpointed data.
        let first_needed_commit = (self.recovered.first_needed, geometry.block as u64);
        let is_checkpointed = next.is_some_and(|next| (next.ordinal, next.offset) <= first_needed_commit);
        let end = match next {
            // Earlier files may have been recycled, so only the header is lost.
            Some(next) if is_checkpointed && !self.recovered.uses.contains_key(&next.ordinal) => at.sequence,
            Some(next) => next.sequence.max(at.sequence),
            None => (mark.sequence + 1).max(at.sequence),
        };
        let is_header_only = end == at.sequence;

        let starts_in_file = at.offset < geometry.file_len && !is_header_only;
        let start_slot = if starts_in_file { at.slot } else { None };
        let (path, bytes) = match (start_slot, next) {
            (Some(slot), Some(next)) if next.slot == at.slot => (geometry.path(slot), at.offset..next.offset),
            (Some(slot), _) => (geometry.path(slot), at.offset..geometry.file_len),
            (None, Some(Cursor { slot: Some(slot), offset, .. })) => (geometry.path(slot), 0..offset),
            (None, _) => (geometry.dir.clone(), 0..0),
        };

        let complete = next.is_some() && (is_header_only || is_checkpointed);
        let reason = if is_header_only { String::from("corrupt file header") } else { reason.to_string() };
        Corruption { path, bytes, sequences: at.sequence..end, lost: Vec::new(), complete, reason }
    }

    /// Finds the first commit after a gap, which may span incarnations. `mark` is that of the cursor's incarnation.
    fn resume_point(&mut self, at: &Cursor, mut mark: DurabilityMark) -> Result<Option<Cursor>, OpenError> {
        let mut from = *at;
        loop {
            if let Some(next) = self.resume_point_within(&from, mark)? {
                return Ok(Some(next));
            }
            let Some(successor) = mark.successor else { break };
            from.incarnation = successor;
            from.sequence = mark.sequence + 1;
            mark = self.mark(&from)?;
        }

        let mut files = self.recovered.uses.range(at.ordinal + 1..).map(|(_, used)| used.start());
        Ok(files.find(|next| next.incarnation > at.incarnation))
    }

    /// Finds the first commit after the cursor whose predecessors had all been durable according to `mark`.
    fn resume_point_within(&mut self, at: &Cursor, mark: DurabilityMark) -> Result<Option<Cursor>, OpenError> {
        let wanted = at.sequence..=mark.sequence + 1;
        let is_after = |seen: &&LocatedHeader| {
            let header = &seen.header;
            // A later incarnation supersedes commits past the end that it recovered.
            let superseded =
                mark.successor.is_some() && header.incarnation == at.incarnation && header.sequence > mark.sequence;
            (header.ordinal, seen.offset) > (at.ordinal, at.offset)
                && header.incarnation >= at.incarnation
                && wanted.contains(&header.sequence)
                && !superseded
        };

        let mut seen: Vec<LocatedHeader> = self.all_headers()?.iter().filter(is_after).copied().collect();
        seen.sort_by_key(|seen| (seen.header.sequence, Reverse((seen.header.incarnation, seen.header.ordinal))));

        // The start of a later file is the alternative, even if its first commit is corrupt.
        let files = self.recovered.uses.range(at.ordinal + 1..).map(|(_, used)| used.start());
        let files = files.filter(|next| next.incarnation >= at.incarnation && wanted.contains(&next.sequence));
        let by_file = files.min_by_key(|next| next.sequence);

        for LocatedHeader { slot, offset, header } in seen {
            if by_file.is_some_and(|file| file.sequence < header.sequence) {
                break;
            }
            let same = |other: &CommitHeader| if *other == header { Ok(()) } else { Err(CommitError::Unreadable) };
            if self.read_commit(slot, offset, same)?.is_ok_and(|commit| commit.is_intact()) {
                let CommitHeader { ordinal, incarnation, sequence, predecessor, .. } = header;
                return Ok(Some(Cursor { slot: Some(slot), ordinal, incarnation, offset, sequence, predecessor }));
            }
        }
        Ok(by_file)
    }

    /// Records exactly which entries of a durable commit have corrupt payloads.
    fn report_corrupt_payloads(&mut self, at: &Cursor, commit: &Commit) {
        let slot = at.slot.expect("a commit was read from a file");
        let lost: Vec<EntryHeader> =
            commit.entries.iter().filter(|entry| !entry.intact).map(|entry| entry.header).collect();
        self.recovered.corruption.push(Corruption {
            path: self.recovered.geometry.path(slot),
            bytes: at.offset..at.offset + commit.len,
            sequences: at.sequence..at.sequence + 1,
            reason: format!("payload checksum mismatch in {} entries", lost.len()),
            lost,
            complete: true,
        });
    }

    /// Completes the result, given the cursor after the last valid commit.
    fn finish(mut self, at: &Cursor) -> Result<RecoveredJournal, OpenError> {
        // Recently prepared files are counted only in commit headers.
        let expected_count = self.recovered.slots_known;
        let in_commits = self.recovered.slots_in_commits;
        if in_commits > expected_count {
            self.check_files(expected_count, in_commits);
        }

        let is_after =
            |seen: &LocatedHeader| seen.header.incarnation == at.incarnation && seen.header.sequence >= at.sequence;
        let mut recovered = self.recovered;
        recovered.is_torn |= self.header_index.is_some_and(|seen| seen.iter().any(is_after));
        recovered.end = at.sequence - 1;
        recovered.end_crc = at.predecessor;

        for header in recovered.uses.values().map(|used| used.header) {
            recovered.next_ordinal = recovered.next_ordinal.max(header.ordinal + 1);
            recovered.incarnation = recovered.incarnation.max(header.incarnation);
        }
        recovered.incarnation = recovered.incarnation.max(at.incarnation);
        recovered.next_ordinal = recovered.next_ordinal.max(recovered.end_ordinal + 1);
        Ok(recovered)
    }
}

impl RecoveredJournal {
    /// Returns whether a file has a valid header with this ordinal.
    pub fn contains_ordinal(&self, ordinal: u64) -> bool {
        self.uses.contains_key(&ordinal)
    }

    /// Reports those of the `expected` files that the archive lacks.
    fn check_archived_files(&mut self, expected: &FileSet) {
        for (journal, ordinals) in expected.without(&self.archive.available(expected)).ranges() {
            self.report_lost(journal.archive_path(ordinals.start), FileSet::of(journal, ordinals));
        }
    }

    /// Reports the loss of consecutive `files` of the backlog, the first of which had `path`.
    fn report_lost(&mut self, path: String, files: FileSet) {
        let mut reason =
            String::from("file of the backlog is missing, truncated or replaced (put it back if it was moved)");
        if files.len() > 1 {
            reason += &format!(", and so are the next {}", files.len() - 1);
        }

        let bytes = 0..self.geometry.file_len;
        self.corruption.push(Corruption { path, bytes, sequences: 0..0, lost: Vec::new(), complete: false, reason });
        self.lost_backlog_files.add(&files);
    }

    /// Returns the highest file count recorded anywhere.
    pub(super) fn files_known(&self) -> u32 {
        self.slots_known.max(self.slots_in_commits)
    }

    /// Records the checkpoint generation and file count from a commit header.
    fn observe_commit(&mut self, offset: u64, header: &CommitHeader) {
        if offset == self.geometry.block as u64 {
            self.checkpoint_generation = self.checkpoint_generation.max(header.checkpoint_generation);
        }
        self.slots_in_commits = self.slots_in_commits.max(header.slots);
    }
}

impl UsedFile {
    fn start(&self) -> Cursor {
        Cursor {
            slot: Some(self.slot),
            ordinal: self.header.ordinal,
            incarnation: self.header.incarnation,
            offset: u64::from(self.header.block),
            sequence: self.header.first_sequence,
            predecessor: self.header.predecessor,
        }
    }
}
