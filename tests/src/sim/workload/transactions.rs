//! Transactional workloads: producers of both protocol versions (KIP-890), and an observer of their effects.

mod observer;
mod producer;
pub(super) mod requests;

pub use observer::TransactionObserver;
pub use producer::{TransactionPlan, TransactionalProducer};

/// A transactional topic that never deletes records. Offsets are committed for its first partition.
pub const PLAIN_TOPIC: &str = "txn-plain";

/// The transactional topic that DeleteRecords trims.
pub const TRIMMED_TOPIC: &str = "txn-trimmed";
