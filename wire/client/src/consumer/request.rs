//! The consumer's ListOffsets and Fetch requests.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData};
use corelog_wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::fetched::Fetched;
use super::session::{FetchPosition, FetchSession, SessionRequest};
use super::{Assignment, Consumer, FetchState, InFlightRequest, Position, ReadError, ReadEvent};
use crate::cluster::{Cluster, Tag};
use crate::connection::{ConnectionError, Response, SendError};

/// First Fetch version that identifies topics by id.
const FETCH_TOPIC_ID_VERSION: i16 = 13;

/// Rotation of the partition order per request. Prime, so that every partition eventually comes first.
const ROTATION_STEP: usize = 7_919;

impl Consumer {
    /// Sends Fetch and ListOffsets requests, keeping at most one of each in flight per leader.
    pub(super) fn send_requests(&mut self, now: Duration, cluster: &mut Cluster) {
        for (assignment_id, offset) in self.invalidated(cluster) {
            self.fail(assignment_id, ReadError::OutOfRange(offset));
        }
        let by_leader = self.due_by_leader(now, cluster);

        // Bound the memory held by buffered results.
        let is_full =
            self.events.values().map(ReadEvent::bytes).sum::<usize>() >= self.config.bytes_max.max(1) as usize;
        for ((broker, is_fetch), mut partitions) in by_leader {
            if is_fetch && is_full {
                continue;
            }
            if cluster.broker(now, broker).is_none() {
                // Check again on each poll, which reconnects once the backoff has expired.
                self.is_dirty = true;
                continue;
            }

            if is_fetch {
                self.fetch(now, cluster, broker, partitions);
            } else {
                self.order_for_request(&mut partitions);
                self.list_offsets(now, cluster, broker, partitions);
            }
        }
    }

    /// Returns the assignments that can be requested now, by leader and by whether the request is a Fetch.
    fn due_by_leader(&self, now: Duration, cluster: &mut Cluster) -> BTreeMap<(i32, bool), Vec<u64>> {
        let mut by_leader: BTreeMap<(i32, bool), Vec<u64>> = BTreeMap::new();
        for (assignment_id, assignment) in &self.assignments {
            if !assignment.wants_request() || assignment.not_before > now {
                continue;
            }
            match cluster.metadata.leader(&assignment.topic, assignment.partition) {
                Some((leader, _)) => {
                    let is_fetch = matches!(assignment.state, FetchState::At(_));
                    by_leader.entry((leader, is_fetch)).or_default().push(*assignment_id);
                }
                None => cluster.metadata.mark_stale(),
            }
        }

        for request in self.requests.values() {
            by_leader.remove(&(request.broker, request.is_fetch));
        }
        by_leader
    }

    /// Sorts the assignments of one request.
    fn order_for_request(&self, partitions: &mut [u64]) {
        if partitions.is_empty() {
            return;
        }

        let name =
            |assignment_id: &u64| (&self.assignments[assignment_id].topic, self.assignments[assignment_id].partition);
        partitions.sort_by(|a, b| name(a).cmp(&name(b)));

        // Rotate for fairness, since the first partitions may fill the response.
        let first = (self.next_serial as usize).wrapping_mul(ROTATION_STEP) % partitions.len();
        partitions.rotate_left(first);

        // The rotation may have split the first topic. Partitions of one topic must be adjacent.
        let topic = &self.assignments[&partitions[0]].topic;
        partitions.sort_by_key(|assignment_id| self.assignments[assignment_id].topic != *topic);
    }

