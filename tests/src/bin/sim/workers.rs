//! Worker processes, which isolate the panics and hangs of individual seeds.
//!
//! A worker reads one JSON job per line and writes one result per line. Results are reported in seed order, so the
//! output does not depend on the number of workers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use clap::ValueEnum;
use corelog_tests::sim::plan::{Nodes, Plan, Scenario};
use corelog_tests::sim::report::Report;
use nix::time::ClockId;
use serde_json::{Value, json};

/// Real time after which a seed is considered hung.
const SEED_TIME_MAX: Duration = Duration::from_secs(300);

/// The parameters of one run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Job {
    pub(crate) seed: u64,
    pub(crate) is_steady: bool,
    pub(crate) is_cluster: bool,
    pub(crate) is_sasl: bool,
    pub(crate) is_fault_free: bool,
    pub(crate) scenario: Option<Scenario>,
    /// `None` for the scenario's default.
    pub(crate) nodes: Option<Nodes>,
    pub(crate) without: BTreeSet<usize>,
    pub(crate) length: Option<Duration>,
}

/// Returns the name of a value on the command line.
fn name_of(value: Option<impl ValueEnum>) -> Option<String> {
    Some(value?.to_possible_value()?.get_name().to_owned())
}

impl Job {
    pub(crate) fn plan(&self) -> Plan {
        let whole = match self.scenario {
            Some(scenario) => Plan::scenario(scenario, self.nodes.unwrap_or(scenario.node_counts()[0]), self.seed),
            None if self.is_cluster => Plan::cluster(self.seed),
            None if self.is_steady => Plan::steady(self.seed),
            None => Plan::generate(self.seed),
        };
        let whole = if self.is_sasl { whole.with_sasl() } else { whole };
        let whole = if self.is_fault_free { whole.fault_free() } else { whole };
        whole.without(&self.without, self.length)
    }

    /// Returns the command that replays this run.
    pub(crate) fn command(&self) -> String {
        let mut command = format!("cargo run --release -p corelog-tests --bin sim -- --seed {}", self.seed);
        if self.is_steady {
            command += " --steady";
        }
        if self.is_cluster {
            command += " --cluster";
        }
        if self.is_sasl {
            command += " --sasl";
        }
        if self.is_fault_free {
            command += " --fault-free";
        }
        if let Some(name) = name_of(self.scenario) {
            command += &format!(" --scenario {name}");
        }
        if let Some(name) = name_of(self.nodes) {
            command += &format!(" --nodes {name}");
        }
        if !self.without.is_empty() {
            let numbers: Vec<String> = self.without.iter().map(usize::to_string).collect();
            command += &format!(" --without {}", numbers.join(","));
        }
        if let Some(length) = self.length {
            command += &format!(" --length {}", length.as_secs_f64());
        }
        command
    }

    fn to_line(&self) -> String {
        let length = self.length.map(|length| length.as_secs_f64());
        let job = json!({
            "seed": self.seed,
            "steady": self.is_steady,
            "cluster": self.is_cluster,
            "sasl": self.is_sasl,
            "fault_free": self.is_fault_free,
            "scenario": name_of(self.scenario),
            "nodes": name_of(self.nodes),
            "without": self.without,
            "length": length,
        });
        job.to_string()
    }

    fn from_line(line: &str) -> Option<Self> {
        let value: Value = serde_json::from_str(line).ok()?;
        let without = value["without"].as_array()?.iter().filter_map(|number| Some(number.as_u64()? as usize));
        let length = value["length"].as_f64().map(Duration::from_secs_f64);
        Some(Self {
            seed: value["seed"].as_u64()?,
            is_steady: value["steady"].as_bool()?,
            is_cluster: value["cluster"].as_bool()?,
            is_sasl: value["sasl"].as_bool()?,
            is_fault_free: value["fault_free"].as_bool()?,
            scenario: value["scenario"].as_str().and_then(|name| Scenario::from_str(name, false).ok()),
            nodes: value["nodes"].as_str().and_then(|name| Nodes::from_str(name, false).ok()),
            without: without.collect(),
            length,
        })
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) violation: Option<String>,
    pub(crate) report: Report,
}

/// Runs jobs from standard input until it closes.
pub(crate) fn work(run: impl Fn(&Job) -> Outcome) {
    for line in std::io::stdin().lines() {
        let Some(job) = line.ok().and_then(|line| Job::from_line(&line)) else { return };
        let Outcome { violation, report } = run(&job);
        println!("{}", json!({ "violation": violation, "report": report.to_json() }));
    }
}

/// A worker's process.
struct Worker {
    child: Child,
    responses: BufReader<std::process::ChildStdout>,
}

