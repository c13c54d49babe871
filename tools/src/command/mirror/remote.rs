//! Blocking requests to one of the two clusters, and the classification of their errors.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use corelog_client::admin::{self, ApiError, ClusterDescription, ConfigEntry, Resource};
use corelog_client::call::{Call, CallError, CallId, Target};
use corelog_client::client::ClientConfig;
use corelog_client::cluster_admin::Decoded;
use corelog_client::connection::Response;
use corelog_client::driver::Driver;
use corelog_client::log_copy::{self, Partition, Results};
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use crate::denial::{self, Needs};
use crate::exit::fail_if_any;
use crate::output::{notice, show};

/// Topics or config resources per request.
pub(super) const RESOURCES_PER_REQUEST: usize = 200;
const PARTITIONS_PER_REQUEST: usize = 20_000;
/// The delay before a failed step is repeated.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Failures that end sooner, such as leader changes, are not reported.
const WARN_AFTER: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A failed step. All steps are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    /// The step should be repeated.
    #[error("{0}")]
    Transient(String),
    #[error("{0}")]
    Fatal(String),
}

pub(super) type Result<T> = std::result::Result<T, Error>;

/// Fails with a line for each of the `problems`, if there are any.
pub(super) fn check_problems(problems: &[String]) -> Result<()> {
    fail_if_any(problems).map_err(|failure| Error::Fatal(failure.message))
}

pub(super) fn print(lines: impl IntoIterator<Item = String>) -> Result<()> {
    show(|out| lines.into_iter().try_for_each(|line| out.line(line))).map_err(|failure| Error::Fatal(failure.message))
}

/// Prints a transient error that has lasted since `since`, unless any thread has printed one recently.
pub(super) fn warn_if_lasting(since: Instant, message: &str) {
    static LAST_WARNING: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last = LAST_WARNING.lock().expect("a panic aborts the command");
    if since.elapsed() >= WARN_AFTER && last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
        *last = Some(Instant::now());
        notice(format_args!("{message}; still trying"));
    }
}

/// The offsets of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) start: i64,
    /// The last stable offset, at most `end`. It is lower only if a transaction below `end` is open.
    pub(super) stable: i64,
    /// The high watermark.
    pub(super) end: i64,
}

/// A client of the source or the target. It never lets a broker create a topic automatically.
pub(super) struct Remote {
    role: &'static str,
    needs: Needs,
    config: ClientConfig,
    pub(super) driver: Driver,
}

impl Remote {
    pub(super) fn new(role: &'static str, needs: Needs, config: ClientConfig) -> Self {
        let config = ClientConfig { client_id: "corelog-migrate".to_owned(), may_create_topics: false, ..config };
        Self { role, needs, driver: Driver::new(config.clone()), config }
    }

    /// Returns another client of the same cluster, without connections or cached topics.
    pub(super) fn duplicate(&self) -> Self {
        Self::new(self.role, self.needs, self.config.clone())
    }

    /// Like [`Self::duplicate`], with another request timeout.
    pub(super) fn with_timeout(&self, request_timeout: Duration) -> Self {
        Self::new(self.role, self.needs, ClientConfig { request_timeout, ..self.config.clone() })
    }

    pub(super) fn timeout(&self) -> Duration {
        self.config.request_timeout
    }

    pub(super) fn transient(&self, message: impl Display) -> Error {
        Error::Transient(format!("{}: {message}", self.role))
    }

    pub(super) fn fatal(&self, message: impl Display) -> Error {
        Error::Fatal(denial::explain_for(self.needs, &self.config.security, &format!("{}: {message}", self.role)))
    }

    /// Classifies a broker's error about `subject`.
    pub(super) fn rejected(&mut self, subject: impl Display, rejection: &ApiError) -> Error {
        if !rejection.error.is_retriable() {
            return self.fatal(format_args!("{subject}: {rejection}"));
        }
        self.driver.client_mut().0.refresh_metadata();
        self.transient(format_args!("{subject}: {rejection}"))
    }

    pub(super) fn check(&mut self, subject: impl Display, error: ErrorCode) -> Result<()> {
        if error.is_none() { Ok(()) } else { Err(self.rejected(subject, &ApiError { error, message: None })) }
    }

    fn decode<T>(
        &self,
        response: std::result::Result<Response, CallError>,
        decode: impl FnOnce(&Response) -> std::result::Result<T, DecodeError>,
    ) -> Result<T> {
        match response {
            Ok(response) => decode(&response)
                .map_err(|error| self.fatal(format_args!("malformed {} response: {error}", response.api))),
            Err(error @ CallError::Unsendable(_)) => Err(self.fatal(error)),
            Err(error) => Err(self.transient(error)),
        }
    }

    pub(super) fn call<T>(
        &mut self,
        call: Call,
        decode: impl FnOnce(&Response) -> std::result::Result<T, DecodeError>,
    ) -> Result<T> {
        let response = self.driver.call(call);
        self.decode(response, decode)
    }

