//! Tests of the metadata and of the agreement. `tests/tests/storage/adoption.rs` converts whole directories.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corelog_base::config::BrokerConfig;
use corelog_metadata::MetadataRecord;
use corelog_metadata::ids::BrokerId;
use corelog_test_disk::FaultDisk;

use crate::agreement::{Address, Agreement, Decision, Network, Participant, Report, Server};
use crate::cluster::{LogEnd, Partition, Position, Topic, Voter, encode_records};
use crate::kraft::snapshot::Snapshot;
use crate::{Cluster, Direction, Error, Files, Findings, configs, kraft};

fn partition(isr: &[i32], elr: &[i32], last_known_elr: &[i32]) -> Partition {
    let [isr, elr, last_known_elr] = [isr, elr, last_known_elr].map(<[i32]>::to_vec);
    Partition { replicas: vec![1, 2, 3], isr, elr, last_known_elr, leader_epoch: 1, ..Partition::default() }
}

fn topic(partition: Partition) -> Topic {
    Topic { name: "orders".to_owned(), id: [1; 16], partitions: vec![partition], ..Topic::default() }
}

/// Kafka 4.4.0 has left these three ends, each with a clean-shutdown file, when its nodes were stopped one by one under load.
fn diverged_end(node: i32) -> Option<LogEnd> {
    let (epoch, offset) = [(0, 132), (1, 297), (2, 1518)][node as usize - 1];
    Some(LogEnd { epoch: Some(epoch), offset })
}

#[test]
fn the_eligible_replica_with_the_most_recent_log_leads() {
    assert_eq!(partition(&[3], &[2], &[]).successors(diverged_end), [3]);
    assert_eq!(partition(&[], &[1, 2], &[3]).successors(diverged_end), [2]);
    assert_eq!(partition(&[], &[], &[1]).successors(diverged_end), [1]);
    assert_eq!(partition(&[3, 1], &[], &[]).successors(|_| diverged_end(1)), [1, 3]);

    let longer_but_older = |node| Some(LogEnd { epoch: Some(node), offset: 100 - i64::from(node) });
    assert_eq!(partition(&[1, 2], &[], &[]).successors(longer_but_older), [2]);
}

#[test]
fn an_absent_replica_is_not_replaced_by_one_that_was_out_of_sync() {
    let end = |node| if node == 3 { None } else { diverged_end(node) };
    assert_eq!(partition(&[3], &[], &[]).successors(end), [3]);
}

/// With a lower epoch than they have seen, the clients of librdkafka 2.16 make no progress.
#[test]
fn the_next_leader_epoch_is_above_every_batch() {
    assert_eq!(partition(&[1], &[], &[]).next_leader_epoch(diverged_end), 3);
    assert_eq!(partition(&[1], &[], &[]).next_leader_epoch(|_| None), 2);
}

#[test]
fn a_snapshot_is_read_back_unless_it_is_incomplete() {
    let mut orders = topic(partition(&[2, 3], &[], &[]));
    orders.configs.insert("remote.storage.enable".to_owned(), "true".to_owned());
    orders.is_tiered = true;
    let snapshot = Snapshot {
        position: Position { epoch: 3, end_offset: 70 },
        features: BTreeMap::from([("metadata.version".to_owned(), 21)]),
        topics: vec![orders],
        next_producer_id: 2000,
        ..Snapshot::default()
    };
    let read = |content: &[u8]| {
        let mut disk = FaultDisk::new(4096, 0);
        disk.replace(&format!("{}/{}", kraft::DIR, snapshot.file_name()), content);
        kraft::read(&mut Files::new(&mut disk), "")
    };

    let content = snapshot.encode();
    let cluster = read(&content).unwrap();
    assert_eq!((cluster.position, cluster.next_producer_id), (snapshot.position, 2000));
    assert_eq!((&cluster.topics, &cluster.kafka_features), (&snapshot.topics, &snapshot.features));
    assert!((0..content.len()).all(|len| read(&content[..len]).is_err()));
}

/// Checks a node with the settings in `file` and one dynamic config.
fn check_dynamic(file: &[(&str, &str)], key: &str, value: &str) -> (BrokerConfig, Findings) {
    let mut config = BrokerConfig::default();
    for (key, value) in file {
        config.set(key, value).unwrap();
    }

    let broker_id = BrokerId(config.node_id);
    let record = MetadataRecord::PerBrokerConfig { broker_id, key: key.to_owned(), value: Some(value.to_owned()) };
    let cluster = Cluster { settings: encode_records(&[record]), ..Cluster::default() };
    let image = cluster.to_image(Vec::new(), 1, |_, _| None).unwrap();
    let mut findings = Findings::default();
    (configs::check(&config, &cluster, &image, &mut findings), findings)
}

