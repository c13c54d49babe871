//! Incremental fetch session workload (KIP-227).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::{Call, CallId, Target};
use corelog_client::connection::Response;
use corelog_client::consumer::Fetched;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::super::history::History;
use super::WorkloadContext;
use super::batch::BY_NAME_MAX;

/// The Fetch request's `max_wait_ms`.
const WAIT_MS: i32 = 500;

/// Response size limit. Small, so that partitions often have data left over.
const BYTES_MAX: i32 = 3_000;

/// Maximum pause between fetches while producers are running.
const PAUSE_US: usize = 100_000;

/// Lists only changed partitions in its requests, and assumes that partitions omitted from a response have no new data.
pub struct SessionReader {
    topic: Arc<str>,
    /// The next offset of each partition.
    positions: BTreeMap<i32, i64>,
    /// Session id and epoch; `(0, 0)` requests a new session.
    session: (i32, i32),
    /// Partitions whose fetch offset changed since the last request.
    changed: BTreeSet<i32>,
    call: Option<CallId>,
    next_at: Option<Duration>,
    /// See [`PAUSE_US`].
    pause_us: usize,
}

impl SessionReader {
    /// Creates a reader for all partitions of `topic`.
    pub fn new(topic: &str, partitions: i32) -> Self {
        let positions: BTreeMap<i32, i64> = (0..partitions).map(|partition| (partition, 0)).collect();
        let changed = positions.keys().copied().collect();
        let next_at = Some(Duration::ZERO);
        Self { topic: topic.into(), positions, session: (0, 0), changed, call: None, next_at, pause_us: PAUSE_US }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    /// Reads the rest without a pause.
    pub(super) fn finish(&mut self) {
        self.pause_us = 1;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(result) = self.call.and_then(|id| cx.client.take_response(id)) {
            self.call = None;
            self.next_at = Some(cx.now + Duration::from_micros(cx.random.below(self.pause_us) as u64));
            match result.map(|response| self.handle_response(&response, cx)) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => cx.history.fail(format!("malformed Fetch response: {error}")),
                Err(_) => self.reset_session(),
            }
        }
        if self.next_at.is_some_and(|at| at <= cx.now) {
            self.next_at = None;
            self.call = Some(cx.client.call(cx.now, self.fetch()));
        }
    }

    /// Builds the next full or incremental request.
    fn fetch(&mut self) -> Call {
        let topic = self.topic.clone();
        let (session_id, session_epoch) = self.session;
        let partition = |partition: i32| FetchPartition {
            partition,
            fetch_offset: self.positions[&partition],
            partition_max_bytes: BYTES_MAX,
            ..Default::default()
        };
        let partitions: Vec<_> = std::mem::take(&mut self.changed).into_iter().map(partition).collect();
        let call = Call::new(ApiKey::Fetch, move |header| {
            let topics = [FetchTopic { topic: &topic, partitions: (&partitions).into(), ..Default::default() }];
            let request = FetchRequest {
                replica_id: -1,
                max_wait_ms: WAIT_MS,
                min_bytes: 1,
                max_bytes: BYTES_MAX,
                session_id,
                session_epoch,
                topics: if partitions.is_empty() { Default::default() } else { (&topics).into() },
                ..Default::default()
            };
            encode_request(header, &request)
        });
        // Not retriable: a retry would carry a stale session epoch.
        let mut call = call.to(Target::Leader(self.topic.clone(), 0)).mutating();
        call.version_max = BY_NAME_MAX;
        call
    }

    fn reset_session(&mut self) {
        self.session = (0, 0);
        self.changed = self.positions.keys().copied().collect();
    }

    fn handle_response(&mut self, raw_response: &Response, cx: &mut WorkloadContext<'_>) -> Result<(), DecodeError> {
        let response: FetchResponse<'_> = raw_response.decode()?;
        if !response.error_code.is_none() {
            self.reset_session();
            return Ok(());
        }
        for data in response.responses.iter().flat_map(|topic| topic.partitions) {
            self.read(raw_response, &data, cx);
        }
        match response.session_id {
            0 => self.reset_session(),
            id => self.session = (id, self.session.1 + 1),
        }
        Ok(())
    }

    fn read(&mut self, response: &Response, data: &PartitionData<'_>, cx: &mut WorkloadContext<'_>) {
        let topic = &self.topic;
        let partition = data.partition_index;
        let Some(position) = self.positions.get_mut(&partition) else {
            return cx.history.fail(format!("{topic}-{partition} was returned but is not in the fetch session"));
        };
        if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            cx.history.out_of_range(topic, partition, *position);
        }
        if !data.error_code.is_none() {
            return;
        }
        let fetched = Fetched::new(topic.clone(), *position, &response.frame, data, false);
        cx.history.fetched(&fetched);
        if fetched.next > *position {
            *position = fetched.next;
            self.changed.insert(partition);
        } else if !fetched.records.is_empty() {
            cx.history.fail(format!("{topic}-{partition}: fetch at {position} returned only earlier records"));
        }
    }

    pub(super) fn pending_work(&self, history: &History) -> Option<String> {
        let lag = |(partition, position): (&i32, &i64)| {
            let visible = history.visible(&self.topic, *partition);
            let message = || format!("{}-{partition} is read up to {position} of {visible} in a session", self.topic);
            (*position < visible).then(message)
        };
        self.positions.iter().find_map(lag)
    }
}
