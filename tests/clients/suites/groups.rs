//! Groups of the classic protocol.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::node::with_broker;
use crate::output::{eventually, lines, regex, sorted};
use crate::suite::{Process, Suite};

const GROUP_TOOL: &str = "consumer.group.ConsumerGroupCommand";
const OFFSETS_HEAD: &str = "GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID HOST CLIENT-ID";
const STATE_HEAD: &str = "GROUP COORDINATOR (ID) ASSIGNMENT-STRATEGY STATE #MEMBERS";

#[test]
#[ignore = "full tier"]
fn tools() {
    with_broker(&["plain", "groups"], |suite| {
        let mut java_consumers = suite.spawn("java @$java_options GroupCalls $broker j$run");
        suite.set("topic", "topic-$run");
        suite.set("group", "group-$run");
        suite.broker_tool("TopicCommand")("--create --topic $topic --partitions 2").prints("Created topic topic.");
        suite.run("seq 30 | kcat -b $broker -P -t $topic -p 0").succeeds();
        suite.set("time_of_offset_30", suite.run("date -u +%Y-%m-%dT%H:%M:%S.%3N").succeeds());
        suite
            .run("seq 31 40 | kcat -b $broker -P -t $topic -p 0; seq 10 | kcat -b $broker -P -t $topic -p 1")
            .succeeds();

        verifiable_consumer(suite);
        describe_empty_group(suite);
        reset_and_delete(suite);
        stored_records(suite);

        suite.broker_tool("EndToEndLatency")("--topic $topic --num-records 200 --producer-acks all --record-size 100")
            .shows("^Percentiles: 50th = [0-9]+, 99th = [0-9]+, 99.9th = [0-9]+$");
        suite.broker_tool("ConsumerPerformance")("--topic $topic --num-records 250 --group perf-$run --timeout 30000")
            .succeeds_with("^([^,]+, ){4}250,");
        println!("{}", java_consumers.wait().succeeds());
    });
}

