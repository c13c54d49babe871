//! Background stdout writer, so that a slow reader does not block heartbeats.
//!
//! Chunks are written in order, and each is acknowledged after it is flushed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use corelog_client::driver::Waker;

use crate::output::{Output, OutputError};

/// Target chunk size: the default capacity of a pipe.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Queued bytes at which consuming pauses. May be exceeded by one fetch.
const WAITING_BYTES_MAX: usize = 4 * CHUNK_BYTES;

/// Formatted records and the position after them.
pub(super) struct Chunk {
    pub(super) text: Vec<u8>,
    pub(super) offset: PrintedOffset,
}

/// Acknowledges that all records below offset `next` were printed.
pub(super) struct PrintedOffset {
    pub(super) topic: Arc<str>,
    pub(super) partition: i32,
    pub(super) next: i64,
    pub(super) leader_epoch: i32,
}

/// Handle to the writer thread.
pub(super) struct Printer {
    chunks: Sender<Chunk>,
    written: Receiver<Result<PrintedOffset, OutputError>>,
    /// Size in bytes of each queued chunk, oldest first.
    waiting: VecDeque<usize>,
    waiting_bytes: usize,
}

impl Printer {
    /// Spawns the thread, which signals `waker` after each chunk.
    pub(super) fn start(waker: Waker) -> Self {
        let (chunks, receiver) = channel::<Chunk>();
        let (acks, written) = channel();

        std::thread::spawn(move || {
            let mut out = Output::new();
            for Chunk { text, offset } in receiver {
                let result = out.bytes(&text).and_then(|()| out.flush()).map(|()| offset);
                let failed = result.is_err();
                let should_exit = acks.send(result).is_err() || failed;
                waker.wake();
                if should_exit {
                    return;
                }
            }
        });
        Self { chunks, written, waiting: VecDeque::new(), waiting_bytes: 0 }
    }

    /// Queues a chunk.
    pub(super) fn print(&mut self, chunk: Chunk) {
        let bytes = size_of::<Chunk>() + chunk.text.len();
        self.waiting.push_back(bytes);
        self.waiting_bytes += bytes;
        // If the thread has exited, `take_written` returns its error.
        let _ = self.chunks.send(chunk);
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.waiting_bytes < WAITING_BYTES_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the next acknowledgement, without blocking.
    pub(super) fn take_written(&mut self) -> Result<Option<PrintedOffset>, OutputError> {
        let Ok(result) = self.written.try_recv() else { return Ok(None) };
        self.waiting_bytes -= self.waiting.pop_front().expect("an acknowledged chunk was queued");
        result.map(Some)
    }
}
