//! The listeners through which the nodes of a Kafka-style configuration reach each other, and their logins there.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use corelog_wire::sasl::Mechanism;

use super::sasl::{SaslListener, login_module};
use super::tls::{TlsSettings, authenticates};
use super::{BrokerConfig, SecurityProtocol};
use crate::config::ConfigError;

const CONTROLLER_MECHANISM: &str = "sasl.mechanism.controller.protocol";
const INTER_BROKER_MECHANISM: &str = "sasl.mechanism.inter.broker.protocol";

/// The client properties that a node's OAUTHBEARER login takes from the broker configuration.
const OAUTH_LOGIN_KEYS: [&str; 4] = [
    "sasl.oauthbearer.token.endpoint.url",
    "sasl.oauthbearer.client.credentials.client.id",
    "sasl.oauthbearer.client.credentials.client.secret",
    "sasl.oauthbearer.scope",
];

/// Whether `key` is read only for the connections between nodes.
pub(super) fn is_for_nodes(key: &str) -> bool {
    let listener_keys =
        ["inter.broker.listener.name", "security.inter.broker.protocol", CONTROLLER_MECHANISM, INTER_BROKER_MECHANISM];
    listener_keys.contains(&key) || OAUTH_LOGIN_KEYS.contains(&key)
}

/// The Kafka listeners that a node uses in place of a peer listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InternalListeners {
    /// The first of `controller.listener.names`, which carries the quorum. Only controllers bind it.
    pub controller: String,
    /// The name of the listener that carries replication; `None` on a dedicated controller.
    pub inter_broker: Option<String>,
    /// Whether the node binds the controller listener and can authenticate Kafka clients on it.
    pub serves_controller_clients: bool,
    /// Whether the configuration would also do for a peer listener. Nodes that have one can then be
    /// members of the same cluster.
    pub admits_peer_listeners: bool,
}

/// The SASL login with which a node connects to a listener of other nodes. It has no `Debug` output, as it holds secrets.
pub struct NodeLogin {
    /// The mechanism.
    pub mechanism: Mechanism,
    /// The options of the JAAS login module, such as `username` and `password`.
    pub options: BTreeMap<String, String>,
    /// Further client properties.
    pub properties: BTreeMap<String, String>,
}

impl InternalListeners {
    /// Describes the internal listeners. `suits_peer_listener` means that the nodes could authenticate on a peer listener.
    pub(super) fn new(
        config: &BrokerConfig,
        controller: &str,
        has_secret: bool,
        suits_peer_listener: bool,
    ) -> Result<Self, ConfigError> {
        let mut serves_controller_clients = config.values.has_role("controller");
        if serves_controller_clients
            && config.listeners.uses(controller, SecurityProtocol::is_sasl)
            && let Err(error) = SaslListener::new(config, controller)
        {
            // With a secret, only Kafka clients depend on these settings.
            if !has_secret {
                return Err(error);
            }
            serves_controller_clients = false;
        }

        let has_key = TlsSettings::peer_listener(config).is_none_or(|name| config.values.has_static_key(&name));
        Ok(Self {
            controller: controller.into(),
            inter_broker: if config.values.has_role("broker") { Some(config.values.inter_broker_name()) } else { None },
            serves_controller_clients,
            admits_peer_listeners: suits_peer_listener && has_key,
        })
    }
}

impl NodeLogin {
    /// Returns this node's login on the internal listener `name`, or `None` if it needs none: the listener does not use
    /// SASL, or the peer secret takes its place.
    ///
    /// # Errors
    /// Fails if the mechanism is not supported, or has no login module. [`BrokerConfig::derive_cluster`] reports the same.
    pub fn for_listener(config: &BrokerConfig, name: &str) -> Result<Option<Self>, ConfigError> {
        let has_secret = config.cluster.as_ref().is_some_and(|cluster| cluster.secret.is_some());
        if has_secret || !config.listeners.uses(name, SecurityProtocol::is_sasl) {
            return Ok(None);
        }

        let is_controller = config.listeners.controller_names.iter().any(|it| it == name);
        let key = if is_controller { CONTROLLER_MECHANISM } else { INTER_BROKER_MECHANISM };
        let unusable = |problem: String| {
            let message = format!("nodes cannot log in on listener {name}: {problem}, or set corelog.peer.secret");
            ConfigError::new(key, message)
        };

        let text = config.values.listener_value(name, key).expect("the key has a default");
        let Some(mechanism) = Mechanism::from_name(text.text()).filter(|it| Mechanism::CLIENT.contains(it)) else {
            let supported = Mechanism::CLIENT.map(Mechanism::name).join(", ");
            return Err(unusable(format!("{} is not supported; use one of {supported}", text.text())));
        };
        let Some(module) = login_module(config, name, mechanism)? else {
            let prefix = format!("listener.name.{name}.{mechanism}").to_ascii_lowercase();
            return Err(unusable(format!("{mechanism} has no login module; set {prefix}.sasl.jaas.config")));
        };

        let mut properties = BTreeMap::new();
        for key in OAUTH_LOGIN_KEYS {
            if let Some(value) = config.values.mechanism_value(name, mechanism.name(), key) {
                properties.insert(key.into(), value.to_string());
            }
        }
        Ok(Some(Self { mechanism, options: module.options, properties }))
    }
}

/// Whether nodes without a secret could log in on the `controller` listener and the inter-broker listener.
pub(super) fn has_node_logins(config: &BrokerConfig, controller: &str) -> bool {
    NodeLogin::for_listener(config, controller).is_ok()
        && NodeLogin::for_listener(config, &config.values.inter_broker_name()).is_ok()
}

/// Whether the configuration has the key and the SASL settings that the protocol of a listener needs, and it would not be
/// the only way in without authentication.
pub(super) fn can_serve_clients(config: &BrokerConfig, listener: &str) -> bool {
    let lacks_key =
        config.listeners.uses(listener, SecurityProtocol::is_tls) && !config.values.has_static_key(listener);
    let lacks_sasl =
        config.listeners.uses(listener, SecurityProtocol::is_sasl) && SaslListener::new(config, listener).is_err();
    let is_bypass =
        !authenticates(config, listener) && config.listeners.iter().all(|it| authenticates(config, &it.name));
    !lacks_key && !lacks_sasl && !is_bypass
}

/// Returns the name of the controller listener, if the configuration describes it as completely as Kafka requires.
pub(super) fn complete_controller_listener(config: &BrokerConfig) -> Option<&String> {
    let name = config.listeners.controller_names.first()?;
    let is_bound =
        !config.values.has_role("controller") || config.listeners.controller().is_some_and(|it| it.name == *name);

    // As in Kafka, it is plaintext by default only while no protocol map is set.
    let has_protocol =
        config.listeners.protocol_of(name).is_some() || !config.values.is_set("listener.security.protocol.map");
    if is_bound && has_protocol { Some(name) } else { None }
}
