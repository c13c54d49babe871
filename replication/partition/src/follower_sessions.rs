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
use corelog_base::config::{BalancerMode, TlsSettings};
use corelog_base::io::{Action, LogLevel, Mark};
use corelog_base::limits;
use corelog_base::types::{ConnectionId, Instant, Micros, Offset};
use corelog_metadata::ids::{BrokerEpoch, BrokerId};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{Fetched, PartitionId, Read, ReadId, ReadOwner, ReadPool, ReadRequest};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::import::empty_batch;

use crate::context::ReplicaContext;
use crate::leader::{Follower, Stream, SyncState};
use crate::offsets::high_watermark;
use crate::poll_queue::PollQueue;
use crate::protocol::{
    Ack, CREDIT_MAX, ProtocolError, Request, Response, StreamId, Subscription, UPDATE_BYTES, Update, UpdateKind,
    next_offset,
};
use crate::replica::ReplicaTable;
use crate::throttle::Throttle;

/// Bytes read from one partition before the next gets its turn.
const READ_BYTES: usize = 1 << 20;
/// The same for a paced move, whose reads delay the producers of other partitions.
const MOVE_READ_BYTES: usize = 256 << 10;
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
    queue: PollQueue<ConnectionId>,
    /// The transfers that wait for the disk.
    reads: BTreeMap<ReadId, Transfer>,
    /// This shard's share of `leader.replication.throttled.rate`.
    throttle: Throttle,
    pub(crate) sent: SentBytes,
}

/// Record bytes sent to followers.
#[derive(Debug, Default)]
pub(crate) struct SentBytes {
    pub(crate) total: u64,
    /// Of those, bytes for replicas that a reassignment is adding.
    pub(crate) reassignment: u64,
}

impl SentBytes {
    fn add(&mut self, transfer: Transfer, bytes: u64) {
        self.total += bytes;
        if transfer.is_reassignment {
            self.reassignment += bytes;
        }
    }
}

/// The connection from one shard of a follower. It carries a stream for each subscribed partition.
#[derive(Debug)]
struct Session {
    connection: ConnectionId,
    follower: BrokerId,
    /// Whether the connection can send file ranges.
    may_splice: bool,
    /// The bytes that the follower can still buffer. Negative after a batch that exceeded it.
    credit: i64,
    /// The follower's throttle, and its rate in bytes per second.
    throttle: Throttle,
    throttle_rate: Option<u64>,
    /// Streams with something to send.
    ready: VecDeque<StreamId>,
    /// Streams that catch up from the journal. They are read together, once the previous `pooled_reads` have ended.
    lagging: VecDeque<StreamId>,
    pooled_reads: usize,
    /// Streams that wait for a throttle's allowance.
    throttled: Deferred,
    /// Streams with only new offsets to send.
    offset_updates: Deferred,
    response: Response,
    /// Whether a response is due even if it is empty.
    is_pinged: bool,
    /// Whether it has carried a replication request. Other connections are not pinged.
    is_replicating: bool,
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
    /// The log end offset when the read began.
    end: Offset,
    charged: usize,
    is_leader_throttled: bool,
    is_follower_throttled: bool,
    is_reassignment: bool,
    is_pooled: bool,
    /// Whether the result can be empty although the stream has records.
    may_be_empty: bool,
}

impl FollowerSessions {
    /// Starts a session, without credit, on an accepted connection.
    pub(crate) fn open(&mut self, cx: &ReplicaContext<'_>, connection: ConnectionId, follower: BrokerId) {
        let session = Session {
            connection,
            follower,
            may_splice: TlsSettings::peer_listener(cx.config).is_none(),
            credit: 0,
            throttle: Throttle::default(),
            throttle_rate: None,
            ready: VecDeque::new(),
            lagging: VecDeque::new(),
            pooled_reads: 0,
            throttled: Deferred::default(),
            offset_updates: Deferred::default(),
            response: Response::default(),
            is_pinged: false,
            is_replicating: false,
            is_disk_low: false,
            last_request_at: cx.now.monotonic,
            expires_at: cx.now.monotonic + SESSION_TIMEOUT,
        };
        self.sessions.insert(connection, session);
        self.queue.push(connection);
    }

    /// Has the timeouts of all sessions reviewed, because that of a demoted follower is shorter.
    pub(crate) fn handle_demotions(&mut self) {
        for connection in self.sessions.keys() {
            self.queue.push(*connection);
        }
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
        table.avoided.low_disk = low.map(|session| session.follower).collect();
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
        table.set_producer_reserve(cx.logs, id, None);

        for partition in table.ids() {
            if let Some(follower) = table.leader_mut(partition).and_then(|leader| leader.follower(session.follower))
                && follower.stream.as_ref().is_some_and(|stream| stream.session == id)
            {
                follower.end_stream();
                table.advance(cx, partition);
            }
        }
    }

