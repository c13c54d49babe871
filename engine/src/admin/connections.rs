//! Accept loop of the admin server. Unlike `axum::serve`, it bounds connection count, header size and time.
//!
//! Each connection carries one request. At the limit, a new connection evicts an idle or slow one, so that health checks
//! still get through.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::header::CACHE_CONTROL;
use corelog_console::Transport;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::tls::TlsListener;

const CONNECTIONS_MAX: usize = 32;
const HEADER_BYTES_MAX: usize = 8 << 10;
const HEADERS_MAX: usize = 64;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on the whole exchange, from accept to the last response byte.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for the client to close its side after the response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a client that is reading its response cannot be evicted.
const EVICTION_GRACE: Duration = Duration::from_secs(1);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The other end of a connection. Requests carry it as an extension.
#[derive(Clone, Copy)]
pub(super) struct Client {
    pub(super) address: SocketAddr,
    pub(super) transport: Transport,
}

/// Connection states with their start times, in eviction order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Closing,
    Reading(Instant),
    Responding(Instant),
    Handling,
}

pub(super) async fn accept_loop(listener: TcpListener, router: Router, tls: Option<TlsListener>) {
    let mut connections: Vec<(JoinHandle<()>, watch::Receiver<State>)> = Vec::new();
    loop {
        // Let accepted connections read their requests before a burst can evict them.
        tokio::task::yield_now().await;
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                tracing::warn!("admin server cannot accept connections, retrying: {error}");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let now = Instant::now();
        connections.retain(|(task, _)| !task.is_finished());
        if connections.len() == CONNECTIONS_MAX {
            let Some(index) = select_victim(connections.iter().map(|(_, state)| *state.borrow()), now) else {
                continue;
            };
            connections.swap_remove(index).0.abort();
        }
        let (state_tx, state_rx) = watch::channel(State::Reading(now));
        connections.push((tokio::spawn(serve(stream, router.clone(), tls.clone(), state_tx)), state_rx));
    }
}

/// Returns the index of the connection to evict, if any is eligible.
fn select_victim(states: impl IntoIterator<Item = State>, now: Instant) -> Option<usize> {
    let (state, index) = states.into_iter().zip(0..).min()?;
    match state {
        State::Closing | State::Reading(_) => Some(index),
        State::Responding(since) => (now >= since + EVICTION_GRACE).then_some(index),
        State::Handling => None,
    }
}

async fn serve(mut stream: TcpStream, router: Router, tls: Option<TlsListener>, state: watch::Sender<State>) {
    let Ok(address) = stream.peer_addr() else { return };
    let Ok(local) = stream.local_addr() else { return };

    // A sidecar proxy forwards remote clients from a loopback address to a public one.
    let is_loopback = [address, local].iter().all(|end| end.ip().to_canonical().is_loopback());
    let client = Client { address, transport: Transport { is_loopback, is_encrypted: tls.is_some() } };

    match tls.map(|tls| TlsAcceptor::from(tls.current().server.config())) {
        None => exchange(&mut stream, client, router, &state).await,
        Some(acceptor) => match timeout(HEADER_TIMEOUT, acceptor.accept(&mut stream)).await {
            Ok(Ok(stream)) => exchange(stream, client, router, &state).await,
            Ok(Err(error)) => tracing::debug!("TLS handshake on the admin listener failed: {error}"),
            Err(_) => {}
        },
    }
    state.send_replace(State::Closing);
    // Closing with unread input resets the connection, which can discard the response.
    let _ = timeout(LINGER_TIMEOUT, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    client: Client,
    router: Router,
    state: &watch::Sender<State>,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(client);
        state.send_replace(State::Handling);
        let response = router.call(request);
        let state = state.clone();
        async move {
            response.await.map(|mut response| {
                state.send_replace(State::Responding(Instant::now()));
                response.headers_mut().insert(CACHE_CONTROL, axum::http::HeaderValue::from_static("no-store"));
                response
            })
        }
    });
    let exchange = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .keep_alive(false)
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    let _ = timeout(EXCHANGE_TIMEOUT, exchange).await;
}

#[cfg(test)]
mod tests {
    use super::State::{Handling, Reading, Responding};
    use super::*;

    #[test]
    fn evicts_idle_connections_then_slow_readers() {
        let start = Instant::now();
        let [early, late] = [start + EVICTION_GRACE / 2, start + EVICTION_GRACE * 2];
        assert_eq!(select_victim([Responding(early), Responding(start)], early), None);
        assert_eq!(select_victim([Responding(early), Responding(start)], late), Some(1));
        assert_eq!(select_victim([Responding(start), Reading(late), Reading(early)], late), Some(2));
        assert_eq!(select_victim([Handling], late), None);
    }
}
