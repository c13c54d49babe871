//! Messages between the shards of a node.
//!
//! The shard that serves a connection is the *origin* of its requests. The origin sends a sub-request to the owner of
//! each remote partition or group and merges the responses. Metadata writes are forwarded to the metadata shard.
//!
//! Invariants:
//! - Messages between two shards arrive in order, so every owner applies a connection's Produce requests in order.
//! - A sub-request gets exactly one response unless it is cancelled.
//! - An owner handles a sub-request only after applying all metadata that the origin had applied.
//! - The number of messages in flight is bounded by the per-connection request limits and by the subscriptions.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, Instant, Micros, RequestId, Session};
use corelog_control::message::ControlMessage;
use corelog_coordinator::group::state::streams::topology::Topology;
use corelog_coordinator::share;
use corelog_partition::RemoteUsage;
use corelog_partition::handover::HandoverMessage;
use corelog_partition::rpc::ShardCall;
use corelog_partition::shard_balance::ShardLoad;
use corelog_wire::sasl::Mechanism;

use super::records::fetch::sub_request::SubFetch;
use super::{Request, RequestError, SubResponse};
use crate::clients::ClientInfo;
use crate::epoch_bumps::RefusedProducer;
use crate::fetch_watches::{Change, PartitionKey};
use crate::quota::UsageReport;

/// A message from one shard to another, opaque to the reactor.
#[derive(Debug)]
pub struct Message(pub(crate) ShardMessage);

/// The contents of a [`Message`].
#[derive(Debug)]
pub(crate) enum ShardMessage {
    /// From an origin. Deferred until the receiver has applied metadata up to `metadata_offset`.
    Request { metadata_offset: u64, request: ShardRequest },
    /// To an origin.
    Response(RequestId, ShardResponse),
    /// To an origin: these partitions have changed, which ends its subscriptions to them.
    PartitionsChanged(Vec<PartitionKey>, Change),
    /// From or to the control plane.
    Control(ControlMessage),
    /// A call to a partition's leader, or its result.
    Call(ShardCall),
    /// A partition that moves to the receiver, or the confirmation of that.
    Handover(HandoverMessage),
    /// To the metadata shard: the load of the sender's replicas.
    Load(ShardLoad),
    /// To the metadata shard: the sender's transaction coordinator needs producer ids.
    RequestProducerIds,
    /// The response to [`Self::RequestProducerIds`]. Empty if none could be allocated.
    ProducerIds(Vec<i64>),
    /// To the metadata shard: a coordinator needs topics. There is no response, so the sender retries.
    CreateTopics(MissingTopics),
    /// Asks whether a connection may move to the receiver. The sender has `connections` in all.
    MoveRequest { connection: ConnectionId, connections: usize },
    /// The response to [`Self::MoveRequest`].
    MoveDecision { connection: ConnectionId, is_accepted: bool },
    /// The payload of an [`corelog_base::io::Action::Move`].
    Moved(Box<MovedConnection>),
    /// The sender has refused a conditional batch of this producer.
    ProducerRefused(RefusedProducer),
    /// Quota usage on the sender since its previous report.
    QuotaUsage(UsageReport),
    /// The same for the rate limits of tiered storage.
    RemoteUsage(RemoteUsage),
    /// Shutdown, to the metadata shard: the sender has drained its requests.
    Idle,
    /// Shutdown, from the metadata shard: all shards have drained their requests.
    WriteBack,
}

impl From<ControlMessage> for ShardMessage {
    fn from(message: ControlMessage) -> Self {
        Self::Control(message)
    }
}

/// The state that a connection takes to another shard.
#[derive(Debug)]
pub(crate) struct MovedConnection {
    pub(crate) session: Session,
    /// The end of the SASL session.
    pub(crate) authenticated_until: Instant,
    /// The SASL mechanism and its maximum session lifetime.
    pub(crate) mechanism: Option<(Mechanism, Option<Micros>)>,
    pub(crate) client: Box<ClientInfo>,
    /// The number of moves so far.
    pub(crate) moves: u32,
}

/// Topics that the broker creates for a coordinator.
#[derive(Debug)]
pub(crate) enum MissingTopics {
    /// `__share_group_state`.
    ShareState,
    /// The dead-letter topic with this name.
    DeadLetters(Arc<str>),
    Streams(StreamsTopics),
}

/// Internal topics of a streams topology that a client may create.
#[derive(Debug)]
pub(crate) struct StreamsTopics {
    pub(super) topology: Arc<Topology>,
    pub(super) names: BTreeSet<String>,
}

/// A message from a request's origin to the owner of some of its partitions or groups.
#[derive(Debug)]
pub(crate) enum ShardRequest {
    /// Run the request's handler for the receiver's partitions or groups.
    Handle(Request),
    /// Start a sub-fetch.
    Fetch(RequestId, SubFetch),
    /// Answer a sub-fetch without records rather than wait for read memory.
    FetchHasRecords(RequestId),
    /// Drop a sub-fetch without responding.
    Cancel(RequestId),
    /// Acquire, acknowledge or release records of share partitions.
    Share(RequestId, share::Request),
}

/// A message from an owner to a request's origin.
#[derive(Debug)]
pub(crate) enum ShardResponse {
    /// The final result.
    Complete(SubResponse),
    /// The request failed, and the origin must close the connection.
    Failed(RequestError),
    /// A Produce request was appended and waits for replication or a sync. Its frame is no longer held.
    Appended,
    /// A sub-fetch has started reading from disk.
    Reading,
    /// A sub-fetch waits for read memory.
    Blocked,
    /// A message from share partitions.
    Share(share::Reply),
}

/// The messages that a shard has yet to hand to its reactor.
pub(crate) type Outbox = corelog_base::io::Outbox<ShardMessage>;
