//! The leader's side of replication: serves the sessions of its followers.
//!
//! Invariants:
//! - Work is proportional to the partitions that changed. An idle session costs one ping per second.
//! - Records are sent as soon as they are appended, while the local sync is in flight.
//! - Unsent bytes and disk reads stay within the follower's credit, plus one batch for each read. Only one of those
//!   batches is oversized.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{Action, LogLevel};
use corelog_base::limits;
use corelog_base::types::{ConnectionId, Instant, Micros, Offset};
use corelog_metadata::ids::{BrokerEpoch, BrokerId};
use corelog_storage::{Fetched, PartitionId, Read, ReadId, ReadRequest};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::leader::{Follower, Stream, SyncState};
use crate::protocol::{
    Ack, CREDIT_MAX, ProtocolError, Request, Response, StreamId, Subscription, UPDATE_BYTES, Update, UpdateKind,
    next_offset,
};
use crate::replica::{ReplicaContext, ReplicaTable, high_watermark};
use crate::throttle::Throttle;

/// Bytes read from one partition before the next gets its turn.
const READ_BYTES: usize = 1 << 20;
/// How long a new high watermark waits for records to travel with.
const OFFSET_UPDATE_DELAY: Micros = Micros::from_millis(5);
const THROTTLE_RETRY: Micros = Micros::from_millis(50);
/// A session without requests for this long is closed.
const SESSION_TIMEOUT: Micros = Micros::from_secs(10);
/// A follower pings once a second, so one that sends nothing for this long is probably unreachable.
const SILENCE_MAX: Micros = Micros::from_secs(2);

/// The inbound replication sessions of a shard.
#[derive(Debug, Default)]
pub(crate) struct FollowerSessions {
    sessions: BTreeMap<ConnectionId, Session>,
    reads: BTreeMap<ReadId, Transfer>,
    /// This shard's share of `leader.replication.throttled.rate`.
    throttle: Throttle,
    /// Record bytes sent.
    pub(crate) bytes_out: u64,
    /// Of those, bytes for replicas that a reassignment is adding.
    pub(crate) reassignment_bytes_out: u64,
}

#[derive(Debug)]
struct Session {
    connection: ConnectionId,
    follower: BrokerId,
    /// Whether the connection can send file ranges.
    may_splice: bool,
    credit: i64,
    /// The follower's throttle, and its rate in bytes per second.
    throttle: Throttle,
    throttle_rate: Option<u64>,
    /// Streams with something to send.
    ready: VecDeque<StreamId>,
    throttled: Deferred,
    /// Streams with only new offsets to send.
    offset_updates: Deferred,
    response: Response,
    is_pinged: bool,
    is_disk_low: bool,
    last_request_at: Instant,
    expires_at: Instant,
}

/// Streams that become ready together.
#[derive(Debug, Default)]
struct Deferred {
    streams: Vec<StreamId>,
    due: Option<Instant>,
}

/// A read for a stream. Its size limit is charged in advance, and the difference settled afterwards.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    session: ConnectionId,
    stream: StreamId,
    charged: usize,
    is_leader_throttled: bool,
    is_follower_throttled: bool,
    is_reassignment: bool,
}

impl FollowerSessions {
    pub(crate) fn open(&mut self, cx: &ReplicaContext<'_>, connection: ConnectionId, follower: BrokerId) {
        let session = Session {
            connection,
            follower,
            may_splice: cx.config.peer_tls_listener().is_none(),
            credit: 0,
            throttle: Throttle::default(),
            throttle_rate: None,
            ready: VecDeque::new(),
            throttled: Deferred::default(),
            offset_updates: Deferred::default(),
            response: Response::default(),
            is_pinged: false,
            is_disk_low: false,
            last_request_at: cx.now.monotonic,
            expires_at: cx.now.monotonic + SESSION_TIMEOUT,
        };
        self.sessions.insert(connection, session);
    }

    pub(crate) fn contains(&self, connection: ConnectionId) -> bool {
        self.sessions.contains_key(&connection)
    }

    /// Returns whether a session has missed its pings.
    pub(crate) fn is_silent(&self, now: Instant, connection: ConnectionId) -> bool {
        self.sessions.get(&connection).is_none_or(|session| now >= session.last_request_at + SILENCE_MAX)
    }

    fn update_low_disk_brokers(&self, table: &mut ReplicaTable) {
        let low = self.sessions.values().filter(|session| session.is_disk_low);
        table.low_disk_brokers = low.map(|session| session.follower).collect();
    }

    pub(crate) fn keep_alive(&mut self, now: Instant, connection: ConnectionId) {
        if let Some(session) = self.sessions.get_mut(&connection) {
            session.expires_at = now + SESSION_TIMEOUT;
        }
    }

