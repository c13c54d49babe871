//! The Kafka client of one page. Failed requests become warnings, so that the rest of the page is still shown.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::{Duration, Instant};

use corelog_client::admin::{self, ClusterDescription, PartitionDescription, TopicDescription};
use corelog_client::call::{Call, CallError, Target};
use corelog_client::client::{Client, ClientConfig};
use corelog_client::cluster_admin;
use corelog_client::connection::Response;
use corelog_client::health::{self, PartitionState};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use corelog_wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use crate::page::PageError;

/// By this id, the broker knows that the address of a SASL connection is not that of its user.
const CLIENT_ID: &str = "corelog-console";
/// Limit on a whole page. The admin server closes a connection after 15 s.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Limit on a decompressed batch.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;
const WARNINGS_MAX: usize = 8;
pub(crate) const TOPICS_PER_REQUEST: usize = 1_000;
/// Limit on the partitions whose offsets one page looks up. A request may name 110,000 topics and partitions.
pub(crate) const POSITIONS_MAX: usize = 50_000;

/// A value for each partition, by topic name and partition index.
pub(crate) type ByPartition<T> = BTreeMap<String, BTreeMap<i32, T>>;

/// Returns the value of one partition.
pub(crate) fn lookup<T: Copy>(values: &ByPartition<T>, topic: &str, partition: i32) -> Option<T> {
    values.get(topic)?.get(&partition).copied()
}

/// Returns partitions of `topic` as [`Session::offsets`] takes them.
pub(crate) fn leaders<'a>(
    topic: &'a str,
    partitions: impl IntoIterator<Item = &'a PartitionDescription>,
) -> impl Iterator<Item = (&'a str, i32, Option<i32>)> {
    partitions.into_iter().map(move |it| (topic, it.index, it.leader))
}

/// Returns the result of describing one topic.
pub(crate) fn only_topic(topics: Option<Vec<TopicDescription>>) -> Result<TopicDescription, PageError> {
    let topic = topics.and_then(|mut all| all.pop()).ok_or_else(PageError::no_response)?;
    PageError::check(topic.error, &format!("topic {}", topic.name)).map(|()| topic)
}

/// A connected client, and the visitor for whom it acts.
pub(crate) struct Session {
    pub(crate) kafka: corelog_http::Session,
    /// Brokers that failed to respond, and that get no further requests.
    failed: BTreeSet<i32>,
    pub(crate) warnings: Vec<String>,
    /// The URL at which a search or a live tail goes on.
    pub(crate) next_step: Option<String>,
}

impl Session {
    /// Returns the settings of the console's clients.
    pub(crate) fn client_config() -> ClientConfig {
        ClientConfig {
            client_id: CLIENT_ID.to_owned(),
            request_timeout: REQUEST_TIMEOUT,
            ..ClientConfig::new(Vec::new())
        }
    }

    pub(crate) fn new(kafka: corelog_http::Session) -> Self {
        Self { kafka, failed: BTreeSet::new(), warnings: Vec::new(), next_step: None }
    }

    /// Applies the console's own rule for sensitive pages, whose `contents` are a plural noun. The ACLs apply in addition.
    pub(crate) fn require_trust(&self, contents: &str) -> Result<(), PageError> {
        if self.kafka.is_local || self.kafka.user.is_some() {
            return Ok(());
        }
        Err(PageError::forbidden(format!(
            "The broker has no authentication, so {contents} are shown only on loopback. Open the console on the \
             broker's machine or through an SSH tunnel, or configure SASL."
        )))
    }

