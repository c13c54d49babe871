//! Broker startup: I/O backend selection, the epoll fallback, the data directory lock and notifications to systemd.

use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use corelog_harness::broker::{ANY_PORT, Broker, Options, http_get, new_work_dir};
use corelog_harness::{WAIT_MAX, poll, without_io_uring};
use serde_json::Value;

use crate::broker::{corelog, text};

fn options(backend: &str) -> Options {
    Options::new().cores(2).argument("--memory=128M").environment("CORELOG_IO_BACKEND", backend).metrics()
}

/// Runs a command line of space-separated arguments and returns its standard output.
fn run(line: &str) -> String {
    let output = corelog(&line.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    text(&output.stdout)
}

/// Checks that the broker reports `backend` and round-trips records, then stops it and returns its log.
fn round_trip(mut broker: Broker, backend: &str) -> String {
    assert!(broker.stdout().contains(&format!("I/O backend {backend};")), "{}", broker.stdout());
    let metrics = http_get(broker.metrics(), "/metrics").unwrap();
    assert!(metrics.contains(&format!("corelog_io_backend{{backend=\"{backend}\"}} 1")), "{metrics}");
    let input = tempfile::NamedTempFile::new().unwrap();
    let lines: String = (0..5_000).map(|number| format!("line {number}\n")).collect();
    std::fs::write(&input, &lines).unwrap();
    let address = broker.bootstrap();
    run(&format!("produce t --bootstrap {address} --file {}", input.path().display()));
    assert!(run(&format!("consume t --bootstrap {address} --exit")) == lines);
    assert!(broker.stop().success());
    broker.stderr()
}

#[test]
#[ignore = "needs io_uring"]
fn auto_prefers_io_uring_needs_io_uring() {
    assert!(!round_trip(options("auto").start(), "io_uring").contains("epoll"));
}

#[test]
fn seccomp_falls_back_without_a_warning() {
    without_io_uring(|| {
        let log = round_trip(options("auto").start(), "epoll");
        assert_eq!(log.lines().filter(|line| line.contains("io_uring")).count(), 1, "{log}");
        assert!(log.lines().any(|line| line.contains(" INFO ") && line.contains("to enable it")), "{log}");
        assert!(run("check --cores 1 --io-backend auto").contains("I/O backend: epoll, because"));
    });
}

#[test]
fn low_memlock_falls_back() {
    let log = round_trip(options("auto").after("ulimit -l 64").start(), "epoll");
    assert!(log.contains("RLIMIT_MEMLOCK is 64 KiB") || log.contains("is too old"), "{log}");
}

#[test]
fn explicit_backend_does_not_fall_back() {
    let log = round_trip(options("io-uring").argument("--io-backend=epoll").start(), "epoll");
    assert!(!log.contains("io_uring"), "{log}");
    let error = without_io_uring(|| options("io-uring").try_start(new_work_dir(), ANY_PORT).err().unwrap());
    assert!(error.stderr.contains("io_uring is unavailable"), "{error:?}");
}

#[test]
fn bench_runs_without_io_uring() {
    without_io_uring(|| {
        let broker = options("auto").set("corelog.durability", "memory").start();
        let scratch = new_work_dir();
        let address = broker.bootstrap();
        let pid = broker.process_id();
        let path = scratch.path().display();
        let output = format!("--output {path}/results");
        run(&format!("bench machine --dir {path} --duration 0.05 {output}"));
        let load = "--rate 1000 --verify --warm-up 0.2 --duration 1";
        run(&format!("bench produce {load} --bootstrap {address} --broker-pid {pid} {output}"));
        let results = std::fs::read_to_string(scratch.path().join("results")).unwrap();
        assert!(results.lines().count() > 2, "{results}");
        for line in results.lines() {
            assert_eq!(serde_json::from_str::<Value>(line).unwrap()["io_backend"], "epoll", "{line}");
        }
    });
}

/// The test holds the lock in place of a broker that has not created its journals yet.
#[test]
fn new_directory_is_not_written_while_locked() {
    let data = new_work_dir();
    let lock = File::open(data.path()).unwrap();
    lock.lock().unwrap();
    std::thread::scope(|scope| {
        let second = scope.spawn(|| options("auto").data_dir(data.path()).start());
        let written = poll(Duration::from_secs(1), || data.path().read_dir().unwrap().next());
        lock.unlock().unwrap();
        let _broker = second.join().unwrap();
        assert!(written.is_none(), "{written:?}");
        assert!(lock.try_lock().is_err(), "a running broker holds the lock");
    });
}

#[test]
fn lifecycle_is_reported_to_systemd() {
    let recovery = "STATUS=Recovering the data directory\nEXTEND_TIMEOUT_USEC=300000000\n";
    let serving = "READY=1\nSTATUS=Serving\n";
    let seeds = "STATUS=Waiting for the seeds to respond\n";
    let joining = "STATUS=Waiting to register with the active controller\n";
    for (argument, expected) in [
        ("--node-id=1", [recovery, joining, serving].concat()),
        ("--peer-listen=127.0.0.1:0", [seeds, recovery, joining, serving].concat()),
    ] {
        let dir = new_work_dir();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
        let receive_until = |last: &str| {
            let mut messages = Vec::<String>::new();
            let mut buffer = [0; 256];
            while !messages.last().is_some_and(|message| message.contains(last)) {
                let len = socket.recv(&mut buffer).unwrap();
                messages.push(text(&buffer[..len]));
            }
            // A slow recovery repeats the extension.
            messages.dedup();
            messages.concat()
        };
        let options = options("auto").argument(argument).environment("NOTIFY_SOCKET", path.to_str().unwrap());
        let mut broker = options.spawn(ANY_PORT);
        assert_eq!(receive_until("READY=1"), expected);
        broker.wait_ready();
        assert!(broker.stop().success());
        receive_until("STOPPING=1");
    }
}

#[test]
fn data_directory_is_private_under_any_umask() {
    let mut broker = corelog_harness::cluster::Cluster::small().after("umask 0").start();
    assert!(broker.stop().success());

    let mode = |path: &std::path::Path| path.metadata().unwrap().permissions().mode() & 0o777;
    let metadata = broker.data_dir().join("metadata");
    for entry in metadata.read_dir().unwrap().chain(broker.data_dir().read_dir().unwrap()) {
        let path = entry.unwrap().path();
        assert_eq!(mode(&path), if path.is_dir() { 0o700 } else { 0o600 }, "{path:?}");
    }

    // Release 0.4.0 created the directory with this mode.
    std::fs::set_permissions(&metadata, PermissionsExt::from_mode(0o755)).unwrap();
    broker.restart();
    assert_eq!(mode(&metadata), 0o700);
}
