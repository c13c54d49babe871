//! Benchmark topic setup, leader lookup and cleanup.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_client::admin::{self, ClusterDescription, NewTopic, Resource, TopicDescription};
use corelog_client::call::Call;
use corelog_client::connection::Response;
use corelog_client::consumer::Position;
use corelog_client::driver::Driver;
use corelog_client::offsets::{Offsets, offsets};
use corelog_client::wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_client::wire::error_code::ErrorCode;

use super::options::TopicOptions;
use crate::load::endpoint::Endpoint;
use crate::{Error, Result};

/// Default partition count.
const PARTITIONS: i32 = 4;

/// Kafka rejects requests that generate more than 10,000 metadata records.
const PARTITIONS_PER_REQUEST: i32 = 5_000;

const TOPICS_PER_REQUEST: usize = 500;

/// Time limit for metadata changes to become visible.
const METADATA_TIMEOUT: Duration = Duration::from_secs(60);

/// Additional time for each partition to become ready. On one core, Kafka needs minutes to create 10,000 logs.
const TIMEOUT_PER_PARTITION: Duration = Duration::from_millis(50);

/// Time limit for reaching the broker during cleanup.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A topic whose partitions all have leaders.
#[derive(Clone, Debug)]
pub struct Topic {
    /// Topic name.
    pub name: Arc<str>,
    /// Leader addresses, indexed by partition.
    pub leaders: Vec<Endpoint>,
    /// Whether this run created the topic.
    pub is_new: bool,
}

/// Sends a request and waits for its response.
pub(crate) fn call(driver: &mut Driver, call: Call) -> Result<Response> {
    driver.call(call).map_err(Error::other)
}

pub(crate) fn describe(driver: &mut Driver, name: &str) -> Result<TopicDescription> {
    let response = call(driver, admin::describe_topics(Some(vec![name.to_owned()])))?;
    let mut topics = admin::decode_describe_topics(&response).map_err(Error::protocol)?;
    topics.pop().ok_or_else(|| Error::protocol("topic missing from response"))
}

/// Describes the cluster's brokers.
pub fn cluster(driver: &mut Driver) -> Result<ClusterDescription> {
    let response = call(driver, admin::describe_cluster())?;
    admin::decode_describe_cluster(&response).map_err(Error::protocol)?.map_err(Error::other)
}

impl Topic {
    /// Looks up, creates or replaces the topic according to `options`.
    pub fn prepare(driver: &mut Driver, options: &TopicOptions) -> Result<Self> {
        let name = options.topic.as_str();
        let mut found = describe(driver, name)?;
        if found.error.is_none() && options.replace {
            delete(driver, name)?;
            found = describe(driver, name)?;
        }

        let is_new = match found.error {
            ErrorCode::NONE => false,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION if options.existing => {
                return Err(missing(name));
            }
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                let mut created = Vec::new();
                create(driver, std::slice::from_ref(&options.topic), options, &mut created)?;
                !created.is_empty()
            }
            error => return Err(Error::Rejected { request: format!("Metadata for topic {name}"), code: error }),
        };

        let topic = if is_new {
            let result = Self::finish_creation(driver, options);
            if result.is_err() {
                delete(driver, name)?;
            }
            result?
        } else {
            Self { name: name.into(), leaders: leaders(driver, name)?, is_new }
        };

