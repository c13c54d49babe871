//! Runs the broker as a child process.
//!
//! The broker listens on a free loopback port and keeps its data in a temporary directory. Dropping a [`Broker`] kills
//! the process and removes the directory; if the test is failing, it first prints the broker's state and stderr.
//! Methods panic on timeouts, and on attempts to control an external broker.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::port::ReservedPort;
use crate::{WAIT_MAX, poll};

/// Loopback with a port chosen by the kernel.
pub const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A running broker.
pub struct Broker {
    address: SocketAddr,
    metrics: Option<SocketAddr>,
    /// `None` for an external broker.
    process: Option<Process>,
    /// Keeps other tests from taking the address while the broker is stopped.
    port: Option<ReservedPort>,
}

struct Process {
    child: Child,
    options: Options,
    dir: TempDir,
}

/// Builder for a broker process.
#[derive(Clone, Debug, Default)]
pub struct Options {
    binary: Option<PathBuf>,
    arguments: Vec<String>,
    cores: Option<u32>,
    environment: Vec<(String, String)>,
    user: Option<u32>,
    shell_setup: Option<String>,
    data_dir: Option<PathBuf>,
    has_metrics: bool,
    has_configured_listeners: bool,
}

/// A broker that exited or timed out before it became ready.
#[derive(Clone, Debug)]
pub struct StartFailure {
    /// The exit status, or `None` if the broker had to be killed.
    pub status: Option<ExitStatus>,
    /// The broker's stderr.
    pub stderr: String,
}

impl Options {
    /// Uses the defaults of `corelog start`.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds `--set key=value`, replacing an earlier value.
    pub fn set(mut self, key: &str, value: &str) -> Self {
        let prefix = format!("{key}=");
        if let Some(at) = self.arguments.windows(2).position(|it| it[0] == "--set" && it[1].starts_with(&prefix)) {
            self.arguments.drain(at..at + 2);
        }
        self.argument("--set").argument(&(prefix + value))
    }

    /// Runs another executable than [`binary()`], such as an earlier release.
    pub fn binary(mut self, path: &Path) -> Self {
        self.binary = Some(path.to_owned());
        self
    }

    /// Sets the number of shards.
    pub fn cores(mut self, cores: u32) -> Self {
        self.cores = Some(cores);
        self
    }

    /// Adds an argument to `corelog start`.
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.to_owned());
        self
    }

    /// Enables the metrics endpoint on a free port.
    pub fn metrics(mut self) -> Self {
        self.has_metrics = true;
        self
    }

    /// Omits `--listen`, for listeners from a properties file or the environment.
    pub fn configured_listeners(mut self) -> Self {
        self.has_configured_listeners = true;
        self
    }

    /// Sets an environment variable.
    pub fn environment(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Removes a variable set by [`Self::environment`].
    pub fn without_environment(mut self, name: &str) -> Self {
        self.environment.retain(|(known, _)| known != name);
        self
    }

    /// Like [`Self::start`], but uses the broker at `CORELOG_TEST_BOOTSTRAP` if that is set, ignoring the options.
    ///
    /// For tests whose expectations also hold for Apache Kafka.
    pub fn start_or_external(self) -> Broker {
        let Ok(bootstrap) = std::env::var("CORELOG_TEST_BOOTSTRAP") else { return self.start() };
        let address = bootstrap.parse().expect("CORELOG_TEST_BOOTSTRAP must be IP:PORT");
        Broker { address, metrics: None, process: None, port: None }
    }

    /// Starts a broker and waits until it is ready.
    pub fn start(self) -> Broker {
        let port = ReservedPort::any();
        let started = self.try_start(new_work_dir(), port.address());
        let mut broker = started.unwrap_or_else(|failure| panic!("the broker failed to start: {failure:?}"));
        broker.port = Some(port);
        broker
    }

    /// Runs the broker as `user` after the shell commands in `limits`. Requires root.
    pub fn unprivileged(mut self, user: u32, limits: &str) -> Self {
        self.user = Some(user);
        self.after(limits)
    }

    /// Runs shell commands, such as `ulimit -n 100`, in the process before it executes the broker.
    pub fn after(mut self, script: &str) -> Self {
        self.shell_setup = Some(script.to_owned());
        self
    }

    /// Uses a data directory that outlives the broker.
    pub fn data_dir(mut self, dir: &Path) -> Self {
        self.data_dir = Some(dir.to_owned());
        self
    }

    /// Starts a broker in a working directory, which is empty or comes from [`Broker::copy_data`].
    pub fn try_start(self, dir: TempDir, listen: SocketAddr) -> Result<Broker, StartFailure> {
        let (child, Ready { address, metrics }) = launch(&self, dir.path(), listen)?;
        Ok(Broker { address, metrics, process: Some(Process { child, options: self, dir }), port: None })
    }

    /// Starts a broker on a known address without waiting for it; see [`Broker::wait_ready`].
    pub fn spawn(self, listen: SocketAddr) -> Broker {
        let dir = new_work_dir();
        let child = spawn(&self, dir.path(), listen);
        Broker { address: listen, metrics: None, process: Some(Process { child, options: self, dir }), port: None }
    }

    /// Starts a second broker on the data directory of `other`, and kills it if it becomes ready.
    pub fn try_start_on_data_of(self, other: &Broker) -> Result<(), StartFailure> {
        let (mut child, _) =
            launch(&Options { data_dir: Some(other.data_dir()), ..self }, new_work_dir().path(), ANY_PORT)?;
        let _ = child.kill();
        let _ = child.wait();
        Ok(())
    }
}

