//! Per-shard state that handlers keep between requests.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use corelog_base::config::BrokerConfig;
use corelog_base::internal_topics::SHARE_STATE_TOPIC;
use corelog_base::io::{Action, LogLevel};
use corelog_base::limits;
use corelog_base::metrics::{LoadSource, RequestStats, ShareRequestCounts};
use corelog_base::types::{ConnectionId, Instant, METADATA_SHARD, Micros, RequestId, ShardId, ShardTopology};
use corelog_coordinator::context::Context as CoordinatorContext;
use corelog_coordinator::group::{GroupCoordinator, Reply};
use corelog_coordinator::interface::{Coordinator, Stage};
use corelog_coordinator::schedule::Schedules;
use corelog_coordinator::share::coordinator::ShareCoordinator;
use corelog_coordinator::share::sessions::ShareSessions;
use corelog_coordinator::share::{self, SharePartitions};
use corelog_coordinator::transaction::TransactionCoordinator;
use corelog_partition::lag_round::LagRound;
use corelog_partition::time_lag::TimeLags;
use corelog_partition::{LogEvents, PartitionId};
use corelog_wire::ids::TopicId;

use super::delayed::{GroupJoined, GroupSynced, GroupWritten, Interrupted, ShareReplied, TransactionChanged, Trigger};
use super::described::DescribedBytes;
use super::messages::{MissingTopics, Outbox, ShardMessage, ShardRequest, ShardResponse};
use super::records::init_producer_id::ProducerIds;
use super::topics::creator::TopicCreator;
use crate::clients::ClientInfo;
use crate::context::Context;
use crate::fetch_session::FetchSessions;
use crate::fetch_watches::Subscriptions;
use crate::security::audit::Quoted;
use crate::security::sasl::Entropy;
use crate::telemetry::Telemetry;

/// The broker's identity as reported to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster_id: String,
    pub(crate) node_id: i32,
}

/// The stateful components behind the handlers. Owned by the shard.
#[derive(Debug)]
pub(crate) struct Services {
    pub(crate) identity: Identity,
    pub(crate) sessions: FetchSessions,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) producer_ids: ProducerIds,
    pub(crate) topic_creator: TopicCreator,
    pub(crate) coordinator: GroupCoordinator,
    pub(crate) transactions: TransactionCoordinator,
    pub(crate) share_coordinator: ShareCoordinator,
    pub(crate) shares: SharePartitions,
    pub(crate) described: DescribedBytes,
    pub(crate) share_sessions: ShareSessions,
    pub(crate) schedules: Schedules,
    pub(crate) telemetry: Telemetry,
    pub(crate) lag_round: LagRound,
    pub(crate) time_lags: TimeLags,
    /// `None` if the node takes no samples.
    pub(crate) load: Option<Arc<dyn LoadSource>>,
    pub(crate) entropy: Entropy,
    pub(crate) outbox: Outbox,
    pub(crate) requests: RequestStats,
    pub(crate) share_requests: ShareRequestCounts,
    /// The part of `share_requests` for each existing topic.
    pub(crate) share_topics: BTreeMap<TopicId, ShareRequestCounts>,
    /// Rate limit for the topics of share groups in [`Self::create_topics`].
    next_topic_creation: Instant,
    #[cfg(test)]
    pub(crate) examined_partitions: usize,
}

/// Calls a method of every [`Coordinator`] in order, and returns the results. Unlike trait objects, this inlines the checks
/// with which the idle ones return in each iteration.
macro_rules! each_coordinator {
    ($services:ident.$($call:tt)+) => {
        [
            $services.share_coordinator.$($call)+,
            $services.coordinator.$($call)+,
            $services.transactions.$($call)+,
            $services.shares.$($call)+,
            $services.schedules.$($call)+,
        ]
    };
}

/// All coordinators of the shard as one.
impl Coordinator for Services {
    fn handle_leadership_change(&mut self, cx: &mut CoordinatorContext<'_>, id: PartitionId) {
        each_coordinator!(self.handle_leadership_change(cx, id));
    }

    #[inline]
    fn handle_log_events(&mut self, cx: &mut CoordinatorContext<'_>, events: &LogEvents) {
        each_coordinator!(self.handle_log_events(cx, events));
    }

    #[inline(always)]
    fn poll(&mut self, cx: &mut CoordinatorContext<'_>, stage: Stage) {
        each_coordinator!(self.poll(cx, stage));
    }

    #[inline]
    fn next_deadline(&self) -> Option<Instant> {
        Instant::earliest(each_coordinator!(self.next_deadline()))
    }
}

