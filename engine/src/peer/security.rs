//! The protection of each listener between nodes, and the choice among them for a connection.
//!
//! A node has either a peer listener, or Kafka's controller and inter-broker listeners. In the latter case it may also use the
//! protection that a peer listener would have with the same configuration, so that both kinds of node can form one cluster.

use std::sync::{Mutex, MutexGuard, PoisonError};

use corelog_base::config::{BrokerConfig, ConfigError, NodeLogin, Secret, SecurityProtocol, TlsRole, TlsSettings};
use corelog_base::io::{PeerAddress, PeerTarget};
use corelog_base::types::ListenerId;
use corelog_client::security::sasl::Sasl as SaslClient;
use corelog_shard::security::peers::PeerAuthenticator;
use corelog_tls::{ClientTls, Settings};

use crate::audit::Audit;
use crate::runtime::random;
use crate::sasl::Sasl;
use crate::tls::{TlsError, TlsListener, TlsService};

/// The settings between nodes are unusable.
#[derive(Debug, thiserror::Error)]
pub enum PeerSecurityError {
    /// The SASL settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// This node has no usable login on the listener.
    #[error("cannot log in on listener {0} of other nodes: {1}")]
    Login(String, corelog_client::security::SecurityError),
    /// A trust store is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The kernel provides no random numbers.
    #[error("cannot read random numbers: {0}")]
    Random(#[from] std::io::Error),
}

/// The source of a listener's certificates.
pub(super) enum Tls {
    /// A key store and a trust store, which are reloaded when they change.
    Listener(TlsListener),
    /// Only a trust store, which is read for each outbound connection.
    TrustOnly(Settings),
}

/// The protection of the connections through one listener.
#[derive(Default)]
pub(super) struct Protection {
    pub(super) tls: Option<Tls>,
    /// This node's login on the listener of others.
    pub(super) login: Option<SaslClient>,
    /// Whether other nodes must log in here.
    pub(super) requires_login: bool,
    /// The id of the listener, if this node serves it to Kafka clients.
    pub(super) listener: Option<ListenerId>,
    /// Whether the other node's principal needs ClusterAction.
    pub(super) is_authorized: bool,
}

/// The local port at which a connection has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    /// The peer listener or the controller listener.
    Main,
    /// A listener for Kafka clients.
    Broker(ListenerId),
}

/// How a node protects its connections to and from the others.
pub struct PeerSecurity {
    pub(super) secret: Option<Secret>,
    peer: Option<Protection>,
    controller: Option<Protection>,
    inter_broker: Option<Protection>,
    /// All client listeners by id, with their names. One admits nodes while another broker has it as its inter-broker listener.
    clients: Vec<(String, Protection)>,
    authenticator: Mutex<PeerAuthenticator>,
    /// Runs the verifications that are too slow for the peer thread.
    pub(super) sasl: Sasl,
    /// `connection.failed.authentication.delay.ms`.
    pub(super) failure_delay_ms: u64,
    pub(super) audit: Audit,
}

