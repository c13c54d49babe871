//! Loads the broker configuration from `server.properties`, command-line overrides and the machine's memory size.
//!
//! Overrides take precedence over the file. The keys are defined in [`corelog_shard::config`].

mod properties;

use corelog_shard::config::{BrokerConfig, ConfigError, MEMORY_BYTES_MIN};
use procfs::{Current, Meminfo};
pub use properties::PropertyError;
use properties::{Property, properties};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The key that `--memory` sets.
pub const MEMORY_KEY: &str = "corelog.memory.bytes";

/// The key of the secret that authenticates the nodes of a cluster.
pub const PEER_SECRET_KEY: &str = "corelog.peer.secret";
/// The environment variable that overrides [`PEER_SECRET_KEY`].
pub const PEER_SECRET_VARIABLE: &str = "CORELOG_PEER_SECRET";

/// Bounds of the default memory budget, in bytes.
const DEFAULT_MEMORY_MAX: u64 = 4 << 30;
const DEFAULT_MEMORY_MIN: u64 = 256 << 20;

/// Memory needed on top of the budget, for process and kernel overhead, in bytes.
pub const MEMORY_OVERHEAD: u64 = 128 << 20;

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
    /// A command-line override is invalid.
    #[error("--set {0}")]
    Setting(#[source] ConfigError),
    /// A constraint between several keys is violated.
    #[error("invalid configuration: {0}")]
    Validation(#[source] ConfigError),
}

/// Loads `file`, skipping the keys in `replaced`, and applies `settings` on top.
///
/// The memory budget defaults to a quarter of [`machine_memory`], at most 4 GiB, and leaves [`MEMORY_OVERHEAD`] free.
///
/// # Errors
/// Fails if the file is unreadable, a key is unknown or a value is invalid.
pub fn load(file: Option<&Path>, settings: &[(String, String)], replaced: &[&str]) -> Result<BrokerConfig, LoadError> {
    let mut config = BrokerConfig::default();
    if let Some(path) = file {
        let bytes = std::fs::read(path).map_err(|error| LoadError::Unreadable(path.to_owned(), error))?;
        for property in properties(&decode(bytes)) {
            let Property { line, key, value } = property.map_err(|error| LoadError::Syntax(path.to_owned(), error))?;
            if !replaced.contains(&&*key) {
                config.set(&key, &value).map_err(|error| LoadError::Line(path.to_owned(), line, error))?;
            }
        }
    }
    for (key, value) in settings {
        if key == "listeners" {
            config.listeners.check_protocols().map_err(LoadError::Validation)?;
        }
        config.set(key, value).map_err(LoadError::Setting)?;
    }
    if config.explicit(MEMORY_KEY).is_none()
        && let Some(machine) = machine_memory()
    {
        let available = machine.saturating_sub(MEMORY_OVERHEAD).max(MEMORY_BYTES_MIN);
        let memory = (machine / 4).clamp(DEFAULT_MEMORY_MIN, DEFAULT_MEMORY_MAX).min(available);
        config.set(MEMORY_KEY, &memory.to_string()).map_err(LoadError::Setting)?;
    }
    config.validate().map_err(LoadError::Validation)?;
    Ok(config)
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

/// Returns the machine's memory in bytes, capped by the limits of this process's cgroup and its ancestors.
pub fn machine_memory() -> Option<u64> {
    let total = Meminfo::current().ok()?.mem_total;
    let groups = procfs::process::Process::myself().and_then(|process| process.cgroups());
    let unified = groups.iter().flatten().find(|group| group.hierarchy == 0);
    let group = unified.map_or("", |group| group.pathname.trim_start_matches('/'));
    let limits = Path::new(group).ancestors().filter_map(|dir| {
        let limit = std::fs::read_to_string(Path::new("/sys/fs/cgroup").join(dir).join("memory.max")).ok()?;
        limit.trim().parse::<u64>().ok()
    });
    // cgroup v1. Inside a container, the root is the container's own group.
    let v1_limit = std::fs::read_to_string("/sys/fs/cgroup/memory/memory.limit_in_bytes").ok();
    let v1_limit = v1_limit.and_then(|limit| limit.trim().parse().ok());
    Some(limits.chain(v1_limit).fold(total, u64::min))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn file(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    #[test]
    fn command_line_overrides_file() {
        let file = file("num.partitions=3\nnode.id=5\n");
        let config = load(Some(file.path()), &[("num.partitions".into(), "7".into())], &[]).unwrap();
        assert_eq!((config.num_partitions, config.node_id), (7, 5));
    }

    #[test]
    fn errors_name_their_source() {
        let file = file("node.id=5\n\nnum.partition=3\n");
        let error = load(Some(file.path()), &[], &[]).unwrap_err().to_string();
        let wanted = ", line 3: num.partition: unknown broker config name; did you mean num.partitions?";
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
        assert_eq!(config.data_dir, "/tmp/kraft-combined-logs");
        assert!(config.unused().any(|key| key == "num.io.threads"));
    }

    #[test]
    fn latin1_and_utf8_are_accepted() {
        let mut file = file("node.id=5\n");
        file.write_all(b"# f\xfcr M\xfcnchen\nnum.partitions=3\n").unwrap();
        let config = load(Some(file.path()), &[], &[]).unwrap();
        assert_eq!((config.node_id, config.num_partitions), (5, 3));
        for bytes in [b"f\xfcr", "für".as_bytes()] {
            assert_eq!(decode(bytes.to_vec()), "für");
        }
    }

    #[test]
    fn memory_defaults_from_machine() {
        assert!(machine_memory().is_some_and(|bytes| bytes >= MEMORY_BYTES_MIN));
        let config = load(None, &[], &[]).unwrap();
        assert!((DEFAULT_MEMORY_MIN..=DEFAULT_MEMORY_MAX).contains(&config.memory.total));
        let config = load(None, &[(MEMORY_KEY.into(), "123456789".into())], &[]).unwrap();
        assert_eq!(config.memory.total, 123_456_789);
    }
}
