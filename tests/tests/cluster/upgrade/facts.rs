//! A rolling upgrade under load of a cluster that has every kind of fact.
//!
//! Node 1 was adopted from Kafka. The second log directory of node 2 is offline. That of node 3 is cordoned and hangs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::{fs, thread};

use corelog_client::{cluster_admin, health};
use corelog_control::metadata::{RecoveredLog, SNAPSHOT};
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{Feature, MetadataImage};
use corelog_tests::harness::broker::{Options, binary, copy_dir, new_work_dir, previous_binary};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use nix::sys::stat::Mode;
use tempfile::TempDir;

const NODES: [i32; 3] = [1, 2, 3];
const CLUSTER_ID: &str = "BwcHBwcHBwcHBwcHBwcHBw";
/// The small metadata journal causes frequent snapshots.
const SETTINGS: &str = "process.roles=broker,controller controller.listener.names=C inter.broker.listener.name=B \
    listener.security.protocol.map=B:PLAINTEXT,C:PLAINTEXT num.partitions=7 default.replication.factor=2 \
    delete.topic.enable=false offsets.topic.replication.factor=1 transaction.state.log.replication.factor=2 \
    share.coordinator.state.topic.replication.factor=4 corelog.balancer.mode=paused remote.log.storage.system.enable=true \
    corelog.metadata.journal.file.bytes=32768";

struct Upgrade {
    cluster: Cluster,
    root: TempDir,
}

impl Upgrade {
    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn client(&self, id: i32) -> ClusterClient {
        ClusterClient::new(&self.cluster.address(id).to_string())
    }

    fn options(&self, id: i32) -> Options {
        let root = self.root.path().display();
        let settings = SETTINGS.split(' ').map(|setting| setting.split_once('=').unwrap());
        let options = settings
            .fold(Cluster::small(), |options, (key, value)| options.set(key, value))
            .binary(&previous_binary())
            .argument(&format!("--cluster-id={CLUSTER_ID}"))
            .set("node.id", &id.to_string())
            .set("listeners", &format!("B://{},C://{}", self.cluster.address(id), self.cluster.peer_address(id)))
            .set("corelog.remote.storage.url", &format!("file://{root}/store"));
        match id {
            1 => options.set("log.dirs", &format!("{root}/1")),
            // The second shard has its journal in the second directory.
            2 => options.cores(2).set("log.dirs", &format!("{root}/2,{root}/2b")),
            _ => {
                options.set("log.dirs", &format!("{root}/3,{root}/3b")).set("cordoned.log.dirs", &format!("{root}/3b"))
            }
        }
    }

    /// Forms the cluster with the previous release.
    fn start() -> Self {
        let mut this = Self { cluster: Cluster::new(0, Cluster::small()), root: new_work_dir() };
        fs::create_dir(this.path("store")).unwrap();
        copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("formats/kafka-4.4-stopped"), &this.path("1")).unwrap();
        let properties = fs::read_to_string(this.path("1/meta.properties")).unwrap();
        fs::write(this.path("1/meta.properties"), properties.replace(&"A".repeat(22), CLUSTER_ID)).unwrap();

        let voter = format!("1@{}", this.cluster.peer_address(1));
        this.cluster.spawn(1, this.options(1).set("controller.quorum.voters", &voter).argument("--adopt"));
        this.cluster.wait_ready();
        this.stop(1);

        let servers = NODES.map(|id| this.cluster.peer_address(id).to_string()).join(",");
        for id in NODES {
            this.cluster.spawn(id, this.options(id).set("controller.quorum.bootstrap.servers", &servers));
        }
        this.cluster.wait_ready();
        let mut client = this.client(1);
        client.wait_for_voters(&NODES);
        client.wait_for_brokers(&NODES);
        let mut tiered = Command::new(binary());
        tiered.args("topic create tiered --replication-factor 3 --config remote.storage.enable=true -b".split(' '));
        assert!(tiered.arg(this.cluster.bootstrap()).output().unwrap().status.success());
        wait_until("the store has an identity", || this.path("store").read_dir().unwrap().next().is_some());

        client.create_topic("single", 18, 1);
        (0..18).for_each(|partition| client.produce("single", partition, &crate::values("v", 100)));

        // A restart of the whole cluster adds a branch point.
        for id in [2, 3, 1] {
            this.stop(id);
        }
        fs::rename(this.path("2b"), this.path("unmounted")).unwrap();
        for id in NODES {
            let address = this.cluster.address(id);
            this.cluster.node_mut(id).respawn(address);
        }
        this.cluster.wait_ready();

