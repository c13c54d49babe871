//! Membership in a share group: finds the coordinator, and sends heartbeats to learn the assignment.

use std::collections::BTreeSet;
use std::time::Duration;

use corelog_wire::api::consumer_group_heartbeat::{JOIN_EPOCH, LEAVE_EPOCH};
use corelog_wire::api::find_coordinator::GROUP_KEY;
use corelog_wire::api::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::{ShareConfig, TopicPartition};
use crate::admin::ApiError;
use crate::call::{Call, CallError, CallId, Target};
use crate::client::Client;
use crate::connection::Response;
use crate::group_member::{CoordinatorLookup, find_coordinator, read_coordinator};
use crate::limits::RETRY_BACKOFF;

/// The heartbeat interval until the member has partitions. A new group gets them only with a later heartbeat.
const JOINING_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Membership {
    pub(super) assignment: BTreeSet<TopicPartition>,
    coordinator: Option<i32>,
    epoch: i32,
    call: Option<CallId>,
    /// The time at which the next request is due.
    next_at: Duration,
    is_leaving: bool,
}

impl Membership {
    pub(super) fn has_left(&self) -> bool {
        self.is_leaving && self.call.is_none()
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        (self.call.is_none() && !self.is_leaving).then_some(self.next_at)
    }

    pub(super) fn send(&mut self, now: Duration, client: &mut Client, config: &ShareConfig, should_leave: bool) {
        let Some(due_at) = self.deadline() else { return };
        if due_at > now && !should_leave {
            return;
        }

        self.is_leaving = should_leave;
        let call = match self.coordinator {
            Some(coordinator) => {
                let member_epoch = if should_leave { LEAVE_EPOCH } else { self.epoch };
                heartbeat(config.clone(), member_epoch).to(Target::Broker(coordinator)).mutating()
            }
            // Leaving is not worth a lookup: the session expires.
            None if should_leave => return,
            None => {
                let group = config.group.clone();
                Call::new(ApiKey::FindCoordinator, move |header| find_coordinator(header, GROUP_KEY, &group))
            }
        };
        self.call = Some(client.call(now, call));
    }

    /// Handles the response, if it has arrived. Returns the errors that are not retriable.
    pub(super) fn receive(&mut self, now: Duration, client: &mut Client) -> Result<(), ApiError> {
        let Some(result) = self.call.and_then(|id| client.take_response(id)) else { return Ok(()) };
        self.call = None;
        self.next_at = now + RETRY_BACKOFF;

        let result = match result {
            Ok(response) => self.handle_response(now, &response),
            Err(CallError::Unsendable(error)) => Err(failure(ErrorCode::UNSUPPORTED_VERSION, &error)),
            Err(error) => Err(failure(ErrorCode::NETWORK_EXCEPTION, &error)),
        };
        let Err(error) = result else { return Ok(()) };

        if matches!(error.error, ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH) {
            self.epoch = JOIN_EPOCH;
            return Ok(());
        }
        self.coordinator = None;
        if error.error.is_retriable() || self.is_leaving { Ok(()) } else { Err(error) }
    }

    fn handle_response(&mut self, now: Duration, raw: &Response) -> Result<(), ApiError> {
        let malformed = |error: &dyn ToString| failure(ErrorCode::UNKNOWN_SERVER_ERROR, error);
        if raw.api == ApiKey::FindCoordinator {
            match read_coordinator(raw).map_err(|error| malformed(&error))? {
                CoordinatorLookup::Found(id, _) => {
                    self.coordinator = Some(id);
                    self.next_at = now;
                }
                CoordinatorLookup::Unavailable(error, message) => return Err(ApiError { error, message }),
            }
            return Ok(());
        }

        let response: ShareGroupHeartbeatResponse<'_> = raw.decode().map_err(|error| malformed(&error))?;
        ApiError::read(response.error_code, response.error_message)?;
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.iter();
            self.assignment =
                topics.flat_map(|it| it.partitions.iter().map(move |index| (it.topic_id, index))).collect();
        }

        let interval = Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into()).max(RETRY_BACKOFF);
        self.next_at = now + if self.assignment.is_empty() { interval.min(JOINING_INTERVAL) } else { interval };
        Ok(())
    }
}

fn heartbeat(config: ShareConfig, member_epoch: i32) -> Call {
    Call::new(ApiKey::ShareGroupHeartbeat, move |header| {
        let topics: Vec<&str> = config.topics.iter().map(|topic| &**topic).collect();
        let request = ShareGroupHeartbeatRequest {
            group_id: &config.group,
            member_id: &config.member,
            member_epoch,
            rack_id: None,
            // Null means that the subscription is unchanged.
            subscribed_topic_names: if member_epoch == JOIN_EPOCH { Some((&topics).into()) } else { None },
        };
        encode_request(header, &request)
    })
}

fn failure(error: ErrorCode, cause: &dyn ToString) -> ApiError {
    ApiError { error, message: Some(cause.to_string()) }
}