    /// Ends a session and its streams. The followers keep their place in the ISR until they lag.
    pub(crate) fn handle_closed(&mut self, cx: &mut ReplicaContext<'_>, table: &mut ReplicaTable, id: ConnectionId) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.update_low_disk_brokers(table);
        table.set_at_producer_limit(cx.logs, id, false);
        for partition in table.ids() {
            if let Some(follower) = table.leader_mut(partition).and_then(|leader| leader.follower(session.follower))
                && follower.stream.as_ref().is_some_and(|stream| stream.session == id)
            {
                follower.end_stream();
                table.advance(cx, partition);
            }
        }
    }

    pub(crate) fn handle_frame(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        connection: ConnectionId,
        frame: &Bytes,
    ) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        let was_disk_low = session.is_disk_low;
        if let Err(error) = Request::decode(frame).and_then(|request| session.handle_request(cx, table, &request)) {
            cx.log(LogLevel::Warn, format!("closing the replication session of node {}: {error}", session.follower));
            cx.actions.push(Action::Close(connection));
            self.handle_closed(cx, table, connection);
        } else if was_disk_low && !session.is_disk_low {
            self.update_low_disk_brokers(table);
        }
    }

    /// Schedules the streams of a partition whose log end, high watermark or log start changed.
    pub(crate) fn handle_change(&mut self, cx: &ReplicaContext<'_>, table: &mut ReplicaTable, id: PartitionId) {
        let Some(leader) = table.leader_mut(id) else { return };
        let (log, now) = (cx.logs.partition(id), cx.now.monotonic);
        for follower in &mut leader.followers {
            follower.handle_append(now, log.log_end);
            let Some(stream) = follower.stream.as_mut().filter(|stream| !stream.is_scheduled) else { continue };
            let session = self.sessions.get_mut(&stream.session).expect("streams end with their session");
            if stream.next < log.log_end {
                session.schedule(stream);
            } else if !stream.is_deferred && stream.sent != (high_watermark(log), log.log_start) {
                stream.is_deferred = true;
                session.offset_updates.push(stream.id, now + OFFSET_UPDATE_DELAY);
            }
        }
    }

    /// Continues the stream that started a disk read, if any.
    pub(crate) fn handle_read(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        read: ReadId,
        result: &Result<Fetched, ErrorCode>,
    ) {
        let Some(transfer) = self.reads.remove(&read) else { return };
        let records = result.as_ref().ok().cloned();
        if let Some(session) = self.sessions.get_mut(&transfer.session) {
            let bytes = session.finish_transfer(cx, table, &mut self.throttle, transfer, records);
            self.bytes_out += bytes;
            self.reassignment_bytes_out += if transfer.is_reassignment { bytes } else { 0 };
        }
    }

    /// Sends what the credit allows, and closes expired sessions.
    pub(crate) fn poll(&mut self, cx: &mut ReplicaContext<'_>, table: &mut ReplicaTable) {
        let (now, mut expired) = (cx.now.monotonic, None);
        for session in self.sessions.values_mut() {
            session.release_deferred(now, table);
            while let Some(id) = session.ready.pop_front_if(|_| session.credit > 0) {
                let Some((transfer, read)) = session.begin_transfer(cx, table, &mut self.throttle, id) else {
                    continue;
                };
                let records = match read {
                    Read::Records { segments, .. } => Some(Fetched::Memory(segments)),
                    Read::OutOfRange | Read::Failed(_) => None,
                    Read::Pending(read) => {
                        self.reads.insert(read, transfer);
                        continue;
                    }
                };
                let bytes = session.finish_transfer(cx, table, &mut self.throttle, transfer, records);
                self.bytes_out += bytes;
                self.reassignment_bytes_out += if transfer.is_reassignment { bytes } else { 0 };
            }
            if !session.response.is_empty() || session.is_pinged {
                session.flush(cx);
            }
            if session.expires_at <= now {
                expired = Some(session.connection);
            }
        }
        if let Some(connection) = expired {
            cx.actions.push(Action::Close(connection));
            self.handle_closed(cx, table, connection);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let deadlines =
            |session: &Session| [Some(session.expires_at), session.throttled.due, session.offset_updates.due];
        self.sessions.values().flat_map(deadlines).flatten().min()
    }
}

