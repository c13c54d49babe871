//! ConsumerGroupHeartbeat (KIP-848) and ShareGroupHeartbeat (KIP-932) handlers: respond once the group's changes are
//! committed.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::config::ConsumerAssignor;
use corelog_base::pattern::Pattern;
use corelog_base::types::ShardId;
use corelog_coordinator::group::GroupCoordinator;
use corelog_coordinator::group::membership::{Convert, HeartbeatSize, UPGRADE};
use corelog_coordinator::group::requests::WriteStatus;
use corelog_coordinator::group::state::GroupType;
use corelog_coordinator::group::state::consumer::{Consumer, ConsumerHeartbeat};
use corelog_coordinator::group::state::heartbeat_protocol::partitions::{self, ByTopic, TopicPartition, sorted};
use corelog_coordinator::group::state::heartbeat_protocol::subscriptions::Subscription;
use corelog_coordinator::group::state::heartbeat_protocol::{
    GroupContext, Heartbeat, HeartbeatGroup, HeartbeatResult, Rejection,
};
use corelog_coordinator::group::state::share::Share;
use corelog_coordinator::runtime::Waiter;
use corelog_coordinator::runtime::routing::LocateError;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, JOIN_EPOCH,
};
use corelog_wire::api::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;

use super::routing::{authorize, locate};
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::offload::offload;
use crate::handlers::share::fetch::MEMBER_ID_BYTES_MAX;
use crate::handlers::{Attempt, Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, deadline};
use crate::security::Resource;

/// The first ConsumerGroupHeartbeat version in which the client generates its member id (KIP-1082).
const FIRST_WITH_CLIENT_MEMBER_ID: i16 = 1;
/// Estimated size of a member's record without its subscription.
const MEMBER_RECORD_BYTES: usize = 256;

type HeartbeatOutcome = Result<HeartbeatResult<TopicPartition>, Rejection>;

/// A heartbeat whose group is being written.
#[derive(Debug)]
pub(crate) struct DelayedGroupHeartbeat {
    to: ReplyTo,
    outcome: HeartbeatOutcome,
}

pub(crate) mod consumer {
    use super::*;