    /// Like [`Self::call`], for a response with one error.
    pub(super) fn call_checked<T>(&mut self, call: Call, decode: impl FnOnce(&Response) -> Decoded<T>) -> Result<T> {
        let api = call.api;
        self.call(call, decode)?.map_err(|rejection| self.rejected(api, &rejection))
    }

    pub(super) fn describe(&mut self) -> Result<ClusterDescription> {
        self.call_checked(admin::describe_cluster(), admin::decode_describe_cluster)
    }

    /// Returns the configs of resources of one kind, by name.
    pub(super) fn configs(&mut self, kind: i8, names: &[&str]) -> Result<BTreeMap<String, Vec<ConfigEntry>>> {
        self.configs_of_each(kind, names)?.into_iter().map(|(name, entries)| Ok((name, entries?))).collect()
    }

    /// Like [`Self::configs`], with a result for each resource.
    pub(super) fn configs_of_each(
        &mut self,
        kind: i8,
        names: &[&str],
    ) -> Result<BTreeMap<String, Result<Vec<ConfigEntry>>>> {
        let mut configs = BTreeMap::new();
        for names in names.chunks(RESOURCES_PER_REQUEST) {
            let resources = names.iter().map(|name| Resource { kind, name: (*name).to_owned() }).collect();
            let call = admin::describe_configs(resources, None, false);
            for (Resource { name, .. }, result) in self.call(call, admin::decode_describe_configs)? {
                let mut entries = result.map_err(|error| self.rejected(format_args!("configs of {name}"), &error));
                for entry in entries.iter_mut().flatten() {
                    entry.synonyms = Vec::new();
                }
                configs.insert(name, entries);
            }
        }

        match names.iter().find(|name| !configs.contains_key(**name)) {
            Some(name) => Err(self.transient(format_args!("the configs of {name} were not returned"))),
            None => Ok(configs),
        }
    }

    /// Returns the configs of a broker, or the cluster-wide defaults.
    pub(super) fn broker_configs(&mut self, broker: Option<i32>) -> Result<Vec<ConfigEntry>> {
        let kind = corelog_wire::api::describe_configs::BROKER_RESOURCE;
        let resource = Resource { kind, name: broker.map(|id| id.to_string()).unwrap_or_default() };
        let call = admin::describe_configs(vec![resource], None, false).to(broker.map_or(Target::Any, Target::Broker));
        self.call_checked(call, |response| {
            Ok(admin::decode_describe_configs(response)?.pop().map_or(Ok(Vec::new()), |(_, result)| result))
        })
    }

    /// Waits while metadata is refreshed.
    pub(super) fn pause(&mut self, duration: Duration) {
        self.driver.until(duration, |_| None::<()>);
    }

