//! The `ssl.*` keys, and the listeners that use TLS. The engine reads the stores.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::{BrokerConfig, SecurityProtocol};
use crate::config::key::keys;
use crate::config::{ConfigError, ConfigKey};
use crate::types::ListenerId;

const CLIENT_AUTH: &str = "ssl.client.auth";
pub(super) const PEER_PROTOCOL: &str = "corelog.peer.security.protocol";
const ADMIN_PROTOCOL: &str = "corelog.admin.security.protocol";

/// The purpose of a TLS listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TlsRole {
    /// A listener for Kafka clients.
    Client(ListenerId),
    /// Connections to and from other nodes.
    Peer {
        /// The listener name whose settings apply.
        listener: String,
    },
    /// The HTTP server for metrics and health checks.
    Admin,
}

/// The effective `ssl.*` settings of a listener. `Debug` omits the values.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsSettings {
    /// The name in `listener.name.<name>.ssl.*`, in upper case.
    pub listener: String,
    /// The listener's purpose.
    pub role: TlsRole,
    /// Values by key, without a prefix.
    pub values: BTreeMap<&'static str, String>,
}

impl fmt::Debug for TlsSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TlsSettings").field(&self.listener).field(&self.role).finish_non_exhaustive()
    }
}

/// Whether the key can be changed at run time, per broker and with a listener prefix (KIP-226).
pub(in crate::config) fn is_reloadable(key: &str) -> bool {
    ["ssl.key.", "ssl.keystore.", "ssl.truststore."].iter().any(|prefix| key.starts_with(prefix))
}

impl TlsSettings {
    /// Returns the settings of every listener that uses TLS. Dynamic updates change only their values.
    #[must_use]
    pub fn all(config: &BrokerConfig) -> Vec<Self> {
        let mut listeners = Vec::new();
        let mut add = |listener: String, role| {
            listeners.push(Self { values: Self::values_of(config, &listener), listener, role })
        };

        if config.values.has_role("broker") {
            for (id, listener) in (0..=u8::MAX).zip(config.listeners.iter()) {
                if config.listeners.uses(&listener.name, SecurityProtocol::is_tls) {
                    add(listener.name.clone(), TlsRole::Client(ListenerId(id)));
                }
            }
        }

        for listener in peer_tls_listeners(config) {
            add(listener.clone(), TlsRole::Peer { listener });
        }

        if config.values.explicit(ADMIN_PROTOCOL).is_some_and(|protocol| protocol == "SSL") {
            add("ADMIN".into(), TlsRole::Admin);
        }
        listeners
    }

    /// Returns the effective `ssl.*` settings of a listener name, by key.
    #[must_use]
    pub fn values_of(config: &BrokerConfig, listener: &str) -> BTreeMap<&'static str, String> {
        let value = |key| Some((key, config.values.listener_value(listener, key)?.to_string()));
        let keys = TLS_KEYS.iter().map(|row| row.name).filter(|key| key.starts_with("ssl."));
        let mut values: BTreeMap<_, _> = keys.filter_map(value).collect();
        // A SASL listener asks for certificates only if the key has its prefix (KIP-684).
        if config.listeners.uses(listener, SecurityProtocol::is_sasl)
            && config.values.prefixed_value(&format!("listener.name.{listener}.{CLIENT_AUTH}")).is_none()
        {
            values.remove(CLIENT_AUTH);
        }
        values
    }

    /// Returns the listener name whose `ssl.*` settings apply to a peer listener, if that uses TLS. Without one, no connection
    /// between nodes uses TLS.
    pub fn peer_listener(config: &BrokerConfig) -> Option<String> {
        match config.values.explicit(PEER_PROTOCOL) {
            Some(protocol) if protocol == "SSL" => Some("PEER".into()),
            Some(_) => None,
            None => replaced_listeners(config).find(|name| config.listeners.uses(name, SecurityProtocol::is_tls)),
        }
    }
}

/// Returns the listener names with whose keys this node accepts or opens connections between nodes.
fn peer_tls_listeners(config: &BrokerConfig) -> BTreeSet<String> {
    let Some(cluster) = &config.cluster else {
        let controller = config.controller_listener().map(|id| config.listeners.get(id).name.clone());
        return controller.into_iter().filter(|name| config.listeners.uses(name, SecurityProtocol::is_tls)).collect();
    };
    let Some(internal) = &cluster.listeners else { return TlsSettings::peer_listener(config).into_iter().collect() };

    let mut names: BTreeSet<_> = internal.inter_broker.iter().cloned().collect();
    // A broker may have only a trust store for the controller listener.
    if cluster.is_controller || config.values.has_static_key(&internal.controller) {
        names.insert(internal.controller.clone());
    }
    names.retain(|name| config.listeners.uses(name, SecurityProtocol::is_tls));
    if internal.admits_peer_listeners {
        names.extend(TlsSettings::peer_listener(config));
    }
    names
}

