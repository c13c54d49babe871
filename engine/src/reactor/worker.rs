//! A shard's `worker` thread, which runs its [`Job`]s in order.
//!
//! The queue needs no limit of its own: the input of a job belongs to its handle, whose owner accounts for it.

use std::sync::Arc;
use std::sync::mpsc::{self, Sender};
use std::{io, thread};

use corelog_base::job::Job;

use crate::net::distributor::ReactorInbox;

/// The link to the thread, which ends when this is dropped.
pub(super) struct Worker(Sender<Job>);

impl Worker {
    /// Starts the thread, which wakes the reactor of `inbox` after each job. It inherits the caller's CPU affinity.
    pub(super) fn start(inbox: Arc<ReactorInbox>) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel::<Job>();
        thread::Builder::new().name("worker".to_owned()).spawn(move || {
            for job in queue {
                job.run();
                inbox.notifier().notify();
            }
        })?;
        Ok(Self(jobs))
    }

    pub(super) fn submit(&self, job: Job) {
        self.0.send(job).expect("the worker thread outlives its reactor");
    }
}
