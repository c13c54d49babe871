//! The identity and the activity of each connection's client, for lists of connections and for metrics subscriptions.
//!
//! Invariants:
//! - The memory of a connection is bounded, whatever its client sends.
//! - Recording does no work per partition. It allocates only for a long client id or a new topic.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::SocketAddr;

use corelog_base::config::BrokerConfig;
use corelog_base::limits;
use corelog_base::types::{ConnectionId, Instant, ListenerId, Micros, Principal, Session};
use corelog_metadata::MetadataImage;
use corelog_wire::api::describe_cluster::{ClientConnection, ConnectionActivity, ConnectionQuery};
use corelog_wire::connections::{ConnectionList, ListedConnection, Order};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::ClientInstanceId;
use slab::Slab;
use smallvec::SmallVec;

use crate::fetch_session::TopicKey;
use crate::telemetry::Source;

/// Rates cover the current interval and the previous one.
const INTERVAL: Micros = Micros::from_secs(10);
/// A rate is averaged over at least this time, so that the first requests of a connection do not look like a flood.
const RATE_SPAN_MIN: Micros = Micros::from_secs(1);
const NAME_BYTES_MAX: usize = 256;
/// Limit on the memory of a connection's topics. It is enough for 128 ids.
const TOPICS_BYTES_MAX: usize = 3 << 10;
const LISTED_TOPICS_MAX: usize = 8;

/// Returns as much of a principal or client id as is reported.
#[inline]
pub(crate) fn shortened(name: &str) -> &str {
    if name.len() <= NAME_BYTES_MAX { name } else { &name[..name.floor_char_boundary(NAME_BYTES_MAX)] }
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    requests: u64,
    bytes_in: u64,
    bytes_out: u64,
}

/// The recent traffic of a connection.
#[derive(Clone, Copy, Debug)]
struct Traffic {
    interval_end: Instant,
    current: Counts,
    previous: Counts,
}

impl Traffic {
    /// Returns the counts of the interval that contains `now`.
    #[inline]
    fn at(&mut self, now: Instant) -> &mut Counts {
        if now >= self.interval_end {
            self.advance(now);
        }
        &mut self.current
    }

    #[cold]
    fn advance(&mut self, now: Instant) {
        let skipped = now.saturating_duration_since(self.interval_end).0 / INTERVAL.0;
        self.previous = if skipped == 0 { self.current } else { Counts::default() };
        self.current = Counts::default();
        self.interval_end = Instant(self.interval_end.0 + (skipped + 1) * INTERVAL.0);
    }
}

/// The topics that a connection has produced to or fetched from.
#[derive(Debug, Default)]
struct Topics {
    keys: SmallVec<TopicKey, 2>,
    /// The index of the latest match. Clients repeat their topics in the same order, so the search starts here.
    latest: usize,
    /// The memory of the keys, including the first that did not fit.
    bytes: usize,
}

impl Topics {
    fn has_overflowed(&self) -> bool {
        self.bytes > TOPICS_BYTES_MAX
    }

    #[inline]
    fn record(&mut self, key: &TopicKey) {
        if self.keys.get(self.latest) != Some(key) && !self.has_overflowed() {
            self.find_or_add(key);
        }
    }

    fn find_or_add(&mut self, key: &TopicKey) {
        let mut others = (self.latest + 1..self.keys.len()).chain(0..self.latest);
        if let Some(index) = others.find(|index| self.keys[*index] == *key) {
            self.latest = index;
            return;
        }

        self.bytes += size_of::<TopicKey>() + key.memory();
        if !self.has_overflowed() {
            self.keys.push(key.clone());
        }
    }

    /// Iterates over the topics that exist. One that was used both by name and by id appears twice.
    fn names<'a>(&self, image: &'a MetadataImage) -> impl Iterator<Item = &'a str> {
        let topics = self.keys.iter().filter_map(|key| match key {
            TopicKey::Id(id) => image.topic_by_id(*id),
            TopicKey::Name(name) => image.topic_by_name(name),
        });
        topics.map(|topic| topic.name())
    }
}

