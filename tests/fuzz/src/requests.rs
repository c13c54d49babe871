//! Fuzz target for request handling: the input scripts requests of any API and version on two connections, and the
//! passage of time.

use std::sync::LazyLock;

use corelog_shard::shard::Event;
use corelog_tests::sim::disk::FaultDisk;
use corelog_wire_testing::{Entry, entries, generate_wide};

use crate::corruption::Files;
use crate::{disk, node, work};

/// Maximum number of requests per script.
const REQUESTS_MAX: usize = 100;

/// Runs a script.
pub fn play(script: &[u8]) {
    static DISK: LazyLock<FaultDisk> = LazyLock::new(|| disk::with_files(&Files::from_fixture("v5-stopped").files));
    thread_local! {
        static REQUESTS: Vec<Entry> =
            entries().into_iter().filter(|entry| entry.is_request).collect();
    }
    let Some((mode, mut script)) = script.split_first() else { return };
    let shards = if mode & 1 == 0 { 1 } else { 2 };
    let mut node = node::start(DISK.clone(), shards, false).expect("the fixture is valid");
    node.call_wrapper = work::check_iteration;
    let connections = [node.connect(), node.connect()];
    for number in 0..REQUESTS_MAX {
        let Some((&[api, version, mode, len], rest)) = script.split_first_chunk::<4>() else { break };
        let (choices, rest) = rest.split_at(usize::from(len).min(rest.len()));
        script = rest;
        let frame = REQUESTS.with(|requests| {
            let entry = &requests[usize::from(api) % requests.len()];
            let wide_depth = if mode & 8 == 0 { 0 } else { usize::from(version >> 6) };
            let versions = entry.api.versions;
            let version = versions.min + i16::from(version) % (versions.max - versions.min + 1);
            let body = if mode & 1 == 0 {
                generate_wide(entry, version, choices, mode & 2 != 0, wide_depth)
            } else {
                choices.to_vec()
            };
            let header = [entry.api.key.to_be_bytes(), version.to_be_bytes()].concat();
            let tags: &[u8] = if entry.api.is_flexible(version) { &[0] } else { &[] };
            [&header[..], &(number as u32).to_be_bytes(), &[0, 1, b'c'], tags, &body].concat()
        });
        node.event(Event::Frame { connection: connections[usize::from(mode / 4 % 2)], frame: frame.into() });
        node::run_until_idle(&mut node);
        if mode & 0x80 != 0 {
            node::advance_time(&mut node, u64::from(mode & 0x70) * 100_000);
        }
    }
    node::stop(&mut node);
}
