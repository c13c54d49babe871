//! Compares Corelog with Apache Kafka and with an earlier build.

mod deployment;
mod measure;
mod rows;
mod warm_up;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use self::deployment::{Competitor, Deployment, Setup};
use self::measure::{Run, evict_from_page_cache, fill_journal, measure, prepare, read_rate, warm_up_kafka};
use self::rows::{Load, ROWS, Row};
use super::device::{FileSystem, VolumeType};
use super::launcher::Launcher;
use super::medians::{self, Sample};
use crate::error::{Error, Result, parse_count};
use crate::workspace::Workspace;

pub(crate) const USAGE: &str = "\
Compares Corelog with Apache Kafka, and optionally with an earlier build. Prints medians as a Markdown table.

usage: cargo xtask versus [OPTION...] [SUITE[/ROW][@BROKER,...]...]

  --list               print the rows
  --base BINARY        add an earlier build
  --brokers NAME,...   any of corelog, base, kafka and kafka-sync (flush.messages=1), for rows without @ (default: all)
  --rounds N           default: 3
  --seconds N          of each measurement (default: see --list)
  --lead-in N          seconds of load before each measurement with `bench run` (default: 30)
  --warm-up N          the limit of Kafka's warm-up for each row, in seconds (default: 240)
  --xfs                format the limited disks with XFS instead of ext4
  --disk-rate N        their limit in MB/s, for clients that cannot saturate the default of 125
  --set KEY=VALUE      a broker setting for this build; may be repeated

Suites: write read transactions tls queue groups (the default); limited replicated (125 MB/s, 3,000 writes/s; need root).
Single brokers run on core 0 and take turns; the load generator runs on core 1.
CORELOG_BIN names a binary to use instead of a new release build. It generates the load for all brokers.
Results replace those under target/versus.";

#[derive(Default)]
struct Options {
    lists_rows: bool,
    base: Option<PathBuf>,
    brokers: Option<Vec<String>>,
    rounds: u64,
    seconds: Option<u64>,
    lead_in: u64,
    warm_up: u64,
    volume_type: VolumeType,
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
    if !list.split(',').all(|name| matches!(name, "corelog" | "base" | "kafka" | "kafka-sync")) {
        return Err(Error::Usage(USAGE));
    }
    Ok(list.split(',').map(str::to_owned).collect())
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self> {
        let mut options = Self { rounds: 3, lead_in: 30, warm_up: 240, ..Self::default() };
        let mut arguments = arguments.iter();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--list" => options.lists_rows = true,
                "--base" => options.base = Some(arguments.next().ok_or(Error::Usage(USAGE))?.into()),
                "--brokers" => options.brokers = Some(parse_brokers(arguments.next().ok_or(Error::Usage(USAGE))?)?),
                "--rounds" => options.rounds = parse_count(arguments.next(), USAGE)?,
                "--seconds" => options.seconds = Some(parse_count(arguments.next(), USAGE)?),
                "--lead-in" => options.lead_in = parse_count(arguments.next(), USAGE)?,
                "--warm-up" => options.warm_up = parse_count(arguments.next(), USAGE)?,
                "--xfs" => options.volume_type.file_system = FileSystem::Xfs,
                "--disk-rate" => {
                    options.volume_type.bytes_per_second = 1_000_000 * parse_count(arguments.next(), USAGE)?
                }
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
        let is_long = matches!(row.load, Load::Run(_)) || row.setup() != Setup::Unlimited;
        self.seconds.unwrap_or(if is_long { 30 } else { 5 })
    }

    fn competitors(&self, corelog: PathBuf) -> Vec<Competitor> {
        let with_defaults =
            |name, binary| Competitor { name, binary, properties: String::new(), flushes_messages: false };

        let mut all =
            vec![Competitor { properties: self.properties.clone(), ..with_defaults("Corelog", Some(corelog)) }];
        if self.base.is_some() {
            all.push(with_defaults("Base", self.base.clone()));
        }
        all.push(with_defaults("Kafka", None));
        all.push(Competitor { flushes_messages: true, ..with_defaults("Kafka-sync", None) });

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
    let has_tls = competitors.iter().any(|competitor| options.needs_tls(competitor));
    if has_tls {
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

    let mut comparison =
        Comparison { launcher: &launcher, options: &options, has_tls, running: BTreeMap::new(), failures: 0 };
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
    has_tls: bool,
    /// By deployment name. A deployment starts when a row first needs it.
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
        for round in 1..=options.rounds {
            for competitor in competitors.iter().filter(|competitor| options.includes(row, competitor)) {
                let started = Instant::now();
                let summary = match self.measure_once(row, competitor, round) {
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
    fn measure_once(&mut self, row: &Row, competitor: &'a Competitor, round: u64) -> Result<Vec<Sample>> {
        let options = self.options;
        let is_new = !self.running.contains_key(competitor.deployment_name());
        let mut deployment = match self.running.remove(competitor.deployment_name()) {
            Some(deployment) => deployment,
            None => {
                let mut new =
                    Deployment::new(self.launcher, competitor, row.setup(), options.volume_type, self.has_tls)?;
                if !competitor.is_kafka() {
                    fill_journal(&mut new)?;
                }
                new
            }
        };
        deployment.competitor = competitor;
        prepare(&mut deployment, row)?;

        let mut samples = Vec::new();
        if competitor.is_kafka() && (round == 1 || is_new) {
            let started = Instant::now();
            let is_steady = warm_up_kafka(&mut deployment, row, Duration::from_secs(options.warm_up))?;
            let metric = if is_steady { "Warm-up: steady after, s" } else { "Warm-up: NOT STEADY after, s" };
            let value = started.elapsed().as_secs_f64();
            samples.push(Sample { broker: competitor.name.to_owned(), metric: metric.to_owned(), value });
        }

        // A report needs unique names, so each round has its own file.
        let results = self.launcher.output.join(format!("{}-{}.{round}.json", row.suite, row.name));
        let lead_in = if matches!(row.load, Load::Run(_)) { options.lead_in } else { 1 };
        let run = Run { lead_in, seconds: options.seconds(row), results: Some(results) };
        let output = measure(&mut deployment, row, &run)?;

        self.running.insert(competitor.deployment_name(), deployment);
        samples.extend(medians::parse_samples(&output, row.metrics)?);
        Ok(samples)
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
        let runs = selected("--brokers corelog write/idle limited/max-4@kafka").unwrap();
        assert_eq!(runs, ["Corelog write/idle 5", "Kafka limited/max-4 30"]);
        assert_eq!(selected("--seconds 2 limited/written").unwrap(), ["Corelog limited/written 2"]);
        assert!(selected("--rounds 1").unwrap().iter().all(|run| !run.contains("limited")));
        assert!(selected("write/unknown").is_err());
        assert!(selected("write@unknown").is_err());
    }

    #[test]
    fn kafka_with_flushes_runs_only_rows_that_write() {
        let runs = selected("--base old --brokers base,kafka-sync write/max-4 read/tail").unwrap();
        assert_eq!(runs, ["Base write/max-4 30", "Base read/tail 5", "Kafka-sync write/max-4 30"]);
    }
}
