//! Simulator tests: invariants hold and runs are deterministic. `CORELOG_SEEDS` overrides the number of fixed seeds.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use corelog_base::io::Mark;
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::plan::{Fault, Plan, Scenario, Target};
use corelog_tests::sim::report::{CLUSTER_COVERAGE_SEEDS, Report, mark_label};
use corelog_tests::sim::world::World;

/// Runs the simulator and returns its summary line.
fn simulate(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(arguments).output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{out}\n{err}");
    println!("{out}");
    out.lines().last().unwrap().to_owned()
}

/// Runs `seeds` seeds starting at `from`.
fn check_seeds(arguments: &[&str], from: u64, seeds: u64) {
    let range = ["--from", &from.to_string(), "--seeds", &seeds.to_string(), "--jobs", "2"];
    let summary = simulate(&[arguments, &range].concat());
    assert!(summary.starts_with(&format!("{seeds} seeds, 0 violations, state ")), "{summary}");
}

/// Runs `seeds` seeds that are derived from the commit hash, so that each commit explores new plans.
fn check_commit_seeds(arguments: &[&str], seeds: u64) {
    let (from, origin) = first_commit_seed();
    let replay = [&["cargo run --release -p corelog-tests --bin sim --"], arguments].concat().join(" ");

    let last = from + seeds - 1;
    println!("seeds {from} to {last} from {origin}; replay: {replay} --from {from} --seeds {seeds}");
    check_seeds(arguments, from, seeds);
}

/// Returns a seed that depends on the checked-out commit, and a description of its origin.
fn first_commit_seed() -> (u64, String) {
    let git = Command::new("git").args(["rev-parse", "HEAD"]).current_dir(env!("CARGO_MANIFEST_DIR")).output();
    if let Ok(output) = git
        && output.status.success()
    {
        let hash = String::from_utf8_lossy(&output.stdout[..8]);
        return (u64::from_str_radix(&hash, 16).unwrap(), format!("commit {hash}"));
    }

    // A source archive has no commit. The binary also changes with the code, and stays the same in a second run.
    let mut hasher = DefaultHasher::new();
    hasher.write(&std::fs::read(env!("CARGO_BIN_EXE_sim")).unwrap());
    (hasher.finish() >> 32, "the hash of the simulator binary".to_owned())
}

#[test]
fn invariants_hold() {
    check_seeds(&[], 1, env_number("CORELOG_SEEDS").unwrap_or(by_tier(3, 4, 200)));
}

#[test]
fn cluster_invariants_hold() {
    let seeds = env_number("CORELOG_SEEDS").unwrap_or(by_tier(3, CLUSTER_COVERAGE_SEEDS, 1_000));
    check_seeds(&["--cluster"], 1, seeds);
}

/// Cases that once failed. See "Regression seeds" in `tests/README.md`.
mod regressions {
    use super::*;

    /// Runs the seeds from `seed` on until one reaches `mark`, since any change of timing can make a seed miss its case.
    fn check_case(arguments: &[&str], seed: u64, mark: Mark) {
        let search = ["--from", &seed.to_string(), "--seeds", "100", "--jobs", "1", "--until", mark_label(mark)];
        simulate(&[arguments, &search].concat());
    }

    #[test]
    #[should_panic(expected = "never occurred in 1 seeds")]
    fn missed_case_fails() {
        simulate(&["--steady", "--length", "1", "--seeds", "1", "--until", mark_label(Mark::LogReset)]);
    }

    #[test]
    #[ignore = "full tier"]
    fn leaders_admit_more_producers_than_their_follower_can_hold() {
        check_case(&["--cluster"], 500_132, Mark::FollowerAtProducerLimit);
    }

    #[test]
    #[ignore = "full tier"]
    fn markers_use_up_the_room_for_producers() {
        check_case(&["--cluster", "--fault-free"], 137, Mark::MarkerStatesEvicted);
    }

    #[test]
    #[ignore = "full tier"]
    fn read_is_corrupt_during_a_move() {
        check_case(&["--scenario", "log-dirs"], 5, Mark::MoveReadRepeated);
    }

    #[test]
    #[ignore = "full tier"]
    fn takeover_finds_a_partition_purged() {
        check_case(&["--scenario", "copies"], 26, Mark::PurgedPartitionTakenOver);
    }
}

#[test]
#[ignore = "full tier"]
fn invariants_hold_for_commit_seeds() {
    check_commit_seeds(&[], by_tier(4, 4, 100));
}

#[test]
#[ignore = "full tier"]
fn cluster_invariants_hold_for_commit_seeds() {
    check_commit_seeds(&["--cluster"], by_tier(30, 30, 1_000));
}

#[test]
fn latency_is_bounded_without_faults() {
    check_seeds(&["--fault-free", "--length", by_tier("3", "10", "90")], 1, by_tier(2, 2, 50));
    check_seeds(&["--fault-free", "--cluster"], 1, by_tier(2, 4, 200));
}

/// The active controller leaves the quorum during a planned move.
#[test]
#[ignore = "full tier"]
fn drain_ends_with_its_controller() {
    check_seeds(&["--fault-free", "--cluster"], 181, 1);
}

#[test]
fn latency_bound_detects_a_stall() {
    let mut plan = Plan::steady(1).fault_free().without(&BTreeSet::new(), Some(Duration::from_secs(4)));
    plan.faults.push((100, Duration::from_secs(1), Target::Node(0), Fault::StallDisk(Duration::from_secs(2))));
    let mut world = World::new(plan);
    world.run();
    let violation = world.history.violation().unwrap();
    assert!(violation.contains("the bound is 1s"), "{violation}");
}

