//! Subcommands, one module each.

pub(crate) mod acl;
pub(crate) mod bench;
pub(crate) mod check;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod config;
pub(crate) mod consume;
pub(crate) mod dev;
pub(crate) mod dump;
pub(crate) mod export;
pub(crate) mod group;
pub(crate) mod man;
pub(crate) mod mirror;
pub(crate) mod produce;
pub(crate) mod profile;
pub(crate) mod quota;
pub(crate) mod restore;
#[cfg(feature = "registry")]
pub(crate) mod schema;
pub(crate) mod start;
pub(crate) mod support_bundle;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod user;
