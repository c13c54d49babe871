//! The metadata state machine: replaying [`record`]s updates the [`image`] and yields a [`delta`] per entry.
//!
//! Replay is deterministic: the same log produces the same image and the same errors on every node.

pub mod delta;
pub mod encoding;
pub mod image;
pub mod record;
pub mod replay;
pub mod resource;
pub mod snapshot;
pub mod topic;
pub mod topic_name;

pub use delta::{MetadataChange, MetadataDelta};
pub use image::{BrokerImage, MetadataImage};
pub use record::{BrokerEndpoint, MetadataRecord, PartitionAssignment};
pub use replay::ApplyError;
pub use resource::{ConfigResource, QuotaEntity, QuotaLimit, QuotaName};
pub use topic::TopicImage;

#[cfg(test)]
mod tests;
