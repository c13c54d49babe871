//! The working directory, variables and client processes of one test.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::UNIX_EPOCH;

use corelog_harness::broker::{binary, new_work_dir};
use corelog_harness::port::ReservedPort;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use regex::{Captures, Regex};
use tempfile::{NamedTempFile, TempDir};

use crate::output::{Output, eventually, regex};

/// Kafka's console producer. Its default request timeout of 1.5 s is shorter than a slow fsync.
pub(crate) const CONSOLE_PRODUCER: &str = "ConsoleProducer --request-timeout-ms 30000";

/// The version of `java/pom.xml`.
const LATEST_KAFKA: &str = "4.4";

/// Runs commands in a temporary directory, with `corelog` and the pinned `python` on the path.
///
/// Commands and files refer to variables as `$name`. Predefined are `dir` (the working directory), `clients` (this
/// package), `cache` (the installed clients), `java_options` (see `dependencies.sh`) and `run`, which makes names
/// unique on an external broker.
pub(crate) struct Suite {
    variables: RefCell<BTreeMap<String, String>>,
    reference: Regex,
    ports: RefCell<Vec<ReservedPort>>,
    /// The JVM of `java/Tools.java`, started on first use.
    tools: RefCell<Option<Process>>,
    dir: TempDir,
}

impl Suite {
    /// Installs the Java and Python clients if necessary.
    pub(crate) fn new() -> Self {
        let suite = Self {
            variables: RefCell::default(),
            reference: regex(r"\$([a-z][a-z0-9_]*)"),
            ports: RefCell::default(),
            tools: RefCell::default(),
            dir: new_work_dir(),
        };
        suite.set("dir", suite.dir.path().display());
        suite.set("clients", env!("CARGO_MANIFEST_DIR"));
        suite.set("run", UNIX_EPOCH.elapsed().expect("a time after 1970").as_micros());
        suite.set("KAFKAJS_NO_PARTITIONER_WARNING", 1);
        suite.set("PYTHONDONTWRITEBYTECODE", 1);

        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("the target directory");
        suite.set("CARGO_TARGET_DIR", target.display());
        suite.set("cache", target.join("clients").display());
        suite.select_kafka(LATEST_KAFKA);
        suite.install("java");
        suite.install("venv");

        suite.set("CORELOG_BIN", binary().canonicalize().expect("the broker exists").display());
        suite.run("mkdir bin && ln -s $CORELOG_BIN bin/corelog").succeeds();
        suite
            .set("PATH", format!("$dir/bin:$cache/venv/bin:{}:/usr/sbin", std::env::var("PATH").expect("PATH is set")));
        suite
    }

    /// Calls an installer of `dependencies.sh`.
    pub(crate) fn install(&self, name: &str) {
        self.spawn(format!(". $clients/dependencies.sh; install_{name}")).wait().succeeds();
    }

    /// Makes `java @$java_options` run a version of Kafka, such as `3.9`. Installs an older one if necessary.
    pub(crate) fn select_kafka(&self, version: &str) {
        if version == LATEST_KAFKA {
            return self.set("java_options", "$cache/java/options");
        }
        self.install(&format!("kafka {version}"));
        self.set("java_options", "$clients/configs/java.options");
        self.set("CLASSPATH", format!("$cache/kafka-{version}/*"));
    }

    /// Sets whether the working directory outlives the test.
    pub(crate) fn keep_directory(&mut self, is_kept: bool) {
        self.dir.disable_cleanup(is_kept);
    }

