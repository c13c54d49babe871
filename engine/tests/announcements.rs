//! What clients announce costs nothing before it comes. A program of its own, because it measures the process's memory.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod echo;

use std::io::Write;

use corelog_engine::reactor::HostConfig;
use echo::{HEAD, Host, request};

const MIB: usize = 1 << 20;

#[test]
fn announcements_of_huge_requests_do_not_keep_others_out() {
    let config = HostConfig { frame_memory_bytes: 210 * MIB, ..HostConfig::default() };
    let host = Host::start(config);
    let before = echo::resident_bytes();
    let mut announced: Vec<_> = (0..40)
        .map(|_| {
            let mut client = host.connect();
            client.0.write_all(&(100 * MIB as u32).to_be_bytes()).unwrap();
            client.0.write_all(&[1; 50_000]).unwrap();
            client
        })
        .collect();
    let mut other = host.connect();
    for size in [HEAD, 10_000, 50_000, MIB, 10 * MIB, 30_000] {
        assert_eq!(other.ask(&request(b'E', size)), request(b'E', size));
    }
    let grown = echo::resident_bytes().saturating_sub(before);
    assert!(grown < 100 * MIB, "{grown} bytes");
    announced.truncate(1);
    assert_eq!(other.ask(&request(b'E', MIB)).len(), MIB);
    host.stop();
}
