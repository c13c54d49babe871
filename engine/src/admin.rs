//! Admin HTTP server: `/metrics`, the probes and the web console.
//!
//! Runs axum on a single-threaded Tokio runtime in a dedicated thread, outside the data path. The servers of the
//! REST services use the same accept loop, on threads of their own.

pub(crate) mod access;
mod bodies;
mod connections;
mod console;
mod load;
mod logins;
mod probes;
pub(crate) mod service;
mod thread;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use corelog_base::metrics::LoadSource;
use corelog_http::WebConsole;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio::sync::{Mutex, MutexGuard};

use self::connections::{Handler, Limits};
use self::load::LoadHistory;
use self::thread::{STACK_BYTES, ServerThread};
use crate::metrics::{MetricsCollector, Scope, Scraper};
use crate::net::listener::{ListenError, Listener};
use crate::runtime::limits::lower_thread_priority;
use crate::tls::TlsListener;

/// Default listen address.
pub const METRICS_ADDRESS: &str = "127.0.0.1:9644";

const LIMITS: Limits = Limits {
    connections_max: 32,
    header_bytes_max: 8 << 10,
    header_timeout: Duration::from_secs(5),
    exchange_timeout: Duration::from_secs(15),
    reading_grace: Duration::ZERO,
    keep_alive_max: 0,
};

const TEXT_FORMAT: &str = "text/plain; version=0.0.4; charset=utf-8";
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
    load: Arc<LoadHistory>,
    _thread: ServerThread,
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
        console: Option<Arc<dyn WebConsole>>,
    ) -> Result<Self, AdminError> {
        Self::serve(Listener::bind(address)?, collector, tls, console)
    }

    /// Like [`Self::start`], on a socket that is already listening.
    pub(crate) fn serve(
        listener: Listener,
        collector: MetricsCollector,
        tls: Option<TlsListener>,
        console: Option<Arc<dyn WebConsole>>,
    ) -> Result<Self, AdminError> {
        let address = listener.address();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("console")
            .thread_stack_size(STACK_BYTES)
            .on_thread_start(lower_thread_priority)
            .max_blocking_threads(console::THREADS_MAX)
            .build()?;
        let load = Arc::new(LoadHistory::default());
        let history = Arc::clone(&load);
        let thread = ServerThread::spawn("admin", runtime, listener, |listener| {
            let handler = handler(router(collector, console, history)?);
            Ok(connections::accept_loop(listener, LIMITS, tls, handler, connections::OpenConnections::default()))
        })?;
        Ok(Self { address, load, _thread: thread })
    }

    /// Serves only `/healthz` and `/metrics`, for a process without a broker. `encode` returns the metrics as text.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_for_tool(
        address: SocketAddr,
        encode: Arc<dyn Fn() -> String + Send + Sync>,
    ) -> Result<Self, AdminError> {
        let listener = Listener::bind(address)?;
        let address = listener.address();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let metrics = move || std::future::ready(([(header::CONTENT_TYPE, TEXT_FORMAT)], encode()));
        let handler = handler(Router::new().route("/healthz", get("ok\n")).route("/metrics", get(metrics)));
        let thread = ServerThread::spawn("admin", runtime, listener, |listener| {
            Ok(connections::accept_loop(listener, LIMITS, None, handler, connections::OpenConnections::default()))
        })?;
        Ok(Self { address, load: Arc::default(), _thread: thread })
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the samples of the node's load. Without a console, there are none.
    pub(crate) fn load(&self) -> Arc<dyn LoadSource> {
        self.load.clone()
    }
}

fn handler(router: Router) -> Handler {
    let router = TowerToHyperService::new(router);
    Arc::new(move |request| {
        let response = router.call(request);
        Box::pin(async move {
            let Ok(response) = response.await;
            response
        })
    })
}

fn router(
    collector: MetricsCollector,
    console: Option<Arc<dyn WebConsole>>,
    load: Arc<LoadHistory>,
) -> io::Result<Router> {
    let scraper = Arc::new(Mutex::new(Scraper::new(collector.clone())?));
    let pages = match console {
        Some(console) => {
            tokio::spawn(load::sample_loop(load, Arc::clone(&scraper)));
            console::router(console, collector)
        }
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

async fn scrape(scraper: &Mutex<Scraper>, scope: Scope) -> MutexGuard<'_, Scraper> {
    let requested_at = Instant::now();
    let mut scraper = scraper.lock().await;
    scraper.refresh(requested_at, scope).await;
    scraper
}

async fn metrics(State(scraper): State<Arc<Mutex<Scraper>>>, headers: HeaderMap) -> impl IntoResponse {
    let is_open_metrics = |accept: &str| accept.to_ascii_lowercase().contains("application/openmetrics-text");
    let content_type =
        match headers.get_all(header::ACCEPT).iter().any(|value| value.to_str().is_ok_and(is_open_metrics)) {
            true => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            false => TEXT_FORMAT,
        };
    ([(header::CONTENT_TYPE, content_type)], scrape(&scraper, Scope::WithLag).await.encode())
}
