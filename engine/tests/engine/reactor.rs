//! A single reactor over loopback: framing, limits, timeouts and shutdown.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;

use corelog_base::config::BrokerConfig;
use corelog_engine::reactor::{ConnectionLimits, Exit, ReactorConfig};
use corelog_engine::runtime::ring::Features;
use corelog_engine::sasl::Sasl;

use crate::echo::{Client, EchoServer, HEAD, request};
use crate::{on_each_backend, sleep_until};

const MIB: usize = 1 << 20;

pub(crate) fn short_timeouts() -> ReactorConfig {
    let connections = ConnectionLimits {
        input_stall_us: 300_000,
        pressure_stall_us: 100_000,
        output_stall_us: 300_000,
        ..ConnectionLimits::default()
    };
    ReactorConfig { connections, ..ReactorConfig::default() }
}

/// Timeouts for slow clients, long enough to tolerate scheduling delays in the test.
pub(crate) fn long_timeouts() -> ReactorConfig {
    let connections =
        ConnectionLimits { input_stall_us: 3_000_000, output_stall_us: 3_000_000, ..short_timeouts().connections };
    ReactorConfig { connections, ..ReactorConfig::default() }
}

/// Sends while another thread receives.
fn pipeline(server: &EchoServer, frames: &[Vec<u8>]) {
    let mut client = server.connect();
    let mut sender = Client(client.0.try_clone().unwrap());
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut bytes = Vec::new();
            for frame in frames {
                bytes.extend((frame.len() as u32).to_be_bytes());
                bytes.extend_from_slice(frame);
            }
            sender.0.write_all(&bytes).unwrap();
        });
        for (index, frame) in frames.iter().enumerate() {
            assert!(client.receive() == *frame, "response {index} of {} bytes", frame.len());
        }
    });
}

#[test]
fn pipelined_responses_keep_their_order() {
    for features in Features::ALL {
        let server = EchoServer::start(ReactorConfig { features, ..ReactorConfig::default() });
        std::thread::scope(|scope| {
            for connection in 0..3 {
                let server = &server;
                scope.spawn(move || {
                    let frames: Vec<_> =
                        (0..10_000).map(|index| request(b'E', HEAD + (index * 7 + connection) % 200)).collect();
                    pipeline(server, &frames);
                });
            }
        });
        let counts = server.stop();
        assert_eq!((counts.connections.accepted, counts.connections.frames), (3, 30_000));
    }
}

#[test]
#[ignore = "full tier"]
fn frames_of_every_size_arrive_whole() {
    for features in Features::ALL {
        let server = EchoServer::start(ReactorConfig { features, ..ReactorConfig::default() });
        let around = |size: usize| [size - 5, size - 4, size - 3, size, size + 1];
        let mut sizes: Vec<_> =
            [16 << 10, 32 << 10, 64 << 10, 256 << 10, MIB, 2 * MIB].into_iter().flat_map(around).collect();
        sizes.extend([HEAD, 10 * MIB, 20, 40 * MIB, HEAD, 99 * MIB, 100, 70_000, 70_000]);
        pipeline(&server, &sizes.iter().map(|&size| request(b'E', size)).collect::<Vec<_>>());
        pipeline(
            &server,
            &[request(b'M', 50_000), request(b'E', 9), request(b'M', 3)].map(|mut frame| {
                frame.resize(frame.len().max(HEAD), 1);
                frame
            }),
        );
        let mut random = fastrand::Rng::with_seed(7);
        let mixed: Vec<_> = (0..2_000)
            .map(|_| {
                let bound = [64, 2_000, 20_000, 200_000][random.usize(..4)];
                request(b'E', HEAD + random.usize(..bound))
            })
            .collect();
        pipeline(&server, &mixed);
        server.stop();
    }
}

