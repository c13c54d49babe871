//! Computations that are too slow for a shard's event loop.
//!
//! A job is a pure function of the values that it owns, so a simulator may run it at any time. The shard emits it as an
//! action, and keeps a [`JobHandle`] for the result. Dropping the handle cancels a job that has not begun, and frees its
//! input.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;

use spin::mutex::SpinMutex;

use crate::types::Micros;

/// The interval at which a component that runs only on timers checks its job.
pub const POLL_INTERVAL: Micros = Micros::from_millis(1);

/// The worker's side of a computation.
pub struct Job(Box<dyn FnOnce() + Send + Sync>);

impl Job {
    /// Computes the result and passes it to the handle, unless that was dropped.
    pub fn run(self) {
        self.0();
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

struct Slot<T> {
    work: Option<Box<dyn FnOnce() -> T + Send>>,
    result: Option<T>,
}

/// The shard's side of a computation.
pub struct JobHandle<T> {
    slot: Arc<SpinMutex<Slot<T>>>,
    result: Option<T>,
}

impl<T: Send + 'static> JobHandle<T> {
    /// Returns both sides of a computation.
    pub fn new(work: impl FnOnce() -> T + Send + 'static) -> (Self, Job) {
        let slot = Arc::new(SpinMutex::new(Slot { work: Some(Box::new(work)), result: None }));
        let weak = Arc::downgrade(&slot);
        let job = Job(Box::new(move || {
            let Some(slot) = weak.upgrade() else { return };
            let work = slot.lock().work.take().expect("a job runs once");
            let result = work();
            slot.lock().result = Some(result);
        }));
        (Self { slot, result: None }, job)
    }

    /// Receives the result if the worker has it. Returns [`Self::is_finished`]. Never waits.
    pub fn poll(&mut self) -> bool {
        if self.result.is_none()
            && let Some(mut slot) = self.slot.try_lock()
        {
            self.result = slot.result.take();
        }
        self.is_finished()
    }

    /// Returns whether [`Self::poll`] has received the result.
    pub fn is_finished(&self) -> bool {
        self.result.is_some()
    }

    /// Returns the result.
    ///
    /// # Panics
    /// Unless [`Self::is_finished`].
    pub fn into_result(self) -> T {
        self.result.expect("the job is finished")
    }
}

impl<T> fmt::Debug for JobHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobHandle").field("is_finished", &self.result.is_some()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_arrives_with_a_poll_after_the_run() {
        let (mut handle, job) = JobHandle::new(|| 7);
        assert!(!handle.poll());
        job.run();
        assert!(!handle.is_finished());
        assert!(handle.poll() && handle.poll());
        assert_eq!(handle.into_result(), 7);
    }

    #[test]
    fn dropping_the_handle_cancels_the_job_and_frees_its_input() {
        let input = Arc::new(1);
        let owned = Arc::clone(&input);
        let (handle, job) = JobHandle::<()>::new(move || panic!("ran with {owned}"));
        drop(handle);
        assert_eq!(Arc::strong_count(&input), 1);
        job.run();
    }
}
