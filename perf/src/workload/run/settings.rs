//! Client settings under the Java client's names, from a driver file of the OpenMessaging Benchmark (OMB), from `--command-config`
//! and from options, in ascending precedence. A property is either applied or refused.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use corelog_client::client::ClientConfig;
use corelog_client::group_member::{GroupConfig, GroupProtocol};
use corelog_client::security::Properties;
use serde::Deserialize;

use crate::load::CLIENT_ID;
use crate::workload::options::{FetchOptions, SendOptions, acks, compression, setting};
use crate::workload::properties::is_connection_property;
use crate::{Error, Result, file};

const KAFKA_DRIVER: &str = "io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver";
const REDPANDA_DRIVER: &str = "io.openmessaging.benchmark.driver.redpanda.RedpandaBenchmarkDriver";

const AUTO_COMMIT: &str = "enable.auto.commit";

/// The contents of a driver file.
#[derive(Clone, Debug, Default)]
pub(super) struct DriverFile {
    pub(super) replication_factor: Option<i16>,
    /// Whether topics of an earlier run are deleted first.
    pub(super) resets: bool,
    pub(super) topic_configs: Properties,
    pub(super) properties: Properties,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "the keys of a Kafka driver")]
struct DriverKeys {
    #[serde(rename = "name")]
    _name: Option<String>,
    driver_class: String,
    replication_factor: Option<i16>,
    #[serde(default)]
    reset: bool,
    topic_config: Option<String>,
    common_config: Option<String>,
    producer_config: Option<String>,
    consumer_config: Option<String>,
}

impl DriverFile {
    pub(super) fn load(path: &str) -> Result<Self> {
        Self::parse(&file::read(Path::new(path), file::YAML_BYTES_MAX)?)
    }

    fn parse(bytes: &[u8]) -> Result<Self> {
        let keys: DriverKeys = yaml_serde::from_slice(bytes).map_err(Error::other)?;
        let mut properties = parse_properties(&[keys.common_config, keys.producer_config, keys.consumer_config])?;

        // Unless the client commits automatically, Kafka's driver does so after each poll, and Redpanda's every 5 s.
        let auto_commit = properties.entry(AUTO_COMMIT.to_owned()).or_insert_with(|| "false".to_owned());
        match keys.driver_class.as_str() {
            REDPANDA_DRIVER if auto_commit == "false" => {
                "true".clone_into(auto_commit);
                properties.insert("auto.commit.interval.ms".to_owned(), "5000".to_owned());
            }
            KAFKA_DRIVER | REDPANDA_DRIVER => {}
            _ => return Err(Error::Options(format!("driverClass must be {KAFKA_DRIVER} or {REDPANDA_DRIVER}"))),
        }

        let topic_configs = parse_properties(&[keys.topic_config])?;
        Ok(Self { replication_factor: keys.replication_factor, resets: keys.reset, topic_configs, properties })
    }
}

/// Producers and consumers have one configuration, so the sections must agree.
fn parse_properties(sections: &[Option<String>]) -> Result<Properties> {
    let mut properties = Properties::new();
    for section in sections.iter().flatten() {
        let section = section.replace("\\\n", "");
        for line in section.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (key, value) = setting(line)?;
            if properties.insert(key.trim().to_owned(), value.trim().to_owned()).is_some_and(|old| old != value.trim())
            {
                return Err(Error::Options(format!("{key} has two different values")));
            }
        }
    }
    Ok(properties)
}

/// The settings of every producer and consumer.
#[derive(Debug)]
pub(super) struct ClientSettings {
    /// Without brokers and security.
    pub(super) client: ClientConfig,
    pub(super) sending: SendOptions,
    /// Its id is the prefix of the groups' ids, if it is not empty.
    pub(super) group: GroupConfig,
    idempotence: Option<bool>,
    auto_commits: bool,
}

