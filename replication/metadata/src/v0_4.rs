//! The formats of release 0.4.0. They are always read, and are written until all nodes have
//! [`TypedMetadata`](crate::Feature::TypedMetadata). The next release deletes this module and the calls to it.

pub(crate) mod facts;
pub(crate) mod records;
pub(crate) mod snapshot;

use alloc::vec::Vec;

pub use facts::downgrade;

use crate::encoding;

/// Elections ignored offline replicas while a node had a lower peer version. A log of 0.4.0 may still have entries of that time.
pub(crate) const OFFLINE_ELECTIONS_VERSION: u16 = 3;

/// Applies [`downgrade`] to an encoded batch. If that fails, it stays unchanged, and its receiver rejects it.
pub fn downgrade_batch(batch: &mut Vec<u8>) {
    if let Ok(records) = encoding::decode(batch)
        && let Ok(downgraded) = encoding::encode(&downgrade(&records))
    {
        *batch = downgraded;
    }
}