    pub(crate) fn handle(
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request: ConsumerGroupHeartbeatRequest<'_> = request_cx.decode()?;
        if !cx.config.groups.is_consumer_protocol_enabled {
            return Ok(respond(request_cx.to, &Err(ErrorCode::UNSUPPORTED_VERSION.into())));
        }

        // The number of partitions is bounded by the frame, and they need five times its size.
        let owned = request.topic_partitions.unwrap_or_default();
        request_cx.check_entries(owned.len() + owned.iter().map(|it| it.partitions.len()).sum::<usize>() / 2)?;

        let topics = subscribed_topics(request_cx, request.subscribed_topic_names)?;
        let regex = request.subscribed_topic_regex;
        if let Some(regex) = regex
            && !request_cx.attempt.has_waited
            && !Pattern::is_light(regex)
        {
            let group = request.group_id;
            return Ok(
                match authorize(cx, request_cx, group)
                    .and_then(|()| locate(&mut services.coordinator, cx, request_cx, group))
                {
                    Ok(_) => check_on_worker(cx, request_cx, regex.into()),
                    Err(LocateError::OtherShard(shard)) => HandlerResult::Forward(shard),
                    Err(LocateError::Rejected(error)) => respond(request_cx.to, &Err(error.into())),
                },
            );
        }

        let needs_id = request_cx.to.version < FIRST_WITH_CLIENT_MEMBER_ID
            && request.member_epoch == JOIN_EPOCH
            && request.member_id.is_empty();
        let generated = if needs_id { Some(services.coordinator.generate_member_id().to_string()) } else { None };

        let client_host = client_host(request_cx);
        let rebalance_timeout_ms = Some(request.rebalance_timeout_ms).filter(|it| *it != -1);
        let heartbeat = Heartbeat {
            member_id: generated.as_deref().unwrap_or(request.member_id),
            epoch: request.member_epoch,
            instance_id: request.instance_id,
            rack_id: request.rack_id,
            rebalance_timeout_ms,
            client_id: request_cx.client_id.unwrap_or_default(),
            client_host: &client_host,
            owned: request.topic_partitions.map(partitions::from_wire),
            is_full: rebalance_timeout_ms.is_some()
                && (topics.is_some() || regex.is_some())
                && request.topic_partitions.is_some(),
        };

        let assignor = request.server_assignor.and_then(ConsumerAssignor::parse);
        let fields = ConsumerHeartbeat { topics: topics.as_deref(), regex, assignor, session: request_cx.session() };
        let call = HeartbeatCall {
            request_cx,
            group: request.group_id,
            heartbeat: &heartbeat,
            topics: fields.topics,
            create: UPGRADE,
        };
        let apply = |group: &mut HeartbeatGroup<Consumer>, gx: &mut GroupContext<'_>| {
            group.consumer_heartbeat(gx, &heartbeat, fields)
        };
        Ok(call.run(&mut services.coordinator, cx, |cx| validate(cx, &request), apply))
    }

    fn validate(cx: &Context<'_>, request: &ConsumerGroupHeartbeatRequest<'_>) -> Result<(), Rejection> {
        let groups = &cx.config.groups;
        if request.member_epoch == JOIN_EPOCH {
            require(request.rebalance_timeout_ms != -1, "RebalanceTimeoutMs must be provided in first request.")?;
            require(
                request.topic_partitions.is_some_and(|it| it.is_empty()),
                "TopicPartitions must be empty when (re-)joining.",
            )?;
            let has_subscription = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
            require(has_subscription, "SubscribedTopicNames or SubscribedTopicRegex must be set when (re-)joining.")?;
        }

        let assignors = groups.consumer_assignors.iter().map(|it| it.name());
        if let Some(name) = request.server_assignor.filter(|name| assignors.clone().all(|it| it != *name)) {
            let supported = assignors.collect::<Vec<_>>().join(", ");
            let message = format!("ServerAssignor {name:.100} is not supported. Supported assignors: {supported}.");
            return Err(Rejection::new(ErrorCode::UNSUPPORTED_ASSIGNOR, message));
        }

        // The worker thread has checked any other expression.
        request
            .subscribed_topic_regex
            .filter(|regex| !regex.is_empty() && Pattern::is_light(regex))
            .map_or(Ok(()), check_regex)
    }

    /// Has the handler invoked again if `regex` is valid.
    fn check_on_worker(cx: &Context<'_>, request_cx: &RequestContext<'_>, regex: String) -> HandlerResult {
        let to = request_cx.to;
        let request = request_cx.request.clone();
        let attempt = Attempt { has_waited: true, ..request_cx.attempt.clone() };
        offload(cx, request.frame.len() + regex.len(), move || match check_regex(&regex) {
            Ok(()) => HandlerResult::Retry(request, attempt),
            Err(rejection) => respond(to, &Err(rejection)),
        })
    }

    fn check_regex(regex: &str) -> Result<(), Rejection> {
        Pattern::for_topics(regex).map(drop).map_err(|error| {
            let message = format!("SubscribedTopicRegex `{regex:.100}` is not a valid regular expression: {error}.");
            Rejection::new(ErrorCode::INVALID_REGULAR_EXPRESSION, message)
        })
    }
}

pub(crate) mod share {
    use super::*;

