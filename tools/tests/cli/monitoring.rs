//! The metrics of a cluster: the names of other exporters, and the dashboard and alert rules in a real Prometheus.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::read_to_string;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use corelog_harness::broker::{http_get, new_work_dir};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{WAIT_MAX, poll};
use serde_json::Value;

use crate::broker::text;
use crate::cluster::Cluster;
use crate::multi_node::{create_topic, run_noisy, start_nodes_with};

const PACKAGED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/monitoring");
const RULE_TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/monitoring/alerts_test.yml");

/// Starts three nodes with the topics `orders`, on all nodes, and `solo`, with one replica of each partition. Partition N has
/// 10 (N + 1) records, of which the group `billing` has consumed 4.
fn start_cluster() -> (Nodes, Cluster) {
    let (nodes, cli) = start_nodes_with(3, Nodes::small().metrics().set("offsets.topic.num.partitions", "3"));
    for (topic, factor) in [("orders", 3), ("solo", 1)] {
        create_topic(&cli, topic, 3, factor);
        for partition in 0..3 {
            let records = b"record\n".repeat(10 * (partition + 1));
            assert_eq!(cli.run_with(&["produce", topic, "--partition", &partition.to_string()], &records).status, 0);
        }
        run_noisy(&cli, &["group", "reset-offsets", "billing", "--topic", topic, "--to", "4", "--execute"]);
    }
    (nodes, cli)
}

/// Retries `check` until it succeeds, and panics with its last error otherwise.
#[track_caller]
fn eventually(mut check: impl FnMut() -> Result<(), String>) {
    let pause = |_: &String| std::thread::sleep(Duration::from_millis(200));
    if poll(WAIT_MAX, || check().inspect_err(pause).ok()).is_none() {
        check().unwrap_or_else(|error| panic!("{error}"));
    }
}

fn expect_same(found: BTreeSet<String>, expected: BTreeSet<String>) -> Result<(), String> {
    let extra: Vec<_> = found.difference(&expected).collect();
    let missing: Vec<_> = expected.difference(&found).collect();
    if found == expected { Ok(()) } else { Err(format!("unexpected: {extra:#?}\nmissing: {missing:#?}")) }
}

/// A sample line. No label value in these tests contains a comma or a space.
#[derive(Debug)]
struct Sample {
    name: String,
    labels: BTreeMap<String, String>,
    value: f64,
}

impl Sample {
    fn parse_all(page: &str) -> Vec<Self> {
        let parse = |line: &str| {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
            let labels = labels.split(',').filter_map(|label| label.split_once('='));
            let labels = labels.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect();
            Self { name: name.to_owned(), labels, value: value.parse().unwrap() }
        };
        page.lines().filter(|line| line.starts_with("kafka_") || line.starts_with("process_")).map(parse).collect()
    }

    fn scrape(nodes: &Nodes) -> Vec<Self> {
        let scrape = |id| Self::parse_all(&http_get(nodes.node(id).metrics(), "/metrics").unwrap());
        nodes.ids().into_iter().flat_map(scrape).collect()
    }

    fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }

    fn is_of_kafka_exporter(&self) -> bool {
        ["kafka_broker", "kafka_topic_", "kafka_consumergroup_"].iter().any(|prefix| self.name.starts_with(prefix))
    }

    fn line(&self) -> String {
        format!("{} {:?} {}", self.name, self.labels, self.value)
    }
}

fn sum(samples: &[Sample], name: &str, topic: &str) -> f64 {
    samples.iter().filter(|it| it.name == name && it.label("topic") == topic).map(|it| it.value).sum()
}