#[test]
fn a_dynamic_security_setting_blocks_until_the_file_has_it() {
    for (key, weaker, stricter) in [
        ("listeners", "PLAINTEXT://:9092,SSL://:9094", "SSL://:9094"),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT", "PLAINTEXT:SSL"),
        ("ssl.client.auth", "none", "required"),
        ("listener.name.ssl.ssl.client.auth", "none", "required"),
        ("listener.name.ssl.ssl.enabled.protocols", "TLSv1.2,TLSv1.3", "TLSv1.3"),
        ("listener.name.ssl.ssl.cipher.suites", "", "TLS_AES_256_GCM_SHA384"),
        ("listener.name.sasl.sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512", "SCRAM-SHA-512"),
        ("listener.name.sasl.plain.sasl.jaas.config", "Module required user_a=old;", "Module required user_a=new;"),
        ("sasl.kerberos.principal.to.local.rules", "DEFAULT", "RULE:[1:$1@$0]"),
    ] {
        for file in [&[][..], &[(key, weaker)]] {
            let blockers = check_dynamic(file, key, stricter).1.blockers.concat();
            assert!(blockers.contains(key) && !blockers.contains(stricter), "{key}: {blockers}");
        }
        assert!(check_dynamic(&[(key, stricter)], key, stricter).1.blockers.is_empty(), "{key}");
    }
    assert!(!check_dynamic(&[], "ssl.vendor.allowed.subjects", "CN=a").1.blockers.is_empty());
}

#[test]
fn the_dynamic_trust_store_is_the_one_to_check() {
    let key = "listener.name.ssl.ssl.truststore.location";
    let (config, findings) = check_dynamic(&[(key, "old.jks")], key, "new.jks");
    assert!(findings.blockers.is_empty());
    assert_eq!(config.values.prefixed_value(key).unwrap().to_string(), "new.jks");
}

/// The servers of nodes 1 to 4, whose ports are their ids. A node that waits a thousand times gives up.
struct Peers<'a> {
    servers: &'a [Server; 4],
    waits: u32,
}

impl Network for Peers<'_> {
    fn call(&mut self, (_, port): &Address, request: &[u8]) -> Result<Vec<u8>, String> {
        Ok(self.servers[usize::from(*port) - 1].respond(Duration::ZERO, request))
    }

    fn wait(&mut self, reason: &str) {
        self.waits += 1;
        if self.waits == 1000 {
            std::panic::resume_unwind(Box::new(reason.to_owned()));
        }
        std::thread::sleep(Duration::from_millis(1));
    }

    fn now(&self) -> Duration {
        Duration::ZERO
    }
}

/// Runs `nodes` of a cluster with voters 1 to 3. Node 4 has a replica, and the longest metadata log. Node 2 has the longest of a voter.
/// Returns the decision of each, or the reason why it has none.
fn agree(nodes: &[i32], absent: &[i32], blocked: Option<i32>) -> Vec<Result<Decision, String>> {
    let servers: [Server; 4] = Default::default();
    let run = |node: i32| {
        let position = Position { epoch: 1, end_offset: [10, 30, 20, 40][node as usize - 1] };
        let local = Cluster {
            position,
            voters: (1..=3).map(|id| Voter { id, address: None }).collect(),
            topics: vec![topic(Partition { replicas: vec![1, 4], ..Partition::default() })],
            ..Cluster::default()
        };
        let participant = Participant {
            node,
            seeds: (1..=3).map(|port| (String::new(), port)).collect(),
            absent: absent.iter().copied().collect::<BTreeSet<_>>(),
            ..Participant::default()
        };
        let examine = |_: &Cluster| match blocked {
            Some(id) if id == node => Err(Error::blocked("damaged")),
            Some(_) | None => Ok((Report { node, ..Report::new(&BrokerConfig::default(), [0; 16], position) }, ())),
        };

        let server = &servers[node as usize - 1];
        let network = &mut Peers { servers: &servers, waits: 0 };
        let mut agreement = Agreement { direction: Direction::Adopt, participant: &participant, server, network };
        let (decision, ()) = agreement.run("cluster", &local, examine).map_err(|error| error.to_string())?;
        server.publish(&decision);
        Ok(decision)
    };

    std::thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(|| run(*node))).collect();
        threads.into_iter().map(|it| it.join().unwrap_or_else(|reason| Err(*reason.downcast().unwrap()))).collect()
    })
}

/// A broker of Kafka 4.4.0 may hold metadata that was never committed, such as the removal of a topic.
#[test]
fn all_nodes_take_the_most_recent_log_of_a_voter() {
    let decisions: Vec<Decision> = agree(&[1, 2, 3, 4], &[], None).into_iter().map(Result::unwrap).collect();
    assert!(decisions.iter().all(|decision| *decision == decisions[0]));
    assert_eq!((decisions[0].coordinator, decisions[0].cluster.position.end_offset), (2, 30));
}

#[test]
fn no_node_converts_while_one_is_missing_or_blocked() {
    for (nodes, blocked) in [(&[1, 2, 4][..], None), (&[1, 2, 3], None), (&[1, 2, 3, 4], Some(4))] {
        assert!(agree(nodes, &[], blocked).iter().all(Result::is_err), "{nodes:?}");
    }
}

#[test]
fn only_a_minority_of_the_voters_may_be_left_out() {
    assert!(agree(&[1, 3, 4], &[2], None).iter().all(|it| it.as_ref().unwrap().coordinator == 3));
    assert!(agree(&[1], &[2, 3, 4], None)[0].as_ref().unwrap_err().contains("a majority"));
}
