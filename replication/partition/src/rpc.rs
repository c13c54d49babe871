//! Calls to the leader of a partition, on whichever shard and broker it is. Transactions use them to add partitions and to
//! write markers, share groups to reach the share coordinator and dead-letter topics, and schedules to reach their targets.
//! Only the calls of a repair may go to a follower.
//!
//! Invariants:
//! - Every call gets exactly one result, within `CALL_TIMEOUT`. Nothing is retried here.
//! - A call runs only in the leader epoch for which it was sent, and never after a later call from the same shard. A delayed
//!   marker therefore cannot overtake its retry and end the next transaction.

#![expect(missing_docs, reason = "rkyv derives undocumented fields for enum variants with named fields")]

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::io::{Action, ConnectId, Pieces};
use corelog_base::types::{ConnectionId, Instant, Micros, Offset, ProducerEpoch, RequestId, ShardId};
use corelog_metadata::Feature;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_storage::compaction::repair::Excerpt;
use corelog_storage::{Marker, PartitionId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use rkyv::{Archive, Deserialize, Serialize};

use crate::context::{LeaderShard, ReplicaContext};
use crate::protocol::{self, ENTRIES_MAX, MessageKind};
use crate::share_state::{KeyedState, ShareState, StateKey, StateOperation};

const CALL_TIMEOUT: Micros = Micros::from_secs(5);
/// An unused connection is closed after this time, before the other side expires it.
const IDLE_TIMEOUT: Micros = Micros::from_secs(8);
/// Partitions per [`Call::AddPartitions`].
pub const PARTITIONS_PER_CALL_MAX: usize = 256;
/// Calls per message. A call is at most 100 KiB long, so a message stays within the peer frame limit.
const CALLS_PER_MESSAGE_MAX: usize = 32;
/// Payload bytes per message, unless one call has more.
const PAYLOAD_BYTES_MAX: usize = 256 << 10;
/// Distinguishes the connection attempts of this module from those of the fetchers.
const ATTEMPT_FLAG: u64 = 1 << 63;

/// A request to the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Call {
    /// To the transaction coordinator.
    AddPartitions(AddPartitions),
    /// Appends a marker. Succeeds once it is below the high watermark.
    WriteMarker {
        /// The outcome of the transaction.
        marker: Marker,
    },
    /// To the share coordinator.
    ShareState {
        /// The share partition.
        key: StateKey,
        /// The operation on its state.
        operation: StateOperation,
    },
    /// Makes the leader reload a group's share partition, whose state was replaced or deleted.
    UnloadShare {
        /// The share group's id.
        group: String,
    },
    /// Returns [`CallOutput::LogBounds`].
    LogBounds,
    /// Appends a batch to a dead-letter topic. Succeeds once it is below the high watermark.
    AppendDeadLetters {
        /// One uncompressed record batch.
        batch: Vec<u8>,
    },
    /// To the replica on `broker`. Succeeds if that is in sync and has just verified all its segments. Fails with
    /// `OFFSET_NOT_AVAILABLE` while it is doing so, and with `CORRUPT_MESSAGE` if one is unreadable.
    CheckReplica {
        /// The broker's id.
        broker: i32,
    },
    /// Appends the batch of a schedule's round, unless the partition has it. Succeeds once it is below the high watermark.
    DeliverScheduled {
        /// One record batch with a producer id.
        batch: Vec<u8>,
    },
    /// Like [`Self::ShareState`]. Needs [`corelog_metadata::Feature::ShareStateOwners`]. Boxed, because the size of the
    /// largest variant is part of the encoding of all.
    OwnedShareState(Box<OwnedShareState>),
    /// To the replica on `broker`, in any role. Returns [`CallOutput::Excerpt`] or [`CallOutput::LacksUntil`]. Fails with
    /// `KAFKA_STORAGE_ERROR` while the extent of its own corruption is unknown. Needs [`corelog_metadata::Feature::BatchRepair`].
    ReadBatches {
        /// The broker's id.
        broker: i32,
        /// The first offset.
        from: Offset,
        /// The size limit, which the first batch may exceed.
        max_bytes: u32,
    },
    /// Returns [`CallOutput::Outline`]. Needs [`corelog_metadata::Feature::BatchRepair`].
    DescribeLog,
    /// Returns [`CallOutput::TimeLag`] for a consumer at this offset. Without [`Feature::TimeLag`], it fails unless the
    /// leader is on this broker.
    TimeLag(Offset),
}

