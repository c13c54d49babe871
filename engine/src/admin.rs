//! Admin HTTP server: `/metrics`, the probes and the web console.
//!
//! Runs axum on a single-threaded Tokio runtime in a dedicated thread, outside the data path.

mod connections;
pub(crate) mod console;
mod probes;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use corelog_console::Console;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::AbortHandle;

use crate::metrics::{MetricsCollector, Scraper};
use crate::net::listener::{ListenError, Listener};
use crate::tls::TlsListener;

/// Default listen address.
pub const METRICS_ADDRESS: &str = "127.0.0.1:9644";

const INDEX: &str = "Corelog: /metrics, /healthz, /readyz, /in-sync, /safe-to-stop\n";

/// An error from [`AdminServer::start`].
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The address cannot be bound.
    #[error("cannot serve /metrics: {0}; choose another address with --metrics HOST:PORT, or --metrics off")]
    Listen(#[from] ListenError),
    /// A thread or file descriptor cannot be created.
    #[error("cannot serve /metrics: {0}")]
    System(#[from] io::Error),
}

/// Handle to the running server. Dropping it closes all sockets and joins the thread.
#[derive(Debug)]
pub struct AdminServer {
    address: SocketAddr,
    accept_task: AbortHandle,
    thread: Option<JoinHandle<()>>,
}

impl AdminServer {
    /// Binds `address` and starts serving, over HTTPS if `tls` is given. Port 0 selects a free port. Without a
    /// `console`, the start page lists the other paths.
    ///
    /// # Errors
    /// Fails if the address is unavailable or the process is out of threads or file descriptors.
    pub fn start(
        address: SocketAddr,
        collector: MetricsCollector,
        tls: Option<TlsListener>,
        console: Option<Console>,
    ) -> Result<Self, AdminError> {
        Self::serve(Listener::bind(address)?, collector, tls, console)
    }

    /// Like [`Self::start`], on a socket that is already listening.
    pub(crate) fn serve(
        listener: Listener,
        collector: MetricsCollector,
        tls: Option<TlsListener>,
        console: Option<Console>,
    ) -> Result<Self, AdminError> {
        let address = listener.address();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("console")
            .max_blocking_threads(console::THREADS_MAX)
            .build()?;
        let task = {
            let _context = runtime.enter();
            let listener = tokio::net::TcpListener::from_std(listener.into_nonblocking()?)?;
            runtime.spawn(connections::accept_loop(listener, router(collector, console)?, tls))
        };
        let accept_task = task.abort_handle();
        let thread = thread::Builder::new().name("admin".to_owned()).spawn(move || {
            drop(runtime.block_on(task));
            // A console page may be waiting for the stopped broker.
            runtime.shutdown_background();
        })?;
        Ok(Self { address, accept_task, thread: Some(thread) })
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for AdminServer {
    fn drop(&mut self) {
        self.accept_task.abort();
        // The panic hook has already reported any panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn router(collector: MetricsCollector, console: Option<Console>) -> io::Result<Router> {
    let scraper = Arc::new(Mutex::new(Scraper::new(collector.clone())?));
    let pages = match console {
        Some(console) => console::start(console, collector, Arc::clone(&scraper)),
        None => Router::new().route("/", get(INDEX)),
    };
    Ok(Router::new()
        .route("/healthz", get("ok\n"))
        .merge(probes::router())
        .route("/metrics", get(metrics))
        .fallback((StatusCode::NOT_FOUND, INDEX))
        .with_state(scraper)
        .merge(pages))
}

async fn scrape(scraper: &Mutex<Scraper>) -> MutexGuard<'_, Scraper> {
    let requested_at = Instant::now();
    let mut scraper = scraper.lock().await;
    scraper.refresh(requested_at).await;
    scraper
}

async fn metrics(State(scraper): State<Arc<Mutex<Scraper>>>, headers: HeaderMap) -> impl IntoResponse {
    let is_open_metrics = |accept: &str| accept.to_ascii_lowercase().contains("application/openmetrics-text");
    let content_type =
        match headers.get_all(header::ACCEPT).iter().any(|value| value.to_str().is_ok_and(is_open_metrics)) {
            true => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            false => "text/plain; version=0.0.4; charset=utf-8",
        };
    ([(header::CONTENT_TYPE, content_type)], scrape(&scraper).await.encode())
}
