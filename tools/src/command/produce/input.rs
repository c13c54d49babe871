//! Reads the lines of `corelog produce` on a thread, so that slow input does not block the client.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use corelog_client::driver::Waker;

use crate::exit::Failure;
use crate::interrupt::Interrupt;
use crate::size;

/// Size of one read from the input.
const BLOCK_BYTES: usize = 256 << 10;

/// Capacity of the input queue, in blocks.
const BLOCKS_WAITING_MAX: usize = 8;

/// Maximum line length, well above any broker's record size limit.
const LINE_BYTES_MAX: usize = 128 << 20;

/// A message from the input thread.
pub(super) enum Input {
    /// Complete lines. Only the last line of the input may lack its newline.
    Lines(Vec<u8>),
    End,
    Failed(InputError),
}

/// The reason that the input was not read to its end.
#[derive(Debug, thiserror::Error)]
pub(super) enum InputError {
    #[error("{0} cannot be read: {1}")]
    Read(String, std::io::Error),
    #[error("{0} has a line longer than {limit}", limit = size::show(LINE_BYTES_MAX as u64))]
    LineTooLong(String),
    #[error("line {line} does not contain the key separator {separator:?}")]
    MissingSeparator { line: u64, separator: String },
    #[error("line {line}: {reason}")]
    Schema { line: u64, reason: String },
    #[error("interrupted before the end of {0}")]
    Interrupted(PathBuf),
}

/// A file or standard input.
pub(super) struct Source {
    reader: Box<dyn Read + Send>,
    /// Its name in error messages.
    name: String,
}

impl Source {
    /// Opens the file at `path`, or standard input if there is none.
    pub(super) fn open(path: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = path else {
            return Ok(Self { reader: Box::new(std::io::stdin()), name: "standard input".to_owned() });
        };
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| Failure::new(format!("{name} cannot be read: {error}")))?;
        Ok(Self { reader: Box::new(file), name })
    }

    /// Spawns the thread, which signals `waker` after each message. After Ctrl-C, it ends without [`Input::End`].
    pub(super) fn start(self, waker: Waker, interrupt: Interrupt) -> Receiver<Input> {
        let (sender, receiver) = sync_channel(BLOCKS_WAITING_MAX);
        std::thread::spawn(move || {
            if let Some(last) = self.read_lines(&sender, &waker, &interrupt) {
                // The receiver is gone if a delivery has failed.
                let _ = sender.send(last);
                waker.wake();
            }
        });
        receiver
    }

    /// Sends blocks of lines. Returns the message that ends the input, unless the command stops first.
    fn read_lines(mut self, lines: &SyncSender<Input>, waker: &Waker, interrupt: &Interrupt) -> Option<Input> {
        let mut buffer = Vec::new();
        while !interrupt.is_set() {
            let begin = buffer.len();
            buffer.resize(begin + BLOCK_BYTES, 0);
            let read = match self.reader.read(&mut buffer[begin..]) {
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {
                    buffer.truncate(begin);
                    continue;
                }
                Err(error) => return Some(Input::Failed(InputError::Read(self.name, error))),
            };
            buffer.truncate(begin + read);

            // An incomplete last line stays in the buffer.
            let complete_len = match buffer[begin..].iter().rposition(|byte| *byte == b'\n') {
                Some(end) => begin + end + 1,
                None if read == 0 => buffer.len(),
                None if buffer.len() > LINE_BYTES_MAX => {
                    return Some(Input::Failed(InputError::LineTooLong(self.name)));
                }
                None => 0,
            };
            let rest = buffer.split_off(complete_len);
            let block = std::mem::replace(&mut buffer, rest);

            if !block.is_empty() && lines.send(Input::Lines(block)).is_err() {
                return None;
            }
            if read == 0 {
                return Some(Input::End);
            }
            waker.wake();
        }
        None
    }
}