    pub(crate) fn warn(&mut self, warning: impl Display) {
        let warning = warning.to_string();
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Returns whether the page's time is over, and warns if so.
    pub(crate) fn check_deadline(&mut self) -> bool {
        let is_over = Instant::now() >= self.kafka.deadline;
        if is_over {
            self.warn("This page is incomplete because it reached its time limit.");
        }
        is_over
    }

    /// Returns the ids of the unfenced brokers.
    pub(crate) fn brokers(&self) -> Vec<i32> {
        self.kafka.driver.client().metadata().brokers().map(|(id, _)| id).collect()
    }

    /// Runs calls concurrently. Returns a result for each, or `None` if it failed.
    pub(crate) fn call_all<T>(
        &mut self,
        calls: impl IntoIterator<Item = Call>,
        mut decode: impl FnMut(&Response) -> Result<T, DecodeError>,
    ) -> Vec<Option<T>> {
        let is_over = self.check_deadline();
        let timeout = self.kafka.time_left().min(REQUEST_TIMEOUT);
        let (client, now) = self.kafka.driver.client_mut();
        let start = |call: Call| {
            let broker = if let Target::Broker(id) = call.target { Some(id) } else { None };
            let is_skipped = is_over || broker.is_some_and(|id| self.failed.contains(&id));
            (!is_skipped).then(|| (broker, client.call(now, Call { timeout: Some(timeout), ..call })))
        };
        let started: Vec<_> = calls.into_iter().map(start).collect();
        let finish = |call: Option<(Option<i32>, _)>| {
            let (broker, id) = call?;
            // The client would reconnect until the timeout.
            let outcome = self.kafka.driver.until(Duration::MAX, |client| match client.take_response(id) {
                Some(Err(CallError::TimedOut(api, _))) => Some(Err(format!("{api} timed out"))),
                Some(result) => Some(result.map_err(|error| error.to_string())),
                None => connection_failure(client, broker?).map(Err),
            })?;
            let decoded = outcome.and_then(|response| decode(&response).map_err(|error| error.to_string()));
            match (&decoded, broker) {
                (Ok(_), _) => {}
                (Err(error), None) => self.warn(format!("A request failed: {error}.")),
                (Err(error), Some(id)) => {
                    self.failed.insert(id);
                    self.warn(format!("A request to broker {id} failed: {error}."));
                }
            }
            decoded.ok()
        };
        started.into_iter().map(finish).collect()
    }

    /// Runs one call. Returns `None` if it failed.
    pub(crate) fn call<T>(&mut self, call: Call, decode: impl FnMut(&Response) -> Result<T, DecodeError>) -> Option<T> {
        self.call_all([call], decode).pop()?
    }

    /// Returns the cluster with its fenced brokers, and whether the visitor has Describe on it (KIP-430).
    pub(crate) fn cluster(&mut self) -> Result<(ClusterDescription, bool), PageError> {
        let call = Call::new(ApiKey::DescribeCluster, |header| {
            let request = DescribeClusterRequest {
                include_cluster_authorized_operations: true,
                include_fenced_brokers: true,
                ..Default::default()
            };
            encode_request(header, &request)
        });
        let described = self.call(call, |response| {
            let operations = response.decode::<DescribeClusterResponse<'_>>()?.cluster_authorized_operations;
            let may_describe = operations & (1 << AclOperation::Describe.code()) != 0;
            Ok(admin::decode_describe_cluster(response)?.map(|cluster| (cluster, may_describe)))
        });
        described.ok_or_else(PageError::no_response)?.map_err(PageError::unavailable)
    }

    /// Returns the named topics, or all that the visitor may describe, sorted by name. Never creates one.
    pub(crate) fn topics(&mut self, names: Option<Vec<String>>) -> Option<Vec<TopicDescription>> {
        let mut topics = self.call(admin::describe_topics(names), admin::decode_describe_topics)?;
        self.add_replication_details(&mut topics);
        Some(topics)
    }

    /// Like [`Self::topics`], for a page that shows their health. Finds the brokers that no controller has fenced.
    pub(crate) fn topics_with_health(&mut self, names: Option<Vec<String>>) -> Option<Vec<TopicDescription>> {
        let probe = |id| admin::describe_topics(Some(Vec::new())).to(Target::Broker(id));
        self.call_all(self.brokers().into_iter().map(probe), |_| Ok(()));
        let mut topics = self.topics(names)?;

        if !self.failed.is_empty() {
            let quorum = self.call(cluster_admin::describe_quorum(), cluster_admin::decode_describe_quorum);
            if quorum.and_then(|quorum| quorum.ok()?.leader).is_none() {
                self.remove_failed_brokers(&mut topics);
            }
        }
        Some(topics)
    }

    /// Takes the brokers that have not responded out of the leaders and ISRs, as a controller would have done.
    pub(crate) fn remove_failed_brokers(&self, topics: &mut [TopicDescription]) {
        for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.leader.take_if(|id| self.failed.contains(id));
            partition.isr.retain(|id| !self.failed.contains(id));
        }
    }

    /// Tells apart the causes and effects of replicas outside the ISR, as far as the visitor's ACLs allow.
    fn add_replication_details(&mut self, topics: &mut [TopicDescription]) {
        let is_short = |it: &PartitionDescription| it.state() == PartitionState::UnderReplicated;
        let is_affected = |it: &PartitionDescription| is_short(it) || it.isr.iter().any(|id| self.failed.contains(id));
        let mut affected: Vec<_> = topics.iter_mut().filter(|topic| topic.partitions.iter().any(is_affected)).collect();
        if affected.is_empty() {
            return;
        }

        let names = affected.chunks(TOPICS_PER_REQUEST).map(|chunk| chunk.iter().map(|topic| topic.name.clone()));
        let min_isrs = self.call_all(names.map(health::describe_min_isr), health::decode_min_isr);
        let min_isrs: BTreeMap<_, _> = min_isrs.into_iter().flatten().flatten().collect();
        let may_be_moving = affected.iter().any(|topic| topic.partitions.iter().any(is_short));
        let list_moves = || self.call(cluster_admin::list_reassignments(), cluster_admin::decode_list_reassignments);
        let moves = may_be_moving.then(list_moves).flatten();
        let mut adding = ByPartition::new();
        for change in moves.and_then(Result::ok).unwrap_or_default() {
            adding.entry(change.partition.0).or_default().insert(change.partition.1, change.adding.len());
        }

        for topic in &mut affected {
            for partition in &mut topic.partitions {
                partition.min_isr = min_isrs.get(&topic.name).copied();
                partition.adding = lookup(&adding, &topic.name, partition.index).unwrap_or(0);
            }
        }
    }

