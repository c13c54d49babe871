//! Connection pool and metadata refresh.
//!
//! Invariants:
//! - There is at most one connection per address and purpose, opened on demand and subject to reconnect backoff.
//! - Every tagged request completes exactly once, with a response or a connection error.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};

use crate::address::Address;
use crate::connection::{Connection, ConnectionError, ConnectionEvent, Response};
use crate::limits::{CONNECT_TIMEOUT, NEXT_BOOTSTRAP_AFTER, RECONNECT_BACKOFF_MAX, RESPONSE_BYTES_MAX, RETRY_BACKOFF};
use crate::metadata::Metadata;
use crate::security::sasl::Sasl;

/// Identifies a connection. Never reused within a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// A socket operation for the driver to perform.
#[derive(Clone, Debug)]
pub enum Action {
    /// Connect to the address and report success or failure.
    Connect(ConnectionId, Address),
    /// Write these bytes, in order.
    Send(ConnectionId, Vec<Bytes>),
    /// Close the socket without reporting back.
    Close(ConnectionId),
}

/// The purpose of a connection. Responses arrive in request order, so long-blocking requests need their own connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Everything except group coordination.
    Data,
    /// Requests to the group coordinator, where JoinGroup blocks until all members have joined.
    Coordination,
}

/// Identifies the sender of a request, for routing its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tag {
    Metadata,
    ProducerId,
    Produce(u64),
    Offsets(u64),
    Fetch(u64),
    Call(u64),
    Group(u64),
}

/// A completed request.
pub(crate) type CompletedRequest = (Tag, Result<Response, ConnectionError>);

/// Connection and backoff state of an address.
#[derive(Debug, Default)]
struct Endpoint {
    connection: Option<ConnectionId>,
    /// Earliest time of the next connection attempt.
    not_before: Duration,
    backoff: Duration,
    /// The last error, cleared when a connection becomes ready.
    failure: Option<ConnectionError>,
    ever_connected: bool,
}

impl Endpoint {
    /// Returns whether the last connection failed and no new attempt has started.
    fn is_down(&self) -> bool {
        self.failure.is_some() && self.connection.is_none()
    }
}

/// A connection or a connection attempt.
#[derive(Debug)]
struct Link {
    endpoint: (Address, Purpose),
    /// Start of the connection attempt.
    since: Duration,
    /// When to renew the SASL session.
    reauthenticate_at: Option<Duration>,
    state: LinkState,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "links are open nearly all of the time")]
enum LinkState {
    Connecting { deadline: Duration },
    Open(Connection<Tag>),
}

impl Link {
    fn is_ready(&self) -> bool {
        matches!(&self.state, LinkState::Open(connection) if connection.is_ready())
    }
}

/// Connections and metadata.
#[derive(Debug)]
pub(crate) struct Cluster {
    client_id: String,
    sasl: Option<Sasl>,
    request_timeout: Duration,
    may_create_topics: bool,
    pub(crate) response_bytes_max: usize,
    bootstrap: Vec<Address>,
    /// Round-robin index of the next address to try.
    next_bootstrap: usize,
    /// The connection that carried the last Metadata request.
    last_refreshed_by: Option<ConnectionId>,
    endpoints: BTreeMap<(Address, Purpose), Endpoint>,
    links: BTreeMap<ConnectionId, Link>,
    next_id: u64,
    actions: Vec<Action>,
    completed: VecDeque<CompletedRequest>,
    /// Scratch buffer, empty between calls.
    events: Vec<ConnectionEvent<Tag>>,
    pub(crate) metadata: Metadata,
    /// Incremented when metadata arrives or a connection becomes ready or fails, so that blocked components retry.
    pub(crate) changes: u64,
}

impl Cluster {
    pub(crate) fn new(
        client_id: &str,
        sasl: Option<Sasl>,
        bootstrap: Vec<Address>,
        request_timeout: Duration,
        may_create_topics: bool,
    ) -> Self {
        assert!(!bootstrap.is_empty(), "at least one bootstrap address is required");
        Self {
            client_id: client_id.to_owned(),
            sasl,
            request_timeout,
            may_create_topics,
            response_bytes_max: RESPONSE_BYTES_MAX,
            bootstrap,
            next_bootstrap: 0,
            last_refreshed_by: None,
            endpoints: BTreeMap::new(),
            links: BTreeMap::new(),
            next_id: 0,
            actions: Vec::new(),
            completed: VecDeque::new(),
            events: Vec::new(),
            metadata: Metadata::new(),
            changes: 0,
        }
    }