#[test]
fn request_arrives_byte_by_byte() {
    on_each_backend(|| {
        let server = EchoServer::start(ReactorConfig::default());
        for size in [HEAD, 100, 17_000] {
            let mut client = server.connect();
            let frame = request(b'E', size);
            // After a large frame, the second round uses the length-prefix receive mode.
            for _ in 0..2 {
                let mut bytes = (size as u32).to_be_bytes().to_vec();
                bytes.extend_from_slice(&frame);
                let (slow, rest) = bytes.split_at(200.min(bytes.len()));
                for byte in slow {
                    client.0.write_all(&[*byte]).unwrap();
                    // A round trip on another connection ensures that the reactor has run.
                    if size == 100 {
                        server.connect().counts();
                    }
                }
                client.0.write_all(rest).unwrap();
                assert_eq!(client.receive(), frame);
            }
        }
        server.stop();
    });
}

#[test]
fn invalid_length_closes_only_that_connection() {
    on_each_backend(|| {
        let server = EchoServer::start(ReactorConfig::default());
        let mut other = server.connect();
        for length in [-1, i32::MIN, i32::MAX, 100 * MIB as i32 + 1, 0, 7] {
            let mut client = server.connect();
            assert_eq!(client.call(&request(b'E', 20)), request(b'E', 20));
            client.0.write_all(&length.to_be_bytes()).unwrap();
            assert!(client.is_closed(), "{length}");
            assert_eq!(other.call(&request(b'E', 30)), request(b'E', 30));
            // The same where the length is received by itself.
            let mut client = server.connect();
            client.call(&request(b'E', 40_000));
            client.0.write_all(&length.to_be_bytes()).unwrap();
            assert!(client.is_closed(), "{length} after a large frame");
        }
        assert_eq!(server.stop().connections.faulty, 12);
    });
}

#[test]
fn garbage_does_not_affect_other_connections() {
    on_each_backend(|| {
        let server = EchoServer::start(short_timeouts());
        let mut other = server.connect();
        let mut random = fastrand::Rng::with_seed(3);
        let mut connections = Vec::new();
        for _ in 0..200 {
            let mut client = server.connect();
            let garbage: Vec<u8> = (0..random.usize(..40_000)).map(|_| random.usize(..256) as u8).collect();
            match client.0.write_all(&garbage) {
                Ok(()) => {}
                Err(error) => {
                    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}")
                }
            }
            connections.push(client);
            assert_eq!(other.call(&request(b'E', 99)), request(b'E', 99));
        }
        drop(connections);
        other.await_counts(|[open, closed, _]| (open, closed) == (1, 200));
        server.stop();
    });
}

#[test]
fn stalled_request_times_out() {
    on_each_backend(|| {
        let server = EchoServer::start(short_timeouts());
        let mut other = server.connect();
        let starts: [&[u8]; 4] =
            [&[0, 0], &[0, 0, 0, 50, 1, 2, 3], &[0, 16, 0, 0, 1, 2, 3], &[&[0, 16, 0, 0][..], &[7; 100_000]].concat()];
        let mut clients: Vec<_> = starts
            .iter()
            .map(|start| {
                let mut client = server.connect();
                client.0.write_all(start).unwrap();
                client
            })
            .collect();
        let mut idle = server.connect();
        assert_eq!(idle.call(&request(b'E', 10)), request(b'E', 10));
        for client in &mut clients {
            assert!(client.is_closed());
        }
        other.await_counts(|[open, closed, _]| (open, closed) == (2, 4));
        assert_eq!(idle.call(&request(b'E', 11)), request(b'E', 11), "an idle connection stays");
        assert_eq!(server.stop().connections.faulty, 4);
    });
}

#[test]
fn slow_sender_is_not_closed() {
    on_each_backend(|| {
        let server = EchoServer::start(long_timeouts());
        let mut client = server.connect();
        let mut other = server.connect();
        let frame = request(b'E', 200_000);
        client.0.write_all(&(frame.len() as u32).to_be_bytes()).unwrap();
        let start = std::time::Instant::now();
        let mut pieces = frame.chunks(8_000);
        // The whole transfer exceeds the stall timeout, but each step is well within it.
        for step in 1..=25 {
            client.0.write_all(pieces.next().unwrap()).unwrap();
            other.counts();
            sleep_until(start, step * 200);
        }
        assert_eq!(client.receive(), frame);
        server.stop();
    });
}

