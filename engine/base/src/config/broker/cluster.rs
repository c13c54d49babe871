//! Cluster membership and replication settings, from Corelog's keys or Kafka's.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use corelog_metadata::ids::BrokerId;

use super::BalancerMode;
use super::internal_listeners::{NodeLogin, can_serve_clients, complete_controller_listener, has_node_logins};
use super::keys::optional;
use super::tls::{PEER_PROTOCOL, check_without_peer_secret};
use super::{BrokerConfig, Endpoint, InternalListeners};
use crate::config::key::{I32_MAX, keys};
use crate::config::{ConfigError, ConfigErrorKind, ConfigKey, Value};
use crate::types::ListenerId;

/// The peer listener of a node that names only its seeds.
const DEFAULT_PEER_PORT: u16 = 9093;
/// Shorter secrets could be guessed offline from a recorded handshake.
const SECRET_BYTES_MIN: usize = 16;
const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
const LEADER_SELECTOR: &str = "org.apache.kafka.common.replica.LeaderSelector";

/// The shared secret that authenticates the nodes of a cluster. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Returns the key material.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The settings of a node that admits other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The address on which the node accepts connections from other nodes: its peer listener, or else its controller
    /// listener, or else its inter-broker listener.
    pub peer_listen: Endpoint,
    /// The address that other nodes connect to. Port 0 is replaced by the bound port before recovery.
    pub peer_advertised: Endpoint,
    /// Peer addresses through which the node finds its cluster. May include the node itself, under any name.
    pub seeds: Vec<Endpoint>,
    /// The node ids in `controller.quorum.voters`; empty if that key is not set.
    pub static_voters: Vec<BrokerId>,
    /// `corelog.peer.initial.voters`: the number of controllers that must meet before one founds the cluster.
    pub initial_voters: Option<usize>,
    /// Whether the node hosts partitions and serves clients.
    pub is_broker: bool,
    /// Whether the node may vote in the metadata quorum.
    pub is_controller: bool,
    /// The shared secret. A peer listener needs it, unless it is on loopback or uses mutual TLS.
    pub secret: Option<Secret>,
    /// The Kafka listeners through which the nodes communicate; `None` if the node has a peer listener.
    pub listeners: Option<InternalListeners>,
}

impl ClusterConfig {
    /// Whether [`Self::peer_listen`] is a client listener, as it is for a Kafka-style node without the controller role.
    #[must_use]
    pub fn is_reached_as_broker(&self) -> bool {
        self.listeners.is_some() && !self.is_controller
    }

    /// Returns the address of a voter in a Kafka-style `controller.quorum.voters`. As in Kafka, it takes precedence over
    /// the address that the voter advertises.
    #[must_use]
    pub fn static_address(&self, voter: BrokerId) -> Option<&Endpoint> {
        // Without `corelog.peer.seeds`, the seeds start with the voters.
        self.listeners.as_ref()?;
        self.seeds.get(self.static_voters.iter().position(|id| *id == voter)?)
    }
}

/// Parsed membership keys, which [`BrokerConfig::derive_cluster`] combines.
#[derive(Clone, Debug, Default)]
pub(super) struct MembershipKeys {
    listen: Option<Endpoint>,
    advertised: Option<Endpoint>,
    seeds: Vec<Endpoint>,
    voters: Vec<(BrokerId, Endpoint)>,
    bootstrap_servers: Vec<Endpoint>,
    initial_voters: Option<usize>,
    secret: Option<Secret>,
}

