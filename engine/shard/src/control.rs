//! The control plane of a cluster node.

/// The state machine that runs the metadata quorum of a cluster node.
pub enum ControlPlane {}