/// The client of one connection. It moves between shards with the connection.
#[derive(Debug)]
pub(crate) struct ClientInfo {
    principal: String,
    address: String,
    listener: ListenerId,
    /// UTF-8.
    client_id: SmallVec<u8, 64>,
    /// Name and version from ApiVersions (KIP-511).
    software: (String, String),
    /// The id of its metrics subscription (KIP-714).
    pub(crate) instance: Option<ClientInstanceId>,
    opened_at: Instant,
    traffic: Traffic,
    topics: Topics,
    errors: i64,
    last_error: ErrorCode,
    throttled_us: u64,
    /// The end of the latest throttle time.
    throttled_until: Instant,
}

impl ClientInfo {
    pub(crate) fn new(now: Instant, session: &Session) -> Box<Self> {
        let mut client = Box::new(Self {
            principal: String::new(),
            address: session.address.to_string(),
            listener: session.listener,
            client_id: SmallVec::new(),
            software: Default::default(),
            instance: None,
            opened_at: now,
            traffic: Traffic { interval_end: now + INTERVAL, current: Counts::default(), previous: Counts::default() },
            topics: Topics::default(),
            errors: 0,
            last_error: ErrorCode::NONE,
            throttled_us: 0,
            throttled_until: Instant::ZERO,
        });
        client.set_principal(&session.principal);
        client
    }

    pub(crate) fn set_principal(&mut self, principal: &Principal) {
        self.principal = shortened(&principal.to_string()).into();
    }

    #[inline]
    pub(crate) fn set_client_id(&mut self, client_id: Option<&str>) {
        let client_id = shortened(client_id.unwrap_or_default()).as_bytes();
        if *self.client_id != *client_id {
            self.client_id = SmallVec::from(client_id);
        }
    }

    /// Records the client software, unless its name and version are too long.
    pub(crate) fn set_software(&mut self, name: &str, version: &str) {
        if name.len() + version.len() <= limits::SOFTWARE_NAME_BYTES_MAX {
            self.software = (name.into(), version.into());
        }
    }

    /// Returns the attributes that metrics subscriptions match, given those of the request.
    pub(crate) fn source<'a>(&'a self, client_id: Option<&'a str>, address: SocketAddr) -> Source<'a> {
        let software = (self.software.0.as_str(), self.software.1.as_str());
        Source { client_id: client_id.unwrap_or_default(), software, address }
    }

    #[inline]
    pub(crate) fn record_request(&mut self, now: Instant, bytes: usize) {
        let counts = self.traffic.at(now);
        counts.requests += 1;
        counts.bytes_in += bytes as u64;
    }

    #[inline]
    pub(crate) fn record_response(&mut self, now: Instant, bytes: usize, error: Option<ErrorCode>) {
        self.traffic.at(now).bytes_out += bytes as u64;
        if let Some(error) = error {
            self.errors += 1;
            self.last_error = error;
        }
    }

    /// Records that a quota delays the connection. The delays of pipelined requests overlap.
    pub(crate) fn record_throttle(&mut self, now: Instant, throttle_ms: u32) {
        let until = now.saturating_add(Micros::from_millis(throttle_ms.into())).max(self.throttled_until);
        self.throttled_us += until.saturating_duration_since(now.max(self.throttled_until)).0;
        self.throttled_until = until;
    }

    fn activity(&self, now: Instant) -> ConnectionActivity {
        let mut traffic = self.traffic;
        let current = *traffic.at(now);
        let age_us = now.saturating_duration_since(self.opened_at).0;
        let span_us = (2 * INTERVAL.0).saturating_sub(traffic.interval_end.saturating_duration_since(now).0);
        let seconds = span_us.min(age_us).max(RATE_SPAN_MIN.0) as f64 / 1e6;
        let rate = |count: fn(Counts) -> u64| (count(traffic.previous) + count(current)) as f64 / seconds;
        let remaining_us = self.throttled_until.saturating_duration_since(now).0;

        ConnectionActivity {
            age_ms: (age_us / 1_000) as i64,
            request_rate: rate(|it| it.requests),
            in_rate: rate(|it| it.bytes_in) as i64,
            out_rate: rate(|it| it.bytes_out) as i64,
            errors: self.errors,
            last_error: self.last_error.0,
            throttled_ms: (self.throttled_us.saturating_sub(remaining_us) / 1_000) as i64,
            is_throttled: self.throttled_us > 0 && now < self.throttled_until.saturating_add(INTERVAL),
        }
    }