impl Services {
    /// `seed` determines the generated session, topic, member and client instance ids.
    pub(crate) fn new(config: &BrokerConfig, shards: u32, seed: u64, entropy: Entropy, identity: Identity) -> Self {
        let session_bytes_max = config.memory.shard_part(limits::SESSIONS_MEMORY_DIVISOR, shards);
        Self {
            identity,
            lag_round: LagRound::default(),
            time_lags: TimeLags::default(),
            sessions: FetchSessions::new(config.fetch.sessions_max, session_bytes_max, seed),
            subscriptions: Subscriptions::default(),
            described: DescribedBytes::default(),
            producer_ids: ProducerIds::default(),
            topic_creator: TopicCreator::new(seed),
            coordinator: GroupCoordinator::new(seed),
            transactions: TransactionCoordinator::new(),
            share_coordinator: ShareCoordinator::new(),
            shares: SharePartitions::default(),
            share_sessions: ShareSessions::default(),
            schedules: Schedules::default(),
            telemetry: Telemetry::new(seed),
            load: None,
            entropy,
            outbox: Outbox::default(),
            requests: RequestStats::default(),
            share_requests: ShareRequestCounts::default(),
            share_topics: BTreeMap::new(),
            next_topic_creation: Instant::ZERO,
            #[cfg(test)]
            examined_partitions: 0,
        }
    }

    /// In tests, counts that a Fetch or ShareFetch has looked up a partition.
    #[inline]
    pub(crate) fn count_examined_partition(&mut self) {
        #[cfg(test)]
        {
            self.examined_partitions += 1;
        }
    }

    /// Passes producer ids from the metadata shard to the transaction coordinators that need them.
    #[inline]
    pub(crate) fn poll_producer_ids(&mut self, cx: &mut Context<'_>) {
        if self.transactions.poll_id_request() {
            if cx.topology.is_metadata_shard() {
                self.producer_ids.requesters.push(METADATA_SHARD);
            } else {
                self.outbox.send(METADATA_SHARD, ShardMessage::RequestProducerIds, cx.actions);
            }
        }

        while let Some((shard, ids)) = self.producer_ids.poll_grant(cx) {
            match shard {
                METADATA_SHARD => self.transactions.handle_producer_ids(&mut cx.for_coordinator(), ids),
                _ => self.outbox.send(shard, ShardMessage::ProducerIds(ids), cx.actions),
            }
        }
    }

    /// Ends the share sessions of a closed connection and releases their records.
    pub(crate) fn close_share_sessions(&mut self, cx: &mut Context<'_>, connection: ConnectionId) {
        for holder in self.share_sessions.remove(|holder| holder.connection == connection) {
            for owner in ShardTopology::all(cx.topology.shard_count) {
                let request = share::Request::Disconnect(Arc::clone(&holder));
                self.send_share_request(cx, owner.shard_id, holder.address(), request);
            }
        }
        self.end_share_waits(cx);
    }

    /// Ends the waits of the share sessions that were removed or have lost partitions.
    pub(crate) fn end_share_waits(&mut self, cx: &mut Context<'_>) {
        while let Some(holder) = self.share_sessions.poll_unwatched() {
            for owner in ShardTopology::all(cx.topology.shard_count) {
                let request = share::Request::Unwatch(Arc::clone(&holder));
                self.send_share_request(cx, owner.shard_id, holder.address(), request);
            }
        }
    }

    /// Returns the request that a reply from share partitions is for. A wake-up for a session without a fetch is declined.
    pub(crate) fn route_share_reply(
        &mut self,
        cx: &mut Context<'_>,
        from: ShardId,
        id: RequestId,
        reply: &share::Reply,
    ) -> Option<RequestId> {
        let share::Reply::Wake(holder, partition) = reply else { return Some(id) };
        let fetch = self.share_sessions.handle_wake(holder, *partition);
        if fetch.is_none() {
            self.send_share_request(cx, from, id, share::Request::Decline(Arc::clone(holder), *partition));
        }
        fetch
    }

    /// Passes a request to the share partitions of `owner`, which may be this shard.
    pub(crate) fn send_share_request(
        &mut self,
        cx: &mut Context<'_>,
        owner: ShardId,
        id: RequestId,
        request: share::Request,
    ) {
        if owner == cx.topology.shard_id {
            return self.shares.handle_request(&mut cx.for_coordinator(), id, request);
        }
        let metadata_offset = cx.metadata.image().offset().0;
        let request = ShardRequest::Share(id, request);
        self.outbox.send(owner, ShardMessage::Request { metadata_offset, request }, cx.actions);
    }

    /// Has the topics created that the coordinators ask for.
    #[inline]
    pub(crate) fn poll_missing_topics(&mut self, cx: &mut Context<'_>) {
        if self.coordinator.poll_state_topic_request() {
            self.create_topics(cx, MissingTopics::ShareState);
        }
        while let Some(name) = self.shares.poll_missing_topic() {
            self.create_topics(cx, MissingTopics::DeadLetters(name));
        }
    }

