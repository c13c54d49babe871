//! Broker settings from environment variables, named as for the Apache, Confluent and Bitnami container images.

use super::{LoadError, Origin, Setting};
use std::collections::BTreeMap;
use std::path::Path;

/// Environment variables by name.
pub type Environment = BTreeMap<String, String>;

/// The directory of the files that `KAFKA_SSL_*_FILENAME` and `KAFKA_SSL_*_CREDENTIALS` name, unless they are absolute.
const SECRETS_DIRECTORY: &str = "/etc/kafka/secrets";

/// Returns the variables of this process, without those that are not UTF-8.
#[must_use]
pub fn process_environment() -> Environment {
    let text =
        |(name, value): (std::ffi::OsString, std::ffi::OsString)| name.into_string().ok().zip(value.into_string().ok());
    std::env::vars_os().filter_map(text).collect()
}

/// Returns the settings of `KAFKA_*`, followed by those of `KAFKA_CFG_*`. Empty `KAFKA_CFG_*` variables count as unset.
pub(super) fn settings(environment: &Environment) -> Result<Vec<Setting>, LoadError> {
    let named =
        |prefix| environment.iter().filter_map(move |(name, value)| Some((name, name.strip_prefix(prefix)?, value)));
    let plain = named("KAFKA_").filter(|(_, suffix, _)| !suffix.starts_with("CFG_") && !is_for_launcher(suffix));
    let bitnami = named("KAFKA_CFG_").filter(|(_, _, value)| !value.is_empty());
    plain.chain(bitnami).map(|(name, suffix, value)| setting(name, key(suffix), value)).collect()
}

/// Whether `KAFKA_<suffix>` configures the JVM or its logging, or is a Kubernetes link to a service named `kafka`.
fn is_for_launcher(suffix: &str) -> bool {
    matches!(suffix, "OPTS" | "HOME" | "VERSION" | "DEBUG")
        || suffix.ends_with("_OPTS")
        || ["JMX_", "LOG4J_", "TOOLS_LOG4J_", "PORT_", "SERVICE_"].iter().any(|prefix| suffix.starts_with(prefix))
}

/// Converts a variable name to a key: `_` is a period, `__` an underscore and `___` a hyphen.
fn key(suffix: &str) -> String {
    let key = suffix.to_ascii_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    // The default listener names contain an underscore, which is commonly not doubled.
    key.replace("listener.name.sasl.ssl.", "listener.name.sasl_ssl.")
        .replace("listener.name.sasl.plaintext.", "listener.name.sasl_plaintext.")
}

/// Builds a setting, translating the variables that name a key store or a file with its password.
fn setting(name: &str, key: String, value: &str) -> Result<Setting, LoadError> {
    let secret_file = || Path::new(SECRETS_DIRECTORY).join(value);
    let (key, value) = match key.rsplit_once('.') {
        Some((store @ ("ssl.keystore" | "ssl.truststore"), "filename")) => {
            (format!("{store}.location"), secret_file().to_string_lossy().into_owned())
        }
        Some((store @ ("ssl.keystore" | "ssl.truststore" | "ssl.key"), "credentials")) => {
            (format!("{store}.password"), super::read_text(&secret_file())?)
        }
        _ => (key, value.to_owned()),
    };
    Ok(Setting { origin: Origin::Variable(name.to_owned()), key, value })
}