    /// Returns the deadline of a request sent at `now`.
    pub(crate) fn request_deadline(&self, now: Duration) -> Duration {
        now + self.request_timeout
    }

    /// Returns the connection to a broker if it is ready. Otherwise starts connecting, subject to backoff.
    pub(crate) fn broker(&mut self, now: Duration, broker: i32) -> Option<&mut Connection<Tag>> {
        let Some(address) = self.metadata.broker(broker).cloned() else {
            self.metadata.mark_stale();
            return None;
        };
        self.address(now, (address, Purpose::Data))
    }

    /// Like [`Self::broker`], for the dedicated coordinator connection.
    pub(crate) fn coordinator(&mut self, now: Duration, address: &Address) -> Option<&mut Connection<Tag>> {
        self.address(now, (address.clone(), Purpose::Coordination))
    }

    /// Returns the end of the reconnect backoff if the coordinator connection has failed.
    pub(crate) fn coordinator_backoff_until(&self, address: &Address) -> Option<Duration> {
        let endpoint = self.endpoints.get(&(address.clone(), Purpose::Coordination))?;
        if endpoint.is_down() { Some(endpoint.not_before) } else { None }
    }

    /// Describes the last failure of the coordinator connection.
    pub(crate) fn coordinator_failure(&self, address: &Address) -> Option<String> {
        let endpoint = self.endpoints.get(&(address.clone(), Purpose::Coordination))?;
        Some(format!("{address}: {}", self.reason(address, endpoint)?))
    }

    /// Closes the coordinator connection and fails its in-flight requests. Keeps the failure and backoff state.
    pub(crate) fn disconnect_coordinator(&mut self, address: &Address) {
        let endpoint = self.endpoints.get_mut(&(address.clone(), Purpose::Coordination));
        let Some(id) = endpoint.and_then(|endpoint| endpoint.connection.take()) else { return };

        let link = self.links.remove(&id).expect("an endpoint's connection has a link");
        self.actions.push(Action::Close(id));
        if let LinkState::Open(connection) = link.state {
            self.completed.extend(connection.into_pending_tags().map(|tag| (tag, Err(ConnectionError::Closed))));
        }
    }

    /// Closes the coordinator connection and discards its failure and backoff state.
    pub(crate) fn forget_coordinator(&mut self, address: &Address) {
        self.disconnect_coordinator(address);
        self.endpoints.remove(&(address.clone(), Purpose::Coordination));
    }

    /// Returns any ready connection. Otherwise tries bootstrap and known broker addresses in rotation.
    pub(crate) fn any(&mut self, now: Duration) -> Option<&mut Connection<Tag>> {
        let found = self.data_links().find(|link| link.is_ready()).map(|link| link.endpoint.clone());
        if let Some(endpoint) = found {
            return self.address(now, endpoint);
        }

        // A recent attempt gets some time before the next address is tried in parallel.
        if self.data_links().any(|link| now < link.since + NEXT_BOOTSTRAP_AFTER) {
            return None;
        }

        let mut addresses = self.bootstrap.clone();
        addresses.extend(self.metadata.brokers().map(|(_, address)| address.clone()));
        for skipped in 0..addresses.len() {
            let index = (self.next_bootstrap + skipped) % addresses.len();
            let to = (addresses[index].clone(), Purpose::Data);
            let endpoint = self.endpoints.get(&to);
            if endpoint.is_none_or(|endpoint| endpoint.connection.is_none() && endpoint.not_before <= now) {
                self.next_bootstrap = (index + 1) % addresses.len();
                return self.address(now, to);
            }
        }
        None
    }

    /// Returns the least busy connection, in rotation, so that neither a blocked request nor one broker with stale
    /// metadata can hide a leader change.
    fn metadata_connection(&mut self, now: Duration) -> Option<&mut Connection<Tag>> {
        let candidates = self.links.iter().filter_map(|(id, link)| match &link.state {
            LinkState::Open(connection) if link.endpoint.1 == Purpose::Data && connection.is_ready() => {
                Some((*id, connection.in_flight()))
            }
            LinkState::Open(_) | LinkState::Connecting { .. } => None,
        });

        // Among equally busy connections, the first after the last one used is chosen, wrapping around.
        let best = candidates.min_by_key(|&(id, in_flight)| (in_flight, Some(id) <= self.last_refreshed_by));
        let Some((id, _)) = best else { return self.any(now) };
        self.last_refreshed_by = Some(id);
        self.address(now, self.links[&id].endpoint.clone())
    }

