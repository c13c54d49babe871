//! The completions of delayed requests, queued until the shard sends them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use corelog_base::types::RequestId;
use corelog_wire::error_code::ErrorCode;

use super::state::classic::{Effect, JoinResponse, SyncResponse};
use crate::context::Context;
use crate::runtime::Waiter;

/// Completion of a delayed request.
#[derive(Debug)]
pub enum Reply {
    /// The response to a JoinGroup request.
    Join(RequestId, JoinResponse),
    /// The response to a SyncGroup request.
    Sync(RequestId, SyncResponse),
    /// A write was committed or failed.
    Written(Waiter, Result<(), ErrorCode>),
}

impl Reply {
    /// Returns the request that this completes.
    pub fn request(&self) -> RequestId {
        match self {
            Self::Join(request, _) | Self::Sync(request, _) => *request,
            Self::Written(waiter, _) => waiter.request,
        }
    }
}

/// Replies in the order in which they became due.
#[derive(Debug, Default)]
pub(super) struct ReplyQueue(VecDeque<Reply>);

impl ReplyQueue {
    pub(super) fn push(&mut self, reply: Reply) {
        self.0.push_back(reply);
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<Reply> {
        self.0.pop_front()
    }

    /// Reports the result of a write to all of its waiters.
    pub(super) fn push_written(&mut self, waiters: &[Waiter], result: Result<(), ErrorCode>) {
        self.0.extend(waiters.iter().map(|waiter| Reply::Written(*waiter, result)));
    }

    /// Executes a response or log effect of a classic group.
    pub(super) fn emit(&mut self, cx: &mut Context<'_>, effect: Effect<RequestId>) {
        match effect {
            Effect::Join { waiter, response } => self.push(Reply::Join(waiter, response)),
            Effect::Sync { waiter, response } => self.push(Reply::Sync(waiter, response)),
            Effect::Log(level, message) => cx.log(level, message),
            // Only reached for groups that are shutting down.
            Effect::Persist { .. } => {}
        }
    }

    /// Executes the effects of groups that have been shut down.
    pub(super) fn emit_all(&mut self, cx: &mut Context<'_>, effects: Vec<Effect<RequestId>>) {
        for effect in effects {
            self.emit(cx, effect);
        }
    }
}
