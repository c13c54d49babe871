//! The `ssl.*` keys, and the listeners that use TLS. The engine reads the stores.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::keys::looked_up as key;
use super::{BrokerConfig, SecurityProtocol};
use crate::config::Kind::{self, Choice, Class, List, Password, Text};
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

impl BrokerConfig {
    /// Returns the settings of every listener that uses TLS. Dynamic updates change only their values.
    #[must_use]
    pub fn tls_listeners(&self) -> Vec<TlsSettings> {
        let mut listeners = Vec::new();
        let mut add =
            |listener: String, role| listeners.push(TlsSettings { values: self.tls_values(&listener), listener, role });

        if self.has_role("broker") {
            for (id, listener) in (0..=u8::MAX).zip(self.listeners.iter()) {
                if self.uses(&listener.name, SecurityProtocol::is_tls) {
                    add(listener.name.clone(), TlsRole::Client(ListenerId(id)));
                }
            }
        }

        for listener in self.peer_tls_listeners() {
            add(listener.clone(), TlsRole::Peer { listener });
        }

        if self.explicit(ADMIN_PROTOCOL).is_some_and(|protocol| protocol == "SSL") {
            add("ADMIN".into(), TlsRole::Admin);
        }
        listeners
    }

    /// Returns the listener names with whose keys this node accepts or opens connections between nodes.
    fn peer_tls_listeners(&self) -> BTreeSet<String> {
        let Some(cluster) = &self.cluster else {
            let controller = self.controller_listener().map(|id| self.listeners.get(id).name.clone());
            return controller.into_iter().filter(|name| self.uses(name, SecurityProtocol::is_tls)).collect();
        };
        let Some(internal) = &cluster.listeners else { return self.peer_tls_listener().into_iter().collect() };

        let mut names: BTreeSet<_> = internal.inter_broker.iter().cloned().collect();
        // A broker may have only a trust store for the controller listener.
        if cluster.is_controller || self.has_static_key(&internal.controller) {
            names.insert(internal.controller.clone());
        }
        names.retain(|name| self.uses(name, SecurityProtocol::is_tls));
        if internal.admits_peer_listeners {
            names.extend(self.peer_tls_listener());
        }
        names
    }

    /// Whether the static configuration has a private key for the listener.
    pub(super) fn has_static_key(&self, listener: &str) -> bool {
        let prefix = format!("listener.name.{}.", listener.to_ascii_lowercase());
        let keys = ["ssl.keystore.location", "ssl.keystore.key"];
        keys.iter().any(|key| self.is_set(key) || self.per_listener.contains_key(&format!("{prefix}{key}")))
    }

    /// Whether the listener name has a protocol under which every connection has a principal other than `ANONYMOUS`.
    #[must_use]
    pub fn authenticates(&self, listener: &str) -> bool {
        self.uses(listener, SecurityProtocol::is_sasl)
            || (self.uses(listener, SecurityProtocol::is_tls) && self.requires_certificates(listener))
    }

    fn requires_certificates(&self, listener: &str) -> bool {
        self.tls_values(listener).get(CLIENT_AUTH).is_some_and(|mode| mode == "required")
    }

    /// Returns the effective `ssl.*` settings of a listener name, by key.
    #[must_use]
    pub fn tls_values(&self, listener: &str) -> BTreeMap<&'static str, String> {
        let value = |key| Some((key, self.listener_value(listener, key)?.to_string()));
        let keys = TLS_KEYS.iter().map(|row| row.name).filter(|key| key.starts_with("ssl."));
        let mut values: BTreeMap<_, _> = keys.filter_map(value).collect();
        // A SASL listener asks for certificates only if the key has its prefix (KIP-684).
        if self.uses(listener, SecurityProtocol::is_sasl)
            && self.prefixed_value(&format!("listener.name.{listener}.{CLIENT_AUTH}")).is_none()
        {
            values.remove(CLIENT_AUTH);
        }
        values
    }

    /// Rejects `ssl.client.auth` for a listener that does not exist: a misspelt name would leave the real one open.
    pub(super) fn check_client_auth_prefixes(&self) -> Result<(), ConfigError> {
        if !self.has_role("broker") || !self.listeners.iter().any(|it| self.uses(&it.name, SecurityProtocol::is_tls)) {
            return Ok(());
        }
        for (key, value) in &self.per_listener {
            if let Some((name, CLIENT_AUTH)) = self.unknown_listener(key)
                && value.text() != "none"
            {
                let names = self.listener_names().collect::<Vec<_>>().join(", ");
                return Err(ConfigError::new(key, format!("no listener is named {name}; use {names}")));
            }
        }
        Ok(())
    }

    /// Splits `listener.name.<listener>.<key>` if there is no such listener.
    pub(super) fn unknown_listener<'a>(&self, key: &'a str) -> Option<(&'a str, &'a str)> {
        let parts = key.strip_prefix("listener.name.")?.split_once('.');
        parts.filter(|(name, _)| !self.listener_names().any(|it| it.eq_ignore_ascii_case(name)))
    }

    fn listener_names(&self) -> impl Iterator<Item = &str> {
        let names = self.listeners.iter().map(|it| &it.name).chain(&self.listeners.controller_names);
        names.map(String::as_str).chain(["PEER", "ADMIN"])
    }

    pub(super) fn uses(&self, listener: &str, feature: fn(SecurityProtocol) -> bool) -> bool {
        self.listeners.protocol_of(listener).is_some_and(feature)
    }

    /// Returns the listeners whose traffic a peer listener takes over: the controller's, then the inter-broker one.
    fn replaced_listeners(&self) -> impl Iterator<Item = String> {
        self.listeners.controller_names.first().cloned().into_iter().chain([self.inter_broker_name()])
    }

    /// Returns the listener name whose `ssl.*` settings apply to a peer listener, if that uses TLS. Without one, no connection
    /// between nodes uses TLS.
    pub fn peer_tls_listener(&self) -> Option<String> {
        match self.explicit(PEER_PROTOCOL) {
            Some(protocol) if protocol == "SSL" => Some("PEER".into()),
            Some(_) => None,
            None => self.replaced_listeners().find(|name| self.uses(name, SecurityProtocol::is_tls)),
        }
    }

    /// Checks that a peer listener without a shared secret authenticates nodes as strongly as Kafka's would be.
    pub(super) fn check_without_peer_secret(&self, peer_listen: &super::Endpoint) -> Result<(), ConfigError> {
        let is_mutual = |name: String| self.requires_certificates(&name);
        let reason = match self.replaced_listeners().find(|name| self.uses(name, SecurityProtocol::is_sasl)) {
            Some(name) => format!("listener {name} uses SASL, but a peer listener does not"),
            None if peer_listen.is_loopback() || self.peer_tls_listener().is_some_and(is_mutual) => return Ok(()),
            None => format!("the peer listener {peer_listen} is not on loopback and does not use mutual TLS"),
        };
        let message = format!(
            "{reason}, so all nodes need the same secret; create one with `head -c 32 /dev/urandom | base64 > FILE` and \
             pass --peer-secret-file FILE"
        );
        Err(ConfigError::new("corelog.peer.secret", message))
    }
}

