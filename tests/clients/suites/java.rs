//! The producers and consumers among Kafka's tools.

use crate::node::with_broker;
use crate::output::{eventually, lines};

const PRODUCER: &str = "ProducerPerformance --num-records 20000 --record-size 200 --throughput -1";

#[test]
#[ignore = "full tier"]
fn records() {
    with_broker(&["sealed", "plain"], |suite| {
        let names = ["0", "1", "gzip", "lz4", "none", "snappy", "zstd"];
        for name in names {
            let properties = match name {
                "0" | "1" => format!("acks={name} enable.idempotence=false"),
                codec => format!("acks=all compression.type={codec}"),
            };
            suite.broker_tool(PRODUCER)(&format!("--topic java-{name}-$run --command-property {properties}"))
                .shows("^20000 records sent");
        }

        let offsets = suite.broker_tool("GetOffsetShell");
        eventually("java-0:0:20000", || offsets("--topic java-0-$run").plain());
        // The latest, the earliest, the earliest local one, and the first since 1970.
        for (time, offset) in [(-1, 20_000), (-2, 0), (-4, 0), (0, 0)] {
            let found = offsets(&format!("--topic java-.*-$run --time {time}")).find("(.+)");
            assert_eq!(found, names.map(|name| format!("java-{name}:0:{offset}")), "{time}");
        }
        // Kafka returns no offset for a timestamp after the last record.
        offsets("--topic java-.*-$run --time 32503680000000").prints("");
        // The maximum timestamp is in the last batch.
        let last = offsets("--topic java-none-$run --time -3").find(":0:(.*)").concat();
        assert!(matches!(last.parse(), Ok(1..20_000_u32)), "{last}");

        suite.run("seq -f 'line %g' 5000 | kcat -b $broker -P -t console-$run -z lz4").succeeds();
        let console =
            suite.broker_tool("consumer.ConsoleConsumer --topic console-$run --partition 0 --timeout-ms 30000");
        let from = |first: u32| lines((first..=5000).map(|number| format!("line {number}")));
        console("--offset 0 --max-messages 5000").prints(&from(1));
        console("--offset 4321 --max-messages 679 --command-property check.crcs=true").prints(&from(4322));
    });
}

/// Each key keeps its latest value at its original offset.
#[test]
#[ignore = "full tier"]
fn compaction() {
    with_broker(&["compacted"], |suite| {
        suite.set("topic", "compacted-$run");
        let configs = "--config cleanup.policy=compact --config segment.ms=200 --config min.cleanable.dirty.ratio=0.01 \
                       --config delete.retention.ms=0 --config min.compaction.lag.ms=0";
        suite.broker_tool("TopicCommand --create --topic $topic --partitions 1")(configs)
            .prints("Created topic compacted.");

        // 100 values for each of ten keys, then one tombstone.
        suite.write("values", lines((0..1000).map(|value| format!("key-{}:{value}", value % 10))));
        suite.run("kcat -b $broker -P -t $topic -K: -z lz4 <values").succeeds();
        suite.run("echo key-3: | kcat -b $broker -P -t $topic -K: -Z").succeeds();

        let console = suite.broker_tool("consumer.ConsoleConsumer --topic $topic --partition 0 --offset earliest");
        eventually([0, 1, 2, 4, 5, 6, 7, 8, 9].map(|key| format!("99{key} key-{key} 99{key}")), || {
            // The active segment is never compacted, so keep producing to roll it.
            suite.run("echo other:value | kcat -b $broker -P -t $topic -K:").succeeds();
            console("--timeout-ms 2000 --formatter-property print.key=true --formatter-property print.offset=true")
                .find("^Offset:([0-9]+ key-.*)")
        });
        suite.broker_tool("GetOffsetShell")("--topic $topic --time -2").prints("compacted:0:0");
    });
}

