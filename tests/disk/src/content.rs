//! Simulated file contents with visible, durable and pending state.
//!
//! Fault model: after a power cut, each unsynced block independently holds its old contents or any recent version. A
//! prefix of the length changes survives. A durable write persists its data and the length it needs, but no other
//! blocks.

mod files;
mod pages;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) use self::files::Files;
use self::pages::{Image, Pages};
use super::random::Random;

/// Maximum number of unsynced versions kept per block.
const VERSIONS_MAX: usize = 8;

#[derive(Clone, Copy, Debug)]
enum Length {
    /// Extends the file to at least this length.
    Grow(u64),
    Set(u64),
}

/// The contents of a block after one write.
#[derive(Clone, Debug)]
struct Version {
    time: u64,
    image: Image,
    /// False if this version exists only in the page cache and can never reach the disk.
    persists: bool,
}

/// The effects of a power cut.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PowerCutStats {
    /// Writes lost entirely.
    pub(super) lost: u64,
    /// Writes lost in part.
    pub(super) torn: u64,
    /// Lost or torn writes that precede a surviving write.
    pub(super) reordered: u64,
    /// Overwritten blocks that reverted to their old contents.
    pub(super) stale: u64,
    /// Directory changes lost.
    pub(super) names: u64,
}

impl PowerCutStats {
    pub(super) fn add(&mut self, other: &Self) {
        self.lost += other.lost;
        self.torn += other.torn;
        self.reordered += other.reordered;
        self.stale += other.stale;
        self.names += other.names;
    }
}

/// A block with unsynced changes.
#[derive(Clone, Debug)]
struct Dirty {
    /// The visible version.
    latest: Version,
    /// Earlier unsynced versions, oldest first.
    older: Vec<Version>,
}

/// A file's bytes.
#[derive(Clone, Debug)]
pub(super) struct File {
    block: usize,
    /// The visible length.
    len: u64,
    persisted_len: u64,
    persisted: Pages,
    dirty: BTreeMap<u64, Dirty>,
    /// Unsynced length changes with their times, oldest first.
    lengths: Vec<(u64, Length)>,
    /// First durable block hidden by an unsynced truncation.
    hidden_from: u64,
    /// Number of leading blocks that are preallocated.
    reserved: u64,
    /// Blocks in use, including preallocated ones.
    allocated: u64,
    /// A bit may have been flipped past the end of the file.
    has_bit_rot: bool,
}

impl File {
    pub(super) fn new(block: usize) -> Self {
        Self {
            block,
            len: 0,
            persisted_len: 0,
            persisted: Pages::default(),
            dirty: BTreeMap::new(),
            lengths: Vec::new(),
            hidden_from: u64::MAX,
            reserved: 0,
            allocated: 0,
            has_bit_rot: false,
        }
    }

