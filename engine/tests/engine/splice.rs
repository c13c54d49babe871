//! Sending file ranges with `splice`: ordering, slow clients, errors and descriptor leaks.

use std::io::Read;
use std::path::Path;
use std::time::Instant;

use crate::echo::{EchoServer, HEAD, SEGMENT, SEPARATOR, request};
use crate::reactor::{long_timeouts, short_timeouts};
use crate::{on_each_backend, sleep_until};
use corelog_engine::reactor::ReactorConfig;
use corelog_engine::runtime::ring::Features;

const MIB: usize = 1 << 20;
const SEGMENT_BYTES: usize = 24 * MIB + 12_345;

/// Starts a reactor with a random segment file and returns the file's contents.
fn start(config: ReactorConfig) -> (EchoServer, Vec<u8>) {
    let server = EchoServer::start(config);
    let mut bytes = vec![0; SEGMENT_BYTES];
    fastrand::Rng::with_seed(11).fill(&mut bytes);
    std::fs::write(server.directory().join(SEGMENT), &bytes).unwrap();
    (server, bytes)
}

fn splice_request(ranges: &[(usize, usize)]) -> Vec<u8> {
    let mut frame = request(b'S', HEAD);
    for (position, len) in ranges {
        frame.extend((*position as u64).to_be_bytes());
        frame.extend((*len as u32).to_be_bytes());
    }
    frame
}

fn expected(segment: &[u8], ranges: &[(usize, usize)]) -> Vec<u8> {
    ranges
        .iter()
        .flat_map(|&(position, len)| [&segment[position..position + len], SEPARATOR])
        .collect::<Vec<_>>()
        .concat()
}

/// Counts the open descriptors whose target contains `pattern`.
fn open(pattern: &str) -> usize {
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
    let names = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    names.filter(|name| name.to_string_lossy().contains(pattern)).count()
}

fn open_in(directory: &Path) -> usize {
    open(directory.join(SEGMENT).to_str().unwrap())
}

/// Waits for the asynchronous closes of the segment.
fn await_closed(server: &EchoServer) {
    corelog_harness::wait_until("the segment is closed", || open_in(server.directory()) == 0);
}

#[test]
fn ranges_arrive_complete_and_in_order() {
    for features in Features::ALL {
        let (server, segment) = start(ReactorConfig { features, ..ReactorConfig::default() });
        let mut client = server.connect();
        let mut call = |ranges: &[(usize, usize)]| {
            assert!(client.call(&splice_request(ranges)) == expected(&segment, ranges), "{ranges:?}");
            // Framing is intact afterwards.
            assert_eq!(client.call(&request(b'E', 50)), request(b'E', 50));
        };
        call(&[(0, 1)]);
        call(&[(SEGMENT_BYTES - 1, 1)]);
        call(&[(0, SEGMENT_BYTES)]);
        for len in [4095, 4096, 4097, 65_535, 65_537, MIB - 1, MIB, MIB + 1, 3 * MIB + 17] {
            call(&[(0, len)]);
            call(&[(4095, len), (1, 1), (7 * MIB + 3, len)]);
        }
        let mut random = fastrand::Rng::with_seed(5);
        for _ in 0..200 {
            let count = 1 + random.usize(..6);
            let ranges: Vec<_> = (0..count)
                .map(|_| {
                    let bound = [10, 5_000, 100_000, 2 * MIB][random.usize(..4)];
                    (random.usize(..SEGMENT_BYTES - 2 * MIB), 1 + random.usize(..bound))
                })
                .collect();
            call(&ranges);
        }
        await_closed(&server);
        assert_eq!(server.stop().connections.faulty, 0);
    }
}

#[test]
fn idle_connections_hold_no_pipe() {
    on_each_backend(|| {
        let pipes = open("pipe:");
        let (server, segment) = start(ReactorConfig::default());
        let mut clients: Vec<_> = (0..30).map(|_| server.connect()).collect();
        for round in 0..5 {
            let ranges = |index: usize| [((index * 31 + round) * 1000, 2 * MIB + index), (index, 100)];
            for (index, client) in clients.iter_mut().enumerate() {
                client.send(&splice_request(&ranges(index)));
            }
            for (index, client) in clients.iter_mut().enumerate() {
                assert!(client.receive() == expected(&segment, &ranges(index)), "connection {index}");
            }
        }
        await_closed(&server);
        assert!(open("pipe:") <= pipes + 2 * 8, "only a few are kept");
        server.stop();
        assert_eq!(open("pipe:"), pipes);
    });
}

