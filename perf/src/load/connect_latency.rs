//! Opens many connections and measures the time to the first response on each.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::time::Instant;

use corelog_client::wire::api::api_versions::ApiVersionsRequest;
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::frame::encode_request;
use corelog_client::wire::header::RequestHeader;
use hdrhistogram::Histogram;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::CLIENT_ID;
use super::endpoint::Endpoint;
use super::interval_stats::histogram;
use super::socket::{ReadProgress, SCRATCH_BYTES, Socket};
use crate::{Error, Result};

/// Maximum number of concurrent handshakes.
const CONCURRENCY_MAX: usize = 128;

const REQUEST_TIMEOUT_MS: u16 = 30_000;

/// Pool of open connections by broker address.
#[derive(Debug, Default)]
pub struct SocketPool(BTreeMap<Endpoint, Vec<Socket>>);

impl SocketPool {
    /// Takes a pooled connection to `broker`, or opens a new one.
    pub fn take(&mut self, broker: &Endpoint) -> Result<Socket> {
        self.0.get_mut(broker).and_then(Vec::pop).map_or_else(|| Socket::connect(broker), Ok)
    }
}

/// Opens one connection per entry of `brokers` and sends ApiVersions on it. Returns the connections and their
/// connect-to-response latencies.
pub fn open(brokers: &[Endpoint]) -> Result<(SocketPool, Histogram<u64>)> {
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;
    let header = RequestHeader {
        request_api_key: ApiKey::ApiVersions.key(),
        client_id: Some(CLIENT_ID),
        ..RequestHeader::default()
    };
    let request = encode_request(&header, &ApiVersionsRequest::default()).map_err(Error::other)?.concat();
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    let mut scratch = vec![0; SCRATCH_BYTES];
    let mut events = [EpollEvent::empty(); CONCURRENCY_MAX];
    let mut waiting: BTreeMap<usize, (Socket, Instant, &Endpoint)> = BTreeMap::new();
    let mut open = SocketPool::default();
    let mut times = histogram();
    let mut brokers = brokers.iter().enumerate();
    loop {
        if waiting.len() < CONCURRENCY_MAX
            && let Some((number, broker)) = brokers.next()
        {
            let start_time = Instant::now();
            let mut socket =
                Socket::connect(broker).map_err(|error| Error::context(format!("connection {}", number + 1), error))?;
            socket.write(&[IoSlice::new(&request)])?;
            epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, number as u64))?;
            waiting.insert(number, (socket, start_time, broker));
        }
        if waiting.is_empty() {
            return Ok((open, times));
        }
        // Interleave connecting and reading, or the latencies would include the time to open later connections.
        let opens_more = waiting.len() < CONCURRENCY_MAX && brokers.len() > 0;
        let timeout = if opens_more { EpollTimeout::ZERO } else { EpollTimeout::from(REQUEST_TIMEOUT_MS) };
        let count = match epoll.wait(&mut events, timeout) {
            Ok(0) if opens_more => 0,
            Ok(0) => return Err(Error::Timeout(format!("no response on {} new connections", waiting.len()))),
            Ok(count) => count,
            Err(Errno::EINTR) => 0,
            Err(error) => return Err(error.into()),
        };
        for event in &events[..count] {
            let number = event.data() as usize;
            let Some((socket, start_time, _)) = waiting.get_mut(&number) else { continue };
            let mut is_complete = false;
            socket.read(&mut scratch, |bytes| {
                let length = bytes.first_chunk().map_or(usize::MAX - 4, |length| u32::from_be_bytes(*length) as usize);
                is_complete = bytes.len() >= 4 + length;
                Ok(ReadProgress { consumed: if is_complete { bytes.len() } else { 0 }, skip: 0, needed: 4 })
            })?;
            if is_complete {
                times.saturating_record(start_time.elapsed().as_nanos() as u64);
                epoll.delete(&*socket)?;
                let (socket, _, broker) = waiting.remove(&number).expect("entry exists");
                open.0.entry(broker.clone()).or_default().push(socket);
            }
        }
    }
}
