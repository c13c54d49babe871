//! Kafka's administration tools and the Java admin client.

use serde_json::Value;

use crate::node::{Node, is_kafka, with_broker};
use crate::suite::{CONSOLE_PRODUCER, Suite};

/// The APIs whose version ranges are the same in Kafka 4.3 and 4.4, in the order of their keys.
const API_VERSIONS: &str = "Produce 0 to 13, Fetch 4 to 18, ListOffsets 1 to 11, Metadata 0 to 13, \
    OffsetCommit 2 to 10, OffsetFetch 1 to 10, FindCoordinator 0 to 6, JoinGroup 0 to 9, Heartbeat 0 to 4, \
    LeaveGroup 0 to 5, SyncGroup 0 to 5, DescribeGroups 0 to 6, ListGroups 0 to 5, CreateTopics 2 to 7, \
    DeleteTopics 1 to 6, DeleteRecords 0 to 2, OffsetForLeaderEpoch 2 to 4, DescribeAcls 1 to 3, CreateAcls 1 to 3, \
    DeleteAcls 1 to 3, DescribeConfigs 1 to 4, AlterConfigs 0 to 2, AlterReplicaLogDirs 1 to 2, \
    DescribeLogDirs 1 to 5, CreatePartitions 0 to 3, ElectLeaders 0 to 2, IncrementalAlterConfigs 0 to 1, \
    ListPartitionReassignments 0, OffsetDelete 0, DescribeClientQuotas 0 to 1, AlterClientQuotas 0 to 1, \
    DescribeUserScramCredentials 0, DescribeQuorum 0 to 2, DescribeCluster 0 to 2, DescribeProducers 0, \
    DescribeTopicPartitions 0";

#[test]
#[ignore = "full tier"]
fn tools() {
    with_broker(&["plain"], |suite| {
        suite.set("topic", "admin-$run");
        suite.set("records", "records-$run");
        create_topics(suite);
        configs(suite);
        records(suite);
        cluster(suite);
        quotas(suite);

        let topics = suite.broker_tool("TopicCommand");
        topics("--delete --topic $topic").prints("");
        topics("--delete --topic $topic").fails("does not exist");
        assert_eq!(topics("--list").find("^(admin|placed|records|wrong)$"), ["placed", "records"]);
        suite.check("java @$java_options AdminCalls $broker j$run");
    });
}

fn create_topics(suite: &Suite) {
    let topics = suite.broker_tool("TopicCommand");
    topics("--create --topic $topic --partitions 3 --config retention.ms=1234567").prints("Created topic admin.");
    topics("--create --topic $topic --if-not-exists").prints("");
    topics("--create --topic placed-$run --replica-assignment 1,1").prints("Created topic placed.");

    // Scripts match on these terms in Kafka's error messages.
    topics("--create --topic $topic --partitions 3").fails("already exists");
    topics("--create --topic bad/name-$run").fails("invalid");
    topics("--create --topic wrong-$run --replication-factor 99").fails("replication factor");
    topics("--create --topic wrong-$run --replica-assignment 1,77").fails("77");
    topics("--create --topic wrong-$run --config retention.mss=1").fails("retention.mss");
    assert_eq!(topics("--list").find("^(admin|placed|bad/name|wrong)$"), ["admin", "placed"]);

    let describe = || topics("--describe --topic $topic");
    let partitions = || describe().find("Partition: ([0-9]+) Leader: 1 Replicas: 1 Isr: 1 ");
    describe().shows("^Topic: admin .*PartitionCount: 3 ReplicationFactor: 1 Configs: .*retention.ms=1234567");
    assert_eq!(partitions(), ["0", "1", "2"]);
    topics("--alter --topic $topic --partitions 5").succeeds();
    assert_eq!(partitions(), ["0", "1", "2", "3", "4"]);
    topics("--alter --topic $topic --partitions 2").fails("5 partition");
    topics("--describe --under-replicated-partitions --topic $topic").prints("");
}

