//! Accept loop of the HTTP servers. Unlike `axum::serve`, it bounds connection count, header size and time.
//!
//! At the limit, a new connection evicts an idle or slow one of the address that has the most, so that health checks and new
//! clients still get through. If there is none, it waits, and further ones stay in the listen backlog.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONNECTION};
use axum::http::{HeaderValue, Request, Response, StatusCode};
use axum::response::IntoResponse;
use corelog_http::Transport;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::panics::contain_future;
use crate::tls::TlsListener;

const HEADERS_MAX: usize = 64;
/// Time for the client to close its side after the response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a client that is reading its response cannot be evicted.
const EVICTION_GRACE: Duration = Duration::from_secs(1);
/// Interval at which a new connection looks for room.
const FULL_BACKOFF: Duration = Duration::from_millis(1);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The limits of a server.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) connections_max: usize,
    /// At least 8 KiB.
    pub(super) header_bytes_max: usize,
    /// Limit on the TLS handshake, and on the wait for the next request's head.
    pub(super) header_timeout: Duration,
    /// Limit on a connection, from the handshake to the last response byte. One that is kept alive gets more
    /// time as long as requests arrive or complete.
    pub(super) exchange_timeout: Duration,
    /// Time for which a connection that waits for input cannot be evicted.
    pub(super) reading_grace: Duration,
    /// A response closes its connection if more than this many are open. That leaves room for clients that are waiting.
    pub(super) keep_alive_max: usize,
}

/// The other end of a connection. Requests carry it as an extension.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) address: SocketAddr,
    pub(super) transport: Transport,
    state: SharedState,
}

impl Client {
    /// Waits for the body of a request, or for its turn to log in. Meanwhile, the connection may be evicted.
    pub(super) async fn while_waiting<T>(&self, input: impl Future<Output = T>) -> T {
        self.state.set(State::Waiting(Instant::now()));
        let result = input.await;
        self.state.set(State::Handling(Instant::now()));
        result
    }
}

/// Produces the response to a request. It is a trait object so that hyper is compiled only once.
pub(super) type Handler = Arc<dyn Fn(Request<Incoming>) -> ResponseFuture + Send + Sync>;
type ResponseFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// Connection states with their start times, in eviction order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Closing,
    /// The head of the first request is incomplete.
    Reading(Instant),
    /// This lasts until the next request, so it includes idle connections.
    Responding(Instant),
    Waiting(Instant),
    Handling(Instant),
}

/// The [`State`] of a connection, which the accept loop also reads.
#[derive(Clone)]
struct SharedState(Arc<Mutex<State>>);

impl SharedState {
    fn get(&self) -> State {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, state: State) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = state;
    }
}

/// Counts the open connections of a server.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenConnections(Arc<AtomicUsize>);

