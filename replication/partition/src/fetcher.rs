//! The follower's side of replication: one fetcher, with one connection, for each shard of each leader.
//!
//! Invariants:
//! - A fetcher grants only the credit that it can buffer, so input from peers is never paused.
//! - Records and acknowledgements belong to one subscription, and so to one leader epoch. A replica acknowledges nothing
//!   to its previous leader after it has applied a leader change.
//! - A log is truncated only where the current leader reports that it diverges, never to the high watermark.
//! - A log is not truncated below its high watermark, unless the operator has accepted the loss of committed records.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::fmt::Display;

use bytes::{Buf, Bytes};
use corelog_base::internal_topics::TRANSACTION_STATE_TOPIC;
use corelog_base::io::{Action, ConnectId, LogLevel, Mark};
use corelog_base::types::{ConnectionId, IdMap, Instant, LeaderEpoch, METADATA_SHARD, Micros, Offset};
use corelog_metadata::BrokerList;
use corelog_metadata::ids::{BrokerEpoch, BrokerId, PartitionIndex};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{FollowerAppendError, PartitionId, Reserve, TruncateError};
use corelog_wire::record_batch::RecordBatch;

use crate::context::{LeaderShard, ReplicaContext};
use crate::offsets::{end_of_epoch, high_watermark};
use crate::poll_queue::PollQueue;
use crate::protocol::{
    Ack, CREDIT_MAX, ENTRIES_MAX, ProtocolError, Request, Response, StreamId, Subscription, UPDATE_BYTES, Update,
    UpdateKind,
};
use crate::replica::{Following, ReplicaTable};
use crate::shard_balance;
use crate::transactions::ends_transactions;

/// The least credit of a session, however many there are.
const CREDIT_MIN: i64 = 256 << 10;
/// Bytes beyond the credit at which a leader is taken to be faulty. It may exceed the credit by a batch for each read.
const OVERDRAFT_MAX: i64 = 2 << 30;
const PING_INTERVAL: Micros = Micros::from_secs(1);
/// A leader counts as unreachable after no less than this, whatever the session timeout.
const SILENCE_MIN: Micros = Micros(3 * PING_INTERVAL.0);
/// A connection that delivers nothing is replaced after a timeout. On a slow link, the next attempt would fail on the same
/// frame, so the timeout doubles until records arrive, up to this often.
const TIMEOUT_DOUBLINGS_MAX: u32 = 3;
/// The transfer rate for which that timeout is extended after the announcement of an oversized frame.
const SLOWEST_BYTES_PER_MICROSECOND: u64 = 1;
/// A fetcher shares the follower throttle for this long after it last received throttled records.
const THROTTLE_MEMORY: Micros = Micros::from_secs(5);

/// The value of [`StreamId::leader_partition`] until the leader has accepted the subscription.
const NOT_ACCEPTED: u32 = u32::MAX;

/// The outbound replication sessions of a shard.
#[derive(Debug, Default)]
pub(crate) struct Fetchers {
    fetchers: BTreeMap<LeaderShard, Fetcher>,
    /// The leader of each connection, until the reactor has closed it.
    connections: IdMap<ConnectionId, LeaderShard>,
    queue: PollQueue<LeaderShard>,
    /// The fetchers that may have updates to apply, in order of arrival.
    receiving: Vec<LeaderShard>,
    /// The number of fetchers with partitions.
    active: usize,
    /// The settings of the last poll. All fetchers are polled when they change.
    settings: Option<RequestSettings>,
    shared: Shared,
}

/// State that all fetchers of a shard use.
#[derive(Debug, Default)]
struct Shared {
    /// The last number given to a subscription or connection attempt.
    last_number: u64,
    /// Partitions that subscribe again after a back-off.
    retries: BTreeSet<(Instant, PartitionId)>,
    bytes_in: u64,
    reassignment_bytes_in: u64,
}

/// The values that are the same for all requests of one poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RequestSettings {
    broker_epoch: BrokerEpoch,
    /// Each session's share of the follower throttle, in bytes per second.
    throttle: Option<u64>,
    /// The bytes that each session may have outstanding.
    window: i64,
    is_disk_low: bool,
    producer_reserve_bits: Option<u8>,
}