#[test]
fn borrowed_names_match_their_exporters() {
    let (mut nodes, cli) = start_cluster();
    let leaders = |topic| {
        let described = cli.json(&["topic", "describe", topic]);
        let partitions = described[0]["partitions"].as_array().unwrap();
        partitions.iter().map(|it| it["leader"].as_i64().unwrap() as i32).collect::<Vec<_>>()
    };
    // Placement and ports differ between runs, so the file lacks the series that depend on them.
    let mut listed = include_str!("monitoring/kafka_exporter.txt").to_owned();
    for topic in ["orders", "solo"] {
        for (index, leader) in leaders(topic).into_iter().enumerate() {
            listed += &format!("kafka_topic_partition_leader{{topic=\"{topic}\",partition=\"{index}\"}} {leader}\n");
        }
    }
    for id in nodes.ids() {
        listed += &format!("kafka_broker_info{{id=\"{id}\",address=\"{}\"}} 1\n", nodes.address(id));
    }
    eventually(|| {
        let samples = Sample::scrape(&nodes);
        let lines: Vec<_> = samples
            .iter()
            .filter(|it| it.is_of_kafka_exporter() && !it.label("topic").starts_with("__"))
            .map(Sample::line)
            .collect();
        let expected: BTreeSet<_> = Sample::parse_all(&listed).iter().map(Sample::line).collect();
        expect_same(lines.iter().cloned().collect(), expected.clone())?;
        (lines.len() == expected.len()).then_some(()).ok_or(format!("several nodes report a series: {lines:#?}"))
    });

    let table =
        include_str!("monitoring/families.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let provided: BTreeSet<_> = table.filter(|line| !line.starts_with('-')).map(str::to_owned).collect();
    run_noisy(&cli, &["consume", "orders", "--exit"]);
    let shape = |it: &Sample| format!("{}{{{}}}", it.name, it.labels.keys().cloned().collect::<Vec<_>>().join(","));
    // Some are missing during an election.
    eventually(|| {
        let samples = Sample::scrape(&nodes);
        expect_same(samples.iter().filter(|it| !it.is_of_kafka_exporter()).map(shape).collect(), provided.clone())
    });
    // A connection that is moving between shards is open on neither.
    eventually(|| {
        let samples = Sample::scrape(&nodes);
        let [open, created, closed] = ["count", "creation_total", "close_total"]
            .map(|name| sum(&samples, &format!("kafka_server_socket_server_metrics_connection_{name}"), ""));
        (closed > 0.0 && created == open + closed).then_some(()).ok_or(format!("{created} != {open} + {closed}"))
    });

    nodes.remove(leaders("solo")[0]).kill();
    eventually(|| {
        let samples = Sample::scrape(&nodes);
        let sums = [
            ("kafka_brokers", "", 2),
            ("kafka_topic_partitions", "solo", 3),
            ("kafka_topic_partition_replicas", "solo", 3),
            ("kafka_topic_partition_in_sync_replica", "solo", 2),
            ("kafka_topic_partition_under_replicated_partition", "solo", 1),
            ("kafka_topic_partition_leader_is_preferred", "orders", 2),
            ("kafka_topic_partition_current_offset", "orders", 60),
            ("kafka_consumergroup_lag_sum", "orders", 48),
            ("kafka_consumergroup_lag_sum", "solo", 42),
            ("kafka_cluster_partition_underreplicated", "orders", 3),
            ("kafka_controller_kafkacontroller_activecontrollercount", "", 1),
            ("kafka_controller_kafkacontroller_fencedbrokercount", "", 1),
            ("kafka_controller_kafkacontroller_brokerregistrationstate", "", 30 + 30 + 10),
            ("kafka_controller_kafkacontroller_globalpartitioncount", "", 9),
            ("kafka_controller_kafkacontroller_offlinepartitionscount", "", 1),
            ("kafka_controller_kafkacontroller_preferredreplicaimbalancecount", "", 3),
            ("kafka_controller_controllerstats_uncleanleaderelections_total", "", 0),
            ("kafka_server_replicamanager_underreplicatedpartitions", "", 6),
        ];
        let found = sums.map(|(name, topic, _)| format!("{name} {topic} {}", sum(&samples, name, topic)));
        expect_same(found.into(), sums.map(|(name, topic, value)| format!("{name} {topic} {value}")).into())
    });
}

#[test]
fn unclean_election_is_logged_and_counted_once() {
    let (mut nodes, cli) = start_nodes_with(3, Nodes::small().metrics());
    let options = "--replication-factor 2 --config min.insync.replicas=1 --config unclean.leader.election.enable=true";
    run_noisy(&cli, &["topic", "create", "t"].into_iter().chain(options.split(' ')).collect::<Vec<_>>());
    let state = |cli: &Cluster| serde_json::from_str::<Value>(&cli.run(&["topic", "describe", "t", "--json"]).out).ok();
    let replicas = poll(WAIT_MAX, || state(&cli)).unwrap()[0]["partitions"][0]["replicas"].clone();
    let [leader, follower] = [0, 1].map(|index| replicas[index].as_i64().unwrap() as i32);
    let witness = 6 - leader - follower;
    nodes.node_mut(follower).kill();
    assert!(nodes.node(witness).stderr_when(|log| log.contains("partition t-0")).contains(&format!("] -> [{leader}]")));
    nodes.remove(leader).kill();
    // The follower rejoins the quorum with an outdated replica.
    nodes.restart(follower);
    let expected = format!("partition t-0: leader none -> {follower} ");
    let log = nodes.node(witness).stderr_when(|log| log.contains(&expected));
    let is_reported = |line: &str| line.contains(" WARN ") && line.contains(&expected) && line.contains("unclean");
    assert!(log.lines().any(is_reported), "{log}");
    eventually(|| {
        let count = sum(&Sample::scrape(&nodes), "kafka_controller_controllerstats_uncleanleaderelections_total", "");
        (count == 1.0).then_some(()).ok_or(format!("{count} unclean elections"))
    });
}

/// A child process that is killed on drop.
pub(crate) struct Background(pub(crate) Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a GET request with one query parameter, and returns the `data` of the response.
fn prometheus_get(address: SocketAddr, path: &str, value: &str) -> Result<Value, String> {
    let value: String = value.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let exchange = || {
        let mut stream = TcpStream::connect(address)?;
        let mut response = String::new();
        stream.set_read_timeout(Some(WAIT_MAX))?;
        // HTTP/1.0 has no chunked encoding.
        stream.write_all(format!("GET /api/v1/{path}={value} HTTP/1.0\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = exchange().map_err(|error| error.to_string())?;
    let body = response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str::<Value>(body).ok());
    body.filter(|body| body["status"] == "success").map(|body| body["data"].clone()).ok_or(response)
}

/// Returns the elements of an instant query's result that are numbers.
fn query(address: SocketAddr, expression: &str) -> Result<Vec<Value>, String> {
    let data = prometheus_get(address, "query?query", expression).map_err(|error| format!("{expression}: {error}"))?;
    Ok(data["result"].as_array().unwrap().iter().filter(|it| it["value"][1] != "NaN").cloned().collect())
}

/// Returns the queries of the panels and of the variables, with Grafana's variables replaced.
fn dashboard_queries() -> Vec<String> {
    let mut text = read_to_string(format!("{PACKAGED}/dashboard.json")).unwrap();
    for (variable, value) in
        [("$job", "corelog"), ("$instance", ".+"), ("$topic", ".+"), ("$group", ".+"), ("$__rate_interval", "1m")]
    {
        text = text.replace(variable, value);
    }
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row");
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let variables = dashboard["templating"]["list"].as_array().unwrap().iter().filter(|it| it["type"] == "query");
    let variables = variables.map(|variable| {
        let arguments = variable["query"].as_str().unwrap().strip_prefix("label_values(").unwrap();
        let (selector, label) = arguments.trim_end_matches(')').rsplit_once(", ").unwrap();
        format!("count by ({label}) ({selector}) unless on ({label}) vector(1)")
    });
    targets.map(|target| target["expr"].as_str().unwrap().to_owned()).chain(variables).collect()
}

/// Returns the series selectors in a rule file.
fn selectors(rules: &str) -> Vec<String> {
    let selector = |(at, _): (usize, &str)| {
        let start = rules[..at].trim_end_matches(|c: char| c.is_ascii_lowercase() || c == '_').len();
        rules[start..=at + rules[at..].find('}').unwrap()].to_owned()
    };
    rules.match_indices("{job=").map(selector).collect()
}

fn promtool(arguments: &[&str]) {
    let output = Command::new("promtool").args(arguments).output().expect("promtool, from the package prometheus");
    assert!(output.status.success(), "{arguments:?}: {}{}", text(&output.stdout), text(&output.stderr));
}

/// Starts Prometheus with the packaged configuration, but with shorter intervals.
fn start_prometheus(nodes: &Nodes, address: SocketAddr, rules: &str, dir: &Path) -> Background {
    let targets: Vec<_> = nodes.ids().into_iter().map(|id| nodes.node(id).metrics().to_string()).collect();
    let config = read_to_string(format!("{PACKAGED}/prometheus.yml")).unwrap();
    let config = config.replace("15s", "1s").replace("[\"127.0.0.1:9644\"]", &format!("{targets:?}"));
    std::fs::write(dir.join("prometheus.yml"), config).unwrap();
    // Alerts with longer delays depend on the machine's load and free space, and stay pending.
    let rules =
        ["1m", "2m", "5m"].iter().fold(rules.to_owned(), |all, it| all.replace(&format!("for: {it}"), "for: 1s"));
    std::fs::write(dir.join("alerts.yml"), rules).unwrap();
    let mut command = Command::new("prometheus");
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error"]);
    Background(command.arg(format!("--web.listen-address={address}")).current_dir(dir).spawn().unwrap())
}

#[test]
#[ignore = "full tier"]
fn dashboard_and_alerts_work_in_prometheus() {
    promtool(&["check", "config", &format!("{PACKAGED}/prometheus.yml")]);
    promtool(&["check", "rules", &format!("{PACKAGED}/alerts.yml")]);
    promtool(&["test", "rules", RULE_TESTS]);
    let rules = read_to_string(format!("{PACKAGED}/alerts.yml")).unwrap();
    for file in [RULE_TESTS, concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/monitoring.md")] {
        let text = read_to_string(file).unwrap();
        let names = rules.lines().filter_map(|line| line.split_once("alert: "));
        names.for_each(|(_, name)| assert!(text.contains(name), "{file} lacks {name}"));
    }

    let (mut nodes, cli) = start_cluster();
    let dir = new_work_dir();
    // No node has this address.
    let address = nodes.address(99);
    let _prometheus = start_prometheus(&nodes, address, &rules, dir.path());
    let load = [
        "bench produce --topic load --partitions 3 --replication-factor 3 --rate 100 --warm-up 0 --duration 600",
        "consume orders --group readers",
        "consume orders --queue workers",
    ];
    let _load = load.map(|line| {
        let mut command = cli.command(&line.split(' ').collect::<Vec<_>>());
        Background(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    });
    cli.run_ok(&["config", "set", "topic:orders", "min.insync.replicas=3"]);
    let mut queries = [dashboard_queries(), selectors(&rules)].concat();
    // These nodes use neither TLS nor OAuth. tests/clients/suites/credentials.rs compares those names with the rules.
    queries.retain(|query| !query.starts_with("corelog_tls_") && !query.starts_with("corelog_jwks_"));
    // No mirror runs. The tests in mirror.rs read those series.
    queries.retain(|query| !query.starts_with("corelog_mirror_"));
    // No node is demoted or corrupt. The cluster tests in healing.rs and repair/batches.rs read those series.
    queries.retain(|query| {
        !query.starts_with("corelog_broker_demoted") && !query.starts_with("corelog_unrepaired_offsets")
    });
    assert!(queries.len() > 70, "{queries:#?}");
    for expression in &queries {
        eventually(|| query(address, expression)?.first().map(drop).ok_or(format!("no data: {expression}")));
    }

    let expect_alerts = |expected: &[&str]| {
        eventually(|| {
            let rules = prometheus_get(address, "rules?type", "alert")?;
            let rules =
                || rules["groups"].as_array().unwrap().iter().flat_map(|group| group["rules"].as_array().unwrap());
            rules().find(|rule| rule["health"] != "ok").map_or(Ok(()), |rule| Err(rule.to_string()))?;
            let firing = rules().filter(|rule| rule["state"] == "firing").map(|rule| rule["name"].as_str().unwrap());
            expect_same(firing.map(str::to_owned).collect(), expected.iter().map(|it| format!("Corelog{it}")).collect())
        });
    };
    expect_alerts(&[]);
    // As in the dashboard of kafka_exporter, which selects one instance.
    let lag = "sum(kafka_consumergroup_lag{instance=\"corelog\", consumergroup=\"billing\"}) == 96";
    eventually(|| query(address, lag)?.first().map(drop).ok_or(lag.to_owned()));
    nodes.node_mut(1).kill();
    expect_alerts(&["NodeDown", "BrokerFenced", "OfflinePartitions", "UnderMinIsr", "UnderReplicated"]);
    nodes.node_mut(2).kill();
    expect_alerts(&["NodeDown", "NoActiveController", "UnderMinIsr", "UnderReplicated"]);
}
