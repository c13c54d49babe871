//! Coordinator discovery and classification of coordinator errors.

use std::time::Duration;

use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse, GROUP_KEY};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::{EncodeError, Segments};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;

use super::{GroupError, GroupMember};
use crate::address::Address;
use crate::cluster::{Cluster, Tag};
use crate::connection::{ConnectionError, Response};
use crate::consumer::Consumer;

/// First FindCoordinator version with batched keys (KIP-699).
const BATCHED_VERSION: i16 = 4;

/// A member's reaction to a coordinator error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorAction {
    Proceed,
    Retry,
    /// The coordinator has moved or is unavailable.
    Rediscover,
    /// The group is rebalancing.
    Rejoin,
    /// The member id is unknown, or is still valid but its generation is stale.
    Evicted {
        keeps_id: bool,
    },
    Fatal,
}

pub(super) fn classify(error: ErrorCode) -> ErrorAction {
    match error {
        ErrorCode::NONE => ErrorAction::Proceed,
        ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::REQUEST_TIMED_OUT => {
            ErrorAction::Rediscover
        }
        ErrorCode::REBALANCE_IN_PROGRESS => ErrorAction::Rejoin,
        ErrorCode::UNKNOWN_MEMBER_ID => ErrorAction::Evicted { keeps_id: false },
        ErrorCode::ILLEGAL_GENERATION | ErrorCode::FENCED_MEMBER_EPOCH => ErrorAction::Evicted { keeps_id: true },
        ErrorCode::STALE_MEMBER_EPOCH | ErrorCode::UNRELEASED_INSTANCE_ID => ErrorAction::Retry,
        error if error.is_retriable() => ErrorAction::Retry,
        _ => ErrorAction::Fatal,
    }
}

/// The result of FindCoordinator.
pub(crate) enum CoordinatorLookup {
    /// The coordinator's broker id and address.
    Found(i32, Address),
    /// The broker's error code and message.
    Unavailable(ErrorCode, Option<String>),
}

/// A malformed FindCoordinator response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookupError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("no coordinator listed")]
    Empty,
    #[error("invalid coordinator {id} at {host:?}, port {port}")]
    Invalid { id: i32, host: String, port: i32 },
}

/// Decodes a FindCoordinator response for a single key.
pub(crate) fn read_coordinator(raw_response: &Response) -> Result<CoordinatorLookup, LookupError> {
    let response: FindCoordinatorResponse<'_> = raw_response.decode()?;
    let (error, message, id, host, port) = match response.coordinators.first() {
        Some(entry) if raw_response.version >= BATCHED_VERSION => {
            (entry.error_code, entry.error_message, entry.node_id, entry.host, entry.port)
        }
        None if raw_response.version >= BATCHED_VERSION => return Err(LookupError::Empty),
        _ => (response.error_code, response.error_message, response.node_id, response.host, response.port),
    };
    if !error.is_none() {
        return Ok(CoordinatorLookup::Unavailable(
            error,
            message.filter(|message| !message.is_empty()).map(str::to_owned),
        ));
    }
    match u16::try_from(port) {
        Ok(port) if port > 0 && !host.is_empty() && id >= 0 => {
            Ok(CoordinatorLookup::Found(id, Address::new(host, port)))
        }
        _ => Err(LookupError::Invalid { id, host: host.to_owned(), port }),
    }
}

/// Encodes a FindCoordinator request for one group.
pub(crate) fn find_coordinator(header: &RequestHeader<'_>, key_type: i8, key: &str) -> Result<Segments, EncodeError> {
    let keys = [key];
    let is_batched = header.request_api_version >= BATCHED_VERSION;
    let request = FindCoordinatorRequest {
        key: if is_batched { "" } else { key },
        key_type,
        coordinator_keys: if is_batched { (&keys).into() } else { Array::EMPTY },
    };
    encode_request(header, &request)
}

impl GroupMember {
    /// Returns whether a usable coordinator is known, and otherwise starts discovery.
    pub(super) fn has_coordinator(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) -> bool {
        let backoff_until = self.coordinator.as_ref().and_then(|address| cluster.coordinator_backoff_until(address));
        if backoff_until.is_some_and(|until| until > now) {
            self.lose_coordinator(now, cluster);
        }
        if self.coordinator.is_some() {
            return true;
        }
        if self.find_request.is_none() && self.not_before <= now {
            let deadline = Some(cluster.request_deadline(now));
            let tag = Tag::Group(self.next_serial);
            let group = &self.config.group_id;
            let Some(connection) = cluster.any(now) else { return false };
            let sent = connection.send_with(ApiKey::FindCoordinator, i16::MAX, deadline, tag, |header| {
                find_coordinator(header, GROUP_KEY, group)
            });
            match sent {
                Ok(_) => {
                    self.find_request = Some(self.next_serial);
                    self.next_serial += 1;
                }
                Err(error) => self.fail(cluster, consumer, GroupError::Unsendable(error)),
            }
        }
        false
    }

    pub(super) fn handle_find_coordinator_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        result: &Result<Response, ConnectionError>,
    ) {
        let Ok(response) = result else { return self.back_off(now) };
        match read_coordinator(response) {
            Ok(CoordinatorLookup::Found(_, address)) => {
                if let Some(lost) = self.lost_coordinator.take().filter(|lost| *lost != address) {
                    cluster.forget_coordinator(&lost);
                }
                self.coordinator = Some(address);
            }
            Ok(CoordinatorLookup::Unavailable(error, _)) if error.is_retriable() => self.back_off(now),
            Ok(CoordinatorLookup::Unavailable(error, _)) => {
                self.fail(cluster, consumer, GroupError::Rejected(ApiKey::FindCoordinator, error));
            }
            Err(reason) => self.fail(cluster, consumer, malformed(ApiKey::FindCoordinator, reason)),
        }
    }

    /// Abandons in-flight requests and schedules rediscovery after a backoff.
    pub(super) fn lose_coordinator(&mut self, now: Duration, cluster: &mut Cluster) {
        self.back_off(now);
        (self.phase_request, self.heartbeat, self.commit, self.fetch) = (None, None, None, None);
        // An interrupted sync cannot be resumed.
        if matches!(self.phase, super::Phase::Assigning { .. } | super::Phase::Syncing { .. }) {
            self.phase = super::Phase::Joining;
        }
        if let Some(address) = self.coordinator.take() {
            // Discovery usually returns the same broker, so also wait out its reconnect backoff.
            self.not_before = self.not_before.max(cluster.coordinator_backoff_until(&address).unwrap_or_default());
            cluster.disconnect_coordinator(&address);
            self.lost_coordinator = Some(address);
        }
    }

    /// Sends a request to the coordinator and returns its serial, or `None` if the connection is not ready.
    pub(super) fn send(
        &self,
        now: Duration,
        cluster: &mut Cluster,
        api: ApiKey,
        version_max: i16,
        deadline: Duration,
        encode: impl FnOnce(&RequestHeader<'_>) -> Result<Segments, EncodeError>,
    ) -> Result<Option<u64>, GroupError> {
        let address = self.coordinator.as_ref().expect("the coordinator is known");
        let Some(connection) = cluster.coordinator(now, address) else { return Ok(None) };
        let tag = Tag::Group(self.next_serial);
        match connection.send_with(api, version_max, Some(deadline), tag, encode) {
            Ok(_) => Ok(Some(self.next_serial)),
            Err(error) => Err(GroupError::Unsendable(error)),
        }
    }
}

pub(super) fn malformed(api: ApiKey, reason: impl std::fmt::Display) -> GroupError {
    GroupError::Malformed(format!("malformed {api} response: {reason}"))
}