impl Worker {
    fn start() -> std::io::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg("--worker")
            // Keep freed memory for the next run.
            .env("MIMALLOC_PURGE_DELAY", "-1")
            // Huge pages reduce TLB misses and save about 10%.
            .env("MIMALLOC_ALLOW_LARGE_OS_PAGES", "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let responses = BufReader::new(child.stdout.take().expect("stdout is piped"));
        Ok(Self { child, responses })
    }

    /// Runs a job. If the worker dies, the error holds its stderr.
    fn run(&mut self, job: &Job) -> Result<Outcome, String> {
        let sent = self.child.stdin.as_mut().map(|input| writeln!(input, "{}", job.to_line()));
        let mut line = String::new();
        let pid = nix::unistd::Pid::from_raw(self.child.id() as i32);
        let (done, is_done) = mpsc::channel::<()>();
        let watchdog = std::thread::spawn(move || {
            // A simulation never blocks, and on a busy machine only its CPU time tells an endless loop from starvation.
            // The child has not been reaped, so its pid cannot have been reused.
            let cpu_time =
                || ClockId::pid_cpu_clock_id(pid).and_then(ClockId::now).map_or(Duration::ZERO, Duration::from);
            let limit = cpu_time() + SEED_TIME_MAX;
            while is_done.recv_timeout(Duration::from_secs(1)) == Err(mpsc::RecvTimeoutError::Timeout) {
                if cpu_time() > limit {
                    return nix::sys::signal::kill(pid, nix::sys::signal::SIGKILL).is_ok();
                }
            }
            false
        });
        let read = self.responses.read_line(&mut line);
        drop(done);
        let timed_out = watchdog.join().unwrap_or(false);
        let value = serde_json::from_str::<Value>(&line).ok();
        if let (Some(Ok(())), Ok(1..), Some(value)) = (sent, read, value) {
            let violation = value["violation"].as_str().map(str::to_owned);
            return Ok(Outcome { violation, report: Report::from_json(&value["report"]) });
        }
        if timed_out {
            return Err(format!("timed out after {} s of CPU time", SEED_TIME_MAX.as_secs()));
        }
        let mut message = String::new();
        if let Some(errors) = &mut self.child.stderr {
            let _ = errors.read_to_string(&mut message);
        }
        let _ = self.child.wait();
        Err(message.trim().to_owned())
    }
}

/// Runs one job in a new process.
pub(crate) fn run_one(job: &Job) -> Outcome {
    let result = Worker::start().map_err(|error| error.to_string()).and_then(|mut worker| {
        let result = worker.run(job);
        shut_down(worker);
        result
    });
    result.unwrap_or_else(|message| Outcome { violation: Some(message), report: Report::default() })
}

fn shut_down(worker: Worker) {
    let mut child = worker.child;
    drop(child.stdin.take());
    let _ = child.wait();
}

/// Runs `seeds` and passes the results to the callback in seed order, until it returns false.
pub(crate) fn run_all(
    seeds: Range<u64>,
    jobs: usize,
    job: &(impl Fn(u64) -> Job + Sync),
    mut on_outcome: impl FnMut(u64, Outcome) -> bool,
) {
    let next = AtomicU64::new(seeds.start);
    let should_stop = AtomicBool::new(false);
    let (send, receive) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            let send = send.clone();
            let seeds = &seeds;
            let next = &next;
            let should_stop = &should_stop;
            scope.spawn(move || {
                let mut worker = None;
                while !should_stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let mut this = match worker.take().map_or_else(Worker::start, Ok) {
                        Ok(worker) => worker,
                        Err(error) => panic!("failed to start a worker: {error}"),
                    };
                    let outcome = match this.run(&job(seed)) {
                        Ok(outcome) => {
                            worker = Some(this);
                            outcome
                        }
                        Err(message) => Outcome { violation: Some(message), report: Report::default() },
                    };

                    // The outcome may end the run, which would then have to wait for a needless seed.
                    let (handled, is_handled) = mpsc::channel();
                    if send.send((seed, outcome, handled)).is_err() || is_handled.recv().is_err() {
                        break;
                    }
                }
                worker.into_iter().for_each(shut_down);
            });
        }
        drop(send);
        let mut out_of_order = BTreeMap::new();
        let mut expected = seeds.start;
        for (seed, outcome, handled) in receive {
            out_of_order.insert(seed, outcome);
            while let Some(outcome) = out_of_order.remove(&expected) {
                if !should_stop.load(Ordering::Relaxed) && !on_outcome(expected, outcome) {
                    should_stop.store(true, Ordering::Relaxed);
                }
                expected += 1;
            }
            handled.send(()).expect("the worker waits");
        }
    });
}
