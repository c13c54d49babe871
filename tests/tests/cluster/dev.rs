//! `corelog dev`.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use corelog_tests::harness::broker::{binary, http_get, new_work_dir};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, poll, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::values;

struct Dev {
    supervisor: Child,
    bootstrap: String,
    nodes: Vec<i32>,
    ready_line: String,
}

impl Dev {
    fn start(dir: &Path, listen: &str) -> Self {
        let supervisor = Command::new(binary())
            .args(["dev", "--nodes=3", "--set=corelog.journal.file.bytes=8388608", "--listen", listen])
            .current_dir(dir)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut dev = Self { supervisor, bootstrap: String::new(), nodes: Vec::new(), ready_line: String::new() };
        let line = BufReader::new(dev.supervisor.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let words: Vec<_> = line.split([' ', ';']).collect();
        assert_eq!((words[0], words[2]), ("ready", "processes"));
        dev.bootstrap = words[1].to_owned();
        dev.nodes = words[3].split(',').map(|id| id.parse().unwrap()).collect();
        dev.ready_line = line;
        dev
    }

    /// Asserts that the REST services are at the addresses of the ready line.
    fn assert_services_respond(&self) {
        for (label, port, path, body) in [
            ("schema registries at ", 8081, "/schemas/types", "PROTOBUF"),
            ("HTTP gateways at ", 8082, "/brokers", "brokers"),
        ] {
            let urls = self.ready_line.split("; ").find_map(|part| part.strip_prefix(label)).unwrap();
            let addresses: Vec<SocketAddr> =
                urls.split(' ').map(|url| url["http://".len()..].parse().unwrap()).collect();
            assert_eq!(addresses.len(), 3);
            assert!(addresses.iter().all(|address| http_get(*address, path).unwrap().contains(body)));
            // Another program may have the usual port on all addresses.
            assert!(addresses[0].port() == port || TcpListener::bind((addresses[0].ip(), port)).is_err());
        }
    }

    fn running_nodes(&self) -> usize {
        let stat = |id: &i32| procfs::process::Process::new(*id).and_then(|process| process.stat());
        self.nodes.iter().filter(|id| stat(id).is_ok_and(|stat| stat.state != 'Z')).count()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.supervisor.kill();
        let _ = self.supervisor.wait();
    }
}

#[test]
fn nodes_keep_their_data_and_end_with_the_supervisor() {
    // The reserved port number makes the host unique. The nodes' own ports are below the ephemeral range.
    let reserved = Cluster::new(0, Cluster::small());
    let [high, low] = reserved.address(0).port().to_be_bytes();
    let dir = new_work_dir();
    let listen = format!("127.2.{high}.{low}:21092");
    let mut dev = Dev::start(dir.path(), &listen);
    assert_eq!((dev.running_nodes(), dev.bootstrap.split(',').count()), (3, 3));
    let mut client = ClusterClient::new(&dev.bootstrap);
    client.wait_for_brokers(&[1, 2, 3]);
    client.create_topic("t", 1, 3);
    let expected = values("v", 10);
    client.produce("t", 0, &expected);
    dev.assert_services_respond();

    let control = |line: &str| {
        let output = Command::new(binary()).arg("dev").args(line.split(' ')).current_dir(dir.path()).output().unwrap();
        assert_eq!(output.status.success(), output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let is_running = |node: u16| {
        let console = format!("127.2.{high}.{low}:{}", 21643 + node).parse().unwrap();
        http_get(console, "/healthz").is_ok()
    };
    assert_eq!((control("kill 2").as_str(), [1, 2, 3].map(is_running)), ("", [true, false, true]));
    assert!(control("stop 2").contains("not running") && control("start 1").contains("already running"));
    assert!(control("kill 4").contains("no node 4") && control("--nodes=1").contains("another `corelog dev`"));
    assert_eq!((control("stop 1 3").as_str(), [1, 2, 3].map(is_running)), ("", [false; 3]));
    assert_eq!(control("start 1 2 3") + &control("restart 3"), "");
    dev.assert_services_respond();
    assert_eq!(client.read("t", 0, expected.len()), expected);

    kill(Pid::from_raw(dev.supervisor.id() as i32), Signal::SIGTERM).unwrap();
    assert!(poll(WAIT_MAX, || dev.supervisor.try_wait().unwrap()).unwrap().success());
    assert_eq!([1, 2, 3].map(is_running), [false; 3]);
    assert!(control("kill 1").contains("no `corelog dev` is running"));

    let mut dev = Dev::start(dir.path(), &listen);
    assert_eq!(client.read("t", 0, expected.len()), expected);
    dev.supervisor.kill().unwrap();
    wait_until("the nodes have exited", || dev.running_nodes() == 0);
}
