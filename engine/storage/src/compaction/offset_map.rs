//! Fixed-size map from record key to latest offset (Kafka's `SkimpyOffsetMap`).
//!
//! Only a 128-bit hash of each key is stored. A collision would lose a record, so the hash is SipHash-2-4 with a secret
//! key: clients cannot construct collisions, and 10^10 keys collide by chance with a probability of 10^-19.

use alloc::vec::Vec;
use core::hash::Hasher;

use corelog_base::types::Offset;
use siphasher::sip128::{Hasher128, SipHasher24};

/// Size of one entry.
pub(crate) const KEY_BYTES: u64 = 24;
/// Maximum load factor, in parts per billion.
const LOAD_FACTOR_MAX: u64 = 950_000_000;
const BILLION: u64 = 1_000_000_000;

/// A hash table with linear probing.
pub(super) struct OffsetMap {
    /// Two words of hash, then the offset plus one, or 0 in an empty slot.
    slots: Vec<[u64; 3]>,
    /// Number of slots once fully initialized.
    count: usize,
    secret: (u64, u64),
    len: usize,
    len_max: usize,
    /// All keyed records up to this offset are in the map.
    latest: Offset,
}

impl core::fmt::Debug for OffsetMap {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} of {} keys up to offset {}", self.len, self.len_max, self.latest)
    }
}

impl OffsetMap {
    /// Creates a map for offsets from `first`, sized for `wanted` keys at `load` parts per billion, within `bytes`. It
    /// holds at least one key. Call [`Self::initialize`] until it returns 0 before use.
    pub(super) fn new(wanted: u64, bytes: u64, load: u64, first: Offset, secret: (u64, u64)) -> Self {
        let load = load.clamp(1, LOAD_FACTOR_MAX);
        let slots_max = (bytes / KEY_BYTES).max(2);
        let needed = (u128::from(wanted) * u128::from(BILLION) / u128::from(load)) as u64 + 2;
        let slots = needed.min(slots_max);
        let len_max = ((u128::from(slots) * u128::from(load) / u128::from(BILLION)) as u64).clamp(1, slots - 1);

        let as_size = |number: u64| usize::try_from(number).expect("memory fits the address space");
        let count = as_size(slots);
        let slots = Vec::with_capacity(count);
        Self { slots, count, secret, len: 0, len_max: as_size(len_max), latest: first - 1 }
    }

    /// Moves the table out. This map is unusable until it is assigned again.
    pub(super) fn take(&mut self) -> Self {
        Self { slots: core::mem::take(&mut self.slots), ..*self }
    }

    /// Zeroes about `bytes` more of the table, to avoid one long stall. Returns the bytes zeroed, or 0 when done.
    pub(super) fn initialize(&mut self, bytes: usize) -> usize {
        let more = (self.count - self.slots.len()).min(bytes / KEY_BYTES as usize + 1);
        self.slots.resize(self.slots.len() + more, [0; 3]);
        more * KEY_BYTES as usize
    }

    /// Inserts or updates a key. Offsets must increase. Returns `false` if the key is new and the map is full.
    pub(super) fn put(&mut self, key: &[u8], offset: Offset) -> bool {
        assert!(offset > self.latest, "offsets must increase");
        let hash = self.hash(key);
        let at = self.find(hash);
        let is_new = self.slots[at][2] == 0;
        if is_new && self.len == self.len_max {
            return false;
        }
        self.len += usize::from(is_new);
        self.slots[at] = [hash[0], hash[1], offset.0 as u64 + 1];
        true
    }

    /// The newest offset of a key, if it occurs.
    pub(super) fn newest(&self, key: &[u8]) -> Option<Offset> {
        self.slots[self.find(self.hash(key))][2].checked_sub(1).map(|offset| Offset(offset as i64))
    }

    /// Records that all keys up to `offset` have been inserted.
    pub(super) fn complete_to(&mut self, offset: Offset) {
        self.latest = self.latest.max(offset);
    }

    /// Returns the last offset that the map covers.
    pub(super) fn latest(&self) -> Offset {
        self.latest
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        let mut hasher = SipHasher24::new_with_keys(self.secret.0, self.secret.1);
        hasher.write(key);
        let hash = hasher.finish128();
        [hash.h1, hash.h2]
    }

    /// Returns the slot of `hash`, or the empty slot where it belongs. The table always has an empty slot.
    fn find(&self, hash: [u64; 2]) -> usize {
        let count = self.slots.len();
        assert_eq!(count, self.count, "the table is initialized");
        let mut at = ((u128::from(hash[0]) * count as u128) >> 64) as usize;
        loop {
            let slot = &self.slots[at];
            if slot[2] == 0 || slot[..2] == hash {
                return at;
            }
            at = if at + 1 == count { 0 } else { at + 1 };
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_btree_map_until_full(
            keys in prop::collection::vec(0_u16..300, 0..600), budget in 0_u64..20_000, load in 0_u64..2_000_000_000,
        ) {
            let mut map = OffsetMap::new(keys.len() as u64, budget, load, Offset(100), (1, 2));
            while map.initialize(1_000) > 0 {}
            let mut model = BTreeMap::new();
            let mut full = false;
            for (key, offset) in keys.iter().zip(100_i64..) {
                let bytes = key.to_le_bytes();
                if !map.put(&bytes, Offset(offset)) {
                    prop_assert!(!model.contains_key(key) && !model.is_empty(), "only a new key can be rejected");
                    full = true;
                    break;
                }
                map.complete_to(Offset(offset));
                model.insert(*key, offset);
                prop_assert_eq!(map.latest(), Offset(offset));
            }
            let enough = budget >= (keys.len() as u64 + 2) * KEY_BYTES * 5 && load >= 300_000_000;
            prop_assert!(!(full && enough), "the map filled up despite sufficient memory");
            for key in 0_u16..300 {
                prop_assert_eq!(map.newest(&key.to_le_bytes()), model.get(&key).copied().map(Offset));
            }
        }
    }

    #[test]
    fn respects_memory_limit() {
        let map = OffsetMap::new(u64::MAX / 2, 24_000, 900_000_000, Offset(0), (0, 0));
        assert_eq!((map.count, map.len_max), (1_000, 900));
        let small = OffsetMap::new(10, 1 << 30, 900_000_000, Offset(0), (0, 0));
        assert!(small.count < 20 && small.len_max >= 10, "{small:?}");
    }
}
