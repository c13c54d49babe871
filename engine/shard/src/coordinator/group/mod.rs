//! Group membership protocols.

pub(crate) mod classic;