fn configs(suite: &Suite) {
    let topic = suite.broker_tool("ConfigCommand --entity-type topics --entity-name $topic");
    topic("--alter --add-config segment.ms=70000,cleanup.policy=[compact,delete] --delete-config retention.ms")
        .prints("Completed updating config for topic admin.");
    let overrides = topic("--describe").find("^((?:cleanup|segment|retention)[^ ]*)");
    assert_eq!(overrides, ["cleanup.policy=compact,delete", "segment.ms=70000"]);
    topic("--alter --add-config retention.mss=1").fails("retention.mss");
    let all = topic("--describe --all").find("^(segment|retention).ms=([^ ]*)");
    assert_eq!(all, ["retention 604800000", "segment 70000"]);

    let broker = suite.broker_tool("ConfigCommand --entity-type brokers --entity-name 1");
    broker("--describe --all").shows(r"^num.partitions=1 sensitive=false synonyms=\{");
    let loggers = suite.broker_tool("ConfigCommand --entity-type broker-loggers --entity-name 1");
    loggers("--alter --add-config root=ERROR").succeeds();
    loggers("--describe").shows("^root=ERROR sensitive=false");
    loggers("--alter --add-config root=WARN").succeeds();

    let group = suite.broker_tool("ConfigCommand --entity-type groups --entity-name group-$run");
    group("--alter --add-config consumer.session.timeout.ms=50000")
        .prints("Completed updating config for group group.");
    group("--describe").shows("^consumer.session.timeout.ms=50000 sensitive=false synonyms=.DYNAMIC_GROUP_CONFIG:");

    let metrics = suite.broker_tool("ClientMetricsCommand");
    metrics("--alter --name metrics-$run --metrics org.apache.kafka.producer. --interval 60000")
        .prints("Altered client metrics config for metrics.");
    let values = "interval.ms=60000\nmatch=\nmetrics=org.apache.kafka.producer.";
    metrics("--describe --name metrics-$run").prints_table("Client metrics configs for metrics are:", values);
    metrics("--list").shows("^metrics$");
    metrics("--delete --name metrics-$run").prints("Deleted client metrics config for metrics.");
}

