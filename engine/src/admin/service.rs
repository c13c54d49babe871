//! The HTTP server of a REST service, such as the schema registry or the HTTP gateway.
//!
//! One thread serves the connections, and a bounded number of others run the service. All have a lower priority than the
//! shards. Request and response bodies share one memory limit.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{Method, Request, Response, StatusCode, header};
use bytes::Bytes;
use corelog_http::{Access, Dispatcher, REQUEST_TIMEOUT, REQUESTS_MAX, Service};
use hyper::body::{Body as _, Incoming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::connections::{self, Client, Handler, Limits, OpenConnections};
use super::thread::{STACK_BYTES, ServerThread};
use crate::net::listener::Listener;
use crate::runtime::limits::lower_thread_priority;
use crate::stats::{HttpRequestStats, ServiceStats};
use crate::tls::TlsListener;

const LIMITS: Limits = Limits {
    connections_max: 512,
    // Bearer tokens can be long.
    header_bytes_max: 64 << 10,
    header_timeout: Duration::from_secs(60),
    exchange_timeout: Duration::from_secs(60),
    // Thousands of applications may connect at once, and take a moment to send their requests.
    reading_grace: Duration::from_secs(2),
    keep_alive_max: 384,
};
/// Limit on the bodies that are being received, handled or sent.
const BODY_MEMORY_BYTES: usize = 64 << 20;
/// A response up to this size is not counted, so that errors can be sent at any time.
const SMALL_RESPONSE_BYTES: usize = 16 << 10;
/// Limit on the threads for methods other than GET, so that a queue of slow writes does not hold up look-ups.
const WRITERS_MAX: usize = REQUESTS_MAX * 3 / 4;
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Limit on the delay of a shutdown by writes in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(1);
const BUSY: &str = "The server is busy. Try again shortly.";

/// Handle to the running server. Dropping it closes all sockets.
#[derive(Debug)]
pub(crate) struct ServiceServer {
    pub(crate) name: &'static str,
    pub(crate) url: String,
    responder: Arc<Responder>,
    _thread: ServerThread,
}

impl ServiceServer {
    /// Starts serving, over HTTPS if `tls` is given.
    pub(crate) fn start(
        listener: Listener,
        service: Arc<dyn Service>,
        access: Access,
        tls: Option<TlsListener>,
        allowed_origins: Vec<String>,
    ) -> io::Result<Self> {
        let info = service.info();
        let address = listener.address();
        let url = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let is_public = !address.ip().to_canonical().is_loopback();
        if is_public {
            warn_about_exposure(info.name, address, &access, tls.is_some());
        }

        let name = info.client_id.trim_start_matches("corelog-");
        let open = OpenConnections::default();
        let responder = Arc::new(Responder {
            label: name,
            dispatcher: Dispatcher::new(service, access, is_public, allowed_origins),
            open: open.clone(),
            requests: Mutex::default(),
            memory: Arc::new(Semaphore::new(BODY_MEMORY_BYTES)),
            workers: Arc::new(Semaphore::new(REQUESTS_MAX)),
            writers: Arc::new(Semaphore::new(WRITERS_MAX)),
        });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name(name)
            .thread_stack_size(STACK_BYTES)
            .max_blocking_threads(REQUESTS_MAX)
            .build()?;
        runtime.spawn(close_idle_sessions(Arc::clone(&responder)));
        // This runs on the server's thread, whose priority the workers inherit.
        runtime.spawn(async { lower_thread_priority() });

        let shared = Arc::clone(&responder);
        let handler: Handler = Arc::new(move |request| Box::pin(Arc::clone(&shared).handle(request)));
        let thread = ServerThread::spawn(name, runtime, listener, |listener| {
            Ok(connections::accept_loop(listener, LIMITS, tls, handler, open))
        })?;
        Ok(Self { name: info.name, url, responder, _thread: thread })
    }

    /// Lets health checks succeed.
    pub(crate) fn begin_serving(&self) {
        self.responder.dispatcher.begin_serving();
    }

    /// Returns a function that takes a snapshot of the metrics.
    pub(crate) fn stats_source(&self) -> impl Fn() -> ServiceStats + Send + Sync + use<> {
        let responder = Arc::clone(&self.responder);
        move || ServiceStats {
            label: responder.label,
            requests: responder.requests.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            connections: responder.open.count() as u64,
            own: responder.dispatcher.metrics(),
        }
    }
}

/// Returns a function that makes `servers` refuse further requests, and waits for their writes in progress.
///
/// A client cannot safely repeat a write that had no response. It can repeat a read, so those are not awaited.
pub(crate) fn drainer(servers: &[ServiceServer]) -> impl FnOnce() + Send + use<> {
    let all_writers: Vec<_> = servers.iter().map(|server| Arc::clone(&server.responder.writers)).collect();
    move || drain(&all_writers, DRAIN_TIMEOUT)
}

fn drain(all_writers: &[Arc<Semaphore>], timeout: Duration) {
    for writers in all_writers {
        writers.close();
    }

    let deadline = Instant::now() + timeout;
    while all_writers.iter().any(|writers| writers.available_permits() < WRITERS_MAX) && Instant::now() < deadline {
        std::thread::sleep(DRAIN_CHECK_INTERVAL);
    }
}

fn warn_about_exposure(name: &str, address: SocketAddr, access: &Access, has_tls: bool) {
    match access {
        Access::Anonymous { has_acls: false, .. } => tracing::warn!(
            "*** SECURITY: the {name} on {address} has NO AUTHENTICATION: anyone who can reach it can act as \
             User:ANONYMOUS; see docs/security.md ***"
        ),
        Access::Anonymous { has_acls: true, .. } => {
            tracing::warn!(
                "the {name} on {address} refuses other machines, because there are ACLs but no SASL listener"
            );
        }
        Access::Sasl(_) if !has_tls => tracing::warn!(
            "the {name} on {address} refuses other machines, because it needs passwords but has no TLS; use a SASL_SSL \
             listener or set corelog.admin.security.protocol=SSL"
        ),
        Access::Sasl(_) | Access::Refused(_) => {}
    }
}

async fn close_idle_sessions(responder: Arc<Responder>) {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        responder.dispatcher.close_idle_sessions();
    }
}