impl BrokerConfig {
    /// Sets [`Self::cluster`] from the membership keys. Call after the last [`Self::set`].
    ///
    /// The node admits no others if no `corelog.peer.*` address is set and Kafka's keys name no other node. A quorum of
    /// only this node admits others if their hosts can reach its controller listener, or if a secret is set.
    ///
    /// A node communicates through Kafka's controller and inter-broker listeners, unless a `corelog.peer.*` address or
    /// protocol is set or there is no controller listener. It then has a peer listener.
    ///
    /// # Errors
    /// Fails if the keys contradict each other, if a peer listener is reachable from other hosts without a secret, or if
    /// the nodes cannot log in on a SASL listener.
    pub fn derive_cluster(&mut self, host_name: &str) -> Result<(), ConfigError> {
        let keys = &self.membership;
        let is_broker = self.values.has_role("broker");
        let is_controller = self.values.has_role("controller");
        let voters = keys.voters.iter().map(|(_, endpoint)| endpoint);
        let seeds: Vec<_> = keys.seeds.iter().chain(voters).chain(&keys.bootstrap_servers).cloned().collect();
        let has_peer_address = keys.listen.is_some() || keys.advertised.is_some() || !keys.seeds.is_empty();
        let expects_others = keys.initial_voters.is_some_and(|count| count > 1);

        if expects_others && seeds.is_empty() {
            return Err(ConfigError::new("corelog.peer.initial.voters", "more than one voter needs --seeds"));
        }
        if !keys.voters.is_empty() && keys.initial_voters.is_some_and(|count| count != keys.voters.len()) {
            return Err(ConfigError::new("corelog.peer.initial.voters", "contradicts controller.quorum.voters"));
        }

        let has_peer_keys = has_peer_address || self.values.is_set(PEER_PROTOCOL);
        let controller = if has_peer_keys { None } else { complete_controller_listener(self) };
        let is_only_voter = !expects_others && self.is_only_voter(host_name);
        // A single node needs no login, so one whose settings have none admits no others.
        let is_joinable = controller.is_some_and(|name| has_node_logins(self, name))
            && self.listeners.controller().is_some_and(|listener| !listener.endpoint.is_loopback())
            && !seeds.iter().all(Endpoint::is_loopback);
        let is_alone = seeds.is_empty() || (is_only_voter && keys.secret.is_none() && !is_joinable);
        if is_broker && is_controller && !has_peer_address && is_alone {
            let is_served = controller.is_some_and(|name| can_serve_clients(self, name));
            let listener = if is_served { self.listeners.controller() } else { None };
            self.client_only_controller = listener.and_then(|it| loopback_part(&it.endpoint));
            self.cluster = None;
            return Ok(());
        }

        if !is_controller && seeds.is_empty() {
            return Err(ConfigError::new("process.roles", "a node without the controller role needs --seeds"));
        }
        let own_entry = keys.voters.iter().find(|(id, _)| id.0 == self.node_id).map(|(_, endpoint)| endpoint);
        if !keys.voters.is_empty() && own_entry.is_some() != is_controller {
            let message = if is_controller {
                format!("must include node {}, which has the controller role", self.node_id)
            } else {
                format!("must not include node {}, which lacks the controller role", self.node_id)
            };
            return Err(ConfigError::new("controller.quorum.voters", message));
        }

        let mut peer_listen = self.peer_listen(own_entry, !seeds.is_empty());
        let has_secret = keys.secret.is_some();
        let authentication = if has_secret { Ok(()) } else { check_without_peer_secret(self, &peer_listen) };
        let listeners = match controller {
            Some(name) => Some(InternalListeners::new(self, name, has_secret, authentication.is_ok())?),
            None => authentication.map(|()| None)?,
        };

        let mut peer_advertised = self.peer_advertised(own_entry, &peer_listen, host_name);
        if listeners.is_some()
            && !is_controller
            && let Some(listener) = self.listeners.inter_broker(&self.values.inter_broker_name())
        {
            let (host, port) = self.listeners.resolve_advertised(listener, host_name, listener.endpoint.port);
            peer_listen = listener.endpoint.clone();
            peer_advertised = Endpoint { host, port };
        }

        // The only bootstrap server may name this node in a way that discovery would take for a load balancer.
        let is_sole_founder = listeners.is_some() && is_only_voter && is_controller && !has_secret;
        let initial_voters = if is_sole_founder { Some(1) } else { keys.initial_voters };

        let static_voters = keys.voters.iter().map(|(id, _)| *id).collect();
        let secret = keys.secret.clone();
        self.client_only_controller = None;
        self.cluster = Some(ClusterConfig {
            peer_listen,
            peer_advertised,
            seeds,
            static_voters,
            initial_voters,
            is_broker,
            is_controller,
            secret,
            listeners: listeners.clone(),
        });

        if let Some(listeners) = listeners {
            for name in listeners.inter_broker.iter().chain([&listeners.controller]) {
                NodeLogin::for_listener(self, name)?;
            }
        }
        Ok(())
    }