/// Fetches all partitions that one shard of another broker leads.
#[derive(Debug)]
struct Fetcher {
    leader: LeaderShard,
    link: Link,
    /// Connection attempts since the last response.
    failures: u32,
    /// Connections that timed out since records last arrived, up to [`TIMEOUT_DOUBLINGS_MAX`].
    timeouts: u32,
    /// May include partitions that no longer follow this leader.
    partitions: BTreeSet<PartitionId>,
    /// When throttled records last arrived.
    throttled_at: Option<Instant>,
    /// The time of the last response on any connection, or of the fetcher's creation.
    responded_at: Instant,
    /// Whether it is kept without partitions, to test the link.
    is_probe: bool,
}

/// The state of a fetcher's connection.
#[derive(Debug)]
enum Link {
    Disconnected { retry_at: Instant },
    Connecting(ConnectId),
    Connected(Session),
}

/// The state that ends with a connection. The next one subscribes to all partitions again.
#[derive(Debug)]
struct Session {
    connection: ConnectionId,
    to_subscribe: Vec<PartitionId>,
    to_acknowledge: Vec<PartitionId>,
    to_cancel: Vec<StreamId>,
    /// Updates that wait for log capacity.
    received: VecDeque<(Update, Bytes)>,
    /// Granted bytes that are unused, in transit or in `received`.
    outstanding: i64,
    /// Granted bytes that have not arrived.
    unused: i64,
    /// The throttle rate that the leader knows.
    throttle: Option<u64>,
    /// The state of the disk that the leader knows.
    is_disk_low: bool,
    /// The state of the producer limit that the leader knows.
    producer_reserve_bits: Option<u8>,
    ping_at: Instant,
    /// In the future while an oversized frame is due.
    received_at: Instant,
}

/// The next step for a subscription after an update from the leader.
enum StreamAction {
    /// The update was applied, and the subscription goes on.
    Continue,
    /// The rest of the records must wait for log capacity.
    AwaitCapacity,
    /// The log is being truncated or emptied, so the replica goes offline until that is done.
    AwaitTruncation,
    /// Subscribe again after a back-off.
    Resubscribe,
}

/// Limits the back-off to 40 ms while a replica waits to start from the object store.
const STORE_BACKOFF_DOUBLINGS_MAX: u32 = 3;

/// Returns the delay after `failures` consecutive failures: 5 ms, doubling up to 640 ms.
fn backoff(failures: u32) -> Micros {
    Micros::from_millis(5 << failures.min(7))
}

impl Fetchers {
    /// Record bytes appended.
    pub(crate) fn bytes_in(&self) -> u64 {
        self.shared.bytes_in
    }

    /// Record bytes appended to replicas that a reassignment is adding.
    pub(crate) fn reassignment_bytes_in(&self) -> u64 {
        self.shared.reassignment_bytes_in
    }

    /// Subscribes to a partition that has started following `leader`.
    pub(crate) fn add(&mut self, now: Instant, leader: LeaderShard, id: PartitionId) {
        let fetcher = self.fetchers.entry(leader).or_insert_with(|| Fetcher::new(now, leader));
        self.active += usize::from(fetcher.partitions.is_empty());
        self.queue.push(leader);
        fetcher.partitions.insert(id);
        if let Link::Connected(session) = &mut fetcher.link {
            session.to_subscribe.push(id);
        }
    }

    /// Keeps a session to the first shard of every other unfenced broker, and to no earlier process of it.
    pub(crate) fn ping_all_brokers(&mut self, cx: &ReplicaContext<'_>) {
        for fetcher in self.fetchers.values_mut() {
            fetcher.is_probe = false;
        }

        let others = cx.image.brokers().values().filter(|broker| broker.id.0 != cx.config.node_id && !broker.is_fenced);
        for broker in others {
            let leader = LeaderShard { broker: broker.id, broker_epoch: broker.epoch, shard: METADATA_SHARD };
            self.fetchers.entry(leader).or_insert_with(|| Fetcher::new(cx.now.monotonic, leader)).is_probe = true;
            self.queue.push(leader);
        }
    }

    /// Returns the unfenced brokers with a shard that has not responded for a session timeout.
    pub(crate) fn silent_brokers(&self, cx: &ReplicaContext<'_>) -> BrokerList {
        let silence_max = cx.config.replication.session_timeout().max(SILENCE_MIN);
        let mut silent = BrokerList::new();
        for Fetcher { leader, responded_at, .. } in self.fetchers.values() {
            let registration = cx.image.brokers().get(&leader.broker);
            let is_current = registration.is_some_and(|it| it.epoch == leader.broker_epoch && !it.is_fenced);
            if is_current && cx.now.monotonic >= *responded_at + silence_max && !silent.contains(&leader.broker) {
                silent.push(leader.broker);
            }
        }
        silent
    }

