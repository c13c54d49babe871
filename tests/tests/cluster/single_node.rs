//! The ports and metrics of a node without peers.

use std::collections::BTreeSet;
use std::fs;

use corelog_client::security::Security;
use corelog_tests::harness::broker::{Broker, http_get};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::wait_until;
use corelog_wire::api::describe_cluster::CONTROLLER_ENDPOINTS;
use corelog_wire::error_code::ErrorCode;

use crate::deployments::describe_cluster;

/// Returns the TCP ports on which the process listens.
fn listening_ports(broker: &Broker) -> BTreeSet<u16> {
    const LISTEN: &str = "0A";
    let process = format!("/proc/{}", broker.process_id());
    let descriptors = fs::read_dir(format!("{process}/fd")).unwrap();
    let open: Vec<_> = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()).collect();

    // A host without IPv6 lacks the second table.
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("{process}/net/{name}")).unwrap_or_default());
    let mut ports = BTreeSet::new();
    for line in tables.concat().lines() {
        let fields: Vec<_> = line.split_whitespace().collect();
        if fields[3] == LISTEN && open.contains(&format!("socket:[{}]", fields[9]).into()) {
            let (_, port) = fields[1].split_once(':').unwrap();
            ports.insert(u16::from_str_radix(port, 16).unwrap());
        }
    }
    ports
}

#[test]
fn default_node_has_quorum_metrics_and_no_further_port() {
    let broker = Cluster::small().metrics().start();
    assert_eq!(listening_ports(&broker), [broker.address().port(), broker.metrics().port()].into());
    wait_until("the node reports itself as the leader of the quorum", || {
        http_get(broker.metrics(), "/metrics").unwrap().contains("kafka_server_raftmetrics_current_leader 1")
    });
}

#[test]
fn controller_listener_serves_clients_and_admits_no_node() {
    let mut cluster = Cluster::new(2, Cluster::small());
    let controller = cluster.peer_address(1);
    let options = Cluster::small()
        .set("listeners", &format!("PLAINTEXT://{},CONTROLLER://{controller}", cluster.address(1)))
        .set("controller.listener.names", "CONTROLLER")
        .set("controller.quorum.voters", &format!("1@{controller}"));
    cluster.spawn(1, options);
    cluster.wait_ready();
    let described = describe_cluster(controller, &Security::default(), CONTROLLER_ENDPOINTS);
    assert_eq!(described, (ErrorCode::NONE, 1, vec![format!("1@{controller}")]));

    cluster.spawn(2, cluster.options(2));
    wait_until("the other node is refused", || cluster.node(1).stderr().contains("admits no others"));
}
