//! `corelog cluster health`, the probes of a rolling restart, and a cluster that has grown from one node.

use corelog_harness::broker::http_get;
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{poll, wait_until};
use serde_json::json;

use super::*;
use crate::multi_node::{await_status, create_topic, run_noisy, start_nodes_with};

/// Waits until a path of a node's admin listener responds with `status` and `text`.
fn await_page(nodes: &Nodes, id: i32, path: &str, status: u16, text: &str) {
    let mut last = String::new();
    let found = poll(WAIT_MAX, || {
        last = http_get(nodes.node(id).metrics(), path).unwrap();
        (last.starts_with(&format!("HTTP/1.1 {status} ")) && last.contains(text)).then_some(())
    });
    assert!(found.is_some(), "{path} of node {id}: {last}");
}

/// Waits until `cluster health` fails with exactly these lines.
fn await_problems(cli: &Cluster, expected: &[&str]) {
    let mut last = String::new();
    let found = poll(WAIT_MAX, || {
        let result = cli.run(&["cluster", "health"]);
        last = result.out;
        (result.status == 1 && last.lines().eq(expected.iter().copied())).then_some(())
    });
    assert!(found.is_some(), "{last}");
}

fn await_health(cli: &Cluster) -> CommandOutput {
    run_noisy(cli, &words("cluster health --wait 60"))
}

#[test]
fn a_node_that_catches_up_holds_back_the_rolling_restart() {
    let (mut nodes, cli) = start_nodes_with(3, Nodes::small().metrics());
    create_topic(&cli, "orders", 1, 3);
    create_topic(&cli, "strict", 1, 3);
    cli.run_ok(&words("config set topic:orders min.insync.replicas=2"));
    assert_eq!(await_health(&cli).out, "healthy: 3 nodes, 2 partitions\n");
    for id in 1..=3 {
        await_page(&nodes, id, "/in-sync", 200, "\nin sync\n");
        await_page(&nodes, id, "/safe-to-stop", 200, "\nsafe to stop\n");
    }

    // No waiting gives this topic a spare replica.
    cli.run_ok(&words("config set topic:strict min.insync.replicas=3"));
    await_page(&nodes, 1, "/safe-to-stop", 200, "which will refuse writes: 1\n");

    assert!(nodes.node_mut(3).stop().success());
    let under_replicated = "1 partition under-replicated: orders-0";
    let under_min_isr = "1 partition under min ISR, refusing writes with acks=all: strict-0";
    await_problems(&cli, &["node 3 is fenced", under_min_isr, under_replicated]);
    let status = await_status(&cli, |status| status["underReplicated"].as_array().unwrap().len() == 2);
    assert_eq!((&status["underMinIsr"][0]["topic"], &status["underMinIsr"][1]), (&json!("strict"), &Value::Null));
    await_page(&nodes, 1, "/", 200, "Partitions under min ISR");
    await_page(&nodes, 1, "/topic?name=strict", 200, "<span class=\"badge bad\">Under min ISR");
    await_page(&nodes, 1, "/topic?name=orders", 200, "<span class=\"badge warning\">Under-replicated");
    await_page(&nodes, 1, "/safe-to-stop", 503, "the metadata quorum would lose its majority");

    // At 1 KiB/s, catching up takes hours.
    let sides = ["leader", "follower"];
    for side in sides {
        cli.run_ok(&words(&format!("config set topic:orders {side}.replication.throttled.replicas=*")));
        cli.run_ok(&words(&format!("config set broker {side}.replication.throttled.rate=1024")));
    }
    cli.run_ok_with(&["produce", "orders"], format!("{}\n", "x".repeat(9_999)).repeat(1_000).as_bytes());
    nodes.restart(3);
    await_problems(&cli, &[under_replicated]);
    await_page(&nodes, 3, "/readyz", 200, "ready");
    await_page(&nodes, 3, "/in-sync", 503, "replicas outside their ISR: 1\n");
    await_page(&nodes, 1, "/in-sync", 200, "in sync");
    await_page(&nodes, 1, "/safe-to-stop", 503, "offline or under min ISR: 1\n");
    let result = cli.run(&words("cluster health --wait 1 --json"));
    assert_eq!(serde_json::from_str::<Value>(&result.out).unwrap()["problems"], json!([under_replicated]));
    assert!(result.status == 1 && result.err.contains("waiting: "), "{}", result.err);

    for side in sides {
        cli.run_ok(&words(&format!("config set broker --unset {side}.replication.throttled.rate")));
    }
    await_health(&cli);
    await_page(&nodes, 3, "/in-sync", 200, "in sync");
    await_page(&nodes, 1, "/safe-to-stop", 200, "safe to stop");
}

