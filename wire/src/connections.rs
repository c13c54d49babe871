//! Lists of client connections, which are Corelog's extension of DescribeCluster.
//!
//! Shards, brokers and tools all use the same [`Order`]. Each passes on only its first connections, and the result is still
//! the beginning of the whole cluster's list.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::api::describe_cluster::{ClientConnection, ConnectionActivity};

/// Limit on the connections in a response.
pub const LISTED_MAX: usize = 2_000;

/// The field by which connections are sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortKey {
    /// The client id.
    Client,
    /// The principal.
    Principal,
    /// The address, as text.
    Address,
    /// The name and the version of the software.
    Software,
    /// The request rate.
    Requests,
    /// The byte rate of requests.
    In,
    /// The byte rate of responses.
    Out,
    /// The sum of both byte rates.
    Traffic,
    /// The number of errors.
    Errors,
    /// Whether the connection is throttled, and then the total delay.
    Throttled,
    /// The time since the connection was opened.
    Age,
}

impl SortKey {
    /// All keys.
    pub const ALL: [Self; 11] = [
        Self::Client,
        Self::Principal,
        Self::Address,
        Self::Software,
        Self::Requests,
        Self::In,
        Self::Out,
        Self::Traffic,
        Self::Errors,
        Self::Throttled,
        Self::Age,
    ];

    /// Returns the name in requests, commands and URLs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Principal => "principal",
            Self::Address => "address",
            Self::Software => "software",
            Self::Requests => "requests",
            Self::In => "in",
            Self::Out => "out",
            Self::Traffic => "traffic",
            Self::Errors => "errors",
            Self::Throttled => "throttled",
            Self::Age => "age",
        }
    }

    /// The inverse of [`Self::name`].
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.name() == name)
    }

    /// Returns whether the field is a number, of which the greatest are usually wanted.
    pub fn is_number(self) -> bool {
        !matches!(self, Self::Client | Self::Principal | Self::Address | Self::Software)
    }
}

/// An order of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    /// The field to compare.
    pub key: SortKey,
    /// Whether the greatest value comes first.
    pub is_descending: bool,
}

impl Order {
    /// Compares two connections. Their addresses break ties.
    pub fn compare(self, a: &ClientConnection<'_>, b: &ClientConnection<'_>) -> Ordering {
        let by = |number: fn(&ConnectionActivity) -> i64| number(&a.activity).cmp(&number(&b.activity));
        let ascending = match self.key {
            SortKey::Client => a.client_id.cmp(b.client_id),
            SortKey::Principal => a.principal.cmp(b.principal),
            SortKey::Address => a.address.cmp(b.address),
            SortKey::Software => (a.software_name, a.software_version).cmp(&(b.software_name, b.software_version)),
            SortKey::Requests => a.activity.request_rate.total_cmp(&b.activity.request_rate),
            SortKey::In => by(|it| it.in_rate),
            SortKey::Out => by(|it| it.out_rate),
            SortKey::Traffic => by(|it| it.in_rate.saturating_add(it.out_rate)),
            SortKey::Errors => by(|it| it.errors),
            SortKey::Throttled => by(|it| it.is_throttled.into()).then(by(|it| it.throttled_ms)),
            SortKey::Age => by(|it| it.age_ms),
        };
        let ordering = if self.is_descending { ascending.reverse() } else { ascending };
        ordering.then_with(|| a.address.cmp(b.address))
    }
}

/// A [`ClientConnection`] that owns its texts.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the fields are those of the message")]
pub struct ListedConnection {
    /// The id of the broker that has accepted the connection.
    pub broker: i32,
    pub principal: String,
    pub address: String,
    pub listener: String,
    pub client_id: String,
    pub software_name: String,
    pub software_version: String,
    pub topics: Vec<String>,
    pub has_more_topics: bool,
    pub activity: ConnectionActivity,
}

impl ListedConnection {
    /// Copies a connection of `broker`.
    pub fn new(broker: i32, connection: &ClientConnection<'_>) -> Self {
        Self {
            broker,
            principal: connection.principal.into(),
            address: connection.address.into(),
            listener: connection.listener.into(),
            client_id: connection.client_id.into(),
            software_name: connection.software_name.into(),
            software_version: connection.software_version.into(),
            topics: connection.topics.iter().map(String::from).collect(),
            has_more_topics: connection.has_more_topics,
            activity: connection.activity,
        }
    }

    /// Borrows the connection, with `topics` in place of its own.
    pub fn to_wire<'a>(&'a self, topics: &'a [&'a str]) -> ClientConnection<'a> {
        ClientConnection {
            principal: &self.principal,
            address: &self.address,
            listener: &self.listener,
            client_id: &self.client_id,
            software_name: &self.software_name,
            software_version: &self.software_version,
            topics: topics.into(),
            has_more_topics: self.has_more_topics,
            activity: self.activity,
        }
    }
}

/// The result of a query on a shard, a broker or a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConnectionList {
    /// The number of matching connections.
    pub count: usize,
    /// The first of them.
    pub connections: Vec<ListedConnection>,
}

impl ConnectionList {
    /// Adds the connections of `other`, and keeps the first `limit` in `order`.
    pub fn merge(&mut self, other: Self, order: Order, limit: usize) {
        self.count += other.count;
        self.connections.extend(other.connections);
        self.connections.sort_by(|a, b| order.compare(&a.to_wire(&[]), &b.to_wire(&[])));
        self.connections.truncate(limit);
    }
}
