//! Replays the seeds, the stored corpus and the regression inputs through the fuzz targets, without libFuzzer.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::{Path, PathBuf};

use corelog_fuzz::{corpus, targets};
use corelog_tests::harness::{by_tier, env_number};

fn files(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap()
}

/// Runs one input, printing it first so that a failure identifies it.
fn run(target: &str, source: &str, input: &[u8]) {
    println!("{target}, {source}: {input:02x?}");
    targets::find(target)(input);
}

#[test]
fn seeds() {
    for (target, name, seed) in targets::seeds() {
        run(target, &name, &seed);
    }
}

#[test]
fn stored_corpus() {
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

/// Runs random inputs. `CORELOG_SEEDS` multiplies their number.
#[test]
fn random_inputs() {
    for seed in 0..by_tier(20, 100, 1000) * env_number("CORELOG_SEEDS").unwrap_or(1) {
        let mut random = fastrand::Rng::with_seed(seed);
        for target in ["data_directory", "journal", "kafka_directory", "client", "requests"] {
            let len = 1 + 8 * random.usize(..12);
            let input: Vec<u8> = (0..len).map(|_| random.u8(..)).collect();
            run(target, &format!("seed {seed}"), &input);
        }
    }
}

#[test]
fn mutated_sasl_seeds() {
    run_mutated(&corelog_fuzz::sasl::seeds());
}

#[test]
fn mutated_schema_seeds() {
    run_mutated(&corelog_fuzz::schemas::seeds());
}

/// Runs seeds with a few bytes replaced, inserted or removed.
fn run_mutated(seeds: &[(&str, String, Vec<u8>)]) {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..by_tier(200, 2_000, 50_000) * env_number("CORELOG_SEEDS").unwrap_or(1) {
        let (target, name, mut input) = seeds[random.usize(..seeds.len())].clone();
        for _ in 0..random.usize(1..4) {
            let at = random.usize(..input.len());
            let byte = input[random.usize(..input.len())];
            let new = [random.u8(..), byte].into_iter().skip(random.usize(..3));
            input.splice(at..at + random.usize(..2), new);
        }
        run(target, &name, &input);
    }
}

#[test]
fn regressions() {
    let fuzz = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut inputs = 0;
    for dir in files(&fuzz.join("regressions")) {
        for file in files(&dir) {
            run(name(&dir), name(&file), &std::fs::read(&file).unwrap());
            inputs += 1;
        }
    }
    assert!(inputs > 0, "there are no regressions");
}
