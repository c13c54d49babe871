//! The thread of an HTTP server.

use std::io;
use std::thread::{self, JoinHandle};

use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::task::AbortHandle;

use crate::net::listener::Listener;

/// The stack of each thread. It has room for the recursion of the schema parsers, whose depth is bounded.
pub(super) const STACK_BYTES: usize = 8 << 20;

/// A thread that runs an accept loop. Dropping it closes all sockets and joins the thread.
#[derive(Debug)]
pub(super) struct ServerThread {
    accept_task: AbortHandle,
    thread: Option<JoinHandle<()>>,
}

impl ServerThread {
    /// Runs the future that `accept_loop` creates within `runtime`, which must be single-threaded.
    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(
        name: &str,
        runtime: Runtime,
        listener: Listener,
        accept_loop: impl FnOnce(TcpListener) -> io::Result<F>,
    ) -> io::Result<Self> {
        let task = {
            let _context = runtime.enter();
            runtime.spawn(accept_loop(TcpListener::from_std(listener.into_nonblocking()?)?)?)
        };
        let accept_task = task.abort_handle();
        let thread = thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES).spawn(move || {
            drop(runtime.block_on(task));
            // A request may be waiting for the stopped broker.
            runtime.shutdown_background();
        })?;
        Ok(Self { accept_task, thread: Some(thread) })
    }
}

impl Drop for ServerThread {
    fn drop(&mut self) {
        self.accept_task.abort();
        // The panic hook has already reported any panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
