//! `corelog client list`, the quota metrics and the lag in seconds, in commands, the console and the metrics.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_harness::broker::{Options, http_get, previous_binary};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{poll, wait_until};
use corelog_wire::compression::Compression;
use serde_json::{Value, json};

use crate::cluster::{Cluster, WAIT_MAX, rows, words};
use crate::console::{get, produce, record};
use crate::monitoring::Background;
use crate::multi_node::{create_topic, run_noisy, start_nodes_with};

const HOUR_MS: i64 = 3_600_000;

fn options() -> Options {
    Nodes::small().metrics().set("offsets.topic.num.partitions", "1")
}

/// Returns the value of a series on any node.
fn metric(nodes: &Nodes, series: &str) -> Option<f64> {
    let pages: String =
        nodes.ids().into_iter().map(|id| http_get(nodes.node(id).metrics(), "/metrics").unwrap()).collect();
    pages.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

/// Starts kcat, and keeps its input open after `input`.
pub(crate) fn kcat(cli: &Cluster, arguments: &str, input: &str) -> Background {
    let mut command = Command::new("kcat");
    command.args(["-b", &cli.bootstrap]).args(words(arguments));
    let mut kcat =
        Background(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("kcat"));
    kcat.0.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
    kcat
}

#[test]
fn throttled_client_appears_everywhere_with_its_id_escaped() {
    let client_id = "<b>\x1b[1m\u{9b}\u{202e}\"";
    let (nodes, cli) = start_nodes_with(2, options());
    create_topic(&cli, "orders", 1, 1);
    run_noisy(&cli, &words("quota set client-id producer_byte_rate=10"));

    let config = ClientConfig::new(vec![nodes.node(1).bootstrap().parse().unwrap()]);
    let mut driver = Driver::new(ClientConfig { client_id: client_id.to_owned(), ..config });
    driver.client_mut().0.track_topic("orders");
    let (leader, _) = driver.until(WAIT_MAX, |client| client.metadata().leader("orders", 0)).unwrap();
    let at_leader = Cluster::external(nodes.node(leader).bootstrap());
    wait_until("the leader has the quota", || !at_leader.run_ok(&words("quota list")).is_empty());
    let (client, now) = driver.client_mut();
    client.produce(now, "orders", Some(0), &record(0, &[0; 10_000]), 0).unwrap();
    driver.until(WAIT_MAX, |client| client.take_delivery()).unwrap().result.unwrap();

    let listed = cli.json(&words("client list --throttled"));
    let fields = ["client", "principal", "broker", "topics", "throttled"].map(|name| listed[0][name].clone());
    assert_eq!(
        (json!(fields), &listed[1]),
        (json!([client_id, "User:ANONYMOUS", leader, ["orders"], true]), &Value::Null)
    );
    for line in ["client list", "client list --json"] {
        for out in [cli.run_ok(&words(line)), cli.run_on_terminal(&words(line))] {
            assert!(out.contains(r"<b>\u001b[1m\u009b\u202e"), "{out}");
        }
    }

    let first = run_noisy(&cli, &words("client list --sort throttled --limit 1"));
    assert!(first.out.ends_with("\torders\n") && first.err.contains("showing 1 of "), "{}{}", first.out, first.err);
    assert!(!run_noisy(&cli, &words("client list --sort throttled --reverse --limit 1")).out.contains("orders"));
    assert_eq!(rows(&cli.run_ok(&words("client list --filter ORDERS"))).len(), 1);
    assert_eq!(cli.run_ok(&words(&format!("client list --filter orders --broker {}", 3 - leader))), "");
    cli.assert_fails(&words("client list --broker 7"), 1, "broker 7 is not available");

    let other = nodes.node(3 - leader);
    assert_eq!(get(other, "/clients?state=Throttled").column("clients", 0), [r"&#60;b&#62;\u001b[1m\u009b\u202e&#34;"]);
    assert_eq!(get(other, "/clients?sort=-throttled").column("clients", 4)[0], "orders");
    assert_eq!(get(other, "/clients?sort=throttled").column("clients", 4).last().unwrap(), "orders");

    let series = r#"kafka_server_produce_throttle_time{user="",client_id="<b>\\u001b[1m\\u009b\\u202e\""}"#;
    wait_until(series, || metric(&nodes, series) > Some(900_000.0));
    let log = nodes.node(leader).stderr_when(|log| log.contains("producer_byte_rate=10 is exceeded"));
    assert!(log.contains(r#"client id "<b>\u{1b}[1m\u{9b}\u{202e}\"""#), "{log}");
}

#[test]
#[ignore = "full tier"]
fn librdkafka_is_listed_with_its_software_and_topics() {
    let cli = Cluster::spawn(&[]);
    cli.run_ok(&words("topic create orders"));
    cli.run_ok(&words("quota set client-id:writer producer_byte_rate=10"));
    let _writer = kcat(&cli, "-P -t orders -X client.id=writer", &"record\n".repeat(2_000));
    let _reader = kcat(&cli, "-C -t orders -X client.id=reader", "");

    let list =
        || Some(cli.json(&words("client list --filter orders --sort client"))).filter(|it| it[1]["throttled"] == true);
    let listed = poll(WAIT_MAX, list).unwrap();
    let fields = [0, 1].map(|row| ["client", "software", "topics", "throttled"].map(|name| listed[row][name].clone()));
    assert_eq!(
        json!(fields),
        json!([["reader", "librdkafka", ["orders"], false], ["writer", "librdkafka", ["orders"], true]])
    );
    assert!(listed[0]["version"].as_str().unwrap().contains('.'), "{listed}");
}

/// Creates topics until each of two nodes leads one, and returns those. Each has records that are 5 and 3 hours old, and the
/// group `billing` has consumed the first.
fn create_lag(cli: &Cluster) -> [String; 2] {
    let now_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let mut names = (0..40).map(|number| format!("t{number}"));
    [1, 2].map(|node| {
        let is_led = |name: &String| {
            create_topic(cli, name, 1, 1);
            cli.json(&["topic", "describe", name])[0]["partitions"][0]["leader"] == node
        };
        let name = names.find(is_led).unwrap();
        produce(&cli.bootstrap, &name, Compression::Zstd, &[5, 3].map(|hours| record(now_ms - hours * HOUR_MS, b"v")));
        run_noisy(cli, &words(&format!("group reset-offsets billing --topic {name} --to 1 --execute")));
        name
    })
}

fn hours(seconds: Option<f64>) -> Option<i64> {
    seconds.map(|seconds| (seconds / 3_600.0).round() as i64)
}

fn described_hours(cli: &Cluster, group: &str, topic: &str) -> Option<i64> {
    let described = cli.json(&["group", "describe", group]);
    hours(described["partitions"].as_array()?.iter().find(|it| it["topic"] == topic)?["lagSeconds"].as_f64())
}

#[test]
fn lag_in_seconds_comes_from_the_leader_on_any_node() {
    let (nodes, cli) = start_nodes_with(2, options().set("share.coordinator.state.topic.num.partitions", "1"));
    let topics = create_lag(&cli);
    for topic in &topics {
        assert_eq!(described_hours(&cli, "billing", topic), Some(3));
        let series = format!(r#"corelog_group_lag_seconds{{consumergroup="billing",topic="{topic}",partition="0"}}"#);
        wait_until(&series, || hours(metric(&nodes, &series)) == Some(3));
    }
    assert_eq!(hours(rows(&cli.run_ok(&words("group describe billing")))[0][8].parse().ok()), Some(3));
    assert!(get(nodes.node(1), "/groups").column("groups", 6)[0].starts_with("3h"));

    let [first, second] = topics;
    run_noisy(&cli, &words(&format!("consume {first} --group billing --exit")));
    assert_eq!(described_hours(&cli, "billing", &first), Some(0));
    let shown = get(nodes.node(2), "/group?id=billing&sort=time-lag").column("partitions", 6);
    assert!(shown[0] == "0s" && shown[1].starts_with("3h"), "{shown:?}");

    run_noisy(&cli, &words(&format!("group reset-offsets workers --queue --topic {second} --to earliest --execute")));
    let series = format!(r#"corelog_share_lag_max_seconds{{group="workers",topic="{second}"}}"#);
    for expected in [3, 0] {
        run_noisy(&cli, &words(&format!("consume {second} --queue workers --count 1")));
        wait_until(&series, || hours(metric(&nodes, &series)) == Some(expected));
        assert_eq!(described_hours(&cli, "workers", &second), Some(expected));
    }
}

#[test]
#[ignore = "long tier"]
fn node_of_the_previous_release_is_reported_as_missing_long_tier() {
    let (mut nodes, cli) = start_nodes_with(2, options().binary(&previous_binary()));
    let topics = create_lag(&cli);

    // The coordinator is upgraded, because it must not send the new call to the other node.
    let new = cli.json(&words("topic describe __consumer_offsets"))[0]["partitions"][0]["replicas"][0].as_i64().unwrap()
        as i32;
    let old = 3 - new;
    assert!(nodes.node_mut(new).stop().success());
    nodes.node_mut(new).change_options(|options| options.binary(&corelog_harness::broker::binary()));
    nodes.restart(new);

    let [on_new, on_old] = [new, old].map(|id| &topics[id as usize - 1]);
    let value =
        |name: &str, topic: &str| metric(&nodes, &format!(r#"{name}{{consumergroup="billing",topic="{topic}"}}"#));
    wait_until("the new node coordinates the group", || {
        cli.run(&words("cluster elect-leaders"));
        hours(value("corelog_group_lag_max_seconds", on_new)) == Some(3)
    });
    wait_until("the lag in offsets is still known", || value("kafka_consumergroup_lag_sum", on_old) == Some(1.0));
    assert_eq!(value("corelog_group_lag_max_seconds", on_old), None);
    assert_eq!([on_new, on_old].map(|topic| described_hours(&cli, "billing", topic)), [Some(3), None]);
    assert!(get(nodes.node(new), "/groups").column("groups", 6)[0].starts_with("≥ 3h"));

    let listed = cli.run(&words("client list"));
    assert!(
        listed.status == 1 && listed.err.contains(&format!("broker {old}: this needs Corelog 0.5.0")),
        "{}",
        listed.err
    );
    assert_eq!(rows(&listed.out)[0][3], new.to_string());
    assert!(get(nodes.node(new), "/clients").body.contains(&format!("Broker {old} cannot list its connections")));
}
