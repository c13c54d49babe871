//! Loaded settings, from which sessions are created.
//!
//! Session resumption is off, so every connection is verified against the current time and trust store.

use std::fmt;
use std::sync::Arc;

use rustls::client::{Resumption, UnbufferedClientConnection};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, UnbufferedServerConnection};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig};

use crate::certificate::{alternative_names, parse_fields, unix_time};
use crate::path::{Role, Trust};
use crate::revocation::RevocationLists;
use crate::settings::{CIPHER_SUITES, ENABLED_PROTOCOLS, IDENTIFICATION, KEYSTORE_LOCATION, TRUSTSTORE_LOCATION};
use crate::stores::{self, Identity};
use crate::verify::Verifier;
use crate::{Certificate, PrincipalRules, Session, SessionError, Settings, SettingsError, principal};

/// The server side of a listener.
pub struct ServerTls {
    config: Arc<ServerConfig>,
    identity: Identity,
    rules: PrincipalRules,
    crl_next_update: Option<UnixTime>,
}

impl ServerTls {
    /// Reads the stores. Blocks on files and key derivation.
    ///
    /// # Errors
    /// If there is no usable key, `ssl.client.auth` is on without a trust store, or a setting is invalid.
    pub fn new(settings: &Settings) -> Result<Self, SettingsError> {
        const CLIENT_AUTH: &str = "ssl.client.auth";
        let (provider, versions) = settings.provider(true)?;
        let identity = stores::identity(settings)?;
        let identity = identity.ok_or_else(|| SettingsError::new(KEYSTORE_LOCATION, "is required for TLS"))?;
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&versions);
        let builder = builder.map_err(|error| SettingsError::new(ENABLED_PROTOCOLS, error))?;
        let revoked = RevocationLists::load(settings)?;
        let crl_next_update = revoked.next_update();
        let builder = match (settings.get(CLIENT_AUTH).unwrap_or("none"), stores::trusted_certificates(settings)?) {
            ("none", _) => builder.with_no_client_auth(),
            (mode @ ("required" | "requested"), Some(trusted)) => builder
                .with_client_cert_verifier(Verifier::new(Trust::new(trusted, revoked, false), mode == "required")),
            // Kafka would accept the clients of every public authority.
            ("required" | "requested", None) => {
                return Err(SettingsError::new(TRUSTSTORE_LOCATION, format!("is required with {CLIENT_AUTH}")));
            }
            _ => return Err(SettingsError::new(CLIENT_AUTH, "must be required, requested or none")),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.key))));
        let algorithm = identity.key.key.algorithm();
        if !provider.cipher_suites.iter().any(|suite| suite.usable_for_signature_algorithm(algorithm)) {
            return Err(SettingsError::new(CIPHER_SUITES, "includes no suite for the type of the private key"));
        }
        config.ignore_client_order = settings.get(CIPHER_SUITES).is_some();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let rules = PrincipalRules::parse(settings.get(principal::KEY).unwrap_or("DEFAULT"))?;
        Ok(Self { config: Arc::new(config), identity, rules, crl_next_update })
    }

    /// Starts the handshake of an accepted connection.
    ///
    /// # Errors
    /// If rustls rejects the configuration.
    pub fn accept(&self) -> Result<Session, SessionError> {
        Ok(Session::server(UnbufferedServerConnection::new(self.config())?))
    }

    /// Returns the user name of an established session, or `None` if the client has no certificate.
    ///
    /// # Errors
    /// If no mapping rule matches.
    pub fn principal(&self, session: &Session) -> Result<Option<String>, SessionError> {
        let Some(der) = session.peer_certificate() else { return Ok(None) };
        let subject = Certificate::parse(der).map_err(rustls::Error::from)?.subject();
        self.rules.apply(&subject).map(Some).ok_or(SessionError::NoRule(subject))
    }

    /// Returns the rustls configuration.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    /// Returns the listener's certificate.
    pub fn certificate(&self) -> &Certificate {
        &self.identity.certificate
    }

    /// Returns the Unix time in seconds at which the certificate, or an intermediate in its chain, expires first.
    pub fn expiry(&self) -> u64 {
        let mut expiry = unix_time(self.certificate().fields().validity().not_after);
        for issuer in self.identity.key.cert[1..].iter().filter_map(|der| parse_fields(der).ok()) {
            // Peers use their own copy of a root.
            if issuer.subject() != issuer.issuer() {
                expiry = expiry.min(unix_time(issuer.validity().not_after));
            }
        }
        expiry.as_secs()
    }

    /// Returns the Unix time in seconds at which the first of the revocation lists is overdue, if any has such a time.
    pub fn crl_next_update(&self) -> Option<u64> {
        self.crl_next_update.map(|time| time.as_secs())
    }

    /// Checks that the certificate is currently valid.
    ///
    /// # Errors
    /// If it has expired or is not valid yet.
    pub fn check_validity(&self) -> Result<(), SettingsError> {
        let checked = self.certificate().check_validity(UnixTime::now());
        checked.map_err(|error| SettingsError::new(KEYSTORE_LOCATION, error))
    }

    /// Checks that this certificate may replace that of `old` at run time (KIP-226, KIP-978).
    ///
    /// # Errors
    /// If it is not currently valid, or changes names without `ssl.allow.dn.changes` or `ssl.allow.san.changes`.
    pub fn check_replaces(&self, old: &Self, settings: &Settings) -> Result<(), SettingsError> {
        let new = self.certificate();
        let old = old.certificate();
        if new.der() == old.der() {
            return Ok(());
        }
        self.check_validity()?;
        let rejected = |reason| Err(SettingsError::new(KEYSTORE_LOCATION, reason));
        if !new.subject().eq_ignore_ascii_case(&old.subject()) && !settings.is_true("ssl.allow.dn.changes") {
            return rejected("the DistinguishedName differs from the current one; see ssl.allow.dn.changes");
        }
        let [new, old] = [new.fields(), old.fields()];
        let keeps_names = alternative_names(&old).iter().all(|name| alternative_names(&new).contains(name));
        if !keeps_names && !settings.is_true("ssl.allow.san.changes") {
            return rejected("the SubjectAltNames lack some of the current ones; see ssl.allow.san.changes");
        }
        Ok(())
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServerTls").field(&self.certificate().subject()).finish()
    }
}

