//! Suite files. Each *row* of a suite is a cluster set-up and the steps to run on it. `perf/suites/README.md` has the format.

mod runner;
mod step;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::str::FromStr;

use clap::ValueEnum;
pub use runner::Harness;
use serde::Deserialize;
use step::{Action, Load, Step};

use crate::launcher::volume::FileSystem;
use crate::launcher::{Broker, Setup, Software};
use crate::{Error, Result, file, machine};

const ROWS_MAX: usize = 1000;
const NODES_MAX: usize = 100;
/// Limit on the substitutions in one string, which a variable that refers to itself exceeds.
const SUBSTITUTIONS_MAX: usize = 100;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SuiteFile {
    #[serde(default)]
    variables: BTreeMap<String, String>,
    #[serde(default)]
    properties: Vec<String>,
    #[serde(default)]
    counters: BTreeMap<String, String>,
    #[serde(default)]
    steps: Vec<String>,
    rows: Vec<RowEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RowEntry {
    name: String,
    only: Option<Product>,
    #[serde(default)]
    with: BTreeMap<String, String>,
    #[serde(default)]
    each: BTreeMap<String, Vec<String>>,
    steps: Option<Vec<String>>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Product {
    Corelog,
    Kafka,
}

/// A set-up and its steps, with all variables replaced.
#[derive(Debug)]
pub struct Row {
    /// `SUITE/ROW`. If it is empty, results keep the names that their workloads give them.
    pub name: String,
    only: Option<Product>,
    setup: Setup,
    /// The cores of the clients, separated by commas.
    load_cores: Option<String>,
    /// The mean bytes of keys and values per offset, if `corelog bench` does not report them.
    record_bytes: Option<f64>,
    /// Prefixes of Corelog's Prometheus counters, by their label in the results.
    counters: BTreeMap<String, String>,
    steps: Vec<Step>,
}

impl Row {
    /// Creates a row that measures one workload of `corelog bench` on one node.
    pub fn of_workload(arguments: &[String]) -> Self {
        let action = Action::Run(Load::Bench { arguments: arguments.to_vec() });
        Self { steps: vec![Step { text: arguments.join(" "), label: Some(String::new()), action }], ..Self::new(1) }
    }

    fn new(nodes: usize) -> Self {
        // Separate cores keep the clients from competing with a single broker.
        let cores = machine::cores();
        let core = |index: usize| (nodes == 1 && cores.len() > 1).then(|| cores[index].to_string());
        Self {
            name: String::new(),
            only: None,
            setup: Setup { nodes, cores: core(0), ..Setup::default() },
            load_cores: core(1),
            record_bytes: None,
            counters: BTreeMap::new(),
            steps: Vec::new(),
        }
    }

    /// Returns whether the row can run on `broker`.
    pub fn applies_to(&self, broker: &Broker) -> bool {
        match self.only {
            Some(Product::Corelog) => matches!(broker.software, Software::Corelog(..)),
            Some(Product::Kafka) => matches!(broker.software, Software::Kafka(_)),
            None => true,
        }
    }

    /// Returns the text of each step.
    pub fn steps(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().map(|step| step.text.as_str())
    }

    /// Returns the arguments of each `corelog bench` that the row runs.
    pub fn workloads(&self) -> impl Iterator<Item = &[String]> {
        self.steps.iter().filter_map(|step| match step.action.load()? {
            Load::Bench { arguments } => Some(arguments.as_slice()),
            Load::Shell { .. } | Load::Producer { .. } | Load::Consumer { .. } => None,
        })
    }
}

/// Reads the rows of a suite. `overrides` replace the values of its variables.
///
/// # Errors
/// If the file is invalid, or a variable is undefined or has no effect.
pub fn read(path: &Path, overrides: &[(String, String)]) -> Result<Vec<Row>> {
    let bytes = file::read(path, file::YAML_BYTES_MAX)?;
    parse(path, &bytes, &[])
        .and_then(|_| parse(path, &bytes, overrides))
        .map_err(|error| Error::context(path.display(), error))
}

fn parse(path: &Path, bytes: &[u8], overrides: &[(String, String)]) -> Result<Vec<Row>> {
    let suite: SuiteFile = yaml_serde::from_slice(bytes).map_err(Error::other)?;
    let prefix = path.file_stem().unwrap_or_default().to_string_lossy();
    let mut variables = Variables::default();
    let mut defined: BTreeSet<_> = overrides.iter().map(|(name, _)| name.clone()).collect();

    let mut rows = Vec::<Row>::new();
    for entry in &suite.rows {
        for values in combinations(&suite, entry, overrides)? {
            // An override may rightly leave some of the file's own variables unused.
            if overrides.is_empty() {
                defined.extend(values.keys().cloned());
            }
            variables.values = values;

            let name = format!("{prefix}/{}", variables.expand(&entry.name)?);
            if rows.iter().any(|row| row.name == name) {
                return Err(Error::Options(format!("two rows are named {name}")));
            }
            let row = build(&suite, entry, &mut variables).map_err(|error| Error::context(&name, error))?;
            rows.push(Row { name, ..row });
        }
    }

    match defined.difference(&variables.used).next() {
        Some(name) => Err(Error::Options(format!("no row uses the variable {name}"))),
        None => Ok(rows),
    }
}

/// Returns the variables for each combination of the values in `each`.
fn combinations(
    suite: &SuiteFile,
    entry: &RowEntry,
    overrides: &[(String, String)],
) -> Result<Vec<BTreeMap<String, String>>> {
    let mut common = suite.variables.clone();
    common.extend(entry.with.clone());
    common.extend(overrides.iter().cloned());

    let mut all = vec![common];
    for (name, values) in entry.each.iter().filter(|(name, _)| overrides.iter().all(|(key, _)| key != *name)) {
        if !(1..=ROWS_MAX).contains(&(all.len() * values.len())) {
            return Err(Error::Options(format!("{}: `each` must have 1 to {ROWS_MAX} combinations", entry.name)));
        }
        for mut combination in std::mem::take(&mut all) {
            for value in values {
                combination.insert(name.clone(), value.clone());
                all.push(combination.clone());
            }
        }
    }
    Ok(all)
}

fn build(suite: &SuiteFile, entry: &RowEntry, variables: &mut Variables) -> Result<Row> {
    let mut row = Row::new(variables.get("nodes")?.unwrap_or(1));
    row.only = entry.only;
    row.load_cores = variables.get("load-cores")?.or(row.load_cores);
    row.record_bytes = variables.get("record-bytes")?;

    let setup = &mut row.setup;
    if !(1..=NODES_MAX).contains(&setup.nodes) {
        return Err(Error::Options(format!("nodes must be 1 to {NODES_MAX}")));
    }
    setup.shards = variables.get("shards")?.or(setup.shards);
    setup.memory = variables.get("memory")?.unwrap_or_else(|| setup.memory.clone());
    setup.cores = variables.get("cores")?.or(setup.cores.take());
    setup.has_tls = variables.get("tls")?.unwrap_or(false);
    setup.has_bucket = variables.get("bucket")?.unwrap_or(false);
    setup.counts_instructions = variables.get("callgrind")?.unwrap_or(false);
    // Callgrind would count the instructions of the scrapes.
    if !setup.counts_instructions {
        row.counters.clone_from(&suite.counters);
    }
    setup.has_metrics = !row.counters.is_empty();
    setup.properties = suite.properties.iter().map(|line| variables.expand(line)).collect::<Result<_>>()?;
    if let Some(name) = variables.get::<String>("volume")? {
        let file_system =
            FileSystem::from_str(&name, false).map_err(|_| Error::Options("volume must be ext4 or xfs".to_owned()))?;
        setup.volume = Some((file_system, variables.get("volume-gib")?.unwrap_or(24)));
    }

    for text in entry.steps.as_ref().unwrap_or(&suite.steps) {
        let text = variables.expand(text)?;
        // A variable can make a step optional.
        if !text.trim().is_empty() {
            row.steps.push(Step::parse(&text, setup).map_err(|error| Error::context(format!("`{text}`"), error))?);
        }
    }

    // Results of the same name would count as repetitions.
    let labels: Vec<_> = row.steps.iter().flat_map(|step| &step.label).collect();
    if labels.is_empty() || labels.iter().collect::<BTreeSet<_>>().len() < labels.len() {
        return Err(Error::Options("a row needs a measured step, and several need different labels".to_owned()));
    }
    Ok(row)
}

#[derive(Default)]
struct Variables {
    /// Of the current row.
    values: BTreeMap<String, String>,
    /// The names that any row has looked up.
    used: BTreeSet<String>,
}

impl Variables {
    fn get<T: FromStr>(&mut self, name: &str) -> Result<Option<T>> {
        if !self.values.contains_key(name) {
            return Ok(None);
        }
        let text = self.expand(&format!("${{{name}}}"))?;
        text.parse().map(Some).map_err(|_| Error::Options(format!("invalid value of {name}: {text}")))
    }

    /// Replaces each `${NAME}`, also within the values.
    fn expand(&mut self, text: &str) -> Result<String> {
        let mut expanded = text.to_owned();
        for _ in 0..SUBSTITUTIONS_MAX {
            // The last reference has no other in its name.
            let Some((before, rest)) = expanded.rsplit_once("${") else { return Ok(expanded) };
            let (name, after) = rest.split_once('}').ok_or_else(|| Error::Options(format!("`{text}` lacks a }}")))?;
            let value =
                self.values.get(name).ok_or_else(|| Error::Options(format!("the variable {name} is undefined")))?;
            self.used.insert(name.to_owned());
            expanded = format!("{before}{value}{after}");
        }
        Err(Error::Options(format!("a variable in `{text}` refers to itself")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUITE: &str = "
variables: { seconds: 30, load-1: produce, load-8: 'consume --duration ${seconds}' }
steps: ['measure bench ${load-${shards}}']
rows:
  - { name: 'a-${shards}', each: { shards: [1, 8] }, with: { seconds: 5 } }
";

    fn rows(text: &str, overrides: &[(&str, &str)]) -> Result<Vec<String>> {
        let overrides: Vec<_> = overrides.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let rows = parse(Path::new("dir/s.yaml"), text.as_bytes(), &overrides)?;
        Ok(rows.iter().map(|row| format!("{} {:?} {}", row.name, row.setup.shards, row.steps[0].text)).collect())
    }

    #[test]
    fn overrides_precede_the_row_which_precedes_the_suite() {
        let expected = ["s/a-1 Some(1) measure bench produce", "s/a-8 Some(8) measure bench consume --duration 5"];
        assert_eq!(rows(SUITE, &[]).unwrap(), expected);
        let overridden = rows(SUITE, &[("seconds", "2"), ("shards", "8")]).unwrap();
        assert_eq!(overridden, ["s/a-8 Some(8) measure bench consume --duration 2"]);
    }

    #[test]
    fn mistakes_are_errors() {
        assert!(rows(SUITE, &[("second", "2")]).unwrap_err().to_string().contains("no row uses the variable second"));
        for (from, to, expected) in [
            ("seconds: 5", "node: 3", "no row uses the variable node"),
            ("seconds: 5", "nodes: 0", "nodes must be"),
            ("seconds: 5", "tls: maybe", "invalid value of tls"),
            ("seconds: 5", "seconds: '${seconds}'", "refers to itself"),
            ("[1, 8]", "[1, 2]", "load-2 is undefined"),
            ("a-${shards}", "a", "two rows are named s/a"),
            ("measure ", "", "needs a measured step"),
            ("steps: [", "steps: [measure sleep 1, ", "different labels"),
            ("steps: [", "steps: [slep 1, ", "slep"),
            ("steps: [", "steps: [limit write 1 1, ", "needs a volume"),
            ("steps: [", "steps: [kill standby, ", "several nodes"),
            ("steps: [", "steps: [measure=b background shell true, ", "only `bench`"),
        ] {
            let error = rows(&SUITE.replace(from, to), &[]).unwrap_err().to_string();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }
}