impl OpenConnections {
    pub(super) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// One of the [`OpenConnections`].
struct Counted(OpenConnections);

impl Counted {
    fn new(open: &OpenConnections) -> Self {
        open.0.fetch_add(1, Ordering::Relaxed);
        Self(open.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(super) async fn accept_loop(
    listener: TcpListener,
    limits: Limits,
    tls: Option<TlsListener>,
    handler: Handler,
    open: OpenConnections,
) {
    let mut connections: Vec<(JoinHandle<Option<()>>, IpAddr, SharedState)> = Vec::new();
    loop {
        // Let accepted connections read their requests before a burst can evict them.
        tokio::task::yield_now().await;
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                tracing::warn!("an HTTP server cannot accept connections, retrying: {error}");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };

        while connections.len() == limits.connections_max {
            connections.retain(|(task, ..)| !task.is_finished());
            if connections.len() < limits.connections_max {
                break;
            }
            let states = connections.iter().map(|(_, address, state)| (*address, state.get()));
            match select_victim(states, Instant::now(), limits.reading_grace) {
                Some(index) => connections.swap_remove(index).0.abort(),
                None => sleep(FULL_BACKOFF).await,
            }
        }

        let state = SharedState(Arc::new(Mutex::new(State::Reading(Instant::now()))));
        let served = serve(stream, limits, tls.clone(), handler.clone(), state.clone(), Counted::new(&open));
        connections.push((tokio::spawn(contain_future(served)), address.ip(), state));
    }
}

/// Returns the index of the connection to evict, if any is eligible.
fn select_victim(
    states: impl IntoIterator<Item = (IpAddr, State)>,
    now: Instant,
    reading_grace: Duration,
) -> Option<usize> {
    let is_eligible = |state| match state {
        State::Closing => true,
        State::Reading(since) | State::Waiting(since) => now >= since + reading_grace,
        State::Responding(since) => now >= since + EVICTION_GRACE,
        State::Handling(_) => false,
    };
    let eligible: Vec<_> = states.into_iter().enumerate().filter(|(_, (_, state))| is_eligible(*state)).collect();

    let mut counts: HashMap<IpAddr, usize> = HashMap::new();
    for (_, (address, _)) in &eligible {
        *counts.entry(*address).or_default() += 1;
    }
    let victim = eligible
        .iter()
        .min_by_key(|(_, (address, state))| (*state != State::Closing, Reverse(counts[address]), *state));
    victim.map(|(index, _)| *index)
}

async fn serve(
    mut stream: TcpStream,
    limits: Limits,
    tls: Option<TlsListener>,
    handler: Handler,
    state: SharedState,
    counted: Counted,
) {
    let Ok(address) = stream.peer_addr() else { return };
    let Ok(local) = stream.local_addr() else { return };

    // A sidecar proxy forwards remote clients from a loopback address to a public one.
    let is_loopback = [address, local].iter().all(|end| end.ip().to_canonical().is_loopback());
    let transport = Transport { is_loopback, is_encrypted: tls.is_some() };
    let client = Client { address, transport, state: state.clone() };
    // Otherwise the end of a response could wait for the acknowledgement of its start.
    let _ = stream.set_nodelay(true);

    match tls.map(|tls| TlsAcceptor::from(tls.current().server.config())) {
        None => exchange(&mut stream, client, limits, handler, &counted.0).await,
        Some(acceptor) => match timeout(limits.header_timeout, acceptor.accept(&mut stream)).await {
            Ok(Ok(stream)) => exchange(stream, client, limits, handler, &counted.0).await,
            Ok(Err(error)) => tracing::debug!("TLS handshake on an HTTP listener failed: {error}"),
            Err(_) => {}
        },
    }
    state.set(State::Closing);
    // Closing with unread input resets the connection, which can discard the response.
    let _ = timeout(LINGER_TIMEOUT, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: Client,
    limits: Limits,
    handler: Handler,
    open: &OpenConnections,
) {
    let service = service_fn(|mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        let state = client.state.clone();
        state.set(State::Handling(Instant::now()));
        let response = handler(request);
        async move {
            let response = contain_future(response).await;
            let mut response = response.unwrap_or_else(|| StatusCode::INTERNAL_SERVER_ERROR.into_response());
            state.set(State::Responding(Instant::now()));
            response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            if open.count() > limits.keep_alive_max {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        }
    });
    let exchange = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header_timeout)
        .max_buf_size(limits.header_bytes_max)
        .max_headers(HEADERS_MAX)
        .keep_alive(limits.keep_alive_max > 0)
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);

    let mut exchange = pin!(exchange);
    let mut last_state = client.state.get();
    while timeout(limits.exchange_timeout, &mut exchange).await.is_err() {
        let state = client.state.get();
        if limits.keep_alive_max == 0 || state == last_state {
            break;
        }
        last_state = state;
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Handling, Reading, Responding, Waiting};
    use super::*;

    fn victim<const N: usize>(states: [State; N], now: Instant, reading_grace: Duration) -> Option<usize> {
        select_victim(states.map(|state| ([10, 0, 0, 1].into(), state)), now, reading_grace)
    }

    #[test]
    fn evicts_from_the_address_with_the_most() {
        let now = Instant::now();
        let states = [(1, Reading(now)), (2, Waiting(now)), (2, Waiting(now))];
        let states = states.map(|(host, state)| ([10, 0, 0, host].into(), state));
        assert_eq!(select_victim(states, now, Duration::ZERO), Some(1));
    }

    #[test]
    fn evicts_idle_connections_then_slow_readers() {
        let start = Instant::now();
        let [early, late] = [start + EVICTION_GRACE / 2, start + EVICTION_GRACE * 2];
        assert_eq!(victim([Responding(early), Responding(start)], early, Duration::ZERO), None);
        assert_eq!(victim([Responding(early), Responding(start)], late, Duration::ZERO), Some(1));
        assert_eq!(victim([Responding(start), Reading(late), Reading(early)], late, Duration::ZERO), Some(2));
        assert_eq!(victim([Reading(late), Responding(start)], late, EVICTION_GRACE), Some(1));
        assert_eq!(victim([Waiting(start), Responding(early)], late, EVICTION_GRACE), Some(1));
        assert_eq!(victim([Waiting(start), Responding(late)], late, EVICTION_GRACE), Some(0));
        assert_eq!(victim([Handling(start)], late, Duration::ZERO), None);
    }
}
