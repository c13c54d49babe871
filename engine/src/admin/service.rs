//! The HTTP server of a REST service, such as the schema registry or the HTTP gateway.
//!
//! One thread serves the connections, and a bounded number of others run the service. All have a lower priority than the
//! shards. Request and response bodies share one memory limit, and no body is read before its client has logged in.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use corelog_base::types::Principal;
use corelog_http::{Access, Admission, Dispatcher, REQUEST_TIMEOUT, REQUESTS_MAX, Service, claimed_user};
use corelog_shard::security::audit::ServerEvent;
use hyper::body::{Body as _, Incoming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::bodies::{BodyMemory, CHUNK_BYTES, Evicted};
use super::connections::{self, Client, Handler, Limits, OpenConnections};
use super::logins::{FairSemaphore, audit_login};
use super::thread::{STACK_BYTES, ServerThread};
use crate::audit::Audit;
use crate::net::listener::Listener;
use crate::panics::contain_blocking;
use crate::runtime::limits::{lower_thread_priority, raise_open_files};
use crate::stats::{HttpRequestStats, ServiceStats};
use crate::tls::TlsListener;

const CONNECTIONS_MAX: u64 = 1_024;
/// Limit on the bodies that are being received, handled or sent.
const BODY_MEMORY_BYTES: usize = 64 << 20;
/// Threads for logins with unknown credentials, in addition to the workers.
const LOGINS_MAX: usize = 16;
/// Limit on the wait for a thread.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// Limit on the threads for methods other than GET, so that a queue of slow writes does not hold up look-ups.
const WRITERS_MAX: usize = REQUESTS_MAX * 3 / 4;
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Limit on the delay of a shutdown by writes in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(1);
const BUSY: &str = "The server is busy. Try again shortly.";

/// The status and message of an error response.
type Refusal = (StatusCode, String);

fn limits() -> Limits {
    // The broker needs most of the file descriptors.
    let connections_max = (raise_open_files() / 8).clamp(1, CONNECTIONS_MAX) as usize;
    Limits {
        connections_max,
        // Bearer tokens can be long.
        header_bytes_max: 64 << 10,
        header_timeout: Duration::from_secs(60),
        exchange_timeout: Duration::from_secs(60),
        // Thousands of applications may connect at once, and take some seconds to send their requests.
        reading_grace: Duration::from_secs(5),
        keep_alive_max: connections_max * 3 / 4,
    }
}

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
            audit: Audit::new(name),
            has_users: matches!(access, Access::Sasl(_)),
            dispatcher: Dispatcher::new(service, access, is_public, allowed_origins),
            open: open.clone(),
            requests: Mutex::default(),
            memory: BodyMemory::new(BODY_MEMORY_BYTES),
            logins: FairSemaphore::new(LOGINS_MAX, LOGINS_MAX / 2),
            workers: Arc::new(Semaphore::new(REQUESTS_MAX)),
            writers: Arc::new(Semaphore::new(WRITERS_MAX)),
        });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name(name)
            .thread_stack_size(STACK_BYTES)
            .max_blocking_threads(REQUESTS_MAX + LOGINS_MAX)
            .build()?;
        runtime.spawn(close_idle_sessions(Arc::clone(&responder)));
        // This runs on the server's thread, whose priority the workers inherit.
        runtime.spawn(async { lower_thread_priority() });

        let shared = Arc::clone(&responder);
        let handler: Handler = Arc::new(move |request| Box::pin(Arc::clone(&shared).handle(request)));
        let thread = ServerThread::spawn(name, runtime, listener, |listener| {
            Ok(connections::accept_loop(listener, limits(), tls, handler, open))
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

#[derive(Debug)]
struct Responder {
    /// The name of the service in metrics.
    label: &'static str,
    audit: Audit,
    /// Whether clients log in. Otherwise their credentials are ignored.
    has_users: bool,
    dispatcher: Dispatcher,
    open: OpenConnections,
    requests: Mutex<HttpRequestStats>,
    memory: BodyMemory,
    logins: FairSemaphore,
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

    async fn respond(self: &Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, Refusal> {
        if self.writers.is_closed() {
            return Err((StatusCode::SERVICE_UNAVAILABLE, "The broker is stopping.".to_owned()));
        }

        let (mut head, body) = request.into_parts();
        let client: Client = head.extensions.remove().expect("the connection adds it");
        let request = Request::from_parts(head, Bytes::new());
        let is_read_only = request.method() == Method::GET;

        let response = match self.admit(&request, &client).await? {
            Some(mut response) => {
                self.dispatcher.negotiate(request.headers(), response.headers_mut());
                response
            }
            None => {
                let body = client.while_waiting(timeout(REQUEST_TIMEOUT, self.read_body(body, &client))).await;
                let body =
                    body.map_err(|_| (StatusCode::REQUEST_TIMEOUT, "The request body took too long.".to_owned()))??;
                self.respond_on_worker(request.map(|_| body), client.clone()).await?
            }
        };

        // A small response is not counted, so that errors can be sent at any time.
        if response.body().len() <= CHUNK_BYTES {
            return Ok(response.map(Body::from));
        }
        let mut transfer = self.memory.begin(client.address.ip(), response.body().len());
        match transfer.append(response.body()) {
            Ok(()) => Ok(response.map(|_| Body::new(transfer))),
            Err(Evicted) if is_read_only => Err(busy()),
            // The client could not safely repeat a write.
            Err(Evicted) => Ok(response.map(Body::from)),
        }
    }

    /// Checks the head of a request, and logs in if necessary. Returns the response, unless the service must handle it.
    async fn admit(
        self: &Arc<Self>,
        request: &Request<Bytes>,
        client: &Client,
    ) -> Result<Option<Response<Vec<u8>>>, Refusal> {
        let permits = match self.dispatcher.admit(request, client.transport) {
            Admission::Respond(response) => return Ok(Some(response)),
            Admission::Admitted => return Ok(None),
            Admission::NeedsLogin => {
                client.while_waiting(timeout(QUEUE_TIMEOUT, self.logins.acquire(client.address.ip()))).await.ok()
            }
            // Known users do not queue with clients that guess passwords.
            Admission::NeedsRenewal => timeout(QUEUE_TIMEOUT, self.acquire_worker(true)).await.ok().flatten(),
        };
        let permits = permits.ok_or_else(busy)?;

        // Another request may have logged in with the same credentials meanwhile.
        match self.dispatcher.admit(request, client.transport) {
            Admission::Respond(response) => return Ok(Some(response)),
            Admission::Admitted => return Ok(None),
            Admission::NeedsLogin | Admission::NeedsRenewal => {}
        }

        let responder = Arc::clone(self);
        let headers = request.headers().clone();
        let client = client.clone();
        let refusal = contain_blocking(move || {
            let denial = responder.dispatcher.log_in(&headers, client.transport).err();
            if denial.as_ref().is_none_or(|denial| denial.status == StatusCode::UNAUTHORIZED) {
                audit_login(&responder.audit, &client, &headers, denial.is_none());
            }
            drop(permits);
            denial.map(|denial| responder.dispatcher.deny(&denial))
        });
        refusal.await.ok_or_else(internal_error)
    }

    async fn respond_on_worker(
        self: &Arc<Self>,
        request: Request<Bytes>,
        client: Client,
    ) -> Result<Response<Vec<u8>>, Refusal> {
        let received = Instant::now();
        let is_read_only = request.method() == Method::GET;
        let worker = timeout(QUEUE_TIMEOUT, self.acquire_worker(is_read_only)).await;
        let Ok(Some(worker)) = worker else { return Err(busy()) };

        let responder = Arc::clone(self);
        let response = contain_blocking(move || {
            let audit = |change: &str| {
                let principal = match claimed_user(request.headers()) {
                    Some(user) if responder.has_users => Principal::User(user.into()),
                    Some(_) | None => Principal::Anonymous,
                };
                responder.audit.record(client.address, principal, ServerEvent::RegistryChange(change));
            };
            let mut response = responder.dispatcher.respond(&request, client.transport, received, &audit);
            responder.dispatcher.negotiate(request.headers(), response.headers_mut());
            (response, worker)
        });

        // The permits are released by the task that sends the response, so that a drain cannot end before it runs.
        let (response, _worker) = response.await.ok_or_else(internal_error)?;
        Ok(response)
    }

    async fn acquire_worker(&self, is_read_only: bool) -> Option<[OwnedSemaphorePermit; 2]> {
        let writer = Arc::clone(&self.writers).acquire_many_owned(u32::from(!is_read_only)).await.ok()?;
        Some([writer, Arc::clone(&self.workers).acquire_owned().await.ok()?])
    }

    async fn read_body(&self, mut body: Incoming, client: &Client) -> Result<Bytes, Refusal> {
        let bytes_max = self.dispatcher.info().body_bytes_max;
        let too_large = || (StatusCode::PAYLOAD_TOO_LARGE, format!("The request body exceeds {bytes_max} bytes."));
        if body.size_hint().lower() > bytes_max as u64 {
            return Err(too_large());
        }

        let mut transfer = self.memory.begin(client.address.ip(), body.size_hint().lower() as usize);
        while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
            let frame = frame.map_err(|error| (StatusCode::BAD_REQUEST, format!("Cannot read the body: {error}.")))?;
            let Some(data) = frame.data_ref() else { continue };
            if transfer.length() + data.len() > bytes_max {
                return Err(too_large());
            }
            transfer.append(data).map_err(|Evicted| busy())?;
        }
        transfer.finish().map_err(|Evicted| busy())
    }
}

fn internal_error() -> Refusal {
    (StatusCode::INTERNAL_SERVER_ERROR, "The request failed because of a bug. See the broker's log.".to_owned())
}

fn busy() -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, BUSY.to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use corelog_harness::{WAIT_MAX, wait_until};
    use corelog_http::{Metric, ServiceInfo, Session};
    use nix::sys::resource::{Resource, setrlimit};

    use super::*;

    /// A service that no request reaches.
    #[derive(Debug)]
    struct Unused;

    impl Service for Unused {
        fn info(&self) -> ServiceInfo {
            ServiceInfo { name: "test", client_id: "test", content_type: "text/plain", body_bytes_max: 0 }
        }

        fn respond(&self, _: &Request<Bytes>, _: &mut Session) -> Response<Vec<u8>> {
            Response::default()
        }

        fn metrics(&self) -> Vec<Metric> {
            Vec::new()
        }
    }

    /// Panics in more requests than there are workers, in a future, and then outside of both.
    fn panic_repeatedly() {
        setrlimit(Resource::RLIMIT_CORE, 0, 0).unwrap();
        crate::panics::install_hook(|message| eprintln!("{message}"));

        let listener = Listener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let socket = listener.address();
        let broker = corelog_http::Listener {
            advertised: ("a".into(), 1),
            socket,
            tls: Some(Box::new(|| panic!("in a worker"))),
        };
        let access = Access::Anonymous { listener: broker, has_acls: false };
        let _server = ServiceServer::start(listener, Arc::new(Unused), access, None, Vec::new()).unwrap();
        for _ in 0..=REQUESTS_MAX {
            let mut stream = TcpStream::connect(socket).unwrap();
            stream.write_all(b"PUT /a HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
            let mut status = [0; 12];
            stream.read_exact(&mut status).unwrap();
            assert_eq!(&status, b"HTTP/1.1 500");
        }

        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert_eq!(runtime.block_on(crate::panics::contain_future(async { panic!("in a future") })), None::<()>);
        panic!("outside of a request");
    }

    #[test]
    fn only_a_panic_outside_of_a_request_ends_the_process() {
        // The hook applies to a whole process, so the test runs itself in another.
        const CHILD: &str = "CORELOG_TEST_PANICS";
        if std::env::var_os(CHILD).is_some() {
            return panic_repeatedly();
        }

        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child.args(["only_a_panic_outside", "--nocapture"]).env(CHILD, "1").output().unwrap();
        assert_eq!(output.status.signal(), Some(nix::libc::SIGABRT), "{output:?}");
        assert!(output.stderr.ends_with(b"outside of a request\n"), "{output:?}");
    }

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
