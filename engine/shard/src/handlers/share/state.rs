//! Handlers of the share coordinator's APIs, from InitializeShareGroupState to ReadShareGroupStateSummary (KIP-932).
//!
//! Corelog's own brokers use [calls](corelog_partition::rpc) instead. These handlers translate each partition of a
//! request into such a call.

use alloc::vec::Vec;

use corelog_coordinator::share::sessions::TopicPartition;
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::rpc::{Call, CallOutput, CallOwner};
use corelog_partition::share_state::{ShareState, StateBatch, StateKey, StateOperation, UNSET};
use corelog_wire::acl::AclOperation;
use corelog_wire::api;
use corelog_wire::api::delete_share_group_state::{DeleteShareGroupStateResponse, DeleteStateResult};
use corelog_wire::api::initialize_share_group_state::{
    InitializeShareGroupStateResponse, InitializeStateResult, PartitionResult,
};
use corelog_wire::api::read_share_group_state::{ReadShareGroupStateResponse, ReadStateResult};
use corelog_wire::api::read_share_group_state_summary::{ReadShareGroupStateSummaryResponse, ReadStateSummaryResult};
use corelog_wire::api::write_share_group_state::{WriteShareGroupStateResponse, WriteStateResult};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::fetch::by_topic;
use crate::context::Context;
use crate::handlers::delayed::{CallReturned, DelayedOperation, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// A request waiting for the share coordinator.
#[derive(Debug)]
pub(crate) struct DelayedShareState {
    to: ReplyTo,
    partitions: Vec<TopicPartition>,
    /// Parallel to `partitions`.
    results: Vec<(ErrorCode, Option<ShareState>)>,
    outstanding: usize,
}

/// Defines a module with the handler of one API. The closure returns a partition's operation, or `None` if it is invalid.
macro_rules! state_handlers {
    ($($module:ident: $request:ty => |$partition:pat_param| $operation:expr;)*) => {$(
        pub(crate) mod $module {
            use super::*;

            pub(crate) fn handle(
                _: &mut Services,
                cx: &mut Context<'_>,
                request_cx: &RequestContext<'_>,
            ) -> Result<HandlerResult, RequestError> {
                let request: $request = request_cx.decode()?;
                let entries: usize = request.topics.iter().map(|topic| 1 + topic.partitions.len()).sum();
                request_cx.check_entries(entries * StateKey::weight(request.group_id))?;
                let operations = request.topics.iter().flat_map(|topic| {
                    topic.partitions.iter().map(move |it| ((topic.topic_id, it.partition), { let $partition = it; $operation }))
                });
                Ok(begin(cx, request_cx, request.group_id, operations.collect()))
            }
        }
    )*};
}

state_handlers! {
    initialize: api::initialize_share_group_state::InitializeShareGroupStateRequest<'_> => |it| {
        Some(StateOperation::Initialize { state_epoch: it.state_epoch.max(UNSET), start_offset: it.start_offset.max(-1) })
    };
    read: api::read_share_group_state::ReadShareGroupStateRequest<'_> => |it| {
        Some(StateOperation::Read { leader_epoch: it.leader_epoch.max(UNSET) })
    };
    write: api::write_share_group_state::WriteShareGroupStateRequest<'_> => |it| {
        let state_epoch = it.state_epoch;
        let leader_epoch = it.leader_epoch;
        let start_offset = it.start_offset;
        let batches = it.state_batches.iter().map(StateBatch::from_wire).collect::<Option<_>>();
        batches.map(|batches| StateOperation::Write(ShareState { state_epoch, leader_epoch, start_offset, batches }))
    };
    delete: api::delete_share_group_state::DeleteShareGroupStateRequest<'_> => |_| Some(StateOperation::Delete);
    summary: api::read_share_group_state_summary::ReadShareGroupStateSummaryRequest<'_> => |_| {
        Some(StateOperation::Read { leader_epoch: UNSET })
    };
}

