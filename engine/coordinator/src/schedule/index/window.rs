//! The pending records that are in memory.

use alloc::collections::{BTreeMap, BTreeSet};

use corelog_base::types::Offset;

use crate::schedule::checkpoint::Position;
use crate::schedule::entry::{Entry, Identity};

/// Records by position, by offset and by identity. No two have the same identity.
#[derive(Debug, Default)]
pub(super) struct Window {
    entries: BTreeMap<Position, Entry>,
    offsets: BTreeSet<Offset>,
    identities: BTreeMap<Identity, Position>,
    memory: usize,
}

impl Window {
    pub(super) fn insert(&mut self, position: Position, entry: Entry, identity: Option<Identity>) {
        self.memory += entry.memory();
        self.offsets.insert(position.offset);
        let previous = self.entries.insert(position, entry);
        assert!(previous.is_none(), "a record is inserted once");

        if let Some(identity) = identity {
            let previous = self.identities.insert(identity, position);
            assert!(previous.is_none(), "a replaced record was removed first");
        }
    }

    pub(super) fn remove(&mut self, position: Position) -> Entry {
        let entry = self.entries.remove(&position).expect("the record is in the window");
        self.memory -= entry.memory();
        self.offsets.remove(&position.offset);
        if let Some(identity) = entry.identity() {
            self.identities.remove(&identity);
        }
        entry
    }

    pub(super) fn find(&self, identity: &Identity) -> Option<Position> {
        self.identities.get(identity).copied()
    }

    /// Iterates in the order of delivery.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (Position, &Entry)> {
        self.entries.iter().map(|(position, entry)| (*position, entry))
    }

    pub(super) fn first_offset(&self) -> Option<Offset> {
        self.offsets.first().copied()
    }

    pub(super) fn has_identities(&self) -> bool {
        !self.identities.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the estimated size in bytes.
    pub(super) fn memory(&self) -> usize {
        self.memory
    }
}
