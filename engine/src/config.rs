//! Loads the broker configuration from `server.properties`, the environment, command-line overrides and the machine's
//! memory size.
//!
//! Overrides take precedence over the environment, and the environment over the file. The keys are defined in
//! [`corelog_base::config`]. Values never appear in warnings, because an unknown key may hold a secret.

mod bitnami;
mod environment;
mod properties;
mod providers;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::{Path, PathBuf};

use corelog_base::config::{
    BrokerConfig, ConfigError, ConfigErrorKind, Hint, JAAS_FILE_KEY, MEMORY_BYTES_MIN, tolerates_unknown,
};
use corelog_storage::superblock;
pub use environment::{Environment, process_environment, voters_of};
use procfs::{Current, Meminfo};
pub use properties::PropertyError;
use properties::{Property, properties};
use providers::Providers;

/// The key that `--memory` sets.
pub const MEMORY_KEY: &str = "corelog.memory.bytes";

/// The key that `--log-format` sets.
pub const LOG_FORMAT_KEY: &str = "corelog.log.format";

/// The key of the secret that authenticates the nodes of a cluster.
pub const PEER_SECRET_KEY: &str = "corelog.peer.secret";
/// The environment variable that overrides [`PEER_SECRET_KEY`].
pub const PEER_SECRET_VARIABLE: &str = "CORELOG_PEER_SECRET";

/// Bounds of the default memory budget, in bytes. Caches, reads and replication credit are divided among the shards, so the
/// upper bound grows with the cores.
const DEFAULT_MEMORY_PER_CORE_MAX: u64 = 1 << 30;
const DEFAULT_MEMORY_MIN: u64 = 256 << 20;
/// A machine with fewer cores has the upper bound of one with this many.
const DEFAULT_MEMORY_CORES_MIN: u64 = 4;

/// Memory that does not depend on the budget, in bytes: the process, its sockets, and the state of about 4,000 busy partitions.
const MEMORY_OVERHEAD: u64 = 192 << 20;

