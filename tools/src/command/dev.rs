//! `corelog dev`: runs a local cluster of `corelog start` processes until it receives a shutdown signal.

mod control;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Instant;

use clap::Args;
use corelog_base::config::Endpoint;
use corelog_engine::config::PEER_SECRET_VARIABLE;
use corelog_engine::runtime::stop::{SIGNAL_DEBOUNCE, signals};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use self::control::{Action, Control, Request};
use crate::exit::{Failure, HELP};
use crate::{log, size};

/// Distance from a node's client port to its peer port.
const PEER_PORT_OFFSET: u16 = 100;
/// Distance from a node's client port to its console, so that 9092 goes with 9644 as in `corelog start`.
const CONSOLE_PORT_OFFSET: u16 = 552;
const REPLICATION_FACTOR_MAX: u16 = 3;
/// No port of a node is further from its client port.
const PORT_OFFSET_MAX: u16 = 700;
const SERVICES: &[Service] = &[
    #[cfg(feature = "registry")]
    Service { option: "--schema-registry", usual_port: 8081, port_offset: 600 },
    #[cfg(feature = "gateway")]
    Service { option: "--http-gateway", usual_port: 8082, port_offset: PORT_OFFSET_MAX },
];
/// The start of the parts of a node's ready line that have a URL, each with its plural.
const URL_LABELS: [(&str, &str); 3] =
    [("console at ", "consoles"), ("schema registry at ", "schema registries"), ("HTTP gateway at ", "HTTP gateways")];

/// A REST service of this build.
struct Service {
    option: &'static str,
    /// The port on node 1, if it is free.
    usual_port: u16,
    /// Otherwise, the distance from a node's client port.
    port_offset: u16,
}

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Node N listens for clients on PORT + N - 1, and for the other nodes 100 ports higher. Its console is 552 ports\n\
     higher, so by default on 9644 and up. New topics have up to three replicas by default. Once all nodes accept\n\
     clients, a line that starts with `ready` and lists the bootstrap servers, web consoles, schema registries and\n\
     HTTP gateways is printed to standard output. Node 1 has the last two on ports 8081 and 8082 if these are free;\n\
     otherwise they are 600 and 700 ports above a node's client port. To try a fail-over, run the subcommands in another terminal.\n\n\
     Examples:\n  corelog dev\n  corelog dev --nodes 5 --listen 127.0.0.1:19092 --set min.insync.replicas=2\n  \
     corelog dev kill 2\n  corelog dev start 2\n\n{HELP}"
))]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Dev {
    #[command(subcommand)]
    action: Option<Action>,
    /// Number of nodes, each a broker and a controller on one core
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32))]
    nodes: u16,
    /// Directory for the nodes' data directories, created if missing and kept afterwards
    #[arg(long, value_name = "DIR", default_value = control::DEFAULT_DIR)]
    data_dir: PathBuf,
    /// Loopback address of the first node
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9092", value_parser = Endpoint::parse)]
    listen: Endpoint,
    /// Memory budget of each node
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = size::parse)]
    memory: u64,
    /// Broker setting for all nodes, such as num.partitions=4; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = crate::units::setting)]
    set: Vec<(String, String)>,
}

enum Event {
    /// A node printed this ready line.
    Ready(u16, String),
    /// A node closed its output.
    Exited(u16),
    /// Another process asks to stop or start a node.
    Request(Request),
    Signal,
}

impl Dev {
    pub(crate) fn run(self, log_filter: Option<&str>) -> Result<(), Failure> {
        if let Some(action) = &self.action {
            return action.send();
        }

        let last_port = self.listen.port.checked_add(PORT_OFFSET_MAX + self.nodes - 1);
        if !self.listen.is_loopback() || self.listen.port == 0 || last_port.is_none() {
            let highest = u16::MAX - PORT_OFFSET_MAX - self.nodes + 1;
            return Err(Failure::new(format!("--listen needs a loopback host and a port from 1 to {highest}")));
        }

        let failed = |error: io::Error| Failure::new(format!("cannot start the nodes: {error}"));
        let (sender, events) = mpsc::channel();
        forward_signals(sender.clone()).map_err(failed)?;
        let _control = Control::listen(&self.data_dir, sender.clone())?;

        // Chosen once, so that a restarted node has the addresses of the ready line.
        let services: BTreeMap<_, _> = (1..=self.nodes).map(|node| (node, self.service_options(node))).collect();
        let spawn = |node| self.spawn(node, &services[&node], log_filter, &sender);
        let mut supervisor = Supervisor {
            options: &self,
            spawn: &spawn,
            nodes: BTreeMap::new(),
            ready_lines: BTreeMap::new(),
            requests: BTreeMap::new(),
            stopping_since: None,
            result: Ok(()),
        };
        for node in 1..=self.nodes {
            supervisor.nodes.insert(node, spawn(node).map_err(failed)?);
        }
        supervisor.run(&events)
    }

