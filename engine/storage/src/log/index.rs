//! Sparse offset and time indexes of a segment, in Kafka's file formats.
//!
//! An entry is added every `index.interval.bytes` and identifies a batch by its last offset. Indexes are only hints:
//! readers verify the batch at the indexed position. An active segment keeps only its unwritten entries in memory.

use alloc::vec::Vec;

/// One entry of a `.index` file: 8 bytes, big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetEntry {
    /// Last offset of a batch, relative to the segment's base offset.
    pub relative_offset: u32,
    /// Where that batch begins, in bytes.
    pub position: u32,
}

/// One entry of a `.timeindex` file: 12 bytes, big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeEntry {
    /// The largest timestamp so far, in milliseconds.
    pub timestamp_ms: i64,
    /// The last offset of the first batch that has it, relative to the segment's base offset.
    pub relative_offset: u32,
}

/// Bytes of an [`OffsetEntry`] in its file.
pub const OFFSET_ENTRY_BYTES: usize = 8;
/// Bytes of a [`TimeEntry`] in its file.
pub const TIME_ENTRY_BYTES: usize = 12;

/// Offset and time index entries, either decoded from files or waiting to be appended to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentIndex {
    offsets: Vec<OffsetEntry>,
    times: Vec<TimeEntry>,
    bytes_since_entry: u64,
    /// Timestamp of the last time entry, including entries already written.
    newest_time_ms: Option<i64>,
}

impl SegmentIndex {
    /// Creates the index of a recovered, partly written segment. The next batch gets an entry.
    pub fn resume() -> Self {
        Self { bytes_since_entry: u64::from(u32::MAX), ..Self::default() }
    }

    /// Accounts for a batch, adding entries if the interval has passed. `largest` is the segment's maximum timestamp
    /// including this batch, if its offset is known.
    pub fn append(&mut self, interval_bytes: u64, batch: OffsetEntry, size: u64, largest: Option<TimeEntry>) {
        if self.bytes_since_entry > interval_bytes {
            self.offsets.push(batch);
            self.append_time(largest);
            self.bytes_since_entry = 0;
        }
        self.bytes_since_entry += size;
    }

    /// Adds a time entry if its timestamp is a new maximum. Timestamp 0 is skipped, since it looks like unwritten
    /// space.
    pub fn append_time(&mut self, largest: Option<TimeEntry>) {
        let newer = |t: &TimeEntry| t.timestamp_ms > 0 && self.newest_time_ms.is_none_or(|n| n < t.timestamp_ms);
        if let Some(entry) = largest.filter(newer) {
            self.times.push(entry);
            self.newest_time_ms = Some(entry.timestamp_ms);
        }
    }

    /// Returns the last entry at or below `relative_offset`. It points to the batch containing that offset or an
    /// earlier one.
    pub fn entry_before_offset(&self, relative_offset: u32) -> Option<OffsetEntry> {
        let after = self.offsets.partition_point(|e| e.relative_offset <= relative_offset);
        after.checked_sub(1).map(|i| self.offsets[i])
    }

    /// Returns the last entry with a timestamp below `timestamp_ms`.
    pub fn entry_before_time(&self, timestamp_ms: i64) -> Option<TimeEntry> {
        let after = self.times.partition_point(|e| e.timestamp_ms < timestamp_ms);
        after.checked_sub(1).map(|i| self.times[i])
    }

    /// Drops the given numbers of leading entries, after they have been written.
    pub fn drop_written(&mut self, offsets: usize, times: usize) {
        self.offsets = self.offsets.split_off(offsets);
        self.times = self.times.split_off(times);
    }

    /// Returns the largest unindexed byte range in a segment of `len` bytes.
    pub fn largest_gap(&self, len: u64) -> u64 {
        let mut largest = 0;
        let mut begin = 0;
        for entry in &self.offsets {
            let end = u64::from(entry.position);
            largest = largest.max(end.saturating_sub(begin));
            begin = end;
        }
        largest.max(len.saturating_sub(begin))
    }

    /// The offset entries from the `from`-th on.
    pub fn offsets_from(&self, from: usize) -> &[OffsetEntry] {
        &self.offsets[from.min(self.offsets.len())..]
    }

    /// The time entries from the `from`-th on.
    pub fn times_from(&self, from: usize) -> &[TimeEntry] {
        &self.times[from.min(self.times.len())..]
    }

    /// Memory of the entries in bytes.
    pub fn memory(&self) -> usize {
        self.offsets.capacity() * size_of::<OffsetEntry>() + self.times.capacity() * size_of::<TimeEntry>()
    }

