//! A bridge that connects one network namespace per node. All of it disappears with the test process.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use super::broker::Options;

/// Node `N` has the address `NETWORK + N`.
pub const NETWORK: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);

/// The namespaces of nodes 1 and up.
pub struct Network(Vec<File>);

impl Network {
    /// Moves the calling thread, and the threads and processes that it starts later, into the bridge's namespace.
    pub fn enter(nodes: i32) -> Self {
        unshare(CloneFlags::CLONE_NEWNET).expect("create a network namespace");
        shell(
            "ip link set lo up; ip link add hub type bridge; ip address add 10.0.0.254/24 dev hub; ip link set hub up",
        );
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("create a network namespace");
            // Reverse path filtering would make every blackhole route two-way.
            shell("for name in all default; do echo 0 >/proc/sys/net/ipv4/conf/$name/rp_filter; done");
            File::open("/proc/thread-self/ns/net").expect("open the namespace")
        };
        let network =
            Self((0..nodes).map(|_| std::thread::spawn(create).join().expect("create a namespace")).collect());
        for node in 1..=nodes {
            shell(&format!("ip link add node{node} type veth peer name eth0 netns {}", network.path(node)));
            shell(&format!("ip link set node{node} master hub up"));
            for command in ["link set lo up", &format!("address add 10.0.0.{node}/24 dev eth0"), "link set eth0 up"] {
                network.ip(node, command);
            }
        }
        network
    }

    /// Makes a broker run in the namespace of `node`.
    pub fn place(&self, node: i32, options: Options) -> Options {
        options.after(&format!("exec nsenter --net={} \"$0\" \"$@\"", self.path(node)))
    }

    /// Returns a command that runs `program` in the namespace of `node`.
    pub fn command(&self, node: i32, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path(node))).arg(program);
        command
    }

    /// Drops the packets from one node to another.
    pub fn block(&self, from: i32, to: i32) {
        self.ip(from, &format!("route add blackhole 10.0.0.{to}/32"));
    }

    /// Undoes every [`Self::block`].
    pub fn heal(&self) {
        (1..=self.0.len() as i32).for_each(|node| self.ip(node, "route flush type blackhole"));
    }

    /// Drops all connections to a node except those to `ports`, and counts its input from those ports of other nodes.
    pub fn admit_only(&self, node: i32, ports: &[u16]) {
        let list = ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
        let mut commands = vec![
            "add table inet firewall".to_owned(),
            "add chain inet firewall input { type filter hook input priority 0; }".to_owned(),
            "add counter inet firewall refused".to_owned(),
            format!(
                "add rule inet firewall input tcp flags & (syn | ack) == syn tcp dport != {{ {list} }} counter name refused drop"
            ),
        ];
        for port in ports {
            commands.push(format!("add counter inet firewall from{port}"));
            commands
                .push(format!("add rule inet firewall input iifname eth0 tcp sport {port} counter name from{port}"));
        }
        self.nft(node, &commands.join("; "));
    }

    /// Returns the number of connection requests that [`Self::admit_only`] has dropped.
    pub fn refused_connections(&self, node: i32) -> u64 {
        self.counter(node, "refused", "packets")
    }

    /// Returns the bytes that a node has received from `port` of other nodes, since [`Self::admit_only`] with that port.
    pub fn bytes_from_port(&self, node: i32, port: u16) -> u64 {
        self.counter(node, &format!("from{port}"), "bytes")
    }

    fn counter(&self, node: i32, name: &str, unit: &str) -> u64 {
        let listing = self.nft(node, &format!("list counter inet firewall {name}"));
        let value = listing.split_whitespace().skip_while(|word| *word != unit).nth(1);
        value.and_then(|text| text.parse().ok()).expect("nft lists the counter")
    }

    fn nft(&self, node: i32, commands: &str) -> String {
        shell(&format!("nsenter --net={} nft '{commands}'", self.path(node)))
    }

    fn ip(&self, node: i32, arguments: &str) {
        shell(&format!("nsenter --net={} ip {arguments}", self.path(node)));
    }

    fn path(&self, node: i32) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0[node as usize - 1].as_raw_fd())
    }
}

/// Runs a script and returns its output.
fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().expect("run sh");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
