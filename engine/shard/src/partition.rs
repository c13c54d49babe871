//! Replica state above storage: high watermark, delayed operations and fetch sessions.

pub(crate) mod fetch_session;
pub(crate) mod purgatory;
pub(crate) mod replica;
