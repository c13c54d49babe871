//! The seed that last caught each mutant. A seed keeps its plan when the broker changes, so it is worth trying first.
//!
//! Each line of `seeds.txt` has a name and a seed. It omits seed 1, with which a search starts anyway.

use std::collections::BTreeMap;

use super::list::Mutant;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/mutants/seeds.txt");

/// Seeds by the name of their mutant.
pub(crate) struct Seeds(BTreeMap<String, u64>);

impl Seeds {
    pub(crate) fn load() -> Result<Self, String> {
        let text = std::fs::read_to_string(PATH).map_err(|error| format!("{PATH}: {error}"))?;
        let mut seeds = BTreeMap::new();
        for line in text.lines() {
            let (name, seed) = line.split_once(' ').unwrap_or_default();
            let seed = seed.parse().map_err(|_| format!("{PATH}: expected a name and a seed: {line}"))?;
            seeds.insert(name.to_owned(), seed);
        }
        Ok(Self(seeds))
    }

    pub(crate) fn get(&self, name: &str) -> Option<u64> {
        self.0.get(name).copied()
    }

    pub(crate) fn set(&mut self, name: &str, seed: u64) {
        self.0.insert(name.to_owned(), seed);
    }

    /// Writes the seeds of `mutants`, and so drops those of deleted ones.
    pub(crate) fn save(&self, mutants: &[Mutant]) -> Result<(), String> {
        let mut text = String::new();
        for mutant in mutants {
            if let Some(seed @ 2..) = self.get(mutant.name) {
                text += &format!("{} {seed}\n", mutant.name);
            }
        }
        std::fs::write(PATH, text).map_err(|error| format!("{PATH}: {error}"))
    }
}
