//! The client properties that are about reaching the brokers, and not about the load.

use corelog_client::security::sasl::Credential;
use corelog_client::security::{Properties, Security};

use crate::{Error, Result};

/// The keys that a TLS client reads, after `ssl.`.
const TLS_KEYS: &str = "cipher.suites crl.location enabled.protocols endpoint.identification.algorithm engine.factory.class \
    key.password keymanager.algorithm keystore.certificate.chain keystore.key keystore.location keystore.password keystore.type \
    protocol trustmanager.algorithm truststore.certificates truststore.location truststore.password truststore.type";

/// The Java class whose behaviour the OAUTHBEARER client has.
const OAUTH_HANDLER: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler";

/// Returns whether a key is about reaching the brokers.
pub fn is_connection_property(key: &str) -> bool {
    matches!(key, "bootstrap.servers" | "default.api.timeout.ms" | "security.protocol")
        || key.starts_with("ssl.")
        || key.starts_with("sasl.")
}

/// Verifies that every `ssl.*` and `sasl.*` property has an effect.
///
/// # Errors
/// If one is invalid, unknown, overridden by another, or meant for another protocol or mechanism.
pub fn check_security(properties: &Properties) -> Result<()> {
    let security = Security::from_properties(properties).map_err(Error::other)?;
    for (key, value) in properties {
        let is_applied = match key.split_once('.') {
            Some(("ssl", name)) => security.tls.is_some() && TLS_KEYS.split(' ').any(|known| known == name),
            Some(("sasl", name)) => {
                security.sasl.as_ref().is_some_and(|sasl| applies_to_login(name, value, sasl.credential(), properties))
            }
            _ => true,
        };
        if !is_applied {
            return Err(Error::Options(format!(
                "{key}: not supported, or without effect with the other security settings"
            )));
        }
    }
    Ok(())
}

/// `name` is the key after `sasl.`.
fn applies_to_login(name: &str, value: &str, credential: &Credential, properties: &Properties) -> bool {
    let is_oauth = matches!(credential, Credential::OAuthBearer(..));
    let text = |key: &str| properties.get(key).map_or("", |text| text.trim());
    match name {
        "mechanism" | "jaas.config" => true,
        "mechanisms" => !properties.contains_key("sasl.mechanism"),
        "username" | "password" | "tokenauth" => !is_oauth && !text("sasl.jaas.config").contains(name),
        "login.callback.handler.class" => is_oauth && value.trim() == OAUTH_HANDLER,
        "oauthbearer.token.endpoint.url" => is_oauth,
        "oauthbearer.client.credentials.client.id"
        | "oauthbearer.client.credentials.client.secret"
        | "oauthbearer.scope" => is_oauth && !text("sasl.oauthbearer.token.endpoint.url").starts_with("file:"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(settings: &str) -> Result<()> {
        let pairs = settings.split(',').map(|setting| setting.split_once('=').unwrap());
        check_security(&pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn security_properties_without_effect_are_refused() {
        let tls = "security.protocol=SSL,ssl.protocol=TLSv1.2,ssl.endpoint.identification.algorithm=";
        let plain = "security.protocol=SASL_PLAINTEXT,sasl.mechanism=PLAIN,sasl.username=a,sasl.password=b";
        let jaas =
            "security.protocol=SASL_PLAINTEXT,sasl.mechanisms=PLAIN,sasl.jaas.config=M required username=a password=b;";
        let oauth = "security.protocol=SASL_PLAINTEXT,sasl.mechanism=OAUTHBEARER,sasl.oauthbearer.token.endpoint.url=file:/token";
        for (valid, key) in [
            (tls, "ssl.truststore.locaton"),
            (tls, "ssl.client.auth"),
            (tls, "sasl.mechanism"),
            (plain, "ssl.protocol"),
            (plain, "sasl.mechanisms"),
            (plain, "sasl.kerberos.service.name"),
            (plain, "sasl.oauthbearer.token.endpoint.url"),
            (jaas, "sasl.username"),
            (oauth, "sasl.password"),
            (oauth, "sasl.oauthbearer.scope"),
            (oauth, "sasl.login.callback.handler.class"),
        ] {
            check(valid).unwrap();
            let error = check(&format!("{valid},{key}=x")).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{key}: not supported")), "{error}");
        }
    }
}