/// The offsets and leader epochs of a leader's log.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogOutline {
    pub(crate) leader_epoch: i32,
    pub(crate) offsets: Range<Offset>,
    /// Each leader epoch with its first offset.
    pub(crate) epochs: Vec<(i32, Offset)>,
    /// The offsets that it has lost.
    pub(crate) gaps: Vec<Range<Offset>>,
    /// Below this offset, compaction may have removed batches.
    pub(crate) compacted_end: Offset,
}

/// An operation on the state of a share partition whose group has an authenticated owner.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OwnedShareState {
    /// The share partition.
    pub key: StateKey,
    /// The operation on its state.
    pub operation: StateOperation,
    /// The user to whom the state is charged, if it is new.
    pub user: String,
}

impl Call {
    /// Returns the approximate size of the parts that can be much larger than an id.
    fn payload_bytes(&self) -> usize {
        match self {
            Self::ShareState { operation: StateOperation::Write(state), .. } => size_of_val(&*state.batches),
            Self::ShareState { operation: StateOperation::Replace(keyed), .. } => {
                size_of_val(&*keyed.state.batches) + size_of_val(&*keyed.deferred_keys)
            }
            Self::AppendDeadLetters { batch } | Self::DeliverScheduled { batch } => batch.len(),
            _ => 0,
        }
    }
}

/// The data that a successful call returns.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub enum CallOutput {
    /// The result of [`StateOperation::Read`].
    ShareState(ShareState),
    /// The result of [`Call::LogBounds`].
    LogBounds {
        /// The leader's log start offset.
        start: i64,
        /// The leader's high watermark.
        high_watermark: i64,
    },
    /// The result of a leader's [`StateOperation::Read`], if the state has deferred keys.
    KeyedState(Box<KeyedState>),
    /// The batches for [`Call::ReadBatches`].
    Excerpt(Box<Excerpt>),
    /// The replica cannot serve [`Call::ReadBatches`] below this offset.
    LacksUntil(Offset),
    /// The result of [`Call::DescribeLog`].
    Outline(Box<LogOutline>),
    /// A [lag](crate::time_lag) in milliseconds.
    TimeLag(i64),
}

/// Adds partitions to a transaction, or only checks that they were added (KIP-890). All succeed or fail together.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AddPartitions {
    /// Identifies the transaction at its coordinator.
    pub transactional_id: String,
    /// The producer that writes to the partitions.
    pub producer_id: i64,
    /// The producer's epoch.
    pub producer_epoch: ProducerEpoch,
    /// Topic names and partition indexes.
    pub partitions: Vec<(String, i32)>,
    /// Whether the partitions must already belong to the transaction, as in transaction version 1.
    pub verify_only: bool,
}

/// Identifies a call on the shard that sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct CallId(pub u64);

/// The component that receives a call's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOwner {
    /// The transaction coordinator.
    Transactions,
    /// The group coordinator's verification of a transactional offset commit.
    Groups,
    /// The first and the end index of the verdicts that a connection's Produce request waits for.
    Verification(ConnectionId, usize, usize),
    /// An entry of a delayed operation.
    Request(RequestId, usize),
    /// Like [`Self::Request`], with the output.
    RequestOutput(RequestId, usize),
    /// The share partitions that this shard leads.
    SharePartitions,
    /// The group coordinator's changes to share state.
    ShareGroups,
    /// The schedules that this shard leads.
    Schedules,
    /// See [`crate::lag_round`].
    Metrics,
    /// A corrupt replica, and the broker that checks its own copy.
    Repair(PartitionId, BrokerId),
    /// The repair of a segment.
    Patch,
}

/// Identifies a received call, for [`PartitionRpc::respond`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallTicket {
    origin: Origin,
    id: CallId,
}

/// The sender of a received call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Local,
    Shard(ShardId),
    Peer(ConnectionId),
}

