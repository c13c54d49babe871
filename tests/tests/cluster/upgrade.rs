//! Rolling upgrades of Kafka-style configurations, with security protocols between the nodes.

mod facts;

use corelog_tests::harness::broker::{Options, binary, previous_binary};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;

use crate::keys::{Keys, PLAIN_MODULE};
use crate::values;

/// Node 4 is only a broker.
const NODES: [i32; 4] = [1, 2, 3, 4];
const SECRET: (&str, &str) = ("corelog.peer.secret", "the secret of this test");

fn options(cluster: &Cluster, keys: &Keys, id: i32, protocols: &str) -> Options {
    let voters = [1, 2, 3].map(|voter| format!("{voter}@{}", cluster.peer_address(voter)));
    let mut listeners = format!("B://{}", cluster.address(id));
    if id < 4 {
        listeners += &format!(",C://{}", cluster.peer_address(id));
    }
    Cluster::small()
        .set("node.id", &id.to_string())
        .set("process.roles", if id < 4 { "broker,controller" } else { "broker" })
        .set("controller.quorum.voters", &voters.join(","))
        .set("controller.listener.names", "C")
        .set("inter.broker.listener.name", "B")
        .set("listeners", &listeners)
        .set("listener.security.protocol.map", protocols)
        .set("ssl.keystore.location", &format!("{}/node-{id}.pem", keys.path()))
        .set("ssl.truststore.location", &format!("{}/ca.pem", keys.path()))
        .set("ssl.endpoint.identification.algorithm", "")
        .set("listener.name.b.sasl.enabled.mechanisms", "PLAIN")
        .set("listener.name.b.plain.sasl.jaas.config", &format!(r#"{PLAIN_MODULE} user_admin="admin-password";"#))
}

/// Upgrades the nodes in `order`. After each, every node must replicate from every other.
fn upgrade(controller: &str, inter_broker: &str, (key, value): (&str, &str), order: [i32; 4]) {
    let keys = Keys::generate();
    let previous = previous_binary();
    let mut cluster = Cluster::new(0, Cluster::small());
    for id in NODES {
        let options = options(&cluster, &keys, id, &format!("C:{controller},B:{inter_broker}"));
        cluster.spawn(id, options.set(key, value).binary(&previous));
    }
    cluster.wait_ready();

    let expected = values("v", 10);
    for id in order {
        assert!(cluster.node_mut(id).stop().success());
        cluster.node_mut(id).change_options(|options| options.binary(&binary()));
        cluster.restart(id);

        let mut client = ClusterClient::secured(&cluster.bootstrap(), keys.client(inter_broker, "admin"));
        client.wait_for_brokers(&NODES);
        client.wait_for_voters(&[1, 2, 3]);
        client.create_topic_with_min_isr(&format!("after-{id}"), 4, 4, 4);
        for partition in 0..4 {
            client.produce(&format!("after-{id}"), partition, &expected);
        }
        client.wait_in_sync(&format!("after-{}", order[0]), 4);
    }

    let mut client = ClusterClient::secured(&cluster.bootstrap(), keys.client(inter_broker, "admin"));
    for id in order {
        assert!(client.read(&format!("after-{id}"), 0, expected.len()) == expected);
    }
}

#[test]
#[ignore = "long tier"]
fn plaintext_with_a_secret_long_tier() {
    upgrade("PLAINTEXT", "PLAINTEXT", SECRET, [1, 2, 3, 4]);
}

#[test]
#[ignore = "long tier"]
fn sasl_with_a_secret_long_tier() {
    upgrade("SASL_SSL", "SASL_SSL", SECRET, [4, 3, 2, 1]);
}

#[test]
#[ignore = "long tier"]
fn tls_only_between_brokers_long_tier() {
    upgrade("PLAINTEXT", "SSL", ("ssl.client.auth", "required"), [2, 4, 1, 3]);
}

#[test]
#[ignore = "long tier"]
fn tls_only_between_controllers_long_tier() {
    upgrade("SSL", "PLAINTEXT", SECRET, [4, 1, 2, 3]);
}