#[test]
fn coverage_gaps_are_reported() {
    let mut report = Report::default();
    let gaps = report.missing(true, CLUSTER_COVERAGE_SEEDS);
    assert!(gaps.iter().any(|label| label == "replication: diverged log truncated"), "{gaps:?}");

    report.counters.extend(gaps.into_iter().map(|label| (label, 1)));
    assert!(report.missing(true, CLUSTER_COVERAGE_SEEDS).is_empty());
    assert!(report.missing(true, 200).iter().any(|label| label == "fault: disk wiped"));
}

#[test]
#[ignore = "full tier"]
fn sasl_invariants_hold() {
    let run = |arguments: &[&str]| simulate(&[&["--sasl", "--jobs", "2"], arguments].concat());
    run(&["--seeds", by_tier("1", "3", "100")]);
    // Seed 10 also has ACLs.
    let cluster = ["--cluster", "--from", "9", "--seeds", by_tier("2", "6", "300")];
    assert_eq!(run(&cluster), run(&cluster), "nonces must be deterministic");
}

#[test]
#[ignore = "full tier"]
fn cluster_scenarios_pass() {
    for scenario in Scenario::value_variants() {
        let name = scenario.to_possible_value().unwrap();
        for nodes in scenario.node_counts() {
            let nodes = nodes.to_possible_value().unwrap();
            let seeds = by_tier("1", "2", "20");
            simulate(&["--scenario", name.get_name(), "--nodes", nodes.get_name(), "--seeds", seeds, "--jobs", "2"]);
        }
    }
}

/// The scenario has six kinds of disks, of which [`cluster_scenarios_pass`] covers the first.
#[test]
fn background_work_does_not_delay_producers() {
    check_seeds(&["--scenario", "limited-disk"], 3, by_tier(1, 4, 140));
}

#[test]
#[ignore = "full tier"]
fn every_record_with_an_intact_copy_is_delivered() {
    check_seeds(&["--scenario", "all-replicas-corrupt"], 3, by_tier(4, 4, 200));
    check_seeds(&["--scenario", "corrupt-journals"], 3, by_tier(4, 4, 40));

    // A replica of an internal topic is ahead, and a last commit is corrupt. In the others, it looks torn on the only candidate.
    for seed in [109, 147, 309, 333, 1041, 1061] {
        check_seeds(&["--scenario", "corrupt-journals"], seed, 1);
    }
}

/// An intact and a corrupt replica return with committed records that a fail-back has voided.
#[test]
#[ignore = "full tier"]
fn replica_that_missed_a_fail_back_rejoins() {
    for seed in [15, 19] {
        check_seeds(&["--scenario", "fail-back"], seed, 1);
    }
}

/// The scenario has eight cases.
#[test]
fn overlapping_faults_lose_nothing() {
    check_seeds(&["--scenario", "overlapping-faults"], 1, by_tier(8, 16, 400));
    check_seeds(&["--scenario", "lossy-disks"], 1, by_tier(1, 10, 400));
}

/// The journal fills up during a pass on a slow disk, which then has no commits.
#[test]
#[ignore = "full tier"]
fn pass_defers_its_writes_while_appends_wait() {
    check_seeds(&["--scenario", "overlapping-faults"], 2040, 1);
}

/// The journal of a demoted leader is full while it refuses the batches that it has held.
#[test]
#[ignore = "full tier"]
fn refusals_after_a_transfer_do_not_wait_for_the_disk() {
    check_seeds(&["--scenario", "planned-moves"], 3, 1);
}

/// Of five brokers, two are demoted at a time, and share a partition.
#[test]
#[ignore = "full tier"]
fn recovered_broker_replaces_a_sick_one_in_the_isr() {
    check_seeds(&["--scenario", "sick-node"], 55, 1);
}

/// The disk of the active controller stalls again and again, and completes some writes in between.
#[test]
#[ignore = "full tier"]
fn sick_controller_is_demoted_without_being_measured_anew() {
    check_seeds(&["--scenario", "sick-node"], 37, 1);
}

#[test]
#[ignore = "full tier"]
fn reader_does_not_seek_beyond_a_deposed_leader() {
    check_seeds(&["--cluster"], 2_783_184_588, 1);
}

#[test]
fn cluster_runs_are_deterministic() {
    let run = |jobs| simulate(&["--cluster", "--seeds", "2", "--length", by_tier("2", "6", "12"), "--jobs", jobs]);
    assert_eq!(run("1"), run("2"));
}

#[test]
fn result_is_independent_of_worker_count() {
    let run = |arguments: &[&str]| simulate(&[&["--seeds", "3"], arguments, length()].concat());
    let summary = run(&["--jobs", "1"]);
    assert_eq!(summary, run(&["--jobs", "3"]));
    assert_ne!(summary, run(&["--from", "4"]), "the state hash must depend on the seeds");
}

/// Arguments that shorten the runs of the determinism tests outside the long tier.
fn length() -> &'static [&'static str] {
    by_tier(&["--length", "3"][..], &["--length", "10"], &[])
}

#[test]
fn steady_plan_request_rate() {
    let mut world = World::new(Plan::steady(1).without(&BTreeSet::new(), Some(Duration::from_secs(30))));
    world.run();
    assert_eq!(world.history.violation(), None);
    assert!((200..250).contains(&(world.report.requests / 30)), "{} requests", world.report.requests);
}

#[test]
fn runs_can_be_replayed_and_shrunk() {
    let arguments = [&["--seed", "2"], length()].concat();
    let whole = simulate(&arguments);
    assert_eq!(whole, simulate(&arguments));
    assert_ne!(whole, simulate(&["--seed", "2", "--without", "0,1", "--length", "5"]));
}
