//! Admin HTTP endpoints with running, stalled and stopped shards, and with misbehaving clients.

use std::convert::Infallible;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use corelog_base::io::{Action, Event};
use corelog_base::metrics::{MetricsSnapshot, PartitionCounts, TopicStats};
use corelog_base::types::{Now, ShardTopology};
use corelog_engine::admin::AdminServer;
use corelog_engine::metrics::{MetricsCollector, Phase};
use corelog_engine::net::listener::Listener;
use corelog_engine::node::{self, ShardSpec};
use corelog_engine::reactor::{Exit, ReactorConfig, StateMachine};
use corelog_engine::runtime::disk::DirectDisk;
use corelog_engine::runtime::ring::Features;
use corelog_engine::runtime::stop::{Stop, StopHandle};
use corelog_wire::ids::TopicId;

const ANY_PORT: &str = "127.0.0.1:0";
/// Calls needed to collect all partitions of a shard.
const CHUNKS: usize = 5;

/// Fake shard that reports fixed metrics and blocks on any request until it is released.
struct StallingShard {
    shard: usize,
    /// Receives the shard id when the shard blocks.
    stalled: mpsc::Sender<usize>,
    release_rx: mpsc::Receiver<()>,
    stopping: bool,
}

impl StateMachine for StallingShard {
    type Message = Infallible;

    fn handle(&mut self, _now: Now, event: Event<Infallible>, _actions: &mut Vec<Action>) {
        match event {
            Event::Frame { .. } => {
                self.stalled.send(self.shard).unwrap();
                self.release_rx.recv().unwrap();
            }
            Event::Stop => self.stopping = true,
            _ => {}
        }
    }

    fn poll(&mut self, _now: Now, actions: &mut Vec<Action>) {
        if self.stopping {
            actions.push(Action::Stopped);
        }
    }

    fn next_deadline_us(&self) -> Option<u64> {
        None
    }

    fn snapshot(&self) -> MetricsSnapshot {
        MetricsSnapshot { partition_count: 1_000, ..MetricsSnapshot::default() }
    }

    fn snapshot_partitions(
        &self,
        from: usize,
        _partitions_max: usize,
        snapshot: &mut MetricsSnapshot,
    ) -> Option<usize> {
        snapshot.partition_count += 1;
        let id = TopicId([from as u8; 16]);
        let counts = PartitionCounts::default();
        snapshot.topics.push(TopicStats { id, name: format!("t-{from}"), partitions: 1, counts });
        (from + 1 < CHUNKS).then_some(from + 1)
    }
}

struct Node {
    address: SocketAddr,
    handle: StopHandle,
    thread: JoinHandle<Exit>,
    /// Yields the id of each shard that blocks.
    stalled: mpsc::Receiver<usize>,
    releases: Vec<mpsc::Sender<()>>,
    _data: tempfile::TempDir,
}

impl Node {
    fn start(shards: u32, features: Features, collector: &MetricsCollector) -> Self {
        let data = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let files = DirectDisk::open(data.path()).unwrap().into_files().split(shards as usize).unwrap();
        let (stalled, stalled_rx) = mpsc::channel();
        let mut releases = Vec::new();
        let shard_spec = |(topology, files): (ShardTopology, _)| {
            let (release_tx, release_rx) = mpsc::channel();
            releases.push(release_tx);
            let shard = usize::from(topology.shard_id.0);
            ShardSpec {
                machine: StallingShard { shard, stalled: stalled.clone(), release_rx, stopping: false },
                files,
                cpu: None,
            }
        };
        let shard_specs = ShardTopology::all(shards).zip(files).map(shard_spec).collect();
        let config = ReactorConfig { features, metrics: Some(collector.clone()), ..ReactorConfig::default() };
        let listener = Listener::bind(ANY_PORT.parse().unwrap()).unwrap();
        let stop = Stop::new().unwrap();
        let handle = stop.handle();
        let (ready, is_ready) = mpsc::channel();
        let collector = collector.clone();
        let thread = std::thread::spawn(move || {
            let ready = |address| {
                collector.enter(Phase::Serving);
                ready.send(address).unwrap();
            };
            let address = listener.address();
            node::run(config, vec![listener], shard_specs, None, stop, || ready(address)).unwrap()
        });
        let address = is_ready.recv().unwrap();
        Self { address, handle, thread, stalled: stalled_rx, releases, _data: data }
    }