    pub(crate) fn handle(
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request: ShareGroupHeartbeatRequest<'_> = request_cx.decode()?;
        let topics = subscribed_topics(request_cx, request.subscribed_topic_names)?;
        let client_host = client_host(request_cx);
        let topics = topics.as_deref();
        let heartbeat = Heartbeat {
            member_id: request.member_id,
            epoch: request.member_epoch,
            instance_id: None,
            rack_id: request.rack_id,
            rebalance_timeout_ms: None,
            client_id: request_cx.client_id.unwrap_or_default(),
            client_host: &client_host,
            owned: None,
            is_full: topics.is_some(),
        };
        let is_valid = request.member_epoch != JOIN_EPOCH || topics.is_some_and(|topics| !topics.is_empty());
        let validate = |_: &Context<'_>| {
            require(request.member_id.len() <= MEMBER_ID_BYTES_MAX, "MemberId is too long.")
                .and_then(|()| require(is_valid, "SubscribedTopicNames must be set in first request."))
        };
        let call = HeartbeatCall {
            request_cx,
            group: request.group_id,
            heartbeat: &heartbeat,
            topics,
            create: |_, _, _| None,
        };
        Ok(call.run(&mut services.coordinator, cx, validate, |group: &mut HeartbeatGroup<Share>, gx| {
            group.heartbeat(gx, &heartbeat, |subscription| Subscription::update(subscription, topics, None))
        }))
    }
}

pub(super) fn require(condition: bool, message: &str) -> Result<(), Rejection> {
    if condition { Ok(()) } else { Err(Rejection::new(ErrorCode::INVALID_REQUEST, message)) }
}

pub(super) fn client_host(request_cx: &RequestContext<'_>) -> String {
    format!("/{}", request_cx.session().address.ip())
}

/// Returns the distinct names, sorted.
fn subscribed_topics<'a>(
    request_cx: &RequestContext<'_>,
    names: Option<Array<'a, &'a str>>,
) -> Result<Option<Vec<&'a str>>, RequestError> {
    request_cx.check_entries(names.map_or(0, |names| names.len()))?;
    Ok(names.map(sorted))
}

/// A decoded heartbeat of the protocol `P`, with the steps that all such protocols share.
pub(super) struct HeartbeatCall<'a, P: GroupType> {
    pub(super) request_cx: &'a RequestContext<'a>,
    pub(super) group: &'a str,
    pub(super) heartbeat: &'a Heartbeat<'a, P::Unit>,
    /// The topics that the client must be allowed to describe. `None` if the request adds nothing to the member.
    pub(super) topics: Option<&'a [&'a str]>,
    pub(super) create: Convert<P>,
}

impl<P: GroupType> HeartbeatCall<'_, P> {
    /// Authorizes, routes, validates and applies the heartbeat. Fails with the shard to forward it to.
    pub(super) fn execute<R>(
        &self,
        coordinator: &mut GroupCoordinator,
        cx: &mut Context<'_>,
        validate: impl FnOnce(&Context<'_>) -> Result<(), Rejection>,
        apply: impl FnOnce(&mut HeartbeatGroup<P>, &mut GroupContext<'_>) -> Result<R, Rejection>,
    ) -> Result<(Result<R, Rejection>, WriteStatus), ShardId> {
        let Self { request_cx, group, heartbeat, .. } = *self;
        let topics = self.topics.unwrap_or_default();
        let index = match authorize(cx, request_cx, group).and_then(|()| locate(coordinator, cx, request_cx, group)) {
            Ok(index) => index,
            Err(LocateError::OtherShard(shard)) => return Err(shard),
            Err(LocateError::Rejected(error)) => return Ok((Err(error.into()), WriteStatus::NotNeeded)),
        };

        let authorized =
            topics.iter().try_for_each(|it| request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(it)));

        // Estimate the record that the heartbeat adds. Owned partitions are in the frame, but not in the record.
        let bytes = if heartbeat.epoch == JOIN_EPOCH || self.topics.is_some() {
            MEMBER_RECORD_BYTES + request_cx.request.frame.len() - 4 * heartbeat.owned.as_ref().map_or(0, Vec::len)
        } else {
            0
        };

        let size = HeartbeatSize { bytes, topics: topics.len() };
        let sender = &request_cx.session().principal;

        // Only a joining member may create the group.
        let create = if heartbeat.epoch == JOIN_EPOCH { Some((self.create, sender)) } else { None };
        let outcome = authorized
            .map_err(Rejection::from)
            .and_then(|()| heartbeat.validate(group))
            .and_then(|()| validate(cx))
            .and_then(|()| {
                coordinator.check_heartbeat::<P>(&mut cx.for_coordinator(), index, group, heartbeat, sender, size)
            })
            .and_then(|()| coordinator.update_group(&mut cx.for_coordinator(), index, group, create, apply));
        let waiter = Waiter { request: request_cx.request.id, entry: 0 };
        let status = if outcome.is_ok() {
            coordinator.wait_for_group(&mut cx.for_coordinator(), index, group, waiter)
        } else {
            WriteStatus::NotNeeded
        };
        Ok((outcome, status))
    }
}