/// Whether the listener name has a protocol under which every connection has a principal other than `ANONYMOUS`.
#[must_use]
pub fn authenticates(config: &BrokerConfig, listener: &str) -> bool {
    config.listeners.uses(listener, SecurityProtocol::is_sasl)
        || (config.listeners.uses(listener, SecurityProtocol::is_tls) && requires_certificates(config, listener))
}

fn requires_certificates(config: &BrokerConfig, listener: &str) -> bool {
    TlsSettings::values_of(config, listener).get(CLIENT_AUTH).is_some_and(|mode| mode == "required")
}

/// Rejects `ssl.client.auth` for a listener that does not exist: a misspelt name would leave the real one open.
pub(super) fn check_client_auth_prefixes(config: &BrokerConfig) -> Result<(), ConfigError> {
    if !config.values.has_role("broker")
        || !config.listeners.iter().any(|it| config.listeners.uses(&it.name, SecurityProtocol::is_tls))
    {
        return Ok(());
    }
    for (key, value) in &config.values.per_listener {
        if let Some((name, CLIENT_AUTH)) = unknown_listener(config, key)
            && value.text() != "none"
        {
            let names = listener_names(config).collect::<Vec<_>>().join(", ");
            return Err(ConfigError::new(key, format!("no listener is named {name}; use {names}")));
        }
    }
    Ok(())
}

/// Splits `listener.name.<listener>.<key>` if there is no such listener.
pub(super) fn unknown_listener<'a>(config: &BrokerConfig, key: &'a str) -> Option<(&'a str, &'a str)> {
    let parts = key.strip_prefix("listener.name.")?.split_once('.');
    parts.filter(|(name, _)| !listener_names(config).any(|it| it.eq_ignore_ascii_case(name)))
}

fn listener_names(config: &BrokerConfig) -> impl Iterator<Item = &str> {
    let names = config.listeners.iter().map(|it| &it.name).chain(&config.listeners.controller_names);
    names.map(String::as_str).chain(["PEER", "ADMIN"])
}

/// Returns the listeners whose traffic a peer listener takes over: the controller's, then the inter-broker one.
fn replaced_listeners(config: &BrokerConfig) -> impl Iterator<Item = String> {
    config.listeners.controller_names.first().cloned().into_iter().chain([config.values.inter_broker_name()])
}

/// Checks that a peer listener without a shared secret authenticates nodes as strongly as Kafka's would be.
pub(super) fn check_without_peer_secret(
    config: &BrokerConfig,
    peer_listen: &super::Endpoint,
) -> Result<(), ConfigError> {
    let is_mutual = |name: String| requires_certificates(config, &name);
    let reason = match replaced_listeners(config).find(|name| config.listeners.uses(name, SecurityProtocol::is_sasl)) {
        Some(name) => format!("listener {name} uses SASL, but a peer listener does not"),
        None if peer_listen.is_loopback() || TlsSettings::peer_listener(config).is_some_and(is_mutual) => return Ok(()),
        None => format!("the peer listener {peer_listen} is not on loopback and does not use mutual TLS"),
    };
    let message = format!(
        "{reason}, so all nodes need the same secret; create one with `head -c 32 /dev/urandom | base64 > FILE` and \
             pass --peer-secret-file FILE"
    );
    Err(ConfigError::new("corelog.peer.secret", message))
}

