//! A/B file: two slots written alternately, used for checkpoints and metadata snapshots.
//!
//! A slot is synced before anything depends on it. If it fails its checksum, the other slot is used. Layout:
//!
//! ```text
//! magic (4 bytes), u32 CRC-32C of all that follows, u16 format version, 6 zero bytes, u64 generation,
//! u64 length of the content, u64 first ordinal of the journal that is still needed, u64 incarnation, content
//! ```
//!
//! The other slot may need journal files that are gone. So a slot is padded to *stripes*, and followed by their XOR, from which
//! any one corrupt stripe is restored.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, EIO, IoError, OpenMode, Step, is_full};
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use crate::journal::format::COUNT_MAX;

/// Header size in bytes.
pub const HEADER_BYTES: usize = 48;

/// The unit that the parity restores, in bytes.
const STRIPE_BYTES: usize = 4096;

/// Maximum content size in bytes. Memory limits keep real checkpoints below it.
pub const CONTENT_BYTES_MAX: u64 = 1 << 33;

/// Invalid slot contents.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum DecodeError {
    #[error("bad magic number")]
    Magic,
    #[error("unsupported format version {found} (current version is {current})")]
    Version { found: u16, current: u16 },
    #[error("header declares {len} bytes of content, but the file has {available}")]
    Truncated { len: u64, available: u64 },
    #[error("checksum mismatch")]
    Checksum,
    #[error("header field out of range")]
    OutOfRange,
}

/// One damaged slot.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SlotError {
    #[error(transparent)]
    Unreadable(IoError),
    #[error("{path} is corrupt: {error}")]
    Corrupt { path: String, error: DecodeError },
    #[error("{path} is corrupt in one block, which its parity has restored")]
    Restored { path: String },
}

/// Failure to read an A/B file.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] IoError),
    #[error("{0}; {1}; neither copy is usable")]
    NoValidSlot(SlotError, SlotError),
    /// An intact slot has an unknown version. The other slot may be older, so it must not be used instead.
    #[error("{path}: {error}; use the Corelog version that wrote it, or a later one")]
    Unsupported { path: String, error: DecodeError },
}

/// Name, magic number and format versions of a type of A/B file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    /// Magic number.
    pub magic: [u8; 4],
    /// The format version that is written.
    pub version: u16,
    /// The oldest readable format version.
    pub oldest: u16,
    /// File name without the `-a` or `-b` suffix.
    pub name: &'static str,
}

/// Decoded contents of one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    /// Format version of the content.
    pub version: u16,
    /// Incremented by each write, starting at 1.
    pub generation: u64,
    /// First journal file to replay on top of this slot.
    pub first_ordinal: u64,
    /// The run of the broker that wrote it. Each start increments this number in the superblock.
    pub incarnation: u64,
    /// Serialized checkpoint or snapshot.
    pub content: Bytes,
}

impl Kind {
    /// Returns the slot path for a generation.
    pub fn path(&self, dir: &str, generation: u64) -> String {
        format!("{dir}/{}-{}", self.name, if generation.is_multiple_of(2) { "a" } else { "b" })
    }

    /// Encodes a slot, padded to whole blocks.
    pub fn encode(&self, slot: &Slot, block: usize) -> AlignedBuf {
        let mut header = [0_u8; HEADER_BYTES];
        header[..4].copy_from_slice(&self.magic);
        assert_eq!(slot.version, self.version, "older versions are only read");
        header[8..10].copy_from_slice(&self.version.to_le_bytes());
        header[16..24].copy_from_slice(&slot.generation.to_le_bytes());
        header[24..32].copy_from_slice(&(slot.content.len() as u64).to_le_bytes());
        header[32..40].copy_from_slice(&slot.first_ordinal.to_le_bytes());
        header[40..48].copy_from_slice(&slot.incarnation.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&header[8..]), &slot.content);
        header[4..8].copy_from_slice(&crc.to_le_bytes());

