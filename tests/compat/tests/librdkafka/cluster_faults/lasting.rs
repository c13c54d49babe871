//! Faults that last until the clients have made progress. The clients have their default timeouts, so they would wait for
//! minutes if the cluster did not move them. The tests print the time of each step.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use corelog_tests::crash::mounts::{self, Mounted};
use corelog_tests::harness::broker::http_get;
use corelog_tests::harness::{WAIT_MAX, poll};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use tempfile::NamedTempFile;

use super::load::Timeouts;
use super::{Scenario, run_in_thread};

const SMALL_DISK_BYTES: u64 = 256 << 20;

impl Scenario {
    /// Fills the disk of `node` to the last block, as another program would.
    fn fill_disk(&self, node: i32, disk: &Mounted) {
        let path = disk.data_dir().with_file_name("ballast");
        let mut ballast = File::create(&path).unwrap();
        for bytes in [1 << 20, 4_096] {
            let chunk = vec![1; bytes];
            while ballast.write_all(&chunk).is_ok() {}
        }
        self.log(&format!("the disk of node {node} is full"));
        self.wait_for_failover(node);

        drop(ballast);
        std::fs::remove_file(&path).unwrap();
        self.wait_for_recovery();
    }

    /// Kills all nodes and restarts all but `absent`, whose host drops packets.
    fn survive_outage_without(&mut self, absent: i32) {
        self.log(&format!("kill all nodes; node {absent} stays away"));
        let others = self.others(absent);
        for other in &others {
            self.network.block(absent, *other);
        }

        // The absent node goes last, so that no quorum is left to fence it.
        for node in others.iter().chain([&absent]) {
            self.cluster.node_mut(*node).kill();
        }
        for node in &others {
            let address = self.cluster.address(*node);
            self.cluster.node_mut(*node).respawn(address);
        }
        for node in &others {
            self.cluster.node_mut(*node).wait_ready();
        }
        self.wait_for_failover(absent);

        self.network.heal();
        self.cluster.restart(absent);
        self.wait_for_recovery();
    }
}

#[test]
#[ignore = "needs root"]
fn clients_progress_despite_a_full_disk_an_isolated_node_and_an_outage_needs_root() {
    run_in_thread(|class_path| {
        mounts::enter_namespace().unwrap();
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(SMALL_DISK_BYTES).unwrap();
        Mounted::format(image.path()).unwrap();
        let disk = Mounted::new(image.path()).unwrap();

        let mut scenario = Scenario::new();
        let options = scenario.cluster.options(1).cores(2).data_dir(&disk.data_dir());
        scenario.cluster.spawn(1, scenario.network.place(1, options));
        (2..=3).for_each(|node| scenario.spawn(node));
        scenario.create_topics(1);
        let producers = scenario.producers(class_path, Timeouts::Default);
        let _consumers = scenario.consumers(class_path, Timeouts::Default);
        scenario.wait_for_recovery();

        scenario.fill_disk(1, &disk);
        scenario.isolate(scenario.coordinator(), true);
        scenario.survive_outage_without(3);

        drop(producers);
        scenario.verify(1);
    });
}

/// A producer with `acks=1` and a consumer, both of the first partition of a topic.
struct Clients {
    topic: &'static str,
    producer: BaseProducer,
    consumer: BaseConsumer,
}

impl Clients {
    fn new(bootstrap: &str, topic: &'static str) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", bootstrap);
        let producer = config.clone().set("acks", "1").create().unwrap();
        let consumer: BaseConsumer =
            config.set("group.id", "unused").set("enable.auto.commit", "false").create().unwrap();

        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_offset(topic, 0, Offset::Beginning).unwrap();
        consumer.assign(&partitions).unwrap();
        Self { topic, producer, consumer }
    }

    fn produce(&self, value: &str) {
        self.producer.send(BaseRecord::<(), str>::to(self.topic).partition(0).payload(value)).unwrap();
    }

    #[track_caller]
    fn expect(&self, value: &str) {
        let found = poll(WAIT_MAX, || {
            self.producer.poll(Duration::ZERO);
            let message = self.consumer.poll(Duration::from_millis(50))?.ok()?;
            (message.payload() == Some(value.as_bytes())).then_some(())
        });
        assert!(found.is_some(), "{}: `{value}` was not consumed", self.topic);
    }
}

#[track_caller]
fn wait_for_readiness(scenario: &Scenario, node: i32, text: &str) {
    let address = (scenario.cluster.address(node).ip(), METRICS_PORT).into();
    let found = poll(WAIT_MAX, || http_get(address, "/readyz").ok().filter(|response| response.contains(text)));
    assert!(found.is_some(), "/readyz of node {node} does not say `{text}`");
}

/// Each node has its own network namespace, so this port is free.
const METRICS_PORT: u16 = 9644;

#[test]
#[ignore = "needs root"]
fn isolated_node_releases_its_clients_and_last_node_keeps_serving_needs_root() {
    run_in_thread(|_| {
        let mut scenario = Scenario::new();
        for node in 1..=3 {
            let options =
                scenario.cluster.options(node).argument("--metrics").argument(&format!("0.0.0.0:{METRICS_PORT}"));
            scenario.cluster.spawn(node, scenario.network.place(node, options));
        }
        scenario.wait_until_formed();
        let mut admin = scenario.client(1);
        admin.create_topic_with_min_isr("single", 1, 1, 1);
        admin.create_topic_with_min_isr("replicated", 1, 3, 1);

        // These clients have a connection only to the leader.
        let leader = admin.wait_in_sync("replicated", 3)[0].leader.unwrap();
        let clients = Clients::new(&scenario.cluster.node(leader).bootstrap(), "replicated");
        clients.produce("before");
        clients.expect("before");

        scenario.log(&format!("isolate node {leader}"));
        for other in scenario.others(leader) {
            scenario.network.block(other, leader);
            scenario.network.block(leader, other);
        }
        wait_for_readiness(&scenario, leader, "cut off from the cluster");
        scenario.log("  it fails its probe");

        // If the isolated node acknowledged this record, nobody would ever consume it.
        clients.produce("during");
        clients.expect("during");
        scenario.log("  clients continue");
        drop(clients);

        scenario.network.heal();
        wait_for_readiness(&scenario, leader, "200 OK");
        let survivor = admin.wait_in_sync("single", 1)[0].leader.unwrap();
        let mut admin = scenario.client(survivor);
        admin.wait_for_partitions("replicated", |it| it.isr.len() == 3 && it.leader == Some(it.replicas[0]));

        // The survivor must lead a replicated partition, whose followers then fail together.
        admin.create_topic_with_min_isr("wide", 3, 3, 1);
        let partitions = admin.wait_in_sync("wide", 3);
        let led = partitions.iter().position(|it| it.leader == Some(survivor)).unwrap() as i32;
        admin.produce("wide", led, &["committed".to_owned()]);

        scenario.log(&format!("stop all nodes but {survivor}"));
        for other in scenario.others(survivor) {
            scenario.cluster.node_mut(other).kill();
        }
        let warning = "the metadata quorum is lost";
        wait_for_readiness(&scenario, survivor, warning);
        assert!(scenario.cluster.node(survivor).stderr_when(|log| log.contains(warning)).contains(warning));

        assert_eq!(scenario.client(survivor).read("wide", led, 1), ["committed"]);
        let clients = Clients::new(&scenario.cluster.bootstrap(), "single");
        clients.produce("without a quorum");
        clients.expect("without a quorum");
        scenario.log("  it still serves");
    });
}
