//! Broker settings from environment variables, named as for the Apache, Confluent and Bitnami container images.

use std::collections::BTreeMap;
use std::path::Path;

use corelog_base::config::CLUSTER_ID_KEY;

use super::{LoadError, Origin, Setting};

/// Environment variables by name.
pub type Environment = BTreeMap<String, String>;

/// The directory of the files that `KAFKA_SSL_*_FILENAME` and `KAFKA_SSL_*_CREDENTIALS` name, unless they are absolute.
const SECRETS_DIRECTORY: &str = "/etc/kafka/secrets";

/// The names of the cluster id in the images, lowest precedence first.
const CLUSTER_ID_VARIABLES: [&str; 3] = ["KAFKA_KRAFT_CLUSTER_ID", "KAFKA_CLUSTER_ID", "CLUSTER_ID"];

const INITIAL_CONTROLLERS: &str = "KAFKA_INITIAL_CONTROLLERS";

/// The variables of Bitnami's scripts, each of which can also be given as `<NAME>_FILE`. They are not named after keys.
pub(super) const SECURITY_VARIABLES: [&str; 10] = [
    "KAFKA_CERTIFICATE_PASSWORD",
    "KAFKA_CLIENT_PASSWORDS",
    "KAFKA_CLIENT_USERS",
    "KAFKA_CONTROLLER_PASSWORD",
    "KAFKA_CONTROLLER_USER",
    "KAFKA_INTER_BROKER_PASSWORD",
    "KAFKA_INTER_BROKER_USER",
    "KAFKA_TLS_CLIENT_AUTH",
    "KAFKA_TLS_TRUSTSTORE_FILE",
    "KAFKA_TLS_TYPE",
];

/// Returns the variables of this process, without those that are not UTF-8.
#[must_use]
pub fn process_environment() -> Environment {
    let text =
        |(name, value): (std::ffi::OsString, std::ffi::OsString)| name.into_string().ok().zip(value.into_string().ok());
    std::env::vars_os().filter_map(text).collect()
}

/// Returns the value of `name`, or the contents of the file that `<name>_FILE` names. An empty value counts as unset.
pub(super) fn value_or_file(environment: &Environment, name: &str) -> Result<Option<String>, LoadError> {
    let value = match environment.get(&format!("{name}_FILE")).filter(|path| !path.is_empty()) {
        Some(path) => Some(super::read_text(Path::new(path))?.trim_end_matches('\n').to_owned()),
        None => environment.get(name).cloned(),
    };
    Ok(value.filter(|value| !value.is_empty()))
}

/// Converts `ID@HOST:PORT:DIRECTORY,...`, as `kafka-storage format --initial-controllers` takes it, to the value of
/// `controller.quorum.voters`. A node draws its own directory id.
#[must_use]
pub fn voters_of(initial_controllers: &str) -> String {
    let mut voters = Vec::new();
    for entry in initial_controllers.split(',') {
        let has_port = |voter: &str| voter.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        match entry.rsplit_once(':') {
            Some((voter, _directory)) if has_port(voter) => voters.push(voter),
            Some(_) | None => voters.push(entry),
        }
    }
    voters.join(",")
}

/// Returns the settings of the variables that the images pass to `kafka-storage format`, followed by those of `KAFKA_*`
/// and then `KAFKA_CFG_*`. Empty `KAFKA_CFG_*` variables count as unset.
pub(super) fn settings(environment: &Environment) -> Result<Vec<Setting>, LoadError> {
    let mut settings = Vec::new();
    for name in CLUSTER_ID_VARIABLES {
        if let Some(id) = value_or_file(environment, name)? {
            settings.push(setting(name, CLUSTER_ID_KEY.to_owned(), &id)?);
        }
    }
    if let Some(list) = value_or_file(environment, INITIAL_CONTROLLERS)? {
        settings.push(setting(INITIAL_CONTROLLERS, "controller.quorum.voters".to_owned(), &voters_of(&list))?);
    }

    let own = || environment.iter().filter(|(name, _)| !is_link(environment, name));
    for (name, value) in own() {
        if let Some(suffix) = name.strip_prefix("KAFKA_")
            && !suffix.starts_with("CFG_")
            && !is_for_launcher(suffix)
            && !is_translated(name)
        {
            settings.push(setting(name, key(suffix), value)?);
        }
    }
    for (name, value) in own() {
        if let Some(suffix) = name.strip_prefix("KAFKA_CFG_")
            && !value.is_empty()
        {
            settings.push(setting(name, key(suffix), value)?);
        }
    }
    Ok(settings)
}

/// Whether `KAFKA_<suffix>` configures the JVM, its logging or a script of an image.
fn is_for_launcher(suffix: &str) -> bool {
    matches!(suffix, "OPTS" | "HOME" | "VERSION" | "DEBUG" | "KRAFT_VERSION" | "CLIENT_LISTENER_NAME")
        || suffix.ends_with("_OPTS")
        || ["JMX_", "LOG4J_", "TOOLS_LOG4J_"].iter().any(|prefix| suffix.starts_with(prefix))
}

/// Whether the variable stands for other keys than the one that its name spells.
fn is_translated(name: &str) -> bool {
    let mut names = SECURITY_VARIABLES.iter().chain(&CLUSTER_ID_VARIABLES).chain([&INITIAL_CONTROLLERS]);
    names.any(|known| matches!(name.strip_prefix(known), Some("" | "_FILE")))
        || (name.starts_with("KAFKA_TLS_") && name.ends_with("_CLIENT_AUTH"))
}

/// Whether Kubernetes or Docker injected the variable to describe a service or a linked container. Its name starts with
/// theirs, so a service `kafka-ssl` yields variables that look like security settings.
fn is_link(environment: &Environment, name: &str) -> bool {
    let is_address = |value: &String| ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    name.match_indices('_').any(|(at, _)| {
        let (service, suffix) = name.split_at(at);
        let is_port = suffix.strip_prefix("_PORT_").is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        if is_port || suffix == "_SERVICE_HOST" || suffix.starts_with("_SERVICE_PORT") {
            return true;
        }

        // These names are also plausible for settings, so the service must exist.
        (matches!(suffix, "_PORT" | "_NAME") || suffix.starts_with("_ENV_"))
            && environment.get(&format!("{service}_PORT")).is_some_and(is_address)
    })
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
