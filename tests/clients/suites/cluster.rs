//! Kafka's cluster tools against three nodes, which are configured with Kafka's own keys.

use crate::node::{Node, cluster_member, configure_cluster};
use crate::output::{Output, eventually, regex, sorted};
use crate::suite::Suite;

const PROPERTIES: &str = "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector
auto.leader.rebalance.enable=false";

#[test]
#[ignore = "full tier"]
fn tools() {
    let suite = &Suite::new();
    let mut nodes = start(suite);
    describe(suite);

    tool(suite, "TopicCommand --create --topic moved --replica-assignment 1:2").succeeds();
    tool(suite, "TopicCommand --create --topic wide --replica-assignment 3:1:2").succeeds();
    eventually(["moved 1 1,2 1,2", "wide 3 3,1,2 1,2,3"], || partitions(suite, ""));
    produce(suite, "moved", 20000);
    produce(suite, "wide", 2000);

    // The leader is in rack c. Its redirect is small, so only the follower in rack b may send a megabyte.
    let consumer = "ConsumerPerformance --topic wide --num-records 2000 --timeout 90000 --print-metrics";
    let metrics = tool(suite, &format!("{consumer} --command-property client.rack=b"));
    metrics.succeeds();
    assert_eq!(metrics.find("^consumer-node-metrics:incoming-byte-total:.*node-id=node-([0-9]+). : [0-9]{7}"), ["2"]);

    reassign(suite);
    elect_leaders(suite, &mut nodes[2]);
    change_voters(suite);

    nodes[2].stop();
    tool(suite, "ClusterTool unregister --id 3").prints("Broker 3 is no longer registered.");
    eventually(["1 a unfenced", "2 b unfenced"], || brokers(suite));
    tool(suite, "ClusterTool unregister --id 3").fails("BrokerIdNotRegisteredException");
}

fn start(suite: &Suite) -> [Node; 3] {
    let properties = ["a", "b", "c"].map(|rack| format!("broker.rack={rack}\n{PROPERTIES}\n"));
    let files = configure_cluster(suite, "node", &properties);
    let mut nodes = files.map(|file| Node::spawn(suite, &file, cluster_member(), "--initial-controllers $voters"));
    nodes.iter_mut().for_each(Node::wait_ready);
    nodes
}

fn tool(suite: &Suite, command: &str) -> Output {
    suite.tool(format!("{command} --bootstrap-server $bootstrap"))
}

fn quorum(suite: &Suite, command: &str) -> Output {
    suite.tool(format!("MetadataQuorumCommand --bootstrap-server $bootstrap {command}"))
}

/// Returns topic, leader, replicas and sorted ISR of the partitions that `kafka-topics` describes.
fn partitions(suite: &Suite, options: &str) -> Vec<String> {
    let described = tool(suite, &format!("TopicCommand --describe {options}"));
    let mut rows = described.find("^Topic: (.*) Partition: .* Leader: (.*) Replicas: (.*) Isr: ([0-9,]*)");
    for row in &mut rows {
        let (rest, isr) = row.rsplit_once(' ').expect("four columns");
        *row = format!("{rest} {}", sorted(isr.split(',')).join(","));
    }
    rows
}

/// Returns id, rack and state of each broker.
fn brokers(suite: &Suite) -> Vec<String> {
    tool(suite, "ClusterTool list-endpoints --include-fenced-brokers").find("^([0-9]+) [^ ]+ [0-9]+ ([^ ]+ [a-z]+)")
}

