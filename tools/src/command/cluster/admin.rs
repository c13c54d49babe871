//! Cluster state and configuration, read and changed through Kafka's admin APIs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use corelog_client::admin::{
    self, ApiError, BrokerDescription, ClusterDescription, ConfigChange, LogDir, PartitionDescription, Resource,
};
use corelog_client::call::{Call, CallError, Target};
use corelog_client::cluster_admin::{self, Decoded, Quorum, Reassignment, TopicPartition};
use corelog_client::connection::Response;
use corelog_client::driver::Driver;
use corelog_client::limits::RETRY_BACKOFF;
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, DYNAMIC_BROKER_SOURCE, TOPIC_SOURCE};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use crate::connect::Connect;
use crate::denial::is_denial;
use crate::exit::Failure;
use crate::output::count;
use crate::requests::{config_change, topic_resource};

/// Partitions or topics per request. Kafka rejects requests that generate more than 10,000 metadata records.
pub(super) const ENTRIES_PER_REQUEST: usize = 1_000;

/// Time allowed for each optional request.
pub(super) const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

const CORDON_KEY: &str = "cordoned.log.dirs";
const RATE_KEYS: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const REPLICA_KEYS: [&str; 2] = ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// A longer list of throttled replicas is replaced by `*`. Config values must fit in a 16-bit length.
const REPLICA_LIST_BYTES_MAX: usize = 30_000;

/// All partitions of a cluster.
pub(super) type Partitions = BTreeMap<TopicPartition, PartitionDescription>;

/// Log sizes by partition and broker.
pub(super) type Sizes = BTreeMap<TopicPartition, BTreeMap<i32, u64>>;

/// An admin client that retries transient errors until its timeout.
pub(super) struct Admin {
    pub(super) driver: Driver,
    pub(super) timeout: Duration,
}

/// The reason that a request has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Rejected(ApiError),
    #[error("malformed response: {0}")]
    Malformed(DecodeError),
    #[error(transparent)]
    Call(CallError),
}

impl RequestError {
    fn is_retriable(&self) -> bool {
        match self {
            Self::Rejected(rejected) => rejected.error.is_retriable(),
            Self::Malformed(_) => false,
            Self::Call(error) => matches!(error, CallError::OutcomeUnknown(..)),
        }
    }
}

impl Admin {
    pub(super) fn connect(connect: &Connect) -> Result<Self, Failure> {
        Ok(Self { driver: connect.connect()?, timeout: connect.timeout() })
    }

    /// Runs an idempotent request. `action` completes the error message "cannot ...".
    pub(super) fn request<T>(
        &mut self,
        action: &str,
        build: impl Fn() -> Call,
        decode: impl Fn(&Response) -> Decoded<T>,
    ) -> Result<T, Failure> {
        self.attempt(build, decode).map_err(|error| Failure::new(format!("cannot {action}: {error}")))
    }

    /// Like [`Self::request`], for callers that tell the errors apart.
    pub(super) fn attempt<T>(
        &mut self,
        build: impl Fn() -> Call,
        decode: impl Fn(&Response) -> Decoded<T>,
    ) -> Result<T, RequestError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let call = Call { timeout: Some(self.timeout), ..build() };
            let error = match self.driver.call(call) {
                Ok(response) => match decode(&response) {
                    Ok(Ok(value)) => return Ok(value),
                    Ok(Err(rejected)) => RequestError::Rejected(rejected),
                    Err(error) => RequestError::Malformed(error),
                },
                Err(error) => RequestError::Call(error),
            };

