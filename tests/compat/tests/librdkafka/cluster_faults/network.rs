//! A bridge that connects one network namespace per node. All of it disappears with the test process.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::process::Command;

use corelog_tests::harness::broker::Options;
use nix::sched::{CloneFlags, unshare};

/// Node `N` has the address `NETWORK + N`.
pub(super) const NETWORK: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);

/// The namespaces of nodes 1 and up.
pub(super) struct Network(Vec<File>);

impl Network {
    /// Moves the calling thread, and the threads and processes that it starts later, into the bridge's namespace.
    pub(super) fn enter(nodes: i32) -> Self {
        unshare(CloneFlags::CLONE_NEWNET).expect("create a network namespace");
        shell(
            "ip link set lo up; ip link add hub type bridge; ip address add 10.0.0.254/24 dev hub; ip link set hub up",
        );
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("create a network namespace");
            // Reverse path filtering would make every blackhole route two-way.
            shell("for name in all default; do echo 0 >/proc/sys/net/ipv4/conf/$name/rp_filter; done");
            File::open("/proc/thread-self/ns/net").unwrap()
        };
        let network = Self((0..nodes).map(|_| std::thread::spawn(create).join().unwrap()).collect());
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
    pub(super) fn place(&self, node: i32, options: Options) -> Options {
        options.after(&format!("exec nsenter --net={} \"$0\" \"$@\"", self.path(node)))
    }

    /// Drops the packets from one node to another.
    pub(super) fn block(&self, from: i32, to: i32) {
        self.ip(from, &format!("route add blackhole 10.0.0.{to}/32"));
    }

    /// Undoes every [`Self::block`].
    pub(super) fn heal(&self) {
        (1..=self.0.len() as i32).for_each(|node| self.ip(node, "route flush type blackhole"));
    }

    fn ip(&self, node: i32, arguments: &str) {
        shell(&format!("nsenter --net={} ip {arguments}", self.path(node)));
    }

    fn path(&self, node: i32) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0[node as usize - 1].as_raw_fd())
    }
}

fn shell(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}
