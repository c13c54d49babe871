//! Groups of the classic protocol.

use crate::node::with_broker;
use crate::output::{eventually, regex, sorted};
use crate::suite::{Process, Suite};

#[test]
#[ignore = "full tier"]
fn tools() {
    with_broker(&["plain", "groups"], |suite| {
        let mut java_consumers = suite.spawn("java @$java_options GroupCalls $broker j$run");
        suite.check("$clients/groups.sh $broker");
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

/// Returns the numbers that the members have printed, sorted.
fn numbers(members: &[&Process]) -> Vec<u32> {
    let printed: String = members.iter().map(|member| member.stdout()).collect();
    sorted(printed.lines().map(|line| line.parse().expect("a number")))
}

/// Runs `kafka-consumer-groups` on a group with a dynamic and a static member.
fn kcat_members(suite: &Suite) {
    suite.set("topic", "topic-$run");
    suite.set("group", "members-$run");
    let tool = |options: &str| {
        let mut output =
            suite.tool(format!("consumer.group.ConsumerGroupCommand --bootstrap-server $broker {options}"));
        output.stdout = output.stdout.replace(&suite.expand("-$run"), "");
        output
    };
    let group = |options: &str| tool(&format!("--group $group {options}"));
    let wait_for_state = |state: &str| {
        let head = "GROUP COORDINATOR (ID) ASSIGNMENT-STRATEGY STATE #MEMBERS";
        eventually(suite.expand(format!("{head}\nmembers $broker (1) {state}")), || {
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
