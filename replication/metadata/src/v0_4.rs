//! The formats of release 0.4.0. They are always read, and are written until all nodes have
//! [`TypedMetadata`](crate::Feature::TypedMetadata). The next release deletes this module and the calls to it.

pub(crate) mod records;
pub(crate) mod snapshot;
