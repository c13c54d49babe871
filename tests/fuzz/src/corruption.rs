//! Structure-aware corruption of a data directory.
//!
//! The input is a list of 8-byte edits: opcode, parameter, position and operand. Positions count only non-zero regions,
//! so that edits hit data. [`seal`] then recomputes the checksums, so that the code after validation is reached.

use std::collections::HashMap;
use std::path::Path;

use corelog_storage::journal::compact_entry::{BATCH_FIELDS_LEN, batch_position};
use corelog_storage::journal::format::{COMMIT_HEADER_LEN, ENTRY_HEADER_LEN, next_entry};

use crate::disk::BLOCK;

const EDIT_BYTES: usize = 8;

const EDITS_MAX: usize = 64;

/// Alignment of edit positions, in bytes.
const WORD: usize = 4;

/// Boundary values of integer arithmetic.
const BOUNDARY_VALUES: [u64; 12] = [
    0,
    1,
    u64::MAX,
    i64::MAX as u64,
    i64::MIN as u64,
    i64::MAX as u64 - 1,
    u32::MAX as u64,
    i32::MAX as u64,
    1 << 32,
    1 << 40,
    u64::MAX - 1,
    BLOCK as u64,
];

/// The files of a data directory and their editable positions.
#[derive(Clone)]
pub(crate) struct Files {
    /// Paths and contents.
    pub(crate) files: Vec<(String, Vec<u8>)>,
    /// File index and byte offset of each position: first in Corelog's own formats, then in Kafka's.
    positions: [Vec<(usize, usize)>; 2],
}

impl Files {
    /// Loads a fixture from `tests/formats`.
    pub(crate) fn from_fixture(name: &str) -> Self {
        let formats = Path::new(env!("CARGO_MANIFEST_DIR")).join("../formats");
        let mut files = Vec::new();
        read_recursively(&formats.join(name), "", &mut files);
        files.sort();

        // The preallocated rest of a metadata snapshot would be copied for every input.
        for (_, content) in files.iter_mut().filter(|(path, _)| path.starts_with("metadata/snapshot-")) {
            content.truncate(BLOCK);
        }
        Self::new(files)
    }

    fn new(files: Vec<(String, Vec<u8>)>) -> Self {
        let mut positions = [Vec::new(), Vec::new()];
        for (index, (path, content)) in files.iter().enumerate() {
            let positions = &mut positions[usize::from(path.starts_with("topics/"))];
            for at in (0..content.len().saturating_sub(WORD - 1)).step_by(WORD) {
                let around = at.saturating_sub(ENTRY_HEADER_LEN / 2)..(at + ENTRY_HEADER_LEN / 2).min(content.len());
                if content[around].iter().any(|byte| *byte != 0) {
                    positions.push((index, at));
                }
            }
        }
        Self { files, positions }
    }

    /// Applies the edits encoded in `input`.
    pub(crate) fn edit(&mut self, input: &[u8]) {
        for edit in input.as_chunks::<EDIT_BYTES>().0.iter().take(EDITS_MAX) {
            let [opcode, parameter, position_low, position_high, number @ ..] = edit;
            let number = i32::from_le_bytes(*number);
            let positions = &self.positions[usize::from(opcode >> 7)];
            if positions.is_empty() {
                continue;
            }
            let position = |number: usize| positions[number % positions.len()];
            let (file, at) = position(usize::from(u16::from_le_bytes([*position_low, *position_high])));
            let other = position(number.unsigned_abs() as usize);
            self.change(opcode & 0x7f, usize::from(*parameter), (file, at), number, other);
        }
    }

