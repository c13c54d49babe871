//! Connection options and error messages common to all client commands.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};
use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::connection::ConnectionError;
use corelog_client::driver::{Driver, Unreachable};
use corelog_client::security::{Properties, Security};
use corelog_engine::config::read_properties;
use corelog_wire::error_code::ErrorCode;

use crate::denial;
use crate::exit::Failure;
use crate::profiles::{self, Profiles};

const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Time allowed for a new topic's metadata to propagate.
const NEW_TOPIC_WAIT: Duration = Duration::from_millis(500);

/// Time allowed for automatic topic creation.
const AUTO_CREATE_WAIT: Duration = Duration::from_secs(5);

/// Connection options.
#[derive(Debug, Args)]
struct Options {
    /// Comma-separated bootstrap brokers; at least one must be reachable
    #[arg(long, short = 'b', value_name = "HOST:PORT", env = "CORELOG_BOOTSTRAP", default_value = DEFAULT_BOOTSTRAP,
        value_delimiter = ',', visible_aliases = ["bootstrap-server", "brokers"], global = true)]
    bootstrap: Vec<Address>,
    /// Request and delivery timeout, in seconds or with a unit such as 500ms [default: 30 per request, 120 per record]
    #[arg(long, value_name = "SECONDS", value_parser = seconds, global = true)]
    timeout: Option<Duration>,
    /// Kafka client properties for TLS and SASL: security.protocol, ssl.* and sasl.*
    #[arg(long, value_name = "FILE", env = "CORELOG_COMMAND_CONFIG", value_parser = CommandConfig::load, global = true)]
    command_config: Option<CommandConfig>,
    /// Saved brokers and client properties; see `corelog help profile`
    #[arg(long, value_name = "NAME", env = "CORELOG_PROFILE", value_parser = profiles::name, global = true)]
    profile: Option<String>,
}

/// The connection options, completed from a profile.
#[derive(Debug)]
pub(crate) struct Connect {
    bootstrap: Vec<Address>,
    has_default_bootstrap: bool,
    timeout: Option<Duration>,
    command_config: Option<CommandConfig>,
}

impl Args for Connect {
    fn augment_args(command: clap::Command) -> clap::Command {
        Options::augment_args(command)
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Options::augment_args_for_update(command)
    }
}

impl FromArgMatches for Connect {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let options = Options::from_arg_matches(matches)?;
        Self::resolve(options, matches).map_err(|message| clap::Error::raw(ErrorKind::InvalidValue, message))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The contents of `--command-config`.
#[derive(Clone)]
pub(crate) struct CommandConfig {
    pub(crate) security: Security,
    path: PathBuf,
    properties: Properties,
}

impl std::fmt::Debug for CommandConfig {
    /// Omits the properties, which contain secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CommandConfig").field(&self.security).finish_non_exhaustive()
    }
}

impl CommandConfig {
    pub(crate) fn load(path: &str) -> Result<Self, String> {
        let properties = read_properties(path.as_ref()).map_err(|error| error.to_string())?;
        Self::parse(path.into(), &properties)
    }

    fn parse(path: PathBuf, properties: &Properties) -> Result<Self, String> {
        Ok(Self {
            security: Security::from_properties(properties).map_err(|error| error.to_string())?,
            path,
            properties: properties.clone(),
        })
    }
}

pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse().or_else(|_| humantime::parse_duration(text).map(|duration| duration.as_secs_f64())) {
        Ok(seconds) if (0.001..=86_400.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a duration between 0.001 and 86400 seconds".to_owned()),
    }
}

impl Connect {
    fn resolve(options: Options, matches: &ArgMatches) -> Result<Self, String> {
        let Options { bootstrap, timeout, command_config, profile } = options;
        let has_default_bootstrap = matches.value_source("bootstrap") == Some(ValueSource::DefaultValue);
        let mut connect = Self { bootstrap, has_default_bootstrap, timeout, command_config };

        // The credentials of the current profile must not go to a cluster that was named in another way.
        let is_unnamed = has_default_bootstrap && connect.command_config.is_none();
        let name = match (profile, Profiles::locate()) {
            (None, Ok(profiles)) if is_unnamed => profiles.current()?,
            (profile, _) => profile,
        };
        let Some(name) = name else { return Ok(connect) };

        // A profile overrides the variables, which may be left over from another cluster, but not the options.
        let profiles = Profiles::locate()?;
        let properties = profiles.read(&name)?;
        let is_option = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        let in_profile = |error| format!("profile {name}: {error}");
        if !is_option("bootstrap") {
            connect.bootstrap = profiles::bootstrap(&properties).map_err(in_profile)?;
            connect.has_default_bootstrap = false;
        }
        if !is_option("command_config") {
            let config = CommandConfig::parse(profiles.path(&name), &properties).map_err(in_profile)?;
            let has_settings = properties.keys().any(|key| key != profiles::BOOTSTRAP_KEY);
            connect.command_config = has_settings.then_some(config);
        }
        Ok(connect)
    }