            if !error.is_retriable() || Instant::now() >= deadline {
                return Err(error);
            }
            self.sleep(RETRY_BACKOFF);
        }
    }

    /// Runs `work` with a timeout of at most `timeout`, for information that is not essential.
    pub(super) fn within<T>(&mut self, timeout: Duration, work: impl FnOnce(&mut Self) -> T) -> T {
        let original = self.timeout;
        self.timeout = timeout.min(original);
        let result = work(self);
        self.timeout = original;
        result
    }

    /// Waits while keeping the connections serviced.
    pub(super) fn sleep(&mut self, time: Duration) {
        self.driver.until(time, |_| None::<()>);
    }

    /// Describes the cluster without its fenced brokers.
    pub(super) fn cluster(&mut self) -> Result<ClusterDescription, Failure> {
        self.request("describe the cluster", admin::describe_cluster, admin::decode_describe_cluster)
    }

    /// Returns the cluster id and all registered brokers, including fenced ones.
    pub(super) fn brokers(&mut self) -> Result<(String, Vec<BrokerDescription>), Failure> {
        let cluster =
            self.request("describe the cluster", admin::describe_cluster_with_fenced, admin::decode_describe_cluster)?;
        Ok((cluster.id, cluster.brokers))
    }

    pub(super) fn partitions(&mut self) -> Result<Partitions, Failure> {
        let decode = |response: &Response| admin::decode_describe_topics(response).map(Ok);
        let mut partitions = Partitions::new();
        for topic in self.request("describe the topics", || admin::describe_topics(None), decode)? {
            partitions.extend(topic.partitions.into_iter().map(|state| ((topic.name.clone(), state.index), state)));
        }
        Ok(partitions)
    }

    /// Fails if a partition that a broker has `stored` is missing from `listed` for lack of an ACL.
    pub(super) fn check_listed(
        &mut self,
        listed: &Partitions,
        stored: impl IntoIterator<Item = TopicPartition>,
    ) -> Result<(), Failure> {
        let unlisted: BTreeSet<_> = stored.into_iter().filter(|it| !listed.contains_key(it)).map(|it| it.0).collect();
        if unlisted.is_empty() {
            return Ok(());
        }

        // They may also have been created or deleted meanwhile.
        let build = || admin::describe_topics(Some(unlisted.iter().cloned().collect()));
        let decode = |response: &Response| admin::decode_describe_topics(response).map(Ok);
        let topics = self.request("describe the topics", build, decode)?;
        let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
        match topics.iter().filter(|topic| topic.error == denied).count() {
            0 => Ok(()),
            hidden => Err(Failure::new(format!("cannot describe {}: {denied}", count(hidden as u64, "topic")))),
        }
    }

    /// Like [`Self::partitions`], but fails if ACLs hide a topic. A broker that does not respond is not examined.
    pub(super) fn all_partitions(&mut self) -> Result<Partitions, Failure> {
        let (_, brokers) = self.brokers()?;
        let mut stored = Vec::new();
        for id in running(&brokers) {
            match self.within(OPTIONAL_TIMEOUT, |admin| admin.sizes([id])) {
                Ok(sizes) => stored.extend(sizes.into_keys()),
                Err(failure) if is_denial(&failure.message) => return Err(failure),
                Err(_) => {}
            }
        }

        let partitions = self.partitions()?;
        self.check_listed(&partitions, stored)?;
        Ok(partitions)
    }

    pub(super) fn reassignments(&mut self) -> Result<Vec<Reassignment>, Failure> {
        self.request("list reassignments", cluster_admin::list_reassignments, cluster_admin::decode_list_reassignments)
    }

    pub(super) fn quorum(&mut self) -> Result<Quorum, Failure> {
        self.request("describe the quorum", cluster_admin::describe_quorum, cluster_admin::decode_describe_quorum)
    }

    pub(super) fn log_dirs(&mut self, id: i32) -> Result<Vec<LogDir>, Failure> {
        let action = format!("describe the log directories of broker {id}");
        self.request(&action, || admin::describe_log_dirs(id), admin::decode_describe_log_dirs)
    }

    /// Returns the log sizes on the given brokers.
    pub(super) fn sizes(&mut self, brokers: impl IntoIterator<Item = i32>) -> Result<Sizes, Failure> {
        let mut sizes = Sizes::new();
        for id in brokers {
            for replica in self.log_dirs(id)?.into_iter().flat_map(|it| it.replicas).filter(|it| !it.is_future) {
                let bytes = u64::try_from(replica.bytes).unwrap_or(0);
                sizes.entry((replica.topic, replica.partition)).or_default().insert(id, bytes);
            }
        }
        Ok(sizes)
    }

    /// Starts reassignments, or cancels those whose target is `None`.
    pub(super) fn reassign(
        &mut self,
        targets: &[(TopicPartition, Option<Vec<i32>>)],
        may_change_factor: bool,
    ) -> Result<(), Failure> {
        let build = if may_change_factor { cluster_admin::change_replication_factor } else { cluster_admin::reassign };
        for chunk in targets.chunks(ENTRIES_PER_REQUEST) {
            self.request("reassign", || build(chunk.to_vec()), cluster_admin::decode_reassign)?;
        }
        Ok(())
    }

    /// Returns the given settings of a running broker that have a value, with their config sources.
    fn broker_settings(&mut self, id: i32, keys: &[&str]) -> Result<Vec<(String, i8)>, Failure> {
        let build =
            || admin::describe_configs(vec![broker_resource(id)], Some(owned(keys)), false).to(Target::Broker(id));
        let decode = |response: &Response| {
            let resources = admin::decode_describe_configs(response)?.into_iter();
            Ok(resources.map(|(_, settings)| settings).collect::<Result<Vec<_>, ApiError>>())
        };
        let resources = self.request(&format!("read the settings of broker {id}"), build, decode)?;

        let mut values = Vec::new();
        for setting in resources.into_iter().flatten() {
            if let Some(value) = setting.value
                && !value.is_empty()
            {
                values.push((value, setting.source));
            }
        }
        Ok(values)
    }

    /// Returns whether a running broker has only cordoned log directories (KIP-1066).
    pub(super) fn is_cordoned(&mut self, id: i32) -> Result<bool, Failure> {
        let Some((cordoned, _)) = self.broker_settings(id, &[CORDON_KEY])?.pop() else { return Ok(false) };
        if cordoned == "*" {
            return Ok(true);
        }

        let cordoned_count = cordoned.split(',').count();
        let log_dirs = self.broker_settings(id, &["log.dirs"])?;
        Ok(log_dirs.iter().all(|(dirs, _)| dirs.split(',').count() <= cordoned_count))
    }

    pub(super) fn set_cordoned(&mut self, id: i32, is_cordoned: bool) -> Result<(), Failure> {
        let action = format!("{} broker {id}", if is_cordoned { "cordon" } else { "uncordon" });
        self.alter_broker(&action, id, &[CORDON_KEY], is_cordoned.then_some("*"))
    }

    /// Returns the replication throttle that is set on a running broker, in bytes per second.
    pub(super) fn throttle(&mut self, id: i32) -> Result<Option<u64>, Failure> {
        let rates = self.broker_settings(id, &RATE_KEYS)?.into_iter();
        Ok(rates.filter(|(_, source)| *source == DYNAMIC_BROKER_SOURCE).filter_map(|(rate, _)| rate.parse().ok()).min())
    }

    /// Throttles the given reassignments, which must be sorted by partition, to `rate` bytes per second and broker.
    pub(super) fn set_throttle(&mut self, brokers: &[i32], moves: &[Reassignment], rate: u64) -> Result<(), Failure> {
        let [leaders_key, followers_key] = REPLICA_KEYS;
        let mut topics = Vec::new();
        for moves in moves.chunk_by(|a, b| a.partition.0 == b.partition.0) {
            // Any of the existing replicas may be the leader, but only the new ones copy.
            let leaders = throttled_replicas(moves, Reassignment::original);
            let followers = throttled_replicas(moves, |change| change.adding.clone());
            let changes =
                vec![config_change(leaders_key, Some(&leaders)), config_change(followers_key, Some(&followers))];
            let (topic, _) = &moves[0].partition;
            topics.push((topic_resource(topic), changes));
        }
        self.alter("set the throttle", &Target::Any, &topics)?;

        for id in brokers {
            self.alter_broker(&format!("set the throttle of broker {id}"), *id, &RATE_KEYS, Some(&rate.to_string()))?;
        }
        Ok(())
    }

    /// Removes the replication throttles of all topics and running brokers.
    pub(super) fn remove_throttles(&mut self) -> Result<(), Failure> {
        let names: BTreeSet<String> = self.partitions()?.into_keys().map(|(name, _)| name).collect();
        let topics: Vec<Resource> = names.iter().map(|name| topic_resource(name)).collect();
        let mut throttled = Vec::new();
        for chunk in topics.chunks(ENTRIES_PER_REQUEST) {
            let build = || admin::describe_configs(chunk.to_vec(), Some(owned(&REPLICA_KEYS)), false);
            let decode = |response: &Response| admin::decode_describe_configs(response).map(Ok);
            for (resource, settings) in self.request("read the topic settings", build, decode)? {
                // A topic that was deleted meanwhile has an error instead of settings.
                if settings.is_ok_and(|settings| settings.iter().any(|setting| setting.source == TOPIC_SOURCE)) {
                    throttled.push((resource, REPLICA_KEYS.map(|key| config_change(key, None)).to_vec()));
                }
            }
        }
        self.alter("remove the throttle", &Target::Any, &throttled)?;

        let (_, brokers) = self.brokers()?;
        for id in running(&brokers) {
            if self.throttle(id)?.is_some() {
                self.alter_broker(&format!("remove the throttle of broker {id}"), id, &RATE_KEYS, None)?;
            }
        }
        Ok(())
    }

    /// Gives each of `keys` the same value on one broker, or deletes them.
    fn alter_broker(&mut self, action: &str, id: i32, keys: &[&str], value: Option<&str>) -> Result<(), Failure> {
        let changes = keys.iter().map(|key| config_change(key, value)).collect();
        self.alter(action, &Target::Broker(id), &[(broker_resource(id), changes)])
    }

    pub(super) fn alter(
        &mut self,
        action: &str,
        target: &Target,
        changes: &[(Resource, Vec<ConfigChange>)],
    ) -> Result<(), Failure> {
        let decode = |response: &Response| {
            Ok(admin::decode_alter_configs(response)?.into_iter().try_for_each(|(_, result)| result))
        };
        for chunk in changes.chunks(ENTRIES_PER_REQUEST) {
            self.request(action, || admin::alter_configs(chunk.to_vec(), false).to(target.clone()), decode)?;
        }
        Ok(())
    }
}