impl Session {
    fn handle_request(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        request: &Request,
    ) -> Result<(), ProtocolError> {
        self.last_request_at = cx.now.monotonic;
        self.expires_at = cx.now.monotonic + SESSION_TIMEOUT;
        self.credit = (self.credit + i64::from(request.credit)).min(CREDIT_MAX);
        self.throttle_rate = request.throttle;
        self.is_pinged |= request.is_ping;
        self.is_disk_low = request.is_disk_low;
        // This precedes the subscriptions, which could otherwise add the follower to an ISR.
        if self.is_disk_low && !table.low_disk_brokers.contains(&self.follower) {
            table.low_disk_brokers.push(self.follower);
        }
        table.set_at_producer_limit(cx.logs, self.connection, request.is_at_producer_limit);

        for id in &request.cancellations {
            self.end_stream(cx, table, *id);
        }
        for subscription in &request.subscriptions {
            match self.subscribe(cx, table, BrokerEpoch(request.broker_epoch), subscription) {
                Ok(stream) => self.handle_ack(cx, table, &Ack { stream, ..subscription.position })?,
                Err(kind) => self.send(cx, Update { stream: subscription.position.stream, kind }, Fetched::empty()),
            }
        }
        request.acks.iter().try_for_each(|ack| self.handle_ack(cx, table, ack))
    }

    /// Starts a stream, replacing the follower's previous one.
    fn subscribe(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        broker_epoch: BrokerEpoch,
        subscription: &Subscription,
    ) -> Result<StreamId, UpdateKind> {
        let partition =
            cx.logs.find(TopicId(subscription.topic_id), subscription.partition).ok_or(UpdateKind::Retry)?;
        let log = cx.logs.partition(partition);
        let leader = table.leader_mut(partition).filter(|_| log.leader_epoch.0 == subscription.leader_epoch);
        let leader = leader.ok_or(UpdateKind::Retry)?;
        let follower = leader.follower(self.follower).ok_or(UpdateKind::Retry)?;
        follower.handle_subscription(cx.now.monotonic, log, cx.image, broker_epoch, subscription)?;
        assert!(subscription.fetch_offset <= log.log_end, "an accepted follower is not ahead of its leader");

        let id = StreamId { leader_partition: partition.0, ..subscription.position.stream };
        follower.session = Some(self.connection);
        self.schedule(follower.stream.insert(Stream {
            id,
            session: self.connection,
            broker_epoch,
            next: subscription.fetch_offset,
            sent: (Offset::NONE, Offset::NONE),
            is_scheduled: false,
            is_deferred: false,
            has_sent: false,
        }));
        cx.logs.set_retained_from(partition, leader.retained_from());
        Ok(id)
    }

    fn handle_ack(
        &self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        ack: &Ack,
    ) -> Result<(), ProtocolError> {
        let Some(follower) = self.find(table, ack.stream) else { return Ok(()) };
        if follower.stream.as_ref().is_some_and(|stream| !(Offset(0)..=stream.next).contains(&ack.durable_end)) {
            return Err(ProtocolError::AckOutOfRange);
        }
        let id = PartitionId(ack.stream.leader_partition);
        if ack.log_start > follower.log_start {
            // DeleteRecords waits for this.
            cx.logs.notify_advanced(id);
        }
        follower.handle_ack(cx.now.monotonic, ack, cx.logs.log_end_offset(id));
        table.advance(cx, id);
        Ok(())
    }