impl PeerSecurity {
    /// Prepares the logins of a node. `tls` and `sasl` must have been started with the same configuration.
    ///
    /// # Errors
    /// See [`PeerSecurityError`].
    pub fn new(config: &BrokerConfig, tls: &TlsService, sasl: &Sasl) -> Result<Self, PeerSecurityError> {
        let secret = config.cluster.as_ref().and_then(|cluster| cluster.secret.clone());
        let find_tls = |name: &str| {
            let is_wanted = |role: &TlsRole| matches!(role, TlsRole::Peer { listener } if listener == name);
            tls.find(is_wanted).cloned().map(Tls::Listener)
        };

        let mut logins = Vec::new();
        let mut protect = |name: &str, listener| -> Result<Protection, PeerSecurityError> {
            let is_tls = config.listeners.protocol_of(name).is_some_and(SecurityProtocol::is_tls);
            let tls = match find_tls(name) {
                None if is_tls => Some(trust_only(config, name)?),
                tls => tls,
            };
            let login = if config.has_peers() { NodeLogin::for_listener(config, name)? } else { None };
            let client = login.as_ref().map(|login| sasl_client(name, login)).transpose()?;
            logins.extend(login);
            let requires_login = client.is_some();
            Ok(Protection { tls, login: client, requires_login, listener, is_authorized: secret.is_none() })
        };

        let internal = config.internal_listeners();
        let served = config.controller_listener();
        let controller = internal.map(|it| &it.controller).or(served.map(|id| &config.listeners.get(id).name));
        let controller = controller.map(|name| protect(name, served)).transpose()?;
        let inter_broker = internal.and_then(|it| it.inter_broker.as_ref());
        let inter_broker = inter_broker.map(|name| protect(name, config.inter_broker_listener())).transpose()?;

        let mut peer = None;
        if config.has_peers() && internal.is_none_or(|internal| internal.admits_peer_listeners) {
            let tls =
                TlsSettings::peer_listener(config).map(|name| find_tls(&name).expect("the service has the listener"));
            // Without a secret or TLS, a peer listener is on loopback and has no principals.
            let is_authorized = secret.is_none() && tls.is_some();
            peer = Some(Protection { tls, is_authorized, ..Protection::default() });
        }

        Ok(Self {
            clients: client_listeners(config, tls, secret.is_some()),
            secret,
            peer,
            controller,
            inter_broker,
            authenticator: Mutex::new(PeerAuthenticator::new(config, &logins, &random()?)),
            sasl: sasl.clone(),
            failure_delay_ms: config.sasl.failure_delay_ms,
            audit: Audit::new("peer"),
        })
    }

    pub(super) fn authenticator(&self) -> MutexGuard<'_, PeerAuthenticator> {
        self.authenticator.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the protections to try at the peer or controller listener of another node, in order. Nothing tells which of the
    /// two a seed has.
    pub(super) fn for_main_port(&self) -> Vec<&Protection> {
        let peer = if self.is_controller_like_peer() { None } else { self.peer.as_ref() };
        self.controller.iter().chain(peer).collect()
    }

    /// Returns the protections to try for an outbound connection, in order. There are none if this node lacks the settings.
    pub(super) fn for_outbound(&self, address: &PeerAddress) -> Vec<&Protection> {
        match address.target {
            // A dedicated controller has no settings for that listener.
            _ if address.is_inter_broker && self.controller.is_some() => self.inter_broker.iter().collect(),
            PeerTarget::Shard(_) => self.peer.iter().collect(),
            PeerTarget::Control => self.for_main_port(),
        }
    }

    /// Returns the protection of an inbound connection, and whether it may carry replication. `is_tls` means that the
    /// connection begins with a TLS handshake. Returns `None` if the port does not admit nodes.
    pub(super) fn for_inbound(&self, port: Port, is_tls: bool) -> Option<(&Protection, bool)> {
        let (own, may_replicate) = match (port, &self.controller) {
            (Port::Broker(id), _) => (Some(self.for_client_listener(id)?), true),
            // Otherwise the controller listener would be a way around the protection of the inter-broker listener.
            (Port::Main, Some(controller)) => (Some(controller), self.is_controller_like_peer()),
            (Port::Main, None) => (self.peer.as_ref(), true),
        };
        let own = own.expect("every port has a protection");

        // A peer listener uses TLS if either of Kafka's listeners does.
        match &self.peer {
            Some(peer) if is_tls && own.tls.is_none() && peer.tls.is_some() => Some((peer, true)),
            _ => Some((own, may_replicate)),
        }
    }

    fn for_client_listener(&self, id: ListenerId) -> Option<&Protection> {
        let own = self.inter_broker.as_ref()?;
        if own.listener == Some(id) {
            return Some(own);
        }
        let (name, protection) = self.clients.get(usize::from(id.0))?;
        if self.authenticator().is_inter_broker_listener(name) { Some(protection) } else { None }
    }

    /// Returns whether the controller listener is protected as a peer listener would be.
    fn is_controller_like_peer(&self) -> bool {
        let both = self.controller.as_ref().zip(self.peer.as_ref());
        both.is_some_and(|(controller, peer)| controller.tls.is_some() == peer.tls.is_some())
    }
}