        let count = topic.leaders.len();
        match options.partitions {
            Some(wanted) if wanted as usize != count => Err(Error::Options(format!(
                "topic {name} has {count} partitions, not {wanted}; use --replace to delete and \
                 recreate it, or choose another --topic"
            ))),
            _ => Ok(topic),
        }
    }

    /// Adds the remaining partitions to a new topic, and waits until all are ready.
    fn finish_creation(driver: &mut Driver, options: &TopicOptions) -> Result<Self> {
        let name = options.topic.as_str();
        if let Some(wanted) = options.partitions {
            grow(driver, name, wanted)?;
        }
        let topic = Self { name: name.into(), leaders: leaders(driver, name)?, is_new: true };

        // Kafka advertises leaders before they are ready; ListOffsets retries until they are.
        topic.offsets(driver, Position::End)?;
        Ok(topic)
    }

    /// Deletes the topic if this run created it, unless `--keep` is set.
    pub fn clean_up(&self, driver: &mut Driver, options: &TopicOptions) -> Result<()> {
        if self.is_new { clean_up(driver, &[self.name.to_string()], options) } else { Ok(()) }
    }

    /// Returns the label for the topic's `corelog.durability`, or `None` for other brokers.
    pub fn durability(&self, driver: &mut Driver) -> Result<Option<&'static str>> {
        let resource = Resource { kind: TOPIC_RESOURCE, name: self.name.to_string() };
        let keys = vec!["corelog.durability".to_owned()];
        let response = call(driver, admin::describe_configs(vec![resource], Some(keys), false))?;
        let described = admin::decode_describe_configs(&response).map_err(Error::protocol)?;

        // Ignore errors such as missing DescribeConfigs permission.
        let settings = described.into_iter().filter_map(|(_, settings)| settings.ok()).flatten();
        let value = settings.filter_map(|setting| setting.value).next();
        Ok(match value.as_deref() {
            Some("fsync") => Some("on stable storage"),
            Some("write") => Some("written"),
            Some("memory") => Some("in memory"),
            _ => None,
        })
    }

    /// Returns the start and end offsets of all partitions.
    pub fn range(&self, driver: &mut Driver) -> Result<(Offsets, Offsets)> {
        Ok((self.offsets(driver, Position::Beginning)?, self.offsets(driver, Position::End)?))
    }

    /// Fails if the brokers report less than `bytes` of free disk space in total.
    pub fn check_disk_space(&self, driver: &mut Driver, bytes: u64) -> Result<()> {
        let brokers = cluster(driver)?.brokers;
        let mut free = 0;
        for broker in &brokers {
            let response = call(driver, admin::describe_log_dirs(broker.id))?;
            for dir in admin::decode_describe_log_dirs(&response).map_err(Error::protocol)?.map_err(Error::other)? {
                // Skip the check if free space is not reported.
                let Some(usable) = dir.usable_bytes else { return Ok(()) };
                free += usable as u64;
            }
        }
        if free >= bytes {
            return Ok(());
        }

        let wanted = crate::number::bytes(bytes);
        let free = crate::number::bytes(free);
        Err(Error::Options(format!(
            "not enough disk space: the records need {wanted} but the brokers have {free} free; \
             send fewer records"
        )))
    }

    fn offsets(&self, driver: &mut Driver, position: Position) -> Result<Offsets> {
        offsets_of(driver, &self.name, self.leaders.len(), position)
    }
}

/// Looks up `position` in each of a topic's partitions, waiting for their leaders.
pub(crate) fn offsets_of(driver: &mut Driver, name: &str, partitions: usize, position: Position) -> Result<Offsets> {
    let partitions: Vec<i32> = (0..partitions as i32).collect();
    let timeout = METADATA_TIMEOUT + TIMEOUT_PER_PARTITION * partitions.len() as u32;
    let found = offsets(driver, name, &partitions, position, false, timeout);
    found.map_err(|error| Error::context(format!("topic {name}"), error))
}

/// Returns the number of such topics that one request can create or delete.
fn topics_per_request(options: &TopicOptions) -> usize {
    let records = 1 + options.partitions.unwrap_or(PARTITIONS) as usize + options.configs.len();
    (PARTITIONS_PER_REQUEST as usize / records).clamp(1, TOPICS_PER_REQUEST)
}

/// Creates topics in one request, and appends their names to `created`. Skips those that exist, which stale metadata can hide.
fn create(driver: &mut Driver, names: &[String], options: &TopicOptions, created: &mut Vec<String>) -> Result<()> {
    let topic = |name: &String| NewTopic {
        name: name.clone(),
        partitions: Some(options.partitions.unwrap_or(PARTITIONS).min(PARTITIONS_PER_REQUEST)),
        replication_factor: options.replication_factor,
        configs: options.configs.clone(),
    };

    let response = call(driver, admin::create_topics(names.iter().map(topic).collect(), false))?;
    let mut result = Ok(());
    for topic in admin::decode_create_topics(&response).map_err(Error::protocol)? {
        match topic.result {
            Ok(()) => created.push(topic.name),
            Err(rejected) if rejected.error == ErrorCode::TOPIC_ALREADY_EXISTS => {}
            Err(rejected) => result = Err(Error::Broker(format!("cannot create topic {}: {rejected}", topic.name))),
        }
    }
    result
}

/// Like [`Topic::prepare`] for many topics, but without waiting for their leaders. Appends the names of the new ones to `created`,
/// also if it fails.
pub(super) fn prepare_many(
    driver: &mut Driver,
    names: &[String],
    options: &TopicOptions,
    stop: &AtomicBool,
    created: &mut Vec<String>,
) -> Result<()> {
    for names in names.chunks(topics_per_request(options)) {
        if stop.load(Ordering::Relaxed) {
            return Err(Error::Interrupted);
        }
        if options.existing {
            let response = call(driver, admin::describe_topics(Some(names.to_vec())))?;
            let topics = admin::decode_describe_topics(&response).map_err(Error::protocol)?;
            if let Some(topic) = topics.iter().find(|topic| topic.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
                return Err(missing(&topic.name));
            }
            continue;
        }
        if options.replace {
            delete_many(driver, names)?;
        }

        let first = created.len();
        create(driver, names, options, created)?;
        for name in &created[first..] {
            grow(driver, name, options.partitions.unwrap_or(PARTITIONS))?;
        }
    }
    Ok(())
}