fn records(suite: &Suite) {
    let produced = suite.standalone_tool("VerifiableProducer --topic $records --max-messages 20 --acks -1");
    produced.succeeds_with(r#""tool_data","sent":20,"acked":20,"#);
    let offsets = suite.broker_tool("GetOffsetShell --topic $records");
    offsets("").prints("records:0:20");

    let delete_before = |offset: u32| {
        suite.set("offset", offset);
        suite.write("json", r#"{"version":1,"partitions":[{"topic":"$records","partition":0,"offset":$offset}]}"#);
        suite.broker_tool("DeleteRecordsCommand")("--offset-json-file json")
    };
    delete_before(7).succeeds_with("^partition: records-0 low_watermark: 7$");
    delete_before(21).shows("OffsetOutOfRange");
    offsets("--time -2").prints("records:0:7");

    let described = suite.broker_tool("LogDirsCommand")("--describe --topic-list $records,$topic").json();
    let items = |list: &Value, count: usize| {
        assert_eq!(list.as_array().map(Vec::len), Some(count), "{list}");
        list.as_array().expect("a list").clone()
    };
    let brokers = items(&described[0]["brokers"], 1);
    let directories = items(&brokers[0]["logDirs"], 1);
    for replica in items(&directories[0]["partitions"], 6) {
        assert!(replica["offsetLag"] == 0 && replica["isFuture"] == false, "{replica}");
        assert_eq!(replica["size"] != 0, replica["partition"] == "records-0", "{replica}");
    }

    suite.run("seq 10 | kcat -b $broker -P -t $records -p 0 -X enable.idempotence=true").succeeds();
    let producers = suite.broker_tool("TransactionsCommand")("describe-producers --topic $records --partition 0");
    producers.succeeds();
    // The epoch, the last sequence and the start of a transaction.
    assert_eq!(producers.find("^[0-9]+ ([^ ]+) [^ ]+ ([^ ]+) .* (.*)"), ["0 9 None"]);
}

fn cluster(suite: &Suite) {
    let versions = suite.broker_tool("BrokerApiVersionsCommand")("").find(r"^([A-Za-z]+)\([0-9]+\): (.*) \[");
    for api in API_VERSIONS.split(", ") {
        assert!(versions.contains(&api.to_owned()), "{api} is not in {versions:?}");
    }
    let endpoints = suite.broker_tool("ClusterTool list-endpoints")("");
    let port = suite.expand("$broker").rsplit(':').next().expect("a port").to_owned();
    endpoints.shows(&format!("^1 [^ ]+ {port} [^ ]+ unfenced broker$"));

    // The feature set varies by broker, so check only that each level is within its supported range.
    let features = suite.broker_tool("FeatureCommand")("describe");
    let levels = features
        .find("^Feature: (.*) SupportedMinVersion: (.*) SupportedMaxVersion: (.*) FinalizedVersionLevel: ([^ ]*)");
    assert_eq!(levels.len(), features.succeeds().lines().count());
    for feature in levels.iter().filter(|feature| !feature.starts_with("metadata.version")) {
        let numbers: Vec<u32> = feature.split(' ').skip(1).map(|level| level.parse().expect("a level")).collect();
        assert!((numbers[0]..=numbers[1]).contains(&numbers[2]), "{feature}");
    }

    let quorum = suite.broker_tool("MetadataQuorumCommand");
    let status = quorum("describe --status");
    for line in
        ["^LeaderId: 1$", "^MaxFollowerLag: 0$", r#"^CurrentVoters: .."id": 1[,}]"#, r"^CurrentObservers: \[\]$"]
    {
        status.succeeds_with(line);
    }
    quorum("describe --replication").succeeds_with("^1 [^ ]+ [^ ]+ 0 .* Leader$");

    let elect = suite.broker_tool("LeaderElectionCommand --election-type preferred --partition 0");
    elect("--topic $records").prints("Valid replica already elected for partitions records-0");
    elect("--topic none-$run").fails("UnknownTopicOrPartitionException");
    suite.broker_tool("reassign.ReassignPartitionsCommand")("--list").prints("No partition reassignments found.");
    suite.broker_tool("AclCommand")("--list").shows("SecurityDisabledException: No Authorizer is configured");
}

fn quotas(suite: &Suite) {
    let slow = suite.broker_tool("ConfigCommand --entity-type clients --entity-name slow-$run");
    let updated = "Completed updating config for client slow.";
    slow("--alter --add-config producer_byte_rate=200000,consumer_byte_rate=300000").prints(updated);
    slow("--describe")
        .prints("Quota configs for client-id 'slow' are consumer_byte_rate=300000.0, producer_byte_rate=200000.0");

    let produce = suite.broker_tool("ProducerPerformance --num-records 3000 --record-size 1000 --throughput -1");
    for (client, throttle_ms) in [("slow", "[1-9]"), ("fast", "0.0+$")] {
        produce(&format!(
            "--topic $records --print-metrics --command-property client.id={client}-$run batch.size=262144"
        ))
        .shows(&format!("^producer-metrics:produce-throttle-time-max:.*: {throttle_ms}"));
    }
    slow("--alter --delete-config producer_byte_rate,consumer_byte_rate").prints(updated);
    slow("--describe").prints("");

    let default = suite.broker_tool("ConfigCommand --entity-type clients --entity-default");
    default("--alter --add-config request_percentage=150")
        .prints("Completed updating default config for clients in the cluster.");
    default("--describe").prints("Quota configs for the default client-id are request_percentage=150.0");
    default("--alter --delete-config request_percentage").succeeds();
    suite.broker_tool("ConfigCommand")("--entity-type users --describe").prints("");
}

/// Manages ACLs and user quotas, and checks what Kafka's clients may then do.
#[test]
#[ignore = "full tier"]
fn acls() {
    let suite = Suite::new();
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    // Corelog takes the authorizer from the environment, as in a container. Kafka's own process cannot.
    suite.set("KAFKA_AUTHORIZER_CLASS_NAME", authorizer);
    suite.set("KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND", true);
    let mut properties = "group.initial.rebalance.delay.ms=500\n".to_owned();
    if is_kafka() {
        properties += &format!("authorizer.class.name={authorizer}\nallow.everyone.if.no.acl.found=true");
    }

    let mut node = Node::plaintext(&suite, &properties);
    let acls = suite.broker_tool("AclCommand --topic guarded");
    let topics = suite.broker_tool("TopicCommand");
    let configs = suite.broker_tool("ConfigCommand");
    let produce = || suite.broker_tool(CONSOLE_PRODUCER)("--topic guarded --sync <record");
    let consume = suite.broker_tool("consumer.ConsoleConsumer --topic guarded --from-beginning --max-messages 1");
    suite.write("record", "hello\n");

    topics("--create --topic guarded").succeeds();
    acls("--add --allow-principal User:other --operation All --group readers").succeeds();
    acls("--list").prints_table(
        "Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name=guarded, patternType=LITERAL)`:",
        "(principal=User:other, host=*, operation=ALL, permissionType=ALLOW)",
    );
    topics("--list").omits("guarded");
    produce().fails("TopicAuthorizationException");

    acls("--add --allow-principal User:ANONYMOUS --allow-host 127.0.0.0/8 --producer --resource-pattern-type prefixed")
        .succeeds();
    produce().prints("");
    assert_eq!(consume("--group readers").plain(), "");
    acls("--add --allow-principal User:* --consumer --group readers").succeeds();
    consume("--group readers").prints("hello");
    assert_eq!(acls("--list --resource-pattern-type match").find("principal=").len(), 6);
    topics("--alter --topic guarded --partitions 2").fails("[Aa]uthorization");
    configs("--entity-type topics --entity-name guarded --alter --add-config retention.ms=1000000")
        .fails("TopicAuthorizationException");

    // A denial overrides the permission. Deletion is open while the cluster has no ACL.
    acls("--add --deny-principal User:ANONYMOUS --operation Write").succeeds();
    produce().fails("TopicAuthorizationException");
    topics("--delete --topic guarded").prints("");
    acls("--remove --force --resource-pattern-type match").succeeds();
    acls("--list --resource-pattern-type match").prints("");

    let entity = "--entity-type users --entity-name user --entity-type clients --entity-name app";
    configs(&format!("{entity} --alter --add-config producer_byte_rate=1024")).succeeds();
    configs(&format!("{entity} --describe"))
        .prints("Quota configs for user-principal 'user', client-id 'app' are producer_byte_rate=1024.0");
    node.stop();
}
