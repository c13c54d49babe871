//! Newtypes for ids, epochs and offsets.
//!
//! Kafka's -1 sentinel is represented as `None`, so validated values are non-negative.

use core::fmt;

pub use corelog_wire::ids::{ClusterId, DirectoryId, TopicId};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        crate::codec::encoded_fields!($name: 0);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number!(
    /// A broker's `node.id`.
    BrokerId(i32)
);
number!(
    /// A partition's leader epoch, bumped on each leader change and after an unclean shutdown (KIP-101).
    LeaderEpoch(i32)
);
number!(
    /// A partition's metadata version, bumped on each change to the partition (KIP-497).
    PartitionEpoch(i32)
);
number!(
    /// The zero-based index of a partition in its topic.
    PartitionIndex(i32)
);
number!(
    /// An idempotent producer's id. Never reused (KIP-98).
    ProducerId(i64)
);
number!(
    /// The Raft index of a metadata log entry. Starts at 1; 0 means that nothing was applied.
    MetadataOffset(u64)
);
number!(
    /// A counter that increases with each broker restart.
    Incarnation(u64)
);
number!(
    /// Identifies one registration of a broker: the offset of its metadata log entry (KIP-380).
    BrokerEpoch(u64)
);

impl MetadataOffset {
    /// Returns the next offset.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("metadata offset overflow"))
    }
}

impl LeaderEpoch {
    /// Returns the next epoch, or `None` on overflow.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

impl PartitionEpoch {
    /// Returns the next epoch, or `None` on overflow.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}
