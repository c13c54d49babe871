//! Resident memory of idle connections and incomplete requests.

use std::io::Write;

use crate::echo::{EchoServer, HEAD, request, resident_bytes};
use crate::on_each_backend;
use corelog_engine::reactor::ReactorConfig;

const MIB: usize = 1 << 20;

#[test]
fn declared_lengths_allocate_no_memory() {
    on_each_backend(|| {
        let config = ReactorConfig { frame_memory_bytes: 210 * MIB, ..ReactorConfig::default() };
        let server = EchoServer::start(config);
        let before = resident_bytes();
        let mut announced: Vec<_> = (0..40)
            .map(|_| {
                let mut client = server.connect();
                client.0.write_all(&(100 * MIB as u32).to_be_bytes()).unwrap();
                client.0.write_all(&[1; 50_000]).unwrap();
                client
            })
            .collect();
        let mut other = server.connect();
        for size in [HEAD, 10_000, 50_000, MIB, 10 * MIB, 30_000] {
            assert_eq!(other.call(&request(b'E', size)), request(b'E', size));
        }
        let grown = resident_bytes().saturating_sub(before);
        assert!(grown < 100 * MIB, "{grown} bytes");
        announced.truncate(1);
        assert_eq!(other.call(&request(b'E', MIB)).len(), MIB);
        server.stop();
    });
}

#[test]
fn idle_connections_hold_no_buffers() {
    on_each_backend(|| {
        corelog_engine::runtime::limits::raise_open_files();
        let server = EchoServer::start(ReactorConfig::default());
        let mut first = server.connect();
        first.call(&request(b'E', 16_000));
        let before = resident_bytes();
        let mut clients: Vec<_> = (0..5_000).map(|_| server.connect()).collect();
        first.await_counts(|[open, ..]| open == 5_001);
        let idle = resident_bytes().saturating_sub(before);
        println!("{} bytes per idle connection", idle / clients.len());
        assert!(idle < 10_000_000, "{idle} bytes for 5,000 connections");
        // Use each connection for a small and a large frame.
        for size in [16_000, 40_000] {
            let frame = request(b'E', size);
            for client in &mut clients {
                assert!(client.call(&frame) == frame);
            }
        }
        let used = resident_bytes().saturating_sub(before);
        println!("{} bytes per connection that was used", used / clients.len());
        assert!(used < 20_000_000, "{used} bytes for 5,000 connections");
        drop(clients);
        first.await_counts(|[open, ..]| open == 1);
        server.stop();
    });
}