        let mut client = this.client(1);
        client.wait_for_brokers(&NODES);
        client.create_topic_with_min_isr("load", 1, 3, 1);
        this.demote();
        this
    }

    fn stop(&mut self, id: i32) {
        assert!(self.cluster.node_mut(id).stop().success());
    }

    /// Makes node 3 block in the test of its second directory: opening a FIFO waits for a reader.
    fn demote(&self) {
        wait_until("the FIFO is created", || nix::unistd::mkfifo(&self.path("3b/.probe"), Mode::S_IRWXU).is_ok());
        let mut client = self.client(1);
        wait_until("node 3 is demoted", || {
            // An idle shard of 0.4.0 keeps reporting its last commit. One of 50 to 100 ms would prevent the demotion of any peer.
            (0..7).for_each(|partition| client.produce("tiered", partition, &crate::values("v", 1)));
            let response = client.0.call(health::describe_demotions()).unwrap();
            health::decode_demotions(&response).unwrap().contains_key(&3)
        });
    }

    fn upgrade(&mut self, id: i32) {
        self.stop(id);
        if id == 3 {
            fs::remove_file(self.path("3b/.probe")).unwrap();
        }
        self.cluster.node_mut(id).change_options(|options| options.binary(&binary()));
        self.cluster.restart(id);
        if id == 3 {
            self.demote();
        }
    }

    /// Returns the image in a node's newest snapshot.
    fn snapshot(&self, id: i32) -> MetadataImage {
        let read = |name| fs::read(self.path(&format!("{id}/metadata/snapshot-{name}"))).unwrap();
        let slots = ["a", "b"].into_iter().filter_map(|name| SNAPSHOT.decode(&read(name).into()).ok()?);
        RecoveredLog::new(slots.max_by_key(|slot| slot.generation).as_ref(), Default::default()).unwrap().image
    }

    /// Reorders the replicas of a partition, which pins it, until each of `nodes` has a snapshot of the present state.
    fn compact(&self, nodes: &[i32]) {
        let mut client = self.client(2);
        let mut replicas = NODES.to_vec();

        // The first snapshot may have begun earlier.
        for _ in 0..2 {
            let offset = nodes.iter().map(|id| self.snapshot(*id).offset()).max().unwrap();
            wait_until("the nodes have new snapshots", || {
                let _ = client.0.call(cluster_admin::reassign(vec![(("load".to_owned(), 0), Some(replicas.clone()))]));
                replicas.reverse();
                nodes.iter().all(|id| self.snapshot(*id).offset() > offset)
            });
        }
    }

    fn assert_has_all_facts(&self, id: i32, before: &MetadataImage) {
        let image = self.snapshot(id);
        let facts = image.facts();
        let third = BrokerId(3);
        assert_eq!(image.per_broker_configs().iter().next(), None);

        assert_eq!(Path::new(&facts.cordoned_log_dirs[&third]), self.path("3b"));
        assert_eq!(facts.log_dir_counts[&third], 2);
        assert_eq!(facts.inter_broker_listeners[&third], "B");
        assert_eq!(facts.offsets_factors[&third], 1);
        assert_eq!(facts.transaction_state_factors[&third], 2);
        assert_eq!(facts.share_state_factors[&third], 4);
        assert_eq!(facts.num_partitions, Some(7));
        assert_eq!(facts.default_replication_factor, Some(2));
        assert_eq!(facts.delete_topics, Some(false));
        assert!(facts.demotions.contains_key(&third), "{facts:?}");
        assert!(facts.kafka_features.as_ref().unwrap().contains_key("metadata.version"));

        assert!(!facts.pins.is_empty() && facts.pins == before.facts().pins, "{facts:?}");
        assert!(facts.store_identity.is_some() && facts.store_identity == before.facts().store_identity, "{facts:?}");
        assert!(image.branch_points().starts_with(before.facts().branch_points.as_ref().unwrap()), "{facts:?}");

        let single = image.topic_by_name("single").unwrap();
        let (_, index, _) = image.offline_replicas().into_iter().find(|it| it.0 == single.id()).unwrap();
        assert_eq!(single.partition(index).unwrap().leader, None);
    }
}

#[test]
#[ignore = "long tier"]
fn every_fact_survives_a_rolling_upgrade_long_tier() {
    let mut upgrade = Upgrade::start();
    upgrade.compact(&NODES);
    let before = upgrade.snapshot(1);
    upgrade.assert_has_all_facts(1, &before);

    let bootstrap = upgrade.cluster.bootstrap();
    let (running, stopped) = mpsc::channel::<()>();
    let load = thread::spawn(move || {
        let mut client = ClusterClient::new(&bootstrap);
        let mut values = Vec::new();
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            values.push(values.len().to_string());
            client.produce("load", 0, &values[values.len() - 1..]);
        }
        assert!(!values.is_empty() && client.read("load", 0, values.len()) == values);
    });

    for id in [2, 3] {
        upgrade.upgrade(id);
        upgrade.compact(&NODES);
        NODES.into_iter().for_each(|id| upgrade.assert_has_all_facts(id, &before));
    }

    // The last node of the previous release gets a snapshot and entries from a controller of this one.
    upgrade.stop(1);
    upgrade.compact(&[2, 3]);
    upgrade.cluster.restart(1);
    upgrade.cluster.node(1).stderr_when(|log| log.contains("loaded a metadata snapshot"));
    upgrade.compact(&NODES);
    upgrade.assert_has_all_facts(1, &before);

    // The end of the upgrade causes a snapshot by itself.
    upgrade.upgrade(1);
    for id in NODES {
        wait_until("the old formats are replaced", || upgrade.snapshot(id).supports(Feature::TypedMetadata));
    }
    upgrade.compact(&NODES);
    NODES.into_iter().for_each(|id| upgrade.assert_has_all_facts(id, &before));

    drop(running);
    load.join().unwrap();
}