/// A body, with its share of [`BODY_MEMORY_BYTES`].
struct Counted {
    bytes: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[derive(Debug)]
struct Responder {
    /// The name of the service in metrics.
    label: &'static str,
    dispatcher: Dispatcher,
    open: OpenConnections,
    requests: Mutex<HttpRequestStats>,
    /// One permit per byte.
    memory: Arc<Semaphore>,
    /// One permit per worker thread. A request that waits here, unlike one in Tokio's queue, ends with its connection.
    workers: Arc<Semaphore>,
    /// One permit per write in progress. It is closed when the node stops.
    writers: Arc<Semaphore>,
}

impl Responder {
    async fn handle(self: Arc<Self>, mut request: Request<Incoming>) -> Response<Body> {
        let started = Instant::now();
        // The connection omits the body of the response.
        if request.method() == Method::HEAD {
            *request.method_mut() = Method::GET;
        }
        let is_read_only = request.method() == Method::GET;

        let response = self.respond(request).await;
        let info = self.dispatcher.info();
        let response = response.unwrap_or_else(|(status, message)| info.refuse(status, message).map(Body::from));

        let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        *requests.by_status.entry(response.status().as_u16()).or_default() += 1;
        let latency = if is_read_only { &mut requests.reads } else { &mut requests.writes };
        latency.record(started.elapsed().as_micros() as u64);
        response
    }

    async fn respond(self: &Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, (StatusCode, String)> {
        let (mut head, body) = request.into_parts();
        let client: Client = head.extensions.remove().expect("the connection adds it");
        let body = if body.is_end_stream() {
            Bytes::new()
        } else {
            let body = client.while_uploading(tokio::time::timeout(REQUEST_TIMEOUT, self.read_body(body))).await;
            body.map_err(|_| (StatusCode::REQUEST_TIMEOUT, "The request body took too long.".to_owned()))??
        };
        if self.writers.is_closed() {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "The broker is stopping.".to_owned()));
        }

        let request = Request::from_parts(head, body);
        let is_read_only = request.method() == Method::GET;

