//! Opens many connections and measures the time to the first response on each.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::time::Instant;

use corelog_client::wire::api::api_versions::ApiVersionsRequest;
use hdrhistogram::Histogram;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::endpoint::Endpoint;
use super::interval_stats::histogram;
use super::pipeline::frame;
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
        match self.0.get_mut(broker).and_then(Vec::pop) {
            Some(socket) => Ok(socket),
            None => Socket::connect(broker),
        }
    }
}

/// A connection that waits for its first response.
struct Attempt<'a> {
    broker: &'a Endpoint,
    socket: Socket,
    start_time: Instant,
}

impl Attempt<'_> {
    /// Reads the available bytes, and returns whether the response is complete.
    fn receive(&mut self, scratch: &mut Vec<u8>) -> Result<bool> {
        let mut is_complete = false;
        self.socket.read(scratch, |bytes| {
            if let Some((length, body)) = bytes.split_first_chunk() {
                is_complete = body.len() >= u32::from_be_bytes(*length) as usize;
            }
            Ok(ReadProgress { consumed: if is_complete { bytes.len() } else { 0 }, skip: 0, needed: 4 })
        })?;
        Ok(is_complete)
    }
}

/// Opens one connection per entry of `brokers` and sends ApiVersions on it. Returns the connections and their
/// connect-to-response latencies.
pub fn open(brokers: &[Endpoint]) -> Result<(SocketPool, Histogram<u64>)> {
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;

    let request = frame(0, &ApiVersionsRequest::default())?;
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    let mut scratch = vec![0; SCRATCH_BYTES];
    let mut events = [EpollEvent::empty(); CONCURRENCY_MAX];

    let mut waiting = BTreeMap::new();
    let mut pool = SocketPool::default();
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
            waiting.insert(number, Attempt { broker, socket, start_time });
        }
        if waiting.is_empty() {
            return Ok((pool, times));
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
            let Some(attempt) = waiting.get_mut(&number) else { continue };
            if attempt.receive(&mut scratch)? {
                let Attempt { broker, socket, start_time } = waiting.remove(&number).expect("entry exists");
                times.saturating_record(start_time.elapsed().as_nanos() as u64);
                epoll.delete(&socket)?;
                pool.0.entry(broker.clone()).or_default().push(socket);
            }
        }
    }
}
