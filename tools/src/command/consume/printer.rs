//! Background stdout writer, so that a slow reader does not block heartbeats.
//!
//! Chunks are written in order, and each is acknowledged after it is flushed.

use crate::output::{Output, OutputEnd};
use corelog_client::driver::Waker;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// Target chunk size: the default capacity of a pipe.
pub(super) const PIECE_BYTES: usize = 64 << 10;

/// Queued bytes at which consuming pauses. May be exceeded by one fetch.
const WAITING_BYTES_MAX: usize = 4 * PIECE_BYTES;

/// Formatted records and the position after them.
pub(super) struct Piece {
    pub(super) text: Vec<u8>,
    pub(super) shown: Shown,
}

/// Acknowledges that all records below offset `next` were printed.
pub(super) struct Shown {
    pub(super) topic: Arc<str>,
    pub(super) partition: i32,
    pub(super) next: i64,
    pub(super) leader_epoch: i32,
}

/// Handle to the writer thread.
pub(super) struct Printer {
    pieces: Sender<Piece>,
    written: Receiver<Result<Shown, OutputEnd>>,
    /// Size in bytes of each queued chunk, oldest first.
    waiting: VecDeque<usize>,
    waiting_bytes: usize,
}

impl Printer {
    /// Spawns the thread, which signals `waker` after each chunk.
    pub(super) fn start(waker: Waker) -> Self {
        let (pieces, coming) = channel::<Piece>();
        let (told, written) = channel();
        std::thread::spawn(move || {
            let mut out = Output::new();
            for Piece { text, shown } in coming {
                let result = out.bytes(&text).and_then(|()| out.flush()).map(|()| shown);
                let is_end = result.is_err();
                let is_over = told.send(result).is_err() || is_end;
                waker.wake();
                if is_over {
                    return;
                }
            }
        });
        Self { pieces, written, waiting: VecDeque::new(), waiting_bytes: 0 }
    }

    /// Queues a chunk.
    pub(super) fn print(&mut self, piece: Piece) {
        let bytes = size_of::<Piece>() + piece.text.len();
        self.waiting.push_back(bytes);
        self.waiting_bytes += bytes;
        // If the thread has exited, `take_written` returns its error.
        let _ = self.pieces.send(piece);
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting_bytes < WAITING_BYTES_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the next acknowledgement, without blocking.
    pub(super) fn take_written(&mut self) -> Result<Option<Shown>, OutputEnd> {
        let Ok(result) = self.written.try_recv() else { return Ok(None) };
        self.waiting_bytes -= self.waiting.pop_front().expect("an acknowledged chunk was queued");
        result.map(Some)
    }
}