    /// Returns one topic.
    pub(crate) fn topic(&mut self, name: &str) -> Result<TopicDescription, PageError> {
        only_topic(self.topics(Some(vec![name.to_owned()])))
    }

    /// Looks up a ListOffsets `timestamp` in partitions, given as topic, index and leader and grouped by topic. Omits
    /// those that fail.
    pub(crate) fn offsets<'a>(
        &mut self,
        partitions: impl IntoIterator<Item = (&'a str, i32, Option<i32>)>,
        timestamp: i64,
    ) -> ByPartition<i64> {
        self.list_offsets(partitions, timestamp, false, |found| found.offset)
    }

    /// Like [`Self::offsets`], with an isolation level, and returns the field that `select` picks.
    pub(crate) fn list_offsets<'a>(
        &mut self,
        partitions: impl IntoIterator<Item = (&'a str, i32, Option<i32>)>,
        timestamp: i64,
        is_read_committed: bool,
        select: fn(&ListOffsetsPartitionResponse) -> i64,
    ) -> ByPartition<i64> {
        let mut by_leader: BTreeMap<i32, Vec<(String, Vec<ListOffsetsPartition>)>> = BTreeMap::new();
        for (count, (topic, partition_index, leader)) in partitions.into_iter().enumerate() {
            if count == POSITIONS_MAX {
                self.warn("Some offsets are missing, because there are too many partitions for one page.");
                break;
            }
            let Some(leader) = leader else { continue };
            let entry = ListOffsetsPartition { partition_index, timestamp, ..Default::default() };
            let topics = by_leader.entry(leader).or_default();
            match topics.last_mut().filter(|(name, _)| name == topic) {
                Some((_, entries)) => entries.push(entry),
                None => topics.push((topic.to_owned(), vec![entry])),
            }
        }
        let calls = by_leader.into_iter().map(|(leader, topics)| {
            let call = Call::new(ApiKey::ListOffsets, move |header| {
                let topics = topics.iter().map(|(name, entries)| ListOffsetsTopic { name, partitions: entries.into() });
                let topics: Vec<_> = topics.collect();
                let request = ListOffsetsRequest {
                    replica_id: -1,
                    isolation_level: is_read_committed.into(),
                    topics: (&topics).into(),
                    ..Default::default()
                };
                encode_request(header, &request)
            });
            call.to(Target::Broker(leader))
        });
        let mut offsets = ByPartition::new();
        let mut error = None;
        self.call_all(calls, |response| {
            for topic in response.decode::<ListOffsetsResponse<'_>>()?.topics {
                let known = offsets.entry(topic.name.to_owned()).or_default();
                for partition in topic.partitions {
                    match partition.error_code {
                        ErrorCode::NONE => known.extend([(partition.partition_index, select(&partition))]),
                        code => error = Some(code),
                    }
                }
            }
            Ok(())
        });
        if let Some(error) = error {
            self.warn(format!("Some offsets are unavailable: {error}."));
        }
        offsets
    }

    /// Returns the size in bytes of each partition's largest replica. Empty without Describe on the cluster.
    pub(crate) fn sizes(&mut self, is_wanted: impl Fn(&str) -> bool) -> ByPartition<i64> {
        let mut sizes = ByPartition::new();
        if let Ok((_, true)) = self.cluster() {
            self.call_all(self.brokers().into_iter().map(admin::describe_log_dirs), |response| {
                let replicas =
                    admin::decode_describe_log_dirs(response)?.into_iter().flatten().flat_map(|it| it.replicas);
                for replica in replicas.filter(|it| is_wanted(&it.topic)) {
                    let size = sizes.entry(replica.topic).or_default().entry(replica.partition).or_default();
                    *size = replica.bytes.max(*size);
                }
                Ok(())
            });
        }
        sizes
    }
}

fn connection_failure(client: &Client, broker: i32) -> Option<String> {
    let address = client.metadata().broker(broker)?;
    client.failures().find(|(failed, _)| *failed == address).map(|(_, error)| format!("{error} ({address})"))
}