    /// Returns the follower whose current stream is `id`.
    fn find<'t>(&self, table: &'t mut ReplicaTable, id: StreamId) -> Option<&'t mut Follower> {
        let follower = table.leader_mut(PartitionId(id.leader_partition))?.follower(self.follower)?;
        let is_current = |stream: &Stream| stream.id == id && stream.session == self.connection;
        follower.stream.as_ref().is_some_and(is_current).then_some(follower)
    }

    fn end_stream(&self, cx: &mut ReplicaContext<'_>, table: &mut ReplicaTable, id: StreamId) {
        if let Some(follower) = self.find(table, id) {
            follower.end_stream();
            table.advance(cx, PartitionId(id.leader_partition));
        }
    }

    fn schedule(&mut self, stream: &mut Stream) {
        if !core::mem::replace(&mut stream.is_scheduled, true) {
            self.ready.push_back(stream.id);
        }
    }

    fn release_deferred(&mut self, now: Instant, table: &mut ReplicaTable) {
        self.ready.extend(self.throttled.take_if_due(now));
        for id in self.offset_updates.take_if_due(if self.ready.is_empty() { now } else { Instant::MAX }) {
            if let Some(stream) = self.find(table, id).and_then(|follower| follower.stream.as_mut()) {
                stream.is_deferred = false;
                self.schedule(stream);
            }
        }
    }

    /// Reads the next records of a scheduled stream. Returns `None` if it has ended or is throttled.
    fn begin_transfer(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        leader_throttle: &mut Throttle,
        id: StreamId,
    ) -> Option<(Transfer, Read)> {
        let follower = self.find(table, id)?;
        let (partition, now, from) =
            (PartitionId(id.leader_partition), cx.now.monotonic, follower.stream.as_ref()?.next);
        // A follower subscribes again after rejecting a batch. That read must verify it, even if an earlier one has.
        let zero_copy = self.may_splice && follower.stream.as_ref()?.has_sent;
        let log = cx.logs.partition(partition);
        let may_throttle = follower.state == SyncState::OutOfSync && from < log.log_end;
        let leader_rate = (cx.config.replication.leader_throttle.map(|rate| cx.per_shard(rate)))
            .filter(|_| may_throttle && log.config.leader_throttled.contains(log.index, cx.config.node_id));
        let follower_rate = self
            .throttle_rate
            .filter(|_| may_throttle && log.config.follower_throttled.contains(log.index, self.follower.0));
        let max_bytes = (READ_BYTES.min(self.credit as usize))
            .min(leader_rate.map_or(usize::MAX, |rate| leader_throttle.available(now, rate)))
            .min(follower_rate.map_or(usize::MAX, |rate| self.throttle.available(now, rate)));
        if max_bytes == 0 {
            self.throttled.push(id, now + THROTTLE_RETRY);
            return None;
        }
        let transfer = Transfer {
            session: self.connection,
            stream: id,
            charged: max_bytes,
            is_leader_throttled: leader_rate.is_some(),
            is_follower_throttled: follower_rate.is_some(),
            is_reassignment: follower.is_adding,
        };
        self.charge(leader_throttle, transfer, max_bytes as i64);
        let request =
            ReadRequest { from, end: log.log_end, max_bytes, min_one_batch: true, zero_copy, is_follower: true };
        Some((transfer, cx.logs.read(partition, request, cx.actions)))
    }

    /// Sends the result of a read, which is `None` if it failed. Returns the record bytes sent.
    fn finish_transfer(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        leader_throttle: &mut Throttle,
        transfer: Transfer,
        records: Option<Fetched>,
    ) -> u64 {
        let id = transfer.stream;
        self.charge(leader_throttle, transfer, -(transfer.charged as i64));
        let Some(stream) = self.find(table, id).and_then(|follower| follower.stream.as_mut()) else { return 0 };
        let Some(records) = records else {
            self.end_stream(cx, table, id);
            self.send(cx, Update { stream: id, kind: UpdateKind::Retry }, Fetched::empty());
            return 0;
        };
        let log = cx.logs.partition(PartitionId(id.leader_partition));
        let (bytes, offsets) = (records.len(), (high_watermark(log), log.log_start));
        stream.is_scheduled = false;
        if bytes > limits::OVERSIZED_BYTES {
            if self.credit <= 0 {
                // Another batch has overdrawn the credit during the read.
                self.schedule(stream);
                return 0;
            }
            self.response.push(Update { stream: id, kind: UpdateKind::Oversized(bytes as u32) }, Fetched::empty());
            cx.actions.push(Action::Reply { connection: self.connection, pieces: self.response.take() });
        }
        let next = records.file_range().map(|found| found.next_offset).or_else(|| next_offset(records.slices()));
        if let Some(next) = next {
            (stream.next, stream.has_sent) = (next, true);
            if next < log.log_end {
                self.schedule(stream);
            }
        }
        if core::mem::replace(&mut stream.sent, offsets) != offsets || bytes > 0 {
            let (high_watermark, log_start, is_throttled) = (offsets.0, offsets.1, transfer.is_follower_throttled);
            let kind = UpdateKind::Records { bytes: bytes as u32, high_watermark, log_start, is_throttled };
            self.charge(leader_throttle, transfer, bytes as i64);
            self.send(cx, Update { stream: id, kind }, records);
        }
        bytes as u64
    }

    fn charge(&mut self, leader_throttle: &mut Throttle, transfer: Transfer, bytes: i64) {
        self.credit -= bytes;
        if transfer.is_leader_throttled {
            leader_throttle.charge(bytes);
        }
        if transfer.is_follower_throttled {
            self.throttle.charge(bytes);
        }
    }

    fn send(&mut self, cx: &mut ReplicaContext<'_>, update: Update, records: Fetched) {
        self.credit -= UPDATE_BYTES;
        self.response.push(update, records);
        if self.response.is_full() {
            self.flush(cx);
        }
    }

    fn flush(&mut self, cx: &mut ReplicaContext<'_>) {
        self.is_pinged = false;
        cx.actions.push(Action::Reply { connection: self.connection, pieces: self.response.take() });
    }
}

impl Deferred {
    fn push(&mut self, stream: StreamId, due: Instant) {
        self.streams.push(stream);
        self.due.get_or_insert(due);
    }

    fn take_if_due(&mut self, now: Instant) -> Vec<StreamId> {
        self.due.take_if(|due| *due <= now).map_or(Vec::new(), |_| core::mem::take(&mut self.streams))
    }
}