/// Returns the ids of the voters and those of the observers, as strings of digits.
fn members(suite: &Suite) -> [String; 2] {
    let status = quorum(suite, "describe --status");
    ["^CurrentVoters(.*)", "^CurrentObservers(.*)"].map(|pattern| {
        let list = status.find(pattern).concat();
        sorted(regex(r#""id": ([0-9]+)"#).captures_iter(&list).map(|id| id[1].to_owned())).concat()
    })
}

fn produce(suite: &Suite, topic: &str, count: u32) {
    let producer = "ProducerPerformance --record-size 1000 --throughput -1 --command-property acks=all";
    tool(suite, &format!("{producer} --topic {topic} --num-records {count}")).shows(&format!("^{count} records sent"));
}

fn describe(suite: &Suite) {
    eventually(["1 a unfenced", "2 b unfenced", "3 c unfenced"], || brokers(suite));
    eventually(["123", ""], || members(suite));
    let replication = quorum(suite, "describe --replication");
    replication.succeeds();
    assert_eq!(replication.find("^[123] .* (.*)"), ["Follower", "Follower", "Leader"]);
    tool(suite, "ClusterTool cluster-id").shows("^Cluster ID: [A-Za-z0-9_-]{22}$");

    let on_controller = |tool, options| suite.tool(format!("{tool} --bootstrap-controller 127.0.0.1:$peer2 {options}"));
    on_controller("MetadataQuorumCommand", "describe --status").shows("^LeaderId: [123]$");
    let endpoints = on_controller("ClusterTool list-endpoints", "").find("^([0-9]+ [^ ]+ [0-9]+)");
    assert_eq!(endpoints, [1, 2, 3].map(|id| suite.expand(format!("{id} 127.0.0.1 $peer{id}"))));
    on_controller("ConfigCommand", "--describe --all --entity-type brokers --entity-name 3").shows("broker.rack=c ");
    on_controller("FeatureCommand", "describe").shows("^Feature: metadata.version");
}

fn reassign(suite: &Suite) {
    let reassign = |options: &str| tool(suite, &format!("reassign.ReassignPartitionsCommand {options}"));
    let with_plan = |options: &str| reassign(&format!("--reassignment-json-file plan {options}"));
    let throttles = || {
        let describe = |entity| tool(suite, &format!("ConfigCommand --describe --entity-type {entity}"));
        let configs = ["topics --entity-name moved", "brokers --entity-name 1"].map(describe);
        configs.map(|output| output.find("^([a-z]+).replication.throttled.([^ ]+)")).concat()
    };

    suite.write("topics", r#"{"version":1,"topics":[{"topic":"moved"}]}"#);
    reassign("--generate --topics-to-move-json-file topics --broker-list 2,3")
        .shows(r#""topic":"moved","partition":0,"replicas":\[(2,3|3,2)\]"#);

    // At this rate the copy would take hours.
    suite.write("plan", r#"{"version":1,"partitions":[{"topic":"moved","partition":0,"replicas":[3,2]}]}"#);
    with_plan("--execute --throttle 1024").shows("^Successfully started partition reassignment for moved-0$");
    eventually(
        ["follower replicas=0:3", "leader replicas=0:1,0:2", "follower rate=1024", "leader rate=1024"],
        throttles,
    );
    let listed = "Current partition reassignments:\nmoved-0: replicas: 3,2,1. adding: 3. removing: 1.";
    eventually(listed, || reassign("--list").plain());
    with_plan("--verify").shows("^Reassignment of partition moved-0 is still in progress");
    assert_eq!(partitions(suite, "--under-replicated-partitions"), [""; 0], "a replica being added does not count");

    // Cancelling restores the replicas, in either order.
    with_plan("--cancel").shows("^Successfully cancelled partition reassignment for: moved-0$");
    eventually("moved 1 1,2 1,2", || partitions(suite, "--topic moved").concat().replace("2,1", "1,2"));
    eventually([""; 0], throttles);

    with_plan("--execute --throttle 1024").succeeds();
    with_plan("--execute --additional --throttle 1000000000").succeeds();
    eventually(["moved 3 3,2 2,3"], || partitions(suite, "--topic moved"));
    eventually("No partition reassignments found.", || reassign("--list").plain());
    eventually(["partition moved-0 is completed."], || with_plan("--verify").find("^Reassignment of (.*)"));
    eventually([""; 0], throttles);
    eventually("moved:0:20000", || tool(suite, "GetOffsetShell --topic moved").plain());
}

fn elect_leaders(suite: &Suite, third: &mut Node) {
    let elect = |options| tool(suite, &format!("LeaderElectionCommand --election-type {options}"));

    third.stop();
    suite.set("bootstrap", "127.0.0.1:$client1,127.0.0.1:$client2");
    let under_replicated = || partitions(suite, "--under-replicated-partitions --exclude-internal");
    eventually(["moved 2 3,2 2", "wide 1 3,1,2 1,2"], under_replicated);
    eventually(["1 a unfenced", "2 b unfenced", "3 c fenced"], || brokers(suite));
    elect("preferred --topic wide --partition 0").fails("PreferredLeaderNotAvailableException");
    elect("unclean --topic wide --partition 0").prints("Valid replica already elected for partitions wide-0");
    produce(suite, "wide", 100);

    third.restart(suite);
    eventually(["moved 2 3,2 2,3", "wide 1 3,1,2 1,2,3"], || partitions(suite, "--exclude-internal"));
    elect("preferred --topic wide --partition 0")
        .prints("Successfully completed leader election (PREFERRED) for partitions wide-0");
    elect("preferred --all-topic-partitions")
        .shows(r"^Successfully completed leader election \(PREFERRED\) for .*moved-0");
    eventually(["moved 3 3,2 2,3", "wide 3 3,1,2 1,2,3"], || partitions(suite, "--exclude-internal"));
}

fn change_voters(suite: &Suite) {
    let follower =
        quorum(suite, "describe --replication").find("^([123] [^ ]+) .* Follower$").pop().expect("a follower");
    let (id, directory) = follower.split_once(' ').expect("two columns");

    let remove = format!("remove-controller --controller-id {id} --controller-directory-id={directory}");
    quorum(suite, &remove).shows(&format!("Removed KRaft controller {id} with directory id {directory}"));
    eventually(["123".replace(id, ""), id.to_owned()], || members(suite));
    quorum(suite, &remove).fails("VoterNotFoundException");

    // The tool reads the directory id from meta.properties, which only Kafka's data directories have.
    suite.write("meta.properties", format!("version=1\ncluster.id=unused\nnode.id={id}\ndirectory.id={directory}"));
    suite.write("add.properties", suite.read(&format!("node-{id}.properties")) + "log.dirs=$dir");
    let add = "--command-config add.properties add-controller";
    quorum(suite, add).shows(&format!("^Added controller {id} with directory id {directory}"));
    eventually(["123", ""], || members(suite));
    quorum(suite, add).fails("DuplicateVoterException");
}
