//! The `remote` threads, which run the shards' requests to the object store. Each shard has its own.
//!
//! A shard bounds its requests in flight, so the queues here need no limit.

mod bucket;
mod check;

use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, mpsc};
use std::{io, thread};

pub use check::{BucketProblem, check};
use corelog_base::config::RemoteConfig;
use corelog_base::store::{StoreRequest, StoreRequestId, StoreResult};
use nix::sys::eventfd::{EfdFlags, EventFd};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

use self::bucket::Bucket;
use crate::runtime::limits::lower_thread_priority;

fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().thread_name("remote-io").enable_all().build()
}

fn environment() -> Vec<(String, String)> {
    std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())).collect()
}

/// One reactor's link to its `remote` thread. The thread ends when this is dropped.
pub(crate) struct StoreLink {
    requests: UnboundedSender<(StoreRequestId, StoreRequest)>,
    results: mpsc::Receiver<(StoreRequestId, StoreResult)>,
    wakeup: Arc<EventFd>,
}

impl StoreLink {
    /// Starts the thread, if a store is configured. It does not contact the store, which may be down.
    pub(crate) fn start(config: &RemoteConfig) -> io::Result<Option<Self>> {
        if !config.is_enabled {
            return Ok(None);
        }
        let Some(url) = &config.url else { return Ok(None) };

        let bucket = Arc::new(Bucket::new(url, environment()));
        let wakeup = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let (requests, mut queue) = unbounded_channel::<(StoreRequestId, StoreRequest)>();
        let (sender, results) = mpsc::channel();

        let runtime = runtime()?;
        let notifier = Arc::clone(&wakeup);
        let serve = async move {
            while let Some((id, request)) = queue.recv().await {
                let bucket = Arc::clone(&bucket);
                let sender = sender.clone();
                let notifier = Arc::clone(&notifier);
                tokio::spawn(async move {
                    // The reactor may have stopped.
                    let _ = sender.send((id, bucket.run(request).await));
                    let _ = notifier.write(1);
                });
            }
        };
        thread::Builder::new().name("remote".to_owned()).spawn(move || {
            // The runtime's threads for files inherit this.
            lower_thread_priority();
            runtime.block_on(serve);
        })?;
        Ok(Some(Self { requests, results, wakeup }))
    }

    /// Queues a request without blocking.
    pub(crate) fn submit(&self, id: StoreRequestId, request: StoreRequest) {
        self.requests.send((id, request)).expect("the thread outlives its link");
    }

    /// Returns the next result.
    pub(crate) fn poll(&self) -> Option<(StoreRequestId, StoreResult)> {
        self.results.try_recv().ok()
    }

    /// Returns the descriptor that signals results.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.wakeup.as_raw_fd()
    }
}

/// A blocking client of the object store, for tools.
pub struct StoreClient {
    runtime: Runtime,
    bucket: Arc<Bucket>,
}

impl StoreClient {
    /// Creates a client for `url`, as in `corelog.remote.storage.url`.
    ///
    /// # Errors
    /// The runtime cannot be created. A bad URL makes the requests fail.
    pub fn new(url: &str) -> io::Result<Self> {
        Self::with_variables(url, environment())
    }

    /// Like [`Self::new`], with these `AWS_` variables in place of the environment.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn with_variables(url: &str, variables: Vec<(String, String)>) -> io::Result<Self> {
        Ok(Self { runtime: runtime()?, bucket: Arc::new(Bucket::new(url, variables)) })
    }

    /// Runs one request.
    ///
    /// # Errors
    /// A description of the failure.
    pub fn run(&self, request: StoreRequest) -> StoreResult {
        self.runtime.block_on(self.bucket.run(request))
    }

    /// Runs `requests`, `parallelism` at a time, and passes each result to `visit` with the position of its request.
    pub fn run_all(&self, requests: Vec<StoreRequest>, parallelism: usize, mut visit: impl FnMut(usize, StoreResult)) {
        let mut requests = requests.into_iter().enumerate();
        self.runtime.block_on(async {
            let mut running = JoinSet::new();
            loop {
                for (position, request) in requests.by_ref().take(parallelism - running.len()) {
                    let bucket = Arc::clone(&self.bucket);
                    running.spawn(async move { (position, bucket.run(request).await) });
                }
                let Some(joined) = running.join_next().await else { return };
                let (position, result) = joined.expect("a request does not panic");
                visit(position, result);
            }
        });
    }
}