/// Returns the ids of the brokers that are not fenced.
pub(super) fn running(brokers: &[BrokerDescription]) -> Vec<i32> {
    brokers.iter().filter(|broker| !broker.is_fenced).map(|broker| broker.id).collect()
}

/// Returns a warning if a cluster of several brokers has unreplicated topics. `factors` has an entry per partition.
pub(super) fn single_replica_warning<'a>(
    factors: impl Iterator<Item = (&'a str, usize)>,
    broker_count: usize,
) -> Option<String> {
    if broker_count < 2 {
        return None;
    }

    let topics: BTreeSet<_> = factors.filter(|(_, factor)| *factor == 1).map(|(topic, _)| topic).collect();
    let example = topics.last()?;
    Some(format!(
        "{} with a single replica, such as {example}; see `corelog cluster replicate`, and set \
         default.replication.factor for new topics",
        count(topics.len() as u64, "topic")
    ))
}

/// Formats node ids as `1,2,3`.
pub(super) fn id_list(ids: &[i32]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

pub(super) fn no_such_node(id: i32) -> Failure {
    Failure::new(format!("node {id} is not in the cluster, or is not a broker; see `corelog cluster status`"))
}

fn broker_resource(id: i32) -> Resource {
    Resource { kind: BROKER_RESOURCE, name: id.to_string() }
}

/// Formats the value of one of [`REPLICA_KEYS`] for the moves of a topic, as `PARTITION:BROKER,...`.
fn throttled_replicas(moves: &[Reassignment], replicas: fn(&Reassignment) -> Vec<i32>) -> String {
    let mut entries = Vec::new();
    for change in moves {
        let (_, index) = change.partition;
        for replica in replicas(change) {
            entries.push(format!("{index}:{replica}"));
        }
    }

    let list = entries.join(",");
    if list.len() > REPLICA_LIST_BYTES_MAX { "*".to_owned() } else { list }
}

fn owned(keys: &[&str]) -> Vec<String> {
    keys.iter().map(|key| (*key).to_owned()).collect()
}
