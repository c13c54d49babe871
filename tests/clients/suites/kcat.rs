//! kcat. That of Debian 12 uses librdkafka 2.0.2, which enables features based on exact API versions.

use corelog_harness::without_io_uring;

use crate::node::{rolling, with_broker};
use crate::output::{Output, lines};
use crate::suite::Suite;

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

#[test]
#[ignore = "full tier"]
fn default_backend() {
    with_broker(&["plain"], check);
}

#[test]
#[ignore = "full tier"]
fn epoll() {
    let suite = Suite::new();
    let mut broker = without_io_uring(|| rolling().start());
    assert!(broker.stdout().contains("I/O backend epoll"));
    suite.set("broker", broker.address());
    check(&suite);
    assert!(broker.stop().success());
}

/// Returns `key:value`, of varying length.
fn record(offset: u32) -> String {
    let filler: Vec<_> = (0..offset % 97).map(|index| (index * offset % 1000).to_string()).collect();
    format!("key{offset}:value{offset}v{}", filler.join("v"))
}

fn consume(suite: &Suite, options: &str) -> Output {
    suite.run(format!("kcat -b $broker -C -q -t $topic {options}"))
}

fn check(suite: &Suite) {
    let produce = |name: &str, options: &str| {
        suite.set("topic", format!("kcat-{name}-$run"));
        suite.run(format!("kcat -b $broker -P -t $topic {options}")).succeeds();
    };
    let create = |name: &str| suite.run(format!("kcat -b $broker -L -m 60 -t kcat-{name}-$run")).succeeds();
    let assert_reads = |position: &str, first: u32| {
        let expected = lines((first..1000).map(|offset| format!("{offset} {}", record(offset))));
        consume(suite, &format!(r"-e -o {position} -f '%o %k:%s\n'")).prints(&expected);
    };
    suite.write("records", lines((0..1000).map(record)));

    for codec in CODECS {
        // Linger so that batches are large enough to compress. The time counts while a topic is being created.
        create(codec);
        produce(codec, &format!("-K: -X linger.ms=200 -z {codec} -l records"));
        assert_reads("beginning", 0);
    }
    for acks in ["0", "1", "all"] {
        // With acks=0, the producer would not see that the topic is missing, and does not wait for the write.
        create(acks);
        produce(acks, &format!("-K: -X acks={acks} -l records"));
        consume(suite, "-o beginning -c 1000").succeeds();
        assert_reads("beginning", 0);
    }
    produce("idempotent", "-K: -X enable.idempotence=true -z lz4 -l records");
    assert_reads("beginning", 0);

    produce("headers", "-K: -H one=1 -H two= -H one=again <<<k:v");
    consume(suite, "-e -f '%h %k %s'").prints("one=1,two=,one=again k v");
    produce("null", "-K: -Z <<<':\nk:\n:v'");
    consume(suite, "-e -f '%K %S|'").prints("-1 -1|1 -1|-1 1|");
    suite.run("head -c 700000 /dev/urandom | base64 -w 0 >big").succeeds();
    produce("big", "-X message.max.bytes=1048588 big");
    consume(suite, "-e -f %s | cmp - big").succeeds();

    produce("offsets", "-K: -X batch.num.messages=64 -l records");
    for first in [0, 1, 63, 64, 500, 999] {
        assert_reads(&first.to_string(), first);
    }
    for (position, first) in [("end", 1000), ("-1", 999), ("-10", 990), ("-1000", 0)] {
        assert_reads(position, first);
    }
    consume(suite, "-o 500 -c 3 -f '%o '").prints("500 501 502");
    look_up_offsets(suite);

    let metadata = suite.run("kcat -b $broker -L -J");
    for codec in CODECS {
        metadata.shows(&suite.expand(format!(r#""topic":"kcat-{codec}-$run","partitions":.."partition":0,"leader":"#)));
    }
    metadata.shows(&suite.expand(r#""brokers":\[\{"id":[0-9]+,"name":"$broker"\}\]"#));
}

fn look_up_offsets(suite: &Suite) {
    let times = consume(suite, r"-e -f '%T\n'").succeeds();
    let times: Vec<i64> = times.lines().map(|time| time.parse().expect("a timestamp")).collect();
    let first = times.iter().position(|time| *time >= times[700]).expect("record 700 qualifies");
    consume(suite, &format!("-o s@{} -c 1 -f %o", times[700])).prints(&first.to_string());

    // The end, the start, a record's time and a future time.
    for (time, offset) in [(-1, 1000), (-2, 0), (times[700], first as i64), (32_503_680_000_000, -1)] {
        let found = suite.run(format!("kcat -b $broker -Q -t $topic:0:{time}"));
        found.prints(&suite.expand(format!("$topic [0] offset {offset}")));
    }
}
