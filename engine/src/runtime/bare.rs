//! Minimal I/O loop over one file or socket. Benchmarks use it to measure the machine's limits on the broker's backend.
//!
//! A buffer is busy from the start of its operation until [`BareRing::wait`] returns it.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use corelog_wire::buffer::AlignedBuf;
use nix::libc;

use super::backend::IoBackend;
use super::ring::{Completion, Dispatch, Features, FileOp, Op, Ring, Token};

/// A ring with fixed buffers, on the backend chosen by [`IoBackend::detect`].
///
/// On a socket, at most one receive and one send may be in flight.
pub struct BareRing {
    ring: Ring,
    target: OwnedFd,
    buffers: Vec<AlignedBuf>,
    /// A send header for each buffer.
    messages: Vec<(libc::msghdr, libc::iovec)>,
    busy: Vec<bool>,
    completions: Vec<Completion>,
}

impl BareRing {
    /// Creates a ring for `target` with `buffers` buffers of `bytes` each, aligned for direct I/O.
    ///
    /// # Panics
    /// If `bytes` is zero or `buffers` is not in `1..=64`.
    pub fn new(target: OwnedFd, buffers: usize, bytes: usize) -> io::Result<Self> {
        assert!((1..=64).contains(&buffers) && bytes > 0, "{buffers} buffers of {bytes} bytes");
        let ring = Ring::new(Features { backend: IoBackend::detect(), ..Features::NEWEST }, 1)?;
        // SAFETY: All zeros is a valid `msghdr` and `iovec`.
        let messages = vec![unsafe { std::mem::zeroed() }; buffers];
        let busy = vec![false; buffers];
        let buffers = (0..buffers).map(|_| AlignedBuf::zeroed(bytes)).collect();
        Ok(Self { ring, target, buffers, messages, busy, completions: Vec::new() })
    }

    /// Starts writing a buffer at `offset` with `RWF_DSYNC`.
    pub fn write_durably(&mut self, buffer: usize, offset: u64) {
        let (fd, buf, len) = self.acquire(buffer);
        self.start(buffer, Op::File(FileOp::Write { fd, buf, len, offset, flags: libc::RWF_DSYNC }, Dispatch::COMMIT));
    }

    /// Starts filling a buffer from the socket. The result is short only at the end of the stream.
    pub fn receive(&mut self, buffer: usize) {
        let (fd, buf, len) = self.acquire(buffer);
        self.start(buffer, Op::RecvExact { fd, buf, len, expected: true });
    }

    /// Starts sending a whole buffer.
    pub fn send(&mut self, buffer: usize) {
        let (fd, buf, len) = self.acquire(buffer);
        let (header, vector) = &mut self.messages[buffer];
        *vector = libc::iovec { iov_base: buf.cast(), iov_len: len as usize };
        header.msg_iov = vector;
        header.msg_iovlen = 1;
        let op = Op::SendAll { fd, header, flags: libc::MSG_NOSIGNAL };
        self.start(buffer, op);
    }

    /// Waits for an operation and returns its buffer index and byte count.
    ///
    /// # Panics
    /// If no operation is in flight.
    pub fn wait(&mut self) -> io::Result<(usize, usize)> {
        assert!(self.busy.contains(&true), "no operation in flight");
        self.ring.wait(&mut self.completions)?;
        let completion = self.completions.remove(0);
        let Token::File(buffer) = completion.token else { unreachable!("`start` uses file tokens") };
        self.busy[buffer as usize] = false;
        Ok((buffer as usize, completion.outcome()? as usize))
    }

    /// Marks a buffer busy and returns the descriptor, address and length for its operation.
    fn acquire(&mut self, buffer: usize) -> (i32, *mut u8, u32) {
        assert!(!std::mem::replace(&mut self.busy[buffer], true), "buffer {buffer} is busy");
        let buffer = &mut self.buffers[buffer];
        (self.target.as_raw_fd(), buffer.as_mut_ptr(), u32::try_from(buffer.len()).expect("buffer is below 4 GiB"))
    }

    fn start(&mut self, buffer: usize, op: Op) {
        // SAFETY: The operation points to a busy buffer and its header, which are not used or freed until it completes.
        unsafe { self.ring.push(op, Token::File(buffer as u32)) };
    }
}

impl Drop for BareRing {
    fn drop(&mut self) {
        if self.ring.quiesce().is_none() {
            std::mem::forget((std::mem::take(&mut self.buffers), std::mem::take(&mut self.messages)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    #[test]
    fn receives_and_sends_whole_buffers() {
        let (near, mut far) = UnixStream::pair().unwrap();
        let mut ring = BareRing::new(near.into(), 2, 8192).unwrap();
        ring.receive(0);
        far.write_all(&[7; 5000]).unwrap();
        far.write_all(&[8; 5000]).unwrap();
        assert_eq!(ring.wait().unwrap(), (0, 8192));
        assert_eq!((ring.buffers[0][4999], ring.buffers[0][5000]), (7, 8));
        ring.send(0);
        assert_eq!(ring.wait().unwrap(), (0, 8192));
        let mut back = vec![0; 8192];
        far.read_exact(&mut back).unwrap();
        assert_eq!(back, ring.buffers[0][..]);
        ring.receive(1);
        drop(far);
        assert_eq!(ring.wait().unwrap(), (1, 10_000 - 8192));
    }

    #[test]
    fn writes_land_at_their_offsets() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut ring = BareRing::new(file.reopen().unwrap().into(), 2, 4096).unwrap();
        ring.buffers[1].fill(9);
        ring.write_durably(0, 0);
        ring.write_durably(1, 4096);
        let mut done = [ring.wait().unwrap(), ring.wait().unwrap()];
        done.sort_unstable();
        assert_eq!(done, [(0, 4096), (1, 4096)]);
        let written = std::fs::read(file.path()).unwrap();
        assert_eq!((written.len(), written[4095], written[4096]), (8192, 0, 9));
    }

    #[test]
    fn an_error_frees_the_buffer() {
        let (read_only, _writer) = std::io::pipe().unwrap();
        let mut ring = BareRing::new(read_only.into(), 1, 4096).unwrap();
        for _ in 0..2 {
            ring.write_durably(0, 0);
            assert!(ring.wait().is_err());
        }
    }
}
