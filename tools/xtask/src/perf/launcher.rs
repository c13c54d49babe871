//! Starts Corelog, Kafka and other servers for a benchmark, and removes them and their data afterwards.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::error::{Error, Result};
use crate::process::{self, CpuTime, Process, TemporaryDirectory};
use crate::workspace::{Workspace, read_log, recreate_directory, variable};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Short, because start-up times are measured.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(5);
const WAIT_LIMIT: Duration = Duration::from_secs(600);

/// Kafka's own default. That of `kafka.sh` is a small size for tests.
pub(super) const KAFKA_SEGMENT_BYTES: &str = "1073741824";

/// The default size of the records that `corelog bench` writes.
pub(super) const RECORD_BYTES: usize = 200;

/// The size of the keys that `corelog bench run` adds to them.
pub(super) const KEY_BYTES: usize = 10;

/// Makes Corelog choose a free port, which it names in its `ready` line.
pub(super) const ANY_PORT: [&str; 2] = ["--listen", "127.0.0.1:0"];

pub(super) struct Launcher<'a> {
    pub(super) workspace: &'a Workspace,
    /// The binary under test, which is also the load generator.
    pub(super) corelog: PathBuf,
    /// The directory of the logs and results, which is kept.
    pub(super) output: PathBuf,
    work: TemporaryDirectory,
}

impl<'a> Launcher<'a> {
    /// Uses `CORELOG_BIN`, or else builds a release binary. Empties `output`, a path in the target directory.
    pub(super) fn new(workspace: &'a Workspace, output: &str) -> Result<Self> {
        if let Some(corelog) = variable("CORELOG_BIN") {
            return Self::with_binary(workspace, output, corelog.into());
        }
        process::run(workspace.command("cargo").args(["build", "--release", "--locked", "-p", "corelog"]))?;
        Self::with_binary(workspace, output, workspace.target.join("release/corelog"))
    }

    pub(super) fn with_binary(workspace: &'a Workspace, output: &str, corelog: PathBuf) -> Result<Self> {
        let output = workspace.target.join(output);
        recreate_directory(&output)?;
        let work = TemporaryDirectory::create(output.join("work"))?;

        // Workloads open thousands of connections and partitions.
        let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;

        Ok(Self { workspace, corelog, output, work })
    }

    /// The directory for data and configuration files, which is removed at the end.
    pub(super) fn work(&self) -> &Path {
        self.work.path()
    }

    /// Returns a command that runs only on `cores`, a CPU list for taskset(1).
    pub(super) fn command(&self, program: impl AsRef<OsStr>, cores: Option<&str>) -> Command {
        let Some(cores) = cores else { return self.workspace.command(program) };
        let mut command = self.workspace.command("taskset");
        command.args(["-c", cores]).arg(program);
        command
    }

    /// Returns `corelog bench ARGUMENTS` for the broker at `address`. The arguments are split at spaces.
    pub(super) fn bench(&self, arguments: &str, address: &str) -> Command {
        let mut command = self.workspace.command(&self.corelog);
        command.arg("bench").args(arguments.split(' ')).args(["--bootstrap", address]).stdin(Stdio::null());
        command
    }

    /// Runs functions of a shell library in `tests/clients`, which the client suites share with the benchmarks.
    pub(super) fn run_shell_functions(&self, library: &str, calls: &str) -> Result<()> {
        let script = format!("set -euo pipefail; . tests/clients/{library}; {calls}");

        // `pki` is the directory of certificates.sh. Standard output is reserved for results.
        let mut bash = self.workspace.command("bash");
        process::run(bash.args(["-c", &script]).env("pki", self.work()).stdout(std::io::stderr()))
    }

    /// Starts a process that runs until it is dropped, with its output in `NAME.log`.
    pub(super) fn spawn(&self, name: &str, command: &mut Command) -> Result<Server> {
        let log_path = self.output.join(format!("{name}.log"));
        let log = File::create(&log_path)?;
        command.stdout(log.try_clone()?).stderr(log);

        // The data is discarded, so no clean shutdown is needed.
        let process = Process::spawn_group(command, Signal::SIGKILL)?;
        Ok(Server { process, log_path })
    }

    /// Starts the Corelog `binary` with an empty data directory, and waits until it is ready.
    pub(super) fn start_corelog(
        &self,
        name: &str,
        binary: &Path,
        cores: Option<&str>,
        options: &[impl AsRef<OsStr>],
    ) -> Result<Broker> {
        let directory = TemporaryDirectory::create(self.work().join(name))?;
        let mut command = self.command(binary, cores);
        command.args(["start", "--metrics", "off", "--data-dir"]).arg(directory.path().join("data")).args(options);

        let server = self.spawn(name, &mut command)?;
        let address = server.wait_until_ready()?;
        Ok(Broker { pid: server.process.id(), address, server, _directory: directory })
    }

    /// Starts Kafka with an empty data directory on a free port, and waits until it is ready. Downloads it if necessary.
    pub(super) fn start_plaintext_kafka(&self, name: &str, cores: Option<&str>, heap: &str) -> Result<Broker> {
        let [port, controller] = free_ports()?;
        let directory = TemporaryDirectory::create(self.work().join(name))?;
        let settings = directory.path().join("settings");
        let properties = format!(
            "listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
             controller.quorum.voters=1@127.0.0.1:{controller}\n"
        );
        fs::write(&settings, properties)?;

        let mut command = self.command("tests/clients/kafka.sh", cores);
        command.arg(port.to_string()).arg(directory.path());
        command.env("KAFKA_PROPERTIES", settings).env("KAFKA_HEAP", heap);
        command.env("KAFKA_SEGMENT_BYTES", KAFKA_SEGMENT_BYTES);

        let server = self.spawn(name, &mut command)?;
        let address = server.wait_until_ready()?;
        Ok(Broker { pid: server.java_child()?, address, server, _directory: directory })
    }

