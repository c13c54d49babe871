//! Workload that revokes and restores its own access to a topic, and checks that every broker enforces this.
//!
//! A broker must deny a request that was sent after it acknowledged the denial, or after it started later than any
//! acknowledgement. It must allow one that was sent after it acknowledged the removal. Both hold until the next change is
//! sent. A record that was denied must never be read.
//!
//! Each denial is a distinct ACL, so a delayed removal cannot affect a later one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corelog_client::acls;
use corelog_client::call::{Call, CallId, Target};
use corelog_client::connection::Response;
use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::WorkloadContext;
use super::batch::{BY_NAME_MAX, Batch, parse_produce_response};

/// The user that the prober connects as. All other clients are super users.
pub const PROBER: &str = "prober";

const TOPIC: &str = "plain";

/// Mean interval between requests.
const INTERVAL_US: usize = 60_000;

/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Maximum requests in flight.
const CALLS_MAX: usize = 6;

enum Request {
    Change,
    /// `is_enforced`: the broker had to apply the phase's state when the request was sent.
    Probe {
        is_enforced: bool,
        record: Option<u32>,
    },
}

/// Alternates between phases without and with a denial.
#[derive(Default)]
pub struct AclProber {
    /// Odd while access is being denied.
    phase: u32,
    /// The time of the phase's first acknowledgement, and the brokers that acknowledged it.
    acknowledged: Option<(Duration, BTreeSet<i32>)>,
    /// A denial may still be created after its removal, because a request had an unknown outcome.
    may_stay_denied: bool,
    /// Each call with its phase and broker.
    calls: BTreeMap<CallId, (u32, i32, Request)>,
    next_at: Duration,
    is_finished: bool,
}

impl AclProber {
    pub(super) fn next_at(&self) -> Option<Duration> {
        (!self.is_finished).then_some(self.next_at)
    }

    pub(super) fn finish(&mut self) {
        self.is_finished = true;
    }

    fn is_denied(&self) -> bool {
        self.phase % 2 == 1
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        for id in self.calls.keys().copied().collect::<Vec<_>>() {
            let Some(result) = cx.client.take_response(id) else { continue };
            let (phase, broker, request) = self.calls.remove(&id).expect("listed");
            let handled = match (request, result) {
                (Request::Change, result) => self.handle_change(cx.now, broker, result.ok().as_ref()),
                (Request::Probe { is_enforced, record }, Ok(response)) => {
                    self.check(cx, broker, is_enforced && phase == self.phase, record, &response)
                }
                (Request::Probe { .. }, Err(_)) => Ok(()),
            };
            if let Err(error) = handled {
                cx.history.fail(format!("malformed response: {error}"));
            }
        }
        if self.next_at().is_some_and(|at| at <= cx.now) {
            self.next_at = cx.now + Duration::from_micros(1 + cx.random.below(2 * INTERVAL_US) as u64);
            let brokers: Vec<i32> = cx.client.metadata().brokers().map(|(id, _)| id).collect();
            if brokers.is_empty() {
                cx.client.refresh_metadata();
            } else if self.calls.len() < CALLS_MAX {
                let broker = *cx.random.one_of(&brokers);
                let (request, mut call) = self.next_request(cx, broker);
                call.timeout = Some(TIMEOUT);
                let id = cx.client.call(cx.now, call.to(Target::Broker(broker)).mutating());
                self.calls.insert(id, (self.phase, broker, request));
            }
        }
    }

    fn next_request(&mut self, cx: &mut WorkloadContext<'_>, broker: i32) -> (Request, Call) {
        let is_changing = self.calls.values().any(|(.., request)| matches!(request, Request::Change));
        if !is_changing && cx.random.chance(if self.acknowledged.is_some() { 15 } else { 60 }) {
            // Otherwise the change is repeated, through what may be another broker.
            if self.acknowledged.is_some() && cx.random.chance(30) {
                self.phase += 1;
                self.acknowledged = None;
            }
            let acl = denial(self.phase.div_ceil(2));
            return (Request::Change, if self.is_denied() { acls::create_acls(acl) } else { acls::delete_acls(acl) });
        }
        let is_enforced = self.acknowledged.as_ref().is_some_and(|(at, brokers)| {
            brokers.contains(&broker) || cx.history.started_at.get(&broker).is_some_and(|started| started > at)
        });
        let partitions = cx.history.topics().find(|(rules, _)| rules.name == TOPIC).map_or(1, |(_, count)| count);
        if cx.random.chance(50) {
            return (Request::Probe { is_enforced, record: None }, fetch(partitions));
        }
        // Each record has its own sender, because requests to different brokers are not ordered.
        let record = cx.history.next_record();
        let partition = cx.random.below(partitions as usize) as i32;
        let call = Batch::new(cx, u32::MAX - record, 1, None).produce(&Arc::from(TOPIC), partition, false);
        (Request::Probe { is_enforced, record: Some(record) }, call)
    }

    fn handle_change(&mut self, now: Duration, broker: i32, response: Option<&Response>) -> Result<(), DecodeError> {
        let is_applied = match response {
            Some(response) if self.is_denied() => acls::decode_create_acls(response)?.is_ok(),
            Some(response) => acls::decode_delete_acls(response)?.is_ok(),
            None => false,
        };
        if is_applied {
            self.acknowledged.get_or_insert((now, BTreeSet::new())).1.insert(broker);
        }
        self.may_stay_denied |= !is_applied && self.is_denied();
        Ok(())
    }

    fn check(
        &self,
        cx: &mut WorkloadContext<'_>,
        broker: i32,
        is_enforced: bool,
        record: Option<u32>,
        response: &Response,
    ) -> Result<(), DecodeError> {
        let errors: Vec<ErrorCode> = match record {
            Some(_) => vec![parse_produce_response(response)?.0],
            None => {
                let topics = response.decode::<FetchResponse<'_>>()?.responses;
                topics.iter().flat_map(|topic| topic.partitions).map(|partition| partition.error_code).collect()
            }
        };
        for error in errors {
            let was_denied = error == ErrorCode::TOPIC_AUTHORIZATION_FAILED;
            if was_denied {
                cx.history.denied_records.extend(record);
            }
            if is_enforced && was_denied != self.is_denied() && (self.is_denied() || !self.may_stay_denied) {
                let api = if record.is_some() { "Produce" } else { "Fetch" };
                let state = if was_denied { "restored" } else { "revoked" };
                cx.history.fail(format!("broker {broker} responded to {api} with {error} after access was {state}"));
            }
        }
        Ok(())
    }
}

/// Returns the denial with this number. All have the same effect: the address only names the range.
fn denial(number: u32) -> Vec<AclBinding> {
    vec![AclBinding {
        resource_type: ResourceType::Topic,
        pattern_type: if number.is_multiple_of(2) { PatternType::Literal } else { PatternType::Prefixed },
        name: TOPIC.to_owned(),
        principal: format!("User:{PROBER}"),
        host: format!("10.0.{}.{}/8", number / 256, number % 256),
        operation: AclOperation::All,
        permission: Permission::Deny,
    }]
}

fn fetch(partitions: i32) -> Call {
    let mut call = Call::new(ApiKey::Fetch, move |header| {
        let partition = |partition| FetchPartition { partition, partition_max_bytes: 200, ..Default::default() };
        let partitions: Vec<_> = (0..partitions).map(partition).collect();
        let topics = [FetchTopic { topic: TOPIC, partitions: (&partitions).into(), ..Default::default() }];
        encode_request(header, &FetchRequest { topics: (&topics).into(), ..Default::default() })
    });
    call.version_max = BY_NAME_MAX;
    call
}