/// Sends each valid operation to the share coordinator and waits for the results.
fn begin(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    group: &str,
    operations: Vec<(TopicPartition, Option<StateOperation>)>,
) -> HandlerResult {
    let access = request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster);
    let mut pending =
        DelayedShareState { to: request_cx.to, partitions: Vec::new(), results: Vec::new(), outstanding: 0 };

    // As in Kafka, a request without a group gets an empty response.
    if group.is_empty() {
        return pending.respond();
    }

    for (entry, ((topic_id, partition), operation)) in operations.into_iter().enumerate() {
        let sent = access.and_then(|()| {
            let operation = match operation {
                Some(operation) if partition >= 0 => operation,
                _ => return Err(ErrorCode::INVALID_REQUEST),
            };

            let key = StateKey::new(group, topic_id, partition);
            let image = cx.metadata.image();
            let (state_topic, index) = key.coordinator(image).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
            let leader = image.partition(state_topic, PartitionIndex(index)).and_then(|it| it.leader);
            if leader.is_none_or(|leader| leader.0 != cx.config.node_id) {
                return Err(ErrorCode::NOT_COORDINATOR);
            }

            if !matches!(operation, StateOperation::Read { .. }) {
                request_cx.audit_frequent_change(cx, "change_share_state", Resource::Group(group));
            }

            let owner = CallOwner::RequestOutput(request_cx.request.id, entry);
            Ok(cx.calls.send(owner, state_topic, index, Call::ShareState { key, operation }))
        });
        pending.outstanding += usize::from(sent.is_ok());
        pending.partitions.push((topic_id, partition));
        pending.results.push((sent.err().unwrap_or(ErrorCode::NONE), None));
    }

    match pending.outstanding {
        0 => pending.respond(),
        _ => Wait::new(request_cx.body.remaining() * 4).delay(pending),
    }
}

impl DelayedShareState {
    fn respond(&self) -> HandlerResult {
        let unset = ShareState { state_epoch: 0, leader_epoch: 0, start_offset: -1, batches: Vec::new() };
        let rows = self
            .partitions
            .iter()
            .zip(&self.results)
            .map(|((_, partition), (code, state))| (*partition, *code, state.as_ref().unwrap_or(&unset)));
        let ids = self.partitions.iter().map(|(id, _): &(TopicId, _)| *id);
        let error_message = None;
        let plain: Vec<_> = rows
            .clone()
            .map(|(partition, error_code, _)| PartitionResult { partition, error_code, error_message })
            .collect();
        macro_rules! respond {
            ($response:ident, $topic:ident, $partitions:expr) => {{
                let topics = by_topic(ids, $partitions, |topic_id, partitions| $topic { topic_id, partitions });
                self.to.respond(&$response { results: (&topics).into() })
            }};
        }
        match self.to.api {
            ApiKey::InitializeShareGroupState => {
                respond!(InitializeShareGroupStateResponse, InitializeStateResult, &plain)
            }
            ApiKey::WriteShareGroupState => respond!(WriteShareGroupStateResponse, WriteStateResult, &plain),
            ApiKey::DeleteShareGroupState => respond!(DeleteShareGroupStateResponse, DeleteStateResult, &plain),
            ApiKey::ReadShareGroupState => {
                let batches: Vec<Vec<_>> =
                    rows.clone().map(|row| row.2.batches.iter().map(|it| it.to_wire()).collect()).collect();
                let partitions: Vec<_> = rows
                    .zip(&batches)
                    .map(|((partition, error_code, state), batches)| api::read_share_group_state::PartitionResult {
                        partition,
                        error_code,
                        error_message,
                        state_epoch: state.state_epoch,
                        start_offset: state.start_offset,
                        state_batches: batches.into(),
                    })
                    .collect();
                respond!(ReadShareGroupStateResponse, ReadStateResult, &partitions)
            }
            _ => {
                let partitions: Vec<_> = rows
                    .map(|(partition, error_code, state)| api::read_share_group_state_summary::PartitionResult {
                        partition,
                        error_code,
                        error_message,
                        state_epoch: state.state_epoch,
                        leader_epoch: state.leader_epoch.max(0),
                        start_offset: state.start_offset,
                        delivery_complete_count: state.delivery_complete_count(),
                    })
                    .collect();
                respond!(ReadShareGroupStateSummaryResponse, ReadStateSummaryResult, &partitions)
            }
        }
    }
}

impl DelayedOperation for DelayedShareState {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        self.respond()
    }
}

impl TryComplete<CallReturned> for DelayedShareState {
    fn try_complete(&mut self, _: &mut Env<'_>, CallReturned(entry, code, output): CallReturned) -> Status {
        self.results[entry] = match (code, output) {
            (_, Some(CallOutput::ShareState(state))) => (code, Some(state)),
            (_, Some(CallOutput::KeyedState(keyed))) => (code, Some(keyed.without_keys())),
            // A summary of missing state has no start offset.
            (ErrorCode::INVALID_REQUEST, _) if self.to.api == ApiKey::ReadShareGroupStateSummary => {
                (ErrorCode::NONE, None)
            }
            (ErrorCode::NOT_LEADER_OR_FOLLOWER, _) => (ErrorCode::NOT_COORDINATOR, None),
            (ErrorCode::REQUEST_TIMED_OUT, _) => (ErrorCode::COORDINATOR_NOT_AVAILABLE, None),
            _ => (code, None),
        };

        self.outstanding -= 1;
        Status::complete_if(self.outstanding == 0)
    }
}