    /// Handles a follower's request. One that violates the protocol closes the session.
    pub(crate) fn handle_frame(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        connection: ConnectionId,
        frame: &Bytes,
    ) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        self.queue.push(connection);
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
        let log = cx.logs.partition(id);
        let now = cx.now.monotonic;
        for follower in &mut leader.followers {
            follower.handle_append(now, log.log_end());

            let Some(stream) = follower.stream.as_mut().filter(|stream| !stream.is_scheduled) else { continue };
            let session = self.sessions.get_mut(&stream.session).expect("streams end with their session");
            if stream.next < log.log_end() {
                session.schedule(stream);
                self.queue.push(stream.session);
            } else if !stream.is_deferred && stream.sent != (high_watermark(log), log.log_start()) {
                stream.is_deferred = true;
                if session.offset_updates.due.is_none() {
                    self.queue.push(stream.session);
                }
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
            self.queue.push(transfer.session);
            let bytes = session.finish_transfer(cx, table, &mut self.throttle, transfer, records);
            self.sent.add(transfer, bytes);
        }
    }

    /// Sends what the credit allows, and closes expired sessions.
    pub(crate) fn poll(&mut self, cx: &mut ReplicaContext<'_>, table: &mut ReplicaTable) {
        let now = cx.now.monotonic;
        let mut expired = None;
        self.queue.handle_timeout(now, self.sessions.keys().copied());
        while let Some(connection) = self.queue.pop() {
            let Some(session) = self.sessions.get_mut(&connection) else { continue };
            session.release_deferred(now, table);
            let mut pool = None;
            while session.credit > 0
                && let Some(id) = session.next_stream(cx, &mut pool)
            {
                let Some((transfer, read)) = session.begin_transfer(cx, table, &mut self.throttle, id, pool.as_mut())
                else {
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
                self.sent.add(transfer, bytes);
            }

            if !session.response.is_empty() || session.is_pinged {
                session.flush(cx);
            }

            // Behind a broken link, its streams would still look caught up, and return it to the ISRs that it has just left.
            if table.avoided.demoted.contains(&session.follower) && session.is_replicating {
                session.expires_at = session.last_request_at + SILENCE_MAX;
            }
            if session.expires_at <= now {
                expired = Some(session.connection);
            }
            self.queue.poll_all_by(Instant::earliest([
                Some(session.expires_at),
                session.throttled.due,
                session.offset_updates.due,
            ]));
        }

        // Any other expired session makes the next poll due at once.
        if let Some(connection) = expired {
            cx.actions.push(Action::Close(connection));
            self.handle_closed(cx, table, connection);
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.queue.next_deadline()
    }
}

impl Session {
    fn handle_request(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        request: &Request,
    ) -> Result<(), ProtocolError> {
        self.is_replicating = true;
        self.last_request_at = cx.now.monotonic;
        self.expires_at = cx.now.monotonic + SESSION_TIMEOUT;
        self.credit = (self.credit + i64::from(request.credit)).min(CREDIT_MAX);
        self.throttle_rate = request.throttle;
        self.is_pinged |= request.is_ping;
        self.is_disk_low = request.is_disk_low;

        // This precedes the subscriptions, which could otherwise add the follower to an ISR.
        if self.is_disk_low && !table.avoided.low_disk.contains(&self.follower) {
            table.avoided.low_disk.push(self.follower);
        }
        table.set_producer_reserve(cx.logs, self.connection, request.producer_reserve());
        if request.is_at_producer_limit && cx.logs.producer_reserve().is_none() {
            cx.actions.push(Action::Mark(Mark::FollowerAtProducerLimit));
        }

        for id in &request.cancellations {
            self.end_stream(cx, table, *id);
        }
        for subscription in &request.subscriptions {
            match self.subscribe(cx, table, BrokerEpoch(request.broker_epoch), subscription) {
                Ok(stream) => self.handle_ack(cx, table, &Ack { stream, ..subscription.position })?,
                Err(kind) => self.send(cx, Update { stream: subscription.position.stream, kind }, Fetched::empty()),
            }
        }
        for ack in &request.acks {
            self.handle_ack(cx, table, ack)?;
        }
        Ok(())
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

        // One of the two brokers has stale metadata.
        if log.leader_epoch().0 != subscription.leader_epoch {
            return Err(UpdateKind::Retry);
        }
        let leader = table.leader_mut(partition).ok_or(UpdateKind::Retry)?;
        let follower = leader.follower(self.follower).ok_or(UpdateKind::Retry)?;
        follower.handle_subscription(cx.now.monotonic, log, cx.image, broker_epoch, subscription)?;
        assert!(subscription.fetch_offset <= log.log_end(), "an accepted follower is not ahead of its leader");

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

    /// Records a follower's progress, which may advance the high watermark. Ignores it if the stream has ended.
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

    /// Queues a stream for its next read, unless it is queued or reading.
    fn schedule(&mut self, stream: &mut Stream) {
        if !stream.is_scheduled {
            stream.is_scheduled = true;
            self.ready.push_back(stream.id);
        }
    }

    /// Schedules the deferred streams that are due.
    fn release_deferred(&mut self, now: Instant, table: &mut ReplicaTable) {
        self.ready.extend(self.throttled.take_if_due(now));

        // If a response is about to be sent anyway, the offset updates go with it.
        let due_by = if self.ready.is_empty() { now } else { Instant::MAX };
        for id in self.offset_updates.take_if_due(due_by) {
            if let Some(stream) = self.find(table, id).and_then(|follower| follower.stream.as_mut()) {
                stream.is_deferred = false;
                self.schedule(stream);
            }
        }
    }

    /// Returns the next stream to read. For a lagging one, `pool` is set.
    #[inline]
    fn next_stream(&mut self, cx: &mut ReplicaContext<'_>, pool: &mut Option<ReadPool>) -> Option<StreamId> {
        pool.take_if(|pool| pool.is_empty() || self.lagging.is_empty());
        if pool.is_none() {
            if !self.ready.is_empty() || self.lagging.is_empty() || self.pooled_reads > 0 {
                return self.ready.pop_front();
            }

            // Half of the credit is left to the streams that are in sync.
            let bytes = (self.credit as usize).div_ceil(2);
            *pool = Some(ReadPool::new(cx.logs.new_read_id(ReadOwner::Follower), bytes, self.lagging.len()));
            // Only the first stream is sure to get a batch.
            self.lagging.rotate_left(1);
        }
        self.lagging.pop_front()
    }

    /// Reads the next records of a scheduled stream. Returns `None` if it has ended, is throttled or waits for a pool.
    fn begin_transfer(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        table: &mut ReplicaTable,
        leader_throttle: &mut Throttle,
        id: StreamId,
        pool: Option<&mut ReadPool>,
    ) -> Option<(Transfer, Read)> {
        let follower = self.find(table, id)?;
        let stream = follower.stream.as_ref()?;
        let partition = PartitionId(id.leader_partition);
        let log = cx.logs.partition(partition);
        let now = cx.now.monotonic;
        let from = stream.next;
        if follower.state == SyncState::OutOfSync && pool.is_none() && log.is_read_from_journal(from) {
            self.lagging.push_back(id);
            return None;
        }

        // A follower subscribes again after rejecting a batch. That read must verify it, even if an earlier one has.
        let zero_copy = self.may_splice && stream.has_sent;

        // Throttles apply only to records, and never to a follower that the high watermark waits for (KIP-73).
        let may_throttle = follower.state == SyncState::OutOfSync && from < log.log_end();
        let mut max_bytes = READ_BYTES.min(self.credit as usize);
        let mut is_leader_throttled = false;
        let mut is_follower_throttled = false;
        if may_throttle
            && let Some(rate) = cx.config.replication.leader_throttle
            && log.config().leader_throttled.contains(log.index(), cx.config.node_id)
        {
            is_leader_throttled = true;
            max_bytes = max_bytes.min(leader_throttle.available(now, cx.per_shard(rate)));
        } else if may_throttle
            && follower.is_adding
            && cx.config.replication.balancer_mode != BalancerMode::Off
            && let Some(rate) = leader_throttle.move_rate(cx)
        {
            is_leader_throttled = true;
            max_bytes = max_bytes.min(leader_throttle.available(now, rate)).min(MOVE_READ_BYTES);
        }
        if may_throttle
            && let Some(rate) = self.throttle_rate
            && log.config().follower_throttled.contains(log.index(), self.follower.0)
        {
            is_follower_throttled = true;
            max_bytes = max_bytes.min(self.throttle.available(now, rate));
        }
        if max_bytes == 0 {
            self.throttled.push(id, now + THROTTLE_RETRY);
            return None;
        }

        let mut request = ReadRequest {
            from,
            end: log.log_end(),
            max_bytes,
            min_one_batch: pool.is_none() || self.pooled_reads == 0,
            zero_copy,
            owner: ReadOwner::Follower,
            pool: None,
        };
        if let Some(pool) = pool {
            pool.add(&mut request);
            self.pooled_reads += 1;
        }

        let transfer = Transfer {
            session: self.connection,
            stream: id,
            charged: request.max_bytes,
            end: request.end,
            is_leader_throttled,
            is_follower_throttled,
            is_reassignment: follower.is_adding,
            is_pooled: request.pool.is_some(),
            may_be_empty: !request.min_one_batch,
        };
        self.charge(leader_throttle, transfer, transfer.charged as i64);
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
        // Refund the advance. Only the bytes that are sent are charged below.
        let id = transfer.stream;
        self.charge(leader_throttle, transfer, -(transfer.charged as i64));
        self.pooled_reads -= usize::from(transfer.is_pooled);

        let Some(stream) = self.find(table, id).and_then(|follower| follower.stream.as_mut()) else { return 0 };
        let Some(mut records) = records else {
            self.end_stream(cx, table, id);
            self.send(cx, Update { stream: id, kind: UpdateKind::Retry }, Fetched::empty());
            return 0;
        };

        let log = cx.logs.partition(PartitionId(id.leader_partition));
        let mut bytes = records.len();

        // A pooled read may be empty although the log has batches.
        let may_be_gap = bytes == 0 && !transfer.is_pooled && may_have_gaps(log, stream.next);
        if may_be_gap && stream.next < transfer.end && transfer.end <= log.active().base_offset {
            records = fill_final_gap(log, transfer.end);
            bytes = records.len();
        }

        stream.is_scheduled = false;
        if bytes > limits::OVERSIZED_BYTES {
            if self.credit <= 0 {
                // Another batch has overdrawn the credit during the read.
                self.schedule(stream);
                return 0;
            }

            // Announce the batch in a frame of its own, so that the follower extends its timeout.
            self.response.push(Update { stream: id, kind: UpdateKind::Oversized(bytes as u32) }, Fetched::empty());
            cx.actions.push(Action::Reply { connection: self.connection, pieces: self.response.take() });
        }

        let next = records.file_range().map(|found| found.next_offset).or_else(|| next_offset(records.slices()));
        if let Some(next) = next {
            stream.next = next;
            stream.has_sent = true;
            if next < log.log_end() {
                self.schedule(stream);
            }
        } else if transfer.may_be_empty {
            self.schedule(stream);
        }

        let high_watermark = high_watermark(log);
        let log_start = log.log_start();
        if bytes > 0 || stream.sent != (high_watermark, log_start) {
            stream.sent = (high_watermark, log_start);
            let is_throttled = transfer.is_follower_throttled;
            let kind = UpdateKind::Records { bytes: bytes as u32, high_watermark, log_start, is_throttled };
            self.charge(leader_throttle, transfer, bytes as i64);
            self.send(cx, Update { stream: id, kind }, records);
        }
        bytes as u64
    }

    /// Charges `bytes` to the credit and to the throttles that apply. A negative number is a refund.
    fn charge(&mut self, leader_throttle: &mut Throttle, transfer: Transfer, bytes: i64) {
        self.credit -= bytes;
        if transfer.is_leader_throttled {
            leader_throttle.charge(bytes);
        }
        if transfer.is_follower_throttled {
            self.throttle.charge(bytes);
        }
    }

    /// Adds an update to the response, and sends that if it is full.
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

/// Returns whether the segment at `offset` may have no batch from there on.
#[cold]
fn may_have_gaps(log: &PartitionLog, offset: Offset) -> bool {
    let segment = &log.segments()[log.segment_of(offset)];
    segment.has_gaps || segment.cleaned > 0 || segment.len == 0 || segment.next_offset <= offset
}

/// Returns a batch that takes a follower to `end`, for a log that has no batch there. Release 0.4.0 adopted such logs from
/// Kafka, whose cleaner can remove the last batches.
#[cold]
fn fill_final_gap(log: &PartitionLog, end: Offset) -> Fetched {
    let last = end - 1;
    let epoch = log.epochs().epoch_at(last).map_or(0, |epoch| epoch.0);
    Fetched::Memory([Bytes::copy_from_slice(&empty_batch(last.0, epoch))].into())
}

impl Deferred {
    fn push(&mut self, stream: StreamId, due: Instant) {
        self.streams.push(stream);
        self.due.get_or_insert(due);
    }

    fn take_if_due(&mut self, now: Instant) -> Vec<StreamId> {
        if self.due.is_none_or(|due| due > now) {
            return Vec::new();
        }
        self.due = None;
        core::mem::take(&mut self.streams)
    }
}