/// A call with its destination.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub struct Envelope {
    id: CallId,
    /// The destination's topic.
    pub topic_id: [u8; 16],
    /// The destination's partition index.
    pub partition: i32,
    /// The leader epoch that the sender knew. The call runs in no other.
    pub leader_epoch: i32,
    /// The request.
    pub call: Call,
}

/// A message between the shards of a node.
#[derive(Debug)]
pub enum ShardCall {
    /// A call to a partition of the receiving shard.
    Request(Envelope),
    /// The result of a call without output.
    Response(CallId, ErrorCode),
    /// The result of a successful call with output.
    Output(CallId, CallOutput),
}

/// A message between brokers.
#[derive(Debug, Archive, Serialize, Deserialize)]
enum PeerCalls {
    Requests { broker_epoch: u64, shard: u16, calls: Vec<Envelope> },
    Responses(Vec<(CallId, i16)>),
    Output(CallId, CallOutput),
}

/// A call that was sent and has no result yet.
#[derive(Debug)]
struct Pending {
    owner: CallOwner,
    deadline: Instant,
    /// The destination, if it is on another broker.
    link: Option<LeaderShard>,
}

/// An outbound connection.
#[derive(Debug)]
struct Link {
    attempt: ConnectId,
    /// `None` while the attempt is in progress.
    connection: Option<ConnectionId>,
    unsent: Vec<Envelope>,
    /// The time at which it is closed, unless another call uses it.
    idle_at: Instant,
}

impl Link {
    /// Takes as many unsent calls as fit into a message, but at least one. There must be one.
    fn take_calls(&mut self) -> Vec<Envelope> {
        let mut count = 0;
        let mut bytes = 0;
        for envelope in self.unsent.iter().take(CALLS_PER_MESSAGE_MAX) {
            bytes += envelope.call.payload_bytes();
            if bytes > PAYLOAD_BYTES_MAX {
                break;
            }
            count += 1;
        }
        self.unsent.drain(..count.max(1)).collect()
    }
}

/// The calls that a shard has sent or received.
#[derive(Debug, Default)]
pub struct PartitionRpc {
    last_id: u64,
    /// New calls. The next [`Self::poll`] looks up their destinations in the metadata.
    unrouted: Vec<(CallOwner, Envelope)>,
    /// Ordered by id, and so by deadline.
    pending: BTreeMap<CallId, Pending>,
    links: BTreeMap<LeaderShard, Link>,
    results: VecDeque<(CallOwner, CallId, ErrorCode)>,
    /// Received calls, in order.
    pub incoming: VecDeque<(CallTicket, Envelope)>,
    to_shards: VecDeque<(ShardId, ShardCall)>,
    to_peers: BTreeMap<ConnectionId, Vec<(CallId, i16)>>,
    outputs_to_peers: Vec<(ConnectionId, CallId, CallOutput)>,
    /// The outputs that belong to `results`.
    outputs: BTreeMap<CallId, CallOutput>,
    /// The broker of each inbound connection.
    callers: BTreeMap<ConnectionId, BrokerId>,
    /// The broker epoch and id of the last call from each remote shard.
    last_received: BTreeMap<(BrokerId, u16), (u64, CallId)>,
}

impl PartitionRpc {
    /// Sends a call to the leader of a partition. The result is the callee's code, or:
    ///
    /// - `UNKNOWN_TOPIC_OR_PARTITION` if the partition does not exist, or `NOT_LEADER_OR_FOLLOWER`: the call did not run.
    /// - `NETWORK_EXCEPTION` or `REQUEST_TIMED_OUT`: it may have run, or may still.
    pub fn send(&mut self, owner: CallOwner, topic_id: TopicId, partition: i32, call: Call) -> CallId {
        self.last_id += 1;
        let id = CallId(self.last_id);
        self.unrouted.push((owner, Envelope { id, topic_id: topic_id.0, partition, leader_epoch: -1, call }));
        id
    }

    /// Completes a received call.
    pub fn respond(&mut self, CallTicket { origin, id }: CallTicket, code: ErrorCode) {
        match origin {
            Origin::Local => self.complete(id, code),
            Origin::Shard(shard) => self.to_shards.push_back((shard, ShardCall::Response(id, code))),
            Origin::Peer(connection) => self.to_peers.entry(connection).or_default().push((id, code.0)),
        }
    }