    /// Handles the result of a connection attempt.
    pub(crate) fn handle_connect(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        attempt: ConnectId,
        result: Result<ConnectionId, impl Display>,
    ) {
        let is_connecting = |fetcher: &&mut Fetcher| matches!(fetcher.link, Link::Connecting(id) if id == attempt);
        let fetcher = self.fetchers.values_mut().find(is_connecting).expect("a connecting fetcher is kept");
        self.queue.push(fetcher.leader);
        let connection = match result {
            Ok(connection) => connection,
            Err(error) => return fetcher.disconnect(cx, LogLevel::Debug, error),
        };

        self.connections.insert(connection, fetcher.leader);
        fetcher.link = Link::Connected(Session {
            connection,
            to_subscribe: fetcher.partitions.iter().copied().collect(),
            to_acknowledge: Vec::new(),
            to_cancel: Vec::new(),
            received: VecDeque::new(),
            outstanding: 0,
            unused: 0,
            throttle: None,
            is_disk_low: false,
            producer_reserve_bits: None,
            ping_at: cx.now.monotonic + PING_INTERVAL,
            received_at: cx.now.monotonic,
        });
    }

    pub(crate) fn handle_closed(&mut self, cx: &mut ReplicaContext<'_>, connection: ConnectionId) {
        if let Some(fetcher) = self.wake(connection) {
            fetcher.disconnect(cx, LogLevel::Debug, "the connection was closed");
        }
        self.connections.remove(&connection);
    }

    /// Queues the updates of a response for [`Self::poll_appends`].
    pub(crate) fn handle_frame(&mut self, cx: &mut ReplicaContext<'_>, connection: ConnectionId, frame: &Bytes) {
        let Some(fetcher) = self.wake(connection) else { return };
        let Link::Connected(session) = &mut fetcher.link else { return };
        session.received_at = cx.now.monotonic;
        fetcher.failures = 0;

        let updates = match Response::decode(frame) {
            Ok(updates) => updates,
            Err(error) => return fetcher.disconnect(cx, LogLevel::Warn, error),
        };
        for (update, records) in updates {
            if let UpdateKind::Oversized(bytes) = update.kind {
                session.received_at = cx.now.monotonic + Micros(u64::from(bytes) / SLOWEST_BYTES_PER_MICROSECOND);
                continue;
            }
            if matches!(update.kind, UpdateKind::Records { is_throttled: true, .. }) {
                fetcher.throttled_at = Some(cx.now.monotonic);
            }
            if !records.is_empty() {
                fetcher.timeouts = 0;
            }
            session.unused -= UPDATE_BYTES + records.len() as i64;
            session.received.push_back((update, records));
        }

        fetcher.responded_at = session.received_at;
        if fetcher.partitions.is_empty() {
            fetcher.timeouts = 0;
        }
        if session.unused < -OVERDRAFT_MAX {
            fetcher.disconnect(cx, LogLevel::Warn, ProtocolError::CreditExceeded);
        }

        let leader = fetcher.leader;
        if !self.receiving.contains(&leader) {
            self.receiving.push(leader);
        }
    }

    /// Reports a follower's progress after its durable end or log start offset changed.
    pub(crate) fn handle_change(&mut self, cx: &mut ReplicaContext<'_>, table: &mut ReplicaTable, id: PartitionId) {
        let Some(following) = table.following_mut(id) else { return };
        advance_log_start(cx, id, following);
        if let Some(Fetcher { link: Link::Connected(session), .. }) = self.fetchers.get_mut(&following.leader)
            && following.acknowledged != (cx.logs.durable_end_offset(id), cx.logs.log_start_offset(id))
        {
            if session.to_acknowledge.is_empty() {
                self.queue.push(following.leader);
            }
            session.to_acknowledge.push(id);
        }
    }

    /// Appends received records while the log has capacity.
    pub(crate) fn poll_appends(&mut self, cx: &mut ReplicaContext<'_>, table: &mut ReplicaTable) {
        self.receiving.retain(|leader| {
            let Some(Fetcher { link: Link::Connected(session), .. }) = self.fetchers.get_mut(leader) else {
                return false;
            };
            self.queue.push(*leader);
            while let Some((update, mut records)) = session.received.pop_front() {
                let bytes = records.len();
                let is_done = session.apply(cx, table, &mut self.shared, update, &mut records);
                if !is_done {
                    session.outstanding -= (bytes - records.len()) as i64;
                    session.received.push_front((update, records));
                    break;
                }
                session.outstanding -= UPDATE_BYTES + bytes as i64;
            }
            !session.received.is_empty()
        });
    }