/// Creates a working directory for a broker. The data directory is its `data` subdirectory.
pub fn new_work_dir() -> TempDir {
    tempfile::Builder::new().prefix("corelog-test-").tempdir().expect("create a temporary directory")
}

/// Copies a directory recursively. `to` must not exist.
pub fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_dir(&entry.path(), &to)?,
            false => drop(std::fs::copy(entry.path(), to)?),
        }
    }
    Ok(())
}

impl Broker {
    /// Starts a broker with the default options and waits until it is ready.
    pub fn start() -> Self {
        Options::new().start()
    }

    /// Returns the value for `bootstrap.servers`.
    pub fn bootstrap(&self) -> String {
        self.address.to_string()
    }

    /// Returns the listener's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address of the metrics endpoint. Requires [`Options::metrics`].
    pub fn metrics(&self) -> SocketAddr {
        self.metrics.expect("metrics must be enabled")
    }

    /// Returns true for a child process, false for an external broker.
    pub fn is_child_process(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        let process = self.process();
        process.options.data_dir.clone().unwrap_or_else(|| data_dir(process.dir.path()))
    }

    /// Copies the data of a stopped broker into a new working directory for [`Options::try_start`].
    pub fn copy_data(&self) -> TempDir {
        let dir = new_work_dir();
        copy_dir(&self.data_dir(), &data_dir(dir.path())).expect("copy the data directory");
        dir
    }

    /// Returns the resident set size.
    pub fn resident_bytes(&self) -> u64 {
        let path = format!("/proc/{}/status", self.process_id());
        let status = std::fs::read_to_string(path).expect("the broker must be running");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("VmRSS is present");
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
        kib * 1024
    }

    /// Returns the user and system CPU time, with a resolution of 10 ms.
    pub fn cpu_time(&self) -> Duration {
        let path = format!("/proc/{}/stat", self.process_id());
        let stat = std::fs::read_to_string(path).expect("the broker must be running");
        // utime and stime are the 12th and 13th fields after the parenthesized name, which may contain spaces.
        let fields = stat.rsplit(')').next().expect("rsplit yields an item").split_whitespace().skip(11).take(2);
        let ticks: u64 = fields.map(|field| field.parse::<u64>().expect("a number")).sum();
        Duration::from_millis(ticks * 10)
    }

    /// Returns the process ID.
    pub fn process_id(&self) -> u32 {
        self.process().child.id()
    }

    /// Returns the stdout of the latest start, beginning with the ready line.
    pub fn stdout(&self) -> String {
        output(self.process().dir.path(), "stdout")
    }

    /// Returns the stderr of all starts.
    pub fn stderr(&self) -> String {
        output(self.process().dir.path(), "stderr")
    }