    /// Completes a received call successfully.
    pub fn respond_with(&mut self, CallTicket { origin, id }: CallTicket, output: CallOutput) {
        match origin {
            Origin::Local => self.complete_with(id, output),
            Origin::Shard(shard) => self.to_shards.push_back((shard, ShardCall::Output(id, output))),
            Origin::Peer(connection) => self.outputs_to_peers.push((connection, id, output)),
        }
    }

    /// Handles a message from another shard of this node.
    pub fn handle_shard_call(&mut self, from: ShardId, message: ShardCall) {
        match message {
            ShardCall::Request(envelope) => self.receive(Origin::Shard(from), envelope),
            ShardCall::Response(id, code) => self.complete(id, code),
            ShardCall::Output(id, output) => self.complete_with(id, output),
        }
    }

    /// Returns whether this module started a connection attempt.
    pub fn owns_attempt(attempt: ConnectId) -> bool {
        attempt.0 & ATTEMPT_FLAG != 0
    }

    /// Records the broker of an inbound connection, which may carry calls.
    pub fn handle_accepted(&mut self, connection: ConnectionId, broker: BrokerId) {
        self.callers.insert(connection, broker);
    }

    /// Handles the result of a connection attempt.
    pub fn handle_connect(&mut self, attempt: ConnectId, result: Option<ConnectionId>, actions: &mut Vec<Action>) {
        let Some((&leader, link)) = self.links.iter_mut().find(|(_, link)| link.attempt == attempt) else {
            // The link was given up while it was connecting.
            actions.extend(result.map(Action::Close));
            return;
        };
        match result {
            Some(connection) => link.connection = Some(connection),
            None => self.disconnect(leader, actions),
        }
    }

    /// Handles the end of a peer connection of any kind. Calls that were sent on it fail.
    pub fn handle_closed(&mut self, connection: ConnectionId, actions: &mut Vec<Action>) {
        self.callers.remove(&connection);
        if let Some((&leader, link)) = self.links.iter_mut().find(|(_, link)| link.connection == Some(connection)) {
            link.connection = None;
            self.disconnect(leader, actions);
        }
    }

    /// Returns whether a peer frame belongs to this module.
    pub fn owns_frame(frame: &[u8]) -> bool {
        MessageKind::of(frame) == Some(MessageKind::Rpc)
    }

    /// Handles a peer frame. A malformed one closes the connection.
    pub fn handle_frame(&mut self, connection: ConnectionId, frame: &Bytes, actions: &mut Vec<Action>) {
        // Requests arrive only on inbound connections, and results only on outbound ones.
        let message = protocol::split_header(frame).map(|(message, _)| message);
        let caller = self.callers.get(&connection).copied();
        match (message, caller) {
            (Ok(PeerCalls::Requests { broker_epoch, shard, calls }), Some(broker)) => {
                for envelope in calls {
                    // A call that was delayed on a replaced connection must not run after a later one.
                    let last = self.last_received.entry((broker, shard)).or_insert((0, CallId(0)));
                    if *last < (broker_epoch, envelope.id) {
                        *last = (broker_epoch, envelope.id);
                        self.receive(Origin::Peer(connection), envelope);
                    }
                }
            }
            (Ok(PeerCalls::Responses(results)), None) => {
                for (id, code) in results {
                    self.complete(id, ErrorCode(code));
                }
            }
            (Ok(PeerCalls::Output(id, output)), None) => self.complete_with(id, output),
            _ => actions.push(Action::Close(connection)),
        }
    }

    /// Routes new calls, expires old ones, and sends to other brokers.
    pub fn poll(&mut self, cx: &mut ReplicaContext<'_>) {
        for (owner, envelope) in core::mem::take(&mut self.unrouted) {
            self.route(cx, owner, envelope);
        }
        self.expire(cx.now.monotonic, cx.actions);
        self.send_requests(cx);
        self.send_responses(cx.actions);
    }

    /// Fails the calls whose deadline has passed.
    fn expire(&mut self, now: Instant, actions: &mut Vec<Action>) {
        while let Some((&id, &Pending { deadline, link, .. })) = self.pending.first_key_value()
            && deadline <= now
        {
            self.complete(id, ErrorCode::REQUEST_TIMED_OUT);

            // The connection may be dead.
            if let Some(leader) = link {
                self.disconnect(leader, actions);
            }
        }
    }