    /// Describes the connection, except for its topics.
    fn describe<'a>(&'a self, now: Instant, config: &'a BrokerConfig) -> ClientConnection<'a> {
        ClientConnection {
            principal: &self.principal,
            address: &self.address,
            listener: &config.listeners.get(self.listener).name,
            client_id: str::from_utf8(&self.client_id).expect("copied from a string"),
            software_name: &self.software.0,
            software_version: &self.software.1,
            activity: self.activity(now),
            ..Default::default()
        }
    }
}

/// Finds a [`ClientInfo`] without a search. Valid while its connection is open.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientKey(u32);

/// The clients of a shard's connections.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    all: Slab<Box<ClientInfo>>,
    keys: BTreeMap<ConnectionId, ClientKey>,
}

impl Clients {
    pub(crate) fn insert(&mut self, id: ConnectionId, client: Box<ClientInfo>) -> ClientKey {
        let key = ClientKey(self.all.insert(client).try_into().expect("each connection has a file descriptor"));
        assert!(self.keys.insert(id, key).is_none(), "duplicate connection id");
        key
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Box<ClientInfo>> {
        Some(self.all.remove(self.keys.remove(&id)?.0 as usize))
    }

    #[inline]
    pub(crate) fn get(&mut self, key: ClientKey) -> &mut ClientInfo {
        &mut self.all[key.0 as usize]
    }

    /// Returns the client of an open connection of this shard.
    pub(crate) fn of(&mut self, id: ConnectionId) -> &mut ClientInfo {
        self.get(self.keys[&id])
    }

    /// Records that a request produces to or fetches from `topic`. A sub-request has no key.
    #[inline]
    pub(crate) fn record_topic(&mut self, key: Option<ClientKey>, topic: &TopicKey) {
        if let Some(key) = key {
            self.get(key).topics.record(topic);
        }
    }

    /// Returns the first `limit` connections that match the filters of `query`. Only those are copied.
    pub(crate) fn list(
        &self,
        now: Instant,
        config: &BrokerConfig,
        image: &MetadataImage,
        query: &ConnectionQuery<'_>,
        order: Order,
        limit: usize,
    ) -> ConnectionList {
        let mut filter = Filter { wanted: query.filter.to_ascii_lowercase(), buffer: String::new() };
        let mut rows = Vec::new();
        for (_, client) in &self.all {
            let row = client.describe(now, config);
            let texts =
                [row.principal, row.address, row.listener, row.client_id, row.software_name, row.software_version];
            let mut texts = texts.into_iter().chain(client.topics.names(image));
            if (row.activity.is_throttled || !query.only_throttled) && texts.any(|text| filter.matches(text)) {
                rows.push((row, &client.topics));
            }
        }

        let count = rows.len();
        if count > limit {
            rows.select_nth_unstable_by(limit, |a, b| order.compare(&a.0, &b.0));
            rows.truncate(limit);
        }
        rows.sort_unstable_by(|a, b| order.compare(&a.0, &b.0));

        let mut connections = Vec::with_capacity(rows.len());
        for (row, topics) in rows {
            // The topics that match the filter come first, because they may be the reason for the row.
            let mut names: Vec<_> = topics.names(image).collect();
            names.sort_by_cached_key(|name| (!filter.matches(name), *name));
            names.dedup();

            let has_more_topics = topics.has_overflowed() || names.len() > LISTED_TOPICS_MAX;
            names.truncate(LISTED_TOPICS_MAX);
            let row = ClientConnection { topics: (&names).into(), has_more_topics, ..row };
            connections.push(ListedConnection::new(config.node_id, &row));
        }
        ConnectionList { count, connections }
    }
}

/// A search for a substring that ignores ASCII case.
struct Filter {
    /// In lower case.
    wanted: String,
    buffer: String,
}

impl Filter {
    fn matches(&mut self, text: &str) -> bool {
        self.buffer.clear();
        self.buffer.push_str(text);
        self.buffer.make_ascii_lowercase();
        text.len() >= self.wanted.len() && self.buffer.contains(&self.wanted)
    }
}
