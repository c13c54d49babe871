#!/usr/bin/env bash
# raft 0.7.0: a pre-candidate ignores the commit index in a pre-vote rejection if the voter is in an older term.
#
# A rejection carries the voter's commit index so that the candidate can catch up. A pre-vote does not raise the voter's
# term, and the rejection is sent in that term, so the candidate takes a current response for a stale one.
#
# Seen, with the candidate in term 2 and entry 1 committed on the voter:
#   voter in term 2    the candidate's commit index becomes 1
#   voter in term 1    it stays 0
#
# Needs cargo.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
mkdir src
cat >Cargo.toml <<'EOF'
[package]
name = "finding"
edition = "2021"

[dependencies]
raft = { version = "=0.7.0", default-features = false, features = ["protobuf-codec"] }
slog = "=2.7.0"

[profile.dev]
debug = false
EOF
cat >src/main.rs <<'EOF'
use raft::{prelude::*, storage::MemStorage};

fn node(id: u64, term: u64, last: u64, commit: u64) -> RawNode<MemStorage> {
    let store = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let entries: Vec<_> = (1..=last).map(|index| Entry { index, term: 1, ..Default::default() }).collect();
    store.wl().append(&entries).unwrap();
    store.wl().set_hardstate(HardState { term, commit, ..Default::default() });
    let config = Config { id, pre_vote: true, ..Default::default() };
    RawNode::new(&config, store, &slog::Logger::root(slog::Discard, slog::o!())).unwrap()
}

fn main() {
    for term in [2, 1] {
        let (mut candidate, mut voter) = (node(1, 2, 1, 0), node(2, term, 2, 1));
        candidate.campaign().unwrap();
        voter.step(candidate.raft.msgs.drain(..).find(|message| message.to == 2).unwrap()).unwrap();
        let rejection = voter.raft.msgs.remove(0);
        assert!(rejection.reject && rejection.commit == 1);
        candidate.step(rejection).unwrap();
        println!("voter in term {term}: commit index {}", candidate.raft.raft_log.committed);
    }
}
EOF
output=$(cargo run --quiet)
grep -x 'voter in term 2: commit index 1' <<<"$output"
grep -x 'voter in term 1: commit index 0' <<<"$output"