#[test]
fn a_lost_quorum_is_reported() {
    let (mut nodes, cli) = start_nodes_with(3, Nodes::small().metrics());
    create_topic(&cli, "orders", 3, 3);
    let survivor = await_status(&cli, |status| status["controller"].is_i64())["controller"].as_i64().unwrap() as i32;
    let others: Vec<_> = (1..=3).filter(|id| *id != survivor).collect();

    // Neither is fenced if both stop responding before the first one is gone.
    others.iter().for_each(|id| nodes.node(*id).signal(Signal::SIGSTOP));
    others.iter().for_each(|id| nodes.node_mut(*id).kill());

    // The survivor still takes itself for the active controller.
    let result = cli.run(&words("cluster status --json --timeout 3"));
    assert!(result.status == 1 && result.err.contains("the metadata quorum is lost"), "{}", result.err);
    let status: Value = serde_json::from_str(&result.out).unwrap();
    let counts = ["offline", "underReplicated"].map(|key| status[key].as_array().unwrap().len());
    assert_eq!((&status["quorumLost"], counts), (&json!(true), [2, 1]), "{status}");

    let result = cli.run(&words("cluster health --timeout 3"));
    assert!(result.status == 1 && result.out.starts_with("the metadata quorum is lost"), "{}", result.out);
    assert!(others.iter().all(|id| result.out.contains(&format!("node {id} is unreachable"))), "{}", result.out);
    await_page(&nodes, survivor, "/in-sync", 503, "not in sync");
    for path in ["/", "/topic?name=orders"] {
        await_page(&nodes, survivor, path, 200, "<span class=\"badge bad\">Offline");
    }
}

#[test]
fn a_grown_cluster_is_replicated_and_balanced_in_each_topic() {
    let options = Nodes::small().set("group.initial.rebalance.delay.ms", "0").set("offsets.topic.num.partitions", "12");
    let (mut nodes, cli) = start_nodes_with(1, options);
    create_topic(&cli, "orders", 3, 1);
    fill(&cli, "orders", 3, 2);
    run_noisy(&cli, &words("consume orders --group billing --exit"));
    nodes.add(2);
    nodes.add(3);
    await_status(&cli, |status| {
        status["nodes"][1]["replicas"] == 12
            && status["nodes"][2]["replicas"] == 12
            && status["reassignments"] == json!([])
    });
    assert!(await_health(&cli).err.contains("1 topic with a single replica, such as orders"));
    assert!(run_noisy(&cli, &words("cluster balance")).err.contains("corelog cluster replicate"));

    let await_replicas = |factor: usize| {
        wait_until("each node leads one partition", || {
            let out = run_noisy(&cli, &words("topic describe orders")).out;
            let mut leaders: Vec<_> = rows(&out).iter().map(|row| row[2]).collect();
            leaders.sort_unstable();
            let has_factor = |row: &Vec<&str>| row[4..6].iter().all(|ids| ids.split(',').count() == factor);
            leaders == ["1", "2", "3"] && rows(&out).iter().all(has_factor)
        });
    };
    run_noisy(&cli, &words("cluster balance --execute"));
    await_replicas(1);

    cli.assert_fails(&words("cluster replicate 4 --all-topics"), 1, "topic orders would have replication factor 4");
    cli.assert_fails(&words("cluster replicate 2 --topic missing"), 1, "topic missing does not exist");
    assert_eq!(rows(&run_noisy(&cli, &words("cluster replicate 3 --all-topics")).out).len(), 3);
    run_noisy(&cli, &words("cluster replicate 3 --all-topics --execute --throttle 100MiB"));
    await_replicas(3);
    assert!(!await_health(&cli).err.contains("single replica"));

    cli.run_ok(&words("topic alter orders --replication-factor 2"));
    await_replicas(2);
    assert_eq!(run_noisy(&cli, &words("consume orders --exit")).out.lines().count(), 6);
}