/// Upper bound on the size of a configuration or secret file.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// An error from [`load`].
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file cannot be read.
    #[error("cannot read the configuration {path}: {1}", path = .0.display())]
    Unreadable(PathBuf, #[source] std::io::Error),
    /// The file is not in Java properties format.
    #[error("{path}, {1}", path = .0.display())]
    Syntax(PathBuf, #[source] PropertyError),
    /// The property that starts on this line (1-based) is invalid.
    #[error("{path}, line {1}: {2}", path = .0.display())]
    Line(PathBuf, usize, #[source] ConfigError),
    /// The environment variable with this name is invalid.
    #[error("environment variable {0}: {1}")]
    Variable(String, #[source] ConfigError),
    /// A command-line override is invalid.
    #[error("--set {0}")]
    Setting(#[source] ConfigError),
    /// A constraint between several keys is violated.
    #[error("invalid configuration: {0}")]
    Validation(#[source] ConfigError),
}

/// A key and value from the file or the environment.
struct Setting {
    origin: Origin,
    key: String,
    value: String,
}

enum Origin {
    Line(PathBuf, usize),
    Variable(String),
}

impl Setting {
    fn reject(&self, error: ConfigError) -> LoadError {
        match &self.origin {
            Origin::Line(path, line) => LoadError::Line(path.clone(), *line, error),
            Origin::Variable(name) => LoadError::Variable(name.clone(), error),
        }
    }

    /// Names an unknown setting. A line that does not look like one may be part of a multi-line secret.
    fn describe(&self, hint: Hint) -> String {
        let is_name = self.key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
            && (self.key.contains('.') || self.key.bytes().all(|byte| byte.is_ascii_lowercase()))
            && !self.value.is_empty();
        let name = match &self.origin {
            Origin::Variable(name) => name.clone(),
            Origin::Line(..) if is_name => self.key.clone(),
            Origin::Line(_, line) => return format!("line {line}"),
        };
        match hint.to_string().strip_prefix("; ") {
            Some(hint) => format!("{name} ({hint})"),
            None => name,
        }
    }
}

/// Like [`load_with_environment`], without variables and without the list of unknown settings.
///
/// # Errors
/// See [`load_with_environment`].
pub fn load(file: Option<&Path>, settings: &[(String, String)], replaced: &[&str]) -> Result<BrokerConfig, LoadError> {
    load_with_environment(file, &Environment::new(), settings, replaced).map(|(config, _)| config)
}

/// Loads `file` and the `KAFKA_*` variables, skipping the keys in `replaced`, and applies `settings` on top. Also returns
/// the names of the unknown settings that were skipped, with suggestions.
///
/// The memory budget defaults to a quarter of [`machine_memory`], within [`budget_max`]. Beyond 4 GiB, it has at most 1 GiB per core.
///
/// # Errors
/// Fails if a file is unreadable or a value is invalid, and for an unknown key that is in `settings`, starts with
/// `corelog.` or concerns security.
pub fn load_with_environment(
    file: Option<&Path>,
    environment: &Environment,
    settings: &[(String, String)],
    replaced: &[&str],
) -> Result<(BrokerConfig, Vec<String>), LoadError> {
    let mut config = BrokerConfig::default();
    let mut unknown = Vec::new();
    let given = merged_settings(file, environment)?;
    let providers = Providers::new(&given, environment);
    for setting in &given {
        let Setting { key, value, .. } = setting;
        if replaced.contains(&key.as_str()) {
            continue;
        }
        let resolved = providers.resolve(value);
        match (config.set(key, resolved.as_ref().unwrap_or(value)), resolved) {
            (Err(ConfigError { kind: ConfigErrorKind::UnknownKey(_, hint), .. }), _)
                if tolerates_unknown(key, hint) =>
            {
                unknown.push(setting.describe(hint));
            }
            (_, Err(kind)) => return Err(setting.reject(ConfigError { key: key.clone(), kind })),
            (outcome, Ok(_)) => outcome.map_err(|error| setting.reject(error))?,
        }
    }
    let advertising = given.iter().find(|setting| setting.key == "advertised.listeners");
    if let Some(setting) = advertising
        && let Some(listeners) = implied_listeners(&config, &setting.origin)
    {
        config.set("listeners", &listeners).map_err(|error| setting.reject(error))?;
    }
    for (key, value) in settings {
        if key == "listeners" {
            config.listeners.check_replaceable().map_err(LoadError::Validation)?;
        }
        config.set(key, value).map_err(LoadError::Setting)?;
    }
    if config.values.explicit(MEMORY_KEY).is_none()
        && let Some(machine) = machine_memory()
    {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let memory = default_memory(machine, cores as u64);
        config.set(MEMORY_KEY, &memory.to_string()).map_err(LoadError::Setting)?;
    }
    let has_data = |dir: &str| superblock::PATHS.iter().any(|name| Path::new(dir).join(name).exists());
    config.log_dirs.apply_metadata_log_dir(&config.values, has_data);
    load_jaas_file(&mut config, environment)?;
    bitnami::apply(&mut config, environment)?;
    config.validate().map_err(LoadError::Validation)?;
    Ok((config, unknown))
}

/// Returns the unvalidated value that [`load_with_environment`] would use for `key`, even if other settings are invalid.
#[must_use]
pub fn raw_value(
    key: &str,
    file: Option<&Path>,
    environment: &Environment,
    settings: &[(String, String)],
) -> Option<String> {
    let given = merged_settings(file, environment).or_else(|_| merged_settings(None, environment)).unwrap_or_default();
    let all = given.into_iter().map(|setting| (setting.key, setting.value)).chain(settings.iter().cloned());
    all.rev().find_map(|(name, value)| (name == key).then_some(value))
}

/// Reads the JAAS file that the configuration or the JVM options name, if a listener uses SASL.
fn load_jaas_file(config: &mut BrokerConfig, environment: &Environment) -> Result<(), LoadError> {
    let options = environment.get("KAFKA_OPTS").into_iter().flat_map(|options| options.split_whitespace());
    let option = options.filter_map(|option| option.strip_prefix("-Djava.security.auth.login.config=")).next_back();
    let option = option.map(|path| path.trim_matches(['=', '"', '\'']).trim_start_matches("file:").to_owned());
    if !config.listeners.has_sasl() {
        return Ok(());
    }

    let Some(path) = config.values.explicit(JAAS_FILE_KEY).or(option) else { return Ok(()) };
    config.sasl.set_jaas_file(&read_text(Path::new(&path))?).map_err(|error| {
        LoadError::Validation(ConfigError { key: JAAS_FILE_KEY.to_owned(), kind: format!("{path}: {error}").into() })
    })
}

/// Returns the last setting of each key in the file and the environment.
fn merged_settings(file: Option<&Path>, environment: &Environment) -> Result<Vec<Setting>, LoadError> {
    let mut settings = Vec::new();
    if let Some(path) = file {
        for property in properties(&read_text(path)?) {
            let Property { line, key, value } = property.map_err(|error| LoadError::Syntax(path.to_owned(), error))?;
            settings.push(Setting { origin: Origin::Line(path.to_owned(), line), key, value });
        }
    }
    settings.extend(environment::settings(environment)?);
    let mut seen = BTreeSet::new();
    settings.reverse();
    settings.retain(|setting| seen.insert(setting.key.clone()));
    settings.reverse();
    Ok(settings)
}

/// Returns the listeners of a configuration that sets only `advertised.listeners`. The container images bind every
/// advertised port. A file gets Kafka's default if it advertises an address that the loopback default cannot serve.
fn implied_listeners(config: &BrokerConfig, origin: &Origin) -> Option<String> {
    let advertised = config.values.explicit("advertised.listeners")?;
    if config.values.explicit("listeners").is_some() {
        return None;
    }

    let on_all_interfaces =
        |entry: &str| Some(format!("{}://:{}", entry.split_once("://")?.0, entry.rsplit_once(':')?.1));
    match origin {
        Origin::Variable(_) => Some(advertised.split(',').filter_map(on_all_interfaces).collect::<Vec<_>>().join(",")),
        Origin::Line(..) => {
            (!config.listeners.advertised("PLAINTEXT")?.is_loopback()).then(|| "PLAINTEXT://:9092".to_owned())
        }
    }
}

fn read_text(path: &Path) -> Result<String, LoadError> {
    let mut bytes = Vec::new();
    let error = match std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 <= FILE_BYTES_MAX => return Ok(decode(bytes)),
        Ok(_) => std::io::ErrorKind::FileTooLarge.into(),
        Err(error) => error,
    };
    Err(LoadError::Unreadable(path.to_owned(), error))
}

/// Reads a Java properties file, such as Kafka's client properties. The last value of a key wins.
///
/// # Errors
/// Fails if the file is unreadable or malformed.
pub fn read_properties(path: &Path) -> Result<BTreeMap<String, String>, LoadError> {
    let bytes = std::fs::read(path).map_err(|error| LoadError::Unreadable(path.to_owned(), error))?;
    let pairs: Result<_, _> = properties(&decode(bytes)).map(|it| it.map(|it| (it.key, it.value))).collect();
    pairs.map_err(|error| LoadError::Syntax(path.to_owned(), error))
}

/// Returns the machine's host name.
///
/// # Errors
/// Fails if `uname` does.
pub fn host_name() -> std::io::Result<String> {
    Ok(nix::sys::utsname::uname()?.nodename().to_string_lossy().into_owned())
}

/// Decodes UTF-8, falling back to ISO-8859-1, which Java uses for properties files.
fn decode(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_else(|error| error.into_bytes().into_iter().map(char::from).collect())
}

/// Returns the default memory budget of a machine, in bytes.
fn default_memory(machine_bytes: u64, cores: u64) -> u64 {
    let bytes_max = cores.max(DEFAULT_MEMORY_CORES_MIN) * DEFAULT_MEMORY_PER_CORE_MAX;
    (machine_bytes / 4).clamp(DEFAULT_MEMORY_MIN, bytes_max).min(budget_max(machine_bytes))
}

/// Returns the largest memory budget with which the process stays within `limit` bytes.
///
/// With thousands of busy partitions, the allocator holds up to half as much again as the buffers that the budget counts.
pub fn budget_max(limit: u64) -> u64 {
    (limit.saturating_sub(MEMORY_OVERHEAD) / 3 * 2).max(MEMORY_BYTES_MIN)
}

/// Returns the machine's memory in bytes, capped by the limits of this process's cgroup and its ancestors.
pub fn machine_memory() -> Option<u64> {
    let mut memory = Meminfo::current().ok()?.mem_total;
    let groups = procfs::process::Process::myself().and_then(|process| process.cgroups());
    for group in groups.iter().flatten() {
        let (root, file) = match group.hierarchy {
            0 => ("/sys/fs/cgroup", "memory.max"),
            _ if group.controllers.iter().any(|it| it == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };

        // Inside a container, the root may be the container's own group.
        for dir in Path::new(group.pathname.trim_start_matches('/')).ancestors() {
            let limit = std::fs::read_to_string(Path::new(root).join(dir).join(file)).unwrap_or_default();
            memory = memory.min(limit.trim().parse().unwrap_or(u64::MAX));
        }
    }
    Some(memory)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use corelog_base::config::{InitialCredential, SaslListener, TlsSettings};

    use super::*;

    fn file(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    #[test]
    fn command_line_overrides_file() {
        let file = file("num.partitions=3\nnode.id=5\n");
        let config = load(Some(file.path()), &[("num.partitions".into(), "7".into())], &[]).unwrap();
        assert_eq!((config.topics.num_partitions, config.node_id), (7, 5));
    }

    #[test]
    fn errors_name_their_source() {
        let file = file("node.id=5\n\ncorelog.durabilty=write\n");
        let error = load(Some(file.path()), &[], &[]).unwrap_err().to_string();
        let wanted = ", line 3: corelog.durabilty: unknown broker config name; did you mean corelog.durability?";
        assert_eq!(error, format!("{}{wanted}", file.path().display()));
        let error = load(Some(Path::new("/no/such/file")), &[], &[]).unwrap_err().to_string();
        assert!(error.starts_with("cannot read the configuration /no/such/file: No such file"), "{error}");
        let error = load(None, &[("node.id".into(), "x".into())], &[]).unwrap_err().to_string();
        assert_eq!(error, "--set node.id: not a number of type INT: \"x\"");
        let error = load(None, &[("log.segment.bytes".into(), "1".into())], &[]).unwrap_err().to_string();
        assert!(error.starts_with("invalid configuration: log.segment.bytes: value must be at least"), "{error}");
    }

    #[test]
    fn kafka_server_properties_load() {
        let config = load(
            Some(
                file(
                    "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
                     listeners=PLAINTEXT://:9092,CONTROLLER://:9093\ninter.broker.listener.name=PLAINTEXT\n\
                     advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
                     controller.listener.names=CONTROLLER\n\
                     listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL\n\
                     num.network.threads=3\nnum.io.threads=8\nlog.dirs=/tmp/kraft-combined-logs\nnum.partitions=1\n\
                     offsets.topic.replication.factor=1\nlog.retention.hours=168\nlog.segment.bytes=1073741824\n",
                )
                .path(),
            ),
            &[],
            &[],
        )
        .unwrap();
        assert_eq!(config.listeners.iter().next().unwrap().endpoint.port, 9092);
        assert_eq!(
            config.listeners.advertised("PLAINTEXT").map(ToString::to_string).as_deref(),
            Some("localhost:9092")
        );
        assert_eq!(config.log_dirs.data_dir, "/tmp/kraft-combined-logs");
        assert!(config.unused().any(|key| key == "num.io.threads"));
    }

    /// Loads a file and space-separated `NAME=VALUE` variables.
    fn loaded(text: &str, variables: &str) -> Result<(BrokerConfig, Vec<String>), String> {
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        let environment = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        load_with_environment(Some(file(text).path()), &environment, &[], &[]).map_err(|error| error.to_string())
    }

    #[test]
    fn unknown_keys_are_listed_without_values() {
        let text = "port=9092\nnum.partition=3\nconfluent.ssl.key.password=hunter2\nzk.ssl.key.password=x\nMIIEvQIBADANBg==\nsasl.mechanism=PLAIN";
        let (_, unknown) = loaded(text, "KAFKA_VENDOR_PASSWORD=hunter2 KAFKA_HEAP_OPTS=-Xmx1G PATH=/bin").unwrap();
        let expected = [
            "port (did you mean listeners?)",
            "num.partition (did you mean num.partitions?)",
            "confluent.ssl.key.password",
            "zk.ssl.key.password",
            "line 5",
            "sasl.mechanism",
            "KAFKA_VENDOR_PASSWORD",
        ];
        assert_eq!(unknown, expected);
    }

    #[test]
    fn removed_key_is_accepted() {
        loaded("corelog.remote.storage.added.latency.ms=30", "").unwrap();
    }

    #[test]
    fn unknown_security_keys_are_rejected() {
        for (text, variables) in [
            ("ssl.client.authentication=hunter2", ""),
            ("listener.name.a.ssl.client.authentication=hunter2", ""),
            ("listener.name.ssl.client.auth=hunter2", ""),
            ("listeners.name.a.ssl.client.auth=hunter2", ""),
            ("authoriser.class.name=hunter2", ""),
            ("", "KAFKA_TLS_CLIENT_AUTHENTICATION=hunter2"),
            ("", "KAFKA_CORELOG_PEER_SECRETS=hunter2"),
        ] {
            let error = loaded(text, variables).unwrap_err();
            assert!(error.contains("unknown broker config name") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn injected_variables_are_skipped() {
        for service in ["KAFKA", "KAFKA_SSL", "KAFKA_SASL_BROKERS", "KAFKA_TLS_0", "KAFKA_CORELOG", "KAFKA_CFG"] {
            let variables = "@_SERVICE_HOST=10.0.0.1 @_SERVICE_PORT=9093 @_SERVICE_PORT_TCP_CLIENTS=9093 \
                @_PORT=tcp://10.0.0.1:9093 @_PORT_9093_TCP=tcp://10.0.0.1:9093 @_PORT_9093_TCP_ADDR=10.0.0.1 \
                @_PORT_9093_TCP_PORT=9093 @_PORT_9093_TCP_PROTO=tcp @_NAME=/app/kafka @_ENV_KAFKA_SSL_X=1";
            let (config, unknown) = loaded("", &(variables.replace('@', service) + " KAFKA_NUM_PARTITIONS=3")).unwrap();
            assert_eq!((config.topics.num_partitions, unknown), (3, Vec::new()), "{service}");
        }

        // These only resemble links.
        let (config, _) = loaded("", "KAFKA_PORT=tcp://a:1 KAFKA_SASL_KERBEROS_SERVICE_NAME=kafka").unwrap();
        assert_eq!(config.values.explicit("sasl.kerberos.service.name").unwrap(), "kafka");
        assert!(loaded("", "KAFKA_SSL_PORT=9093").is_err());
    }

    #[test]
    fn format_variables_are_applied() {
        for name in ["CLUSTER_ID", "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID"] {
            let (config, unknown) = loaded("", &format!("{name}=orders")).unwrap();
            assert_eq!((config.cluster_id.chosen.clone().unwrap(), unknown), ("orders".to_owned(), Vec::new()));
            let (config, _) = loaded("corelog.cluster.id=file", &format!("{name}=")).unwrap();
            assert_eq!(config.cluster_id.chosen.clone().unwrap(), "file");
        }

        let (config, _) = loaded("", "KAFKA_INITIAL_CONTROLLERS=1@a:9093:bcdefghijklmnopqrstuvw,2@[::1]:9093").unwrap();
        assert_eq!(config.values.explicit("controller.quorum.voters").unwrap(), "1@a:9093,2@[::1]:9093");
    }

    #[test]
    fn bitnami_variables_configure_security() {
        let passwords = file("one;two\n");
        let variables = format!(
            "KAFKA_CFG_LISTENERS=INTERNAL://:1,CLIENT://:2,CONTROLLER://:3 KAFKA_CFG_CONTROLLER_LISTENER_NAMES=CONTROLLER \
             KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=INTERNAL:SASL_PLAINTEXT,CLIENT:SASL_SSL,CONTROLLER:SASL_PLAINTEXT \
             KAFKA_CFG_INTER_BROKER_LISTENER_NAME=INTERNAL KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL=SCRAM-SHA-512 \
             KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL=PLAIN KAFKA_CONTROLLER_PASSWORD=c\"c KAFKA_INTER_BROKER_PASSWORD=b \
             KAFKA_CLIENT_USERS=alice,bob KAFKA_CLIENT_PASSWORDS_FILE={} KAFKA_TLS_TYPE=JKS KAFKA_CERTIFICATE_PASSWORD=p \
             KAFKA_TLS_CLIENT_CLIENT_AUTH=requested KAFKA_CFG_SSL_KEYSTORE_LOCATION=/own.jks",
            passwords.path().display()
        );
        let (config, unknown) = loaded("", &variables).unwrap();
        assert_eq!(unknown, Vec::<String>::new());

        let listeners = SaslListener::all(&config).unwrap();
        let plain_users = |index: usize| listeners[index].clone().unwrap().plain_users.into_keys().collect::<Vec<_>>();
        assert_eq!(plain_users(0), ["alice", "bob", "user"]);
        assert_eq!(plain_users(1), ["alice", "bob"]);
        let scram: Vec<_> =
            InitialCredential::all(&config).iter().map(|it| format!("{} {:?}", it.user, it.hash)).collect();
        assert_eq!(scram, ["alice Sha256", "alice Sha512", "bob Sha256", "bob Sha512", "user Sha512"]);

        let jaas = config.values.mechanism_value("CONTROLLER", "PLAIN", "sasl.jaas.config").unwrap();
        let options = corelog_wire::sasl::jaas::parse_module(jaas.text()).unwrap().options;
        assert_eq!([&options["username"], &options["user_controller_user"]], ["controller_user", "c\"c"]);

        let tls = &TlsSettings::all(&config)[0].values;
        let values = ["ssl.client.auth", "ssl.keystore.location", "ssl.keystore.password"].map(|key| tls[key].as_str());
        assert_eq!(values, ["requested", "/own.jks", "p"]);

        let error = loaded("", &variables.replace("alice,bob", "alice")).unwrap_err();
        assert!(error.contains("KAFKA_CLIENT_PASSWORDS") && error.contains("one password for each"), "{error}");
    }

    #[test]
    fn bitnami_requires_client_certificates_by_default() {
        let variables = "KAFKA_CFG_LISTENERS=SSL://:1 KAFKA_CFG_INTER_BROKER_LISTENER_NAME=SSL KAFKA_TLS_TYPE=JKS";
        let (config, _) = loaded("", variables).unwrap();
        assert_eq!(TlsSettings::all(&config)[0].values["ssl.client.auth"], "required");
        let (config, _) = loaded("", &format!("{variables} KAFKA_TLS_CLIENT_AUTH=none")).unwrap();
        assert_eq!(TlsSettings::all(&config)[0].values["ssl.client.auth"], "none");
    }

    #[test]
    fn metadata_log_dir_selects_the_data_directory() {
        let used = tempfile::tempdir().unwrap();
        std::fs::write(used.path().join(superblock::PATHS[0]), "").unwrap();
        let used = used.path().to_str().unwrap();
        for (text, expected, is_unused) in [
            (String::new(), "/m", false),
            ("log.dirs=/a,/m/,/b".to_owned(), "/m,/a,/b", false),
            ("log.dirs=/a\nprocess.roles=controller".to_owned(), "/m", false),
            ("log.dirs=/a".to_owned(), "/a", true),
            (format!("log.dirs={used}\nprocess.roles=controller"), used, true),
        ] {
            let (config, _) = loaded(&format!("metadata.log.dir=/m\n{text}"), "").unwrap();
            assert_eq!(config.log_dirs.paths().collect::<Vec<_>>().join(","), expected);
            assert_eq!(config.unused().any(|key| key == "metadata.log.dir"), is_unused, "{text}");
        }
    }

    #[test]
    fn environment_overrides_file() {
        let partitions =
            |variables| loaded("num.partitions=x\nnum.partitions=2", variables).map(|it| it.0.topics.num_partitions);
        assert_eq!(partitions(""), Ok(2));
        assert_eq!(partitions("KAFKA_NUM_PARTITIONS=3 KAFKA_CFG_NUM_PARTITIONS="), Ok(3));
        assert_eq!(partitions("KAFKA_NUM_PARTITIONS=3 KAFKA_CFG_NUM_PARTITIONS=4"), Ok(4));
        let error = partitions("KAFKA_NUM_PARTITIONS=0").unwrap_err();
        assert!(error.starts_with("environment variable KAFKA_NUM_PARTITIONS: num.partitions: value must"), "{error}");
    }

    #[test]
    fn variable_names_are_translated() {
        let password = file("hunter2\n");
        let environment = [
            ("KAFKA_CFG_LISTENER_NAME_SASL_SSL_PLAIN_SASL_JAAS_CONFIG", "a"),
            ("KAFKA_LISTENER_NAME_MY__NET_SCRAM___SHA___256_SASL_JAAS_CONFIG", "b"),
            ("KAFKA_SSL_KEYSTORE_FILENAME", "broker.jks"),
            ("KAFKA_SSL_KEY_CREDENTIALS", password.path().to_str().unwrap()),
        ];
        let settings = environment::settings(&environment.map(|(name, value)| (name.into(), value.into())).into());
        let pairs: Vec<_> = settings.unwrap().iter().map(|it| format!("{}={}", it.key, it.value.trim())).collect();
        let expected = [
            "listener.name.my_net.scram-sha-256.sasl.jaas.config=b",
            "ssl.keystore.location=/etc/kafka/secrets/broker.jks",
            "ssl.key.password=hunter2",
            "listener.name.sasl_ssl.plain.sasl.jaas.config=a",
        ];
        assert_eq!(pairs, expected);
    }

    #[test]
    fn advertised_listeners_imply_listeners() {
        for (text, variables, expected) in [
            ("", "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:29092", ":29092"),
            ("listeners=PLAINTEXT://a:1", "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://kafka:29092", "a:1"),
            ("advertised.listeners=PLAINTEXT://:19092", "", ":9092"),
            ("advertised.listeners=PLAINTEXT://localhost:9092", "", "127.0.0.1:9092"),
        ] {
            let (config, _) = loaded(text, variables).unwrap();
            assert_eq!(config.listeners.iter().next().unwrap().endpoint.to_string(), expected);
        }
    }

    #[test]
    fn config_providers_are_resolved() {
        let values = file("rack=old\nrack=b");
        let path = values.path();
        let name = values.path().file_name().unwrap().display();
        let class = "class=org.apache.kafka.common.config.provider";
        let rack = |value: &str| {
            let text = format!(
                "broker.rack={value}\nvendor.key=${{vault:x}}\nconfig.providers=env, file,dir,vault\n\
                 config.providers.env.{class}.EnvVarConfigProvider\nconfig.providers.file.{class}.FileConfigProvider\n\
                 config.providers.dir.{class}.DirectoryConfigProvider\nconfig.providers.vault.class=com.example.Vault"
            );
            loaded(&text, "ZONE=${env:ZONE}").map(|(config, _)| config.replication.rack.unwrap())
        };
        let several = format!("${{env:ZONE}}-${{file:{}:rack}}-${{other:x}}-${{", path.display());
        assert_eq!(rack(&several).unwrap(), "${env:ZONE}-b-${other:x}-${");
        assert_eq!(rack(&format!("${{dir:{}:{name}}}", path.parent().unwrap().display())).unwrap(), "rack=old\nrack=b");
        assert!(rack("${env:UNSET}").unwrap_err().contains("line 1: broker.rack: cannot resolve ${env:UNSET}"));
        assert!(rack("${vault:x}").unwrap_err().contains("com.example.Vault is not supported"));
    }

    #[test]
    fn latin1_and_utf8_are_accepted() {
        let mut file = file("node.id=5\n");
        file.write_all(b"# f\xfcr M\xfcnchen\nnum.partitions=3\n").unwrap();
        let config = load(Some(file.path()), &[], &[]).unwrap();
        assert_eq!((config.node_id, config.topics.num_partitions), (5, 3));
        for bytes in [b"f\xfcr", "für".as_bytes()] {
            assert_eq!(decode(bytes.to_vec()), "für");
        }
    }

    #[test]
    fn default_memory_grows_with_the_cores() {
        for (machine_gib, cores, budget_gib) in [(8, 2, 2), (128, 2, 4), (128, 8, 8), (128, 32, 32), (64, 32, 16)] {
            assert_eq!(default_memory(machine_gib << 30, cores), budget_gib << 30);
        }
    }

    #[test]
    fn memory_defaults_from_machine() {
        assert!(machine_memory().is_some_and(|bytes| bytes >= MEMORY_BYTES_MIN));
        let config = load(None, &[], &[]).unwrap();
        assert!((DEFAULT_MEMORY_MIN..=machine_memory().unwrap() / 2).contains(&config.memory.total));
        let config = load(None, &[(MEMORY_KEY.into(), "123456789".into())], &[]).unwrap();
        assert_eq!(config.memory.total, 123_456_789);
    }
}