    /// Returns whether the node connects to other nodes and admits them.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        self.cluster.is_some()
    }

    /// Returns whether `corelog.peer.secret` is set.
    #[must_use]
    pub fn has_peer_secret(&self) -> bool {
        self.membership.secret.is_some()
    }

    /// Returns whether the node hosts partitions and serves clients.
    #[must_use]
    pub fn is_broker(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.is_broker)
    }

    /// Returns whether the node may vote in the metadata quorum.
    #[must_use]
    pub fn is_controller(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.is_controller)
    }

    /// Returns the advertised address of the node's control plane, unless neither nodes nor clients can connect to it.
    #[must_use]
    pub fn control_address(&self) -> Option<&Endpoint> {
        match &self.cluster {
            Some(cluster) => Some(&cluster.peer_advertised),
            None => self.client_only_controller.as_ref(),
        }
    }

    /// Returns the Kafka listeners between nodes, unless the node admits no others or has a peer listener.
    #[must_use]
    pub fn internal_listeners(&self) -> Option<&InternalListeners> {
        self.cluster.as_ref()?.listeners.as_ref()
    }

    /// Returns the id of the listener on which this node accepts replicas besides clients.
    #[must_use]
    pub fn inter_broker_listener(&self) -> Option<ListenerId> {
        let name = self.internal_listeners()?.inter_broker.as_ref()?;
        (0..=u8::MAX).zip(self.listeners.iter()).find(|(_, it)| it.name == *name).map(|(id, _)| ListenerId(id))
    }

    /// Returns the id of the controller listener if Kafka clients can use it (KIP-919). It follows the client listeners.
    #[must_use]
    pub fn controller_listener(&self) -> Option<ListenerId> {
        let is_served = self.client_only_controller.is_some() || self.internal_listeners()?.serves_controller_clients;
        if is_served { Some(ListenerId(self.listeners.iter().count() as u8)) } else { None }
    }

    /// Returns the address to listen on for other nodes. `own_entry` is this node's in `controller.quorum.voters`.
    fn peer_listen(&self, own_entry: Option<&Endpoint>, has_seeds: bool) -> Endpoint {
        let keys = &self.membership;
        let controller = self.listeners.controller().map(|listener| &listener.endpoint);
        if let Some(endpoint) = keys.listen.as_ref().or(controller).or(own_entry) {
            return endpoint.clone();
        }

        // Kafka's broker-only configuration has no controller listener.
        let has_only_kafka_seeds = has_seeds && keys.seeds.is_empty();
        match self.listeners.inter_broker(&self.values.inter_broker_name()) {
            Some(listener) if has_only_kafka_seeds => Endpoint { host: listener.endpoint.host.clone(), port: 0 },
            _ => Endpoint { host: "127.0.0.1".into(), port: DEFAULT_PEER_PORT },
        }
    }

    /// Returns the address that other nodes connect to.
    fn peer_advertised(&self, own_entry: Option<&Endpoint>, peer_listen: &Endpoint, host_name: &str) -> Endpoint {
        let controller = self.listeners.controller().and_then(|listener| self.listeners.advertised(&listener.name));
        let configured = self.membership.advertised.as_ref().or(controller).or(own_entry);
        let mut advertised = configured.unwrap_or(peer_listen).clone();

        if advertised.host.is_empty() || advertised.is_wildcard() {
            advertised.host = match self.listeners.advertised(&self.values.inter_broker_name()) {
                Some(endpoint) if !endpoint.host.is_empty() && !endpoint.is_loopback() => endpoint.host.clone(),
                _ => host_name.into(),
            };
        }
        advertised
    }

    /// Whether Kafka's quorum keys name only this node.
    fn is_only_voter(&self, host_name: &str) -> bool {
        let is_local = |server: &Endpoint| {
            let is_own_host = server.is_loopback() || server.host == host_name || self.listeners.has_host(&server.host);
            let controller = self.listeners.controller();
            is_own_host && controller.is_none_or(|listener| may_lead_to(server, &listener.endpoint))
        };
        let MembershipKeys { voters, bootstrap_servers, .. } = &self.membership;
        match (voters.as_slice(), bootstrap_servers.as_slice()) {
            ([(id, _)], [] | [_]) => id.0 == self.node_id,
            ([], [server]) => is_local(server),
            _ => false,
        }
    }
}