    /// Creates a file with durable contents.
    pub(super) fn with_contents(block: usize, bytes: &[u8]) -> Self {
        let mut this = Self::new(block);
        this.write(0, 0, bytes, true);
        this
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the number of blocks in use.
    pub(super) fn allocated(&self) -> u64 {
        self.allocated
    }

    /// Returns how many bytes of a write fit, given `free` blocks.
    pub(super) fn fits(&self, offset: u64, len: usize, mut free: u64) -> usize {
        let mut at = offset;
        let end = offset + len as u64;
        while at < end {
            let (index, within) = self.locate(at);
            if index >= self.reserved && self.visible(index).is_hole() {
                if free == 0 {
                    return (at - offset) as usize;
                }
                free -= 1;
            }
            at += (self.block - within) as u64;
        }
        len
    }

    /// Returns the additional blocks needed to preallocate `len` bytes.
    pub(super) fn blocks_needed(&self, len: u64) -> u64 {
        let blocks = len.div_ceil(self.block as u64);
        let written = (self.reserved..blocks).filter(|index| !self.visible(*index).is_hole()).count();
        blocks.saturating_sub(self.reserved) - written as u64
    }

    pub(super) fn read(&self, offset: u64, len: usize) -> Vec<u8> {
        let end = self.len.min(offset.saturating_add(len as u64));
        let mut bytes = Vec::with_capacity(end.saturating_sub(offset) as usize);
        let mut at = offset;
        while at < end {
            let (index, within) = self.locate(at);
            let take = (self.block - within).min((end - at) as usize);
            self.visible(index).append_to(&mut bytes, within, take);
            at += take as u64;
        }
        bytes
    }

    /// Applies a completed write.
    pub(super) fn write(&mut self, now: u64, offset: u64, bytes: &[u8], durable: bool) {
        let end = offset + bytes.len() as u64;
        if end > self.len && !bytes.is_empty() {
            self.len = end;
            self.lengths.push((now, Length::Grow(end)));
        }
        if durable && !self.lengths.is_empty() && end > self.min_durable_len() {
            // Persisting this length also persists all earlier length changes.
            self.persist_lengths(u64::MAX);
        }
        let mut at = offset;
        let mut rest = bytes;
        while !rest.is_empty() {
            let (index, within) = self.locate(at);
            let (part, remainder) = rest.split_at(rest.len().min(self.block - within));
            if durable {
                self.write_through(index, within, part);
            } else {
                self.write_back(now, index, within, part);
            }
            at += part.len() as u64;
            rest = remainder;
        }
    }

    /// Applies a write that never reaches the disk. If `cached`, it stays visible until a power cut.
    pub(super) fn lose_write(&mut self, now: u64, offset: u64, bytes: &[u8], cached: bool) {
        let end = offset + bytes.len() as u64;
        if end > self.len {
            self.len = end;
            self.lengths.push((now, Length::Grow(end)));
        }
        if cached {
            for (at, block) in (offset..).step_by(self.block).zip(bytes.chunks_exact(self.block)) {
                self.change(Version { time: now, image: Image::of(block), persists: false }, self.locate(at).0);
            }
        }
        self.recount();
    }

    /// Preallocates `len` bytes, extending the file if needed.
    pub(super) fn allocate(&mut self, now: u64, len: u64) {
        if self.len < len {
            self.set_len(now, len);
        }
        self.reserved = self.reserved.max(len.div_ceil(self.block as u64));
        self.recount();
    }

    /// Truncates or extends the file.
    pub(super) fn set_len(&mut self, now: u64, len: u64) {
        if len < self.len {
            let (last, within) = self.locate(len);
            if within > 0 && !self.visible(last).is_hole() {
                let mut image = self.visible(last).clone();
                image.zero_from(within);
                self.change(Version { time: now, image, persists: true }, last);
            }
            let kept = len.div_ceil(self.block as u64);
            self.dirty.split_off(&kept);
            self.hidden_from = self.hidden_from.min(kept);
            self.reserved = self.reserved.min(kept);
            self.recount();
        }
        self.len = len;
        self.lengths.push((now, Length::Set(len)));
    }

    /// Persists the changes made up to time `began`.
    pub(super) fn sync(&mut self, began: u64) {
        self.persist_lengths(began);
        let persisted = &mut self.persisted;
        self.dirty.retain(|index, dirty| {
            if dirty.latest.time > began {
                let done = dirty.older.partition_point(|version| version.time <= began);
                if let Some(version) = dirty.older.drain(..done).rfind(|version| version.persists) {
                    *persisted.slot(*index) = version.image;
                }
                return true;
            }
            dirty.older.clear();
            if dirty.latest.persists {
                *persisted.slot(*index) = std::mem::take(&mut dirty.latest.image);
            }
            !dirty.latest.persists
        });
    }

    /// Applies a failed sync. As on Linux, the affected pages are marked clean whether or not they were written.
    pub(super) fn fail_sync(&mut self, began: u64, random: &mut Random) {
        let persisted = &mut self.persisted;
        for (index, dirty) in &mut self.dirty {
            for version in dirty.older.iter_mut().chain([&mut dirty.latest]) {
                if version.time <= began && version.persists {
                    if random.chance(50) {
                        *persisted.slot(*index) = version.image.clone();
                    }
                    version.persists = false;
                }
            }
        }
    }

    /// Flips a random durable bit. Returns false if there is no suitable block.
    pub(super) fn flip_random_bit(&mut self, random: &mut Random) -> bool {
        let blocks = self.persisted_len.div_ceil(self.block as u64).min(self.hidden_from);
        let first = random.below(blocks.max(1) as usize) as u64;
        let has_bytes = |index: &u64| matches!(self.persisted.get(*index), Image::Bytes(_));
        let written = self.persisted.written_from(first).chain(self.persisted.written_from(0));
        let Some(index) = written.filter(has_bytes).find(|index| !self.dirty.contains_key(index)) else { return false };
        self.persisted.slot(index).flip(random.below(self.block * 8));
        self.has_bit_rot = true;
        true
    }

    /// Returns true if a power cut would have no effect, even on internal state.
    fn is_clean(&self) -> bool {
        let blocks = self.len.div_ceil(self.block as u64);
        let is_synced = self.dirty.is_empty() && self.lengths.is_empty() && self.hidden_from == u64::MAX;
        let is_clean = is_synced
            && self.len == self.persisted_len
            && self.reserved <= blocks
            && !(self.has_bit_rot && self.has_bytes_past(self.len));
        debug_assert!(!is_clean || self.persisted.written_from(blocks).next().is_none(), "blocks past the end");
        debug_assert!(!is_clean || !self.has_bytes_past(self.len), "bytes past the end");
        is_clean
    }

    /// Discards a random part of the unsynced changes.
    fn power_cut(this: &mut Arc<Self>, random: &mut Random) -> PowerCutStats {
        let persists = [0, 25, 50, 75, 100][random.below(5)];
        let changes = this.lengths.len();
        let survive = if persists == 100 { changes } else { random.below(changes + 1) };
        match this.is_clean() {
            true => PowerCutStats::default(),
            false => Arc::make_mut(this).cut(persists, survive, random),
        }
    }

    /// Keeps the first `survive` length changes, and each dirty block with probability `persists` percent.
    fn cut(&mut self, persists: u32, survive: usize, random: &mut Random) -> PowerCutStats {
        let mut cut = PowerCutStats::default();
        for (_, length) in std::mem::take(&mut self.lengths).into_iter().take(survive) {
            self.persist_length(length);
        }
        // Counts of surviving and lost blocks, by write time.
        let mut writes: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        for (index, dirty) in std::mem::take(&mut self.dirty) {
            let latest = dirty.latest.time;
            let mut versions: Vec<Version> = dirty.older.into_iter().chain([dirty.latest]).collect();
            versions.retain(|version| version.persists);
            if !random.chance(persists) || versions.is_empty() || index * self.block as u64 >= self.persisted_len {
                writes.entry(latest).or_default().1 += 1;
                cut.stale += u64::from(matches!(self.persisted.get(index), Image::Bytes(_)));
                continue;
            }
            let version = if random.chance(70) { versions.len() - 1 } else { random.below(versions.len()) };
            let version = versions.swap_remove(version);
            writes.entry(version.time).or_default().0 += 1;
            if version.time != latest {
                writes.entry(latest).or_default().1 += 1;
            }
            *self.persisted.slot(index) = version.image;
        }
        let last = writes.iter().rfind(|(_, (landed, _))| *landed > 0).map_or(0, |(time, _)| *time);
        for (time, (landed, lost)) in writes {
            cut.lost += u64::from(landed == 0);
            cut.torn += u64::from(landed > 0 && lost > 0);
            cut.reordered += u64::from(lost > 0 && time < last);
        }
        // Discard data past the end of the file.
        self.truncate_persisted(self.persisted_len);
        self.len = self.persisted_len;
        self.hidden_from = u64::MAX;
        self.reserved = self.reserved.min(self.len.div_ceil(self.block as u64));
        self.recount();
        cut
    }

    /// Returns the block index and the offset within the block.
    fn locate(&self, at: u64) -> (u64, usize) {
        (at / self.block as u64, (at % self.block as u64) as usize)
    }

    fn visible(&self, index: u64) -> &Image {
        if !self.dirty.is_empty()
            && let Some(dirty) = self.dirty.get(&index)
        {
            return &dirty.latest.image;
        }
        if index < self.hidden_from { self.persisted.get(index) } else { &Image::Hole }
    }

    /// Returns the smallest length possible after a power cut.
    fn min_durable_len(&self) -> u64 {
        let cuts = self.lengths.iter().map(|(_, length)| match length {
            Length::Set(len) => *len,
            Length::Grow(_) => u64::MAX,
        });
        cuts.fold(self.persisted_len, u64::min)
    }

    fn write_through(&mut self, index: u64, within: usize, part: &[u8]) {
        let slot = self.persisted.slot(index);
        if !self.dirty.is_empty()
            && let Some(dirty) = self.dirty.remove(&index)
        {
            *slot = dirty.latest.image;
        }
        self.allocated += u64::from(index >= self.reserved && slot.is_hole());
        slot.patch(self.block, within, part);
    }

    fn write_back(&mut self, now: u64, index: u64, within: usize, part: &[u8]) {
        let before = self.visible(index);
        let takes_space = index >= self.reserved && before.is_hole();
        let image = if part.len() == self.block {
            Image::of(part)
        } else {
            let mut image = before.clone();
            image.patch(self.block, within, part);
            image
        };
        self.allocated += u64::from(takes_space);
        self.change(Version { time: now, image, persists: true }, index);
    }

    /// Recomputes `allocated`.
    fn recount(&mut self) {
        let on_disk = self.persisted.written_from(self.reserved).take_while(|index| *index < self.hidden_from);
        let cached = self.dirty.range(self.reserved..).map(|(index, _)| *index);
        let cached = cached.filter(|index| *index >= self.hidden_from || self.persisted.get(*index).is_hole());
        self.allocated = self.reserved + (on_disk.count() + cached.count()) as u64;
    }

    fn change(&mut self, version: Version, index: u64) {
        match self.dirty.get_mut(&index) {
            None => {
                self.dirty.insert(index, Dirty { latest: version, older: Vec::new() });
            }
            Some(dirty) if dirty.latest.time == version.time => dirty.latest = version,
            Some(dirty) => {
                if dirty.older.len() + 1 == VERSIONS_MAX {
                    dirty.older.remove(0);
                }
                dirty.older.push(std::mem::replace(&mut dirty.latest, version));
            }
        }
    }

    /// Persists the length changes made up to time `until`.
    fn persist_lengths(&mut self, until: u64) {
        if self.lengths.is_empty() {
            return;
        }
        let done = self.lengths.partition_point(|(time, _)| *time <= until);
        let rest = self.lengths.split_off(done);
        for (_, length) in std::mem::replace(&mut self.lengths, rest) {
            self.persist_length(length);
        }
        let cuts = self.lengths.iter().filter_map(|(_, length)| match length {
            Length::Set(len) => Some(len.div_ceil(self.block as u64)),
            Length::Grow(_) => None,
        });
        self.hidden_from = cuts.min().unwrap_or(u64::MAX);
    }

    fn persist_length(&mut self, length: Length) {
        match length {
            Length::Grow(len) => self.persisted_len = self.persisted_len.max(len),
            Length::Set(len) => {
                if len < self.persisted_len {
                    self.truncate_persisted(len);
                }
                self.persisted_len = len;
            }
        }
    }

    fn truncate_persisted(&mut self, len: u64) {
        self.persisted.truncate(len.div_ceil(self.block as u64));
        if self.has_bytes_past(len) {
            let (last, within) = self.locate(len);
            self.persisted.slot(last).zero_from(within);
        }
    }

    /// Returns true if the durable block that contains `len` has non-zero bytes after it.
    fn has_bytes_past(&self, len: u64) -> bool {
        let (last, within) = self.locate(len);
        within > 0 && self.persisted.get(last).has_bytes_from(within)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: usize = 512;

    fn after_cut(file: &File, seed: u64) -> Vec<u8> {
        let mut file = Arc::new(file.clone());
        File::power_cut(&mut file, &mut Random::new(seed));
        file.read(0, 1 << 20)
    }

    #[test]
    fn durable_write_persists_only_itself() {
        let mut file = File::with_contents(BLOCK, &[0; 4 * BLOCK]);
        file.write(1, 0, &[1; BLOCK], false);
        file.write(2, BLOCK as u64, &[2; BLOCK], true);
        let cuts: Vec<Vec<u8>> = (0..50).map(|seed| after_cut(&file, seed)).collect();
        assert!(cuts.iter().all(|bytes| bytes[BLOCK..2 * BLOCK] == [2; BLOCK]));
        assert!(cuts.iter().any(|bytes| bytes[0] == 0) && cuts.iter().any(|bytes| bytes[0] == 1));
    }

    #[test]
    fn writes_tear_at_block_boundaries() {
        let mut file = File::with_contents(BLOCK, &[0; 4 * BLOCK]);
        file.write(1, 0, &[1; 4 * BLOCK], false);
        let cuts: Vec<Vec<u8>> = (0..50).map(|seed| after_cut(&file, seed)).collect();
        assert!(cuts.iter().any(|bytes| bytes[0] != bytes[BLOCK]), "some are torn");
        assert!(cuts.iter().all(|bytes| bytes.chunks(BLOCK).all(|block| block.iter().all(|b| *b == block[0]))));
    }

    #[test]
    fn sync_covers_only_earlier_writes() {
        let mut file = File::with_contents(BLOCK, &[0; 2 * BLOCK]);
        file.write(1, 0, &[1; BLOCK], false);
        file.write(3, BLOCK as u64, &[2; BLOCK], false);
        file.sync(2);
        let cuts: Vec<Vec<u8>> = (0..50).map(|seed| after_cut(&file, seed)).collect();
        assert!(cuts.iter().all(|bytes| bytes[0] == 1));
        assert!(cuts.iter().any(|bytes| bytes[BLOCK] == 0));
    }

    #[test]
    fn length_is_volatile_until_synced() {
        let mut file = File::new(BLOCK);
        file.write(1, 0, &[1; 2 * BLOCK], false);
        assert!((0..50).any(|seed| after_cut(&file, seed).is_empty()));
        file.write(2, 2 * BLOCK as u64, &[2; BLOCK], true);
        assert!((0..50).all(|seed| after_cut(&file, seed).len() == 3 * BLOCK));
        file.set_len(3, 10);
        assert_eq!(file.read(0, 100), [1; 10]);
        let lens: Vec<usize> = (0..50).map(|seed| after_cut(&file, seed).len()).collect();
        assert!(lens.contains(&10) && lens.contains(&(3 * BLOCK)));
        file.sync(3);
        assert!((0..50).all(|seed| after_cut(&file, seed) == file.read(0, 100)));
    }

    #[test]
    fn durable_write_persists_earlier_truncation() {
        let mut file = File::with_contents(BLOCK, &[1; 4 * BLOCK]);
        file.set_len(1, 700);
        file.write(2, 2 * BLOCK as u64, &[2; BLOCK], true);
        let expected = [&[1; 700][..], &[0; 2 * BLOCK - 700], &[2; BLOCK]].concat();
        assert!((0..50).all(|seed| after_cut(&file, seed)[700..] == expected[700..]));
        file.sync(2);
        assert!((0..50).all(|seed| after_cut(&file, seed) == expected));
    }

    #[test]
    fn clones_are_isolated() {
        let mut file = File::with_contents(BLOCK, &[1; 3 * BLOCK]);
        let copy = file.clone();
        file.write(1, 0, &[2; BLOCK], true);
        file.write(2, BLOCK as u64 + 5, &[3; 5], true);
        assert_eq!(copy.read(0, 3 * BLOCK), [1; 3 * BLOCK]);
        assert_eq!(file.read(BLOCK as u64, 12), [1, 1, 1, 1, 1, 3, 3, 3, 3, 3, 1, 1]);
    }
}
