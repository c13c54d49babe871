//! Named listeners and their advertised addresses (KIP-103).

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use super::Endpoint;
use crate::config::{ConfigError, ConfigErrorKind, Value};
use crate::types::ListenerId;

/// The number of [`ListenerId`] values.
const LISTENERS_MAX: usize = 1 << u8::BITS;
const PROTOCOLS: &[&str] = &["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"];

/// The security protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityProtocol {
    /// Neither encryption nor authentication.
    Plaintext,
    /// TLS, optionally with client certificates.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL over TLS.
    SaslSsl,
}

impl SecurityProtocol {
    fn parse(name: &str) -> Option<Self> {
        [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl].into_iter().find(|it| it.name() == name)
    }

    /// Returns Kafka's name, such as `SASL_SSL`.
    #[must_use]
    pub fn name(self) -> &'static str {
        PROTOCOLS[self as usize]
    }

    /// Whether connections are encrypted.
    #[must_use]
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether clients authenticate with SASL.
    #[must_use]
    pub fn is_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

/// An element of `listeners` or `advertised.listeners`: `NAME://HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedEndpoint {
    /// The listener name, in upper case.
    pub name: String,
    /// The address.
    pub endpoint: Endpoint,
}

/// The listener settings of a broker.
#[derive(Clone, Debug, Default)]
pub struct Listeners {
    pub(super) configured: Vec<NamedEndpoint>,
    pub(super) advertised: Vec<NamedEndpoint>,
    pub(super) controller_names: Vec<String>,
    pub(super) protocols: BTreeMap<String, SecurityProtocol>,
}

impl Listeners {
    /// Returns the client listeners in [`ListenerId`] order. A validated configuration has at least one.
    pub fn iter(&self) -> impl Iterator<Item = &NamedEndpoint> {
        self.without_controllers(&self.configured)
    }

    /// Returns a client listener, or the controller listener for the id after theirs.
    ///
    /// # Panics
    /// If there is no such listener.
    #[must_use]
    pub fn get(&self, id: ListenerId) -> &NamedEndpoint {
        self.iter().nth(usize::from(id.0)).or_else(|| self.controller()).expect("the listener is configured")
    }

    pub(super) fn uses(&self, listener: &str, feature: fn(SecurityProtocol) -> bool) -> bool {
        self.protocol_of(listener).is_some_and(feature)
    }

    /// Returns the security protocol of a client listener.
    ///
    /// # Panics
    /// If there is no such listener, or the configuration has not been validated.
    #[must_use]
    pub fn protocol(&self, id: ListenerId) -> SecurityProtocol {
        self.protocol_of(&self.get(id).name).expect("the configuration is valid")
    }

    /// Returns the security protocol of a listener name, if one is defined.
    #[must_use]
    pub fn protocol_of(&self, name: &str) -> Option<SecurityProtocol> {
        self.protocols.get(name).copied().or_else(|| SecurityProtocol::parse(name))
    }

    /// Returns the entry of `advertised.listeners` for a listener name.
    #[must_use]
    pub fn advertised(&self, name: &str) -> Option<&Endpoint> {
        self.advertised.iter().find(|entry| entry.name == name).map(|entry| &entry.endpoint)
    }

    /// Returns the host and port to give to clients of `listener`: its advertised address, or else its listen address.
    ///
    /// Port 0 becomes `bound_port`, an empty host becomes `host_name`, and a wildcard address becomes `localhost`.
    #[must_use]
    pub fn resolve_advertised(&self, listener: &NamedEndpoint, host_name: &str, bound_port: u16) -> (String, u16) {
        let endpoint = self.advertised(&listener.name).unwrap_or(&listener.endpoint);
        let host = match endpoint.host.as_str() {
            "" => host_name,
            _ if endpoint.is_wildcard() => "localhost",
            host => host,
        };
        (host.into(), if endpoint.port == 0 { bound_port } else { endpoint.port })
    }

    /// Whether two listeners have `port`, one in IPv4 and one in IPv6 (KIP-797).
    #[must_use]
    pub fn is_port_shared(&self, port: u16) -> bool {
        port != 0 && self.configured.iter().filter(|listener| listener.endpoint.port == port).count() > 1
    }