        let response = match self.dispatcher.respond_at_once(&request, client.transport) {
            Some(mut response) => {
                self.dispatcher.negotiate(request.headers(), response.headers_mut());
                response
            }
            None => self.respond_on_worker(request, client).await?,
        };

        let (head, bytes) = response.into_parts();
        let memory = if bytes.len() > SMALL_RESPONSE_BYTES { self.reserve(bytes.len()) } else { None };
        let body = match memory {
            Some(memory) => Bytes::from_owner(Counted { bytes, _memory: memory }),
            None if is_read_only && bytes.len() > SMALL_RESPONSE_BYTES => return Err(busy()),
            // The result of a write is always sent, since the client could not safely repeat the request.
            None => Bytes::from(bytes),
        };
        Ok(Response::from_parts(head, Body::from(body)))
    }

    async fn respond_on_worker(
        self: &Arc<Self>,
        request: Request<Bytes>,
        client: Client,
    ) -> Result<Response<Vec<u8>>, (StatusCode, String)> {
        let received = Instant::now();
        let is_read_only = request.method() == Method::GET;
        let worker = tokio::time::timeout(REQUEST_TIMEOUT / 3, self.acquire_worker(is_read_only)).await;
        let Ok(Some(worker)) = worker else { return Err(busy()) };
        let responder = Arc::clone(self);
        let response = tokio::task::spawn_blocking(move || {
            let mut response = responder.dispatcher.respond(&request, client.transport, received);
            responder.dispatcher.negotiate(request.headers(), response.headers_mut());

            // The audit log has the address of the node instead.
            if response.status() == StatusCode::UNAUTHORIZED && request.headers().contains_key(header::AUTHORIZATION) {
                tracing::debug!("{} login from {} failed", responder.dispatcher.info().name, client.address);
            }
            (response, worker)
        });

        // The permits are released by the task that sends the response, so that a drain cannot end before it runs.
        let (response, _worker) =
            response.await.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
        Ok(response)
    }

    async fn acquire_worker(&self, is_read_only: bool) -> Option<[OwnedSemaphorePermit; 2]> {
        let writer = Arc::clone(&self.writers).acquire_many_owned(u32::from(!is_read_only)).await.ok()?;
        Some([writer, Arc::clone(&self.workers).acquire_owned().await.ok()?])
    }

    fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.memory).try_acquire_many_owned(bytes.try_into().ok()?).ok()
    }

    /// Reads a body. Memory is reserved as it arrives, so that a client cannot hold memory by announcing a length.
    async fn read_body(&self, mut body: Incoming) -> Result<Bytes, (StatusCode, String)> {
        let bytes_max = self.dispatcher.info().body_bytes_max;
        let too_large = || (StatusCode::PAYLOAD_TOO_LARGE, format!("The request body exceeds {bytes_max} bytes."));
        if body.size_hint().lower() > bytes_max as u64 {
            return Err(too_large());
        }

        let mut bytes = Vec::new();
        let mut memory = self.reserve(0).ok_or_else(busy)?;
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            let frame = frame.map_err(|error| (StatusCode::BAD_REQUEST, format!("Cannot read the body: {error}.")))?;
            let Some(data) = frame.data_ref() else { continue };
            if bytes.len() + data.len() > bytes_max {
                return Err(too_large());
            }
            memory.merge(self.reserve(data.len()).ok_or_else(busy)?);
            bytes.extend_from_slice(data);
        }
        Ok(Bytes::from_owner(Counted { bytes, _memory: memory }))
    }
}

fn busy() -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, BUSY.to_owned())
}

#[cfg(test)]
mod tests {
    use corelog_harness::{WAIT_MAX, wait_until};

    use super::*;

    #[test]
    fn drain_waits_for_writes_until_its_timeout() {
        let writers = [Arc::new(Semaphore::new(WRITERS_MAX))];
        let write = writers[0].try_acquire().unwrap();

        std::thread::scope(|scope| {
            let patient = scope.spawn(|| drain(&writers, WAIT_MAX * 3));
            wait_until("further writes are refused", || writers[0].try_acquire().is_err());
            drain(&writers, DRAIN_CHECK_INTERVAL * 20);
            assert!(!patient.is_finished());

            drop(write);
            wait_until("the drain has ended", || patient.is_finished());
        });
    }
}
