//! Coordinator runtime: routes groups to `__consumer_offsets` partitions, loads those and appends to them.

pub(super) mod loading;
pub(super) mod routing;
pub(super) mod writes;