    fn address(&self, node: u16, offset: u16) -> String {
        Endpoint { host: self.listen.host.clone(), port: self.listen.port + offset + node - 1 }.to_string()
    }

    fn addresses(&self, offset: u16) -> String {
        (1..=self.nodes).map(|node| self.address(node, offset)).collect::<Vec<_>>().join(",")
    }

    /// Returns the options that give a node's REST services their addresses.
    fn service_options(&self, node: u16) -> Vec<String> {
        let option = |service: &Service| {
            let usual = Endpoint { host: self.listen.host.clone(), port: service.usual_port };
            let is_usual = node == 1 && TcpListener::bind((usual.host.as_str(), usual.port)).is_ok();
            let address = if is_usual { usual.to_string() } else { self.address(node, service.port_offset) };
            format!("{}={address}", service.option)
        };
        SERVICES.iter().map(option).collect()
    }

    /// Starts a node and the threads that read its output.
    fn spawn(
        &self,
        node: u16,
        services: &[String],
        log_filter: Option<&str>,
        events: &Sender<Event>,
    ) -> io::Result<Child> {
        // The nodes share a terminal, on which their info lines would hide the ready line.
        let log_filter = match log_filter {
            None if std::env::var_os("RUST_LOG").is_none() => Some(log::LOG_DEFAULT),
            given => given,
        };

        let mut child = Command::new(std::env::current_exe()?)
            .args(["start", "--cores=1", "--data-dir"])
            .arg(self.data_dir.join(format!("node-{node}")))
            .args([
                format!("--node-id={node}"),
                format!("--listen={}", self.address(node, 0)),
                format!("--peer-listen={}", self.address(node, PEER_PORT_OFFSET)),
                format!("--metrics={}", self.address(node, CONSOLE_PORT_OFFSET)),
                format!("--seeds={}", self.addresses(PEER_PORT_OFFSET)),
                format!("--memory={}", self.memory),
                format!("--exit-with-parent={}", std::process::id()),
                format!("--set=default.replication.factor={}", self.nodes.min(REPLICATION_FACTOR_MAX)),
                "--set=corelog.balancer.mode=on".to_owned(),
            ])
            .args(services)
            .args(self.set.iter().map(|(key, value)| format!("--set={key}={value}")))
            .args(log_filter.map(|filter| format!("--log={filter}")))
            .env_remove(PEER_SECRET_VARIABLE)
            // The terminal's signals reach only the supervisor.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;

        forward_output(node, &mut child, events)?;
        Ok(child)
    }
}

/// The running cluster.
struct Supervisor<'a> {
    options: &'a Dev,
    spawn: &'a dyn Fn(u16) -> io::Result<Child>,
    /// The processes that have not exited, by node id.
    nodes: BTreeMap<u16, Child>,
    /// The first ready line of each node.
    ready_lines: BTreeMap<u16, String>,
    /// The requests that wait for a node to exit or to become ready.
    requests: BTreeMap<u16, Request>,
    stopping_since: Option<Instant>,
    result: Result<(), Failure>,
}

