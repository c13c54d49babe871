//! SASL and delegation token configuration. All of it is static.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_metadata::MetadataRecord;
use corelog_wire::sasl::jaas::{self, JaasError, LoginModule};
use corelog_wire::sasl::scram::ScramHash;
use corelog_wire::sasl::{Mechanism, SecretBytes};

use super::BrokerConfig;
use crate::config::key::{I32_MAX, keys};
use crate::config::{ConfigError, ConfigKey, Value};
use crate::types::{ListenerId, Micros};

/// The key that names a JAAS file. The engine passes the file's text to [`SaslConfig::set_jaas_file`].
pub const JAAS_FILE_KEY: &str = "corelog.sasl.jaas.file";

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const JAAS: &str = "sasl.jaas.config";
const CALLBACK_HANDLER: &str = "sasl.server.callback.handler.class";
const JWT_VALIDATOR: &str = "sasl.oauthbearer.jwt.validator.class";
const JWKS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const KERBEROS_RULES: &str = "sasl.kerberos.principal.to.local.rules";
const INITIAL_USER: &str = "corelog.sasl.initial.user";
const INITIAL_PASSWORD: &str = "corelog.sasl.initial.password";

/// The classes in `org.apache.kafka.common.security` whose behaviour is built in.
const BUILT_IN_CLASSES: &[&str] = &[
    "authenticator.SaslServerCallbackHandler",
    "plain.internals.PlainServerCallbackHandler",
    "scram.internals.ScramServerCallbackHandler",
    "oauthbearer.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.BrokerJwtValidator",
    "oauthbearer.DefaultJwtValidator",
];

/// The SASL settings that all listeners have in common.
#[derive(Clone, Debug, Default)]
pub struct SaslConfig {
    /// `connection.failed.authentication.delay.ms`.
    pub failure_delay_ms: u64,
    /// `corelog.sasl.timeout.ms`.
    pub timeout_ms: u64,
    /// `corelog.sasl.pending.connections.max`.
    pub pending_max: usize,
    /// `corelog.sasl.initial.user`, or empty.
    pub initial_user: String,
    /// `corelog.sasl.initial.password`, or empty.
    pub initial_password: SecretBytes,
    /// `delegation.token.secret.key`; `None` disables delegation tokens.
    pub token_key: Option<SecretBytes>,
    /// `delegation.token.max.lifetime.ms`.
    pub token_lifetime_ms: i64,
    /// `delegation.token.expiry.time.ms`.
    pub token_validity_ms: i64,
    /// `delegation.token.expiry.check.interval.ms`.
    pub token_retention_ms: i64,
    /// The records that create the [initial users](super::InitialCredential) in a cluster without users. Recovery derives them.
    pub initial_user_records: Vec<MetadataRecord>,
    jaas_file: BTreeMap<String, Vec<LoginModule>>,
}

impl SaslConfig {
    /// Sets the JAAS file, which applies to the listeners without `sasl.jaas.config`.
    ///
    /// # Errors
    /// Fails on a syntax error.
    pub fn set_jaas_file(&mut self, text: &str) -> Result<(), JaasError> {
        self.jaas_file = jaas::parse_file(text)?;
        Ok(())
    }

    /// Whether a JAAS file with at least one section was set.
    #[must_use]
    pub fn has_jaas_file(&self) -> bool {
        !self.jaas_file.is_empty()
    }

    /// Returns the secret of the delegation token `id`, unless tokens are disabled. Kafka derives the same.
    #[must_use]
    pub fn token_hmac(&self, id: &str) -> Option<SecretBytes> {
        self.token_key.as_ref().map(|key| ScramHash::Sha512.hmac(key.expose(), id.as_bytes()))
    }
}