impl<P: GroupType<Unit = TopicPartition>> HeartbeatCall<'_, P> {
    /// Calls [`Self::execute`] and responds.
    fn run(
        &self,
        coordinator: &mut GroupCoordinator,
        cx: &mut Context<'_>,
        validate: impl FnOnce(&Context<'_>) -> Result<(), Rejection>,
        apply: impl FnOnce(&mut HeartbeatGroup<P>, &mut GroupContext<'_>) -> HeartbeatOutcome,
    ) -> HandlerResult {
        let to = self.request_cx.to;
        let outcome = match self.execute(coordinator, cx, validate, apply) {
            Ok((outcome, WriteStatus::Pending)) => outcome,
            Ok((outcome, WriteStatus::NotNeeded)) => return respond(to, &outcome),
            Err(shard) => return HandlerResult::Forward(shard),
        };

        let units = outcome.as_ref().ok().and_then(|it| it.assignment.as_ref()).map_or(0, Vec::len);
        let wait = Wait::new(units * size_of::<TopicPartition>());
        let wait = wait.deadline(Some(deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms)));
        wait.delay(DelayedGroupHeartbeat { to, outcome })
    }
}

fn respond(to: ReplyTo, outcome: &HeartbeatOutcome) -> HandlerResult {
    let result = outcome.as_ref().ok();
    let rejection = outcome.as_ref().err();
    let by_topic = result.and_then(|it| it.assignment.as_ref()).map(ByTopic::new);
    let topics = by_topic.as_ref().map(ByTopic::to_wire);
    macro_rules! response {
        ($name:ident) => {
            to.respond(&$name {
                throttle_time_ms: 0,
                error_code: rejection.map_or(ErrorCode::NONE, |it| it.code),
                error_message: rejection.and_then(|it| it.message.as_deref()),
                member_id: result.map(|it| &*it.member_id),
                member_epoch: result.map_or(0, |it| it.epoch),
                heartbeat_interval_ms: result.map_or(0, |it| it.heartbeat_interval_ms),
                assignment: topics.as_ref().map(|topics| Assignment { topic_partitions: topics.into() }),
            })
        };
    }
    match to.api {
        ApiKey::ShareGroupHeartbeat => response!(ShareGroupHeartbeatResponse),
        _ => response!(ConsumerGroupHeartbeatResponse),
    }
}

impl DelayedOperation for DelayedGroupHeartbeat {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        respond(self.to, &self.outcome)
    }
}

impl TryComplete<GroupWritten> for DelayedGroupHeartbeat {
    fn try_complete(&mut self, _: &mut Env<'_>, GroupWritten(_, result): GroupWritten) -> Status {
        if let Err(error) = result {
            self.outcome = Err(error.into());
        }
        Status::Complete
    }
}

impl TryComplete<Expired> for DelayedGroupHeartbeat {
    fn try_complete(&mut self, env: &mut Env<'_>, _: Expired) -> Status {
        self.try_complete(env, GroupWritten(0, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)))
    }
}