    /// Sends the calls of the connected links, and removes the idle links.
    fn send_requests(&mut self, cx: &mut ReplicaContext<'_>) {
        let broker_epoch = cx.broker_epoch.unwrap_or_default().0;
        let shard = cx.topology.shard_id.0;
        self.links.retain(|_, link| {
            let is_idle = link.idle_at <= cx.now.monotonic;
            if let Some(connection) = link.connection {
                while !link.unsent.is_empty() {
                    let calls = link.take_calls();
                    cx.actions.push(message(connection, &PeerCalls::Requests { broker_epoch, shard, calls }));
                }
                if is_idle {
                    cx.actions.push(Action::Close(connection));
                }
            }
            !is_idle
        });
    }

    /// Sends the results of other brokers' calls, unless their connection has closed.
    fn send_responses(&mut self, actions: &mut Vec<Action>) {
        for (connection, id, output) in self.outputs_to_peers.drain(..) {
            if self.callers.contains_key(&connection) {
                actions.push(message(connection, &PeerCalls::Output(id, output)));
            }
        }
        while let Some((connection, results)) = self.to_peers.pop_first() {
            if self.callers.contains_key(&connection) {
                for some in results.chunks(ENTRIES_MAX) {
                    actions.push(message(connection, &PeerCalls::Responses(some.to_vec())));
                }
            }
        }
    }

    /// Returns the next message for another shard.
    pub fn poll_shard_call(&mut self) -> Option<(ShardId, ShardCall)> {
        self.to_shards.pop_front()
    }

    /// Returns the next result of a call that this shard sent.
    pub fn poll_result(&mut self) -> Option<(CallOwner, CallId, ErrorCode)> {
        self.results.pop_front()
    }

    /// Returns the output of a call whose result was just polled.
    pub fn take_output(&mut self, id: CallId) -> Option<CallOutput> {
        self.outputs.remove(&id)
    }

    /// Returns whether anything waits to be sent or delivered.
    #[inline]
    pub fn has_output(&self) -> bool {
        !(self.unrouted.is_empty()
            && self.results.is_empty()
            && self.to_shards.is_empty()
            && self.to_peers.is_empty()
            && self.outputs_to_peers.is_empty())
    }

    /// Returns whether no call or connection exists.
    #[inline]
    pub fn is_idle(&self) -> bool {
        !self.has_output() && self.pending.is_empty() && self.links.is_empty() && self.incoming.is_empty()
    }

