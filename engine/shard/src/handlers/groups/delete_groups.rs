//! DeleteGroups handler: deletes empty groups and their offsets, and responds once the tombstones are durable.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_coordinator::runtime::Waiter;
use corelog_wire::api::delete_groups::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse};
use corelog_wire::error_code::ErrorCode;

use super::routing::authorize;
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, Gathered, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::ShardResults;
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse, deadline};
use crate::security::audit::Quoted;

/// A request whose tombstones are being written.
#[derive(Debug)]
pub(crate) struct DelayedDeleteGroups {
    to: ReplyTo,
    groups: ShardResults<(String, ErrorCode)>,
    /// Entries whose tombstones are not durable.
    unwritten: BTreeSet<usize>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: DeleteGroupsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.groups_names.len())?;

    let mut pending = DelayedDeleteGroups {
        to: request_cx.to,
        groups: ShardResults::new(request_cx.is_subrequest, request.groups_names.len()),
        unwritten: BTreeSet::new(),
    };
    for group in request.groups_names {
        let entry = pending.groups.len();
        let found =
            authorize(cx, request_cx, group).and_then(|()| coordinator.locate(&mut cx.for_coordinator(), group));
        let mut is_writing = false;
        pending.groups.push(found, |location| {
            let waiter = Waiter { request: request_cx.request.id, entry };
            let result =
                location.and_then(|index| coordinator.delete_group(&mut cx.for_coordinator(), index, group, waiter));
            is_writing = result.is_ok();
            (group.to_string(), result.err().unwrap_or(ErrorCode::NONE))
        });
        if is_writing {
            request_cx.audit_change(cx, format_args!("action=delete_group group={}", Quoted(group)));
            pending.unwritten.insert(entry);
        }
    }

    let shards = pending.groups.pending_shards().to_vec();
    if shards.is_empty() && pending.unwritten.is_empty() {
        return Ok(pending.on_complete(services, cx));
    }

    let wait = Wait::new(request_cx.body.remaining() * 2)
        .deadline(Some(deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms)))
        .shards(shards);
    Ok(wait.delay(pending))
}

impl DelayedDeleteGroups {
    fn is_complete(&self) -> bool {
        self.unwritten.is_empty() && self.groups.pending_shards().is_empty()
    }
}

impl DelayedOperation for DelayedDeleteGroups {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let groups = match self.groups.finish() {
            Ok(groups) => groups,
            Err(local) => return HandlerResult::SubResponse(SubResponse::DeleteGroups(local)),
        };

        let results: Vec<_> = groups
            .iter()
            .map(|(group_id, error_code)| DeletableGroupResult {
                group_id,
                error_code: *error_code,
                error_message: None,
            })
            .collect();
        self.to.respond(&DeleteGroupsResponse { results: (&results).into(), ..DeleteGroupsResponse::default() })
    }
}

impl TryComplete<GroupWritten> for DelayedDeleteGroups {
    fn try_complete(&mut self, _: &mut Env<'_>, GroupWritten(entry, result): GroupWritten) -> Status {
        self.unwritten.remove(&entry);
        if let Err(error) = result {
            self.groups.result_mut(entry).1 = error;
        }
        Status::complete_if(self.is_complete())
    }
}

impl TryComplete<Gathered<Self>> for DelayedDeleteGroups {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(from, groups): Gathered<Self>) -> Status {
        self.groups.merge(from, groups);
        Status::complete_if(self.is_complete())
    }
}

impl TryComplete<Expired> for DelayedDeleteGroups {
    /// Fails the pending groups, although their tombstones may still become durable.
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        for entry in core::mem::take(&mut self.unwritten) {
            self.groups.result_mut(entry).1 = ErrorCode::COORDINATOR_NOT_AVAILABLE;
        }
        Status::Complete
    }
}