fn missing(name: &str) -> Error {
    Error::Options(format!("topic {name} does not exist; omit --existing to create it"))
}

/// Deletes the topics that a run has created.
pub(super) fn clean_up(driver: &mut Driver, names: &[String], options: &TopicOptions) -> Result<()> {
    if names.is_empty() || options.keep {
        return Ok(());
    }

    // The connection may be stale. Reconnect with a read-only request, since DeleteTopics is not retried.
    let mut ping = admin::describe_topics(Some(Vec::new()));
    ping.timeout = Some(CLEANUP_TIMEOUT);
    call(driver, ping)?;
    names.chunks(topics_per_request(options)).try_for_each(|names| delete_many(driver, names))
}

/// Grows a new topic to `wanted` partitions, in steps that fit in one request.
fn grow(driver: &mut Driver, name: &str, wanted: i32) -> Result<()> {
    for before in (PARTITIONS_PER_REQUEST..wanted).step_by(PARTITIONS_PER_REQUEST as usize) {
        let count = wanted.min(before.saturating_add(PARTITIONS_PER_REQUEST));
        let response = call(driver, admin::create_partitions(vec![(name.to_owned(), count)], false))?;
        let grown = admin::decode_create_partitions(&response).map_err(Error::protocol)?;
        if let Some(rejected) = grown.into_iter().find_map(|topic| topic.result.err()) {
            return Err(Error::Broker(format!("cannot grow topic {name} to {count} partitions: {rejected}")));
        }

        // Kafka responds before the metadata has propagated.
        let timeout = METADATA_TIMEOUT + TIMEOUT_PER_PARTITION * count.unsigned_abs();
        let is_visible =
            |driver: &mut Driver| Ok((describe(driver, name)?.partitions.len() >= count as usize).then_some(()));
        if wait_at_most(timeout, driver, is_visible)?.is_none() {
            return Err(Error::Timeout(format!("topic {name} did not reach {count} partitions within {timeout:?}")));
        }
    }
    Ok(())
}

fn delete(driver: &mut Driver, name: &str) -> Result<()> {
    delete_many(driver, &[name.to_owned()])
}

/// Deletes those of the topics that exist, in one request.
fn delete_many(driver: &mut Driver, names: &[String]) -> Result<()> {
    let response = call(driver, admin::delete_topics(names.to_vec()))?;
    let mut deleted = None;
    for topic in admin::decode_delete_topics(&response).map_err(Error::protocol)? {
        match topic.result {
            Ok(()) => deleted = Some(topic.name),
            Err(rejected) if rejected.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {}
            Err(rejected) => return Err(Error::Broker(format!("cannot delete topic {}: {rejected}", topic.name))),
        }
    }

    let Some(name) = &deleted else { return Ok(()) };
    let gone = wait_until(driver, |driver| {
        Ok((describe(driver, name)?.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).then_some(()))
    })?;
    gone.ok_or_else(|| Error::Timeout(format!("topic {name} still exists {METADATA_TIMEOUT:?} after deletion")))
}

fn leaders(driver: &mut Driver, name: &str) -> Result<Vec<Endpoint>> {
    let found = wait_until(driver, |driver| {
        let topic = describe(driver, name)?;
        let leaders: Option<Vec<i32>> = topic.partitions.iter().map(|partition| partition.leader).collect();
        Ok(leaders.filter(|leaders| !leaders.is_empty()))
    })?;
    let leaders = found.ok_or_else(|| Error::Timeout(format!("not all partitions of topic {name} have a leader")))?;

    let mut addresses = BTreeMap::new();
    for broker in cluster(driver)?.brokers {
        addresses.insert(broker.id, Endpoint::resolve(&broker.address.host, broker.address.port, driver.security())?);
    }
    let address =
        |leader| addresses.get(leader).cloned().ok_or_else(|| Error::Broker(format!("broker {leader} has no address")));
    leaders.iter().map(address).collect()
}

/// Polls until the callback returns `Some`. Returns `None` on timeout.
pub(crate) fn wait_until<T>(
    driver: &mut Driver,
    poll: impl FnMut(&mut Driver) -> Result<Option<T>>,
) -> Result<Option<T>> {
    wait_at_most(METADATA_TIMEOUT, driver, poll)
}

fn wait_at_most<T>(
    timeout: Duration,
    driver: &mut Driver,
    mut poll: impl FnMut(&mut Driver) -> Result<Option<T>>,
) -> Result<Option<T>> {
    let start_time = Instant::now();
    loop {
        let response = poll(driver)?;
        if response.is_some() || start_time.elapsed() >= timeout {
            return Ok(response);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