impl ClientSettings {
    /// Applies `properties` to the defaults of the Java client 4.x.
    pub(super) fn new(properties: &Properties) -> Result<Self> {
        let mut client = ClientConfig { client_id: CLIENT_ID.to_owned(), ..ClientConfig::new(Vec::new()) };
        client.producer.batch_bytes = 16_384;
        client.consumer = FetchOptions { read_bytes: true, ..FetchOptions::default() }.consumer_config();
        let sending = SendOptions { linger: 5.0, ..SendOptions::default() };
        let mut settings =
            Self { client, sending, group: GroupConfig::new("", Vec::new()), idempotence: None, auto_commits: true };

        for (key, value) in properties.iter().filter(|(key, _)| !is_connection_property(key)) {
            settings.set(key, value.trim()).map_err(|error| Error::context(key, error))?;
        }

        let is_classic = matches!(settings.group.protocol, GroupProtocol::Classic);
        for (key, applies, condition) in [
            ("auto.commit.interval.ms", settings.auto_commits, "enable.auto.commit=true"),
            ("session.timeout.ms", is_classic, "group.protocol=classic"),
            ("heartbeat.interval.ms", is_classic, "group.protocol=classic"),
        ] {
            if !applies && properties.contains_key(key) {
                return Err(Error::Options(format!("{key} needs {condition}")));
            }
        }

        // As in Java, conflicting settings turn idempotence off, unless it was asked for.
        if settings.idempotence == Some(true) && !settings.sending.allows_idempotence() {
            return Err(Error::Options(
                "enable.idempotence needs acks=all and at most 5 requests in flight".to_owned(),
            ));
        }
        settings.sending.idempotent = settings.idempotence.unwrap_or(settings.sending.allows_idempotence());
        settings.sending.apply(&mut settings.client.producer)?;
        if !settings.auto_commits {
            settings.group.commit_interval = Some(Duration::ZERO);
        }
        Ok(settings)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<()> {
        let Self { client, sending, group, .. } = self;
        let milliseconds = |min| within(value, min..=i32::MAX as u64).map(Duration::from_millis);
        let flag = || either(value, "false", "true");
        match key {
            "client.id" => value.clone_into(&mut client.client_id),
            "request.timeout.ms" => {
                client.request_timeout = milliseconds(1)?;
                client.producer.replication_timeout = client.request_timeout;
            }

            "acks" => sending.acks = acks(value)?,
            "linger.ms" => sending.linger = within(value, 0.0..=60_000.0)?,
            "max.in.flight.requests.per.connection" => sending.in_flight = within(value, 1..=u16::MAX)?,
            "delivery.timeout.ms" => {
                sending.delivery_timeout = within(value, 1..=u64::from(u32::MAX) * 1000)?.div_ceil(1000) as u32
            }
            "enable.idempotence" => self.idempotence = Some(flag()?),
            "batch.size" => client.producer.batch_bytes = within(value, 0..=64 << 20)?,
            "compression.type" => client.producer.compression = compression(value)?,
            "max.request.size" => client.producer.request_bytes_max = within(value, 1..=1 << 30)?,
            "buffer.memory" => client.producer.buffer_bytes = within(value, 1..=1 << 32)?,
            "retries" => require(value, "2147483647")?,

            "fetch.min.bytes" => client.consumer.bytes_min = within(value, 0..=i32::MAX)?,
            "fetch.max.bytes" => client.consumer.bytes_max = within(value, 1..=i32::MAX)?,
            "max.partition.fetch.bytes" => client.consumer.partition_bytes_max = within(value, 1..=i32::MAX)?,
            "fetch.max.wait.ms" => client.consumer.wait_max = milliseconds(0)?,
            "check.crcs" => client.consumer.check_crcs = flag()?,
            "isolation.level" => client.consumer.read_committed = either(value, "read_uncommitted", "read_committed")?,
            "auto.offset.reset" => require(value, "earliest")?,

            "group.id" => value.clone_into(&mut group.group_id),
            "group.protocol" => {
                let consumer = GroupProtocol::Consumer { member_id: String::new() };
                group.protocol = if either(value, "classic", "consumer")? { consumer } else { GroupProtocol::Classic };
            }
            "session.timeout.ms" => group.session_timeout = milliseconds(1)?,
            "heartbeat.interval.ms" => group.heartbeat_interval = milliseconds(1)?,
            "auto.commit.interval.ms" => group.commit_interval = Some(milliseconds(0)?),
            AUTO_COMMIT => self.auto_commits = flag()?,
            _ => return Err(Error::Options("the load generator does not support this property".to_owned())),
        }
        Ok(())
    }
}

fn within<T: FromStr + PartialOrd + Display>(text: &str, range: RangeInclusive<T>) -> Result<T> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| Error::Options(format!("expected {} to {}", range.start(), range.end())))
}

/// Returns whether `text` is the second of two choices.
fn either(text: &str, first: &str, second: &str) -> Result<bool> {
    let index = [first, second].iter().position(|choice| text.eq_ignore_ascii_case(choice));
    index.map(|index| index == 1).ok_or_else(|| Error::Options(format!("expected {first} or {second}")))
}

fn require(text: &str, supported: &str) -> Result<()> {
    if text == supported { Ok(()) } else { Err(Error::Options(format!("only {supported} is supported"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(class: &str, lines: &str) -> Result<ClientSettings> {
        let text = format!("driverClass: {class}\ntopicConfig: |\ncommonConfig: |\n  {}", lines.replace(' ', "\n  "));
        ClientSettings::new(&DriverFile::parse(text.as_bytes())?.properties)
    }

    #[test]
    fn commit_interval_follows_the_driver() {
        for (class, lines, milliseconds) in [
            (KAFKA_DRIVER, "", 0),
            (KAFKA_DRIVER, "enable.auto.commit=false", 0),
            (KAFKA_DRIVER, "enable.auto.commit=true auto.commit.interval.ms=70", 70),
            (REDPANDA_DRIVER, "enable.auto.commit=false", 5000),
        ] {
            assert_eq!(
                settings(class, lines).unwrap().group.commit_interval,
                Some(Duration::from_millis(milliseconds))
            );
        }
    }

    #[test]
    fn properties_that_cannot_be_applied_are_refused() {
        assert!(settings("Pulsar", "").unwrap_err().to_string().contains("driverClass"));
        for lines in [
            "linger=5",
            "linger.ms=NaN",
            "retries=0",
            "auto.offset.reset=latest",
            "transactional.id=a",
            "basic.auth.user.info=a:b",
            "enable.idempotence=true acks=1",
            "acks=1 acks=all",
            "auto.commit.interval.ms=70 enable.auto.commit=false",
            "session.timeout.ms=9000 group.protocol=consumer",
        ] {
            let error = settings(KAFKA_DRIVER, lines).unwrap_err().to_string();
            assert!(error.starts_with(lines.split('=').next().unwrap()), "{lines}: {error}");
        }
    }
}