    fn data_links(&self) -> impl Iterator<Item = &Link> {
        self.links.values().filter(|link| link.endpoint.1 == Purpose::Data)
    }

    /// Returns the connection to an endpoint if it is ready. Otherwise starts connecting, subject to backoff.
    fn address(&mut self, now: Duration, to: (Address, Purpose)) -> Option<&mut Connection<Tag>> {
        let endpoint = match self.endpoints.get_mut(&to) {
            Some(endpoint) => endpoint,
            None => self.endpoints.entry(to.clone()).or_default(),
        };
        let Some(id) = endpoint.connection else {
            if endpoint.not_before <= now {
                let id = ConnectionId(self.next_id);
                self.next_id += 1;
                endpoint.connection = Some(id);
                let state = LinkState::Connecting { deadline: now + CONNECT_TIMEOUT };
                self.actions.push(Action::Connect(id, to.0.clone()));
                self.links.insert(id, Link { endpoint: to, since: now, reauthenticate_at: None, state });
            }
            return None;
        };

        match &mut self.links.get_mut(&id).expect("an endpoint's connection has a link").state {
            LinkState::Open(connection) if connection.is_ready() => Some(connection),
            _ => None,
        }
    }

    pub(crate) fn handle_connected(&mut self, now: Duration, id: ConnectionId) {
        let deadline = self.request_deadline(now);
        if let Some(link) = self.links.get_mut(&id) {
            let mut connection = Connection::open(&self.client_id, self.sasl.clone(), deadline);
            connection.response_bytes_max = self.response_bytes_max;
            link.state = LinkState::Open(connection);
        }
    }

    pub(crate) fn read_buffer(&mut self, id: ConnectionId) -> Option<&mut [u8]> {
        match &mut self.links.get_mut(&id)?.state {
            LinkState::Open(connection) => Some(connection.read_buffer()),
            LinkState::Connecting { .. } => None,
        }
    }

    pub(crate) fn handle_read(&mut self, now: Duration, id: ConnectionId, count: usize) {
        let deadline = self.request_deadline(now);
        let Some(Link { endpoint: to, state: LinkState::Open(connection), reauthenticate_at, .. }) =
            self.links.get_mut(&id)
        else {
            return;
        };

        let result = connection.handle_read(count, &mut self.events);
        connection.extend_deadlines(deadline);

        // Responses that preceded an error are still delivered.
        for event in self.events.drain(..) {
            match event {
                ConnectionEvent::Ready => {
                    self.changes += 1;
                    *reauthenticate_at = connection.reauthenticate_after().map(|after| now + after);
                    let endpoint = self.endpoints.get_mut(to).expect("a link has an endpoint");
                    endpoint.backoff = Duration::ZERO;
                    endpoint.failure = None;
                    endpoint.ever_connected = true;
                }
                ConnectionEvent::Response(tag, response) => self.completed.push_back((tag, Ok(response))),
            }
        }
        if let Err(error) = result {
            self.close(now, id, error);
        }
    }

    /// Records `count` written bytes and returns the tags of the one-way requests that are now fully written.
    pub(crate) fn handle_written(&mut self, id: ConnectionId, count: usize) -> Vec<Tag> {
        match self.links.get_mut(&id).map(|link| &mut link.state) {
            Some(LinkState::Open(connection)) => connection.written(count).collect(),
            _ => Vec::new(),
        }
    }

    /// Fails the connection's in-flight requests and starts the reconnect backoff.
    pub(crate) fn handle_closed(&mut self, now: Duration, id: ConnectionId, error: ConnectionError) {
        let Some(link) = self.links.remove(&id) else { return };
        self.changes += 1;
        let error = match error {
            // Disconnecting right after ApiVersions suggests a SASL listener.
            ConnectionError::Broken(reason) if link.is_ready() && !self.metadata.is_known() && self.sasl.is_none() => {
                ConnectionError::ClosedAfterHandshake(reason)
            }
            error => error,
        };

        let endpoint = self.endpoints.get_mut(&link.endpoint).expect("a link has an endpoint");
        endpoint.connection = None;
        endpoint.backoff = (endpoint.backoff * 2).clamp(RETRY_BACKOFF, RECONNECT_BACKOFF_MAX);
        endpoint.not_before = now + endpoint.backoff;
        endpoint.failure = Some(error.clone());

        // The broker may have lost its partitions or moved to another address.
        self.metadata.mark_stale();
        if let LinkState::Open(connection) = link.state {
            self.completed.extend(connection.into_pending_tags().map(|tag| (tag, Err(error.clone()))));
        }
    }

