//! Scheduled delivery through `produce`, `consume` and the metrics.

use corelog_harness::broker::http_get;
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::wait_until;

use crate::cluster::Cluster;
use crate::multi_node::{create_topic, run_noisy, start_nodes_with};

/// 2100-01-01.
const DISTANT_MS: &str = "4102444800000";

#[test]
fn options_schedule_replace_and_cancel_records() {
    let broker = Nodes::small().metrics().start();
    let cli = Cluster::external(broker.bootstrap());
    cli.run_ok(&["topic", "create", "now"]);
    cli.run_ok(&["topic", "create", "later", "--config", "corelog.schedule.target=now"]);
    for (line, options) in [
        ("stays", &["--deliver-at", "2100-01-01"][..]),
        ("replaced", &["--deliver-at", DISTANT_MS, "--schedule-id", "a"]),
        ("cancelled", &["--deliver-at", DISTANT_MS, "--schedule-id", "b"]),
        ("", &["--tombstones", "--schedule-id", "b"]),
        ("replacement", &["--delay", "200ms", "--schedule-id", "a"]),
    ] {
        cli.run_ok_with(&[&["produce", "later"], options].concat(), format!("{line}\n").as_bytes());
    }

    let delivered = cli.run_ok(&["consume", "now", "--count", "1", "--format", "%s %D %T"]);
    let [value, due_ms, delivered_ms] = delivered.split(' ').collect::<Vec<_>>()[..] else { panic!("{delivered}") };
    assert!(value == "replacement" && due_ms.parse::<u64>().unwrap() <= delivered_ms.parse().unwrap(), "{delivered}");

    let listed = cli.run_ok(&["consume", "later", "--not-due", "--exit", "--format", "%s %D,"]);
    assert_eq!(listed, format!("stays {DISTANT_MS},replaced {DISTANT_MS},cancelled {DISTANT_MS}, -1,"));
    cli.assert_fails(&["consume", "later", "now", "--not-due"], 1, "topic now is not a schedule");
    let refused = cli.run_with(&["produce", "later", "--header", "corelog-deliver-at=soon"], b"x\n");
    assert!(refused.status == 1 && refused.err.contains("milliseconds since the epoch"), "{}", refused.err);

    wait_until("the metrics count the delivery", || {
        let metrics = http_get(broker.metrics(), "/metrics").unwrap();
        let expected = [
            "corelog_schedule_records_total{event=\"delivered\"} 1\n",
            "corelog_schedule_pending_records{topic=\"later\",partition=\"0\"} 1\n",
            "corelog_schedule_overdue_seconds{topic=\"later\",partition=\"0\"} 0",
            "corelog_schedule_lateness_seconds_count 1\n",
        ];
        expected.iter().all(|line| metrics.contains(line))
    });
}

#[test]
#[ignore = "full tier"]
fn each_record_is_delivered_once_while_nodes_are_killed() {
    const RECORDS: usize = 3_000;
    let (mut nodes, cli) = start_nodes_with(3, Nodes::small());
    create_topic(&cli, "now", 3, 3);
    create_topic(&cli, "later", 3, 3);
    run_noisy(&cli, &["config", "set", "topic:later", "corelog.schedule.target=now"]);

    // The records become due one after another, from shortly after they are read.
    let lines = |part: usize| (part..RECORDS).step_by(30).map(|number| format!("{number}:{number}\n"));
    for part in 0..30 {
        let arguments = ["produce", "later", "--key-separator", ":", "--delay", &format!("{}ms", 500 + 100 * part)];
        assert_eq!(cli.run_with(&arguments, lines(part).collect::<String>().as_bytes()).status, 0);
    }
    for id in 1..=3 {
        nodes.node_mut(id).kill();
        nodes.restart(id);
    }

    run_noisy(&cli, &["consume", "now", "--count", &RECORDS.to_string()]);
    let delivered = run_noisy(&cli, &["consume", "now", "--exit", "--isolation", "read_uncommitted"]).out;
    let mut delivered: Vec<usize> = delivered.lines().map(|line| line.parse().unwrap()).collect();
    delivered.sort_unstable();
    assert!(delivered.iter().copied().eq(0..RECORDS), "{} records were delivered", delivered.len());
}
