//! The connection to the group coordinator: discovery, requests in flight and classification of errors.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse, GROUP_KEY};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::{EncodeError, Segments};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;
use corelog_wire::message::Request;

use super::GroupError;
use crate::address::Address;
use crate::cluster::{Cluster, Tag};
use crate::connection::Response;
use crate::limits::RETRY_BACKOFF;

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
    if raw_response.version >= BATCHED_VERSION {
        let entry = response.coordinators.first().ok_or(LookupError::Empty)?;
        to_lookup(entry.error_code, entry.error_message, entry.node_id, entry.host, entry.port)
    } else {
        to_lookup(response.error_code, response.error_message, response.node_id, response.host, response.port)
    }
}

fn to_lookup(
    error: ErrorCode,
    message: Option<&str>,
    id: i32,
    host: &str,
    port: i32,
) -> Result<CoordinatorLookup, LookupError> {
    if !error.is_none() {
        let message = message.filter(|message| !message.is_empty());
        return Ok(CoordinatorLookup::Unavailable(error, message.map(str::to_owned)));
    }

    match u16::try_from(port) {
        Ok(port) if port > 0 && !host.is_empty() && id >= 0 => {
            Ok(CoordinatorLookup::Found(id, Address::new(host, port)))
        }
        _ => Err(LookupError::Invalid { id, host: host.to_owned(), port }),
    }
}

/// Encodes a FindCoordinator request for one key.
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

/// The kinds of a member's requests. At most one of each is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RequestKind {
    FindCoordinator,
    /// JoinGroup, SyncGroup, LeaveGroup or the heartbeat that leaves the group. Its response ends the phase.
    PhaseChange,
    Heartbeat,
    OffsetFetch,
    OffsetCommit,
}

/// The routing and limits of a request to the coordinator.
pub(super) struct RequestOptions {
    pub(super) kind: RequestKind,
    pub(super) version_max: i16,
    pub(super) deadline: Duration,
}

impl RequestOptions {
    /// Returns the options for any version and the client's request timeout.
    pub(super) fn new(kind: RequestKind, now: Duration, cluster: &Cluster) -> Self {
        Self { kind, version_max: i16::MAX, deadline: cluster.request_deadline(now) }
    }
}

/// A member's connection to its coordinator.
#[derive(Debug, Default)]
pub(super) struct CoordinatorLink {
    address: Option<Address>,
    /// The previous coordinator, during rediscovery.
    lost_address: Option<Address>,
    /// The end of the retry backoff, which applies to all kinds of requests.
    backoff_until: Duration,
    /// The serials of the requests in flight. Serials are not reused, so a late response matches none.
    in_flight: BTreeMap<RequestKind, u64>,
    next_serial: u64,
}

impl CoordinatorLink {
    pub(super) fn is_known(&self) -> bool {
        self.address.is_some()
    }

    /// Returns whether the connection to the known coordinator has failed and is in its reconnect backoff.
    pub(super) fn is_unreachable(&self, now: Duration, cluster: &Cluster) -> bool {
        let Some(address) = &self.address else { return false };
        cluster.coordinator_backoff_until(address).is_some_and(|until| until > now)
    }

    /// Describes the failure of the connection to the current or previous coordinator, if any.
    pub(super) fn failure(&self, cluster: &Cluster) -> Option<String> {
        let address = self.address.as_ref().or(self.lost_address.as_ref())?;
        cluster.coordinator_failure(address)
    }

    pub(super) fn back_off(&mut self, now: Duration) {
        self.backoff_until = now + RETRY_BACKOFF;
    }

    pub(super) fn backoff_until(&self) -> Duration {
        self.backoff_until
    }

    pub(super) fn is_backing_off(&self, now: Duration) -> bool {
        self.backoff_until > now
    }

    /// Sends FindCoordinator to any broker, unless it is in flight or no connection is ready.
    pub(super) fn discover(&mut self, now: Duration, cluster: &mut Cluster, group_id: &str) -> Result<(), GroupError> {
        if self.is_in_flight(RequestKind::FindCoordinator) {
            return Ok(());
        }

        let deadline = Some(cluster.request_deadline(now));
        let Some(connection) = cluster.any(now) else { return Ok(()) };
        let tag = Tag::Group(self.next_serial);
        let encode = |header: &RequestHeader<'_>| find_coordinator(header, GROUP_KEY, group_id);
        connection
            .send_with(ApiKey::FindCoordinator, i16::MAX, deadline, tag, encode)
            .map_err(GroupError::Unsendable)?;
        self.record_sent(RequestKind::FindCoordinator);
        Ok(())
    }

