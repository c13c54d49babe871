//! Compares Corelog with Apache Kafka and with an earlier build.

mod deployment;
mod measure;
mod rows;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use self::deployment::{Competitor, Deployment, Setup};
use self::measure::{evict_from_page_cache, measure, read_rate, warm_up_deployment};
use self::rows::{Load, ROWS, Row};
use super::launcher::Launcher;
use super::medians::{self, Sample};
use crate::error::{Error, Result, parse_count};
use crate::workspace::Workspace;

pub(crate) const USAGE: &str = "\
Compares Corelog with Apache Kafka, and optionally with an earlier build. Prints medians as a Markdown table.

usage: cargo xtask versus [OPTION...] [SUITE[/ROW][@BROKER,...]...]

  --list               print the rows
  --base BINARY        add an earlier build
  --brokers NAME,...   any of corelog, base and kafka, for rows without @ (default: all)
  --rounds N           default: 3, and 1 for latency rows
  --seconds N          default: 5, 15 on a limited disk, and 60 for latency rows
  --latency-seconds N  overrides --seconds for latency rows
  --warm-up N          seconds of Kafka's warm-up, after its start and before each row (default: 60)
  --set KEY=VALUE      a broker setting for this build; may be repeated

Suites: write read transactions tls queue groups (the default); limited replicated (125 MB/s, 3,000 writes/s; need root).
Single brokers run on core 0 and take turns; the load generator runs on core 1.
CORELOG_BIN names a binary to use instead of a new release build. Results are saved under target/versus.";

#[derive(Default)]
struct Options {
    lists_rows: bool,
    base: Option<PathBuf>,
    brokers: Option<Vec<String>>,
    rounds: Option<u64>,
    seconds: Option<u64>,
    latency_seconds: Option<u64>,
    warm_up: u64,
    properties: String,
    selectors: Vec<Selector>,
}

/// A suite or a row, and optionally the brokers that run it.
struct Selector {
    name: String,
    brokers: Option<Vec<String>>,
}

impl Selector {
    fn parse(text: &str) -> Result<Self> {
        let selector = match text.split_once('@') {
            Some((name, brokers)) => Self { name: name.to_owned(), brokers: Some(parse_brokers(brokers)?) },
            None => Self { name: text.to_owned(), brokers: None },
        };
        if ROWS.iter().any(|row| selector.matches(row)) { Ok(selector) } else { Err(Error::Usage(USAGE)) }
    }

    fn matches(&self, row: &Row) -> bool {
        self.name == row.suite || self.name == row.id()
    }
}

fn parse_brokers(list: &str) -> Result<Vec<String>> {
    if !list.split(',').all(|name| matches!(name, "corelog" | "base" | "kafka")) {
        return Err(Error::Usage(USAGE));
    }
    Ok(list.split(',').map(str::to_owned).collect())
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self> {
        // On one core, the JIT compiler competes with the broker. After 20 s, Kafka had half of its final throughput.
        let mut options = Self { warm_up: 60, ..Self::default() };
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--list" => options.lists_rows = true,
                "--base" => options.base = Some(arguments.next().ok_or(Error::Usage(USAGE))?.into()),
                "--brokers" => options.brokers = Some(parse_brokers(arguments.next().ok_or(Error::Usage(USAGE))?)?),
                "--rounds" => options.rounds = Some(parse_count(arguments.next(), USAGE)?),
                "--seconds" => options.seconds = Some(parse_count(arguments.next(), USAGE)?),
                "--latency-seconds" => options.latency_seconds = Some(parse_count(arguments.next(), USAGE)?),
                "--warm-up" => options.warm_up = parse_count(arguments.next(), USAGE)?,
                "--set" => options.properties += &format!("{}\n", arguments.next().ok_or(Error::Usage(USAGE))?),
                selector => options.selectors.push(Selector::parse(selector)?),
            }
        }
        Ok(options)
    }

    fn includes(&self, row: &Row, competitor: &Competitor) -> bool {
        let brokers = match self.selectors.iter().rfind(|selector| selector.matches(row)) {
            Some(selector) => selector.brokers.as_ref().or(self.brokers.as_ref()),
            None if self.selectors.is_empty() && row.setup() == Setup::Unlimited => self.brokers.as_ref(),
            None => return false,
        };
        row.applies_to(competitor) && brokers.is_none_or(|names| names.contains(&competitor.name.to_lowercase()))
    }

    fn seconds(&self, row: &Row) -> u64 {
        if row.is_latency {
            return self.latency_seconds.or(self.seconds).unwrap_or(60);
        }
        self.seconds.unwrap_or(if row.setup() == Setup::Unlimited { 5 } else { 15 })
    }

    fn competitors(&self, corelog: PathBuf) -> Vec<Competitor> {
        let mut all = vec![Competitor { name: "Corelog", binary: Some(corelog), properties: self.properties.clone() }];
        if self.base.is_some() {
            all.push(Competitor { name: "Base", binary: self.base.clone(), properties: String::new() });
        }
        all.push(Competitor { name: "Kafka", binary: None, properties: String::new() });

        all.retain(|competitor| ROWS.iter().any(|row| self.includes(row, competitor)));
        all
    }

    fn needs_tls(&self, competitor: &Competitor) -> bool {
        ROWS.iter().any(|row| row.uses_tls() && self.includes(row, competitor))
    }
}

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let options = Options::parse(arguments)?;
    if options.lists_rows {
        for row in ROWS {
            println!("{:21}{:3} s  {}", row.id(), options.seconds(row), row.description());
        }
        return Ok(());
    }

    let launcher = Launcher::new(workspace, "versus")?;
    let competitors = options.competitors(launcher.corelog.clone());
    let names: Vec<&str> = competitors.iter().map(|competitor| competitor.name).collect();
    if competitors.is_empty() {
        return Err(Error::Message("none of the selected brokers runs the selected rows".to_owned()));
    }
    if competitors.iter().any(|competitor| options.needs_tls(competitor)) {
        launcher.run_shell_functions(
            "certificates.sh",
            r#"authority ca
               key=rsa:2048 certificate server /CN=broker subjectAltName=IP:127.0.0.1
               client_properties >"$pki/client.properties""#,
        )?;
    }

    // Rows are saved as they are measured, so that an interrupt does not lose the earlier ones.
    let mut table = String::new();
    let mut publish = |text: &str| {
        print!("{text}");
        table += text;
        fs::write(launcher.output.join("table.md"), &table)
    };
    publish(&format!("| row | metric | {} |\n", names.join(" | ")))?;
    publish(&format!("|---|---{}|\n", "|---:".repeat(names.len())))?;

    let mut comparison = Comparison { launcher: &launcher, options: &options, running: BTreeMap::new(), failures: 0 };
    let mut footnote = String::new();
    for row in ROWS {
        publish(&medians::table_rows(&row.id(), &names, &comparison.measure_row(row, &competitors)))?;

        if matches!(row.load, Load::ColdBench(_)) && footnote.is_empty() {
            footnote = cold_read_footnote(&launcher)?;
        }
    }
    publish(&footnote)?;

    if comparison.failures > 0 {
        return Err(Error::Message(format!("failed runs: {}", comparison.failures)));
    }
    Ok(())
}

