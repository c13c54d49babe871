//! Opens many connections and measures the time to the first response on each.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use corelog_client::security::Stream;
use corelog_client::wire::api::api_versions::ApiVersionsRequest;
use hdrhistogram::Histogram;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use super::endpoint::Endpoint;
use super::interval_stats::histogram;
use super::pipeline::frame;
use crate::machine::raise_open_files;
use crate::{Error, Result};

/// Maximum number of concurrent handshakes.
const CONCURRENCY_MAX: usize = 128;

const REQUEST_TIMEOUT_MS: u16 = 30_000;

/// A connection that waits for its first response.
struct Attempt {
    stream: Stream,
    start_time: Instant,
}

impl Attempt {
    fn start(broker: &Endpoint, request: &[u8]) -> Result<Self> {
        let start_time = Instant::now();
        let (mut stream, _) = broker.connect(Duration::from_millis(REQUEST_TIMEOUT_MS.into()))?;
        let failed = |source| Error::Connection { address: broker.address, source };
        stream.write_all(request).map_err(failed)?;
        stream.socket().set_nonblocking(true).map_err(failed)?;
        Ok(Self { stream, start_time })
    }

    /// Reads the available bytes, and returns whether the response has begun.
    fn receive(&mut self) -> io::Result<bool> {
        match self.stream.read(&mut [0; 4096]) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) => Ok(true),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Opens one connection per entry of `brokers` and sends ApiVersions on it. Returns the connections and their
/// connect-to-response latencies.
pub fn open(brokers: &[Endpoint]) -> Result<(Vec<Stream>, Histogram<u64>)> {
    raise_open_files()?;

    let request = frame(0, &ApiVersionsRequest::default())?;
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    let mut events = [EpollEvent::empty(); CONCURRENCY_MAX];

    let mut waiting = BTreeMap::new();
    let mut streams = Vec::new();
    let mut times = histogram();
    let mut brokers = brokers.iter().enumerate();
    loop {
        if waiting.len() < CONCURRENCY_MAX
            && let Some((number, broker)) = brokers.next()
        {
            let attempt = Attempt::start(broker, &request)
                .map_err(|error| Error::context(format!("connection {}", number + 1), error))?;
            epoll.add(attempt.stream.socket(), EpollEvent::new(EpollFlags::EPOLLIN, number as u64))?;
            waiting.insert(number, attempt);
        }
        if waiting.is_empty() {
            return Ok((streams, times));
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
            if attempt.receive().map_err(|error| Error::context(format!("connection {}", number + 1), error))? {
                let Attempt { stream, start_time } = waiting.remove(&number).expect("entry exists");
                times.saturating_record(start_time.elapsed().as_nanos() as u64);
                epoll.delete(stream.socket())?;
                streams.push(stream);
            }
        }
    }
}