    /// Returns how many offset and time entries of `files`, written by a previous process, precede this index.
    ///
    /// Those are the entries before both `end`, which is the end of the flushed data, and the first entry of this index. An
    /// entry counts only if both of its fields are in range, since either may be corrupt. New entries overwrite the rest.
    pub fn resume_after(&mut self, files: &Self, end: OffsetEntry) -> (usize, usize) {
        let end = match self.offsets.first() {
            Some(&first) if first.position < end.position => first,
            _ => end,
        };
        let is_before = |e: &OffsetEntry| e.position < end.position && e.relative_offset < end.relative_offset;
        let offsets = files.offsets.iter().take_while(|e| is_before(e)).count();

        let first = self.times.first().map_or(i64::MAX, |e| e.timestamp_ms);
        let is_before = |e: &TimeEntry| e.timestamp_ms < first && e.relative_offset < end.relative_offset;
        let times = files.times.iter().take_while(|e| is_before(e)).count();

        let newest = times.checked_sub(1).map(|i| files.times[i].timestamp_ms);
        self.newest_time_ms = self.newest_time_ms.max(newest);
        (offsets, times)
    }

    /// Decodes both files up to the first entry that is out of order or points at or past `valid_len`.
    pub fn decode(offset_file: &[u8], time_file: &[u8], valid_len: u64) -> Self {
        let mut index = Self::default();
        for raw in offset_file.as_chunks::<OFFSET_ENTRY_BYTES>().0 {
            let entry = OffsetEntry { relative_offset: be_u32(&raw[..4]), position: be_u32(&raw[4..]) };
            let in_order = index
                .offsets
                .last()
                .is_none_or(|last| last.relative_offset < entry.relative_offset && last.position < entry.position);
            if !in_order || entry.position == 0 || u64::from(entry.position) >= valid_len {
                break;
            }
            index.offsets.push(entry);
        }

        for raw in time_file.as_chunks::<TIME_ENTRY_BYTES>().0 {
            let timestamp_ms = (i64::from(be_u32(&raw[..4])) << 32) | i64::from(be_u32(&raw[4..8]));
            let entry = TimeEntry { timestamp_ms, relative_offset: be_u32(&raw[8..]) };
            // Power loss can tear an entry between its two fields.
            let in_order = index.times.last().is_none_or(|last| {
                last.timestamp_ms < entry.timestamp_ms && last.relative_offset < entry.relative_offset
            });
            // Kafka may write a first entry with timestamp 0. If the offset is also 0, it is unwritten space.
            let is_initial_zero = index.times.is_empty() && timestamp_ms == 0 && entry.relative_offset > 0;
            if !in_order || (timestamp_ms <= 0 && !is_initial_zero) {
                break;
            }
            index.times.push(entry);
            index.newest_time_ms = Some(timestamp_ms);
        }
        index
    }

    /// Like [`Self::decode`], for the result of reading both files. Missing files count as empty.
    pub(crate) fn from_files(files: &[bytes::Bytes], valid_len: u64) -> Self {
        let file = |at: usize| files.get(at).map_or(&[][..], |bytes| bytes);
        Self::decode(file(0), file(1), valid_len)
    }
}

/// Encodes entries in the `.index` format.
pub fn encode_offsets(entries: &[OffsetEntry]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entries.len() * OFFSET_ENTRY_BYTES);
    for e in entries {
        out.extend_from_slice(&e.relative_offset.to_be_bytes());
        out.extend_from_slice(&e.position.to_be_bytes());
    }
    out
}

/// Encodes entries in the `.timeindex` format.
pub fn encode_times(entries: &[TimeEntry]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entries.len() * TIME_ENTRY_BYTES);
    for e in entries {
        out.extend_from_slice(&e.timestamp_ms.to_be_bytes());
        out.extend_from_slice(&e.relative_offset.to_be_bytes());
    }
    out
}