    /// Returns the assignments, with their offsets, whose topic was recreated after the position was resolved.
    fn invalidated(&mut self, cluster: &Cluster) -> Vec<(u64, i64)> {
        let mut invalidated = Vec::new();
        for (assignment_id, assignment) in &mut self.assignments {
            let FetchState::At(offset) = assignment.state else { continue };
            if assignment.is_topic_recreated(cluster) && offset > 0 {
                // The new topic may not have this partition, or no leader for it yet.
                if cluster.metadata.leader(&assignment.topic, assignment.partition).is_some() {
                    invalidated.push((*assignment_id, offset));
                }
            } else if let Some(id) = cluster.metadata.topic_id(&assignment.topic) {
                // Offset 0 is also valid in a recreated topic.
                assignment.topic_id = id;
            }
        }
        invalidated
    }

    /// Groups assignments by topic. Those of one topic must be adjacent.
    fn by_topic<'a, T>(&'a self, partitions: &[u64], entry: impl Fn(&'a Assignment) -> T) -> Vec<(&'a str, Vec<T>)> {
        let mut topics: Vec<(&str, Vec<T>)> = Vec::new();
        for assignment_id in partitions {
            let assignment = &self.assignments[assignment_id];
            if topics.last().is_none_or(|(name, _)| *name != &*assignment.topic) {
                topics.push((&assignment.topic, Vec::new()));
            }
            topics.last_mut().expect("just pushed").1.push(entry(assignment));
        }
        topics
    }

    fn list_offsets(&mut self, now: Duration, cluster: &mut Cluster, broker: i32, partitions: Vec<u64>) {
        let topics = self.by_topic(&partitions, |assignment| ListOffsetsPartition {
            partition_index: assignment.partition,
            current_leader_epoch: assignment.leader_epoch(cluster),
            timestamp: match assignment.state {
                FetchState::Unresolved(position) => position.timestamp(),
                _ => panic!("only unresolved positions are looked up"),
            },
            ..Default::default()
        });
        let topics: Vec<_> =
            topics.iter().map(|(name, partitions)| ListOffsetsTopic { name, partitions: partitions.into() }).collect();

        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: i8::from(self.config.read_committed),
            topics: (&topics).into(),
            timeout_ms: 0,
        };