    fn close(&mut self, now: Duration, id: ConnectionId, error: ConnectionError) {
        self.actions.push(Action::Close(id));
        self.handle_closed(now, id, error);
    }

    /// Closes timed-out connections, renews SASL sessions and refreshes metadata if due.
    pub(crate) fn tick(&mut self, now: Duration) {
        let overdue = |link: &Link| match &link.state {
            LinkState::Connecting { deadline } if *deadline <= now => {
                Some(ConnectionError::Broken("connection attempt timed out".to_owned()))
            }
            LinkState::Connecting { .. } => None,
            LinkState::Open(connection) => connection.overdue(now).map(ConnectionError::TimedOut),
        };
        let mut failed: Vec<_> = self.links.iter().filter_map(|(id, link)| Some((*id, overdue(link)?))).collect();

        for (id, link) in &mut self.links {
            if let LinkState::Open(connection) = &mut link.state
                && link.reauthenticate_at.take_if(|at| *at <= now).is_some()
                && let Err(error) = connection.authenticate(now + self.request_timeout)
            {
                failed.push((*id, error));
            }
        }

        for (id, error) in failed {
            self.close(now, id, error);
        }
        self.refresh(now);
    }

    /// Requests metadata if a refresh is due.
    pub(crate) fn refresh(&mut self, now: Duration) {
        if self.metadata.due_at().is_some_and(|at| at <= now) {
            self.request_metadata(now);
        }
    }

    fn request_metadata(&mut self, now: Duration) {
        let deadline = self.request_deadline(now);
        let may_create = self.may_create_topics;
        let names = self.metadata.tracked_topics();
        let topics: Vec<_> =
            names.iter().map(|name| MetadataRequestTopic { name: Some(name), ..Default::default() }).collect();
        let request = MetadataRequest {
            topics: Some((&topics).into()),
            allow_auto_topic_creation: may_create,
            ..Default::default()
        };

        let Some(connection) = self.metadata_connection(now) else { return };
        let sent = connection.send(&request, i16::MAX, Some(deadline), Tag::Metadata);
        self.metadata.mark_requested(now);
        if sent.is_err() {
            // This broker has no compatible Metadata version; retry later.
            self.metadata.mark_failed();
        }
    }

    pub(crate) fn handle_metadata_response(&mut self, now: Duration, result: &Result<Response, ConnectionError>) {
        self.changes += 1;
        let response = result.as_ref().ok().and_then(|raw| raw.decode::<MetadataResponse<'_>>().ok());
        match response {
            Some(response) => self.metadata.apply(now, &response),
            None => self.metadata.mark_failed(),
        }
    }

    /// Returns the next completed request, in completion order.
    pub(crate) fn next_completed(&mut self) -> Option<CompletedRequest> {
        self.completed.pop_front()
    }

    /// Appends the pending socket operations to `actions`.
    pub(crate) fn take_actions(&mut self, actions: &mut Vec<Action>) {
        actions.append(&mut self.actions);
        for (id, link) in &mut self.links {
            if let LinkState::Open(connection) = &mut link.state
                && connection.has_output()
            {
                actions.push(Action::Send(*id, connection.take_output()));
            }
        }
    }

    /// Returns the next timeout, backoff expiry or metadata refresh.
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        let links = self.links.values().filter_map(|link| match &link.state {
            LinkState::Connecting { deadline } => Some(*deadline),
            LinkState::Open(connection) => connection.deadline().into_iter().chain(link.reauthenticate_at).min(),
        });
        let disconnected = self.endpoints.values().filter(|endpoint| endpoint.connection.is_none());
        let reconnect = disconnected.map(|endpoint| endpoint.not_before).filter(|at| *at > now).min();

        // A refresh needs a ready connection, and becoming ready triggers a poll anyway.
        let refresh = if self.is_ready() { self.metadata.due_at() } else { None };
        [links.min(), reconnect, refresh, self.next_bootstrap_at(now)].into_iter().flatten().min()
    }