/// Returns the name of each client listener, and its protection for inbound connections.
fn client_listeners(config: &BrokerConfig, tls: &TlsService, has_secret: bool) -> Vec<(String, Protection)> {
    let mut listeners = Vec::new();
    for (id, listener) in (0..=u8::MAX).map(ListenerId).zip(config.listeners.iter()) {
        let is_sasl = config.listeners.protocol_of(&listener.name).is_some_and(SecurityProtocol::is_sasl);
        let protection = Protection {
            tls: tls.find(|role| matches!(role, TlsRole::Client(it) if *it == id)).cloned().map(Tls::Listener),
            login: None,
            requires_login: is_sasl && !has_secret,
            listener: Some(id),
            is_authorized: !has_secret,
        };
        listeners.push((listener.name.clone(), protection));
    }
    listeners
}

/// Checks the settings of a listener for which this node has no key.
fn trust_only(config: &BrokerConfig, listener: &str) -> Result<Tls, TlsError> {
    let settings: Settings = TlsSettings::values_of(config, listener).iter().collect();
    ClientTls::new(&settings).map_err(|error| TlsError::Peer(listener.to_owned(), error))?;
    Ok(Tls::TrustOnly(settings))
}

fn sasl_client(listener: &str, login: &NodeLogin) -> Result<SaslClient, PeerSecurityError> {
    SaslClient::from_login(login.mechanism, &login.options, &login.properties)
        .map_err(|error| PeerSecurityError::Login(listener.to_owned(), error))
}

#[cfg(test)]
mod tests {
    use corelog_base::config::Endpoint;
    use corelog_base::io::PeerAccess;
    use corelog_base::types::ShardId;

    use super::*;

    /// Returns the security of a combined node with a plaintext controller listener and a SASL inter-broker listener.
    fn security(secret: Option<&str>) -> PeerSecurity {
        let module = "org.apache.kafka.common.security.plain.PlainLoginModule required username=a password=b user_a=b;";
        let settings = [
            ("listeners", "B://:1,C://:2,OTHER://:3"),
            ("listener.security.protocol.map", "B:SASL_PLAINTEXT,C:PLAINTEXT,OTHER:SASL_PLAINTEXT"),
            ("controller.listener.names", "C"),
            ("inter.broker.listener.name", "B"),
            ("controller.quorum.voters", "1@a:2,2@b:2"),
            ("sasl.enabled.mechanisms", "PLAIN"),
            ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
            ("sasl.jaas.config", module),
        ];
        let mut config = BrokerConfig::default();
        for (key, value) in settings.into_iter().chain(secret.map(|secret| ("corelog.peer.secret", secret))) {
            config.set(key, value).unwrap();
        }
        config.derive_cluster("a").unwrap();
        PeerSecurity::new(&config, &TlsService::default(), &Sasl::default()).unwrap()
    }

    #[test]
    fn other_listener_admits_nodes_only_while_a_broker_uses_it() {
        let security = security(None);
        let other = Port::Broker(ListenerId(1));
        assert!(security.for_inbound(other, false).is_none());

        let access = PeerAccess { inter_broker_listeners: ["OTHER".to_owned()].into(), ..PeerAccess::default() };
        security.authenticator().handle_access(access);
        let (protection, _) = security.for_inbound(other, false).unwrap();
        assert!(protection.requires_login && protection.is_authorized);

        security.authenticator().handle_access(PeerAccess::default());
        assert!(security.for_inbound(other, false).is_none());
    }

    #[test]
    fn open_controller_listener_carries_no_replication() {
        let endpoint = Endpoint { host: "b".to_owned(), port: 2 };
        let address =
            PeerAddress { node: None, endpoint, is_inter_broker: false, target: PeerTarget::Shard(ShardId(0)) };

        let open = security(None);
        assert!(!open.for_inbound(Port::Main, false).unwrap().1 && open.for_outbound(&address).is_empty());
        assert!(open.for_inbound(Port::Broker(ListenerId(0)), false).unwrap().0.requires_login);

        // The secret protects both ports alike.
        let closed = security(Some("0123456789abcdef"));
        assert!(closed.for_inbound(Port::Main, false).unwrap().1 && closed.for_outbound(&address).len() == 1);
    }
}