#[test]
fn stalled_reader_times_out() {
    on_each_backend(|| {
        let server = EchoServer::start(short_timeouts());
        let mut other = server.connect();
        let mut readers: Vec<_> = (0..4)
            .map(|_| {
                let mut client = server.connect();
                let mut bulk_request = request(b'B', HEAD);
                bulk_request.extend((64 * MIB as u32).to_be_bytes());
                client.send(&bulk_request);
                client
            })
            .collect();
        other.await_counts(|[open, closed, _]| (open, closed) == (1, 4));
        for client in &mut readers {
            let mut all = Vec::new();
            let _ = std::io::Read::read_to_end(&mut client.0, &mut all);
            assert!(all.len() < 64 * MIB, "the response should be truncated");
        }
        assert_eq!(server.stop().connections.faulty, 4);
    });
}

#[test]
fn stalled_reader_is_evicted_once_the_read_memory_is_exhausted() {
    on_each_backend(|| {
        let never = 3_600_000_000;
        let connections = ConnectionLimits { pressure_stall_us: never, output_stall_us: never, ..Default::default() };
        let server = EchoServer::start(ReactorConfig { connections, ..ReactorConfig::default() });
        let with_size = |kind, bytes: usize| [request(kind, HEAD), (bytes as u32).to_be_bytes().into()].concat();
        let [mut other, mut stalled] = [server.connect(), server.connect()];
        stalled.send(&with_size(b'B', 64 * MIB));
        other.call(&with_size(b'U', 2 * connections.unsent_pressure_bytes - 1));
        sleep_until(std::time::Instant::now(), 1_500);
        other.await_counts(|[open, closed, _]| (open, closed) == (2, 0));
        other.call(&with_size(b'U', 2 * connections.unsent_pressure_bytes));
        other.await_counts(|[open, closed, _]| (open, closed) == (1, 1));
        assert_eq!(server.stop().connections.faulty, 1);
    });
}

#[test]
fn slow_reader_is_not_closed() {
    on_each_backend(|| {
        let server = EchoServer::start(long_timeouts());
        let mut client = server.connect();
        let mut other = server.connect();
        let mut bulk_request = request(b'B', HEAD);
        bulk_request.extend((24 * MIB as u32).to_be_bytes());
        client.send(&bulk_request);
        let start = std::time::Instant::now();
        let mut piece = vec![0; MIB];
        std::io::Read::read_exact(&mut client.0, &mut piece[..4]).unwrap();
        for step in 1..=24 {
            std::io::Read::read_exact(&mut client.0, &mut piece).unwrap();
            other.counts();
            sleep_until(start, step * 200);
        }
        assert_eq!(client.call(&request(b'E', 20)), request(b'E', 20));
        assert_eq!(server.stop().connections.faulty, 0);
    });
}

#[test]
fn unsent_limit_closes_the_connection() {
    on_each_backend(|| {
        let mut config = ReactorConfig::default();
        config.connections.unsent_bytes_max = 16 * MIB;
        let server = EchoServer::start(config);
        let mut client = server.connect();
        let mut bulk_request = request(b'B', HEAD);
        bulk_request.extend((12 * MIB as u32).to_be_bytes());
        for _ in 0..3 {
            client.send(&bulk_request);
        }
        server.connect().await_counts(|[open, closed, _]| (open, closed) == (1, 1));
        server.stop();
    });
}

#[test]
fn requests_wait_for_frame_memory() {
    on_each_backend(|| {
        let config =
            ReactorConfig { frame_memory_bytes: 24 * MIB, request_bytes_max: 10 * MIB, ..ReactorConfig::default() };
        let server = EchoServer::start(config);
        std::thread::scope(|scope| {
            for _ in 0..12 {
                let server = &server;
                scope.spawn(move || {
                    let mut client = server.connect();
                    let mut sender = Client(client.0.try_clone().unwrap());
                    let frame = request(b'E', 8 * MIB);
                    std::thread::scope(|scope| {
                        scope.spawn(|| (0..3).for_each(|_| sender.send(&frame)));
                        (0..3).for_each(|_| assert!(client.receive() == frame));
                    });
                });
            }
        });
        assert_eq!(server.stop().connections.frames, 36);
    });
}

