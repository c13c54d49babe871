//! Per-shard state that handlers keep between requests.

use alloc::collections::BTreeMap;
use alloc::string::String;

use corelog_wire::ids::ClientInstanceId;

use super::RequestContext;
use super::delayed::{GroupJoined, GroupSynced, GroupWritten, TransactionChanged, Trigger};
use super::messages::{Body, Outbox, ShardRequest, ShardResponse};
use super::records::init_producer_id::ProducerIds;
use super::topics::metadata::TopicCreator;
use crate::config::BrokerConfig;
use crate::context::Context;
use crate::coordinator::transactions::TransactionCoordinator;
use crate::coordinator::{Coordinator, Reply};
use crate::limits;
use crate::partition::fetch_session::FetchSessions;
use crate::security::sasl::Entropy;
use crate::telemetry::{Source, Telemetry};
use crate::types::{ConnectionId, METADATA_SHARD, RequestId, ShardId};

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
    pub(crate) producer_ids: ProducerIds,
    pub(crate) topic_creator: TopicCreator,
    pub(crate) coordinator: Coordinator,
    pub(crate) transactions: TransactionCoordinator,
    pub(crate) telemetry: Telemetry,
    pub(crate) entropy: Entropy,
    pub(super) clients: BTreeMap<ConnectionId, ClientInfo>,
    pub(crate) outbox: Outbox,
}

impl Services {
    /// `seed` determines the generated session, topic, member and client instance ids.
    pub(crate) fn new(config: &BrokerConfig, seed: u64, entropy: Entropy, identity: Identity) -> Self {
        Self {
            identity,
            sessions: FetchSessions::new(config.fetch_sessions_max, seed),
            producer_ids: ProducerIds::default(),
            topic_creator: TopicCreator::new(seed),
            coordinator: Coordinator::new(seed),
            transactions: TransactionCoordinator::new(),
            telemetry: Telemetry::new(seed),
            entropy,
            clients: BTreeMap::new(),
            outbox: Outbox::default(),
        }
    }

    pub(crate) fn handle_connection_closed(&mut self, id: ConnectionId) {
        if let Some(instance) = self.clients.remove(&id).and_then(|client| client.instance) {
            self.telemetry.remove(instance);
        }
    }

    /// Advances the transaction coordinator, and passes producer ids from the metadata shard to those that need them.
    #[inline]
    pub(crate) fn poll_transactions(&mut self, cx: &mut Context<'_>) {
        if self.transactions.poll_id_request() {
            match cx.topology.is_metadata_shard() {
                true => self.producer_ids.requesters.push(METADATA_SHARD),
                false => self.outbox.send(METADATA_SHARD, Body::RequestProducerIds, cx.actions),
            }
        }
        while let Some((shard, ids)) = self.producer_ids.poll_grant(cx) {
            match shard {
                METADATA_SHARD => self.transactions.handle_producer_ids(cx, ids),
                _ => self.outbox.send(shard, Body::ProducerIds(ids), cx.actions),
            }
        }
        self.transactions.poll(cx);
    }

    /// Returns the next coordinator result for a delayed operation.
    #[inline]
    pub(crate) fn poll_trigger(&mut self) -> Option<(RequestId, Trigger)> {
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

/// Client attributes of a connection, used to match metrics subscriptions (KIP-714).
#[derive(Debug, Default)]
pub(super) struct ClientInfo {
    /// Name and version from ApiVersions (KIP-511).
    software: (String, String),
    pub(super) instance: Option<ClientInstanceId>,
}

impl ClientInfo {
    /// Records the client software, unless its name and version are too long.
    pub(super) fn set_software(&mut self, name: &str, version: &str) {
        if name.len() + version.len() <= limits::SOFTWARE_NAME_BYTES_MAX {
            self.software = (name.into(), version.into());
        }
    }

    pub(super) fn source<'a>(&'a self, request_cx: &RequestContext<'a>) -> Source<'a> {
        let software = (self.software.0.as_str(), self.software.1.as_str());
        Source { client_id: request_cx.client_id.unwrap_or_default(), software, address: request_cx.session().address }
    }
}

/// The shard state that the server and delayed operations borrow while processing an event.
pub(crate) struct Env<'a> {
    pub(crate) services: &'a mut Services,
    pub(crate) cx: Context<'a>,
}

impl Env<'_> {
    /// Sends a sub-request to `owner`.
    pub(crate) fn send_request(&mut self, owner: ShardId, request: ShardRequest) {
        let metadata_offset = match request {
            ShardRequest::Handle(_) | ShardRequest::Fetch(..) => self.cx.metadata.image().offset().0,
            ShardRequest::FetchDue(_) | ShardRequest::Cancel(_) => 0,
        };
        self.services.outbox.send(owner, Body::Request { metadata_offset, request }, self.cx.actions);
    }

    /// Sends a response to the origin shard of request `id`.
    pub(crate) fn send_response(&mut self, id: RequestId, response: ShardResponse) {
        self.services.outbox.send(id.connection.shard(), Body::Response(id, response), self.cx.actions);
    }
}
