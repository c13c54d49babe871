//! Ignored keys for TLS, SASL and delegation tokens.

use super::*;

pub(super) const KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "early.start.listeners", List(&[]) => None,
        "Listeners that serve before the authorizer is ready.";
    "sasl.client.callback.handler.class", Class => None,
        "SASL client callback handler class.";
    "sasl.kerberos.kinit.cmd", Text => Some("/usr/bin/kinit"),
        "The command that gets a Kerberos ticket.";
    "sasl.kerberos.min.time.before.relogin", Long(i64::MIN, i64::MAX) => Some("60000"),
        "Minimum time between Kerberos logins, in milliseconds.";
    "sasl.kerberos.service.name", Text => None,
        "The Kerberos name of the brokers.";
    "sasl.kerberos.ticket.renew.jitter", Double(f64::MIN, f64::MAX) => Some("0.05"),
        "Jitter fraction for Kerberos ticket renewal.";
    "sasl.kerberos.ticket.renew.window.factor", Double(f64::MIN, f64::MAX) => Some("0.8"),
        "Fraction of a Kerberos ticket's lifetime after which it is renewed.";
    "sasl.login.callback.handler.class", Class => None,
        "SASL login callback handler class.";
    "sasl.login.class", Class => None,
        "SASL login implementation class.";
    "sasl.login.connect.timeout.ms", Int(I32_MIN, I32_MAX) => None,
        "Timeout for a connection to an identity provider.";
    "sasl.login.read.timeout.ms", Int(I32_MIN, I32_MAX) => None,
        "Read timeout for the identity provider.";
    "sasl.login.refresh.buffer.seconds", Short(-32_768, 32_767) => Some("300"),
        "Minimum remaining lifetime at which a credential is refreshed.";
    "sasl.login.refresh.min.period.seconds", Short(-32_768, 32_767) => Some("60"),
        "Minimum time between credential refreshes.";
    "sasl.login.refresh.window.factor", Double(f64::MIN, f64::MAX) => Some("0.8"),
        "Fraction of a credential's lifetime after which it is renewed.";
    "sasl.login.refresh.window.jitter", Double(f64::MIN, f64::MAX) => Some("0.05"),
        "Jitter fraction for credential refresh.";
    "sasl.login.retry.backoff.max.ms", Long(i64::MIN, i64::MAX) => Some("10000"),
        "Maximum backoff between login attempts.";
    "sasl.login.retry.backoff.ms", Long(i64::MIN, i64::MAX) => Some("100"),
        "Initial backoff between login attempts.";
    "sasl.mechanism.controller.protocol", Text => Some("GSSAPI"),
        "SASL mechanism for connections to controllers.";
    "sasl.mechanism.inter.broker.protocol", Text => Some("GSSAPI"),
        "The SASL mechanism between brokers.";
    "sasl.oauthbearer.assertion.algorithm", AnyCase(&["ES256", "RS256"]) => Some("RS256"),
        "The algorithm that signs an OAuth assertion.";
    "sasl.oauthbearer.assertion.claim.aud", Text => None,
        "Audience claim of the OAuth assertion.";
    "sasl.oauthbearer.assertion.claim.exp.seconds", Int(0, 86_400) => Some("300"),
        "Lifetime of the OAuth assertion.";
    "sasl.oauthbearer.assertion.claim.iss", Text => None,
        "Issuer claim of the OAuth assertion.";
    "sasl.oauthbearer.assertion.claim.jti.include", Boolean => Some("false"),
        "Whether the OAuth assertion includes a unique JWT id.";
    "sasl.oauthbearer.assertion.claim.nbf.seconds", Int(0, 3600) => Some("60"),
        "Backdating of the OAuth assertion's not-before claim.";
    "sasl.oauthbearer.assertion.claim.sub", Text => None,
        "Subject claim of the OAuth assertion.";
    "sasl.oauthbearer.assertion.file", Text => None,
        "A file with an OAuth assertion.";
    "sasl.oauthbearer.assertion.private.key.file", Text => None,
        "A file with the key that signs OAuth assertions.";
    "sasl.oauthbearer.assertion.private.key.passphrase", Password => None,
        "Passphrase of the assertion signing key.";
    "sasl.oauthbearer.assertion.template.file", Text => None,
        "File with additional headers and claims for the OAuth assertion.";
    "sasl.oauthbearer.client.credentials.client.id", Text => None,
        "The client id for OAuth's client credentials.";
    "sasl.oauthbearer.client.credentials.client.secret", Password => None,
        "Client secret for the OAuth client credentials grant.";
    "sasl.oauthbearer.jwt.retriever.class", Class => Some("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever"),
        "Class that gets OAuth tokens.";
    "sasl.oauthbearer.scope", Text => None,
        "Scope requested for OAuth tokens.";
    "sasl.oauthbearer.token.endpoint.url", Text => None,
        "URL of the OAuth token endpoint.";
    "security.inter.broker.protocol", Choice(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]) => Some("PLAINTEXT"),
        "The protocol between brokers.";
    "security.providers", Text => None,
        "Security provider classes.";
    "ssl.provider", Text => None,
        "The provider of TLS.";
    "ssl.secure.random.implementation", Text => None,
        "The generator of random numbers for TLS.";
};
