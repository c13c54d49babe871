//! Files of a data directory, what an input does to them, and checksums that are right nevertheless.
//!
//! An input is a list of edits of eight bytes each: what, how, where, and a number. Places are counted over what is not
//! blank, so that an edit hits something. Without [`seal`] nothing behind a checksum would ever be reached.

use std::collections::HashMap;
use std::path::Path;

use corelog_shard::storage::journal::format::{COMMIT_HEADER_LEN, ENTRY_HEADER_LEN, next_entry};

use crate::disk::BLOCK;

/// Bytes of one edit.
const EDIT_BYTES: usize = 8;

/// Edits that are made of one input.
const EDITS_MAX: usize = 64;

/// An edit concerns a word at a multiple of this.
const WORD: usize = 4;

/// Numbers at which arithmetic ends.
const EDGES: [u64; 12] = [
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

/// Files by their paths, and where there is something in them.
#[derive(Clone)]
pub struct Files {
    /// Paths and contents.
    pub files: Vec<(String, Vec<u8>)>,
    /// Our own files, then those of Kafka's formats: file and offset.
    places: [Vec<(usize, usize)>; 2],
}

impl Files {
    /// The files of a data directory in `tests/formats`.
    pub fn of_format(name: &str) -> Self {
        // This is compiled into a test of the folder above, too.
        let above = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|folder| folder.join("formats"));
        let formats = above.into_iter().find(|folder| folder.is_dir()).expect("the formats lie in the repository");
        let mut files = Vec::new();
        read_below(&formats.join(name), "", &mut files);
        files.sort();
        Self::new(files)
    }

    fn new(files: Vec<(String, Vec<u8>)>) -> Self {
        let mut places = [Vec::new(), Vec::new()];
        for (index, (path, content)) in files.iter().enumerate() {
            let places = &mut places[usize::from(path.starts_with("topics/"))];
            for at in (0..content.len().saturating_sub(WORD - 1)).step_by(WORD) {
                let around = at.saturating_sub(ENTRY_HEADER_LEN / 2)..(at + ENTRY_HEADER_LEN / 2).min(content.len());
                if content[around].iter().any(|byte| *byte != 0) {
                    places.push((index, at));
                }
            }
        }
        Self { files, places }
    }

    /// Does what an input says.
    pub fn edit(&mut self, input: &[u8]) {
        for edit in input.chunks_exact(EDIT_BYTES).take(EDITS_MAX) {
            let [what, how, where_0, where_1, number @ ..] = edit else { unreachable!("an edit has its size") };
            let number = i32::from_le_bytes(number.try_into().expect("four bytes are left"));
            let places = &self.places[usize::from(what >> 7)];
            if places.is_empty() {
                continue;
            }
            let place = |number: usize| places[number % places.len()];
            let (file, at) = place(usize::from(u16::from_le_bytes([*where_0, *where_1])));
            let other = place(number.unsigned_abs() as usize);
            self.change(what & 0x7f, usize::from(*how), (file, at), number, other);
        }
    }

    fn change(&mut self, what: u8, how: usize, (file, at): (usize, usize), number: i32, other: (usize, usize)) {
        let number = i64::from(number);
        let block = at - at % BLOCK;
        match what % 14 {
            0 => self.put(file, at, number.to_le_bytes()),
            1 => self.put(file, at, (number as i32).to_le_bytes()),
            2 => self.put(file, at, EDGES[how % EDGES.len()].to_le_bytes()),
            3 => self.put(file, at, (EDGES[how % EDGES.len()] as i64).to_be_bytes()),
            4 => self.add(file, at, how as i64 - 128, i64::from_le_bytes, i64::to_le_bytes),
            5 => self.add(file, at, number, i64::from_be_bytes, i64::to_be_bytes),
            6 => self.put(file, at + how % WORD, [number as u8]),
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
                let len = if how < 128 { block } else { at };
                let content = &mut self.files[file].1;
                content.truncate(len);
            }
            11 => self.files[file].1.clear(),
            12 => self.files[file].1 = self.files[other.0].1.clone(),
            _ => {
                let content = &mut self.files[file].1;
                content.resize((content.len() + how * 64).min(1 << 16), 0);
            }
        }
    }

    fn get<const N: usize>(&self, file: usize, at: usize) -> Option<[u8; N]> {
        self.files[file].1.get(at..at + N)?.try_into().ok()
    }

    fn put<const N: usize>(&mut self, file: usize, at: usize, bytes: [u8; N]) {
        if let Some(place) = self.files[file].1.get_mut(at..at + N) {
            place.copy_from_slice(&bytes);
        }
    }

    fn add(&mut self, file: usize, at: usize, number: i64, read: fn([u8; 8]) -> i64, write: fn(i64) -> [u8; 8]) {
        if let Some(before) = self.get(file, at) {
            self.put(file, at, write(read(before).wrapping_add(number)));
        }
    }
}

fn read_below(folder: &Path, path: &str, files: &mut Vec<(String, Vec<u8>)>) {
    for entry in std::fs::read_dir(folder).expect("the folder is there").map(|entry| entry.expect("it can be listed")) {
        let name = entry.file_name().into_string().expect("our names are text");
        let path = if path.is_empty() { name } else { format!("{path}/{name}") };
        match entry.path() {
            folder if folder.is_dir() => read_below(&folder, &path, files),
            file => files.push((path, std::fs::read(file).expect("it can be read"))),
        }
    }
}

/// Makes every checksum right, and what hangs on it: lengths of commits, the chain of commits, what batches and entries say
/// of each other.
pub fn seal(files: &mut [(String, Vec<u8>)]) {
    // Where commits are, in their order.
    let mut commits = Vec::new();
    for (index, (_, content)) in files.iter().enumerate() {
        for at in (0..content.len()).step_by(512) {
            if content[at..].starts_with(b"CLJC") && content.len() - at >= COMMIT_HEADER_LEN {
                commits.push((u64::from_le_bytes(take(content, at + 32)), index, at));
            }
        }
    }
    commits.sort_unstable();
    let mut renamed = HashMap::new();
    for (_, index, at) in commits {
        seal_commit(&mut files[index].1[at..], &mut renamed);
    }
    for (_, content) in files {
        match content.get(..4) {
            Some(b"CLSB") if content.len() >= 256 => seal_range(content, 8, 256),
            Some(b"CLJF") if content.len() >= 96 => {
                follow(content, 40, &renamed);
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

/// A commit at the beginning of `commit`. `renamed` says which checksum another one has become.
fn seal_commit(commit: &mut [u8], renamed: &mut HashMap<[u8; 4], [u8; 4]>) {
    let count = u32::from_le_bytes(take(commit, 12)).min(1 << 10);
    let (mut at, mut end, mut headers_crc) = (COMMIT_HEADER_LEN, COMMIT_HEADER_LEN, 0);
    for _ in 0..count {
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
    follow(commit, 56, renamed);
    let before = take(commit, 4);
    seal_range(commit, 8, COMMIT_HEADER_LEN);
    renamed.insert(before, take(commit, 4));
}

/// An entry with its payload. Of a record batch, what its own checksum does not cover is made to fit the header.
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

/// What named a commit by its checksum names it by the new one.
fn follow(bytes: &mut [u8], at: usize, renamed: &HashMap<[u8; 4], [u8; 4]>) {
    if let Some(new) = renamed.get(&take::<4>(bytes, at)) {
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