#[test]
#[ignore = "full tier"]
fn transactions() {
    with_broker(&["transactions"], |suite| {
        suite.set("name", "txn-java-$run");
        let calls = suite.run("java @$java_options TransactionCalls $broker $name");
        calls.prints("offset 5\nepoch 6\nfenced\nvalues [1, 3, 5, last]");

        let tool = suite.broker_tool("TransactionsCommand");
        tool("list").shows("^txn-java [0-9]+ [0-9]+ Ongoing$");
        let described = tool("describe --transactional-id $name");
        described.shows("^[0-9]+ txn-java [0-9]+ 9 Ongoing 600000 [0-9]+ [0-9]+ txn-java-[01],txn-java-[01]$");
        suite.set("coordinator", described.find("^([0-9]+) ").concat());

        let epoch_and_start =
            || tool("describe-producers --topic $name --partition 0").find("^[0-9]+ ([0-9]+) .* (.*)");
        assert_eq!(epoch_and_start(), ["9 16"]);
        tool("find-hanging --broker-id $coordinator --topic $name --max-transaction-timeout 0").omits("txn-java");
        tool("forceTerminateTransaction --transactionalId $name").succeeds();
        assert_eq!(epoch_and_start(), ["10 None"]);

        suite.broker_tool(PRODUCER)(
            "--topic txn-perf-$run --transactional-id txn-perf-$run --transaction-duration-ms 5",
        )
        .shows("^20000 records sent");
    });
}

#[test]
#[ignore = "full tier"]
fn queues() {
    with_broker(&["plain"], |suite| {
        suite.set("topic", "jobs-$run");
        suite.set("group", "workers-$run");
        let create = suite.broker_tool("TopicCommand --create --partitions 1");
        create("--topic $topic").succeeds();
        create("--topic dlq.$run --config errors.deadletterqueue.group.enable=true").succeeds();
        let alter = suite.broker_tool("ConfigCommand --alter --entity-type groups --entity-name $group");
        alter("--add-config errors.deadletterqueue.topic.name=dlq.$run,errors.deadletterqueue.copy.record.enable=true")
            .shows("^Completed updating config for group workers");

        let groups = suite.broker_tool("consumer.group.ShareGroupCommand");
        let reset = |to: &str| groups(&format!("--reset-offsets --group $group --topic $topic --execute --to-{to}"));
        let describe = || groups("--describe --group $group --offsets");
        let console = |options: &str| {
            suite.standalone_tool(&format!("consumer.ConsoleShareConsumer --topic $topic --group $group {options}"))
        };

        // The reset creates the group. A description ends with the start offset and the lag.
        suite.run("seq 6 | kcat -b $broker -P -t $topic -X linger.ms=500").succeeds();
        reset("earliest").shows("^workers jobs 0 0$");
        describe().shows("^workers jobs 0 0 6$");
        console("--max-messages 6").prints(&lines(1..=6));
        describe().shows("^workers jobs 0 [^ ]+ 0$");
        groups("--list --state").shows("^workers Empty$");

        reset("latest").succeeds();
        suite.run("seq 7 8 | kcat -b $broker -P -t $topic -X linger.ms=500").succeeds();
        console("--max-messages 4 --release --formatter-property print.delivery=true")
            .prints("Delivery:1\t7\nDelivery:1\t8\nDelivery:2\t7\nDelivery:2\t8");
        console("--max-messages 2 --reject").prints("7\n8");
        let headers = suite.expand("__dlq.errors.topic=$topic,__dlq.errors.partition=0,__dlq.errors.offset");
        let dead_letters = suite.run(r"kcat -b $broker -C -t dlq.$run -c 2 -q -f '%s %h\n'");
        dead_letters.shows(&format!("^7 {headers}=6,.*\n8 {headers}=7,"));

        groups("--delete-offsets --group $group --topic $topic").shows("^jobs Successful$");
        describe().omits(" jobs ");
        reset("earliest").succeeds();
        groups("--delete --group $group").shows("^Deletion of requested share groups .'workers'. was successful");
        groups("--list").omits("^workers$");
    });
}
