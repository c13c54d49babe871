//! Blocking connection with request pipelining, for any API.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_client::security::Stream;
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::decoder::Decoder;
use corelog_client::wire::frame::encode_request;
use corelog_client::wire::header::{RequestHeader, ResponseHeader};
use corelog_client::wire::message::{Message, Request};
use hdrhistogram::Histogram;

use super::CLIENT_ID;
use super::endpoint::{Endpoint, Session};
use crate::{Error, Result};

const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Interval at which a blocked read checks the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Blocking connection whose calls fail with [`Error::Interrupted`] once the stop flag is set.
#[derive(Debug)]
pub struct Pipeline<'a> {
    address: SocketAddr,
    stream: Stream,
    session: Session,
    /// Requests without a response yet.
    in_flight: usize,
    response_bytes: Vec<u8>,
    timeout: Duration,
    stop: &'a AtomicBool,
}

/// Encodes a request frame. Fails if `version` cannot represent the request.
pub fn frame<'a, R: Request<'a>>(version: i16, request: &R) -> Result<Vec<u8>> {
    let header = RequestHeader {
        request_api_key: R::KEY.key(),
        request_api_version: version,
        correlation_id: 0,
        client_id: Some(CLIENT_ID),
    };
    Ok(encode_request(&header, request).map_err(Error::other)?.concat())
}

/// Decodes a response frame without its length prefix.
pub fn read<'a, M: Message<'a>>(response_bytes: &'a [u8], api: ApiKey, version: i16) -> Result<M> {
    let mut decoder = Decoder::new(response_bytes);
    ResponseHeader::decode(&mut decoder, api, version).map_err(Error::protocol)?;
    M::decode(&mut decoder, version).map_err(Error::protocol)
}

impl<'a> Pipeline<'a> {
    /// Connects. `timeout` applies to connecting and to each response.
    pub fn open(broker: &Endpoint, timeout: Duration, stop: &'a AtomicBool) -> Result<Self> {
        let address = broker.address;
        let (stream, session) = broker.connect(timeout)?;
        stream
            .socket()
            .set_read_timeout(Some(POLL_INTERVAL))
            .map_err(|source| Error::Connection { address, source })?;
        Ok(Self { address, stream, session, in_flight: 0, response_bytes: Vec::new(), timeout, stop })
    }

    /// Sends a request and waits for its response.
    pub fn call(&mut self, frame: &[u8]) -> Result<&[u8]> {
        self.send(frame)?;
        self.next_response()
    }

    /// Sends a request without waiting for its response.
    pub fn send(&mut self, frame: &[u8]) -> Result<()> {
        self.check_interrupt()?;
        if self.in_flight == 0 && self.session.is_expiring() {
            self.session.authenticate(&mut self.stream).map_err(|error| self.failed(error))?;
        }

        self.in_flight += 1;
        self.stream.write_all(frame).map_err(|error| self.failed(error))
    }

    /// Waits for the response to the oldest outstanding request.
    pub fn next_response(&mut self) -> Result<&[u8]> {
        self.receive().map_err(|error| self.failed(error))?;
        Ok(&self.response_bytes)
    }

    /// Sends `count` requests, cycling through `frames` with up to `in_flight` outstanding. Records each latency in
    /// `times` and stops at the first response that fails `check`.
    pub fn call_pipelined(
        &mut self,
        frames: &[Vec<u8>],
        count: u64,
        in_flight: usize,
        times: &mut Histogram<u64>,
        check: impl Fn(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut waiting = VecDeque::with_capacity(in_flight);
        let mut requests = frames.iter().cycle().take(count as usize);
        loop {
            self.check_interrupt()?;

            // An expiring SASL session can be renewed only once the pipeline is empty.
            while waiting.len() < in_flight
                && (waiting.is_empty() || !self.session.is_expiring())
                && let Some(frame) = requests.next()
            {
                waiting.push_back(Instant::now());
                self.send(frame)?;
            }

            let Some(sent) = waiting.pop_front() else { return Ok(()) };
            self.receive().map_err(|error| self.failed(error))?;
            times.saturating_record(sent.elapsed().as_nanos() as u64);
            check(&self.response_bytes)?;
        }
    }

    fn receive(&mut self) -> io::Result<()> {
        self.in_flight = self.in_flight.saturating_sub(1);

        let mut length = [0; 4];
        self.read(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!("response of {length} bytes is too large")));
        }

        let mut response_bytes = std::mem::take(&mut self.response_bytes);
        response_bytes.resize(length, 0);
        let result = self.read(&mut response_bytes);
        self.response_bytes = response_bytes;
        result
    }

    /// Fills the buffer.
    fn read(&mut self, mut buffer: &mut [u8]) -> io::Result<()> {
        let start_time = Instant::now();
        while !buffer.is_empty() {
            match self.stream.read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => buffer = &mut buffer[count..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if self.stop.load(Ordering::Relaxed) || start_time.elapsed() >= self.timeout => {
                    return Err(ErrorKind::TimedOut.into());
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    fn check_interrupt(&self) -> Result<()> {
        if self.stop.load(Ordering::Relaxed) { Err(Error::Interrupted) } else { Ok(()) }
    }

    fn failed(&self, source: io::Error) -> Error {
        if self.stop.load(Ordering::Relaxed) {
            return Error::Interrupted;
        }
        Error::Connection { address: self.address, source }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::super::interval_stats::histogram;
    use super::*;

    #[test]
    fn stops_between_responses_and_while_blocked() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stop = AtomicBool::new(false);
        let timeout = Duration::from_secs(3600);
        let mut pipeline = Pipeline::open(
            &Endpoint::resolve("127.0.0.1", listener.local_addr().unwrap().port(), &Default::default()).unwrap(),
            timeout,
            &stop,
        )
        .unwrap();
        let (mut server, _) = listener.accept().unwrap();
        // Send seven two-byte responses, then stall.
        server.write_all(&[0, 0, 0, 2, 8, 9].repeat(7)).unwrap();
        let mut times = histogram();
        let check = |response_bytes: &[u8]| {
            assert_eq!(response_bytes, [8, 9]);
            stop.store(true, Ordering::Relaxed);
            Ok(())
        };
        let result = pipeline.call_pipelined(&[vec![1]], u64::MAX, 3, &mut times, check);
        assert!(matches!(result, Err(Error::Interrupted)));
        assert_eq!(times.len(), 1);
        stop.store(false, Ordering::Relaxed);
        std::thread::scope(|scope| {
            let caller = scope.spawn(|| pipeline.call_pipelined(&[vec![1]], u64::MAX, 3, &mut times, |_| Ok(())));
            // Wait until there are more requests than responses.
            let mut sent_result = [0; 12];
            server.read_exact(&mut sent_result).unwrap();
            stop.store(true, Ordering::Relaxed);
            assert!(matches!(caller.join().unwrap(), Err(Error::Interrupted)));
        });
    }
}