    /// Sets a variable, which later processes also have in their environment. The value may refer to others.
    pub(crate) fn set(&self, name: &str, value: impl Display) {
        let value = self.expand(value);
        self.variables.borrow_mut().insert(name.to_owned(), value);
    }

    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        self.variables.borrow().clone()
    }

    /// Replaces references to variables by their values.
    pub(crate) fn expand(&self, text: impl Display) -> String {
        let variables = self.variables.borrow();
        let value =
            |found: &Captures<'_>| variables.get(&found[1]).unwrap_or_else(|| panic!("{} is not set", &found[0]));
        self.reference.replace_all(&text.to_string(), value).into_owned()
    }

    /// Sets each of the variables to a port that stays reserved until the test ends.
    pub(crate) fn reserve_ports(&self, names: &[&str]) {
        for name in names {
            let port = ReservedPort::any();
            self.set(name, port.number());
            self.ports.borrow_mut().push(port);
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        read(&self.path(name))
    }

    /// Writes a file, with variables expanded.
    pub(crate) fn write(&self, name: &str, text: impl Display) {
        fs::write(self.path(name), self.expand(text)).expect("write a file");
    }

    /// Runs a Bash command for up to three minutes.
    pub(crate) fn run(&self, command: impl Display) -> Output {
        self.start(command, "3m", false).wait()
    }

    /// Runs a program that has checks of its own, and prints its report.
    #[track_caller]
    pub(crate) fn check(&self, command: impl Display) {
        println!("{}", self.spawn(command).wait().succeeds());
    }

    /// Starts a Bash command in the background, for up to 20 minutes.
    pub(crate) fn spawn(&self, command: impl Display) -> Process {
        self.start(command, "20m", false)
    }

    /// Like [`Self::spawn`], for [`Process::ask`].
    pub(crate) fn spawn_piped(&self, command: impl Display) -> Process {
        self.start(command, "20m", true)
    }

    fn start(&self, script: impl Display, timeout: &str, is_piped: bool) -> Process {
        println!("$ {script}");
        let [stdout, stderr] = [(); 2].map(|()| NamedTempFile::new_in(&self.dir).expect("create a file"));

        // `timeout` forwards SIGTERM to all processes of the command, and receives one if the test is killed.
        // With an empty IFS, variables need no quotes.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig=TERM", "timeout", "--verbose", "--kill-after=60", timeout]);
        command.args(["bash", "-euo", "pipefail", "-c", &format!("IFS=; {script}")]);
        command.current_dir(&self.dir).env_remove("CORELOG_BOOTSTRAP").envs(self.variables());
        command.stderr(stderr.reopen().expect("open a file"));
        if is_piped {
            command.stdin(Stdio::piped()).stdout(Stdio::piped());
        } else {
            command.stdin(Stdio::null()).stdout(stdout.reopen().expect("open a file"));
        }
        Process { child: command.spawn().expect("run setpriv of util-linux"), stdout, stderr }
    }

    /// Runs a class of `org.apache.kafka.tools` in the shared JVM. A final ` <FILE` is its input.
    pub(crate) fn tool(&self, command: impl Display) -> Output {
        let mut tools = self.tools.borrow_mut();
        let jvm = tools.get_or_insert_with(|| self.spawn_piped("exec java @$java_options Tools"));

        println!("$ {command}");
        let command = command.to_string();
        let (command, input) = command.split_once(" <").unwrap_or((&command, "/dev/null"));
        let call = format!("tool.out tool.err {input} 120 org.apache.kafka.tools.{command}");
        let call = self.expand(call.split_whitespace().collect::<Vec<_>>().join("\x1f"));
        Output { is_success: jvm.ask(&call) == "0", stdout: self.read("tool.out"), stderr: self.read("tool.err") }
    }

    /// Returns a function that runs a [tool](Self::tool) against `$broker` with further options, and removes `-$run` from
    /// the names in its output.
    pub(crate) fn broker_tool(&self, command: &str) -> impl Fn(&str) -> Output {
        move |options| {
            let mut output = self.tool(format!("{command} --bootstrap-server $broker {options}"));
            output.stdout = output.stdout.replace(&self.expand("-$run"), "");
            output
        }
    }

    /// Runs a tool against `$broker` in a new JVM, for those that finish their work when the JVM shuts down.
    pub(crate) fn standalone_tool(&self, command: &str) -> Output {
        self.run(format!("java @$java_options org.apache.kafka.tools.{command} --bootstrap-server $broker"))
    }
}

/// A running command. Dropping it ends its processes.
pub(crate) struct Process {
    child: Child,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
}

impl Process {
    pub(crate) fn stdout(&self) -> String {
        read(self.stdout.path())
    }

    pub(crate) fn stderr(&self) -> String {
        read(self.stderr.path())
    }

    /// Writes a line to a piped command, and returns the line with which it responds.
    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.write_line(line);
        self.read_line().expect("the command has exited")
    }

    pub(crate) fn write_line(&mut self, line: &str) {
        writeln!(self.child.stdin.as_mut().expect("piped"), "{line}").expect("write to the command");
    }

    /// Reads a line of a piped command, which must then wait for input. Returns `None` once it has exited.
    pub(crate) fn read_line(&mut self) -> Option<String> {
        let line = BufReader::new(self.child.stdout.as_mut().expect("piped")).lines().next();
        line.transpose().expect("read from the command")
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("poll the command")
    }

    #[track_caller]
    pub(crate) fn wait_for_line(&self, pattern: &str) {
        eventually(Ok(()), || if regex(pattern).is_match(&self.stdout()) { Ok(()) } else { Err(self.stdout()) });
    }

    /// Sends SIGKILL to the process group that `timeout` has created.
    pub(crate) fn kill(&mut self) {
        killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL).expect("the command is running");
        self.child.wait().expect("wait for the command");
    }

    pub(crate) fn wait(&mut self) -> Output {
        let status = self.child.wait().expect("wait for the command");
        Output { is_success: status.success(), stdout: self.stdout(), stderr: self.stderr() }
    }

    /// Sends SIGTERM and waits for the exit. Bash does not wait for its children, so the command should use `exec`.
    pub(crate) fn stop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGTERM);
            let _ = self.child.wait();
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() && !self.stderr().is_empty() {
            println!("stderr of a background command:\n{}", self.stderr());
        }
    }
}

fn read(path: &Path) -> String {
    let bytes = fs::read(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}
