//! Waves of simultaneous new connections, which disturb a broker while other clients are measured.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_client::security::Stream;
use corelog_client::wire::api::api_versions::ApiVersionsRequest;
use hdrhistogram::Histogram;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};

use super::endpoint::Endpoint;
use super::interval_stats::histogram;
use super::pipeline::frame;
use crate::{Error, Result};

/// Time limit for connecting, and for a whole wave.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which the stop flag is checked.
const POLL_INTERVAL_MS: u16 = 100;

struct Attempt {
    stream: Stream,
    written: usize,
}

impl Attempt {
    /// Advances the handshake and the request. Succeeds once the response begins.
    fn advance(&mut self, request: &[u8]) -> io::Result<()> {
        while self.written < request.len() {
            self.written += self.stream.write(&request[self.written..])?;
        }
        if self.stream.read(&mut [0; 4096])? == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}

/// Until `stop` is set, opens `size` connections, runs all their TLS handshakes and an ApiVersions request at once, and
/// closes them. Returns the time from the start of its wave to each response, in nanoseconds.
pub fn run(brokers: &[Endpoint], size: usize, stop: &AtomicBool) -> Result<Histogram<u64>> {
    let request = frame(0, &ApiVersionsRequest::default())?;
    let mut times = histogram();
    while !stop.load(Ordering::Relaxed) {
        Wave::connect(brokers, size)?.complete(&request, stop, &mut times)?;
    }
    Ok(times)
}

struct Wave {
    epoll: Epoll,
    /// By epoll token. `None` once the response has arrived.
    attempts: Vec<Option<Attempt>>,
}

impl Wave {
    /// Opens the TCP connections, but starts no handshake yet.
    fn connect(brokers: &[Endpoint], size: usize) -> Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLET;

        let mut attempts = Vec::with_capacity(size);
        for broker in brokers.iter().cycle().take(size) {
            let stream = broker.open(TIMEOUT)?;
            stream.socket().set_nonblocking(true).map_err(Error::other)?;
            epoll.add(stream.socket(), EpollEvent::new(flags, attempts.len() as u64))?;
            attempts.push(Some(Attempt { stream, written: 0 }));
        }
        Ok(Self { epoll, attempts })
    }

    fn complete(mut self, request: &[u8], stop: &AtomicBool, times: &mut Histogram<u64>) -> Result<()> {
        let mut events = [EpollEvent::empty(); 256];
        let mut remaining = self.attempts.len();
        let started = Instant::now();
        while remaining > 0 && !stop.load(Ordering::Relaxed) {
            if started.elapsed() > TIMEOUT {
                return Err(Error::Timeout(format!("no response on {remaining} new connections")));
            }

            let count = match self.epoll.wait(&mut events, POLL_INTERVAL_MS) {
                Err(Errno::EINTR) => 0,
                result => result?,
            };
            for event in &events[..count] {
                let slot = &mut self.attempts[event.data() as usize];
                let Some(attempt) = slot else { continue };
                match attempt.advance(request) {
                    Ok(()) => {
                        times.saturating_record(started.elapsed().as_nanos() as u64);
                        *slot = None;
                        remaining -= 1;
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => return Err(Error::context("a connection of the storm failed", error)),
                }
            }
        }
        Ok(())
    }
}