        let deadline = Some(cluster.request_deadline(now));
        let connection = cluster.broker(now, broker).expect("the connection is ready");
        let sent = connection.send(&request, i16::MAX, deadline, Tag::Offsets(self.next_serial));
        self.record_sent(broker, false, partitions, sent);
    }

    /// Returns the session fields of a request for `partitions`, and those of them that it must list.
    fn next_in_session(&mut self, cluster: &Cluster, broker: i32, partitions: &[u64]) -> SessionRequest {
        if !self.config.uses_sessions {
            return SessionRequest::without_session(partitions.to_vec());
        }

        let mut positions = Vec::with_capacity(partitions.len());
        for &assignment_id in partitions {
            let assignment = &self.assignments[&assignment_id];
            positions.push(FetchPosition {
                assignment_id,
                topic_id: assignment.topic_id,
                offset: assignment.fetch_offset(),
                leader_epoch: assignment.leader_epoch(cluster),
            });
        }
        self.sessions.entry(broker).or_default().next_request(positions)
    }

    fn fetch(&mut self, now: Duration, cluster: &mut Cluster, broker: i32, partitions: Vec<u64>) {
        let mut session = self.next_in_session(cluster, broker, &partitions);
        self.order_for_request(&mut session.listed);
        self.fetch_count += 1;

        let topics = self.by_topic(&session.listed, |assignment| FetchPartition {
            partition: assignment.partition,
            current_leader_epoch: assignment.leader_epoch(cluster),
            fetch_offset: assignment.fetch_offset(),
            partition_max_bytes: self.config.partition_bytes_max,
            ..Default::default()
        });
        let id = |topic| cluster.metadata.topic_id(topic).unwrap_or(TopicId::ZERO);
        let topics: Vec<_> = topics
            .iter()
            .map(|(topic, partitions)| FetchTopic { topic, topic_id: id(topic), partitions: partitions.into() })
            .collect();

        let request = FetchRequest {
            max_wait_ms: i32::try_from(self.config.wait_max.as_millis()).unwrap_or(i32::MAX),
            min_bytes: self.config.bytes_min,
            max_bytes: self.config.bytes_max,
            session_id: session.id,
            session_epoch: session.epoch,
            isolation_level: i8::from(self.config.read_committed),
            topics: (&topics).into(),
            ..Default::default()
        };

        // The partitions that are not listed count too, since a session cannot change between names and ids.
        let has_ids = topics.iter().all(|topic| !topic.topic_id.is_zero())
            && self.sessions.get(&broker).is_none_or(FetchSession::has_topic_ids);
        let version_max = if has_ids { i16::MAX } else { FETCH_TOPIC_ID_VERSION - 1 };
        let deadline = Some(cluster.request_deadline(now) + self.config.wait_max);
        let connection = cluster.broker(now, broker).expect("the connection is ready");
        let sent = connection.send(&request, version_max, deadline, Tag::Fetch(self.next_serial));
        self.record_sent(broker, true, partitions, sent);
    }

    /// Records a request as in flight, or fails its partitions if it could not be sent.
    fn record_sent(&mut self, broker: i32, is_fetch: bool, partitions: Vec<u64>, result: Result<i16, SendError>) {
        if let Err(error) = result {
            for assignment_id in partitions {
                self.fail(assignment_id, ReadError::Unsendable(error));
            }
            return;
        }

        for assignment_id in &partitions {
            let Some(Assignment { state, .. }) = self.assignments.get_mut(assignment_id) else { continue };
            *state = match *state {
                FetchState::Unresolved(position) => FetchState::Resolving(position),
                FetchState::At(offset) => FetchState::Fetching(offset),
                other => other,
            };
        }
        self.requests.insert(self.next_serial, InFlightRequest { broker, is_fetch, partitions });
        self.next_serial += 1;
    }

    pub(crate) fn handle_list_offsets_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        serial: u64,
        result: &Result<Response, ConnectionError>,
    ) {
        let Some(request) = self.requests.remove(&serial) else { return };
        self.is_dirty = true;

        let response =
            result.as_ref().ok().and_then(|raw_response| raw_response.decode::<ListOffsetsResponse<'_>>().ok());
        let mut responses: BTreeMap<&str, BTreeMap<i32, _>> = BTreeMap::new();
        for topic in response.iter().flat_map(|response| response.topics) {
            responses
                .entry(topic.name)
                .or_default()
                .extend(topic.partitions.iter().map(|entry| (entry.partition_index, entry)));
        }

        for assignment_id in request.partitions {
            let Some(assignment) = self.assignments.get_mut(&assignment_id) else { continue };
            let FetchState::Resolving(position) = assignment.state else { continue };
            let response =
                responses.get(&*assignment.topic).and_then(|by_partition| by_partition.get(&assignment.partition));
            match response {
                Some(response) if response.error_code.is_none() && response.offset >= 0 => {
                    assignment.state = FetchState::At(response.offset);
                    assignment.not_before = Duration::ZERO;
                    assignment.topic_id = cluster.metadata.topic_id(&assignment.topic).unwrap_or(TopicId::ZERO);
                    assignment.last_failure = None;
                }
                // No record is at or after the timestamp.
                Some(response) if response.error_code.is_none() && matches!(position, Position::Timestamp(_)) => {
                    assignment.state = FetchState::Unresolved(Position::End);
                }
                Some(response) if !response.error_code.is_none() && !response.error_code.is_retriable() => {
                    self.fail(assignment_id, ReadError::Rejected(response.error_code));
                }
                _ => {
                    cluster.metadata.mark_stale();
                    assignment.back_off(now, failure(result, response.map(|response| response.error_code)));
                }
            }
        }
    }

    pub(crate) fn handle_fetch_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        serial: u64,
        result: &Result<Response, ConnectionError>,
    ) {
        let Some(request) = self.requests.remove(&serial) else { return };
        self.is_dirty = true;

        let frame = result.as_ref().ok().map(|response| &response.frame);
        let response = result.as_ref().ok().and_then(|raw_response| raw_response.decode::<FetchResponse<'_>>().ok());
        let error = response.as_ref().map(|response| response.error_code).filter(|error| !error.is_none());
        let response = response.filter(|response| response.error_code.is_none());
        for node in response.iter().flat_map(|response| response.node_endpoints) {
            cluster.metadata.apply_endpoint_hint(node.node_id, node.host, node.port);
        }

        let mut omits_unchanged = false;
        if let Some(session) = self.sessions.get_mut(&request.broker) {
            omits_unchanged = session.is_incremental() && response.is_some();
            session.handle_response(response.as_ref().map(|response| response.session_id));
        }
        let is_session_lost =
            matches!(error, Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND | ErrorCode::INVALID_FETCH_SESSION_EPOCH));

        // A response has either topic names or ids, in any order.
        let mut responses = Vec::with_capacity(request.partitions.len());
        for topic in response.iter().flat_map(|response| response.responses) {
            let key = |data: &PartitionData<'_>| (data.partition_index, topic.topic_id, topic.topic);
            responses.extend(topic.partitions.iter().map(|data| (key(&data), data)));
        }
        responses.sort_unstable_by_key(|(key, _)| *key);

        for assignment_id in request.partitions {
            let Some(assignment) = self.assignments.get_mut(&assignment_id) else { continue };
            let FetchState::Fetching(offset) = assignment.state else { continue };
            let find =
                |id, name| responses.binary_search_by(|(key, _)| key.cmp(&(assignment.partition, id, name))).ok();
            let by_id = cluster.metadata.topic_id(&assignment.topic).and_then(|id| find(id, ""));
            let found = by_id.or_else(|| find(TopicId::ZERO, &assignment.topic));

            match found.map(|at| &responses[at].1) {
                Some(data) if data.error_code.is_none() => {
                    self.buffer_records(assignment_id, offset, frame.expect("a response was decoded"), data);
                }
                Some(data) if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE => {
                    self.fail(assignment_id, ReadError::OutOfRange(offset));
                }
                Some(data) if !data.error_code.is_retriable() => {
                    self.fail(assignment_id, ReadError::Rejected(data.error_code))
                }
                None if omits_unchanged || is_session_lost => assignment.state = FetchState::At(offset),
                data => {
                    cluster.metadata.mark_stale();
                    assignment.back_off(now, failure(result, data.map(|data| data.error_code).or(error)));

                    // A response that names a newer leader allows a retry without the backoff (KIP-951).
                    let Some(data) = data else { continue };
                    let hint = (data.current_leader.leader_id, data.current_leader.leader_epoch);
                    if cluster.metadata.apply_leader_hint(&assignment.topic, assignment.partition, hint, request.broker)
                    {
                        assignment.not_before = now;
                        cluster.changes += 1;
                    }
                }
            }
        }
    }

    fn buffer_records(&mut self, assignment_id: u64, offset: i64, frame: &Bytes, data: &PartitionData<'_>) {
        let assignment = self.assignments.get_mut(&assignment_id).expect("checked by the caller");
        let mut fetched = Fetched::new(assignment.topic.clone(), offset, frame, data, self.config.read_committed);
        fetched.check_crcs = self.config.check_crcs;
        fetched.assignment_id = assignment_id;

        assignment.state = FetchState::Buffered { from: offset, next: fetched.next };
        assignment.last_failure = None;
        self.emit(assignment_id, ReadEvent::Fetched(fetched));
    }
}

/// Describes a retriable failure. `error` is the response's error code for the partition, if any.
fn failure(result: &Result<Response, ConnectionError>, error: Option<ErrorCode>) -> String {
    match (result, error) {
        (Err(error), _) => error.to_string(),
        (Ok(_), Some(error)) => error.to_string(),
        (Ok(_), None) => "partition missing from the response".to_owned(),
    }
}
