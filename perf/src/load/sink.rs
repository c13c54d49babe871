//! Null broker for measuring the load generator itself.
//!
//! It acknowledges every Produce request immediately and discards the records.

use std::io::IoSlice;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use corelog_client::security::Stream;
use corelog_client::wire::api::produce::{PartitionProduceResponse, ProduceResponse, TopicProduceResponse};
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::frame::encode_response;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use super::epoll::wait_for_events;
use super::producer::PRODUCE_VERSION;
use super::socket::{ReadProgress, SCRATCH_BYTES, Socket};
use crate::{Error, Result};

/// Length, API, version, correlation id.
const REQUEST_START: usize = 12;

/// Poll interval of the stop flag.
const WAIT_MS: u8 = 100;

/// The epoll token of the listener. That of a connection is its index.
const LISTENER_TOKEN: u64 = u64::MAX;

/// A running null broker; stops on drop.
#[derive(Debug)]
pub struct Sink {
    /// Listener address.
    pub address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Sink {
    /// Starts listening on a free loopback port.
    pub fn start() -> Result<Self> {
        let failed = |error: std::io::Error| Error::context("cannot listen", error);
        let listener = TcpListener::bind("127.0.0.1:0").map_err(failed)?;
        listener.set_nonblocking(true).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;

        let stop = Arc::new(AtomicBool::new(false));
        let thread_stop = stop.clone();
        let thread = std::thread::spawn(move || serve(&listener, &thread_stop));
        Ok(Self { address, stop, thread: Some(thread) })
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Clients have already seen any failure as a closed connection.
            let _ = thread.join();
        }
    }
}

fn serve(listener: &TcpListener, stop: &AtomicBool) -> Result<()> {
    let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    epoll.add(listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER_TOKEN))?;

    let mut sockets: Vec<Option<Socket>> = Vec::new();
    let mut scratch = vec![0; SCRATCH_BYTES];
    let mut events = [EpollEvent::empty(); 64];
    let mut response = response()?;
    while !stop.load(Ordering::Relaxed) {
        let count = wait_for_events(&epoll, &mut events, EpollTimeout::from(WAIT_MS))?;
        for event in &events[..count] {
            if event.data() == LISTENER_TOKEN {
                while let Ok((stream, address)) = listener.accept() {
                    let socket = Socket::new(Stream::new(stream, None), address)?;
                    epoll.add(&socket, EpollEvent::new(EpollFlags::EPOLLIN, sockets.len() as u64))?;
                    sockets.push(Some(socket));
                }
                continue;
            }

            let slot = &mut sockets[event.data() as usize];
            if let Some(socket) = slot
                && acknowledge(socket, &mut scratch, &mut response).is_err()
            {
                *slot = None;
            }
        }
    }
    Ok(())
}

/// Acknowledges the available requests without parsing their bodies.
fn acknowledge(socket: &mut Socket, scratch: &mut Vec<u8>, response: &mut [u8]) -> Result<()> {
    let mut responses = Vec::new();
    socket.read(scratch, |bytes| {
        let mut at = 0;
        while let Some(start) = bytes[at..].first_chunk::<REQUEST_START>() {
            let length = u32::from_be_bytes([start[0], start[1], start[2], start[3]]) as usize;
            let Some(rest) = (4 + length).checked_sub(REQUEST_START) else {
                return Err(Error::protocol("truncated request header"));
            };

            // Only the correlation id differs between responses.
            response[4..8].copy_from_slice(&start[8..12]);
            responses.extend_from_slice(response);

            at += REQUEST_START;
            if rest > bytes.len() - at {
                return Ok(ReadProgress { consumed: at, skip: rest, needed: REQUEST_START });
            }
            at += rest;
        }
        Ok(ReadProgress { consumed: at, skip: 0, needed: REQUEST_START })
    })?;

    let mut written = 0;
    while written < responses.len() {
        written += socket.write(&[IoSlice::new(&responses[written..])])?;
    }
    Ok(())
}

/// Encodes the canned Produce response.
fn response() -> Result<Vec<u8>> {
    let partitions = [PartitionProduceResponse::default()];
    let topics = [TopicProduceResponse { partition_responses: (&partitions).into(), ..Default::default() }];
    let response = ProduceResponse { responses: (&topics).into(), ..Default::default() };
    let frame = encode_response(0, ApiKey::Produce, PRODUCE_VERSION, &response).map_err(Error::other)?;
    Ok(frame.concat())
}