#[test]
fn slow_reader_gets_a_deleted_file() {
    on_each_backend(|| {
        let (server, segment) = start(long_timeouts());
        let mut client = server.connect();
        let mut other = server.connect();
        client.send(&splice_request(&[(0, SEGMENT_BYTES)]));
        let begin = Instant::now();
        let mut length = [0; 4];
        client.0.read_exact(&mut length).unwrap();
        assert_eq!(u32::from_be_bytes(length) as usize, SEGMENT_BYTES + SEPARATOR.len());
        client.send(&request(b'E', 20));
        std::fs::remove_file(server.directory().join(SEGMENT)).unwrap();
        let mut bytes = vec![0; SEGMENT_BYTES + SEPARATOR.len()];
        for (step, piece) in bytes.chunks_mut(MIB).enumerate() {
            client.0.read_exact(piece).unwrap();
            other.counts();
            sleep_until(begin, (step as u64 + 1) * 200);
        }
        assert!(bytes == expected(&segment, &[(0, SEGMENT_BYTES)]));
        assert_eq!(client.receive(), request(b'E', 20));
        await_closed(&server);
        let counts = server.stop();
        assert_eq!(counts.connections.faulty, 0);
    });
}

#[test]
fn stalled_readers_release_files_and_pipes() {
    on_each_backend(|| {
        let pipes = open("pipe:");
        let (server, _) = start(short_timeouts());
        let mut other = server.connect();
        let mut clients: Vec<_> = (0..12).map(|_| server.connect()).collect();
        for client in &mut clients {
            client.send(&splice_request(&[(0, SEGMENT_BYTES), (5, 100)]));
        }
        other.await_counts(|[open, closed, _]| (open, closed) == (1, 12));
        await_closed(&server);
        assert!(open("pipe:") <= pipes + 2 * 8, "a pipe with bytes in it is closed");
        assert_eq!(other.failed(), 0);
        assert_eq!(server.stop().connections.faulty, 12);
    });
}

#[test]
fn stalled_readers_do_not_exhaust_the_pipes() {
    on_each_backend(|| {
        let pipes = open("pipe:");
        let (server, segment) = start(long_timeouts());
        let mut stalled: Vec<_> = (0..20).map(|_| server.connect()).collect();
        for (index, client) in stalled.iter_mut().enumerate() {
            client.send(&splice_request(&[(index, 12 * MIB)]));
            client.0.peek(&mut [0]).unwrap();
        }
        assert!(server.connect().call(&splice_request(&[(1, 20 * MIB)])) == expected(&segment, &[(1, 20 * MIB)]));
        assert!(open("pipe:") <= pipes + 2 * 8);
        // The contents of their discarded pipes are sent again.
        for (index, client) in stalled.iter_mut().enumerate() {
            assert!(client.receive() == expected(&segment, &[(index, 12 * MIB)]), "connection {index}");
        }
        assert_eq!(server.stop().connections.faulty, 0);
    });
}

#[test]
fn disconnect_during_splice_leaks_nothing() {
    on_each_backend(|| {
        let pipes = open("pipe:");
        let (server, segment) = start(ReactorConfig::default());
        let mut other = server.connect();
        for round in 0..20 {
            let mut client = server.connect();
            client.send(&splice_request(&[(0, 100), (round, SEGMENT_BYTES - round)]));
            let mut some = vec![0; round * 50_000];
            client.0.read_exact(&mut some).unwrap();
            drop(client);
            assert!(other.call(&splice_request(&[(round, MIB)])) == expected(&segment, &[(round, MIB)]));
        }
        other.await_counts(|[open, closed, _]| (open, closed) == (1, 20));
        await_closed(&server);
        server.stop();
        assert_eq!(open("pipe:"), pipes);
    });
}

#[test]
fn short_file_fails_the_response() {
    on_each_backend(|| {
        let (server, segment) = start(ReactorConfig::default());
        let mut other = server.connect();
        for (index, ranges) in
            [[(SEGMENT_BYTES - 10, 11), (0, 5)], [(SEGMENT_BYTES, 5), (0, 5)], [(5, 100), (MIB, SEGMENT_BYTES)]]
                .into_iter()
                .enumerate()
        {
            let mut client = server.connect();
            client.send(&splice_request(&ranges));
            let mut received = Vec::new();
            // The connection may end with a reset.
            let _ = client.0.read_to_end(&mut received);
            let declared_len: usize = ranges.iter().map(|(_, len)| len + SEPARATOR.len()).sum();
            assert!(received.len() < 4 + declared_len, "the response should be truncated");
            assert_eq!(other.failed(), index as u64 + 1);
        }
        assert!(other.call(&splice_request(&[(3, 4)])) == expected(&segment, &[(3, 4)]));
        await_closed(&server);
        assert_eq!(server.stop().connections.faulty, 3);
    });
}

#[test]
fn shutdown_flushes_file_ranges() {
    on_each_backend(|| {
        let (server, segment) = start(ReactorConfig::default());
        let mut client = server.connect();
        client.send(&splice_request(&[(0, SEGMENT_BYTES)]));
        let mut first = [0; 4];
        client.0.read_exact(&mut first).unwrap();
        server.handle.stop();
        let mut bytes = vec![0; u32::from_be_bytes(first) as usize];
        client.0.read_exact(&mut bytes).unwrap();
        assert!(bytes == expected(&segment, &[(0, SEGMENT_BYTES)]));
        drop(client);
        server.exit();
    });
}