/// The SASL settings of one listener.
#[derive(Clone, Debug)]
pub struct SaslListener {
    /// The enabled mechanisms, each with its `connections.max.reauth.ms` if that is positive.
    pub mechanisms: Vec<(Mechanism, Option<Micros>)>,
    /// `sasl.server.max.receive.size`.
    pub frame_bytes_max: usize,
    /// The SHA-256 digest of each PLAIN user's password.
    pub plain_users: BTreeMap<String, SecretBytes>,
    /// Present if OAUTHBEARER is enabled.
    pub oauth: Option<OAuthConfig>,
    /// Present if GSSAPI is enabled.
    pub kerberos: Option<KerberosConfig>,
}

/// The Kerberos settings of one listener.
#[derive(Clone, Debug)]
pub struct KerberosConfig {
    /// The broker's principal, such as `kafka/a.example.com@EXAMPLE.COM`. The realm is optional.
    pub principal: String,
    /// The path of the keytab; `None` for the system's.
    pub keytab: Option<String>,
    /// `sasl.kerberos.principal.to.local.rules`. The engine parses them.
    pub rules: Vec<String>,
}

/// The `sasl.oauthbearer.*` settings of one listener.
#[derive(Clone, Debug)]
pub struct OAuthConfig {
    /// The `https:`, `http:` or `file:` URL of the provider's public keys.
    pub jwks_url: String,
    /// The interval at which the keys are reloaded.
    pub refresh_ms: u64,
    /// The first and the longest pause after a failure to load them.
    pub retry_backoff_ms: (u64, u64),
    /// The required issuer, if any.
    pub issuer: Option<String>,
    /// The accepted audiences; empty for any.
    pub audiences: Vec<String>,
    /// The claim that holds the user name.
    pub subject_claim: String,
    /// The claim that holds the scopes.
    pub scope_claim: String,
    /// The tolerance for a token's times.
    pub clock_skew_ms: i64,
    /// The login module, whose `ssl.*` options apply to `jwks_url`.
    pub module: Option<LoginModule>,
}

impl SaslListener {
    /// Returns the SASL settings of each client listener in [`ListenerId`] order, or `None` if it does not use SASL.
    /// Those of the [controller listener](BrokerConfig::controller_listener) follow.
    ///
    /// # Errors
    /// Fails if a setting cannot be honoured. [`BrokerConfig::validate`] reports the same.
    pub fn all(config: &BrokerConfig) -> Result<Vec<Option<Self>>, ConfigError> {
        if config.sasl.initial_user.is_empty() != config.sasl.initial_password.expose().is_empty() {
            return Err(ConfigError::new(INITIAL_USER, format!("must be set together with {INITIAL_PASSWORD}")));
        }

        let mut settings = Vec::new();
        for (id, listener) in (0..=u8::MAX).zip(config.listeners.iter()) {
            let is_sasl = config.listeners.protocol(ListenerId(id)).is_sasl();
            settings.push(if is_sasl { Some(Self::new(config, &listener.name)?) } else { None });
        }
        if let Some(id) = config.controller_listener() {
            let name = &config.listeners.get(id).name;
            let is_sasl = config.listeners.uses(name, super::SecurityProtocol::is_sasl);
            settings.push(if is_sasl { Some(Self::new(config, name)?) } else { None });
        }
        Ok(settings)
    }