    /// Checks that `listeners` can be overridden without silently disabling encryption or authentication.
    ///
    /// # Errors
    /// Fails if a client listener does not use PLAINTEXT.
    pub fn check_replaceable(&self) -> Result<(), ConfigError> {
        self.check_protocols()?;
        let mut protocols = self.iter().filter_map(|it| Some((&it.name, self.protocol_of(&it.name)?)));
        match protocols.find(|(_, protocol)| *protocol != SecurityProtocol::Plaintext) {
            Some((name, protocol)) => {
                let message = format!("listener {name} uses {}, so --listen cannot replace it", protocol.name());
                Err(ConfigError::new("listeners", message))
            }
            None => Ok(()),
        }
    }

    /// Whether a client listener or a controller listener uses SASL.
    #[must_use]
    pub fn has_sasl(&self) -> bool {
        let mut names = self.iter().map(|listener| &listener.name).chain(&self.controller_names);
        names.any(|name| self.protocol_of(name).is_some_and(SecurityProtocol::is_sasl))
    }

    /// Checks that every client listener has a security protocol.
    fn check_protocols(&self) -> Result<(), ConfigError> {
        let Some(NamedEndpoint { name, .. }) = self.iter().find(|it| self.protocol_of(&it.name).is_none()) else {
            return Ok(());
        };
        let message = format!(
            "no security protocol defined for listener {name}; add {name}:PLAINTEXT to listener.security.protocol.map"
        );
        Err(ConfigError::new("listeners", message))
    }

    /// Returns the first controller listener.
    pub(super) fn controller(&self) -> Option<&NamedEndpoint> {
        self.controller_names.iter().find_map(|name| self.configured.iter().find(|entry| entry.name == *name))
    }

    /// Returns the client listener named `name`.
    pub(super) fn inter_broker(&self, name: &str) -> Option<&NamedEndpoint> {
        self.iter().find(|entry| entry.name == name)
    }

    /// Whether any listener binds or advertises `host`.
    pub(super) fn has_host(&self, host: &str) -> bool {
        self.configured.iter().chain(&self.advertised).any(|entry| entry.endpoint.host == host)
    }

    /// Checks the constraints between the listener keys. `inter_broker` is the inter-broker listener's name.
    pub(super) fn check(&self, inter_broker: &str) -> Result<(), ConfigError> {
        self.check_protocols()?;
        self.check_ports()?;

        let advertised = if self.advertised.is_empty() { &self.configured } else { &self.advertised };
        let names = self.client_names(&self.configured);
        let advertised = self.client_names(advertised);
        for (key, names) in [("listeners", &names), ("advertised.listeners", &advertised)] {
            if names.is_empty() {
                return Err(ConfigError::new(key, "names no listener for clients, only the controller's"));
            }
        }

        if let Some(name) = advertised.iter().find(|name| !names.contains(name)) {
            let message = format!("names must be a subset of those in listeners ({}), got {name}", names.join(", "));
            return Err(ConfigError::new("advertised.listeners", message));
        }
        if !advertised.iter().any(|name| name.eq_ignore_ascii_case(inter_broker)) {
            let message = format!("{inter_broker} is not an advertised listener; use {}", advertised.join(" or "));
            return Err(ConfigError::new("inter.broker.listener.name", message));
        }
        Ok(())
    }

    /// Requires distinct ports, except for one IPv4 and one IPv6 address (KIP-797).
    fn check_ports(&self) -> Result<(), ConfigError> {
        let is_ipv4 = |endpoint: &Endpoint| endpoint.host.parse().ok().as_ref().map(IpAddr::is_ipv4);
        for (index, NamedEndpoint { name, endpoint }) in self.configured.iter().enumerate() {
            for other in &self.configured[..index] {
                let families_differ = is_ipv4(endpoint).zip(is_ipv4(&other.endpoint)).is_some_and(|(a, b)| a != b);
                if endpoint.port != 0 && endpoint.port == other.endpoint.port && !families_differ {
                    let message = format!(
                        "{} and {name} both use port {}; each listener needs a different port, unless one has an \
                         IPv4 and the other an IPv6 address",
                        other.name, endpoint.port
                    );
                    return Err(ConfigError::new("listeners", message));
                }
            }
        }
        Ok(())
    }