#[test]
fn partial_request_limit_evicts_the_slowest() {
    on_each_backend(|| {
        let mut config = ReactorConfig::default();
        config.connections.unfinished_bytes_max = 100_000;
        let server = EchoServer::start(config);
        let mut other = server.connect();
        let mut start = 16_000u32.to_be_bytes().to_vec();
        start.extend([1; 10_000]);
        let mut clients: Vec<_> = (0..30)
            .map(|_| {
                let mut client = server.connect();
                client.0.write_all(&start).unwrap();
                client
            })
            .collect();
        other.await_counts(|[open, closed, _]| (open, closed) == (10, 21));
        assert_eq!(other.call(&request(b'E', 16_000)), request(b'E', 16_000));
        clients.clear();
        other.await_counts(|[open, ..]| open == 1);
        server.stop();
    });
}

#[test]
fn unfinished_logins_neither_delay_nor_evict_authenticated_clients() {
    on_each_backend(|| {
        let mut broker = BrokerConfig::default();
        broker.set("listeners", "SASL_PLAINTEXT://:1").unwrap();
        broker.set("sasl.enabled.mechanisms", "SCRAM-SHA-256").unwrap();
        let connections = ConnectionLimits {
            unfinished_bytes_max: 100_000,
            input_stall_us: 3_600_000_000,
            pressure_stall_us: 3_600_000_000,
            ..ConnectionLimits::default()
        };
        let sasl = Sasl::start(&broker).unwrap();
        let config = ReactorConfig { connections, sasl, frame_memory_bytes: 4 * MIB, ..ReactorConfig::default() };
        let server = EchoServer::start(config);
        let [mut user, mut observer] = [server.connect(), server.connect()];
        user.call(&request(b'A', HEAD));
        observer.call(&request(b'A', HEAD));
        let frame = request(b'E', 10_000);
        user.0.write_all(&[&10_000u32.to_be_bytes(), &frame[..5_000]].concat()).unwrap();
        observer.counts();
        let start = [&65_000u32.to_be_bytes()[..], &[1; 10_000]].concat();
        let mut strangers: Vec<_> = (0..100).map(|_| server.connect()).collect();
        strangers.iter_mut().for_each(|stranger| stranger.0.write_all(&start).unwrap());
        // 65 have a buffer, and 9 can wait for one.
        observer.await_counts(|[_, closed, _]| closed >= 20);
        user.0.write_all(&frame[5_000..]).unwrap();
        assert!(user.receive() == frame);
        assert!(user.call(&request(b'E', 500_000)) == request(b'E', 500_000));
        drop(strangers);
        observer.await_counts(|[open, ..]| open == 2);
        assert!(server.connect().call(&request(b'A', 60_000)) == request(b'A', 60_000), "a large token");
        server.stop();
    });
}

#[test]
fn more_connections_than_receive_buffers() {
    on_each_backend(|| {
        let server = EchoServer::start(ReactorConfig { receive_buffers: 2, ..ReactorConfig::default() });
        let mut clients: Vec<_> = (0..64).map(|_| server.connect()).collect();
        let frame = request(b'E', 12_000);
        for _ in 0..5 {
            clients.iter_mut().for_each(|client| client.send(&frame));
            clients.iter_mut().for_each(|client| assert!(client.receive() == frame));
        }
        server.stop();
    });
}

#[test]
fn paused_input_loses_no_frames() {
    on_each_backend(|| {
        let server = EchoServer::start(ReactorConfig::default());
        let frames: Vec<_> = (0..60)
            .map(|index| request(if index % 3 == 0 { b'P' } else { b'E' }, [20, 300, 50_000][index / 2 % 3]))
            .collect();
        pipeline(&server, &frames);
        server.stop();
    });
}

