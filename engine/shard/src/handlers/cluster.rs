//! Handlers for brokers, features, log directories and the metadata quorum.

pub(crate) mod alter_replica_log_dirs;
pub(crate) mod api_versions;
pub(crate) mod describe_cluster;
pub(crate) mod describe_log_dirs;
pub(crate) mod describe_quorum;
pub(crate) mod unregister_broker;
pub(crate) mod update_features;