        let striped_len = (HEADER_BYTES + slot.content.len()).next_multiple_of(STRIPE_BYTES);
        let len = (striped_len + STRIPE_BYTES).next_multiple_of(block);
        let mut out = AlignedBuf::with_capacity_and_align(len, block.max(ALIGN));
        out.extend_from_slice(&header);
        out.extend_from_slice(&slot.content);
        out.pad_with_zeros_to(striped_len);
        let parity = parity_of(&out);
        out.extend_from_slice(&parity);
        out.pad_with_zeros_to(len);
        out
    }

    /// Decodes a slot. Returns `None` if it was never written.
    ///
    /// # Errors
    /// Fails if the slot is corrupt or has an unsupported version.
    pub fn decode(&self, bytes: &Bytes) -> Result<Option<Slot>, DecodeError> {
        if bytes.iter().take(HEADER_BYTES).all(|b| *b == 0) {
            return Ok(None);
        }
        if bytes.len() < HEADER_BYTES || bytes[..4] != self.magic {
            return Err(DecodeError::Magic);
        }

        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let len = u64_at(24);
        let available = (bytes.len() - HEADER_BYTES) as u64;
        if len > CONTENT_BYTES_MAX || len > available {
            return Err(DecodeError::Truncated { len, available });
        }

        let end = HEADER_BYTES + len as usize;
        let crc = u32::from_le_bytes(bytes[4..8].try_into().expect("four bytes"));
        if crc32c::crc32c(&bytes[8..end]) != crc {
            return Err(DecodeError::Checksum);
        }

        // After the checksum, which is the same in all versions, so that a corrupt slot is not taken for a newer one.
        let version = u16::from_le_bytes([bytes[8], bytes[9]]);
        if !(self.oldest..=self.version).contains(&version) {
            return Err(DecodeError::Version { found: version, current: self.version });
        }
        if [u64_at(16), u64_at(32), u64_at(40)].into_iter().any(|count| count > COUNT_MAX) {
            return Err(DecodeError::OutOfRange);
        }

        let content = bytes.slice(HEADER_BYTES..end);
        Ok(Some(Slot { version, generation: u64_at(16), first_ordinal: u64_at(32), incarnation: u64_at(40), content }))
    }

    /// Decodes a slot of which one stripe is corrupt.
    fn restore(&self, file: &[u8]) -> Option<Slot> {
        let (len, stripe) = self.find_corrupt_body(file).or_else(|| Some((self.find_len_without_header(file)?, 0)))?;
        let mut restored = file[..len].to_vec();
        xor(&mut restored[stripe * STRIPE_BYTES..], &parity_of(&file[..len]));
        self.decode(&restored.into()).ok()?
    }

    /// Returns the end of the content that `header` declares, and the end of the parity.
    fn declared_ends(&self, header: &[u8]) -> Option<(usize, usize)> {
        let len = u64::from_le_bytes(*header.get(24..)?.first_chunk()?);
        if header[..4] != self.magic || len > CONTENT_BYTES_MAX {
            return None;
        }
        let end = HEADER_BYTES + len as usize;
        Some((end, end.next_multiple_of(STRIPE_BYTES) + STRIPE_BYTES))
    }

    /// Assumes that the first stripe is intact. Returns the slot's length, and the stripe whose correction gives its checksum.
    fn find_corrupt_body(&self, file: &[u8]) -> Option<(usize, usize)> {
        let (end, len) = self.declared_ends(file)?;
        let error = parity_of(file.get(..len)?);
        let mismatch = crc32c::crc32c(&file[8..end]) ^ u32::from_le_bytes(*file[4..].first_chunk()?);

        // A CRC is linear, so the effect of a correction depends only on its distance from the end.
        let zeros = [0; STRIPE_BYTES];
        let append = |effect: u32, bytes: &[u8]| !crc32c::crc32c_append(!effect, bytes);
        let last = (end - 1) / STRIPE_BYTES;
        let last_len = end - last * STRIPE_BYTES;
        if last > 0 && append(0, &error[..last_len]) == mismatch {
            return Some((len, last));
        }

        let mut effect = append(append(0, &error), &zeros[..last_len]);
        for stripe in (1..last).rev() {
            if effect == mismatch {
                return Some((len, stripe));
            }
            effect = append(effect, &zeros);
        }
        None
    }

    /// Returns the length at which the other stripes yield a header that declares it. Content can imitate only a shorter slot.
    fn find_len_without_header(&self, file: &[u8]) -> Option<usize> {
        let mut header = [0; HEADER_BYTES];
        let mut found = None;
        for (index, stripe) in file.as_chunks::<STRIPE_BYTES>().0.iter().enumerate().skip(1) {
            xor(&mut header, stripe);
            let len = (index + 1) * STRIPE_BYTES;
            if self.declared_ends(&header).is_some_and(|(_, declared)| declared == len) {
                found = Some(len);
            }
        }
        found
    }

    /// Returns the I/O steps that durably write a slot.
    pub fn write(&self, dir: &str, slot: &Slot, block: usize, ids: &mut Ids) -> Vec<Step> {
        let file = ids.file();
        let data = [self.encode(slot, block).freeze()].into();
        vec![
            Step::Open { file, path: self.path(dir, slot.generation), mode: OpenMode::WRITE },
            Step::SyncDir { path: String::from(dir) },
            Step::Write { file, offset: 0, data, durable: false },
            Step::Sync { file },
            Step::Close { file },
        ]
    }

    /// Preallocates `len` bytes for both slots so that they can be written on a full disk.
    ///
    /// # Errors
    /// Any I/O error except lack of space, which is ignored.
    pub fn preallocate(&self, disk: &mut dyn Disk, dir: &str, len: u64, ids: &mut Ids) -> Result<(), IoError> {
        let existing = disk.list(dir)?;
        let paths = [0, 1].map(|generation| self.path(dir, generation));
        let has_space = |path: &String| existing.iter().any(|entry| entry.len >= len && path.ends_with(&entry.name));
        if paths.iter().all(has_space) {
            return Ok(());
        }

        let mut allocate = |path| {
            let file = ids.file();
            disk.run(Step::Open { file, path, mode: OpenMode::WRITE })?;
            let allocated = disk.run(Step::Allocate { file, len }).and_then(|_| disk.run(Step::Sync { file }));
            disk.run(Step::Close { file })?;
            allocated.and_then(|_| disk.run(Step::SyncDir { path: String::from(dir) }))
        };

        for path in paths {
            if let Err(error) = allocate(path)
                && !is_full(&error)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns the newest valid slot and the errors of damaged ones.
    ///
    /// Syncs both slots first, because a killed process may have left them only in the page cache.
    pub fn read(
        &self,
        disk: &mut dyn Disk,
        dir: &str,
        ids: &mut Ids,
    ) -> Result<(Option<Slot>, Vec<SlotError>), ReadError> {
        let mut found: Option<Slot> = None;
        let mut errors = Vec::new();
        let mut restored = Vec::new();
        let mut outdated = None;
        disk.run(Step::SyncDir { path: String::from(dir) })?;
        for generation in 0..2 {
            let path = self.path(dir, generation);
            let (bytes, read_error) = match read_file(disk, &path, ids, true) {
                Ok(Some(bytes)) => (bytes, None),
                Ok(None) => continue,
                Err(error) if error.errno == EIO => (read_blocks(disk, &path, ids).unwrap_or_default(), Some(error)),
                Err(error) => return Err(error.into()),
            };

            let mut decoded = self.decode(&bytes);
            if !matches!(decoded, Ok(Some(_)) | Err(DecodeError::Version { .. }))
                && let Some(slot) = self.restore(&bytes)
            {
                restored.push(SlotError::Restored { path: path.clone() });
                decoded = Ok(Some(slot));
            }
            if let Some(error) = read_error
                && !matches!(decoded, Ok(Some(_)))
            {
                // The other slot may be readable.
                errors.push(SlotError::Unreadable(error));
                continue;
            }

            match decoded {
                Ok(Some(slot)) if found.as_ref().is_none_or(|f| f.generation < slot.generation) => found = Some(slot),
                Ok(_) => {}
                Err(error @ DecodeError::Version { found, .. }) if found < self.oldest => {
                    outdated = Some(ReadError::Unsupported { path, error });
                }
                Err(error @ DecodeError::Version { .. }) => return Err(ReadError::Unsupported { path, error }),
                Err(error) => errors.push(SlotError::Corrupt { path, error }),
            }
        }

        // An upgrade may have rewritten only one slot. Versions only grow, so that one is the newer.
        if let (Some(error), None) = (outdated, &found) {
            return Err(error);
        }
        match <[SlotError; 2]>::try_from(errors) {
            Ok([a, b]) => Err(ReadError::NoValidSlot(a, b)),
            Err(errors) => Ok((found, errors.into_iter().chain(restored).collect())),
        }
    }
}

fn xor(target: &mut [u8], source: &[u8]) {
    let (target, _) = target.as_chunks_mut::<16>();
    for (target, source) in target.iter_mut().zip(source.as_chunks::<16>().0) {
        *target = (u128::from_ne_bytes(*target) ^ u128::from_ne_bytes(*source)).to_ne_bytes();
    }
}

fn parity_of(stripes: &[u8]) -> [u8; STRIPE_BYTES] {
    let mut parity = [0; STRIPE_BYTES];
    for stripe in stripes.chunks(STRIPE_BYTES) {
        xor(&mut parity, stripe);
    }
    parity
}

/// Syncs a file and reads it block by block, with zeros in the place of unreadable blocks.
fn read_blocks(disk: &mut dyn Disk, path: &str, ids: &mut Ids) -> Result<Bytes, IoError> {
    let file_len = disk.file_len(path)?.min(CONTENT_BYTES_MAX);
    let len = disk.block_size().max(STRIPE_BYTES);
    let file = ids.file();
    disk.run(Step::Open { file, path: String::from(path), mode: OpenMode::READ })?;

    let synced = disk.run(Step::Sync { file });
    let mut bytes = Vec::new();
    for offset in (0..file_len).step_by(len) {
        bytes.extend_from_slice(&disk.run(Step::Read { file, offset, len }).unwrap_or_default());
        bytes.resize(offset as usize + len, 0);
    }
    disk.run(Step::Close { file })?;
    synced.map(|_| bytes.into())
}

/// Reads a small file, or returns `None` if it does not exist.
///
/// With `synced`, also syncs it. Callers that read many files should sync them all at once instead.
///
/// # Errors
/// Any I/O error.
pub fn read_file(disk: &mut dyn Disk, path: &str, ids: &mut Ids, synced: bool) -> Result<Option<Bytes>, IoError> {
    let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
    let Some(entry) = disk.list(dir)?.into_iter().find(|e| e.name == name && !e.is_dir) else { return Ok(None) };
    let file = ids.file();
    let len = (entry.len.min(CONTENT_BYTES_MAX + HEADER_BYTES as u64) as usize).next_multiple_of(disk.block_size());

    disk.run(Step::Open { file, path: String::from(path), mode: OpenMode::READ })?;
    let sync = if synced { disk.run(Step::Sync { file }) } else { Ok(Bytes::new()) };
    let bytes = sync.and_then(|_| disk.run(Step::Read { file, offset: 0, len }));
    disk.run(Step::Close { file })?;
    bytes.map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: Kind = Kind { magic: *b"TEST", version: 3, oldest: 3, name: "test" };

    #[test]
    fn any_one_stripe_is_restored() {
        for len in [0, 100, STRIPE_BYTES - HEADER_BYTES, STRIPE_BYTES, 4 * STRIPE_BYTES - HEADER_BYTES, 20_000] {
            let content = (0..len).map(|at| (at % 251) as u8).collect();
            let slot = Slot { version: KIND.version, generation: 7, first_ordinal: 3, incarnation: 2, content };

            // The rest of an earlier, longer generation follows it.
            let file = [&KIND.encode(&slot, STRIPE_BYTES)[..], &[9; 2 * STRIPE_BYTES]].concat();
            for at in (0..HEADER_BYTES).chain((HEADER_BYTES..HEADER_BYTES + len).step_by(1_000)) {
                let mut corrupt = file.clone();
                corrupt[at] ^= 0x10;
                assert_eq!(KIND.restore(&corrupt).as_ref(), Some(&slot), "byte {at} of {len}");

                let stripe = at - at % STRIPE_BYTES;
                corrupt[stripe..stripe + STRIPE_BYTES].fill(0);
                assert_eq!(KIND.restore(&corrupt).as_ref(), Some(&slot), "the stripe with byte {at} of {len}");

                corrupt[stripe + STRIPE_BYTES] ^= 1;
                assert_eq!(KIND.restore(&corrupt), None, "two stripes from byte {at} of {len}");
            }
        }
    }

    #[test]
    fn round_trips_and_detects_bit_flips() {
        let content = Bytes::from_static(&[7; 300]);
        let slot = Slot { version: 3, generation: 8, first_ordinal: 3, incarnation: 2, content };
        let bytes = KIND.encode(&slot, 4_096).freeze();
        assert_eq!(bytes.len(), 2 * STRIPE_BYTES);
        assert_eq!(KIND.decode(&bytes), Ok(Some(slot.clone())));
        let newer = Kind { version: 5, ..KIND };
        assert_eq!(newer.decode(&bytes), Ok(Some(slot)), "older versions are readable");
        for bit in 0..(HEADER_BYTES + 300) * 8 {
            let mut bad = bytes.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            let error = KIND.decode(&Bytes::from(bad)).expect_err("a flipped bit is detected");
            assert!(!matches!(error, DecodeError::Version { .. }), "bit {bit}");
        }
        assert_eq!(KIND.decode(&Bytes::from_static(&[0; 4_096])), Ok(None));
        assert!(KIND.decode(&bytes.slice(..200)).is_err());
        let other = Kind { version: 4, oldest: 4, ..KIND };
        assert_eq!(other.decode(&bytes), Err(DecodeError::Version { found: 3, current: 4 }));
    }
}