    pub(super) fn new(config: &BrokerConfig, listener: &str) -> Result<Self, ConfigError> {
        let value = |key| config.values.listener_value(listener, key).expect("the key has a default");
        let frame_bytes_max = value("sasl.server.max.receive.size").size();
        let mut sasl =
            Self { mechanisms: Vec::new(), frame_bytes_max, plain_users: BTreeMap::new(), oauth: None, kerberos: None };

        let unusable = |problem: &str| {
            let supported = Mechanism::ALL.map(Mechanism::name).join(", ");
            ConfigError::new(MECHANISMS, format!("listener {listener}: {problem}; enable any of {supported}"))
        };
        for name in value(MECHANISMS).list() {
            let mechanism = Mechanism::from_name(name).ok_or_else(|| unusable(&format!("{name} is not supported")))?;
            let settings = MechanismSettings { config, listener, mechanism };
            settings.check_class(CALLBACK_HANDLER)?;
            let module = settings.login_module()?;
            match mechanism {
                Mechanism::Plain => sasl.plain_users = settings.plain_users(module)?,
                Mechanism::Scram(_) => {}
                Mechanism::OAuthBearer => sasl.oauth = Some(settings.oauth(module)?),
                Mechanism::Gssapi => sasl.kerberos = Some(settings.kerberos(module)?),
            }

            let lifetime_ms = u64::try_from(settings.value("connections.max.reauth.ms").number()).unwrap_or(0);
            let lifetime = if lifetime_ms > 0 { Some(Micros::from_millis(lifetime_ms)) } else { None };
            sasl.mechanisms.push((mechanism, lifetime));
        }
        if sasl.mechanisms.is_empty() { Err(unusable("no mechanism is enabled")) } else { Ok(sasl) }
    }
}

/// Returns the login module of a mechanism on a listener, if there is one.
pub(super) fn login_module(
    config: &BrokerConfig,
    listener: &str,
    mechanism: Mechanism,
) -> Result<Option<LoginModule>, ConfigError> {
    MechanismSettings { config, listener, mechanism }.login_module()
}

/// Looks up the settings of one mechanism on one listener.
struct MechanismSettings<'a> {
    config: &'a BrokerConfig,
    listener: &'a str,
    mechanism: Mechanism,
}