    /// Returns the time at which another address is tried because the current attempts are still pending.
    fn next_bootstrap_at(&self, now: Duration) -> Option<Duration> {
        let is_untried = |address: &Address| {
            let endpoint = self.endpoints.get(&(address.clone(), Purpose::Data));
            endpoint.is_none_or(|endpoint| endpoint.connection.is_none())
        };
        let mut addresses = self.bootstrap.iter().chain(self.metadata.brokers().map(|(_, address)| address));
        let at = self.data_links().map(|link| link.since + NEXT_BOOTSTRAP_AFTER).max()?;
        if at > now && !self.is_ready() && addresses.any(is_untried) { Some(at) } else { None }
    }

    /// Returns whether any data connection is ready.
    pub(crate) fn is_ready(&self) -> bool {
        self.data_links().any(Link::is_ready)
    }

    /// Returns the addresses whose last connection failed, with the errors.
    pub(crate) fn failures(&self) -> impl Iterator<Item = (&Address, &ConnectionError)> {
        self.endpoints.iter().filter_map(|((address, _), endpoint)| Some((address, endpoint.failure.as_ref()?)))
    }

    /// Describes the last failure of a broker's connection.
    pub(crate) fn broker_failure(&self, broker: i32) -> Option<String> {
        let address = self.metadata.broker(broker)?;
        let endpoint = self.endpoints.get(&(address.clone(), Purpose::Data))?;
        Some(format!("{address}: {}", self.reason(address, endpoint)?))
    }

    /// Describes the first failed address.
    pub(crate) fn first_failure(&self) -> Option<String> {
        let mut endpoints = self.endpoints.iter();
        endpoints.find_map(|((address, _), endpoint)| Some(format!("{address}: {}", self.reason(address, endpoint)?)))
    }

    /// Describes an address's failure, with a hint if it is an advertised address that has never worked.
    fn reason(&self, address: &Address, endpoint: &Endpoint) -> Option<String> {
        let failure = endpoint.failure.as_ref()?;
        let is_only_advertised = !endpoint.ever_connected && !self.bootstrap.contains(address);
        if !is_only_advertised {
            return Some(failure.to_string());
        }
        let hint = "address advertised by the cluster: check advertised.listeners or `corelog start --advertise`";
        Some(format!("{failure} ({hint})"))
    }

    /// Returns the reason that a partition is unavailable: a topic error, no leader, or an unreachable leader.
    pub(crate) fn stall_reason(&self, topic: &str, partition: i32) -> Option<String> {
        // Before the topic's first metadata, there is no leader either, but that is not a stall.
        let code = self.metadata.topic(topic)?.error?;
        let topic_error = if code.is_none() { None } else { Some(code.to_string()) };
        let Some((leader, _)) = self.metadata.leader(topic, partition) else {
            return Some(topic_error.unwrap_or_else(|| "no leader".to_owned()));
        };

        let address = self.metadata.broker(leader)?;
        let endpoint = self.endpoints.get(&(address.clone(), Purpose::Data));
        match endpoint.and_then(|endpoint| self.reason(address, endpoint)) {
            Some(failure) => Some(format!("broker {leader} at {address}: {failure}")),
            None => topic_error,
        }
    }

    /// Like [`Self::stall_reason`], but `None` exactly when the leader's connection is ready.
    pub(crate) fn write_stall_reason(&self, topic: &str, partition: i32) -> Option<String> {
        let leader = self.metadata.leader(topic, partition).and_then(|(leader, _)| self.metadata.broker(leader));
        let is_ready = |address: &Address| {
            let endpoint = self.endpoints.get(&(address.clone(), Purpose::Data));
            endpoint.and_then(|endpoint| self.links.get(&endpoint.connection?)).is_some_and(Link::is_ready)
        };
        if leader.is_some_and(is_ready) {
            return None;
        }
        Some(self.stall_reason(topic, partition).unwrap_or_else(|| "not yet connected to the leader".to_owned()))
    }

    /// Returns whether all bootstrap addresses have failed and no connection is ready.
    pub(crate) fn is_unreachable(&self) -> bool {
        let failed = |address: &Address| {
            let endpoint = self.endpoints.get(&(address.clone(), Purpose::Data));
            endpoint.is_some_and(Endpoint::is_down)
        };
        !self.is_ready() && self.bootstrap.iter().all(failed)
    }
}