    fn change(&mut self, opcode: u8, parameter: usize, (file, at): (usize, usize), number: i32, other: (usize, usize)) {
        let number = i64::from(number);
        let block = at - at % BLOCK;
        match opcode % 14 {
            0 => self.put(file, at, number.to_le_bytes()),
            1 => self.put(file, at, (number as i32).to_le_bytes()),
            2 => self.put(file, at, BOUNDARY_VALUES[parameter % BOUNDARY_VALUES.len()].to_le_bytes()),
            3 => self.put(file, at, (BOUNDARY_VALUES[parameter % BOUNDARY_VALUES.len()] as i64).to_be_bytes()),
            4 => self.add(file, at, parameter as i64 - 128, i64::from_le_bytes, i64::to_le_bytes),
            5 => self.add(file, at, number, i64::from_be_bytes, i64::to_be_bytes),
            6 => self.put(file, at + parameter % WORD, [number as u8]),
            7 => {
                if let Some(word) = self.get::<8>(other.0, other.1) {
                    self.put(file, at, word);
                }
            }
            8 => {
                let from = other.1 - other.1 % BLOCK;
                if let Some(copied) = self.get::<BLOCK>(other.0, from) {
                    self.put(file, block, copied);
                }
            }
            9 => self.put(file, block, [0; BLOCK]),
            10 => {
                let len = if parameter < 128 { block } else { at };
                let content = &mut self.files[file].1;
                content.truncate(len);
            }
            11 => self.files[file].1.clear(),
            12 => self.files[file].1 = self.files[other.0].1.clone(),
            _ => {
                let content = &mut self.files[file].1;
                content.resize((content.len() + parameter * 64).min(1 << 16), 0);
            }
        }
    }

    fn get<const N: usize>(&self, file: usize, at: usize) -> Option<[u8; N]> {
        self.files[file].1.get(at..at + N)?.try_into().ok()
    }

    fn put<const N: usize>(&mut self, file: usize, at: usize, bytes: [u8; N]) {
        if let Some(position) = self.files[file].1.get_mut(at..at + N) {
            position.copy_from_slice(&bytes);
        }
    }

    fn add(&mut self, file: usize, at: usize, number: i64, read: fn([u8; 8]) -> i64, write: fn(i64) -> [u8; 8]) {
        if let Some(before) = self.get(file, at) {
            self.put(file, at, write(read(before).wrapping_add(number)));
        }
    }
}

fn read_recursively(dir: &Path, path: &str, files: &mut Vec<(String, Vec<u8>)>) {
    for entry in std::fs::read_dir(dir).expect("list the fixture").map(|entry| entry.expect("directory entry")) {
        let name = entry.file_name().into_string().expect("UTF-8 file name");
        let path = if path.is_empty() { name } else { format!("{path}/{name}") };
        match entry.path() {
            dir if dir.is_dir() => read_recursively(&dir, &path, files),
            file => files.push((path, std::fs::read(file).expect("read the fixture"))),
        }
    }
}

/// Recomputes all checksums and dependent fields: commit lengths, the commit chain and batch headers.
pub(crate) fn seal(files: &mut [(String, Vec<u8>)]) {
    // Find the commits and sort them by sequence number.
    let mut commits = Vec::new();
    for (index, (_, content)) in files.iter().enumerate() {
        for at in (0..content.len()).step_by(512) {
            if content[at..].starts_with(b"CLJC") && content.len() - at >= COMMIT_HEADER_LEN {
                commits.push((u64::from_le_bytes(take(content, at + 32)), index, at));
            }
        }
    }
    commits.sort_unstable();
    let mut new_crcs = HashMap::new();
    for (_, index, at) in commits {
        seal_commit(&mut files[index].1[at..], &mut new_crcs);
    }
    for (_, content) in files {
        match content.get(..4) {
            Some(b"CLSB") if content.len() >= 256 => seal_range(content, 8, 256),
            Some(b"CLJF") if content.len() >= 96 => {
                update_link(content, 40, &new_crcs);
                seal_range(content, 8, 96);
            }
            Some(b"CLCP" | b"CLMS") if content.len() >= 48 => {
                let len = u64::from_le_bytes(take(content, 24)).min(content.len() as u64 - 48) as usize;
                seal_range(content, 8, 48 + len);
            }
            _ => {}
        }
    }
}

/// Recomputes the checksums of the batches in Kafka's segments and metadata snapshots.
pub(crate) fn seal_segments(files: &mut [(String, Vec<u8>)]) {
    for (_, content) in files.iter_mut().filter(|(path, _)| path.ends_with(".log") || path.ends_with(".checkpoint")) {
        let mut at = 0;
        while let Some(len) = seal_old_message(&mut content[at..]).or_else(|| seal_batch(&mut content[at..])) {
            at += len;
        }
    }
}