    fn stop(self) {
        self.handle.stop();
        assert!(matches!(self.thread.join().unwrap(), Exit::Stopped(_)));
    }
}

fn server(shard_count: usize) -> (MetricsCollector, AdminServer) {
    let collector = MetricsCollector::new(shard_count).unwrap();
    let server = AdminServer::start(ANY_PORT.parse().unwrap(), collector.clone(), None, None).unwrap();
    (collector, server)
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream
}

/// Sends `request` and reads until EOF.
fn exchange(address: SocketAddr, request: &[u8]) -> String {
    let mut stream = connect(address);
    stream.write_all(request).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Returns the status code and body.
fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let response = exchange(address, format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n").as_bytes());
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let length = format!("Content-Length: {}\r\n", body.len());
    assert!(head.contains(&length) && head.contains("Connection: close"), "{head}");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

fn has(page: &str, line: &str) -> bool {
    page.lines().any(|have| have == line)
}

#[test]
fn busy_and_idle_shards_respond() {
    for (shards, features) in [
        (1, Features::NEWEST),
        (1, Features::OLDEST),
        (3, Features::NEWEST),
        (3, Features::OLDEST),
        (3, Features::EPOLL),
    ] {
        let (collector, server) = server(shards as usize);
        let node = Node::start(shards, features, &collector);
        let mut iterations = 0;
        for _ in 0..20 {
            let (status, page) = get(server.address(), "/metrics");
            assert_eq!(status, 200);
            for shard in 0..shards {
                assert!(has(&page, &format!("corelog_shard_responding{{shard=\"{shard}\"}} 1")), "{page}");
                let partitions = format!("corelog_shard_partitions{{shard=\"{shard}\"}} {}", 1_000 + CHUNKS);
                assert!(has(&page, &partitions), "{page}");
            }
            assert!(has(&page, &format!("corelog_topic_leaders{{topic=\"t-{}\"}} {shards}", CHUNKS - 1)), "{page}");
            let now = page.lines().find_map(|line| line.strip_prefix("corelog_shard_iterations_total{shard=\"0\"} "));
            let now: u64 = now.unwrap().parse().unwrap();
            assert!(
                now >= iterations + CHUNKS as u64 || iterations == 0,
                "expected one chunk per iteration: {iterations}, then {now}"
            );
            iterations = now;
        }
        assert_eq!(get(server.address(), "/readyz"), (200, "ready\n".to_owned()));
        node.stop();
    }
}

#[test]
fn stalled_shard_is_reported_without_blocking_scrapes() {
    let (collector, server) = server(2);
    let node = Node::start(2, Features::NEWEST, &collector);
    let (_, before) = get(server.address(), "/metrics");
    assert!(has(&before, "corelog_shard_responding{shard=\"0\"} 1"));
    let mut client = connect(node.address);
    let mut request = 9_u32.to_be_bytes().to_vec();
    request.extend([0; 9]);
    client.write_all(&request).unwrap();
    let unresponsive = node.stalled.recv().unwrap();
    let other = 1 - unresponsive;
    let started = Instant::now();
    let (status, page) = get(server.address(), "/metrics");
    assert!(started.elapsed() < Duration::from_secs(20));
    assert_eq!(status, 200);
    assert!(has(&page, &format!("corelog_shard_responding{{shard=\"{unresponsive}\"}} 0")), "{page}");
    assert!(has(&page, &format!("corelog_shard_responding{{shard=\"{other}\"}} 1")), "{page}");
    let partitions = format!("corelog_shard_partitions{{shard=\"{unresponsive}\"}} {}", 1_000 + CHUNKS);
    assert!(has(&page, &partitions), "last snapshot is kept: {page}");
    assert_eq!(get(server.address(), "/readyz"), (503, format!("not ready: no response from shard {unresponsive}\n")));
    assert_eq!(get(server.address(), "/healthz"), (200, "ok\n".to_owned()));
    node.releases[unresponsive].send(()).unwrap();
    assert_eq!(get(server.address(), "/readyz"), (200, "ready\n".to_owned()));
    node.stop();
}

#[test]
fn readiness_follows_the_node() {
    let (collector, server) = server(1);
    let address = server.address();
    let (status, text) = get(address, "/readyz");
    assert_eq!((status, text.contains("recovered")), (503, true), "{text}");
    assert_eq!(get(address, "/healthz").0, 200);
    assert!(has(&get(address, "/metrics").1, "corelog_phase{phase=\"recovering\"} 1"));
    let node = Node::start(1, Features::NEWEST, &collector);
    assert_eq!(get(address, "/readyz").0, 200);
    node.stop();
    let (status, text) = get(address, "/readyz");
    assert_eq!((status, text.contains("stopping")), (503, true), "{text}");
    let (_, page) = get(address, "/metrics");
    assert!(has(&page, "corelog_phase{phase=\"stopping\"} 1") && has(&page, "corelog_shard_responding{shard=\"0\"} 0"));
    drop(server);
    assert!(TcpStream::connect(address).is_err(), "the port is free again");
}

#[test]
fn invalid_requests_are_rejected() {
    let (_collector, server) = server(1);
    let long = format!("GET /metrics HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(10_000));
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(65));
    for (request, status) in [
        ("POST /metrics HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello", "405 Method Not Allowed"),
        ("GET /other HTTP/1.1\r\n\r\n", "404 Not Found"),
        ("\u{0}\u{0}\u{0}\u{15}\u{0}\u{12}\u{0}\u{3}\u{0}\u{0}\u{0}\u{1}", "400 Bad Request"),
        (&long, "431 Request Header Fields Too Large"),
        (&many, "431 Request Header Fields Too Large"),
        ("GET / metrics HTTP/1.1\r\n\r\n", "400 Bad Request"),
        ("GET /metrics?name=a HTTP/1.1\r\n\r\n", "200 OK"),
    ] {
        let response = exchange(server.address(), request.as_bytes());
        assert!(response.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{request:.40}: {response}");
    }
    assert!(exchange(server.address(), b"GET / HTTP/1.0\r\n\r\n").starts_with("HTTP/1.0 200 OK\r\n"));
    let head = exchange(server.address(), b"HEAD /metrics HTTP/1.1\r\n\r\n");
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.ends_with("\r\n\r\n"), "{head}");
    let accept = b"GET /metrics HTTP/1.1\r\nAccept: application/openmetrics-text;version=1.0.0\r\n\r\n";
    assert!(exchange(server.address(), accept).contains("Content-Type: application/openmetrics-text; version=1.0.0;"));
}

#[test]
fn idle_and_slow_clients_do_not_block_others() {
    let (collector, server) = server(1);
    let node = Node::start(1, Features::NEWEST, &collector);
    // Idle connections beyond the limit, and one with an incomplete request.
    let unresponsive: Vec<_> = (0..200).map(|_| connect(server.address())).collect();
    let mut slow = connect(server.address());
    slow.write_all(b"GET /met").unwrap();
    let non_reading: Vec<_> = (0..20)
        .map(|_| {
            let mut stream = connect(server.address());
            stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
            stream
        })
        .collect();
    for _ in 0..50 {
        assert_eq!(get(server.address(), "/metrics").0, 200);
    }
    let started = Instant::now();
    for mut stream in unresponsive {
        // Each is evicted or times out without a response.
        assert_eq!(stream.read(&mut [0; 1]).unwrap_or(0), 0);
    }
    assert!(started.elapsed() < Duration::from_secs(20));
    drop((slow, non_reading));
    node.stop();
}

#[test]
fn concurrent_requests_succeed() {
    let (collector, server) = server(2);
    let node = Node::start(2, Features::NEWEST, &collector);
    std::thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                for path in ["/metrics", "/readyz", "/healthz"].repeat(10) {
                    assert_eq!(get(server.address(), path).0, 200);
                }
            });
        }
    });
    node.stop();
}

#[test]
fn port_in_use_error_suggests_a_fix() {
    let taken = Listener::bind(ANY_PORT.parse().unwrap()).unwrap();
    let error =
        AdminServer::start(taken.address(), MetricsCollector::new(1).unwrap(), None, None).unwrap_err().to_string();
    assert!(error.contains("is another broker running?") && error.contains("--metrics off"), "{error}");
}
