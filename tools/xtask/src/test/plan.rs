//! Tiers and stages, and the command line that selects them.

use crate::error::{Error, Result};

pub(crate) const USAGE: &str = "\
Runs the tests.

usage: tests/run [full | long] [STAGE...] [-- NEXTEST_ARGUMENT...]

  (default)  stage: tests. Needs only Rust and a C compiler, and installs nothing.
  full       stages: packages tests clients pipelines upstream lints counts. CI runs them in two jobs.
  long       the same with complete test matrices, then: doctests docs audit packaging crash mutants miri fuzz soak.

The packages stage checks the toolchains and installs missing Debian packages.
The full and long tiers run under cargo-nextest, which writes the time and
the output of each test to target/nextest/PROFILE/junit.xml.";

/// Each tier includes the stages of those before it.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(super) enum Tier {
    Default,
    Full,
    Long,
}

impl Tier {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Full => "full",
            Self::Long => "long",
        }
    }
}

/// Each stage, and the first tier that includes it. A new stage also needs a place in `.github/workflows/ci.yml`.
const STAGES: &[(&str, Tier)] = &[
    ("tests", Tier::Default),
    ("packages", Tier::Full),
    ("clients", Tier::Full),
    ("pipelines", Tier::Full),
    ("upstream", Tier::Full),
    ("lints", Tier::Full),
    ("counts", Tier::Full),
    ("doctests", Tier::Long),
    ("docs", Tier::Long),
    ("audit", Tier::Long),
    ("packaging", Tier::Long),
    ("crash", Tier::Long),
    ("mutants", Tier::Long),
    ("miri", Tier::Long),
    ("fuzz", Tier::Long),
    ("soak", Tier::Long),
];

pub(super) struct Plan {
    pub(super) tier: Tier,
    pub(super) stages: Vec<String>,
    /// Such as test names, or `--partition`.
    pub(super) nextest_arguments: Vec<String>,
}

impl Plan {
    pub(super) fn parse(arguments: &[String]) -> Result<Self> {
        let end = arguments.iter().position(|argument| argument == "--").unwrap_or(arguments.len());
        let nextest_arguments = arguments.get(end + 1..).unwrap_or_default().to_vec();
        let (tier, requested) = match &arguments[..end] {
            [first, rest @ ..] if first == "full" => (Tier::Full, rest),
            [first, rest @ ..] if first == "long" => (Tier::Long, rest),
            _ => (Tier::Default, arguments),
        };

        let mut available = Vec::new();
        for &(stage, first_tier) in STAGES {
            if first_tier <= tier {
                available.push(stage.to_owned());
            }
        }
        if !requested.iter().all(|stage| available.contains(stage)) {
            return Err(Error::Usage(USAGE));
        }

        let stages = if requested.is_empty() { available } else { requested.to_vec() };
        Ok(Self { tier, stages, nextest_arguments })
    }

    pub(super) fn includes(&self, stage: &str) -> bool {
        assert!(STAGES.iter().any(|(known, _)| *known == stage), "a misspelled stage would never run: {stage}");
        self.stages.iter().any(|selected| selected == stage)
    }

    /// Cargo's selection of packages and features. Every build uses the same, so that dependencies are compiled once.
    pub(super) fn cargo_selection(&self) -> &'static [&'static str] {
        match self.tier {
            Tier::Default => &["--locked", "--workspace"],
            Tier::Full | Tier::Long => {
                &["--locked", "--workspace", "--features", "corelog-compat/librdkafka,corelog-compat/oracles"]
            }
        }
    }

    /// Returns nextest's filterset for the selected stages, if any of them is in its queue.
    pub(super) fn filterset(&self) -> Option<String> {
        let mut sets = Vec::new();
        for stage in &self.stages {
            match stage.as_str() {
                "tests" => sets.push("not (binary(clients) | binary(checks))".to_owned()),
                "clients" => sets.push("(binary(clients) - test(/^(pipelines|migration)::/))".to_owned()),
                "pipelines" => sets.push("(binary(clients) & test(/^(pipelines|migration)::/))".to_owned()),
                "upstream" | "lints" | "counts" => sets.push(format!("binary(checks) & test(/^{stage}::/)")),
                _ => {}
            }
        }
        if sets.is_empty() { None } else { Some(sets.join(" | ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stages(arguments: &str) -> Option<String> {
        let arguments: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        Some(Plan::parse(&arguments).ok()?.stages.join(" "))
    }

    #[test]
    fn tiers_include_the_previous_ones() {
        let full = "tests packages clients pipelines upstream lints counts";
        assert_eq!(stages("").unwrap(), "tests");
        assert_eq!(stages("full").unwrap(), full);
        assert_eq!(
            stages("long").unwrap(),
            format!("{full} doctests docs audit packaging crash mutants miri fuzz soak")
        );
    }

    #[test]
    fn the_nightly_workflow_runs_every_stage_once() {
        let workflow = include_str!("../../../../.github/workflows/ci.yml");
        let (_, matrix) = workflow.split_once("stages:\n").unwrap();
        let jobs = matrix.lines().map_while(|line| line.trim().strip_prefix("- "));

        // Every job runs the packages stage.
        let mut covered: Vec<_> = jobs.flat_map(str::split_whitespace).chain(["packages"]).collect();
        let mut all: Vec<_> = STAGES.iter().map(|(stage, _)| *stage).collect();
        covered.sort_unstable();
        all.sort_unstable();
        assert_eq!(covered, all);
    }

    #[test]
    fn stages_must_belong_to_the_tier() {
        assert_eq!(stages("full lints clients").unwrap(), "lints clients");
        for arguments in ["lints", "full soak", "full long", "tests full", "long lint", "-- name"] {
            assert_eq!(stages(arguments), None, "{arguments}");
        }
    }
}
