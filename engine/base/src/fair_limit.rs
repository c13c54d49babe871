//! The rule for limits that clients share: the largest holders are refused first.
//!
//! Anyone may allocate up to the limit. Beyond it lies a *reserve*, which is open only to those who then hold no more than
//! is left of it. A holder therefore always leaves room for a smaller one, and nothing has to be evicted. This is the
//! dynamic threshold of packet switches (Choudhury and Hahne, 1998).
//!
//! | holder | its reserve ends at |
//! |---|---|
//! | a resource, such as a group or a topic | 5/4 of the limit |
//! | a principal, which can use up the first reserve with many resources | 3/2 of the limit |
//!
//! Work in progress gets another eighth at each step, so that new arrivals cannot stop it.

use alloc::collections::BTreeMap;

/// Returns the part of the reserve for resources that is free. It includes what is free below `limit`.
pub fn free_reserve(limit: usize, used: usize) -> usize {
    (limit + limit / 4).saturating_sub(used)
}

/// Returns how much a resource that has `held` may add, if `used` is the total. All values have the same unit.
pub fn room(limit: usize, used: usize, held: usize) -> usize {
    // An addition both raises the holding and lowers the reserve.
    let reserved = free_reserve(limit, used).saturating_sub(held) / 2;
    limit.saturating_sub(used).max(reserved)
}

/// The purpose of an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// A new group, member, transactional id or session.
    New,
    /// One that was admitted earlier needs more to continue.
    Ongoing,
}

/// The usage of one limit, by owner.
#[derive(Debug)]
pub struct Ledger<K> {
    total: usize,
    /// Has no zeros.
    by_owner: BTreeMap<K, usize>,
}

impl<K> Default for Ledger<K> {
    fn default() -> Self {
        Self { total: 0, by_owner: BTreeMap::new() }
    }
}

impl<K: Clone + Ord> Ledger<K> {
    /// Returns the sum over all owners.
    #[inline]
    pub fn total(&self) -> usize {
        self.total
    }

    /// Returns the usage of one owner.
    pub fn held(&self, owner: &K) -> usize {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Returns the owner that holds the most, with its usage. Takes linear time.
    pub fn largest(&self) -> Option<(&K, usize)> {
        self.by_owner.iter().map(|(owner, held)| (owner, *held)).max_by_key(|(_, held)| *held)
    }

    /// Records that something of `owner` has changed its size.
    ///
    /// # Panics
    /// If the owner holds less than `before`.
    pub fn resize(&mut self, owner: &K, before: usize, after: usize) {
        if before == after {
            return;
        }

        let held = self.by_owner.entry(owner.clone()).or_default();
        *held = held.checked_sub(before).expect("only what was charged is released") + after;
        if *held == 0 {
            self.by_owner.remove(owner);
        }
        self.total = self.total - before + after;
    }

    /// Returns how much `owner` may add to a resource that has `held`.
    pub fn room(&self, limit: usize, owner: &K, held: usize, demand: Demand) -> usize {
        let used = match demand {
            Demand::New => self.total,
            Demand::Ongoing => self.total.saturating_sub(limit / 8),
        };
        let for_owner = (limit + limit / 2).saturating_sub(used + self.held(owner).max(held)) / 2;
        room(limit, used, held).max(for_owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 8_000;

    /// Lets one resource take all that it can get, and returns its size.
    fn fill(ledger: &mut Ledger<&'static str>, owner: &'static str, demand: Demand) -> usize {
        let mut held = 0;
        while let room @ 1.. = ledger.room(LIMIT, &owner, held, demand) {
            ledger.resize(&owner, held, held + room);
            held += room;
        }
        held
    }

    #[test]
    fn resource_leaves_room_for_smaller_ones() {
        let mut ledger = Ledger::default();
        assert_eq!([(); 4].map(|()| fill(&mut ledger, "a", Demand::New)), [LIMIT, 1_000, 500, 250]);
    }

    #[test]
    fn owner_of_many_resources_leaves_room_for_other_owners() {
        let mut ledger = Ledger::default();
        while fill(&mut ledger, "a", Demand::New) > 0 {}
        assert_eq!(fill(&mut ledger, "a", Demand::Ongoing), 500);

        while fill(&mut ledger, "a", Demand::Ongoing) > 0 {}
        assert_eq!(fill(&mut ledger, "b", Demand::New), 500);
        assert_eq!(ledger.largest(), Some((&"a", LIMIT * 11 / 8 - 1)));
    }

    #[test]
    fn total_is_bounded_and_released() {
        let mut ledger = Ledger::default();
        for owner in 0..100 {
            ledger.resize(&owner, 0, ledger.room(LIMIT, &owner, 0, Demand::Ongoing));
        }
        assert_eq!(ledger.total(), LIMIT * 13 / 8 - 1);

        for owner in 0..100 {
            ledger.resize(&owner, ledger.held(&owner), 0);
        }
        assert_eq!((ledger.total(), ledger.largest()), (0, None));
    }
}