#[test]
fn close_flushes_the_last_response() {
    on_each_backend(|| {
        let server = EchoServer::start(ReactorConfig::default());
        let mut other = server.connect();
        for size in [HEAD, 5_000, 3 * MIB] {
            let mut client = server.connect();
            client.send(&request(b'C', size));
            // Input after the close is discarded without resetting the connection.
            client.send(&request(b'E', 100));
            assert_eq!(client.receive(), request(b'C', size));
            assert!(client.is_closed());
        }
        other.await_counts(|[open, closed, _]| (open, closed) == (1, 3));
        server.stop();
    });
}

#[test]
fn half_closed_client_gets_its_response() {
    on_each_backend(|| {
        let server = EchoServer::start(ReactorConfig::default());
        let mut client = server.connect();
        let mut bulk_request = request(b'B', HEAD);
        bulk_request.extend((8 * MIB as u32).to_be_bytes());
        client.send(&bulk_request);
        client.0.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(client.receive().len(), 8 * MIB);
        assert!(client.is_closed());
        server.connect().await_counts(|[open, closed, _]| (open, closed) == (1, 1));
        server.stop();
    });
}

#[test]
fn connection_limit_is_enforced() {
    on_each_backend(|| {
        let config = ReactorConfig { connections_max: 10, ..ReactorConfig::default() };
        let server = EchoServer::start(config);
        let mut clients: Vec<_> = (0..10).map(|_| server.connect()).collect();
        clients[0].await_counts(|[open, ..]| open == 10);
        assert!(server.connect().is_closed());
        clients.pop();
        clients[0].await_counts(|[open, ..]| open == 9);
        let mut client = server.connect();
        assert_eq!(client.counts(), [10, 1, 0]);
        assert_eq!(server.stop().connections.rejected, 1);
    });
}

#[test]
fn file_and_socket_io_interleave() {
    for features in Features::ALL {
        let server = EchoServer::start(ReactorConfig { features, ..ReactorConfig::default() });
        std::thread::scope(|scope| {
            for connection in 0..4 {
                let server = &server;
                scope.spawn(move || {
                    let mut client = server.connect();
                    for index in 0..20 {
                        let frame = request(b'W', HEAD + connection * 100 + index);
                        assert_eq!(client.call(&frame), frame);
                    }
                });
            }
        });
        server.stop();
    }
}

#[test]
fn shutdown_completes_in_flight_requests() {
    on_each_backend(|| {
        let server = EchoServer::start(ReactorConfig::default());
        let mut clients: Vec<_> = (0..20).map(|_| server.connect()).collect();
        // The held request comes last, so that its count shows that both were received.
        for client in &mut clients {
            client.send(&request(b'W', 100));
            client.send(&request(b'H', 3 * MIB));
        }
        let mut other = server.connect();
        other.await_counts(|[.., held]| held == 20);
        let address = server.address;
        let stopped = std::thread::spawn(move || server.stop());
        for client in &mut clients {
            let mut sizes = [client.receive().len(), client.receive().len()];
            sizes.sort_unstable();
            assert_eq!(sizes, [100, 3 * MIB]);
            assert!(client.is_closed());
        }
        assert!(other.is_closed());
        assert_eq!(stopped.join().unwrap().connections.accepted, 21);
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn fatal_action_ends_the_reactor() {
    on_each_backend(|| {
        let server = EchoServer::start(ReactorConfig::default());
        let mut client = server.connect();
        client.send(&request(b'F', HEAD));
        match server.exit() {
            Exit::Fatal { message } => assert_eq!(message, "asked to"),
            stopped => panic!("{stopped:?}"),
        }
    });
}

#[test]
fn pinning_is_best_effort() {
    on_each_backend(|| {
        for cpu in [0, 100_000] {
            let server = EchoServer::start(ReactorConfig { cpu: Some(cpu), ..ReactorConfig::default() });
            assert_eq!(server.connect().call(&request(b'E', 50)), request(b'E', 50));
            server.stop();
        }
    });
}
