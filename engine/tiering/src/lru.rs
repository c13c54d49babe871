//! A map that is also ordered by the time of insertion.

use alloc::collections::BTreeMap;

use corelog_base::types::{Instant, Micros};

/// All operations take logarithmic time. Inserting a key again makes it the newest.
#[derive(Debug)]
pub(crate) struct Lru<K, V = ()> {
    /// Each value with its key in `order`.
    values: BTreeMap<K, (u64, V)>,
    order: BTreeMap<u64, (K, Instant)>,
}

impl<K, V> Default for Lru<K, V> {
    fn default() -> Self {
        Self { values: BTreeMap::new(), order: BTreeMap::new() }
    }
}

impl<K: Clone + Ord, V> Lru<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    pub(crate) fn insert(&mut self, key: K, value: V, now: Instant) {
        self.remove(&key);
        let number = self.order.last_key_value().map_or(0, |(last, _)| last + 1);
        self.order.insert(number, (key.clone(), now));
        self.values.insert(key, (number, value));
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (number, value) = self.values.remove(key)?;
        self.order.remove(&number);
        Some(value)
    }

    /// Returns the oldest key, and the time of its insertion.
    pub(crate) fn oldest(&self) -> Option<&(K, Instant)> {
        self.order.values().next()
    }

    /// Removes the entries that have reached `age_max`, and the oldest ones beyond `len_max`.
    pub(crate) fn trim(&mut self, now: Instant, age_max: Micros, len_max: usize) {
        while let Some((key, inserted_at)) = self.oldest().cloned()
            && (inserted_at + age_max <= now || self.len() > len_max)
        {
            self.remove(&key);
        }
    }
}