    fn client_names<'a>(&'a self, list: &'a [NamedEndpoint]) -> Vec<&'a str> {
        self.without_controllers(list).map(|entry| entry.name.as_str()).collect()
    }

    fn without_controllers<'a>(&'a self, list: &'a [NamedEndpoint]) -> impl Iterator<Item = &'a NamedEndpoint> {
        list.iter().filter(|entry| !self.controller_names.contains(&entry.name))
    }
}

/// Parses `listeners` or `advertised.listeners`. As in Kafka, identical entries count once.
pub(super) fn parse_endpoints(value: &Value) -> Result<Vec<NamedEndpoint>, ConfigErrorKind> {
    match value.list().len() {
        0 => return Err("must not be empty; for example, use PLAINTEXT://127.0.0.1:9092".into()),
        1..=LISTENERS_MAX => {}
        _ => return Err(format!("at most {LISTENERS_MAX} listeners are supported").into()),
    }

    let mut list: Vec<NamedEndpoint> = Vec::new();
    for text in value.list() {
        let malformed =
            || ConfigErrorKind::Malformed(text.into(), "NAME://HOST:PORT, such as PLAINTEXT://127.0.0.1:9092");
        let (name, endpoint) = text.split_once("://").filter(|(name, _)| !name.is_empty()).ok_or_else(malformed)?;
        let name = name.to_ascii_uppercase();
        let endpoint = Endpoint::parse(endpoint).map_err(|_| malformed())?;
        match list.iter().find(|entry| entry.name == name) {
            None => list.push(NamedEndpoint { name, endpoint }),
            Some(entry) if entry.endpoint == endpoint => {}
            Some(_) => return Err(format!("{name} appears twice; each listener needs a different name").into()),
        }
    }
    Ok(list)
}