    /// Returns the time by which [`Self::poll`] must be called.
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.has_output() {
            return Some(Instant::ZERO);
        }
        let expiry = self.pending.first_key_value().map(|(_, pending)| pending.deadline);
        self.links.values().map(|link| link.idle_at).chain(expiry).min()
    }

    /// Passes a call towards its destination, or fails it if there is none.
    fn route(&mut self, cx: &mut ReplicaContext<'_>, owner: CallOwner, mut envelope: Envelope) {
        let id = envelope.id;
        let topic_id = TopicId(envelope.topic_id);
        let Some(partition) = cx.image.partition(topic_id, PartitionIndex(envelope.partition)) else {
            return self.results.push_back((owner, id, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        };
        let destination = match envelope.call {
            Call::CheckReplica { broker } | Call::ReadBatches { broker, .. } => {
                LeaderShard::on(cx.image, BrokerId(broker), topic_id, partition)
            }
            _ => LeaderShard::of(cx.image, topic_id, partition),
        };
        let Some(leader) = destination else {
            return self.results.push_back((owner, id, ErrorCode::NOT_LEADER_OR_FOLLOWER));
        };

        envelope.leader_epoch = partition.leader_epoch.0;
        let is_remote = leader.broker.0 != cx.config.node_id;
        if is_remote && matches!(envelope.call, Call::TimeLag(_)) && !cx.image.supports(Feature::TimeLag) {
            return self.results.push_back((owner, id, ErrorCode::UNSUPPORTED_VERSION));
        }

        let deadline = cx.now.monotonic + CALL_TIMEOUT;
        self.pending.insert(id, Pending { owner, deadline, link: is_remote.then_some(leader) });
        if is_remote {
            return self.send_to_peer(cx, leader, envelope);
        }

        let shard = cx.owner(topic_id, partition);
        if shard == cx.topology.shard_id {
            self.receive(Origin::Local, envelope);
        } else {
            self.to_shards.push_back((shard, ShardCall::Request(envelope)));
        }
    }

    /// Queues a call on the link to another broker's shard, and opens that link if needed.
    fn send_to_peer(&mut self, cx: &mut ReplicaContext<'_>, leader: LeaderShard, envelope: Envelope) {
        let id = envelope.id;
        let now = cx.now.monotonic;
        if !self.links.contains_key(&leader) {
            let attempt = ConnectId(id.0 | ATTEMPT_FLAG);
            let Some(address) = leader.address(cx.image, cx.config) else {
                return self.complete(id, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            };
            cx.actions.push(Action::Connect { attempt, address: address.into() });
            self.links.insert(leader, Link { attempt, connection: None, unsent: Vec::new(), idle_at: now });
        }

        let link = self.links.get_mut(&leader).expect("inserted above");
        link.unsent.push(envelope);
        link.idle_at = now + IDLE_TIMEOUT;
    }

    fn receive(&mut self, origin: Origin, envelope: Envelope) {
        self.incoming.push_back((CallTicket { origin, id: envelope.id }, envelope));
    }

    /// Reports the result of a call, unless it already has one, such as a timeout.
    fn complete(&mut self, id: CallId, code: ErrorCode) {
        if let Some(pending) = self.pending.remove(&id) {
            self.results.push_back((pending.owner, id, code));
        }
    }

    fn complete_with(&mut self, id: CallId, output: CallOutput) {
        if self.pending.contains_key(&id) {
            self.outputs.insert(id, output);
        }
        self.complete(id, ErrorCode::NONE);
    }

    /// Closes a link and fails its calls.
    fn disconnect(&mut self, leader: LeaderShard, actions: &mut Vec<Action>) {
        if let Some(link) = self.links.remove(&leader)
            && let Some(connection) = link.connection
        {
            actions.push(Action::Close(connection));
        }

        let failed = self.pending.extract_if(.., |_, pending| pending.link == Some(leader));
        self.results.extend(failed.map(|(id, pending)| (pending.owner, id, ErrorCode::NETWORK_EXCEPTION)));
    }
}

fn message(connection: ConnectionId, calls: &PeerCalls) -> Action {
    Action::Reply { connection, pieces: Pieces::from_iter([protocol::header(MessageKind::Rpc, calls, 0)]) }
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec};

    use corelog_base::io::Piece;

    use super::*;
    use crate::share_state::{DeliveryState, StateBatch};

    #[test]
    fn released_encodings_are_unchanged() {
        let topic_id = *b"0123456789abcdef";
        let producer_epoch = ProducerEpoch(1);
        let id = CallId(2);
        let request = |call| {
            // A new variant needs a sample.
            let (Call::AddPartitions(_)
            | Call::WriteMarker { .. }
            | Call::UnloadShare { .. }
            | Call::LogBounds
            | Call::AppendDeadLetters { .. }
            | Call::CheckReplica { .. }
            | Call::DeliverScheduled { .. }
            | Call::OwnedShareState(_)
            | Call::ReadBatches { .. }
            | Call::DescribeLog
            | Call::TimeLag(_)
            | Call::ShareState {
                operation:
                    StateOperation::Create { .. }
                    | StateOperation::Initialize { .. }
                    | StateOperation::Read { .. }
                    | StateOperation::Write(_)
                    | StateOperation::Delete
                    | StateOperation::Replace(_),
                ..
            }) = call;
            let calls = vec![Envelope { id, topic_id, partition: 3, leader_epoch: 4, call }];
            PeerCalls::Requests { broker_epoch: 5, shard: 6, calls }
        };
        let key = StateKey { topic_id, partition: 7, group: "group".into() };
        let share = |operation| request(Call::ShareState { key: key.clone(), operation });
        let states =
            [DeliveryState::Available, DeliveryState::Acknowledged, DeliveryState::Archiving, DeliveryState::Archived];
        let batches = states.map(|state| StateBatch { first: 8, last: 9, state, deliveries: 10 }).into();
        let state = ShareState { state_epoch: 11, leader_epoch: 12, start_offset: 13, batches };
        let deferred_keys = vec![crate::share_state::DeferredKey { checksum: 14, from: 15 }];
        let keyed = Box::new(KeyedState { state: state.clone(), deferred_keys });
        let transactional_id = "a long transactional id".into();
        let partitions = vec![("topic".into(), 7)];
        let add = AddPartitions { transactional_id, producer_id: 8, producer_epoch, partitions, verify_only: true };
        let marker =
            Marker { producer_id: 7, producer_epoch, coordinator_epoch: 8, is_commit: true, transaction_version: 2 };
        let owned = OwnedShareState { key: key.clone(), operation: StateOperation::Delete, user: "user".into() };
        let excerpt =
            Excerpt { batches: vec![7, 8], complete_end: Offset(3), compacted_end: Offset(4), first_dirty: Offset(5) };
        let gaps = vec![Offset(6)..Offset(7), Offset(8)..Offset(9)];
        let outline = LogOutline {
            leader_epoch: 3,
            offsets: Offset(4)..Offset(10),
            epochs: vec![(1, Offset(5))],
            gaps,
            compacted_end: Offset(6),
        };
        let samples = [
            ("add partitions", request(Call::AddPartitions(add))),
            ("write marker", request(Call::WriteMarker { marker })),
            ("create share state", share(StateOperation::Create { start_offset: 8 })),
            ("initialize share state", share(StateOperation::Initialize { state_epoch: 8, start_offset: 9 })),
            ("read share state", share(StateOperation::Read { leader_epoch: 8 })),
            ("write share state", share(StateOperation::Write(state.clone()))),
            ("delete share state", share(StateOperation::Delete)),
            ("replace share state", share(StateOperation::Replace(keyed.clone()))),
            ("owned share state", request(Call::OwnedShareState(Box::new(owned)))),
            ("unload share", request(Call::UnloadShare { group: "group".into() })),
            ("log bounds", request(Call::LogBounds)),
            ("append dead letters", request(Call::AppendDeadLetters { batch: vec![7, 8, 9] })),
            ("check replica", request(Call::CheckReplica { broker: 7 })),
            ("deliver scheduled", request(Call::DeliverScheduled { batch: vec![7, 8, 9] })),
            ("responses", PeerCalls::Responses(vec![(id, 3)])),
            ("share state output", PeerCalls::Output(id, CallOutput::ShareState(state))),
            ("keyed state output", PeerCalls::Output(id, CallOutput::KeyedState(keyed))),
            ("log bounds output", PeerCalls::Output(id, CallOutput::LogBounds { start: 3, high_watermark: 4 })),
            ("time lag", request(Call::TimeLag(Offset(7)))),
            ("time lag output", PeerCalls::Output(id, CallOutput::TimeLag(3))),
            ("read batches", request(Call::ReadBatches { broker: 7, from: Offset(8), max_bytes: 9 })),
            ("describe log", request(Call::DescribeLog)),
            ("excerpt output", PeerCalls::Output(id, CallOutput::Excerpt(excerpt.into()))),
            ("lacks output", PeerCalls::Output(id, CallOutput::LacksUntil(Offset(3)))),
            ("outline output", PeerCalls::Output(id, CallOutput::Outline(outline.into()))),
        ];
        let frames = samples.map(|(label, calls)| {
            let (PeerCalls::Requests { .. }
            | PeerCalls::Responses(_)
            | PeerCalls::Output(
                _,
                CallOutput::ShareState(_)
                | CallOutput::LogBounds { .. }
                | CallOutput::KeyedState(_)
                | CallOutput::Excerpt(_)
                | CallOutput::LacksUntil(_)
                | CallOutput::TimeLag(_)
                | CallOutput::Outline(_),
            )) = calls;
            let Piece::Memory(frame) = protocol::header(MessageKind::Rpc, &calls, 0) else { panic!("a file range") };
            let (decoded, _) = protocol::split_header::<PeerCalls>(&frame.slice(4..)).unwrap();
            assert_eq!(format!("{decoded:?}"), format!("{calls:?}"));
            (label, frame)
        });
        corelog_harness::formats::assert_encodings_unchanged("calls-1", frames);
    }
}
