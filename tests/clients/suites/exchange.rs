//! All clients write to one partition with each codec, and each reads the batches of all.

use crate::node::with_broker;
use crate::suite::{CONSOLE_PRODUCER, Suite};

/// Programs with the commands `write TOPIC CODEC` and `read TOPIC COUNT`.
const PROGRAMS: [&str; 4] = [
    "python $clients/exchange.py confluent",
    "python $clients/exchange.py aiokafka",
    "$cache/go-client",
    "node $cache/node/client.js",
];

#[test]
#[ignore = "full tier"]
fn codecs() {
    with_broker(&["plain"], |suite| {
        suite.install("go");
        suite.install("node");
        for codec in ["none", "gzip", "snappy"] {
            exchange(suite, codec, &PROGRAMS);
        }

        // kafkajs would need native packages.
        for codec in ["lz4", "zstd"] {
            exchange(suite, codec, &PROGRAMS[..3]);
        }
    });
}

fn exchange(suite: &Suite, codec: &str, programs: &[&str]) {
    suite.set("topic", format!("exchange-{codec}-$run"));
    let target = "--bootstrap-server $broker --topic $topic";
    suite.tool(format!("TopicCommand {target} --create --partitions 1")).succeeds();

    let mut expected = String::new();
    let mut next_lines = || {
        let start = expected.len();
        for number in 0..100 {
            expected += &format!("a line that {codec} can compress, from the writer at byte {start}: {number}\n");
        }
        suite.write("lines", &expected[start..]);
    };
    next_lines();
    suite.run(format!("kcat -b $broker -P -t $topic -p 0 -z {codec} -l lines")).succeeds();
    for program in programs {
        next_lines();
        suite.run(format!("{program} $broker write $topic {codec} <lines")).succeeds();
    }
    next_lines();
    suite.tool(format!("{CONSOLE_PRODUCER} {target} --compression-codec {codec} <lines")).succeeds();

    suite.set("count", expected.lines().count());
    let mut readers = vec![suite.spawn("kcat -b $broker -C -q -e -t $topic -p 0 -o beginning")];
    for program in programs {
        readers.push(suite.spawn(format!("{program} $broker read $topic $count")));
    }
    let java = format!("consumer.ConsoleConsumer {target} --partition 0 --offset earliest --max-messages $count");
    suite.tool(java).prints(&expected);
    for reader in &mut readers {
        reader.wait().prints(&expected);
    }
}