/// Seals the message at the start of `bytes` if it has format v0 or v1, and returns its size.
fn seal_old_message(bytes: &mut [u8]) -> Option<usize> {
    if *bytes.get(16)? > 1 {
        return None;
    }

    let len = u32::from_be_bytes(take(bytes, 8)) as usize + 12;
    let crc = crc_fast::crc32_iso_hdlc(bytes.get(16..len)?);
    bytes[12..16].copy_from_slice(&crc.to_be_bytes());
    Some(len)
}

/// Seals the commit at the start of `commit`. `new_crcs` maps old checksums to their replacements.
fn seal_commit(commit: &mut [u8], new_crcs: &mut HashMap<[u8; 4], [u8; 4]>) {
    let count = u32::from_le_bytes(take(commit, 12)).min(1 << 10);
    let mut at = COMMIT_HEADER_LEN;
    let mut end = COMMIT_HEADER_LEN;
    let mut headers_crc = 0;
    for _ in 0..count {
        if let Some(position) = commit.get(at..).and_then(batch_position) {
            let Some(len) = commit.get_mut(at + position..).and_then(seal_batch) else { break };
            headers_crc = crc32c::crc32c_append(headers_crc, &commit[at..at + position + BATCH_FIELDS_LEN]);
            end = at + position + len;
            at = next_entry(end);
            continue;
        }

        let Some(entry) = commit.get(at..).filter(|rest| rest.len() >= ENTRY_HEADER_LEN) else { break };
        let len = u32::from_le_bytes(take(entry, 8)) as usize;
        if entry.len() - ENTRY_HEADER_LEN < len {
            break;
        }
        commit.copy_within(32..40, at + 16);
        commit.copy_within(24..32, at + 24);
        end = at + ENTRY_HEADER_LEN + len;
        seal_entry(&mut commit[at..end]);
        headers_crc = crc32c::crc32c_append(headers_crc, &commit[at..at + ENTRY_HEADER_LEN]);
        at = next_entry(end);
    }
    commit[64..72].copy_from_slice(&((end - COMMIT_HEADER_LEN) as u64).to_le_bytes());
    commit[72..76].copy_from_slice(&headers_crc.to_le_bytes());
    update_link(commit, 56, new_crcs);
    let before = take(commit, 4);
    seal_range(commit, 8, COMMIT_HEADER_LEN);
    new_crcs.insert(before, take(commit, 4));
}

/// Seals the batch with which `bytes` start, and returns its length. Returns `None` if it is incomplete.
fn seal_batch(bytes: &mut [u8]) -> Option<usize> {
    let len = u32::from_be_bytes(take(bytes.get(..BATCH_FIELDS_LEN)?, 8)) as usize + 12;
    let crc = crc32c::crc32c(bytes.get(21..len)?);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    Some(len)
}

/// Seals an entry with a full header. Batch fields outside the batch CRC are set to match the entry header.
fn seal_entry(entry: &mut [u8]) {
    let (header, payload) = entry.split_at_mut(ENTRY_HEADER_LEN);
    let is_records = matches!(header[4], 1 | 2);
    let mut crc = crc32c::crc32c(payload);
    if is_records && payload.len() > 21 {
        crc = crc32c::crc32c(&payload[21..]);
        payload[..8].copy_from_slice(&i64::from_le_bytes(take(header, 56)).to_be_bytes());
        let len = payload.len() as u32 - 12;
        payload[8..12].copy_from_slice(&len.to_be_bytes());
        payload[12..16].copy_from_slice(&i32::from_le_bytes(take(header, 52)).to_be_bytes());
        payload[16] = 2;
        payload[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    header[12..16].copy_from_slice(&crc.to_le_bytes());
    let crc = crc32c::crc32c(&header[4..]);
    header[..4].copy_from_slice(&crc.to_le_bytes());
}

/// Updates a reference to a commit whose checksum has changed.
fn update_link(bytes: &mut [u8], at: usize, new_crcs: &HashMap<[u8; 4], [u8; 4]>) {
    if let Some(new) = new_crcs.get(&take::<4>(bytes, at)) {
        bytes[at..at + 4].copy_from_slice(new);
    }
}

fn seal_range(bytes: &mut [u8], from: usize, to: usize) {
    let crc = crc32c::crc32c(&bytes[from..to]);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
}

fn take<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a slice of N bytes is an array of N bytes")
}