    /// Adds `defaults` to the client properties, and takes the brokers and the timeout from them unless an option has those.
    pub(crate) fn complete_from_properties(&mut self, mut defaults: Properties) -> Result<(), String> {
        if !defaults.is_empty() {
            defaults.extend(self.properties());
            let path = self.command_config.take().map(|config| config.path).unwrap_or_default();
            self.command_config = Some(CommandConfig::parse(path, &defaults)?);
        }

        let properties = self.properties();
        if self.has_default_bootstrap && properties.contains_key(profiles::BOOTSTRAP_KEY) {
            self.bootstrap = profiles::bootstrap(&properties)?;
        }
        if let (None, Some(timeout)) = (self.timeout, properties.get("default.api.timeout.ms")) {
            self.timeout =
                Some(seconds(&format!("{timeout}ms")).map_err(|error| format!("default.api.timeout.ms: {error}"))?);
        }
        Ok(())
    }

    /// Returns the path of `--command-config`, or of the profile.
    pub(crate) fn command_config_path(&self) -> Option<&Path> {
        self.command_config.as_ref().map(|config| config.path.as_path())
    }

    /// Makes another `corelog` process connect in the same way.
    pub(crate) fn pass_to(&self, command: &mut std::process::Command) {
        command.env_remove("CORELOG_PROFILE").env_remove("CORELOG_COMMAND_CONFIG");
        command.arg(format!("--bootstrap={}", self.addresses()));
        command.args(self.timeout.map(|timeout| format!("--timeout={}", timeout.as_secs_f64())));
        if let Some(config) = &self.command_config {
            command.arg("--command-config").arg(&config.path);
        }
    }

    /// Returns the request timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }

    /// Returns the contents of `--command-config`.
    pub(crate) fn properties(&self) -> Properties {
        self.command_config.as_ref().map(|file| file.properties.clone()).unwrap_or_default()
    }

    /// Builds the client configuration.
    pub(crate) fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::new(self.bootstrap.clone());
        config.request_timeout = self.timeout();
        if let Some(file) = &self.command_config {
            config.security = file.security.clone();
        }
        denial::set_security(&config.security);

        // By default keep the Java client's delivery timeout, which outlasts a broker restart.
        if let Some(timeout) = self.timeout {
            config.producer.delivery_timeout = timeout;
        }