/// Whether a connection to the local address `server` can arrive at a listener that binds `bound`.
fn may_lead_to(server: &Endpoint, bound: &Endpoint) -> bool {
    // Nodes on one machine may differ only in their loopback addresses.
    let addresses = server.host.parse::<IpAddr>().ok().zip(bound.host.parse::<IpAddr>().ok());
    let is_other_address = !bound.is_wildcard() && addresses.is_some_and(|(server, bound)| server != bound);
    server.port == bound.port && !is_other_address
}

/// Parses the address of another node.
fn parse_remote(text: &str) -> Result<Endpoint, ConfigErrorKind> {
    match Endpoint::parse(text)? {
        endpoint if endpoint.host.is_empty() || endpoint.port == 0 => {
            Err(format!("{endpoint} needs a host and a port other than 0").into())
        }
        endpoint => Ok(endpoint),
    }
}

fn parse_remotes(value: &Value) -> Result<Vec<Endpoint>, ConfigErrorKind> {
    value.list().iter().map(|text| parse_remote(text)).collect()
}

fn parse_voters(value: &Value) -> Result<Vec<(BrokerId, Endpoint)>, ConfigErrorKind> {
    let mut voters: Vec<(BrokerId, Endpoint)> = Vec::new();
    for text in value.list() {
        let malformed = || ConfigErrorKind::Malformed(text.into(), "ID@HOST:PORT, such as 1@localhost:9093");
        let (id, endpoint) = text.split_once('@').ok_or_else(malformed)?;
        let id = BrokerId(id.parse().ok().filter(|id| *id >= 0).ok_or_else(malformed)?);
        if voters.iter().any(|(other, _)| *other == id) {
            return Err(format!("node {} appears twice", id.0).into());
        }
        voters.push((id, Endpoint::parse(endpoint)?));
    }
    Ok(voters)
}