    /// Returns stderr once it satisfies `condition`, or on timeout. The broker logs asynchronously.
    pub fn stderr_when(&self, condition: impl Fn(&str) -> bool) -> String {
        poll(WAIT_MAX, || Some(self.stderr()).filter(|stderr| condition(stderr))).unwrap_or_else(|| self.stderr())
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        let child = &mut self.process_mut().child;
        child.kill().expect("kill the broker");
        child.wait().expect("wait for the broker");
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(&mut self) -> ExitStatus {
        let process = self.process_mut();
        signal(&process.child, Signal::SIGTERM);
        wait_or_kill(&mut process.child, WAIT_MAX).unwrap_or_else(|| panic!("still running {WAIT_MAX:?} after SIGTERM"))
    }

    /// Restarts a stopped broker on the same data and a new port.
    pub fn restart(&mut self) {
        self.try_restart().unwrap_or_else(|failure| panic!("the broker failed to restart: {failure:?}"));
    }

    /// Restarts a stopped broker with a different number of shards.
    pub fn restart_with_cores(&mut self, cores: u32) {
        self.process_mut().options.cores = Some(cores);
        self.restart();
    }

    /// Restarts a stopped broker and kills it after a delay, ready or not.
    pub fn start_and_kill(&mut self, cores: u32, after: Duration) {
        let process = self.process_mut();
        process.options.cores = Some(cores);
        let mut child = spawn(&process.options, process.dir.path(), ANY_PORT);
        if let Some(status) = wait_or_kill(&mut child, after) {
            panic!("the broker exited during startup with {status}: {}", self.stderr());
        }
    }

    /// Restarts a stopped broker on `address`, so that clients can reconnect.
    pub fn restart_at(&mut self, address: SocketAddr) {
        self.respawn(address);
        self.wait_ready();
    }

    /// Restarts a stopped broker, returning startup failures.
    pub fn try_restart(&mut self) -> Result<(), StartFailure> {
        let address = self.port.insert(ReservedPort::any()).address();
        self.respawn(address);
        self.try_wait_ready()
    }

    /// Restarts a stopped broker without waiting for it.
    pub fn respawn(&mut self, address: SocketAddr) {
        assert!(self.exit_status().is_some(), "the broker is still running");
        let process = self.process_mut();
        process.child = spawn(&process.options, process.dir.path(), address);
    }

    /// Waits for the ready line after [`Options::spawn`] or [`Self::respawn`].
    pub fn wait_ready(&mut self) {
        self.try_wait_ready().unwrap_or_else(|failure| panic!("the broker failed to start: {failure:?}"));
    }

    /// Like [`Self::wait_ready`], returning startup failures.
    pub fn try_wait_ready(&mut self) -> Result<(), StartFailure> {
        let process = self.process_mut();
        let ready = await_ready(&mut process.child, process.dir.path())?;
        self.address = ready.address;
        self.metrics = ready.metrics;
        Ok(())
    }

    /// Changes the options for subsequent starts.
    pub fn change_options(&mut self, change: impl FnOnce(Options) -> Options) {
        let options = &mut self.process_mut().options;
        *options = change(std::mem::take(options));
    }

    /// Waits for the exit. On timeout, kills the broker and returns `None`.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Option<ExitStatus> {
        wait_or_kill(&mut self.process_mut().child, timeout)
    }

    /// Returns the exit status, or `None` while the broker runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process_mut().child.try_wait().expect("poll the child")
    }

    /// Sends a signal.
    pub fn signal(&self, which: Signal) {
        signal(&self.process().child, which);
    }

    fn process(&self) -> &Process {
        self.process.as_ref().expect("an external broker cannot be controlled")
    }

    fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("an external broker cannot be controlled")
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if thread::panicking()
            && let Some(process) = &self.process
        {
            let threads = threads_of(process.child.id());
            let disk = std::fs::read_to_string("/proc/pressure/io").unwrap_or_default();
            let shard_metrics =
                self.metrics.map_or_else(String::new, |metrics| shard_metrics(metrics).unwrap_or_default());
            println!("the broker's threads:\n{threads}\nI/O pressure:\n{disk}\nmetrics:\n{shard_metrics}");
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            println!("stderr of the broker {:?}:\n{}", self.options.arguments, output(self.dir.path(), "stderr"));
        }
    }
}

