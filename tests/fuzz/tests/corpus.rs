//! What the fuzzer has found out, run once more without it: its seeds, the inputs that are kept because they reach far, and
//! those that once found something.
//!
//! The targets' own code is compiled into this test; `fuzz/run` has the fuzzer.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::{Path, PathBuf};

use corelog_fuzz::{corpus, targets};

fn files(folder: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap()
}

/// Runs an input; the test's output ends with the one that failed.
fn run(target: &str, of: &str, input: &[u8]) {
    println!("{target}, {of}: {input:02x?}");
    targets::find(target)(input);
}

#[test]
fn seeds_find_nothing() {
    for (target, name, seed) in targets::seeds() {
        run(target, &name, &seed);
    }
}

#[test]
fn what_reached_far_finds_nothing() {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut inputs = 0;
    for file in files(&fuzz.join("corpus")) {
        for input in corpus::unpack(&std::fs::read(&file).unwrap()) {
            run(name(&file), "corpus", input);
            inputs += 1;
        }
    }
    assert!(inputs > 0, "there is no corpus");
}

/// Inputs drawn at random, `CORELOG_SEEDS` times as many if that is set: no search, but it needs no fuzzer.
#[test]
fn edits_and_scripts_at_random_find_nothing() {
    let seeds = std::env::var("CORELOG_SEEDS").map_or(1, |seeds| seeds.parse::<u64>().unwrap());
    for seed in 0..100 * seeds {
        let mut random = fastrand::Rng::with_seed(seed);
        for target in ["data_directory", "journal", "client", "requests"] {
            let len = 1 + 8 * random.usize(..12);
            let input: Vec<u8> = (0..len).map(|_| random.u8(..)).collect();
            run(target, &format!("seed {seed}"), &input);
        }
    }
}

#[test]
fn what_was_found_once_is_not_found_again() {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut inputs = 0;
    for folder in files(&fuzz.join("regressions")) {
        for file in files(&folder) {
            run(name(&folder), name(&file), &std::fs::read(&file).unwrap());
            inputs += 1;
        }
    }
    assert!(inputs > 0, "there are no regressions");
}