fn be_u32(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes.try_into().expect("callers pass four bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> SegmentIndex {
        let mut index = SegmentIndex::default();
        for i in 0..100_u32 {
            let entry = OffsetEntry { relative_offset: i * 10 + 9, position: i * 3_000 };
            let time = TimeEntry { timestamp_ms: 1_000 + i64::from(i), relative_offset: i * 10 + 9 };
            index.append(4_096, entry, 3_000, Some(time));
        }
        index
    }

    #[test]
    fn lookup_lands_within_one_interval() {
        let index = sample();
        assert_eq!(index.offsets_from(0).len(), 49);
        for offset in 0..1_000_u32 {
            let position = index.entry_before_offset(offset).map_or(0, |entry| entry.position);
            let batch = (offset / 10) * 3_000;
            assert!(position <= batch && batch - position <= 6_000, "{offset}: {position} for {batch}");
        }
    }

    #[test]
    fn round_trips_and_ignores_garbage() {
        let index = sample();
        let offsets = encode_offsets(index.offsets_from(0));
        let times = encode_times(index.times_from(0));
        let read = SegmentIndex::decode(&offsets, &times, 300_000);
        assert_eq!(read.offsets_from(0), index.offsets_from(0));
        assert_eq!(read.times_from(0), index.times_from(0));
        assert_eq!(SegmentIndex::decode(&[0; 64], &[0; 60], 300_000), SegmentIndex::default());
        let mut torn = times;
        torn.truncate(512);
        torn.resize(43 * TIME_ENTRY_BYTES, 0);
        assert_eq!(SegmentIndex::decode(&offsets, &torn, 300_000).times_from(0), index.times_from(0).split_at(42).0);
        let limited = SegmentIndex::decode(&offsets, &torn, 100_000);
        assert!(limited.offsets_from(0).iter().all(|e| e.position < 100_000));
    }

    #[test]
    fn timestamp_zero_does_not_hide_later_entries() {
        let mut index = SegmentIndex::default();
        let time = |i: u32, timestamp_ms| TimeEntry { timestamp_ms, relative_offset: i * 10 + 9 };
        let times = [time(0, 0), time(2, 0), time(4, 1_000), time(6, 2_000)];
        for (i, largest) in (0..).zip(times) {
            let batch = OffsetEntry { relative_offset: i * 20 + 9, position: i * 5_000 };
            index.append(4_096, batch, 5_000, Some(largest));
        }
        assert_eq!(index.times_from(0), &times[2..]);
        let files = (encode_offsets(index.offsets_from(0)), encode_times(index.times_from(0)));
        assert_eq!(SegmentIndex::decode(&files.0, &files.1, 300_000).times_from(0), &times[2..]);
        // Kafka does write the entry with timestamp 0.
        let older = encode_times(&times[1..]);
        assert_eq!(SegmentIndex::decode(&files.0, &older, 300_000).times_from(0), &times[1..]);
    }

    #[test]
    fn written_entries_are_freed_and_not_repeated() {
        let whole = sample();
        let mut late = whole.clone();
        late.drop_written(30, 29);
        assert_eq!((late.offsets_from(0), late.times_from(0)), (whole.offsets_from(30), whole.times_from(29)));
        let before = whole.offsets_from(29)[0].relative_offset;
        assert_eq!(late.entry_before_offset(before), None);
        assert_eq!(late.entry_before_offset(before + 20), whole.entry_before_offset(before + 20));
        late.drop_written(19, 20);
        assert!(late.offsets_from(0).is_empty() && late.memory() == 0);
        late.append_time(whole.times_from(48).first().copied());
        assert!(late.times_from(0).is_empty(), "the files have it");
    }

    #[test]
    fn resumes_after_existing_files() {
        let whole = sample();
        let mut late = whole.clone();
        late.drop_written(20, 20);
        let mut files = whole.clone();
        files.offsets.truncate(30);
        files.times.truncate(25);
        let end = OffsetEntry { relative_offset: 1_000, position: 300_000 };
        let counted = late.resume_after(&files, end);
        assert_eq!(counted, (20, 20), "overlapping file entries are overwritten");
        let mut empty = SegmentIndex::default();
        assert_eq!(empty.resume_after(&files, end), (30, 25));
        empty.append_time(files.times.last().copied());
        assert!(empty.times_from(0).is_empty(), "the files have it");
    }

    #[test]
    fn entries_stay_ordered_under_any_bit_flip() {
        let whole = sample();
        let offsets = encode_offsets(whole.offsets_from(0));
        let times = encode_times(whole.times_from(0));
        // The second half of the batches is replayed from the journal.
        let end = OffsetEntry { relative_offset: 500, position: 150_000 };
        let mut late = SegmentIndex::resume();
        for i in 50..100_u32 {
            let entry = OffsetEntry { relative_offset: i * 10 + 9, position: i * 3_000 };
            let time = TimeEntry { timestamp_ms: 1_000 + i64::from(i), relative_offset: i * 10 + 9 };
            late.append(4_096, entry, 3_000, Some(time));
        }
        let check = |misread: (&[u8], &[u8])| {
            let mut late = late.clone();
            let (before, times_before) = late.resume_after(&SegmentIndex::decode(misread.0, misread.1, 300_000), end);
            let mut written = (offsets[..before * OFFSET_ENTRY_BYTES].to_vec(), times.clone());
            written.0.extend(encode_offsets(late.offsets_from(0)));
            written.1.truncate(times_before * TIME_ENTRY_BYTES);
            written.1.extend(encode_times(late.times_from(0)));
            let index = SegmentIndex::decode(&written.0, &written.1, 300_000);
            assert_eq!((encode_offsets(index.offsets_from(0)), encode_times(index.times_from(0))), written);
        };
        for bit in 0..offsets.len() * 8 {
            let mut misread = offsets.clone();
            misread[bit / 8] ^= 1 << (bit % 8);
            check((&misread, &times));
        }
        for bit in 0..times.len() * 8 {
            let mut misread = times.clone();
            misread[bit / 8] ^= 1 << (bit % 8);
            check((&offsets, &misread));
        }
    }

    #[test]
    fn largest_gap_includes_both_ends() {
        let mut index = sample();
        assert_eq!(index.largest_gap(300_000), 6_000);
        assert_eq!(index.largest_gap(400_000), 400_000 - u64::from(index.offsets[48].position));
        index.offsets.drain(10..20);
        assert_eq!(index.largest_gap(300_000), 11 * 6_000);
        index.offsets.clear();
        assert_eq!(index.largest_gap(300_000), 300_000);
    }
}
