//! A schedule whose target is a queue ordered by key, and one whose records stay pending throughout the upgrade.

use super::corelog;

const KEYS: usize = 4;
const RECORDS_PER_KEY: usize = 3;

fn run(bootstrap: &str, line: &str, input: &str) -> String {
    corelog(bootstrap, line, input).unwrap()
}

/// Returns the records of a round, as lines of `KEY=VALUE`, each key in order.
fn records(round: i64) -> Vec<String> {
    (0..KEYS * RECORDS_PER_KEY).map(|index| format!("{}={round}.{index}", index / RECORDS_PER_KEY)).collect()
}

fn produce(bootstrap: &str, schedule: &str, round: i64) {
    run(bootstrap, &format!("produce {schedule} -k ="), &(records(round).join("\n") + "\n"));
}

/// Creates the topics, and produces round 0.
pub(super) fn create(bootstrap: &str, replicas: i16) {
    let create = |rest: &str| run(bootstrap, &format!("topic create --replication-factor {replicas} {rest}"), "");
    create("jobs --partitions 3");
    create("soon --partitions 3 --config corelog.schedule.target=jobs --config corelog.schedule.delay.ms=200");
    create("later --partitions 3 --config corelog.schedule.target=jobs --config corelog.schedule.delay.ms=86400000");
    run(bootstrap, "config set group:workers share.auto.offset.reset=earliest corelog.share.ordered=key", "");

    produce(bootstrap, "later", -1);
    produce(bootstrap, "soon", 0);
}

/// Checks that the queue has the records of `round` next, each once and each key in order.
fn consume(bootstrap: &str, round: i64) {
    let expected = records(round);
    let output =
        run(bootstrap, &format!("consume jobs --queue workers --count {} --format %k=%s\\n", expected.len()), "");

    let mut received: Vec<_> = output.lines().collect();
    received.sort_by_key(|line| line.split('=').next());
    assert_eq!(received, expected);
}

/// Consumes `round`, and produces the next one, which waits in the queue for the next step of the upgrade.
pub(super) fn consume_and_produce(bootstrap: &str, round: i64) {
    consume(bootstrap, round);
    produce(bootstrap, "soon", round + 1);
}

/// Consumes the last `round`, and then the records that the previous release has scheduled.
pub(super) fn finish(bootstrap: &str, round: i64) {
    consume(bootstrap, round);
    run(bootstrap, "config set topic:later corelog.schedule.delay.ms=0", "");
    consume(bootstrap, -1);

    let delivered = run(bootstrap, "consume jobs --exit", "").lines().count();
    assert_eq!(delivered, (round as usize + 2) * KEYS * RECORDS_PER_KEY);
}