/// The broker keys for membership and replication.
pub(super) const CLUSTER_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "process.roles", List(&["broker", "controller"]) => None,
        "Roles of this node: broker, controller or both (the default).",
        |_, value| {
            if value.list().is_empty() {
                return Err("must not be empty".into());
            }
        };
    "controller.quorum.voters", List(&[]) => Some(""),
        "Quorum voters, as ID@HOST:PORT. Their addresses are used as seeds.",
        |config, value| config.membership.voters = parse_voters(value)?;
    "controller.quorum.bootstrap.servers", List(&[]) => Some(""),
        "Peer addresses of controllers, as HOST:PORT. They are used as seeds.",
        |config, value| config.membership.bootstrap_servers = parse_remotes(value)?;
    "corelog.peer.seeds", List(&[]) => None,
        "Peer addresses through which the node forms or joins a cluster, as HOST:PORT (`--seeds`).",
        |config, value| config.membership.seeds = parse_remotes(value)?;
    "corelog.peer.initial.voters", Int(1, I32_MAX) => None,
        "Number of nodes with the controller role that must find each other to form a new cluster \
         (`--initial-voters`).",
        |config, value| config.membership.initial_voters = Some(value.size());
    "corelog.peer.listener", Text => None,
        "Listen address for other nodes, as HOST:PORT (`--peer-listen`). By default nodes use the controller and \
         inter-broker listeners, or else 127.0.0.1:9093.",
        |config, value| config.membership.listen = Some(Endpoint::parse(value.text())?);
    "corelog.peer.advertised.listener", Text => None,
        "Address given to other nodes, as HOST:PORT (`--peer-advertise`). By default the peer listener's.",
        |config, value| {
            let endpoint = Endpoint::parse(value.text())?;
            if endpoint.is_wildcard() {
                return Err(format!("other nodes cannot connect to {endpoint}; use a routable host").into());
            }
            config.membership.advertised = Some(endpoint);
        };
    "corelog.peer.secret", Password => None,
        "Secret shared by all nodes, at least 16 characters. It replaces SASL and ACLs between nodes. A peer listener \
         needs it, unless it is on loopback or uses mutual TLS.",
        |config, value| {
            if value.text().len() < SECRET_BYTES_MIN {
                return Err(format!("must have at least {SECRET_BYTES_MIN} characters").into());
            }
            config.membership.secret = Some(Secret(value.text().into()));
        };
    "broker.rack", Text => None,
        "Rack id, for replica placement and for clients.",
        |config, value| config.replication.rack = optional(value);
    "broker.heartbeat.interval.ms", Int(1, I32_MAX) => Some("250"),
        "Longest interval between a broker's heartbeats to the controller. They are sent at least every 250 ms.",
        |config, value| config.replication.heartbeat_interval_ms = value.unsigned();
    "broker.session.timeout.ms", Int(1, I32_MAX) => Some("3000"),
        "Time without a heartbeat after which a broker is fenced; at least 500 ms. Longer sessions also lengthen the \
         other timeouts between nodes.",
        |config, value| config.replication.session_timeout_ms = value.unsigned();
    "replica.lag.time.max.ms", Long(1, i64::MAX) => Some("30000"),
        "Lag time after which a follower is removed from the ISR.",
        |config, value| config.replication.replica_lag_time_max_ms = value.unsigned();
    "controlled.shutdown.enable", Boolean => Some("true"),
        "Whether a broker transfers leadership before shutting down.",
        |config, value| config.replication.controlled_shutdown = value.boolean();
    "auto.leader.rebalance.enable", Boolean => Some("true"),
        "Whether leadership returns to preferred replicas automatically.",
        |config, value| config.replication.auto_leader_rebalance = value.boolean();
    "corelog.demotion.enable", Boolean => Some("true"),
        "Whether the controller takes leaderships and ISR memberships from a broker with a slow disk or a broken link.",
        |config, value| config.replication.is_demotion_enabled = value.boolean();
    "corelog.shard.balance.interval.ms", Long(0, I32_MAX) => Some("5000"),
        "Interval at which a node measures its shards' load, to move replicas between them. 0 disables such moves.",
        |config, value| config.replication.shard_balance_interval_ms = value.unsigned();
    BalancerMode::KEY, Choice(&["off", "on", "paused"]) => Some("off"),
        "Whether the controller moves replicas to new nodes, and away from lost nodes, filling disks and shared racks.",
        LookedUp;
    "corelog.balancer.node.timeout.ms", Long(1_000, i64::MAX) => Some("900000"),
        "Time for which a broker must be fenced before the balancer replaces its replicas.",
        |config, value| config.replication.balancer_node_timeout_ms = value.unsigned();
    "leader.imbalance.check.interval.seconds", Long(1, i64::MAX) => Some("300"),
        "Interval between leader imbalance checks.",
        |config, value| config.replication.leader_imbalance_check_ms = value.unsigned().saturating_mul(1_000);
    "unclean.leader.election.enable", Boolean => Some("false"),
        "Default of the topic config of the same name.",
        |config, value| config.replication.unclean_election_default = value.boolean();
    "offsets.topic.replication.factor", Short(1, i16::MAX as i64) => Some("3"),
        "Replication factor of `__consumer_offsets`. With fewer brokers, replicas are added as brokers join.",
        |config, value| config.replication.internal_replication_factor = value.size();
    "replica.selector.class", Text => None,
        "Selects the replica that a consumer reads from: the leader by default, or one in the consumer's rack with \
         Kafka's RackAwareReplicaSelector.",
        |config, value| {
            config.replication.is_rack_aware_selector = match value.text() {
                "" | LEADER_SELECTOR => false,
                RACK_AWARE_SELECTOR => true,
                other => return Err(ConfigErrorKind::NotOneOf(other.into(), &[LEADER_SELECTOR, RACK_AWARE_SELECTOR])),
            };
        };
    // The rates have no default to fall back to, so `BrokerConfig::derive` sets and clears them.
    "leader.replication.throttled.rate", Long(0, i64::MAX) => None,
        "Bytes per second that leaders of throttled replicas may serve.", LookedUp;
    "follower.replication.throttled.rate", Long(0, i64::MAX) => None,
        "Bytes per second that throttled replicas may fetch.", LookedUp;
    "replica.alter.log.dirs.io.max.bytes.per.second", Long(0, i64::MAX) => None,
        "Bytes per second at which replicas move between log directories.", LookedUp;
};

