//! Concurrency scenarios that `tests/miri/run` executes under Miri.
//!
//! Miri preempts threads at random and lets atomic loads return stale values where the memory model allows it. It reports
//! data races, invalid accesses, leaks and deadlocks. Each round of a scenario samples another execution.
//!
//! Usage: `corelog-miri ROUNDS [SCENARIO...]`.

// These modules are private to the engine, so their source files are compiled into this crate.
#[path = "../../../engine/src/runtime/mesh.rs"]
mod mesh;
#[path = "../../../engine/src/runtime/notifier.rs"]
mod notifier;
#[allow(dead_code, reason = "the mesh uses only a part")]
#[path = "../../../engine/src/runtime/slot.rs"]
mod slot;

mod buffers;
mod queues;

const SCENARIOS: &[(&str, fn())] = &[
    ("slot", queues::slot_gives_each_value_to_one_thread),
    ("wake-up", queues::notification_races_with_sleep),
    ("two-notifiers", queues::unrelated_notification_hides_no_message),
    ("one-sender", queues::batches_are_merged_and_recycled),
    ("two-senders", queues::two_senders_share_a_receiver),
    ("request-response", queues::requests_get_responses),
    ("append", buffers::slices_are_read_during_appends),
    ("reuse", buffers::reuse_waits_for_readers),
    ("freeze", buffers::last_reader_frees_a_frozen_buffer),
];

fn main() {
    let mut arguments = std::env::args().skip(1);
    let rounds: u32 = arguments.next().and_then(|it| it.parse().ok()).expect("the first argument is the round count");
    let selected: Vec<String> = arguments.collect();
    for name in &selected {
        assert!(SCENARIOS.iter().any(|(known, _)| known == name), "unknown scenario {name}");
    }

    for (name, scenario) in SCENARIOS {
        if selected.is_empty() || selected.iter().any(|it| it == name) {
            println!("{name}: {rounds} rounds");
            for _ in 0..rounds {
                scenario();
            }
        }
    }
}