/// Returns the binary under test: `CORELOG_BIN`, or the `corelog` that Cargo built with the test.
pub fn binary() -> PathBuf {
    let named = std::env::var_os("CORELOG_BIN").or_else(|| std::env::var_os("CARGO_BIN_EXE_corelog"));
    let path = match named {
        Some(path) => PathBuf::from(path),
        None => profile_directory(&std::env::current_exe().expect("path of the current executable")).join("corelog"),
    };
    assert!(path.is_file(), "{} not found: run `cargo build --workspace` or set CORELOG_BIN", path.display());
    path
}

/// Returns `target/PROFILE`. Cargo puts binaries there, and test executables in its `build/PACKAGE/HASH/out`.
fn profile_directory(executable: &Path) -> &Path {
    let directory = executable.parent().expect("an executable is in a directory");
    if directory.ends_with("out") {
        directory.ancestors().nth(4).expect("the test executable is in a target directory")
    } else {
        directory
    }
}

/// Returns the broker of the previous release, which `tests/previous-release` builds if necessary.
pub fn previous_binary() -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../previous-release");
    let output = Command::new(script).stderr(Stdio::inherit()).output().expect("run tests/previous-release");
    assert!(output.status.success(), "the previous release is not available");
    String::from_utf8_lossy(&output.stdout).trim_end().into()
}

/// Lists the name, state and current system call of each thread.
fn threads_of(process: u32) -> String {
    let Ok(tasks) = std::fs::read_dir(format!("/proc/{process}/task")) else { return "none".to_owned() };
    let threads = tasks.flatten().map(|task| {
        let read = |name| std::fs::read_to_string(task.path().join(name)).unwrap_or_default();
        let status = read("status");
        let state = status.lines().find(|line| line.starts_with("State:")).unwrap_or_default();
        format!("{} {state} {}", read("comm").trim_end(), read("syscall").trim_end())
    });
    threads.collect::<Vec<_>>().join("\n")
}

/// Scrapes the per-shard metrics, without histogram buckets, for failure reports.
pub fn shard_metrics(metrics: SocketAddr) -> std::io::Result<String> {
    let response = http_get(metrics, "/metrics")?;
    let shard_lines = response.lines().filter(|line| line.starts_with("corelog_shard_") && !line.contains("_bucket"));
    Ok(shard_lines.collect::<Vec<_>>().join("\n"))
}

/// Sends an HTTP GET and returns the response, headers included.
pub fn http_get(address: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, WAIT_MAX)?;
    stream.set_read_timeout(Some(WAIT_MAX))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data")
}

fn output(dir: &Path, name: &str) -> String {
    std::fs::read(dir.join(name)).map_or_else(|e| e.to_string(), |b| String::from_utf8_lossy(&b).into_owned())
}

/// Builds the command, wrapped in a shell if the options have setup commands.
fn command(options: &Options, dir: &Path) -> Command {
    let executable = options.binary.clone().unwrap_or_else(binary);
    let Some(shell_setup) = &options.shell_setup else { return Command::new(executable) };
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{shell_setup} && exec \"$0\" \"$@\"")]);
    let Some(user) = options.user else {
        command.arg(executable);
        return command;
    };
    let copy = dir.join("corelog");
    // Copy the binary to where the user can read it. Doing so in this process could leak a writable descriptor into a
    // concurrent fork, and exec would fail with ETXTBSY.
    assert!(Command::new("cp").arg(executable).arg(&copy).status().expect("run cp").success());
    chown(dir, Some(user), Some(user)).expect("chown requires root");
    command.arg(copy).uid(user).gid(user);
    command
}