    /// Proposes those of `topics` that do not exist, or passes them to the metadata shard. The caller repeats this until
    /// they exist.
    #[cold]
    pub(crate) fn create_topics(&mut self, cx: &mut Context<'_>, topics: MissingTopics) {
        let is_due = match &topics {
            MissingTopics::ShareState => self.admit_creation(cx, SHARE_STATE_TOPIC),
            MissingTopics::DeadLetters(name) => self.admit_creation(cx, name),
            MissingTopics::Streams(_) => true,
        };
        if !is_due || cx.partitions.is_stopping() {
            return;
        }
        if !cx.topology.is_metadata_shard() {
            self.outbox.send(METADATA_SHARD, ShardMessage::CreateTopics(topics), cx.actions);
            return;
        }

        match topics {
            MissingTopics::ShareState => {
                // After a failure, the next heartbeat asks again.
                let _ = self.topic_creator.create_internal_topic(cx, SHARE_STATE_TOPIC);
            }
            MissingTopics::DeadLetters(name) => {
                if let Err(rejection) = self.topic_creator.create_dead_letter_topic(cx, &name) {
                    let message = format!("cannot create the dead-letter topic {name}: {rejection}");
                    cx.actions.push(Action::Log { level: LogLevel::Warn, message });
                } else {
                    // There is no principal: a dead letter may be due to a timeout.
                    cx.log(
                        LogLevel::Audit,
                        format!("event=change action=create_dead_letter_topic topic={}", Quoted(&name)),
                    );
                }
            }
            MissingTopics::Streams(topics) => topics.create(&mut self.topic_creator, cx),
        }
    }

    /// Returns whether `name` is missing and the rate limit allows an attempt. Every member or share partition asks for it.
    fn admit_creation(&mut self, cx: &Context<'_>, name: &str) -> bool {
        if cx.metadata.image().topic_by_name(name).is_some() || cx.now.monotonic < self.next_topic_creation {
            return false;
        }
        self.next_topic_creation = cx.now.monotonic + Micros::from_secs(1);
        true
    }

    /// Returns the next event of a coordinator or a session for a delayed operation.
    #[inline]
    pub(crate) fn poll_trigger(&mut self, cx: &mut Context<'_>) -> Option<(RequestId, Trigger)> {
        while let Some((id, reply)) = self.shares.poll_reply() {
            if cx.topology.owns_connection(id.connection) {
                let from = cx.topology.shard_id;
                let Some(id) = self.route_share_reply(cx, from, id, &reply) else { continue };
                return Some((id, Trigger::ShareReplied(ShareReplied(from, reply))));
            }
            let response = ShardMessage::Response(id, ShardResponse::Share(reply));
            self.outbox.send(id.connection.shard(), response, cx.actions);
        }

        if let Some(id) = self.sessions.poll_superseded() {
            return Some((id, Trigger::Interrupted(Interrupted)));
        }
        if let Some((id, outcome)) = self.transactions.poll_reply() {
            return Some((id, Trigger::TransactionChanged(TransactionChanged(outcome))));
        }

        let reply = self.coordinator.poll_reply()?;
        let id = reply.request();
        let trigger = match reply {
            Reply::Join(_, result) => Trigger::GroupJoined(GroupJoined(result)),
            Reply::Sync(_, result) => Trigger::GroupSynced(GroupSynced(result)),
            Reply::Written(waiter, result) => Trigger::GroupWritten(GroupWritten(waiter.entry, result)),
        };
        Some((id, trigger))
    }
}

/// The shard state that the server and delayed operations borrow while processing an event.
pub(crate) struct Env<'a> {
    pub(crate) services: &'a mut Services,
    pub(crate) cx: Context<'a>,
}

impl Env<'_> {
    /// Forgets a connection that closes or moves, and returns its client.
    pub(crate) fn remove_client(&mut self, id: ConnectionId) -> Option<Box<ClientInfo>> {
        let client = self.cx.clients.remove(id)?;
        if let Some(instance) = client.instance {
            self.services.telemetry.remove(instance);
        }
        Some(client)
    }

    /// Sends a sub-request to `owner`.
    pub(crate) fn send_request(&mut self, owner: ShardId, request: ShardRequest) {
        let metadata_offset = match request {
            ShardRequest::Handle(_) | ShardRequest::Fetch(..) | ShardRequest::Share(..) => {
                self.cx.metadata.image().offset().0
            }
            // These only end an earlier sub-request, so they depend on no metadata.
            ShardRequest::FetchHasRecords(_) | ShardRequest::Cancel(_) => 0,
        };
        self.services.outbox.send(owner, ShardMessage::Request { metadata_offset, request }, self.cx.actions);
    }

    /// Sends a response to the origin shard of request `id`.
    pub(crate) fn send_response(&mut self, id: RequestId, response: ShardResponse) {
        self.services.outbox.send(id.connection.shard(), ShardMessage::Response(id, response), self.cx.actions);
    }
}