/// The client side of TLS connections. Cloning is cheap.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    verifier: Arc<Verifier>,
    subject: Option<Arc<str>>,
}

impl ClientTls {
    /// Reads the stores. Without a trust store, the system's authorities are trusted.
    ///
    /// # Errors
    /// If a store is unusable or a setting is invalid.
    pub fn new(settings: &Settings) -> Result<Self, SettingsError> {
        Self::load(settings, None)
    }

    /// Creates a client without a certificate for a listener with these `settings`, on this node and others. It trusts
    /// the certificate chain of `server` in addition to the trust store.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn anonymous(settings: &Settings, server: &ServerTls) -> Result<Self, SettingsError> {
        Self::load(settings, Some(server))
    }

    fn load(settings: &Settings, server: Option<&ServerTls>) -> Result<Self, SettingsError> {
        // As in Java, this key limits only the client side, and only if the enabled protocols leave a choice.
        let is_limited = settings.get("ssl.protocol") == Some("TLSv1.2");
        let (provider, versions) = settings.provider(!is_limited).or_else(|_| settings.provider(true))?;
        let verifies_name = match settings.raw(IDENTIFICATION).map(str::to_ascii_lowercase).as_deref() {
            None | Some("https") => true,
            Some("" | "none") => false,
            Some(_) => return Err(SettingsError::new(IDENTIFICATION, "must be https or empty")),
        };
        let trusted = stores::trusted_certificates(settings)?;
        let is_public = trusted.is_none();
        let mut trusted = trusted.unwrap_or_else(stores::system_certificates);
        let chain = server.iter().flat_map(|server| &server.identity.key.cert);
        trusted.extend(chain.filter_map(|der| Certificate::parse(der).ok()));
        let verifier = Verifier::new(Trust::new(trusted, RevocationLists::load(settings)?, is_public), verifies_name);
        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&versions);
        let builder = builder.map_err(|error| SettingsError::new(ENABLED_PROTOCOLS, error))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier.clone());
        let identity = if server.is_some() { None } else { stores::identity(settings)? };
        let subject = identity.as_ref().map(|identity| identity.certificate.subject().into());
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), verifier, subject })
    }

    /// Returns the subject of the client's certificate, if it has one.
    pub fn subject(&self) -> Option<&str> {
        self.subject.as_deref()
    }

    /// Starts a handshake with `host`, a DNS name or IP address.
    ///
    /// # Errors
    /// If `host` is neither.
    pub fn connect(&self, host: &str) -> Result<Session, SessionError> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| SessionError::HostName(host.to_owned()))?;
        Session::client(UnbufferedClientConnection::new(Arc::clone(&self.config), name)?)
    }

    pub(crate) fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config)
    }

    /// Checks that this client would trust the certificate of `server`, whatever its name.
    ///
    /// # Errors
    /// If it would not.
    pub fn check_trusts(&self, server: &ServerTls) -> Result<(), SettingsError> {
        let Identity { key, certificate } = &server.identity;
        let verified = self.verifier.trust.verify(Role::Server, certificate.der(), &key.cert[1..], UnixTime::now());
        verified.map_err(|error| SettingsError::new(TRUSTSTORE_LOCATION, format!("rejects the key store: {error}")))
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTls")
    }
}