fn spawn(options: &Options, dir: &Path, listen: SocketAddr) -> Child {
    let stderr = File::options().create(true).append(true).open(dir.join("stderr")).expect("open the stderr file");
    let unless_given = |flag: &str, value: &str| {
        options.arguments.iter().all(|given| given != flag).then(|| format!("{flag}={value}"))
    };
    let sets_listeners =
        options.has_configured_listeners || options.arguments.iter().any(|given| given.starts_with("listeners="));
    let listen_argument = if sets_listeners { None } else { unless_given("--listen", &listen.to_string()) };
    let sets_log_dirs = options.arguments.iter().any(|given| given.starts_with("log.dirs="));
    let data_dir = (!sets_log_dirs).then(|| options.data_dir.clone().unwrap_or_else(|| data_dir(dir)));
    let cores = options.cores.map(|cores| format!("--cores={cores}"));

    // No test may reach the developer's own object store.
    let mut command = command(options, dir);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"AWS_")) {
        command.env_remove(name);
    }
    command
        .arg("start")
        .args(data_dir.iter().flat_map(|dir| [Path::new("--data-dir"), dir]))
        .args(cores)
        .args(listen_argument)
        .args(unless_given("--metrics", if options.has_metrics { "127.0.0.1:0" } else { "off" }))
        .args(&options.arguments)
        .env_remove("CORELOG_BOOTSTRAP")
        .env_remove("CORELOG_PEER_SECRET")
        .env_remove("RUST_LOG")
        .envs(options.environment.iter().map(|(name, value)| (name, value)))
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(File::create(dir.join("stdout")).expect("create the stdout file"))
        .stderr(stderr)
        .spawn()
        .expect("spawn the broker")
}

fn launch(options: &Options, dir: &Path, listen: SocketAddr) -> Result<(Child, Ready), StartFailure> {
    let mut child = spawn(options, dir, listen);
    await_ready(&mut child, dir).map(|ready| (child, ready))
}

fn await_ready(child: &mut Child, dir: &Path) -> Result<Ready, StartFailure> {
    let stdout = poll(WAIT_MAX, || {
        let exited = child.try_wait().expect("poll the child").is_some();
        Some(output(dir, "stdout")).filter(|stdout| exited || stdout.contains('\n'))
    });
    if let Some(ready) = stdout.as_deref().and_then(Ready::parse) {
        return Ok(ready);
    }
    let status = wait_or_kill(child, Duration::from_secs(5));
    Err(StartFailure { status, stderr: output(dir, "stderr") })
}

/// The addresses in the broker's `ready HOST:PORT` line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ready {
    address: SocketAddr,
    metrics: Option<SocketAddr>,
}

impl Ready {
    fn parse(line: &str) -> Option<Self> {
        let address = line.strip_prefix("ready ")?.split_whitespace().next()?.trim_end_matches([',', ';']);
        let metrics =
            line.split_once("; metrics at http://").and_then(|(_, rest)| rest.split('/').next()?.parse().ok());
        Some(Self { address: address.parse().ok()?, metrics })
    }
}

fn signal(child: &Child, signal: Signal) {
    let id = i32::try_from(child.id()).expect("the pid fits in i32");
    kill(Pid::from_raw(id), signal).expect("signal the broker");
}

fn wait_or_kill(child: &mut Child, timeout: Duration) -> Option<ExitStatus> {
    let status = poll(timeout, || child.try_wait().expect("poll the child"));
    let _ = child.kill();
    let _ = child.wait();
    status
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn parses_ready_line() {
        let address = "127.0.0.1:9092".parse().unwrap();
        let ready = |metrics| Some(Ready { address, metrics });
        let metrics = Some("127.0.0.1:9644".parse().unwrap());
        assert_eq!(Ready::parse("ready 127.0.0.1:9092"), ready(None));
        assert_eq!(Ready::parse("ready 127.0.0.1:9092, data in ./corelog-data"), ready(None));
        assert_eq!(Ready::parse("ready 127.0.0.1:9092 x; metrics at http://127.0.0.1:9644/metrics; y"), ready(metrics));
        assert_eq!(Ready::parse("already 127.0.0.1:9092"), None);
        assert_eq!(Ready::parse("ready soon"), None);
    }

    #[test]
    fn kills_process_after_timeout() {
        let mut child = Command::new("sh")
            .args(["-c", "trap '' TERM; echo; exec sleep 60"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        signal(&child, Signal::SIGTERM);
        assert_eq!(wait_or_kill(&mut child, Duration::from_millis(50)), None);
    }
}