/// The broker keys for TLS.
#[rustfmt::skip]
pub(super) const TLS_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    ADMIN_PROTOCOL, Choice(&["PLAINTEXT", "SSL"]) => Some("PLAINTEXT"),
        "Whether metrics and health checks use HTTPS, with the settings of the listener name ADMIN.", LookedUp;
    PEER_PROTOCOL, Choice(&["PLAINTEXT", "SSL"]) => None,
        "Whether the peer listener uses TLS, with the settings of the listener name PEER. By default it uses those of \
         the controller listener or else the inter-broker listener, if it uses TLS.", LookedUp;
    "ssl.allow.dn.changes", Boolean => Some("false"),
        "Whether a reloaded certificate may have another distinguished name.", LookedUp;
    "ssl.allow.san.changes", Boolean => Some("false"),
        "Whether a reloaded certificate may lack alternative names of the old one.", LookedUp;
    "ssl.cipher.suites", List(&[]) => Some(""),
        "Allowed cipher suites in order of preference; empty for all.", LookedUp;
    CLIENT_AUTH, Choice(&["required", "requested", "none"]) => Some("none"),
        "Whether clients need a certificate.", LookedUp;
    "ssl.crl.location", Text => None,
        "Path of certificate revocation lists in PEM or DER, which is reloaded when it changes. Kafka lacks this key.",
        LookedUp;
    "ssl.enabled.protocols", List(&[]) => Some("TLSv1.2,TLSv1.3"),
        "Allowed TLS versions. Older ones are ignored.", LookedUp;
    "ssl.endpoint.identification.algorithm", Text => Some("https"),
        "Whether the host names of other nodes are verified: https, or empty.", LookedUp;
    "ssl.engine.factory.class", Class => None,
        "TLS engine factory class. Only Kafka's default is supported.", LookedUp;
    "ssl.key.password", Password => None,
        "Password of the private key.", LookedUp;
    "ssl.keymanager.algorithm", Text => Some("SunX509"),
        "Key manager algorithm. Only Java's own are supported.", LookedUp;
    "ssl.keystore.certificate.chain", Password => None,
        "The certificate and its issuers, as PEM text.", LookedUp;
    "ssl.keystore.key", Password => None,
        "The private key, as PEM text.", LookedUp;
    "ssl.keystore.location", Text => None,
        "Path of the key store, which is reloaded when it changes.", LookedUp;
    "ssl.keystore.password", Password => None,
        "Key store password.", LookedUp;
    "ssl.keystore.type", Text => Some("JKS"),
        "Key store format: JKS, PKCS12 or PEM.", LookedUp;
    "ssl.principal.mapping.rules", Text => Some("DEFAULT"),
        "Rules that map certificate subjects to user names.", LookedUp;
    "ssl.protocol", Text => Some("TLSv1.3"),
        "The newest TLS version of outgoing connections.", LookedUp;
    "ssl.trustmanager.algorithm", Text => Some("PKIX"),
        "Trust manager algorithm. Only Java's own are supported.", LookedUp;
    "ssl.truststore.certificates", Password => None,
        "Trusted certificates, as PEM text.", LookedUp;
    "ssl.truststore.location", Text => None,
        "Path of the trust store, which is reloaded when it changes.", LookedUp;
    "ssl.truststore.password", Password => None,
        "Trust store password.", LookedUp;
    "ssl.truststore.type", Text => Some("JKS"),
        "Trust store format: JKS, PKCS12 or PEM.", LookedUp;
};

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "listeners=A://:1,C://h:2 controller.listener.names=C inter.broker.listener.name=A \
                        corelog.peer.seeds=x:2,y:2";
    const SECRET: &str = "corelog.peer.secret=0123456789abcdef";
    const MUTUAL: &str = "ssl.client.auth=required";

    /// Returns the listener name and client authentication of peer connections.
    fn peers(protocols: &str, settings: &str) -> Result<Option<String>, String> {
        let mut config = BrokerConfig::default();
        config.set("listener.security.protocol.map", protocols).unwrap();
        for (key, value) in NODE.split_whitespace().chain(settings.split(' ')).filter_map(|it| it.split_once('=')) {
            config.set(key, value).unwrap();
        }
        config.derive_cluster("h").map_err(|error| error.to_string())?;
        let peer = TlsSettings::all(&config).into_iter().find(|it| matches!(it.role, TlsRole::Peer { .. }));
        Ok(peer.map(|it| format!("{} {}", it.listener, it.values.get(CLIENT_AUTH).map_or("none", String::as_str))))
    }

    #[test]
    fn client_authentication_needs_an_existing_listener() {
        for (listener, is_valid) in [("a", true), ("peer", true), ("ssl", false)] {
            let mut config = BrokerConfig::default();
            config.set("listeners", "A://:1").unwrap();
            config.set("listener.security.protocol.map", "A:SSL").unwrap();
            config.set(&format!("listener.name.{listener}.{CLIENT_AUTH}"), "required").unwrap();
            assert_eq!(check_client_auth_prefixes(&config).is_ok(), is_valid, "{listener}");
        }
    }

    #[test]
    fn peers_are_as_secure_as_the_listeners_that_they_replace() {
        for (protocols, settings, expected) in [
            ("A:PLAINTEXT,C:PLAINTEXT", SECRET, None),
            ("A:SSL,C:SSL", SECRET, Some("C none")),
            ("A:SSL,C:PLAINTEXT", MUTUAL, Some("A required")),
            ("A:PLAINTEXT,C:SASL_SSL", &format!("{SECRET} {MUTUAL}"), Some("C none")),
            ("A:SSL,C:SSL", &format!("{SECRET} {PEER_PROTOCOL}=PLAINTEXT"), None),
            ("A:SSL,C:SSL", &format!("{PEER_PROTOCOL}=SSL listener.name.peer.{MUTUAL}"), Some("PEER required")),
        ] {
            assert_eq!(peers(protocols, settings), Ok(expected.map(String::from)), "{protocols} {settings}");
        }
        for (protocols, settings, expected) in [
            ("A:SSL,C:SSL", "ssl.client.auth=requested", "does not use mutual TLS"),
            ("A:PLAINTEXT,C:PLAINTEXT", MUTUAL, "does not use mutual TLS"),
            ("A:SASL_SSL,C:SSL", MUTUAL, "listener A uses SASL"),
        ] {
            assert!(peers(protocols, settings).is_err_and(|error| error.contains(expected)), "{protocols} {settings}");
        }
    }
}
