//! Randomized fault schedules for 3 to 7 nodes. `CORELOG_QUORUM_SEED` runs a single seed.

extern crate std;

use std::{env, panic, println};

use super::cluster::{Cluster, Link, id};
use super::*;

fn for_each_seed(default: u64, long: u64, run: fn(u64)) {
    let count = if env::var("CORELOG_TEST_TIER").as_deref() == Ok("long") { long } else { default };
    let only = env::var("CORELOG_QUORUM_SEED").map(|seed| seed.parse().unwrap());
    for seed in only.map_or(0..count, |seed| seed..seed + 1) {
        assert!(panic::catch_unwind(|| run(seed)).is_ok(), "failed with CORELOG_QUORUM_SEED={seed}");
    }
}

fn run_with_faults(seed: u64, corruption: u32) -> Cluster {
    let mut rng = fastrand::Rng::with_seed(seed);
    let size = rng.usize(3..=7);
    let mut cluster = Cluster::new(rng.u64(..), rng.usize(1..=size), size);
    cluster.corruption = corruption;
    for node in &mut cluster.nodes {
        node.clock_step = Duration::from_millis(rng.u64(14..=28));
    }
    let action_range = rng.u32(70..200);
    for _ in 0..800 {
        cluster.run(1);
        let any = rng.usize(..size);
        let other = rng.usize(..size);
        let leader = match cluster.leader() {
            Some(leader) if rng.u32(..8) > 0 => leader,
            _ => other,
        };
        let victim = if rng.u32(..3) == 0 { leader } else { any };
        match rng.u32(..action_range) {
            0..16 => (0..rng.u32(1..3)).for_each(|_| _ = cluster.propose(leader)),
            16..26 => {
                let change = match cluster.quorum(leader).membership().role(id(any)) {
                    None => MembershipChange::AddLearner,
                    Some(_) if rng.u32(..3) == 0 => MembershipChange::Remove,
                    Some(Role::Voter) if rng.u32(..4) == 0 => MembershipChange::Demote,
                    Some(_) => MembershipChange::Promote,
                };
                _ = cluster.change(leader, change(id(any)));
            }
            26..31 => cluster.nodes[victim].compact(rng.bool()),
            31..37 => {
                let loss = rng.choice([0, 10, 40, 100]).unwrap();
                let delay_steps = rng.choice([1, 4, 50]).unwrap();
                cluster.links[victim][other] = Link { loss, duplication: rng.u32(..30), delay_steps, latency_steps: 0 };
            }
            37..43 => cluster.nodes[victim].disk_stall = rng.u32(30..100),
            43..45 => cluster.heal(),
            45 => cluster.partition(&[victim, other, any][..rng.usize(1..=3)]),
            46 => _ = cluster.quorum(leader).transfer_leadership(id(any)),
            47 => cluster.nodes[victim].paused_until = cluster.now + rng.u64(..60),
            48..51 if corruption == 0 => cluster.crash(victim),
            51 if corruption == 0 && rng.u32(..4) == 0 => (0..size).for_each(|index| cluster.crash(index)),
            _ => {}
        }
    }
    cluster
}

#[test]
fn survives_faults() {
    for_each_seed(20, 2000, |seed| {
        let mut cluster = run_with_faults(seed, 0);
        cluster.heal();
        // Lets delayed messages arrive.
        cluster.run(50);
        let leader = cluster.converge();
        cluster.propose(leader).unwrap();
        cluster.converge();
        (0..cluster.nodes.len()).for_each(|index| cluster.crash(index));
        let leader = cluster.converge();
        println!("seed {seed}: {:?}, {:?}", cluster.counts, cluster.nodes[leader].quorum);
    });
}

#[test]
fn altered_messages_cause_no_panic() {
    for_each_seed(5, 500, |seed| _ = run_with_faults(seed, 15));
}

#[test]
fn is_deterministic() {
    let [first, second] = [1, 1].map(|seed| run_with_faults(seed, 0));
    assert_eq!(first.counts, second.counts);
    assert!(first.nodes.iter().zip(&second.nodes).all(|(first, second)| first.disk.entries == second.disk.entries));
}