/// Measures the disk's own rate, which puts the cold reads into perspective. Empty unless Kafka has written a segment.
fn cold_read_footnote(launcher: &Launcher<'_>) -> Result<String> {
    let segment = launcher.work().join("Kafka-1/data/long-0/00000000000000000000.log");
    if !segment.exists() {
        return Ok(String::new());
    }

    evict_from_page_cache(launcher, &segment)?;
    let direct = read_rate(launcher, &segment, "iflag=direct")?;
    let buffered = read_rate(launcher, &segment, "")?;
    Ok(format!("\nCold reads with dd: {direct} direct, {buffered} through the page cache.\n"))
}

struct Comparison<'a> {
    launcher: &'a Launcher<'a>,
    options: &'a Options,
    /// By competitor. A deployment starts when a row first needs it.
    running: BTreeMap<&'static str, Deployment<'a>>,
    failures: usize,
}

impl<'a> Comparison<'a> {
    /// Prints each run to standard error. A failed run does not stop the others.
    fn measure_row(&mut self, row: &Row, competitors: &'a [Competitor]) -> Vec<Sample> {
        let options = self.options;
        self.running.retain(|_, deployment| deployment.setup == row.setup());

        // The brokers alternate, so that a slow period of the machine affects all of them.
        let mut samples = Vec::new();
        for round in 0..options.rounds.unwrap_or(if row.is_latency { 1 } else { 3 }) {
            for competitor in competitors.iter().filter(|competitor| options.includes(row, competitor)) {
                let started = Instant::now();
                let summary = match self.measure_once(row, competitor, round == 0) {
                    Ok(run) => {
                        let summary = run.iter().map(Sample::to_string).collect::<Vec<_>>().join("; ");
                        samples.extend(run);
                        summary
                    }
                    Err(error) => {
                        self.failures += 1;
                        format!("FAILED: {error}")
                    }
                };
                eprintln!("{} {} ({} s): {summary}", row.id(), competitor.name, started.elapsed().as_secs());
            }
        }
        samples
    }

    /// A failure discards the deployment, so the next run starts a new one.
    fn measure_once(&mut self, row: &Row, competitor: &'a Competitor, is_first: bool) -> Result<Vec<Sample>> {
        let options = self.options;
        let mut deployment = match self.running.remove(competitor.name) {
            Some(deployment) => deployment,
            None => {
                let mut new = Deployment::new(self.launcher, competitor, row.setup(), options.needs_tls(competitor))?;
                warm_up_deployment(&mut new, options.warm_up)?;
                new
            }
        };

        // Corelog needs a warm-up run only to fill the topics and caches of rows that read.
        let warm_up = match (is_first, competitor.is_kafka()) {
            (true, true) => options.warm_up,
            (true, false) if row.topic.is_none() => 3,
            _ => 0,
        };
        let output = measure(&mut deployment, row, warm_up, options.seconds(row))?;

        self.running.insert(competitor.name, deployment);
        medians::parse_samples(&output, row.metrics)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(arguments: &str) -> Result<Vec<String>> {
        let options = Options::parse(&arguments.split(' ').map(str::to_owned).collect::<Vec<_>>())?;
        let mut runs = Vec::new();
        for competitor in options.competitors(PathBuf::new()) {
            for row in ROWS.iter().filter(|row| options.includes(row, &competitor)) {
                runs.push(format!("{} {} {}", competitor.name, row.id(), options.seconds(row)));
            }
        }
        Ok(runs)
    }

    #[test]
    fn selects_rows_and_brokers() {
        let runs = selected("--brokers corelog write/max limited/250k@kafka").unwrap();
        assert_eq!(runs, ["Corelog write/max 5", "Kafka limited/250k 60"]);
        assert_eq!(selected("--seconds 2 limited/wide-write").unwrap(), ["Corelog limited/wide-write 2"]);
        assert!(selected("--rounds 1").unwrap().iter().all(|run| !run.contains("limited")));
        assert!(selected("write/unknown").is_err());
        assert!(selected("write@unknown").is_err());
    }
}