    /// Starts tracking the topics of `partitions`, and waits for their metadata.
    pub(super) fn track<'a>(&mut self, partitions: impl Iterator<Item = &'a Partition> + Clone) {
        let client = self.driver.client_mut().0;
        for partition in partitions.clone() {
            client.track_topic(&partition.topic);
        }
        self.driver.until(self.config.request_timeout, |client| {
            let is_known = |it: &Partition| client.metadata().topic(&it.topic).is_some_and(|it| it.error.is_some());
            partitions.clone().all(is_known).then_some(())
        });
    }

    /// Returns the leader and leader epoch of a tracked partition.
    pub(super) fn leader(&self, partition: &Partition) -> Option<(i32, i32)> {
        self.driver.client().metadata().leader(&partition.topic, partition.index)
    }

    /// Returns the leader epoch of a tracked partition, or -1.
    pub(super) fn leader_epoch(&self, partition: &Partition) -> i32 {
        self.leader(partition).map_or(-1, |(_, epoch)| epoch)
    }

    /// Sends each entry to its partition's leader, concurrently, and returns the results in order.
    pub(super) fn scatter<T, R>(
        &mut self,
        entries: Vec<(Partition, T)>,
        limit: SizeLimit<T>,
        build: impl Fn(Vec<(Partition, T)>) -> Call,
        decode: fn(&Response, &[Partition]) -> Results<R>,
    ) -> Vec<std::result::Result<R, PartitionError>> {
        let sent = self.send(entries, limit, build);
        self.receive(sent, decode)
    }

    /// The first half of [`Self::scatter`]. The requests leave with the driver's next poll.
    pub(super) fn send<T>(
        &mut self,
        entries: Vec<(Partition, T)>,
        limit: SizeLimit<T>,
        build: impl Fn(Vec<(Partition, T)>) -> Call,
    ) -> Sent {
        self.track(entries.iter().map(|(partition, _)| partition));
        if entries.iter().any(|(partition, _)| self.leader(partition).is_none()) {
            // If no request is sent, nothing else receives the metadata that an earlier failure has asked for.
            self.driver.poll(Duration::ZERO);
        }

        let mut failures = Vec::new();
        let mut by_leader = BTreeMap::<_, Vec<Request<T>>>::new();
        for (position, (partition, value)) in entries.into_iter().enumerate() {
            let Some((leader, _)) = self.leader(&partition) else {
                let rejection = ApiError { error: ErrorCode::LEADER_NOT_AVAILABLE, message: None };
                failures.push((position, self.partition_error(&partition, &rejection)));
                continue;
            };

            limit.add(by_leader.entry(leader).or_default(), position, partition, value);
        }

        // All requests are sent before the first response is awaited.
        let (client, now) = self.driver.client_mut();
        let mut calls = Vec::new();
        for (leader, requests) in by_leader {
            for Request { positions, entries, .. } in requests {
                let partitions: Vec<_> = entries.iter().map(|(partition, _)| partition.clone()).collect();
                let id = client.call(now, build(entries).to(Target::Broker(leader)));
                calls.push(InFlight { id, positions, partitions });
            }
        }
        Sent { calls, failures }
    }

    /// The second half of [`Self::scatter`].
    pub(super) fn receive<R>(
        &mut self,
        sent: Sent,
        decode: fn(&Response, &[Partition]) -> Results<R>,
    ) -> Vec<std::result::Result<R, PartitionError>> {
        let mut results: BTreeMap<_, _> = sent.failures.into_iter().map(|(at, error)| (at, Err(error))).collect();
        for InFlight { id, positions, partitions } in sent.calls {
            let response = self.driver.until(Duration::MAX, |client| client.take_response(id));
            match self.decode(response.expect("every call completes"), |response| decode(response, &partitions)) {
                Ok(decoded) => {
                    for ((position, partition), result) in positions.into_iter().zip(&partitions).zip(decoded) {
                        results.insert(position, result.map_err(|error| self.partition_error(partition, &error)));
                    }
                }
                Err(error) => {
                    self.driver.client_mut().0.refresh_metadata();
                    let failure = PartitionError { code: ErrorCode::NETWORK_EXCEPTION, error };
                    results.extend(positions.into_iter().map(|position| (position, Err(failure.clone()))));
                }
            }
        }
        results.into_values().collect()
    }

    fn partition_error(&mut self, partition: &Partition, rejection: &ApiError) -> PartitionError {
        PartitionError { code: rejection.error, error: self.rejected(partition, rejection) }
    }

    /// Returns the offsets of `partitions`. Each takes a request of its own, and the logs may grow meanwhile.
    pub(super) fn bounds(&mut self, partitions: &[Partition]) -> Result<Vec<Bounds>> {
        let mut list = |timestamp, read_committed| -> Result<Vec<i64>> {
            let entries = partitions.iter().map(|partition| (partition.clone(), timestamp)).collect();
            let build = |entries| log_copy::list_offsets(entries, read_committed);
            let results = self.scatter(entries, SizeLimit::NONE, build, log_copy::decode_list_offsets);
            results.into_iter().map(|result| result.map_err(|failure| failure.error)).collect()
        };
        let starts = list(EARLIEST_TIMESTAMP, false)?;

        // The end comes first. A stable offset that is read earlier would be below it after any append, as if a
        // transaction were open.
        let ends = list(LATEST_TIMESTAMP, false)?;
        let stables = list(LATEST_TIMESTAMP, true)?;

        let all = starts.into_iter().zip(stables).zip(ends);
        Ok(all.map(|((start, stable), end)| Bounds { start, stable: stable.min(end), end }).collect())
    }
}

/// The failure of one partition in [`Remote::scatter`].
#[derive(Clone, Debug)]
pub(super) struct PartitionError {
    pub(super) code: ErrorCode,
    pub(super) error: Error,
}

/// The entries of one request, and their positions among all entries.
struct Request<T> {
    positions: Vec<usize>,
    entries: Vec<(Partition, T)>,
    bytes: usize,
}

/// The requests of [`Remote::send`], and the positions of the entries that had no leader.
pub(super) struct Sent {
    calls: Vec<InFlight>,
    failures: Vec<(usize, PartitionError)>,
}

/// A [`Request`] that was sent.
struct InFlight {
    id: CallId,
    positions: Vec<usize>,
    partitions: Vec<Partition>,
}

/// Limits the total size of a request's entries in [`Remote::scatter`]. A single entry may exceed it.
pub(super) struct SizeLimit<T> {
    pub(super) entry_bytes: fn(&T) -> usize,
    pub(super) bytes_max: usize,
}

impl<T> SizeLimit<T> {
    /// Limits only the number of partitions.
    pub(super) const NONE: Self = Self { entry_bytes: |_| 0, bytes_max: usize::MAX };

    /// Adds an entry to the last of a broker's requests, or to a new one if that is full.
    fn add(&self, requests: &mut Vec<Request<T>>, position: usize, partition: Partition, value: T) {
        let bytes = (self.entry_bytes)(&value);
        let is_full = |request: &Request<T>| {
            request.bytes + bytes > self.bytes_max || request.positions.len() == PARTITIONS_PER_REQUEST
        };
        if requests.last().is_none_or(is_full) {
            requests.push(Request { positions: Vec::new(), entries: Vec::new(), bytes: 0 });
        }

        let request = requests.last_mut().expect("added above");
        request.bytes += bytes;
        request.positions.push(position);
        request.entries.push((partition, value));
    }
}
