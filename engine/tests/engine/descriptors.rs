//! Accepting connections at the open file limit.

use std::sync::mpsc;

use crate::echo::{Client, Echo, EchoServer, request};
use crate::on_each_backend;
use corelog_engine::net::listener::Listener;
use corelog_engine::node::{self, ShardSpec};
use corelog_engine::reactor::{Exit, ReactorConfig};
use corelog_engine::runtime::disk::DirectDisk;
use corelog_engine::runtime::stop::Stop;
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};

/// Connects clients, which wait in the backlog, then lowers the open file limit so that not all can be accepted.
fn clients(listener: &Listener) -> Vec<Client> {
    let clients = (0..100).map(|_| Client::new(listener.address())).collect();
    let open = std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    // The hard limit cannot be raised again.
    let limit = (open + 60).min(getrlimit(Resource::RLIMIT_NOFILE).unwrap().1);
    assert!(limit > open + 50, "{open} descriptors are still open");
    setrlimit(Resource::RLIMIT_NOFILE, limit, limit).unwrap();
    clients
}

/// The first client is served at once, and the last one after the others disconnect.
fn assert_backoff_and_recovery(mut clients: Vec<Client>) {
    assert_eq!(clients[0].call(&request(b'E', 20)).len(), 20);
    let mut last = clients.pop().unwrap();
    last.send(&request(b'E', 30));
    last.0.set_read_timeout(Some(std::time::Duration::from_millis(700))).unwrap();
    let before = cpu_us();
    let waiting = std::io::Read::read(&mut last.0, &mut [0]).unwrap_err();
    assert_eq!(waiting.kind(), std::io::ErrorKind::WouldBlock, "the connection should not have been accepted");
    let spent = cpu_us() - before;
    assert!(spent < 350_000, "{spent} us of CPU to wait");
    clients.clear();
    last.0.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    assert_eq!(last.receive().len(), 30);
}

fn cpu_us() -> i64 {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    let time = usage.user_time() + usage.system_time();
    time.tv_sec() * 1_000_000 + time.tv_usec()
}

fn config() -> ReactorConfig {
    ReactorConfig { connections_max: 1_000, ..ReactorConfig::default() }
}

#[test]
fn accept_backs_off_without_descriptors() {
    on_each_backend(|| {
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let clients_of_one = clients(&listener);
        let server = EchoServer::start_on(config(), listener);
        assert_backoff_and_recovery(clients_of_one);
        let counts = server.stop();
        assert!(counts.iterations < 2_000, "busy loop: {counts:?}");

        // The same with two shards.
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let clients_of_two = clients(&listener);
        let data = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let files = DirectDisk::open(data.path()).unwrap().into_files().split(2).unwrap();
        let shard_spec = |files| ShardSpec { machine: Echo::default(), files, cpu: None };
        let shard_specs = files.into_iter().map(shard_spec).collect();
        let stop = Stop::new().unwrap();
        let handle = stop.handle();
        let (ready, is_ready) = mpsc::channel();
        let node = std::thread::spawn(move || {
            node::run(config(), vec![listener], shard_specs, None, stop, || ready.send(()).unwrap()).unwrap()
        });
        is_ready.recv().unwrap();
        assert_backoff_and_recovery(clients_of_two);
        handle.stop();
        assert!(matches!(node.join().unwrap(), Exit::Stopped(_)));
    });
}