        // Otherwise every single-line invocation would write to partition 0.
        config.producer.first_partition = RandomState::new().hash_one(()) as usize;
        config
    }

    /// Fails if `--command-config` asks for TLS or SASL, which the command cannot use.
    pub(crate) fn reject_command_config(&self, command: &str) -> Result<(), Failure> {
        if self.command_config.as_ref().is_some_and(|file| file.security.tls.is_some() || file.security.sasl.is_some())
        {
            return Err(Failure::new(format!("{command} measures only plaintext; remove --command-config")));
        }
        Ok(())
    }

    /// Connects to a bootstrap broker.
    pub(crate) fn connect(&self) -> Result<Driver, Failure> {
        self.connect_with(self.config())
    }

    /// Like [`Self::connect`], with a customized [`Self::config`].
    pub(crate) fn connect_with(&self, config: ClientConfig) -> Result<Driver, Failure> {
        let mut driver = Driver::new(config);
        match driver.connect(self.timeout()) {
            Ok(()) => Ok(driver),
            Err(error) => Err(self.unreachable(&error)),
        }
    }

    /// Connects to the broker at `address` instead of a bootstrap broker, if it responds within `timeout`.
    pub(crate) fn connect_to(&self, address: &Address, timeout: Duration) -> Option<Driver> {
        let mut driver = Driver::new(ClientConfig { bootstrap: vec![address.clone()], ..self.config() });
        driver.connect(timeout.min(self.timeout())).ok()?;
        Some(driver)
    }

    fn unreachable(&self, error: &Unreachable) -> Failure {
        let Unreachable(failures) = error;
        for (address, error) in failures {
            if let ConnectionError::Authentication(_) = error {
                return Failure::new(format!("{address}: {error}"));
            }
        }
        for (address, error) in failures {
            if let ConnectionError::Tls(_) | ConnectionError::TlsRequired | ConnectionError::ClosedAfterHandshake(_) =
                error
            {
                return Failure::new(format!("cannot connect to {address}: {error} (see --command-config)"));
            }
        }

        // Do not suggest `corelog start` if another service is listening on the port.
        let is_port_in_use = |error: &ConnectionError| {
            !matches!(error, ConnectionError::Broken(_) | ConnectionError::TimedOut(_) | ConnectionError::Closed)
        };
        let hint = if failures.iter().any(|(_, error)| is_port_in_use(error)) {
            "use --bootstrap HOST:PORT"
        } else if failures.iter().any(|(_, error)| matches!(error, ConnectionError::Closed)) {
            "if one is running, its log has the reason"
        } else {
            "start one with `corelog start`, or use --bootstrap HOST:PORT"
        };

        let message = match failures.as_slice() {
            [] => format!("no broker responded at {} within {:?}; {hint}", self.addresses(), self.timeout()),
            [(address, reason)] => format!("no broker at {address}: {reason}; {hint}"),
            several => {
                let reasons: Vec<_> = several.iter().map(|(address, reason)| format!("{address} ({reason})")).collect();
                format!("no broker at any of {}; {hint}", reasons.join(", "))
            }
        };
        Failure::new(message)
    }

    /// Returns the bootstrap addresses, comma-separated.
    pub(crate) fn addresses(&self) -> String {
        let addresses: Vec<_> = self.bootstrap.iter().map(ToString::to_string).collect();
        addresses.join(",")
    }
}

/// Returns a topic's partition count, waiting briefly for a topic that is being created.
pub(crate) fn partitions(
    driver: &mut Driver,
    topic: &str,
    may_be_created: bool,
    timeout: Duration,
) -> Result<usize, Failure> {
    let (client, _) = driver.client_mut();
    client.track_topic(topic);

    // The first response decides how long it is worth waiting for the partitions.
    let wait = match driver.until(timeout, |client| client.metadata().topic(topic)?.error) {
        Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) if may_be_created => AUTO_CREATE_WAIT,
        Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => NEW_TOPIC_WAIT,
        Some(_) => timeout,
        None => Duration::ZERO,
    };

    let found = driver.until(wait, |client| {
        let count = client.metadata().partition_count(topic);
        let error = client.metadata().topic(topic)?.error?;
        match (error, count) {
            (ErrorCode::NONE, Some(count)) => Some(Ok(count)),
            (error, _) if !error.is_none() && !error.is_retriable() => Some(Err(error)),
            _ => None,
        }
    });

    let error = match found {
        Some(Ok(count)) => return Ok(count),
        Some(Err(error)) => Some(error),
        None => driver.client().metadata().topic(topic).and_then(|topic| topic.error),
    };
    Err(Failure::new(match error {
        Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => no_such_topic(topic),
        Some(ErrorCode::INVALID_TOPIC_EXCEPTION) => {
            format!("invalid topic name \"{topic}\": use at most 249 letters, digits, '.', '-' and '_'")
        }
        Some(error) if !error.is_none() => format!("cannot fetch metadata of topic {topic}: {error}"),
        _ => format!("timed out fetching metadata of topic {topic} (see --timeout)"),
    }))
}

/// Returns the partitions of `--partition` in order, or all if there are none.
pub(crate) fn select_partitions(topic: &str, named: &[i32], partition_count: usize) -> Result<Vec<i32>, Failure> {
    if named.is_empty() {
        return Ok((0..partition_count as i32).collect());
    }

    let mut partitions = named.to_vec();
    partitions.sort_unstable();
    partitions.dedup();
    if let Some(missing) = partitions.iter().find(|partition| **partition as usize >= partition_count) {
        return Err(no_such_partition(topic, *missing, partition_count));
    }
    Ok(partitions)
}

pub(crate) fn no_such_partition(topic: &str, partition: i32, partition_count: usize) -> Failure {
    Failure::new(format!("topic {topic} has no partition {partition} (partition count: {partition_count})"))
}

pub(crate) fn no_such_topic(topic: &str) -> String {
    format!("topic {topic} does not exist; see `corelog topic list`, or run `corelog topic create {topic}`")
}