    /// Connects, and sends subscriptions, acknowledgements and credit.
    pub(crate) fn poll_requests(&mut self, cx: &mut ReplicaContext<'_>, table: &mut ReplicaTable, epoch: BrokerEpoch) {
        let now = cx.now.monotonic;
        while self.shared.retries.first().is_some_and(|(at, _)| *at <= now) {
            let (_, id) = self.shared.retries.pop_first().expect("checked above");
            if let Some(following) = table.following(id)
                && following.stream.is_none()
            {
                self.add(now, following.leader, id);
            }
        }

        // The sessions share the read memory, and those with throttled records share the throttle.
        let window = (cx.config.memory.reads as i64 / self.active.max(1) as i64).clamp(CREDIT_MIN, CREDIT_MAX);
        let throttle = cx.config.replication.follower_throttle.map(|rate| {
            let is_throttled = |fetcher: &&Fetcher| fetcher.throttled_at.is_some_and(|at| now < at + THROTTLE_MEMORY);
            cx.per_shard(rate) / self.fetchers.values().filter(is_throttled).count().max(1) as u64
        });
        let settings = RequestSettings {
            broker_epoch: epoch,
            throttle,
            window,
            is_disk_low: cx.logs.is_disk_low(),
            producer_reserve_bits: cx.logs.producer_reserve().map(|it| (usize::BITS - it.leading_zeros()) as u8),
        };
        if self.settings.replace(settings) != Some(settings) {
            self.queue.poll_all_by(Some(now));
        }

        self.queue.handle_timeout(now, self.fetchers.keys().copied());
        while let Some(leader) = self.queue.pop() {
            let Some(fetcher) = self.fetchers.get_mut(&leader) else { continue };
            let was_active = !fetcher.partitions.is_empty();
            let is_needed = fetcher.poll(cx, table, &mut self.shared, settings);
            self.active -= usize::from(was_active && fetcher.partitions.is_empty());
            if is_needed {
                self.queue.poll_all_by(fetcher.next_deadline());
            } else {
                self.fetchers.remove(&leader);
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        Instant::earliest([self.queue.next_deadline(), self.shared.retries.first().map(|(at, _)| *at)])
    }

    /// Returns the fetcher that uses a connection, and has it polled.
    fn wake(&mut self, id: ConnectionId) -> Option<&mut Fetcher> {
        let fetcher = self.fetchers.get_mut(self.connections.get(&id)?)?;
        self.queue.push(fetcher.leader);
        matches!(&fetcher.link, Link::Connected(session) if session.connection == id).then_some(fetcher)
    }
}

impl Fetcher {
    fn new(now: Instant, leader: LeaderShard) -> Self {
        Self {
            leader,
            link: Link::Disconnected { retry_at: now },
            failures: 0,
            timeouts: 0,
            partitions: BTreeSet::new(),
            throttled_at: None,
            responded_at: now,
            is_probe: false,
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        match &self.link {
            Link::Disconnected { retry_at } => Some(*retry_at),
            Link::Connecting(_) => None,
            Link::Connected(session) => Some(session.ping_at),
        }
    }

    /// Connects, checks the connection, and sends requests. Returns whether the fetcher is still needed.
    fn poll(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        shared: &mut Shared,
        settings: RequestSettings,
    ) -> bool {
        let now = cx.now.monotonic;
        let is_due = self.next_deadline().is_some_and(|at| at <= now);
        if is_due && !self.has_partitions(table) && !self.is_probe {
            self.disconnect(cx, LogLevel::Debug, "no partition is left");
            return false;
        }

        match &mut self.link {
            Link::Disconnected { .. } if is_due => self.connect(cx, shared),
            Link::Disconnected { .. } | Link::Connecting(_) => {}
            Link::Connected(session) if is_due && session.has_timed_out(cx, self.timeouts) => {
                self.timeouts = (self.timeouts + 1).min(TIMEOUT_DOUBLINGS_MAX);
                self.disconnect(cx, LogLevel::Info, "the leader does not respond");
            }
            Link::Connected(session) => {
                while let Some(request) = session.next_request(cx, table, shared, self.leader, settings) {
                    cx.actions.push(Action::Reply { connection: session.connection, pieces: request.encode() });
                }
            }
        }
        true
    }

    /// Returns whether any partition follows this leader, discarding others until it finds one.
    fn has_partitions(&mut self, table: &mut ReplicaTable) -> bool {
        while let Some(id) = self.partitions.first() {
            if table.following_mut(*id).is_some_and(|following| following.leader == self.leader) {
                return true;
            }
            self.partitions.pop_first();
        }
        false
    }

    fn connect(&mut self, cx: &mut ReplicaContext<'_>, shared: &mut Shared) {
        let Some(address) = self.leader.address(cx.image, cx.config) else {
            return self.disconnect(cx, LogLevel::Debug, "its address is unknown");
        };
        shared.last_number += 1;
        let attempt = ConnectId(shared.last_number);
        cx.actions.push(Action::Connect { attempt, address: address.into() });
        self.link = Link::Connecting(attempt);
    }

    /// Closes the connection, if there is one, and starts the back-off.
    fn disconnect(&mut self, cx: &mut ReplicaContext<'_>, level: LogLevel, reason: impl Display) {
        if let Link::Connected(session) = &self.link {
            cx.actions.push(Action::Close(session.connection));
        }
        let LeaderShard { broker: BrokerId(broker), shard, .. } = self.leader;
        cx.log(level, format!("not fetching from shard {} of broker {broker}: {reason}", shard.0));
        self.link = Link::Disconnected { retry_at: cx.now.monotonic + backoff(self.failures) };
        self.failures = self.failures.saturating_add(1);
    }
}

impl Session {
    fn has_timed_out(&self, cx: &ReplicaContext<'_>, doublings: u32) -> bool {
        self.received_at + Micros(cx.config.replication.replica_socket_timeout().0 << doublings) <= cx.now.monotonic
    }

    /// Returns the next request, or `None` if there is nothing to tell the leader.
    fn next_request(
        &mut self,
        cx: &ReplicaContext<'_>,
        table: &mut ReplicaTable,
        shared: &mut Shared,
        leader: LeaderShard,
        RequestSettings { broker_epoch, throttle, window, is_disk_low, producer_reserve_bits }: RequestSettings,
    ) -> Option<Request> {
        let credit = (window - self.outstanding).max(0);
        let is_ping = self.ping_at <= cx.now.monotonic;

        // A little credit is not worth a request of its own.
        let has_entries =
            !(self.to_subscribe.is_empty() && self.to_acknowledge.is_empty() && self.to_cancel.is_empty());
        let is_known = self.throttle == throttle
            && self.is_disk_low == is_disk_low
            && self.producer_reserve_bits == producer_reserve_bits;
        if !has_entries && !is_ping && credit < window / 4 && is_known {
            return None;
        }

        self.outstanding += credit;
        self.unused += credit;
        self.throttle = throttle;
        self.is_disk_low = is_disk_low;
        self.producer_reserve_bits = producer_reserve_bits;
        if is_ping {
            self.ping_at = cx.now.monotonic + PING_INTERVAL;
        }

        let mut request = Request {
            broker_epoch: broker_epoch.0,
            credit: credit as u32,
            throttle,
            is_ping,
            is_disk_low,
            is_at_producer_limit: producer_reserve_bits.is_some(),
            producer_reserve_bits: producer_reserve_bits.unwrap_or(0),
            ..Request::default()
        };
        request.cancellations.extend(take_some(&mut self.to_cancel));
        self.add_subscriptions(cx, table, shared, leader, &mut request);
        self.add_acks(cx, table, leader, &mut request);
        Some(request)
    }

    /// Starts a new stream for each queued partition that still follows `leader`.
    fn add_subscriptions(
        &mut self,
        cx: &ReplicaContext<'_>,
        table: &mut ReplicaTable,
        shared: &mut Shared,
        leader: LeaderShard,
        request: &mut Request,
    ) {
        for id in take_some(&mut self.to_subscribe) {
            let resume_at = table.resume_offset(id);
            let Some(following) = table.following_mut(id).filter(|it| it.leader == leader) else { continue };
            let log = cx.logs.partition(id);
            assert!(!log.is_truncating(), "a follower reports its position only between truncations");

            shared.last_number += 1;
            let stream =
                StreamId { follower_partition: id.0, leader_partition: NOT_ACCEPTED, number: shared.last_number };
            following.stream = Some(stream);
            following.acknowledged = (log.durable_end(), log.log_start());

            let last_epoch = log.epochs().latest().map(|epoch| epoch.0);
            let fetch_offset = match resume_at {
                Some(offset) if last_epoch.is_none() => offset,
                Some(_) | None => log.log_end(),
            };
            request.subscriptions.push(Subscription {
                topic_id: log.topic_id().0,
                partition: log.index(),
                leader_epoch: log.leader_epoch().0,
                fetch_offset,
                last_epoch,
                position: Ack { stream, durable_end: log.durable_end(), log_start: log.log_start() },
            });
        }
    }

    /// Reports the progress of each queued partition that still follows `leader`, unless the leader knows it.
    fn add_acks(
        &mut self,
        cx: &ReplicaContext<'_>,
        table: &mut ReplicaTable,
        leader: LeaderShard,
        request: &mut Request,
    ) {
        for id in take_some(&mut self.to_acknowledge) {
            let Some(following) = table.following_mut(id).filter(|it| it.leader == leader) else { continue };

            // Progress made before the leader accepts the subscription is reported with its first update.
            let Some(stream) = following.stream.filter(|it| it.leader_partition != NOT_ACCEPTED) else { continue };

            let log = cx.logs.partition(id);
            let durable_end = log.durable_end();
            let log_start = log.log_start();
            if following.acknowledged != (durable_end, log_start) {
                following.acknowledged = (durable_end, log_start);
                request.acks.push(Ack { stream, durable_end, log_start });
            }
        }
    }

    /// Applies an update, consuming `records`. Returns false if the rest must wait for log capacity.
    fn apply(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        shared: &mut Shared,
        Update { stream, kind }: Update,
        records: &mut Bytes,
    ) -> bool {
        let id = PartitionId(stream.follower_partition);
        let is_current = |following: &&mut Following| following.stream.is_some_and(|it| it.number == stream.number);
        let Some(following) = table.following_mut(id).filter(is_current) else {
            // The leader still sends records for a subscription that has ended here.
            if !records.is_empty() {
                self.to_cancel.push(stream);
            }
            return true;
        };

        // The first update has the leader's partition id, which acknowledgements need.
        if following.stream != Some(stream) {
            following.stream = Some(stream);
            self.to_acknowledge.push(id);
        }

        // This precedes the append, which on a full disk depends on it.
        if let UpdateKind::Records { log_start, .. } = kind {
            following.leader_log_start = log_start;
        }

        let log = cx.logs.partition(id);
        assert!(!log.is_truncating(), "a replica stops following before its log is truncated");
        let committed = high_watermark(log);

        let action = match kind {
            UpdateKind::Records { high_watermark, .. } => match append(cx, shared, id, following, records) {
                Ok(false) => StreamAction::AwaitCapacity,
                Ok(true) => {
                    following.failures = 0;
                    advance_high_watermark(cx, id, high_watermark, committed);
                    advance_log_start(cx, id, following);
                    StreamAction::Continue
                }
                // The leader's log starts within this batch.
                Err(Rejected::StartsEarlier(base)) => {
                    table.set_resume_offset(id, Some(cx.logs.log_end_offset(id)));
                    StreamAction::after_truncation_request(cx.logs.reset(id, base, cx.actions))
                }
                Err(Rejected::Invalid(error)) => {
                    // Log once, and retry at the slowest rate.
                    if following.failures != Following::APPEND_FAILED {
                        let log = cx.logs.partition(id);
                        cx.log(LogLevel::Error, format!("cannot replicate {}-{}: {error}", log.topic(), log.index()));
                    }
                    following.failures = Following::APPEND_FAILED;
                    self.to_cancel.push(stream);
                    StreamAction::Resubscribe
                }
            },
            UpdateKind::Diverged { .. } | UpdateKind::Reset(_) if cx.awaits_operator(log) => {
                following.failures = Following::APPEND_FAILED;
                StreamAction::Resubscribe
            }
            UpdateKind::Diverged { epoch, end } if must_keep_records(cx, log, LeaderEpoch(epoch), end) => {
                if !following.is_ahead {
                    let message = format!(
                        "not truncating {}-{}: its leader, broker {}, lacks committed records up to offset {}; unless this \
                         replica takes over, `corelog cluster health` shows the choices",
                        log.topic(),
                        log.index(),
                        following.leader.broker,
                        committed - 1
                    );
                    cx.log(LogLevel::Error, message);
                }
                following.is_ahead = true;
                following.failures = Following::APPEND_FAILED;
                table.report_at.get_or_insert(Instant::ZERO);
                StreamAction::Resubscribe
            }
            UpdateKind::Diverged { epoch, end } => {
                StreamAction::after_truncation_request(truncate_diverged(cx, id, LeaderEpoch(epoch), end))
            }
            UpdateKind::Reset(offset) if log.is_tiered() => start_from_store(cx, table, id, offset),
            UpdateKind::Reset(offset) => {
                cx.actions.push(Action::Mark(Mark::LogReset));
                cx.log(LogLevel::Info, format!("fetching {}-{} again from offset {offset}", log.topic(), log.index()));
                table.set_resume_offset(id, None);
                StreamAction::after_truncation_request(cx.logs.reset(id, offset, cx.actions))
            }
            UpdateKind::Retry => StreamAction::Resubscribe,
            UpdateKind::Oversized(_) => StreamAction::Continue,
        };

        match action {
            StreamAction::Continue => {}
            StreamAction::AwaitCapacity => return false,
            StreamAction::AwaitTruncation => table.take_offline(cx.logs, id),
            StreamAction::Resubscribe => {
                if let Some(following) = table.following_mut(id) {
                    shared.retries.insert((cx.now.monotonic + backoff(following.failures), id));
                    following.failures = following.failures.saturating_add(1);
                    following.stream = None;
                }
            }
        }
        true
    }
}

impl StreamAction {
    /// Returns the next step, given whether a truncation or reset could be started.
    fn after_truncation_request(started: Result<(), TruncateError>) -> Self {
        if started.is_ok() { Self::AwaitTruncation } else { Self::Resubscribe }
    }
}

/// Empties a tiered log whose leader has only the records from `leader_start` on. It continues where the remote log ends.
fn start_from_store(
    cx: &mut ReplicaContext<'_>,
    table: &mut ReplicaTable,
    id: PartitionId,
    leader_start: Offset,
) -> StreamAction {
    let log = cx.logs.partition(id);
    let Some(start) = table.tiering.replica_start(log, leader_start, cx.actions) else {
        // After a long back-off, another upload would have replaced the index that is being downloaded, again and again.
        if let Some(following) = table.following_mut(id) {
            following.failures = following.failures.min(STORE_BACKOFF_DOUBLINGS_MAX);
        }
        return StreamAction::Resubscribe;
    };

    let message =
        format!("fetching {}-{} from offset {}, after its remote log", log.topic(), log.index(), start.offset);
    cx.actions.push(Action::Mark(Mark::LogReset));
    cx.log(LogLevel::Info, message);
    table.set_resume_offset(id, None);
    StreamAction::after_truncation_request(cx.logs.reset_with_producers(id, start.offset, start.producers, cx.actions))
}

/// Applies the leader's high watermark. `previous` is the follower's before the update.
fn advance_high_watermark(
    cx: &mut ReplicaContext<'_>,
    id: PartitionId,
    leader_high_watermark: Offset,
    previous: Offset,
) {
    // A new leader's high watermark may be below one that its predecessor sent.
    let known = cx.logs.partition(id).replicated_end();
    cx.logs.set_replicated_end(id, known.max(leader_high_watermark));

    let current = high_watermark(cx.logs.partition(id));
    assert!(current >= previous, "only a truncation lowers a follower's high watermark");
}

/// Returns the offset up to which a log agrees with the leader's, whose `epoch` ends at `leader_end` (KIP-101, KIP-279).
fn common_end(log: &PartitionLog, epoch: LeaderEpoch, leader_end: Offset) -> Offset {
    end_of_epoch(log, epoch).map_or(leader_end, |own| own.end.min(leader_end))
}

/// Returns whether a diverged log has committed records that the leader lacks, and whose loss the operator has not accepted.
fn must_keep_records(cx: &ReplicaContext<'_>, log: &PartitionLog, epoch: LeaderEpoch, leader_end: Offset) -> bool {
    // The copy of a compacted log can lack whole epochs.
    let end = if log.config().cleanup_policy.compact { leader_end } else { common_end(log, epoch, leader_end) };
    if end.max(log.log_start()) >= high_watermark(log) || !cx.image.tracks_recovery() {
        return false;
    }
    let Some(partition) = cx.image.partition(log.topic_id(), PartitionIndex(log.index())) else { return false };
    if log.epochs().latest().is_none_or(|epoch| epoch < partition.recovery.unclean_epoch) {
        return false;
    }

    // A candidate takes over, which loses nothing. Any other replica would wait for the operator.
    partition.is_candidate(BrokerId(cx.config.node_id)) || !cx.accepts_loss(log)
}

/// Starts removing the records that the leader does not have. Its `epoch` ends at `leader_end` (KIP-101, KIP-279).
fn truncate_diverged(
    cx: &mut ReplicaContext<'_>,
    id: PartitionId,
    epoch: LeaderEpoch,
    leader_end: Offset,
) -> Result<(), TruncateError> {
    let log = cx.logs.partition(id);
    let end = common_end(log, epoch, leader_end);
    cx.actions.push(Action::Mark(Mark::DivergedLogTruncated));
    cx.log(LogLevel::Info, format!("truncating {}-{} from {} to {end}", log.topic(), log.index(), log.log_end()));

    // An epoch whose records were all deleted can be removed only by starting over.
    let log = cx.logs.partition(id);
    if end < log.log_end() && !invalidates_compaction(cx, log, end) {
        match cx.logs.truncate(id, end, cx.actions) {
            Err(TruncateError::BelowLogStart) => {}
            result => return result,
        }
    }
    cx.logs.reset(id, Offset(0), cx.actions)
}

/// Returns whether truncating a compacted log at `end` would remove committed records, after an unclean election.
///
/// Compaction may have dropped earlier records in favor of those. The leader still has them, so the log is fetched again.
fn invalidates_compaction(cx: &ReplicaContext<'_>, log: &PartitionLog, end: Offset) -> bool {
    let compacted_end = log.compaction().compacted_end;
    if compacted_end <= log.log_start() || end >= compacted_end.max(high_watermark(log)) {
        return false;
    }

    // The compacted end is only an upper bound. A replica that can be elected diverges above the committed records.
    let node = BrokerId(cx.config.node_id);
    let assignment = cx.image.partition(log.topic_id(), PartitionIndex(log.index()));
    !assignment.is_some_and(|it| it.is_candidate(node))
}

/// Removes as many entries as fit into a message.
fn take_some<T>(list: &mut Vec<T>) -> impl Iterator<Item = T> {
    list.drain(list.len().saturating_sub(ENTRIES_MAX)..)
}

/// The reason that a received batch was not appended.
enum Rejected {
    /// The log is empty, and the first batch starts at this lower offset.
    StartsEarlier(Offset),
    Invalid(FollowerAppendError),
}

/// Appends batches from the front of `records`. Returns whether all of them fitted.
fn append(
    cx: &mut ReplicaContext<'_>,
    shared: &mut Shared,
    id: PartitionId,
    following: &mut Following,
    records: &mut Bytes,
) -> Result<bool, Rejected> {
    while !records.is_empty() {
        let (batch, _) =
            RecordBatch::split_from(records).map_err(|_| Rejected::Invalid(FollowerAppendError::Checksum))?;
        let log = cx.logs.partition(id);
        let size = batch.size();
        let base = Offset(batch.base_offset());
        if base < log.log_end() && log.epochs().latest().is_none() {
            return Err(Rejected::StartsEarlier(base));
        }

        // An oversized batch is rejected, so it must not wait for capacity.
        let is_storable = size <= log.config().stored_batch_bytes_max() && cx.logs.can_hold(size);
        if is_storable && !cx.logs.has_capacity(size) {
            return Ok(false);
        }

        // On a full disk, the records that end transactions may use the reserve, as they did on the leader.
        let appended = match cx.logs.append_as_follower(cx.now, id, &batch, Reserve::Denied) {
            Err(FollowerAppendError::DiskFull) if ends_transactions(cx.logs.partition(id), &batch) => {
                cx.logs.append_as_follower(cx.now, id, &batch, Reserve::Allowed)
            }
            appended => appended,
        };
        appended.map_err(Rejected::Invalid)?;

        if cx.logs.partition(id).topic() == TRANSACTION_STATE_TOPIC {
            following.transactions.apply(&batch);
        }
        shared.bytes_in += size as u64;
        following.unmeasured_load += shard_balance::append_load(size as u64, 1);
        if following.is_adding {
            shared.reassignment_bytes_in += size as u64;
        }
        records.advance(size);
    }
    Ok(true)
}

/// Follows the leader's log start offset as far as the local high watermark. A full journal postpones this.
fn advance_log_start(cx: &mut ReplicaContext<'_>, id: PartitionId, following: &Following) {
    let log = cx.logs.partition(id);
    let mut target = following.leader_log_start.min(high_watermark(log));
    if target > log.log_start() && !log.is_log_start_pending() {
        if log.is_tiered() {
            // The leader may know of uploads that this broker could not read yet.
            target = target.min(log.remote().map_or(log.log_start(), |remote| Offset(remote.end())));
        }
        cx.logs.try_begin_log_start(id, target);
    }
}
