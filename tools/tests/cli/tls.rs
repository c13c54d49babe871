//! Brokers and clusters with TLS. `tests/clients/suites/security.rs` covers other clients and store formats.

use std::net::SocketAddr;

use corelog_harness::broker::Options;
use corelog_harness::cluster::Cluster;
use corelog_harness::wait_until;
use tempfile::TempDir;

use crate::broker::{corelog, text};

/// A directory of self-signed certificates that trust each other.
pub(crate) struct Certificates(TempDir);

impl Certificates {
    pub(crate) fn new(names: &[&str]) -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        let mut trusted = String::new();
        for name in names {
            let hosts = ["127.0.0.1", "127.1.0.1", "127.1.0.2", "127.1.0.3", "127.1.0.4"].map(String::from);
            let mut fields = rcgen::CertificateParams::new(hosts).unwrap();
            let key = rcgen::KeyPair::generate().unwrap();
            fields.distinguished_name.push(rcgen::DnType::CommonName, *name);
            let certificate = fields.self_signed(&key).unwrap().pem();
            this.write(name, &(key.serialize_pem() + &certificate));
            trusted += &certificate;
        }
        let trusted = this.write("trusted", &trusted);
        let key = this.path(names[0]);
        this.write(
            "client",
            &format!("security.protocol=SSL\nssl.truststore.location={trusted}\nssl.keystore.location={key}"),
        );
        this
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub(crate) fn write(&self, name: &str, contents: &str) -> String {
        std::fs::write(self.path(name), contents).unwrap();
        self.path(name)
    }

    /// Adds a listener with mutual TLS, whose settings also apply between nodes.
    fn secure(&self, options: Options, address: SocketAddr, name: &str) -> Options {
        options
            .set("listeners", &format!("SSL://{address}"))
            .set("security.inter.broker.protocol", "SSL")
            .set("ssl.client.auth", "required")
            .set("ssl.keystore.location", &self.path(name))
            .set("ssl.truststore.location", &self.path("trusted"))
    }

    /// Runs a command and returns its stdout, or its stderr if it fails.
    fn run(&self, bootstrap: &str, line: &str) -> Result<String, String> {
        let config = self.path("client");
        let output =
            corelog(&line.split(' ').chain(["-b", bootstrap, "--command-config", &config]).collect::<Vec<_>>());
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }
}

#[test]
fn cluster_replicates_over_mutual_tls_and_refuses_other_nodes() {
    let certificates = Certificates::new(&["node", "user"]);
    let options =
        Cluster::small().set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    let mut cluster = Cluster::new(3, options.set("super.users", "User:CN=node"));
    for id in 1..=3 {
        cluster.spawn(id, certificates.secure(cluster.options(id), cluster.address(id), "node"));
    }
    cluster.wait_ready();
    let bootstrap = cluster.bootstrap();
    let run = |line: &str| certificates.run(&bootstrap, line).unwrap();
    let lines: String = (0..200).map(|number| format!("{number:5000}\n")).collect();
    run("topic create t --partitions 1 --replication-factor 3 --config min.insync.replicas=3");
    run(&format!("produce t --file {}", certificates.write("lines", &lines)));
    let leader = run("topic describe t").split('\t').nth(2).unwrap().parse().unwrap();
    run("topic alter t --config min.insync.replicas=2");
    assert!(cluster.node_mut(leader).stop().success());
    assert!(run("consume t --count 200") == lines);

    let client = std::fs::read_to_string(certificates.path("client")).unwrap();
    certificates.write("client", &client.replace(&certificates.path("node"), &certificates.path("user")));
    let denial = certificates.run(&bootstrap, "acl list").unwrap_err();
    assert!(denial.contains("access was denied: User:CN=user (the certificate's subject"), "{denial}");

    let survivor = leader % 3 + 1;
    for (options, reason) in [
        (certificates.secure(cluster.options(4), cluster.address(4), "user"), "User:CN=user lacks ClusterAction"),
        (cluster.options(4), "the other side does not use TLS"),
    ] {
        cluster.spawn(4, options);
        wait_until(reason, || cluster.node(survivor).stderr().contains(reason));
    }
}

#[test]
fn workloads_use_tls_or_refuse_to_run() {
    let certificates = Certificates::new(&["broker"]);
    let options = Cluster::small().set("corelog.segment.reads", "splice").set("log.segment.bytes", "1048576");
    let options = options.set("group.initial.rebalance.delay.ms", "0");
    let mut broker = certificates.secure(options, ([127, 0, 0, 1], 0).into(), "broker").start();
    let lines: String = (0..300).map(|number| format!("{number:10000}\n")).collect();
    certificates
        .run(&broker.bootstrap(), &format!("produce t --file {}", certificates.write("lines", &lines)))
        .unwrap();
    // A plaintext connection would now receive the sealed segments by splice.
    assert!(broker.stop().success());
    broker.restart();
    let run = |line: &str| certificates.run(&broker.bootstrap(), line);
    assert!(run("consume t --exit").unwrap() == lines);
    for workload in [
        "end-to-end --rate 500 --verify --duration 0.3 --warm-up 0",
        "connections --connections 4 --rate 100 --storm 20 --duration 0.3 --warm-up 0",
        "run fan-out --rate 500 --consumers 1 --verify --duration 0.3 --warm-up 0",
        "commits --commits 100 --groups 2",
        "groups --members 3 --replace 1 --rounds 1 --heartbeat 100",
    ] {
        run(&format!("bench {workload}")).unwrap();
    }
    assert!(run("bench machine").unwrap_err().contains("measures only plaintext"));
    certificates.write("client", "ssl.truststore.location=trusted");
    assert!(run("topic list").unwrap_err().contains("security.protocol: must be set"));
}
