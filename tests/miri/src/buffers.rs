//! Scenarios for buffers that several threads share.

use std::thread;

use corelog_wire::buffer::{AlignedBuf, AppendBuf};

/// The chunk is dropped while its slices may still be in use, so any of the threads can free the memory.
pub(crate) fn slices_are_read_during_appends() {
    let mut chunk = AppendBuf::with_capacity_and_align(64, 64);

    thread::scope(|scope| {
        for byte in [1, 2] {
            let start = chunk.len();
            chunk.append(&[byte; 3]);
            let slice = chunk.slice(start..chunk.len());
            scope.spawn(move || assert_eq!(slice[..], [byte; 3]));
            chunk.append_zeros(1);
        }
        drop(chunk);
    });
}

/// Only the reference count orders the reader's last access before the overwrite.
pub(crate) fn reuse_waits_for_readers() {
    let mut chunk = AppendBuf::with_capacity_and_align(64, 64);
    chunk.append(b"old");
    let slice = chunk.slice(0..3);

    thread::scope(|scope| {
        scope.spawn(move || assert_eq!(&slice[..], b"old"));
        while !chunk.reuse() {
            thread::yield_now();
        }
        chunk.append(b"new");
    });
    assert_eq!(chunk.read(0..3), b"new");
}

pub(crate) fn last_reader_frees_a_frozen_buffer() {
    let mut buffer = AlignedBuf::with_capacity_and_align(64, 64);
    buffer.extend_from_slice(b"ab");
    let frozen = buffer.freeze();

    thread::scope(|scope| {
        for (index, byte) in [(0, b'a'), (1, b'b')] {
            let slice = frozen.slice(index..=index);
            scope.spawn(move || assert_eq!(slice[..], [byte]));
        }
        drop(frozen);
    });
}