    /// Runs `corelog topic ARGUMENTS` for the broker at `address`. The arguments are split at spaces.
    pub(super) fn topic(&self, arguments: &str, address: &str) -> Result<String> {
        let log_path = self.output.join("topic.log");
        let mut command = self.workspace.command(&self.corelog);
        command.arg("topic").args(arguments.split(' ')).args(["--bootstrap", address]);

        process::output(command.stderr(File::create(&log_path)?))
            .map_err(|error| Error::Message(format!("{error}: {}", read_log(&log_path).unwrap_or_default())))
    }

    /// Returns the sum of a topic's end offsets. Fails if one is unavailable.
    pub(super) fn count_offsets(&self, topic: &str, address: &str) -> Result<u64> {
        const NEXT_OFFSET_COLUMN: usize = 7;

        let mut sum = 0;
        for line in self.topic(&format!("describe {topic}"), address)?.lines() {
            let offset = line.split('\t').nth(NEXT_OFFSET_COLUMN).and_then(|offset| offset.parse::<u64>().ok());
            sum += offset.ok_or_else(|| Error::Message(format!("no end offset: {line}")))?;
        }
        Ok(sum)
    }

    /// Writes all dirty pages, which would otherwise be written during the next measurement.
    pub(super) fn sync(&self) -> Result<()> {
        process::run(&mut self.workspace.command("sync"))
    }
}

/// A process group that is killed when this is dropped.
pub(super) struct Server {
    process: Process,
    log_path: PathBuf,
}

impl Server {
    /// Polls until there is a value. Fails with the end of the log if the server exits first, or after [`WAIT_LIMIT`].
    pub(super) fn wait_for<T>(&self, poll: impl FnMut() -> Option<T>) -> Result<T> {
        self.poll_every(POLL_INTERVAL, poll)
    }

    fn poll_every<T>(&self, interval: Duration, mut poll: impl FnMut() -> Option<T>) -> Result<T> {
        let deadline = Instant::now() + WAIT_LIMIT;
        loop {
            if let Some(value) = poll() {
                return Ok(value);
            }
            self.require_running()?;
            if Instant::now() >= deadline {
                return Err(self.failure("timed out"));
            }
            thread::sleep(interval);
        }
    }

    /// Returns the address in the `ready` line.
    pub(super) fn wait_until_ready(&self) -> Result<String> {
        self.poll_every(READY_POLL_INTERVAL, || Some(ready_address(&read_log(&self.log_path).ok()?)?.to_owned()))
    }

    /// Waits for the process to exit with status 0, for at most [`WAIT_LIMIT`].
    pub(super) fn wait_for_success(self) -> Result<()> {
        let deadline = Instant::now() + WAIT_LIMIT;
        while self.process.is_running() {
            if Instant::now() >= deadline {
                return Err(self.failure("timed out"));
            }
            thread::sleep(READY_POLL_INTERVAL);
        }

        let failure = self.failure("failed");
        if self.process.wait()? == 0 { Ok(()) } else { Err(failure) }
    }

    pub(super) fn require_running(&self) -> Result<()> {
        if self.process.is_running() { Ok(()) } else { Err(self.failure("exited")) }
    }

    pub(super) fn id(&self) -> Pid {
        self.process.id()
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Returns the JVM that a script has started.
    pub(super) fn java_child(&self) -> Result<Pid> {
        let java = process::output(Command::new("pgrep").args(["-P", &self.id().to_string(), "java"]))?;
        java.trim().parse().map(Pid::from_raw).map_err(|_| Error::Message(format!("not one Java process: {java}")))
    }

    fn failure(&self, reason: &str) -> Error {
        let log = read_log(&self.log_path).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last_lines = lines[lines.len().saturating_sub(5)..].join("\n");
        Error::Message(format!("the process {reason}; {} ends with:\n{last_lines}", self.log_path.display()))
    }

    pub(super) fn cpu_time(&self) -> Result<Duration> {
        Ok(CpuTime::of(self.process.id())?.own)
    }
}

/// A broker that is ready. Dropping it kills the broker and then removes its data.
pub(super) struct Broker {
    /// The `HOST:PORT` of its first listener.
    pub(super) address: String,
    /// The process that does the work. For Kafka, that is a child of the script.
    pub(super) pid: Pid,
    server: Server,
    _directory: TemporaryDirectory,
}

impl Broker {
    /// Lets the broker exit normally, and waits for it.
    pub(super) fn shut_down(self) -> Result<()> {
        self.server.process.signal(Signal::SIGTERM);
        self.server.process.wait()?;
        Ok(())
    }
}

/// Finds the line `ready ADDRESS ...`. The address must be followed by a delimiter, because the line may be incomplete.
fn ready_address(log: &str) -> Option<&str> {
    let rest = log.split_inclusive('\n').find_map(|line| line.strip_prefix("ready "))?;
    let (address, _) = rest.split_once([' ', ',', ';', '\n'])?;
    Some(address)
}

/// Returns distinct loopback ports that were free a moment ago.
pub(super) fn free_ports<const COUNT: usize>() -> Result<[u16; COUNT]> {
    let mut ports = [0; COUNT];
    // The listeners stay open until the end, so that no port is chosen twice.
    let mut listeners = Vec::new();
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_address_in_a_complete_ready_line() {
        assert_eq!(ready_address("not ready yet\nready 127.0.0.1:9092 cluster x\n"), Some("127.0.0.1:9092"));
        assert_eq!(ready_address("\nready 127.0.0.1:9092\n"), Some("127.0.0.1:9092"));
        assert_eq!(ready_address("ready 127.0.0.1:90"), None);
    }
}
