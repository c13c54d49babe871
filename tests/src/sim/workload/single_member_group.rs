//! Workload that tests session expiry and generation fencing with raw group requests.

use std::time::Duration;

use corelog_client::call::{Call, CallId};
use corelog_client::connection::Response;
use corelog_wire::api::find_coordinator::FindCoordinatorRequest;
use corelog_wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::super::trace;
use super::WorkloadContext;

const SESSION_TIMEOUT: Duration = Duration::from_secs(6);

/// The time between two requests.
const INTERVAL: Duration = Duration::from_millis(1_500);

/// Heartbeats per generation.
const HEARTBEATS: u32 = 7;

/// The last version of FindCoordinator that asks for one group.
const FIND_ONE_MAX: i16 = 3;

/// The last version of OffsetCommit that names topics.
const COMMIT_BY_NAME_MAX: i16 = 9;

/// Protocol type and protocol name.
const PROTOCOL: &str = "alone";

/// The next request, or the one in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// FindCoordinator, which triggers creation of the offsets topic.
    Find,
    Join,
    Sync,
    /// Commits with the previous generation id.
    StaleCommit,
    /// Holds the number of heartbeats left before rejoining.
    Heartbeat(u32),
}

/// Sends only heartbeats for longer than the session timeout, rejoins, then commits with the stale generation.
pub struct SingleMemberGroup {
    group: String,
    /// The topic to commit offsets for.
    topic: String,
    member: String,
    generation: i32,
    previous_generation: Option<i32>,
    /// The broker confirmed the membership, and the session cannot have expired since.
    is_member: bool,
    stage: Stage,
    /// Send time of the last successful request that renews the session.
    last_heartbeat_at: Duration,
    call: Option<(CallId, Duration)>,
    next_at: Option<Duration>,
}