impl MechanismSettings<'_> {
    fn value(&self, key: &str) -> Value {
        self.config
            .values
            .mechanism_value(self.listener, self.mechanism.name(), key)
            .unwrap_or(Value::Text(String::new()))
    }

    fn text(&self, key: &str) -> Option<String> {
        super::keys::optional(&self.value(key))
    }

    fn error(&self, key: &str, problem: &str) -> ConfigError {
        ConfigError::new(key, format!("{} on listener {}: {problem}", self.mechanism, self.listener))
    }

    fn check_class(&self, key: &str) -> Result<(), ConfigError> {
        let is_built_in = |class: &String| {
            class.strip_prefix("org.apache.kafka.common.security.").is_some_and(|it| BUILT_IN_CLASSES.contains(&it))
        };
        match self.text(key).filter(|class| !is_built_in(class)) {
            Some(class) => Err(self.error(key, &format!("cannot run the Java class {class}"))),
            None => Ok(()),
        }
    }

    /// Returns the mechanism's login module, from `sasl.jaas.config` or else from the JAAS file.
    fn login_module(&self) -> Result<Option<LoginModule>, ConfigError> {
        let modules = match self.text(JAAS) {
            Some(text) => [jaas::parse_module(&text).map_err(|error| self.error(JAAS, &error.to_string()))?].into(),
            None => {
                let file = &self.config.sasl.jaas_file;
                let own = file.get(&format!("{}.KafkaServer", self.listener.to_ascii_lowercase()));
                own.or_else(|| file.get("KafkaServer")).cloned().unwrap_or_default()
            }
        };

        let is_known = |module: &&LoginModule| Mechanism::ALL.iter().any(|it| it.login_module() == module.class);
        if let Some(module) = modules.iter().find(|module| !is_known(module)) {
            return Err(self.error(JAAS, &format!("cannot run the login module {}", module.class)));
        }
        Ok(modules.into_iter().find(|module| module.class == self.mechanism.login_module()))
    }

    fn plain_users(&self, module: Option<LoginModule>) -> Result<BTreeMap<String, SecretBytes>, ConfigError> {
        let user = |(key, password): (String, String)| {
            Some((key.strip_prefix("user_")?.into(), ScramHash::Sha256.digest(password.as_bytes())))
        };
        let users: BTreeMap<_, _> = module.into_iter().flat_map(|module| module.options).filter_map(user).collect();
        if users.is_empty() {
            let listener = self.listener.to_ascii_lowercase();
            let class = self.mechanism.login_module();
            let example = format!("listener.name.{listener}.plain.{JAAS}={class} required user_NAME=\"PASSWORD\";");
            return Err(self.error(JAAS, &format!("no users are defined; set {example}")));
        }
        Ok(users)
    }

    fn kerberos(&self, module: Option<LoginModule>) -> Result<KerberosConfig, ConfigError> {
        let mut options = module.map(|module| module.options).unwrap_or_default();
        let Some(principal) = options.remove("principal") else {
            let listener = self.listener.to_ascii_lowercase();
            let class = self.mechanism.login_module();
            let problem = format!(
                "no Kerberos principal is defined; set listener.name.{listener}.gssapi.{JAAS}={class} required \
                 useKeyTab=true storeKey=true keyTab=\"FILE\" principal=\"kafka/HOST@REALM\"; or remove GSSAPI, which is \
                 the default, from {MECHANISMS}"
            );
            return Err(self.error(JAAS, &problem));
        };

        // Java also takes a URL.
        let keytab = options.remove("keyTab").map(|path| match path.split_once(':') {
            Some((scheme, path)) if scheme.eq_ignore_ascii_case("file") => path.into(),
            _ => path,
        });
        Ok(KerberosConfig { principal, keytab, rules: self.value(KERBEROS_RULES).list().into() })
    }

    fn oauth(&self, module: Option<LoginModule>) -> Result<OAuthConfig, ConfigError> {
        self.check_class(JWT_VALIDATOR)?;
        let value = |name: &str| self.value(&format!("sasl.oauthbearer.{name}"));
        let jwks_url =
            self.text(JWKS_URL).filter(|url| ["https://", "http://", "file:"].iter().any(|it| url.starts_with(it)));
        let jwks_url = jwks_url.ok_or_else(|| {
            self.error(JWKS_URL, "must be an https: or file: URL; tokens without a signature are never accepted")
        })?;

        let issuer = self.text("sasl.oauthbearer.expected.issuer");
        let audiences = value("expected.audience");
        for (claim, is_set) in [("issuer", issuer.is_some()), ("audience", !audiences.list().is_empty())] {
            if !is_set && !value(&format!("allow.unverified.{claim}")).boolean() {
                let problem = format!("is required, unless sasl.oauthbearer.allow.unverified.{claim} is true");
                return Err(self.error(&format!("sasl.oauthbearer.expected.{claim}"), &problem));
            }
        }

        let retry = |name| value(&format!("jwks.endpoint.retry.{name}")).unsigned();
        Ok(OAuthConfig {
            jwks_url,
            refresh_ms: value("jwks.endpoint.refresh.ms").unsigned(),
            retry_backoff_ms: (retry("backoff.ms"), retry("backoff.max.ms")),
            issuer,
            audiences: audiences.list().into(),
            subject_claim: value("sub.claim.name").text().into(),
            scope_claim: value("scope.claim.name").text().into(),
            clock_skew_ms: value("clock.skew.seconds").number() * 1000,
            module,
        })
    }
}