#[test]
#[ignore = "full tier"]
fn members() {
    with_broker(&["plain", "groups"], |suite| {
        kcat_members(suite);
        mixed_members(suite);
    });
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

fn verifiable_consumer(suite: &Suite) {
    let consumer = suite.broker_tool("VerifiableConsumer --topic $topic --group-id $group");
    let output = consumer("--max-messages 50 --reset-policy earliest --session-timeout 10000");
    output.succeeds_with("shutdown_complete");

    let events = output.json();
    let named = |name: &'static str| events.iter().filter(move |event| event["name"] == name);
    assert_eq!(named("partitions_assigned").map(|event| list(&event["partitions"]).len()).max(), Some(2));
    assert_eq!(named("records_consumed").map(|event| number(&event["count"])).sum::<u64>(), 50);
    let mut committed = BTreeMap::new();
    for event in named("offsets_committed").filter(|event| event["success"] == true) {
        committed.extend(list(&event["offsets"]).iter().map(|it| (number(&it["partition"]), number(&it["offset"]))));
    }
    assert_eq!(committed, BTreeMap::from([(0, 40), (1, 10)]));
}

fn describe_empty_group(suite: &Suite) {
    let tool = suite.broker_tool(GROUP_TOOL);
    tool("--list").shows("^group$");
    tool("--list --state").shows("^group Empty$");
    tool("--list --state Empty --type classic").shows("^group Classic Empty$");
    tool("--list --state Stable").omits("^group ");
    tool("--list --type consumer").omits("^group ");
    suite.broker_tool("GroupsCommand")("--list").shows("^group Classic consumer$");

    tool("--describe --group $group")
        .prints_table(OFFSETS_HEAD, "group topic 0 40 40 0 - - -\ngroup topic 1 10 10 0 - - -");
    tool("--describe --group $group --state").prints_table(STATE_HEAD, &suite.expand("group $broker (1) - Empty 0"));
    tool("--describe --group $group --members").prints_table("GROUP CONSUMER-ID HOST CLIENT-ID #PARTITIONS", "");
    tool("--describe --group none-$run").shows("GroupIdNotFoundException: Group none not found");
}

fn reset_and_delete(suite: &Suite) {
    let tool = suite.broker_tool(GROUP_TOOL);
    let describe = || tool("--describe --group $group --offsets");
    let reset = |options: &str| tool(&format!("--reset-offsets --group $group {options}"));
    let assert_resets = |options: &str, offsets: &[u32]| {
        let rows = offsets.iter().enumerate().map(|(partition, offset)| format!("group topic {partition} {offset}"));
        reset(options).prints_table("GROUP TOPIC PARTITION NEW-OFFSET", &lines(rows));
    };

    assert_resets("--topic $topic --to-earliest --dry-run", &[0, 0]);
    describe().shows("^group topic 0 40 40 0 ");
    assert_resets("--topic $topic --to-earliest --execute", &[0, 0]);
    describe().shows("^group topic 0 0 40 40 - - -$");
    assert_resets("--topic $topic:0 --to-offset 7 --execute", &[7]);
    assert_resets("--all-topics --shift-by 5 --execute", &[12, 5]);
    reset("--topic $topic --shift-by -6 --execute").shows("^group topic 1 0$");
    assert_resets("--topic $topic --to-datetime $time_of_offset_30 --execute", &[30, 0]);
    assert_resets("--topic $topic --by-duration PT1H --dry-run", &[0, 0]);
    reset("--topic $topic --to-current --export --dry-run").prints_table("", "topic,0,30\ntopic,1,0");
    suite.write("csv", "$topic,0,33\n$topic,1,3\n");
    assert_resets("--from-file csv --execute", &[33, 3]);
    reset("--topic $topic --to-offset 1000 --dry-run").shows("^group topic 0 40$");
    tool("--reset-offsets --all-groups --topic $topic --to-latest --dry-run").shows("^group topic 0 40$");
    describe().shows("^group topic 0 33 40 7 - - -$");

    let head = "Request succeeded for deleting offsets from group group.\nTOPIC PARTITION STATUS";
    tool("--delete-offsets --group $group --topic $topic:1").prints_table(head, "topic 1 Successful");
    describe().prints_table(OFFSETS_HEAD, "group topic 0 33 40 7 - - -");
    tool("--delete --group $group").shows("^Deletion of requested consumer groups .'group'. was successful.$");
    tool("--delete --group $group").shows("GroupIdNotFoundException: The group id does not exist");
    tool("--list").omits("^group$");
}

/// Kafka's formatters decode the records of a console consumer's group in `__consumer_offsets`.
fn stored_records(suite: &Suite) {
    let console = suite.broker_tool("consumer.ConsoleConsumer");
    let consumed = console("--topic $topic --group console-$run --from-beginning --max-messages 50 --timeout-ms 30000");
    assert_eq!(consumed.find("^([0-9]+)$"), sorted(lines((1..=40).chain(1..=10)).lines()));
    let described = suite.broker_tool(GROUP_TOOL)("--describe --group console-$run --offsets");
    assert_eq!(described.find("^console topic (. [^ ]+ [^ ]+ [^ ]+)"), ["0 40 40 0", "1 10 10 0"]);

    // Java's `String.hashCode` selects the group's partition.
    let group = suite.expand("console-$run");
    let hash = group.bytes().fold(0_i32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    suite.set("partition", hash.unsigned_abs() % 50);
    let stored = |formatter: &str, key_type: u64, versions: &[u64]| {
        let source = "--topic __consumer_offsets --partition $partition --offset earliest --timeout-ms 4000";
        let mut records = console(&format!("{source} --formatter org.apache.kafka.tools.consumer.{formatter}")).json();
        records.retain(|record| record["key"]["data"]["group"] == "console");
        for it in &records {
            assert!(it["key"]["type"] == key_type && versions.contains(&number(&it["value"]["version"])), "{it}");
        }
        records
    };

    eventually(BTreeMap::from([(0, 40), (1, 10)]), || {
        let offset = |it: &Value| (number(&it["key"]["data"]["partition"]), number(&it["value"]["data"]["offset"]));
        stored("OffsetsMessageFormatter", 1, &[3, 4]).iter().map(offset).collect::<BTreeMap<_, _>>()
    });

    // A generation with one member, then one without members.
    eventually(Some(true), || {
        let records = stored("GroupMetadataMessageFormatter", 2, &[3]);
        let mut values = records.iter().map(|record| &record["value"]["data"]);
        let full = values.find(|it| it["protocolType"] == "consumer" && it["protocol"] == "range")?;
        assert!(matches!(list(&full["members"]), [member] if member["clientHost"] == "/127.0.0.1"), "{full}");
        let last = values.next_back()?;
        let is_later = number(&last["generation"]) > number(&full["generation"]);
        Some(is_later && list(&last["members"]).is_empty() && last["protocol"].is_null())
    });
}

/// Returns the numbers that the members have printed, sorted.
fn numbers(members: &[&Process]) -> Vec<u32> {
    let printed: String = members.iter().map(|member| member.stdout()).collect();
    sorted(printed.lines().map(|line| line.parse().expect("a number")))
}

/// Runs `kafka-consumer-groups` on a group with a dynamic and a static member.
fn kcat_members(suite: &Suite) {
    suite.set("topic", "topic-$run");
    suite.set("group", "members-$run");
    let tool = suite.broker_tool(GROUP_TOOL);
    let group = |options: &str| tool(&format!("--group $group {options}"));
    let wait_for_state = |state: &str| {
        eventually(suite.expand(format!("{STATE_HEAD}\nmembers $broker (1) {state}")), || {
            group("--describe --state").plain()
        });
    };
    let wait_for_assignment = |member: &Process, partitions: &str| {
        eventually(true, || regex(&format!("assigned: .*{partitions}")).is_match(&member.stderr()));
    };
    suite.run("corelog topic create $topic --partitions 2 -b $broker").succeeds();
    suite.run("seq 40 | kcat -b $broker -P -t $topic -p 0; seq 41 50 | kcat -b $broker -P -t $topic -p 1").succeeds();

    let kcat = "exec kcat -b $broker -G $group -X auto.offset.reset=earliest -X session.timeout.ms=6000";
    let mut first = suite.spawn(format!("{kcat} -X client.id=dynamic $topic"));
    wait_for_assignment(&first, r"\[0\].*\[1\]");
    let mut second = suite.spawn(format!("{kcat} -X client.id=other -X group.instance.id=static $topic"));
    wait_for_assignment(&second, r"\[[01]\]$");
    wait_for_state("range Stable 2");

    tool("--list --state Stable --type").shows("^members Classic Stable$");
    let members = group("--describe --members").find("^members ([a-z]+)-[0-9a-f-]{36} (.*)");
    assert_eq!(members, ["dynamic /127.0.0.1 dynamic 1", "static static /127.0.0.1 other 1"]);
    assert_eq!(group("--describe --members --verbose").find("topic:([01])"), ["0", "1"]);
    let hosts = group("--describe --offsets").find("^members topic (.) (?:[^ ]+ ){4}([^ ]+)");
    assert_eq!(hosts, ["0 /127.0.0.1", "1 /127.0.0.1"]);

    group("--delete").shows("GroupNotEmptyException: The group is not empty");
    group("--delete-offsets --topic $topic").shows("^topic 0 Error: .*GroupSubscribedToTopicException");
    group("--reset-offsets --topic $topic --to-earliest --execute")
        .shows("can only be reset if the group 'members' is inactive, but the current state is Stable");

    // The dynamic member leaves, and the static one is removed after its session timeout.
    first.stop();
    wait_for_assignment(&second, r"\[0\].*\[1\]");
    wait_for_state("range Stable 1");
    second.stop();
    wait_for_state("- Empty 0");
    assert_eq!(numbers(&[&first, &second]), sorted(1..=50));
    assert_eq!(group("--describe --offsets").find("^members topic (.*) - - -"), ["0 40 40 0", "1 10 10 0"]);

    tool("--group idle-$run --reset-offsets --topic $topic --to-earliest --execute").succeeds();
    group("--group idle-$run --delete")
        .shows("^Deletion of requested consumer groups .'(idle|members)', '(idle|members)'. was successful.$");
    assert_eq!(tool("--list").find("^(idle|members)$"), [""; 0]);
}

/// `corelog consume` and Kafka's console consumer share a group, and each takes over when the other leaves.
fn mixed_members(suite: &Suite) {
    suite.set("name", "mixed-$run");
    let start_java = "exec java @$java_options org.apache.kafka.tools.consumer.ConsoleConsumer --from-beginning \
                      --bootstrap-server $broker --topic $name --group $name --command-property client.id=java";
    let owners = || suite.run("corelog group describe $name -b $broker").find("^mixed-(?:[^ \n]+ ){6}([a-z]+)");
    let produce_40_after = |last: u32| {
        for partition in 0..4 {
            let numbers = format!("seq {} 4 {}", last + partition + 1, last + 40);
            suite.run(format!("{numbers} | kcat -b $broker -P -t $name -p {partition}")).succeeds();
        }
    };
    let count = |member: &Process| member.stdout().lines().count();

    suite.run("corelog topic create $name --partitions 4 -b $broker").succeeds();
    let mut corelog = suite.spawn("exec corelog consume $name --group $name -b $broker");
    let mut java = suite.spawn(start_java);
    eventually(["corelog", "corelog", "java", "java"], owners);
    produce_40_after(0);
    eventually([20, 20], || [count(&corelog), count(&java)]);

    java.stop();
    eventually(["corelog"; 4], owners);
    produce_40_after(40);
    eventually(60, || count(&corelog));

    let mut second_java = suite.spawn(start_java);
    eventually(["corelog", "corelog", "java", "java"], owners);
    corelog.stop();
    eventually(["java"; 4], owners);
    produce_40_after(80);
    eventually(40, || count(&second_java));

    second_java.stop();
    assert_eq!(numbers(&[&corelog, &java, &second_java]), sorted(1..=120));
}
