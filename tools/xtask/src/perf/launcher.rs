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
const WAIT_LIMIT: Duration = Duration::from_secs(600);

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

/// The settings of a single Kafka node that differ between benchmarks.
pub(super) struct KafkaSettings<'a> {
    /// A CPU list for taskset(1).
    pub(super) cores: Option<&'a str>,
    /// The argument of `-Xmx`.
    pub(super) heap: &'a str,
    /// The port of the plaintext listener.
    pub(super) port: u16,
    /// Lines of `server.properties`, which must define the listeners and the controller quorum.
    pub(super) properties: &'a str,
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
        Ok(Broker { pid: server.process.id(), address, server, directory })
    }

    /// Starts Kafka with an empty data directory, and waits until it is ready. Downloads it if necessary.
    pub(super) fn start_kafka(&self, name: &str, settings: &KafkaSettings<'_>) -> Result<Broker> {
        let directory = TemporaryDirectory::create(self.work().join(name))?;
        let properties = directory.path().join("settings");
        fs::write(&properties, settings.properties)?;

        let mut command = self.command("tests/clients/kafka.sh", settings.cores);
        command.arg(settings.port.to_string()).arg(directory.path());
        command.env("KAFKA_PROPERTIES", properties).env("KAFKA_HEAP", settings.heap);
        // The script's default is a small size for tests. This is Kafka's own default.
        command.env("KAFKA_SEGMENT_BYTES", "1073741824");

        let server = self.spawn(name, &mut command)?;
        let address = server.wait_until_ready()?;

        let script = server.process.id().to_string();
        let java = process::output(self.workspace.command("pgrep").args(["-P", &script, "java"]))?;
        let pid = java.trim().parse().map_err(|_| Error::Message(format!("not one Java process: {java}")))?;
        Ok(Broker { pid: Pid::from_raw(pid), address, server, directory })
    }

    /// Starts Kafka with one plaintext listener on a free port.
    pub(super) fn start_plaintext_kafka(&self, name: &str, cores: Option<&str>, heap: &str) -> Result<Broker> {
        let [port, controller] = free_ports()?;
        let properties = format!(
            "listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
             controller.quorum.voters=1@127.0.0.1:{controller}\n"
        );
        self.start_kafka(name, &KafkaSettings { cores, heap, port, properties: &properties })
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
    pub(super) fn wait_for<T>(&self, mut poll: impl FnMut() -> Option<T>) -> Result<T> {
        let deadline = Instant::now() + WAIT_LIMIT;
        loop {
            if let Some(value) = poll() {
                return Ok(value);
            }
            if !self.process.is_running() {
                return Err(self.failure("exited"));
            }
            if Instant::now() >= deadline {
                return Err(self.failure("timed out"));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn wait_until_ready(&self) -> Result<String> {
        self.wait_for(|| Some(ready_address(&read_log(&self.log_path).ok()?)?.to_owned()))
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
    directory: TemporaryDirectory,
}

impl Broker {
    pub(super) fn data_directory(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub(super) fn cpu_time(&self) -> Result<Duration> {
        Ok(CpuTime::of(self.pid)?.own)
    }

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
