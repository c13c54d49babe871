//! Cluster metadata: the Raft [`quorum`], the metadata [`image`] and the [`controller`].
//!
//! Replaying [`record`]s updates the image and yields a [`delta`] per entry. The same log produces the same image and the
//! same errors on every node.
//!
//! This crate is sans-I/O and deterministic. The caller supplies seeds and ids, persists the output of
//! [`quorum::Quorum::poll_ready`] and reports when it is durable. See the README for the invariants.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod acl;
pub mod balancer;
pub mod broker;
mod codec;
pub mod controller;
pub mod credentials;
pub mod delta;
pub mod demotion;
pub mod encoding;
mod error;
pub mod facts;
mod feature;
pub mod ids;
pub mod image;
mod import;
pub mod limits;
mod lineage;
mod offline_replicas;
pub mod partition;
pub mod placement;
pub mod planned_change;
pub mod planner;
pub mod quorum;
mod quorum_loss;
pub mod record;
pub mod recovery;
pub mod remote;
pub mod replay;
pub mod resource;
pub mod snapshot;
pub mod topic;
pub mod topic_name;
pub mod v0_4;

pub use acl::{Acls, Cidr};
pub use broker::{BrokerEndpoint, BrokerImage, NodeImage, PreviousShutdown};
pub use credentials::{CredentialRecord, Credentials, DelegationToken};
pub use delta::{MetadataChange, MetadataDelta};
pub use error::ApplyError;
pub use facts::{BranchPoint, Fact, Facts, UnrepairedRange};
pub use feature::Feature;
pub use image::{CORDONED_LOG_DIRS, ELR_DISABLED, MIN_INSYNC_REPLICAS, MetadataImage};
pub use import::ImportedTopic;
pub use partition::{BrokerList, IsrChange, LeaderTransfer, PartitionAssignment, ShardAssignment, ShardMove};
pub use record::MetadataRecord;
pub use recovery::{LogRange, LogReport, RecoveryState};
pub use resource::{ConfigResource, QuotaEntity, QuotaLimit, QuotaName};
pub use topic::TopicImage;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