/// Parses `listener.security.protocol.map`. The last entry for a name wins.
pub(super) fn parse_protocols(text: &str) -> Result<BTreeMap<String, SecurityProtocol>, ConfigErrorKind> {
    let parse = |pair: &str| {
        let (name, protocol) =
            pair.split_once(':').ok_or_else(|| ConfigErrorKind::Malformed(pair.into(), "NAME:PROTOCOL"))?;
        let name = name.trim().to_ascii_uppercase();
        let protocol = protocol.trim().to_ascii_uppercase();
        match SecurityProtocol::parse(&protocol) {
            Some(protocol) => Ok((name, protocol)),
            None => Err(ConfigErrorKind::NotOneOf(protocol.as_str().into(), PROTOCOLS)),
        }
    };
    text.split(',').map(str::trim).filter(|pair| !pair.is_empty()).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use crate::config::BrokerConfig;

    /// Returns the advertised addresses for `listeners|advertised.listeners|inter.broker.listener.name|KEY=VALUE`.
    /// Empty fields are left unset. The controller listener is `C://:9`, and port 0 binds port 7.
    fn advertised(case: &str) -> Result<String, ConfigError> {
        let fields: Vec<_> = case.split('|').collect();
        let listeners = format!("{},C://:9", fields[0]);
        let settings = [
            ("controller.listener.names", "C"),
            ("listener.security.protocol.map", "A:PLAINTEXT,B:PLAINTEXT,C:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL"),
            ("listeners", &listeners),
            ("advertised.listeners", fields[1]),
            ("inter.broker.listener.name", fields[2]),
        ];
        let extra = fields.get(3).and_then(|setting| setting.split_once('='));
        let mut config = BrokerConfig::default();
        for (key, value) in settings.into_iter().filter(|(_, value)| !value.is_empty()).chain(extra) {
            config.set(key, value)?;
        }
        config.validate()?;
        let addresses = config.listeners.iter().map(|listener| {
            let bound_port = if listener.endpoint.port == 0 { 7 } else { listener.endpoint.port };
            let (host, port) = config.listeners.resolve_advertised(listener, "host", bound_port);
            format!("{}://{}", listener.name, Endpoint { host, port })
        });
        Ok(addresses.collect::<Vec<_>>().join(","))
    }

    #[track_caller]
    fn assert_rejected(case: &str, expected: &str) {
        let error = advertised(case).expect_err(case).to_string();
        assert!(error.contains(expected), "{case}: {error}");
    }

    /// `KafkaConfig` of Kafka 4.4.0 accepts each case.
    #[test]
    fn accepts_like_kafka() {
        for (case, expected) in [
            ("A://:1,B://:2|A://a:3,B://b:4|A", "A://a:3,B://b:4"),
            ("A://:1,B://:2|B://b:4,A://a:3|B", "A://a:3,B://b:4"),
            ("a://:1,b://:2|a://a:3,B://b:4|a", "A://a:3,B://b:4"),
            ("A://:1,B://:2|A://a:3,B://a:3|A", "A://a:3,B://a:3"),
            ("A://:1,B://:2|A://:3,B://b:0|A", "A://host:3,B://b:2"),
            ("A://h:1,B://:2||A", "A://h:1,B://host:2"),
            ("PLAINTEXT://:1,B://:2||", "PLAINTEXT://host:1,B://host:2"),
            ("A://:1,A://:1||A", "A://host:1"),
            ("A://127.0.0.1:1,B://[::1]:1||A", "A://127.0.0.1:1,B://[::1]:1"),
            ("A://:0,B://:0||A", "A://host:7,B://host:7"),
            ("A://:1||A|listener.security.protocol.map=a:plaintext,C:PLAINTEXT", "A://host:1"),
            ("A://:1||A|listener.security.protocol.map=A:SSL,A:PLAINTEXT,C:PLAINTEXT", "A://host:1"),
        ] {
            assert_eq!(advertised(case).expect(case), expected, "{case}");
        }
    }

    /// `KafkaConfig` of Kafka 4.4.0 rejects each case.
    #[test]
    fn rejects_like_kafka() {
        for (case, expected) in [
            ("A://:1,B://:2|A://a:3|B", "inter.broker.listener.name: B is not an advertised listener; use A"),
            ("A://:1,B://:2||", "PLAINTEXT is not an advertised listener; use A or B"),
            ("A://:1||", "PLAINTEXT is not an advertised listener"),
            ("A://:1,B://:2||X", "X is not an advertised listener"),
            ("A://:1,B://:2||C", "C is not an advertised listener"),
            ("PLAINTEXT://:1|||security.inter.broker.protocol=SSL", "SSL is not an advertised listener"),
            ("A://:1||A|security.inter.broker.protocol=PLAINTEXT", "set only one"),
            ("A://:1,A://:2||A", "different name"),
            ("A://:1,B://:2|A://a:3,A://b:4|A", "advertised.listeners: A appears twice"),
            ("A://:1,B://:1||A", "different port"),
            ("A://127.0.0.1:1,B://127.0.0.2:1||A", "different port"),
            ("A://h:1,B://[::1]:1||A", "different port"),
            ("A://:9||A", "A and C both use port 9"),
            ("A://:1|A://a:3,B://b:4|A", "subset of those in listeners (A), got B"),
            ("A://:1|C://c:9|A", "advertised.listeners: names no listener for clients"),
            ("A://:1|A://0.0.0.0:1|A", "use a routable host"),
            ("A://:1,X://:2||A", "no security protocol defined for listener X"),
            ("A://:1||A|listener.security.protocol.map=A:PLAINTEXT,C:PLAINTEXT,B:TLS", "TLS"),
            ("A://:1||A|advertised.listeners=", "must not be empty"),
            ("A://:1||A|listeners=", "must not be empty"),
        ] {
            assert_rejected(case, expected);
        }
    }

    #[test]
    fn differences_from_kafka() {
        // Kafka lists no brokers to the clients of B.
        assert_eq!(advertised("A://:1,B://:2|A://a:3|A").unwrap(), "A://a:3,B://host:2");
        // Kafka rejects this case and accepts the next two.
        assert_eq!(advertised("A://0.0.0.0:1||A").unwrap(), "A://localhost:1");
        assert_rejected("A://:1|A://[::]:1|A", "use a routable host");
    }

    #[test]
    fn listener_count_is_limited() {
        let listeners: Vec<_> = (0..LISTENERS_MAX).map(|index| format!("L{index}://:0")).collect();
        assert_rejected(&format!("{}||", listeners.join(",")), "at most 256 listeners");
    }
}