/// Returns the loopback address among those that `listener` stands for.
///
/// Kafka's sample file has a plaintext controller listener on all interfaces. A single node of 0.3.0 did not bind it, so binding it as
/// configured would give the network a way around the security of the client listeners after an upgrade.
fn loopback_part(listener: &Endpoint) -> Option<Endpoint> {
    if listener.host.is_empty() || listener.is_wildcard() {
        return Some(Endpoint { host: "localhost".into(), port: listener.port });
    }
    listener.is_loopback().then(|| listener.clone())
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::string::ToString;

    use super::*;

    const SECRET: &str = "corelog.peer.secret=0123456789abcdef";
    /// The listeners of Kafka's sample configuration.
    const KAFKA: &str = "listeners=PLAINTEXT://:9092,CONTROLLER://:9093 controller.listener.names=CONTROLLER";
    const BROKER: &str = "process.roles=broker controller.quorum.voters=2@a:1 controller.listener.names=CONTROLLER";
    const SASL: &str = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";

    /// Returns `LISTEN ADVERTISED SEEDS` for space-separated settings, or `no peers`.
    fn derived(settings: &[&str]) -> Result<String, String> {
        let mut config = BrokerConfig::default();
        for (key, value) in settings.iter().flat_map(|text| text.split(' ')).filter_map(|pair| pair.split_once('=')) {
            config.set(key, value).map_err(|error| error.to_string())?;
        }
        config.validate().and_then(|()| config.derive_cluster("host")).map_err(|error| error.to_string())?;
        let Some(cluster) = config.cluster else { return Ok("no peers".into()) };
        assert!(!format!("{cluster:?}").contains("0123"));
        Ok(format!("{} {} {}", cluster.peer_listen, cluster.peer_advertised, cluster.seeds.len()))
    }

    #[test]
    fn node_without_peers_has_its_controller_listener_only_on_loopback() {
        for (host, expected) in [
            ("", Some("localhost:9093")),
            ("0.0.0.0", Some("localhost:9093")),
            ("127.0.0.2", Some("127.0.0.2:9093")),
            ("kafka", None),
        ] {
            let mut config = BrokerConfig::default();
            config.set("listeners", &format!("PLAINTEXT://:9092,CONTROLLER://{host}:9093")).unwrap();
            config.set("controller.listener.names", "CONTROLLER").unwrap();
            config.set("controller.quorum.voters", "1@localhost:9093").unwrap();
            config.validate().and_then(|()| config.derive_cluster("host")).unwrap();

            assert!(!config.has_peers());
            assert_eq!(config.control_address().map(ToString::to_string).as_deref(), expected, "{host}");

            config.set("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT").unwrap();
            config.derive_cluster("host").unwrap();
            assert_eq!(config.control_address(), None, "it would bypass the authentication of clients");
        }
    }

    #[test]
    fn addresses_are_derived() {
        for (settings, expected) in [
            (&[SECRET][..], "no peers"),
            (
                &[KAFKA, "process.roles=broker,controller controller.quorum.bootstrap.servers=localhost:9093"],
                "no peers",
            ),
            (&[KAFKA, "controller.quorum.voters=1@127.0.0.1:9093"], "no peers"),
            (&["controller.quorum.voters=1@kafka:9093"], "no peers"),
            (
                &[
                    KAFKA,
                    "listeners=PLAINTEXT://:1,CONTROLLER://127.0.0.2:2 controller.quorum.bootstrap.servers=127.0.0.1:2",
                ],
                "127.0.0.2:2 127.0.0.2:2 1",
            ),
            (&[KAFKA, "controller.quorum.bootstrap.servers=host:9093"], ":9093 host:9093 1"),
            (&[KAFKA, "controller.quorum.voters=1@kafka:9093"], ":9093 kafka:9093 1"),
            (&[KAFKA, "controller.quorum.voters=1@a:9093,2@b:9093"], ":9093 a:9093 2"),
            (&[BROKER, "listeners=PLAINTEXT://:1 advertised.listeners=PLAINTEXT://b:2"], ":1 b:2 1"),
            (&[BROKER, SECRET, "listeners=PLAINTEXT://b:1"], "b:1 b:1 1"),
            (&[BROKER, SECRET, "listeners=PLAINTEXT://b:1 corelog.peer.listener=b:5"], "b:5 b:5 1"),
            (&[KAFKA, SECRET, "controller.quorum.voters=1@kafka:9093"], ":9093 kafka:9093 1"),
            (&[KAFKA, SECRET, "controller.quorum.bootstrap.servers=a:1,b:1"], ":9093 host:9093 2"),
            (
                &[KAFKA, SECRET, "corelog.peer.seeds=a:1 advertised.listeners=PLAINTEXT://p:2,CONTROLLER://c:3"],
                ":9093 c:3 1",
            ),
            (&[SECRET, "process.roles=broker listeners=PLAINTEXT://b:1 controller.quorum.voters=2@a:1"], "b:0 b:0 1"),
            (&["corelog.peer.seeds=a:1,b:1"], "127.0.0.1:9093 127.0.0.1:9093 2"),
            (&["corelog.peer.listener=[::1]:1 corelog.peer.advertised.listener=x:2"], "[::1]:1 x:2 0"),
            (&[SECRET, "corelog.peer.listener=0.0.0.0:1 advertised.listeners=PLAINTEXT://p:2"], "0.0.0.0:1 p:1 0"),
            (
                &["process.roles=controller listeners=C://localhost:1 controller.listener.names=C"],
                "localhost:1 localhost:1 0",
            ),
        ] {
            assert_eq!(derived(settings).as_deref(), Ok(expected), "{settings:?}");
        }
    }

    #[test]
    fn contradictions_are_rejected() {
        for (settings, expected) in [
            (&[KAFKA, "corelog.peer.seeds=other:9093"][..], "--peer-secret-file"),
            (&[BROKER, "corelog.peer.listener=0.0.0.0:1"], "--peer-secret-file"),
            (
                &[BROKER, "listeners=PLAINTEXT://b:1 listener.security.protocol.map=PLAINTEXT:PLAINTEXT"],
                "--peer-secret",
            ),
            (&[BROKER, SASL], "sasl.mechanism.controller.protocol: nodes cannot log in on listener CONTROLLER"),
            (&[BROKER, SASL, "sasl.mechanism.controller.protocol=PLAIN"], "controller.plain.sasl.jaas.config"),
            (&[KAFKA, SASL, "controller.quorum.voters=1@a:1,2@b:1 sasl.enabled.mechanisms=PLAIN"], "no users"),
            (&["corelog.peer.secret=short"], "at least 16 characters"),
            (&["process.roles=broker"], "needs --seeds"),
            (&["corelog.peer.initial.voters=3"], "needs --seeds"),
            (&["corelog.peer.initial.voters=3 controller.quorum.voters=1@a:1"], "contradicts"),
            (&["controller.quorum.voters=2@a:1"], "must include node 1"),
            (&["controller.quorum.voters=1@a:1 process.roles=broker"], "must not include node 1"),
            (&["controller.quorum.voters=1@a:1,1@b:1"], "appears twice"),
            (&["controller.quorum.voters=a:1"], "ID@HOST:PORT"),
            (&["corelog.peer.seeds=a:0"], "a port other than 0"),
            (&["replica.selector.class=com.example.Selector"], "RackAwareReplicaSelector"),
        ] {
            let error = derived(settings).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn throttle_ends_when_its_dynamic_value_is_deleted() {
        let mut config = BrokerConfig::default();
        let throttled = BTreeMap::from([("leader.replication.throttled.rate".to_string(), "100".to_string())]);
        for (values, expected) in [(throttled, Some(100)), (BTreeMap::new(), None)] {
            assert!(config.set_dynamic(&BTreeMap::new(), &values).is_empty());
            assert_eq!((config.replication.leader_throttle, config.replication.follower_throttle), (expected, None));
        }
    }
}
