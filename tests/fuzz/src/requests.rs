//! Clients that ask a running node for anything.
//!
//! The input is a script: requests of any API and version, most of them well-formed, over two connections, and time that
//! passes. The node goes on whatever it is asked.

use std::sync::LazyLock;

use bytes::Bytes;

use crate::corruption::Files;
use crate::disk::MemoryDisk;
use crate::node::{Node, config};
use corelog_wire_testing::{Entry, entries, generate};

/// Requests are taken from the script so far.
const REQUESTS_MAX: usize = 100;

/// Plays a script.
pub fn play(script: &[u8]) {
    static FILES: LazyLock<Files> = LazyLock::new(|| Files::of_format("v2-stopped"));
    thread_local! {
        static REQUESTS: Vec<Entry> =
            entries().into_iter().filter(|entry| entry.is_request && entry.api.served.is_some()).collect();
    }
    let Some((how, mut script)) = script.split_first() else { return };
    let disk = MemoryDisk::holding(FILES.files.iter().map(|(path, content)| (path.as_str(), content.clone())));
    let shards = if how & 1 == 0 { 1 } else { 2 };
    let mut node = Node::start(disk, config(), shards, false).expect("the directory is sound");
    let connections = [node.connect(), node.connect()];
    for number in 0..REQUESTS_MAX {
        let Some((&[api, version, how, len], rest)) = script.split_first_chunk::<4>() else { break };
        let (choices, rest) = rest.split_at(usize::from(len).min(rest.len()));
        script = rest;
        let frame = REQUESTS.with(|requests| {
            let entry = &requests[usize::from(api) % requests.len()];
            let versions = entry.api.versions;
            let version = versions.min + i16::from(version) % (versions.max - versions.min + 1);
            let body = if how & 1 == 0 { generate(entry, version, choices, how & 2 != 0) } else { choices.to_vec() };
            let header = [entry.api.key.to_be_bytes(), version.to_be_bytes()].concat();
            let tags: &[u8] = if entry.api.is_flexible(version) { &[0] } else { &[] };
            [&header[..], &(number as u32).to_be_bytes(), &[0, 1, b'c'], tags, &body].concat()
        });
        node.frame(connections[usize::from(how / 4 % 2)], Bytes::from(frame));
        if how & 0x80 != 0 {
            node.pass_us(u64::from(how & 0x70) * 100_000);
        }
    }
    node.stop();
}
