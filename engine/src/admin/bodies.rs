//! The memory of a REST service's request and response bodies.
//!
//! The client decides how long a transfer takes. When the memory is used up, the address that holds the most therefore loses its
//! largest transfer, which may be the one that asks for more. A request that is being handled is never dropped.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

/// The size of the parts in which a connection takes a response. It buffers a few, which are not counted.
pub(super) const CHUNK_BYTES: usize = 16 << 10;

/// A transfer has lost its memory.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the memory for bodies is used up")]
pub(super) struct Evicted;

/// A handle to the memory of one service.
#[derive(Clone, Debug)]
pub(super) struct BodyMemory(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    free_bytes: usize,
    next_id: u64,
    /// The buffers are kept here, so that an eviction frees one without waiting for its connection.
    transfers: BTreeMap<u64, Buffer>,
}

#[derive(Debug)]
struct Buffer {
    address: IpAddr,
    expected_bytes: usize,
    bytes: Vec<u8>,
}

impl State {
    /// Returns the transfer to evict so that `requester` can grow. Of equal ones it is the newest, so that the others finish.
    fn select_victim(&self, requester: u64, growth: usize) -> u64 {
        let mut held = HashMap::from([(self.transfers[&requester].address, growth)]);
        for buffer in self.transfers.values() {
            *held.entry(buffer.address).or_default() += buffer.bytes.len();
        }

        let candidates = self.transfers.iter().filter(|(id, buffer)| **id == requester || !buffer.bytes.is_empty());
        let victim = candidates.max_by_key(|(id, it)| (held[&it.address], it.expected_bytes.max(it.bytes.len()), **id));
        *victim.expect("the requester is a candidate").0
    }

    fn remove(&mut self, id: u64) {
        if let Some(buffer) = self.transfers.remove(&id) {
            self.free_bytes += buffer.bytes.len();
        }
    }
}

impl BodyMemory {
    pub(super) fn new(bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(State { free_bytes: bytes, next_id: 0, transfers: BTreeMap::new() })))
    }

    /// Starts an empty transfer. `expected_bytes` reserves nothing, so a client cannot hold memory by announcing a length.
    pub(super) fn begin(&self, address: IpAddr, expected_bytes: usize) -> Transfer {
        let mut state = self.state();
        let id = state.next_id;
        state.next_id += 1;
        state.transfers.insert(id, Buffer { address, expected_bytes, bytes: Vec::new() });
        Transfer { memory: self.clone(), id, length: 0, sent: 0 }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A body that is being received or sent.
pub(super) struct Transfer {
    memory: BodyMemory,
    id: u64,
    length: usize,
    sent: usize,
}

impl Transfer {
    pub(super) fn length(&self) -> usize {
        self.length
    }

    /// Appends `data`, and evicts transfers if that needs room.
    pub(super) fn append(&mut self, data: &[u8]) -> Result<(), Evicted> {
        let mut state = self.memory.state();
        while state.free_bytes < data.len() && state.transfers.contains_key(&self.id) {
            let victim = state.select_victim(self.id, data.len());
            state.remove(victim);
        }

        state.transfers.get_mut(&self.id).ok_or(Evicted)?.bytes.extend_from_slice(data);
        state.free_bytes -= data.len();
        self.length += data.len();
        Ok(())
    }

    /// Ends an upload. Its memory stays in use until the result is dropped.
    pub(super) fn finish(self) -> Result<Bytes, Evicted> {
        let buffer = self.memory.state().transfers.remove(&self.id).ok_or(Evicted)?;
        Ok(Bytes::from_owner(Received { memory: self.memory.clone(), bytes: buffer.bytes }))
    }

    fn next_chunk(&mut self) -> Result<Bytes, Evicted> {
        let state = self.memory.state();
        let rest = &state.transfers.get(&self.id).ok_or(Evicted)?.bytes[self.sent..];
        let chunk = Bytes::copy_from_slice(&rest[..rest.len().min(CHUNK_BYTES)]);
        self.sent += chunk.len();
        Ok(chunk)
    }
}

impl Body for Transfer {
    type Data = Bytes;
    type Error = Evicted;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Evicted>>> {
        if self.sent == self.length {
            return Poll::Ready(None);
        }
        Poll::Ready(Some(self.next_chunk().map(Frame::data)))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact((self.length - self.sent) as u64)
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.memory.state().remove(self.id);
    }
}

/// A complete request body.
struct Received {
    memory: BodyMemory,
    bytes: Vec<u8>,
}

impl AsRef<[u8]> for Received {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.memory.state().free_bytes += self.bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(memory: &BodyMemory, host: u8, bytes: usize) -> Result<Transfer, Evicted> {
        let mut transfer = memory.begin([10, 0, 0, host].into(), bytes);
        transfer.append(&vec![host; bytes])?;
        Ok(transfer)
    }

    #[test]
    fn largest_holder_loses_its_largest_transfer() {
        let memory = BodyMemory::new(100);
        let mut held = [(1, 20), (1, 25), (1, 20), (2, 35)].map(|(host, bytes)| store(&memory, host, bytes).unwrap());
        assert!(store(&memory, 1, 25).is_err());

        assert!(store(&memory, 3, 25).is_ok());
        assert_eq!(held.each_mut().map(|it| it.next_chunk().is_ok()), [true, false, true, true]);
        assert_eq!(held[1].append(&[1]), Err(Evicted));

        drop(held);
        assert_eq!(memory.state().free_bytes, 100);
    }

    #[test]
    fn complete_request_keeps_its_memory() {
        let memory = BodyMemory::new(100);
        let request = store(&memory, 1, 100).unwrap().finish().unwrap();
        assert!(store(&memory, 2, 1).is_err());

        drop(request);
        assert!(store(&memory, 2, 100).is_ok());
    }
}
