//! One-off requests with routing, retries and a deadline.
//!
//! Every call completes exactly once, by its deadline. A mutating call is never retried: if its connection fails, the
//! outcome is reported as unknown.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api_key::ApiKey;
use corelog_wire::encoder::{EncodeError, Segments};
use corelog_wire::header::RequestHeader;

use crate::cluster::{Cluster, Tag};
use crate::connection::{Connection, ConnectionError, Response, SendError};

/// The broker that a call is routed to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// Any connected broker.
    Any,
    /// The controller, or any broker if the controller is unknown.
    Controller,
    /// The broker with this id.
    Broker(i32),
    /// The leader of a partition.
    Leader(Arc<str>, i32),
}

/// Encodes a request with the given header, in the header's API version.
pub type Encode = Box<dyn Fn(&RequestHeader<'_>) -> Result<Segments, EncodeError> + Send>;

/// A request and its routing options.
pub struct Call {
    /// The API.
    pub api: ApiKey,
    /// The destination broker.
    pub target: Target,
    /// Highest acceptable API version.
    pub version_max: i16,
    /// Whether the request changes state and so must not be retried.
    pub is_mutating: bool,
    /// Total time limit. Defaults to the client's request timeout.
    pub timeout: Option<Duration>,
    /// The request encoder.
    pub encode: Encode,
}

impl Call {
    /// Creates a retriable call to any broker.
    pub fn new(
        api: ApiKey,
        encode: impl Fn(&RequestHeader<'_>) -> Result<Segments, EncodeError> + Send + 'static,
    ) -> Self {
        Self {
            api,
            target: Target::Any,
            version_max: i16::MAX,
            is_mutating: false,
            timeout: None,
            encode: Box::new(encode),
        }
    }

    /// Sets the destination.
    #[must_use]
    pub fn to(mut self, target: Target) -> Self {
        self.target = target;
        self
    }

    /// Marks the call as mutating, which disables retries.
    #[must_use]
    pub fn mutating(mut self) -> Self {
        self.is_mutating = true;
        self
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("api", &self.api).field("target", &self.target).finish_non_exhaustive()
    }
}

/// Identifies a call within its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub(crate) u64);

/// The reason that a call has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The deadline passed. Includes the last failure, if any.
    #[error("{0} request timed out{detail}", detail = crate::detail(.1))]
    TimedOut(ApiKey, Option<String>),
    /// A mutating request was sent but got no response, so it may have been applied.
    #[error("no response to {0} ({1}); the outcome is unknown")]
    OutcomeUnknown(ApiKey, ConnectionError),
    /// The target broker is fenced or unknown.
    #[error("broker {0} is not available")]
    BrokerUnavailable(i32),
    /// The broker does not support the request.
    #[error(transparent)]
    Unsendable(SendError),
}

#[derive(Debug)]
struct PendingCall {
    call: Call,
    started_at: Duration,
    deadline: Duration,
    is_in_flight: bool,
    last_failure: Option<String>,
}

impl PendingCall {
    /// Sends the request if it is not in flight and its connection is ready. An error completes the call.
    fn poll(&mut self, now: Duration, cluster: &mut Cluster, id: u64) -> Result<(), CallError> {
        if self.deadline <= now {
            return Err(self.timeout_error(cluster));
        }
        if self.is_in_flight {
            return Ok(());
        }

        // Only metadata that is newer than the call counts, since the broker may have joined just before it.
        if let Target::Broker(broker) = self.call.target
            && cluster.metadata.is_broker_absent(broker, self.started_at)
        {
            return Err(CallError::BrokerUnavailable(broker));
        }

        let call = &self.call;
        let Some(connection) = connection_to(now, cluster, &call.target) else { return Ok(()) };
        connection
            .send_with(call.api, call.version_max, Some(self.deadline), Tag::Call(id), &call.encode)
            .map_err(CallError::Unsendable)?;
        self.is_in_flight = true;
        Ok(())
    }

    fn timeout_error(&mut self, cluster: &Cluster) -> CallError {
        let api = self.call.api;
        if self.is_in_flight && self.call.is_mutating {
            return CallError::OutcomeUnknown(api, ConnectionError::TimedOut(api));
        }

        let connection_failure = match self.call.target {
            Target::Broker(broker) if cluster.metadata.is_known() => cluster.broker_failure(broker),
            _ => cluster.first_failure(),
        };
        CallError::TimedOut(api, self.last_failure.take().or(connection_failure))
    }
}

/// Pending and completed calls.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    pending: BTreeMap<u64, PendingCall>,
    done: BTreeMap<u64, Result<Response, CallError>>,
    /// Total number of completed calls.
    event_count: u64,
    next: u64,
}

impl Calls {
    pub(crate) fn begin(&mut self, now: Duration, cluster: &mut Cluster, call: Call) -> CallId {
        if let Target::Leader(topic, _) = &call.target {
            cluster.metadata.track(topic);
        }

        let id = self.next;
        self.next += 1;
        let deadline = call.timeout.map_or_else(|| cluster.request_deadline(now), |timeout| now + timeout);
        self.pending
            .insert(id, PendingCall { call, started_at: now, deadline, is_in_flight: false, last_failure: None });
        CallId(id)
    }

    pub(crate) fn poll(&mut self, now: Duration, cluster: &mut Cluster) {
        let mut failed = Vec::new();
        for (id, pending) in &mut self.pending {
            if let Err(error) = pending.poll(now, cluster, *id) {
                failed.push((*id, error));
            }
        }

        for (id, error) in failed {
            self.pending.remove(&id);
            self.complete(id, Err(error));
        }
    }

    pub(crate) fn handle_response(&mut self, id: u64, result: Result<Response, ConnectionError>) {
        let Some(mut pending) = self.pending.remove(&id) else { return };
        match result {
            Ok(response) => self.complete(id, Ok(response)),
            Err(error) if pending.call.is_mutating => {
                self.complete(id, Err(CallError::OutcomeUnknown(pending.call.api, error)));
            }
            Err(error) => {
                pending.is_in_flight = false;
                pending.last_failure = Some(error.to_string());
                self.pending.insert(id, pending);
            }
        }
    }

    fn complete(&mut self, id: u64, result: Result<Response, CallError>) {
        self.event_count += 1;
        self.done.insert(id, result);
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.event_count
    }

    pub(crate) fn take(&mut self, id: CallId) -> Option<Result<Response, CallError>> {
        self.done.remove(&id.0)
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.pending.values().map(|pending| pending.deadline).min()
    }
}

/// Returns the connection to `target` if it is ready, and otherwise starts connecting.
fn connection_to<'a>(now: Duration, cluster: &'a mut Cluster, target: &Target) -> Option<&'a mut Connection<Tag>> {
    match target {
        Target::Any => cluster.any(now),
        Target::Controller => match cluster.metadata.controller() {
            Some(controller) => cluster.broker(now, controller),
            None => cluster.any(now),
        },
        Target::Broker(id) => cluster.broker(now, *id),
        Target::Leader(topic, partition) => match cluster.metadata.leader(topic, *partition) {
            Some((leader, _)) => cluster.broker(now, leader),
            None => {
                cluster.metadata.mark_stale();
                None
            }
        },
    }
}