    /// Handles a FindCoordinator response.
    pub(super) fn handle_lookup_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        response: &Response,
    ) -> Result<(), GroupError> {
        let lookup =
            read_coordinator(response).map_err(|error| GroupError::malformed(ApiKey::FindCoordinator, error))?;
        match lookup {
            CoordinatorLookup::Found(_, address) => {
                if let Some(lost) = self.lost_address.take()
                    && lost != address
                {
                    cluster.forget_coordinator(&lost);
                }
                self.address = Some(address);
            }
            CoordinatorLookup::Unavailable(error, _) if error.is_retriable() => self.back_off(now),
            CoordinatorLookup::Unavailable(error, _) => {
                return Err(GroupError::Rejected(ApiKey::FindCoordinator, error));
            }
        }
        Ok(())
    }

    /// Sends a request to the coordinator, which must be known. Returns `false` if the connection is not ready.
    pub(super) fn send<'a, R: Request<'a>>(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        options: RequestOptions,
        request: &R,
    ) -> Result<bool, GroupError> {
        self.send_with(now, cluster, options, R::KEY, |header| encode_request(header, request))
    }

    /// Like [`Self::send`], for requests that depend on the negotiated version.
    pub(super) fn send_with(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        options: RequestOptions,
        api: ApiKey,
        encode: impl FnOnce(&RequestHeader<'_>) -> Result<Segments, EncodeError>,
    ) -> Result<bool, GroupError> {
        let address = self.address.as_ref().expect("the coordinator is known");
        let Some(connection) = cluster.coordinator(now, address) else { return Ok(false) };

        let RequestOptions { kind, version_max, deadline } = options;
        let tag = Tag::Group(self.next_serial);
        connection.send_with(api, version_max, Some(deadline), tag, encode).map_err(GroupError::Unsendable)?;
        self.record_sent(kind);
        Ok(true)
    }

    fn record_sent(&mut self, kind: RequestKind) {
        let previous = self.in_flight.insert(kind, self.next_serial);
        assert!(previous.is_none(), "at most one request of each kind is in flight");
        self.next_serial += 1;
    }

    pub(super) fn is_in_flight(&self, kind: RequestKind) -> bool {
        self.in_flight.contains_key(&kind)
    }

    /// Completes the request with `serial` and returns its kind, or `None` if it was abandoned.
    pub(super) fn complete(&mut self, serial: u64) -> Option<RequestKind> {
        let (&kind, _) = self.in_flight.iter().find(|(_, sent)| **sent == serial)?;
        self.in_flight.remove(&kind);
        Some(kind)
    }

    /// Ignores the responses to the requests in flight to the coordinator. Discovery continues.
    pub(super) fn abandon_requests(&mut self) {
        self.in_flight.retain(|kind, _| *kind == RequestKind::FindCoordinator);
    }

    /// Abandons a pending JoinGroup or SyncGroup and reconnects, since later requests would queue behind it.
    pub(super) fn cancel_phase_change(&mut self, cluster: &mut Cluster) {
        if self.in_flight.remove(&RequestKind::PhaseChange).is_some()
            && let Some(address) = &self.address
        {
            cluster.disconnect_coordinator(address);
        }
    }

    /// Closes the connection and schedules rediscovery after a backoff.
    pub(super) fn disconnect(&mut self, now: Duration, cluster: &mut Cluster) {
        self.back_off(now);
        let Some(address) = self.address.take() else { return };

        // Discovery usually returns the same broker, so also wait out its reconnect backoff.
        let reconnect_at = cluster.coordinator_backoff_until(&address).unwrap_or_default();
        self.backoff_until = self.backoff_until.max(reconnect_at);
        cluster.disconnect_coordinator(&address);
        self.lost_address = Some(address);
    }

    /// Releases the connections at the end of the membership.
    pub(super) fn close(&mut self, cluster: &mut Cluster) {
        for address in [self.address.take(), self.lost_address.take()].into_iter().flatten() {
            cluster.forget_coordinator(&address);
        }
    }
}
