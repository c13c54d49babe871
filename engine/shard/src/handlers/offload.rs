//! The delayed operation of requests that continue on the worker thread.

use alloc::boxed::Box;

use corelog_base::io::Action;
use corelog_base::job::{Job, JobHandle, POLL_INTERVAL};

use super::delayed::{DelayedOperation, Expired, Status, TryComplete, Wait};
use super::{Env, HandlerResult, Services};
use crate::context::Context;

/// A request whose result a job computes.
#[derive(Debug)]
pub(crate) struct Offloaded {
    /// Sent at the first deadline, which is immediate.
    unsent: Option<Job>,
    handle: JobHandle<Box<HandlerResult>>,
}

/// Delays a request until `work` has returned its result. `weight` is about the number of bytes that `work` holds.
pub(super) fn offload(
    cx: &Context<'_>,
    weight: usize,
    work: impl FnOnce() -> HandlerResult + Send + 'static,
) -> HandlerResult {
    let (handle, job) = JobHandle::new(|| Box::new(work()));
    Wait::new(weight).deadline(Some(cx.now.monotonic)).delay(Offloaded { unsent: Some(job), handle })
}

impl DelayedOperation for Offloaded {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        *self.handle.into_result()
    }
}

impl TryComplete<Expired> for Offloaded {
    fn try_complete(&mut self, env: &mut Env<'_>, _: Expired) -> Status {
        env.cx.actions.extend(self.unsent.take().map(Action::Run));
        if self.handle.poll() { Status::Complete } else { Status::Poll(Some(env.cx.now.monotonic + POLL_INTERVAL)) }
    }
}