impl Supervisor<'_> {
    /// Serves requests until all nodes have exited, unless a request has stopped the last one. Stops them on a signal, or
    /// if one exits before the cluster is ready.
    fn run(mut self, events: &Receiver<Event>) -> Result<(), Failure> {
        while !self.nodes.is_empty() || self.stopping_since.is_none() {
            match events.recv().expect("the caller holds a sender") {
                Event::Ready(node, line) => self.handle_ready(node, line),
                Event::Request(request) => self.handle_request(request),
                Event::Exited(node) => self.handle_exit(node),
                Event::Signal => self.stop(),
            }
        }
        self.result
    }

    fn is_starting(&self) -> bool {
        self.ready_lines.len() < usize::from(self.options.nodes)
    }

    fn handle_ready(&mut self, node: u16, line: String) {
        if self.is_starting() {
            self.ready_lines.insert(node, line);
            if !self.is_starting() {
                self.print_ready_line();
            }
        } else if let Entry::Occupied(waiting) = self.requests.entry(node)
            && waiting.get().signal.is_none()
        {
            waiting.remove().respond(Ok(()));
        }
    }

    fn handle_request(&mut self, request: Request) {
        let node = request.node;
        if let Err(message) = self.begin(&request) {
            request.respond(Err(message));
        } else if let Some(earlier) = self.requests.insert(node, request) {
            earlier.respond(Err(format!("node {node} has received another command")));
        }
    }

    fn handle_exit(&mut self, node: u16) {
        let mut child = self.nodes.remove(&node).expect("a node exits once");
        let message = match child.wait() {
            Ok(status) => format!("node {node} exited ({status})"),
            Err(error) => format!("node {node} exited ({error})"),
        };

        if let Some(request) = self.requests.remove(&node) {
            let outcome = if request.signal.is_some() { Ok(()) } else { Err(message) };
            request.respond(outcome);
            return;
        }
        if self.stopping_since.is_some() {
            return;
        }

        if self.is_starting() || self.nodes.is_empty() {
            self.result = Err(Failure::new(message));
            self.stop();
        } else {
            tracing::warn!("{message}; `corelog dev start {node}` starts it again");
        }
    }

    /// Shuts all nodes down, or kills them if that was requested before.
    fn stop(&mut self) {
        let is_repeat = self.stopping_since.get_or_insert_with(Instant::now).elapsed() >= SIGNAL_DEBOUNCE;
        for child in self.nodes.values() {
            send_signal(child, if is_repeat { Signal::SIGKILL } else { Signal::SIGTERM });
        }
    }

    /// Signals or starts the node of a request.
    fn begin(&mut self, request: &Request) -> Result<(), String> {
        if self.is_starting() || self.stopping_since.is_some() {
            return Err("the cluster is starting or stopping".to_owned());
        }
        let node = request.node;
        if !(1..=self.options.nodes).contains(&node) {
            return Err(format!("there is no node {node}; the nodes are 1 to {}", self.options.nodes));
        }

        match (request.signal, self.nodes.get(&node)) {
            (Some(signal), Some(child)) => send_signal(child, signal),
            (Some(_), None) => return Err(format!("node {node} is not running")),
            (None, Some(_)) => return Err(format!("node {node} is already running")),
            (None, None) => {
                let child = (self.spawn)(node).map_err(|error| format!("cannot start node {node}: {error}"))?;
                self.nodes.insert(node, child);
            }
        }
        Ok(())
    }

    fn print_ready_line(&self) {
        let processes: Vec<_> = self.nodes.values().map(|child| child.id().to_string()).collect();
        let servers = self.options.addresses(0);
        let processes = processes.join(",");
        let data = self.options.data_dir.display();

        let mut urls = String::new();
        for (label, plural) in URL_LABELS {
            let parts = self.ready_lines.values().flat_map(|line| line.split("; "));
            let found: Vec<_> = parts.filter_map(|part| part.strip_prefix(label)).collect();
            if !found.is_empty() {
                urls += &format!("; {plural} at {}", found.join(" "));
            }
        }

        // A closed stdout must not stop the cluster.
        let _ = writeln!(io::stdout(), "ready {servers} processes {processes}; data in {data}{urls}; stop with Ctrl-C");
    }
}

/// Starts the threads that report a node's ready line, copy its log, and report its exit.
fn forward_output(node: u16, child: &mut Child, events: &Sender<Event>) -> io::Result<()> {
    let stdout = child.stdout.take().expect("it is piped");
    let stderr = child.stderr.take().expect("it is piped");
    let on_ready = events.clone();
    let on_exit = events.clone();

    // Sending fails only after the supervisor has returned.
    thread::Builder::new().spawn(move || {
        if let Some(line) = BufReader::new(stdout).lines().next() {
            let _ = on_ready.send(Event::Ready(node, line.unwrap_or_default()));
        }
    })?;
    thread::Builder::new().spawn(move || {
        for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
            let _ = writeln!(io::stderr(), "node {node}: {}", String::from_utf8_lossy(&line));
        }
        let _ = on_exit.send(Event::Exited(node));
    })?;
    Ok(())
}

fn send_signal(child: &Child, signal: Signal) {
    // The child has not been reaped, so its id is still valid.
    let _ = kill(Pid::from_raw(child.id() as i32), signal);
}

/// Blocks the shutdown signals and reports them from a thread. Must precede the creation of other threads.
fn forward_signals(events: Sender<Event>) -> io::Result<()> {
    let set = signals();
    set.thread_block()?;
    thread::Builder::new().spawn(move || while set.wait().is_ok() && events.send(Event::Signal).is_ok() {})?;
    Ok(())
}