/// The broker keys for TLS.
#[rustfmt::skip]
pub(super) const TLS_KEYS: &[ConfigKey<BrokerConfig>] = &[
    key(ADMIN_PROTOCOL, Choice(&["PLAINTEXT", "SSL"]), Some("PLAINTEXT"),
        "Whether metrics and health checks use HTTPS, with the settings of the listener name ADMIN."),
    key(PEER_PROTOCOL, Choice(&["PLAINTEXT", "SSL"]), None,
        "Whether the peer listener uses TLS, with the settings of the listener name PEER. By default it uses \
         those of the controller listener or else the inter-broker listener, if it uses TLS."),
    key("ssl.allow.dn.changes", Kind::Boolean, Some("false"),
        "Whether a reloaded certificate may have another distinguished name."),
    key("ssl.allow.san.changes", Kind::Boolean, Some("false"),
        "Whether a reloaded certificate may lack alternative names of the old one."),
    key("ssl.cipher.suites", List(&[]), Some(""), "Allowed cipher suites in order of preference; empty for all."),
    key(CLIENT_AUTH, Choice(&["required", "requested", "none"]), Some("none"), "Whether clients need a certificate."),
    key("ssl.crl.location", Text, None,
        "Path of certificate revocation lists in PEM or DER, which is reloaded when it changes. Kafka lacks this key."),
    key("ssl.enabled.protocols", List(&[]), Some("TLSv1.2,TLSv1.3"), "Allowed TLS versions. Older ones are ignored."),
    key("ssl.endpoint.identification.algorithm", Text, Some("https"),
        "Whether the host names of other nodes are verified: https, or empty."),
    key("ssl.engine.factory.class", Class, None, "TLS engine factory class. Only Kafka's default is supported."),
    key("ssl.key.password", Password, None, "Password of the private key."),
    key("ssl.keymanager.algorithm", Text, Some("SunX509"), "Key manager algorithm. Only Java's own are supported."),
    key("ssl.keystore.certificate.chain", Password, None, "The certificate and its issuers, as PEM text."),
    key("ssl.keystore.key", Password, None, "The private key, as PEM text."),
    key("ssl.keystore.location", Text, None, "Path of the key store, which is reloaded when it changes."),
    key("ssl.keystore.password", Password, None, "Key store password."),
    key("ssl.keystore.type", Text, Some("JKS"), "Key store format: JKS, PKCS12 or PEM."),
    key("ssl.principal.mapping.rules", Text, Some("DEFAULT"), "Rules that map certificate subjects to user names."),
    key("ssl.protocol", Text, Some("TLSv1.3"), "The newest TLS version of outgoing connections."),
    key("ssl.trustmanager.algorithm", Text, Some("PKIX"), "Trust manager algorithm. Only Java's own are supported."),
    key("ssl.truststore.certificates", Password, None, "Trusted certificates, as PEM text."),
    key("ssl.truststore.location", Text, None, "Path of the trust store, which is reloaded when it changes."),
    key("ssl.truststore.password", Password, None, "Trust store password."),
    key("ssl.truststore.type", Text, Some("JKS"), "Trust store format: JKS, PKCS12 or PEM."),
];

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
        let peer = config.tls_listeners().into_iter().find(|it| matches!(it.role, TlsRole::Peer { .. }));
        Ok(peer.map(|it| format!("{} {}", it.listener, it.values.get(CLIENT_AUTH).map_or("none", String::as_str))))
    }

    #[test]
    fn client_authentication_needs_an_existing_listener() {
        for (listener, is_valid) in [("a", true), ("peer", true), ("ssl", false)] {
            let mut config = BrokerConfig::default();
            config.set("listeners", "A://:1").unwrap();
            config.set("listener.security.protocol.map", "A:SSL").unwrap();
            config.set(&format!("listener.name.{listener}.{CLIENT_AUTH}"), "required").unwrap();
            assert_eq!(config.check_client_auth_prefixes().is_ok(), is_valid, "{listener}");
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