pub(super) const SASL_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    MECHANISMS, List(&[]) => Some("GSSAPI"),
        "SASL mechanisms of a SASL listener: GSSAPI, PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER.", LookedUp;
    JAAS, Password => None,
        "JAAS login module. For PLAIN, each option user_NAME defines a user and its password.", LookedUp;
    JAAS_FILE_KEY, Text => None,
        "JAAS file with a KafkaServer section. Defaults to -Djava.security.auth.login.config in KAFKA_OPTS.", LookedUp;
    CALLBACK_HANDLER, Class => None,
        "SASL server callback handler class. Only those of Kafka are accepted.", LookedUp;
    "sasl.server.max.receive.size", Int(1, I32_MAX) => Some("524288"),
        "Maximum request size before authentication.", LookedUp;
    "connections.max.reauth.ms", Long(i64::MIN, i64::MAX) => Some("0"),
        "Session lifetime before reauthentication is required; 0 for unlimited.", LookedUp;
    "connection.failed.authentication.delay.ms", Int(0, I32_MAX) => Some("100"),
        "Delay before closing a connection that failed authentication.",
        |config, value| config.sasl.failure_delay_ms = value.unsigned();
    "corelog.sasl.timeout.ms", Int(1, I32_MAX) => Some("10000"),
        "Time within which a connection must complete SASL authentication.",
        |config, value| config.sasl.timeout_ms = value.unsigned();
    "corelog.sasl.pending.connections.max", Int(1, I32_MAX) => Some("1024"),
        "Unauthenticated connections per shard. Beyond it, the oldest of the address with the most is closed.",
        |config, value| config.sasl.pending_max = value.size();
    INITIAL_USER, Text => None,
        "SCRAM user that is created at startup if the cluster has none.",
        |config, value| config.sasl.initial_user = value.text().into();
    INITIAL_PASSWORD, Password => None,
        "Password of corelog.sasl.initial.user.",
        |config, value| config.sasl.initial_password = SecretBytes::new(value.text());
    "delegation.token.secret.key", Password => None,
        "Secret from which delegation tokens are derived; the same on all brokers. Enables delegation tokens.",
        |config, value| config.sasl.token_key = super::keys::optional(value).map(SecretBytes::new);
    "delegation.token.max.lifetime.ms", Long(1, i64::MAX) => Some("604800000"),
        "Maximum lifetime of a delegation token.",
        |config, value| config.sasl.token_lifetime_ms = value.number();
    "delegation.token.expiry.time.ms", Long(1, i64::MAX) => Some("86400000"),
        "Validity period of a delegation token between renewals.",
        |config, value| config.sasl.token_validity_ms = value.number();
    "delegation.token.expiry.check.interval.ms", Long(1, i64::MAX) => Some("3600000"),
        "Time for which an expired delegation token is still listed.",
        |config, value| config.sasl.token_retention_ms = value.number();
    KERBEROS_RULES, List(&[]) => Some("DEFAULT"),
        "Rules that map Kerberos principals to user names.", LookedUp;
    JWKS_URL, Text => None,
        "URL of the OAuth provider's JWKS.", LookedUp;
    "sasl.oauthbearer.jwks.endpoint.refresh.ms", Long(1, i64::MAX) => Some("3600000"),
        "JWKS refresh interval.", LookedUp;
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", Long(0, i64::MAX) => Some("100"),
        "Initial backoff between JWKS requests.", LookedUp;
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", Long(0, i64::MAX) => Some("10000"),
        "Maximum backoff between JWKS requests.", LookedUp;
    "sasl.oauthbearer.expected.issuer", Text => None,
        "Required token issuer.", LookedUp;
    "sasl.oauthbearer.expected.audience", List(&[]) => Some(""),
        "Accepted token audiences.", LookedUp;
    "sasl.oauthbearer.allow.unverified.issuer", Boolean => Some("false"),
        "Whether sasl.oauthbearer.expected.issuer may be unset.", LookedUp;
    "sasl.oauthbearer.allow.unverified.audience", Boolean => Some("false"),
        "Whether sasl.oauthbearer.expected.audience may be unset.", LookedUp;
    "sasl.oauthbearer.clock.skew.seconds", Int(0, I32_MAX) => Some("30"),
        "Tolerated clock skew of the OAuth provider.", LookedUp;
    "sasl.oauthbearer.sub.claim.name", Text => Some("sub"),
        "Name of the token's subject claim.", LookedUp;
    "sasl.oauthbearer.scope.claim.name", Text => Some("scope"),
        "Name of the token's scope claim.", LookedUp;
    JWT_VALIDATOR, Class => Some("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator"),
        "Class that checks OAuth tokens. Only those of Kafka are accepted.", LookedUp;
};