impl SingleMemberGroup {
    /// Creates the only member of a group named after `number`.
    pub fn new(number: u32, topic: &str) -> Self {
        Self {
            group: format!("lone-{number}"),
            topic: topic.to_owned(),
            member: String::new(),
            generation: -1,
            previous_generation: None,
            is_member: false,
            stage: Stage::Find,
            last_heartbeat_at: Duration::ZERO,
            call: None,
            next_at: Some(Duration::ZERO),
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        if self.call.is_none() { self.next_at } else { None }
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some((id, sent_at)) = self.call {
            let Some(result) = cx.client.take_response(id) else { return };
            self.call = None;
            match result.map(|response| self.handle_response(&response, sent_at, cx)) {
                Ok(Ok(())) | Err(_) => {}
                Ok(Err(error)) => cx.history.fail(format!("malformed group response: {error}")),
            }
        }
        if self.next_at.is_some_and(|at| at <= cx.now) {
            self.call = Some((cx.client.call(cx.now, self.request()), cx.now));
            self.next_at = Some(cx.now + INTERVAL);
        }
    }

    fn request(&self) -> Call {
        let group = self.group.clone();
        let topic = self.topic.clone();
        let member = self.member.clone();
        let generation = self.generation;
        match self.stage {
            Stage::Find => {
                let mut call = Call::new(ApiKey::FindCoordinator, move |header| {
                    encode_request(header, &FindCoordinatorRequest { key: &group, ..Default::default() })
                });
                call.version_max = FIND_ONE_MAX;
                call
            }
            Stage::Join => Call::new(ApiKey::JoinGroup, move |header| {
                let protocols = [JoinGroupRequestProtocol { name: PROTOCOL, metadata: &[] }];
                let request = JoinGroupRequest {
                    group_id: &group,
                    session_timeout_ms: SESSION_TIMEOUT.as_millis() as i32,
                    rebalance_timeout_ms: SESSION_TIMEOUT.as_millis() as i32,
                    member_id: &member,
                    protocol_type: PROTOCOL,
                    protocols: (&protocols).into(),
                    ..Default::default()
                };
                encode_request(header, &request)
            }),
            Stage::Sync => Call::new(ApiKey::SyncGroup, move |header| {
                let assignments = [SyncGroupRequestAssignment { member_id: &member, assignment: &[] }];
                let request = SyncGroupRequest {
                    group_id: &group,
                    generation_id: generation,
                    member_id: &member,
                    protocol_type: Some(PROTOCOL),
                    protocol_name: Some(PROTOCOL),
                    assignments: (&assignments).into(),
                    ..Default::default()
                };
                encode_request(header, &request)
            }),
            Stage::Heartbeat(_) => Call::new(ApiKey::Heartbeat, move |header| {
                let group_id = &*group;
                let member_id = &*member;
                let request = HeartbeatRequest { group_id, generation_id: generation, member_id, ..Default::default() };
                encode_request(header, &request)
            }),
            Stage::StaleCommit => {
                let previous_generation = self.previous_generation.expect("member has rejoined");
                let mut call = Call::new(ApiKey::OffsetCommit, move |header| {
                    let partitions = [OffsetCommitRequestPartition { partition_index: 0, ..Default::default() }];
                    let topics = [OffsetCommitRequestTopic {
                        name: &topic,
                        partitions: (&partitions).into(),
                        ..Default::default()
                    }];
                    let request = OffsetCommitRequest {
                        group_id: &group,
                        generation_id_or_member_epoch: previous_generation,
                        member_id: &member,
                        topics: (&topics).into(),
                        ..Default::default()
                    };
                    encode_request(header, &request)
                });
                call.version_max = COMMIT_BY_NAME_MAX;
                call
            }
        }
    }

    fn handle_response(
        &mut self,
        raw_response: &Response,
        sent_at: Duration,
        cx: &mut WorkloadContext<'_>,
    ) -> Result<(), DecodeError> {
        let error = match self.stage {
            Stage::Find => {
                self.stage = Stage::Join;
                return Ok(());
            }
            Stage::Join => {
                let response: JoinGroupResponse<'_> = raw_response.decode()?;
                match response.error_code {
                    ErrorCode::MEMBER_ID_REQUIRED => {
                        response.member_id.clone_into(&mut self.member);
                        self.next_at = self.next_at.and(Some(cx.now));
                    }
                    ErrorCode::NONE => {
                        response.member_id.clone_into(&mut self.member);
                        self.generation = response.generation_id;
                        self.stage = Stage::Sync;
                        self.next_at = self.next_at.and(Some(cx.now));
                    }
                    _ => {}
                }
                response.error_code
            }
            Stage::Sync => {
                let error = raw_response.decode::<SyncGroupResponse<'_>>()?.error_code;
                if error.is_none() {
                    let is_later = self
                        .previous_generation
                        .is_some_and(|previous_generation| previous_generation < self.generation);
                    self.stage = if is_later { Stage::StaleCommit } else { Stage::Heartbeat(HEARTBEATS) };
                    self.is_member = true;
                }
                error
            }
            Stage::StaleCommit => {
                let response: OffsetCommitResponse<'_> = raw_response.decode()?;
                let error = response.topics.iter().flat_map(|topic| topic.partitions).next().map(|one| one.error_code);
                if error == Some(ErrorCode::NONE) {
                    let group = &self.group;
                    let previous_generation = self.previous_generation;
                    let generation = self.generation;
                    let message = format!("group {group} is in generation {generation}");
                    cx.history
                        .fail(format!("{message}, but accepted a commit from generation {previous_generation:?}"));
                }
                self.stage = Stage::Heartbeat(HEARTBEATS);
                return Ok(());
            }
            Stage::Heartbeat(left) => {
                let error = raw_response.decode::<HeartbeatResponse>()?.error_code;
                if error.is_none() {
                    // A loading coordinator accepts all heartbeats, so success does not revive an expired session.
                    self.is_member &= cx.now - self.last_heartbeat_at < SESSION_TIMEOUT;
                    self.stage = left.checked_sub(1).map_or(Stage::Join, Stage::Heartbeat);
                    self.previous_generation = Some(self.generation);
                }
                error
            }
        };
        trace::record(cx.now.as_micros() as u64, || {
            format!("{} in {} of {}: {error}, {:?} is next", self.member, self.generation, self.group, self.stage)
        });
        match error {
            ErrorCode::NONE => self.last_heartbeat_at = sent_at,
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION => {
                let elapsed = cx.now - self.last_heartbeat_at;
                if self.is_member && elapsed < SESSION_TIMEOUT && self.stage != Stage::Sync {
                    let message = format!("the only member of group {} was evicted", self.group);
                    cx.history.fail(format!("{message} with {error}, {elapsed:?} after a heartbeat"));
                }
                self.member = String::new();
                self.is_member = false;
                self.previous_generation = None;
                self.stage = Stage::Join;
            }
            ErrorCode::REBALANCE_IN_PROGRESS => self.stage = Stage::Join,
            // Retry, with the assigned member id if there is one.
            _ => {}
        }
        Ok(())
    }
}
