//! Settings of groups and loggers, quotas, record deletion, elections, profiles and the support bundle.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;

use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::wait_until;
use serde_json::json;

use super::*;
use crate::denials::Secured;
use crate::multi_node::{await_status, create_topic, run_noisy, start_nodes_with};

/// Runs a command that must succeed, and returns its output with spaces for tabs.
fn run(cluster: &Cluster, line: &str) -> String {
    run_noisy(cluster, &words(line)).out.replace('\t', " ")
}

/// Waits for the output of a command. Kafka's brokers learn of changes only after the response.
fn await_output(cluster: &Cluster, line: &str, expected: &str) {
    let found = corelog_harness::poll(WAIT_MAX, || (run(cluster, line) == expected).then_some(()));
    assert!(found.is_some(), "{line}: {}", run(cluster, line));
}

#[test]
fn settings_of_groups_loggers_and_subscriptions() {
    let cluster = Cluster::start();
    let name = unique_name("settings");
    for (target, change, expected) in [
        (format!("group:{name}"), "share.record.lock.duration.ms=45s", "share.record.lock.duration.ms 45000 group"),
        (format!("client-metrics:{name}"), "interval.ms=1m", "interval.ms 60000 subscription"),
    ] {
        run(&cluster, &format!("config set {target} {change}"));
        await_output(&cluster, &format!("config get {target}"), &format!("{target} {expected}\n"));
    }

    run(&cluster, "config set loggers root=warn");
    assert_eq!(run(&cluster, "config get loggers:1 root"), "loggers:1 root WARN logger\n");
    cluster.assert_fails(&words("config set loggers:1 root=loud"), 1, "INVALID_CONFIG");
    cluster.assert_fails(&words("config get loggers:77"), 1, "broker 77 does not exist");

    run(&cluster, &format!("topic create {name} --config retention.ms=7d --config retention.bytes=1GiB"));
    let expected =
        format!("topic:{name} retention.bytes 1073741824 topic\ntopic:{name} retention.ms 604800000 topic\n");
    await_output(&cluster, &format!("config get topic:{name}"), &expected);
}

#[test]
fn quotas_are_set_listed_and_deleted() {
    let cluster = Cluster::start();
    run(&cluster, "quota set user:CN=a,O=b producer_byte_rate=1MiB request_percentage=12.5");
    run(&cluster, "quota set client-id:app user consumer_byte_rate=2048");
    run(&cluster, "quota set ip:10.0.0.1 connection_creation_rate=5");
    let expected = "ip:10.0.0.1 connection_creation_rate 5\nuser client-id:app consumer_byte_rate 2048\n\
        user:CN=a,O=b producer_byte_rate 1048576\nuser:CN=a,O=b request_percentage 12.5\n";
    await_output(&cluster, "quota list", expected);
    assert_eq!(cluster.json(&["quota", "list"])[1]["entity"], json!({ "user": null, "client-id": "app" }));

    cluster.assert_fails(&words("quota set user:a no_such_rate=1"), 1, "cannot change the quotas of user:a");
    cluster.assert_fails(&words("quota set producer_byte_rate=1"), 2, "missing entity");
    cluster.assert_fails(&words("quota delete user"), 1, "user has no such quota");
    run(&cluster, "quota delete user:CN=a,O=b request_percentage");
    run(&cluster, "quota delete user client-id:app");
    run(&cluster, "quota delete ip:10.0.0.1");
    await_output(&cluster, "quota list", "user:CN=a,O=b producer_byte_rate 1048576\n");
    run(&cluster, "quota delete user:CN=a,O=b");
}

#[test]
fn records_are_deleted_only_with_execute() {
    let cluster = Cluster::start();
    let topic = unique_name("trim");
    run(&cluster, &format!("topic create {topic} --partitions 2"));
    fill(&cluster, &topic, 2, 10);
    let delete = |options: &str| run(&cluster, &format!("topic delete-records {topic} {options}")).replace(&topic, "t");
    let remaining = || run(&cluster, &format!("consume {topic} --exit")).lines().count();

    assert_eq!((delete("--before end").as_str(), remaining()), ("t 0 0 10\nt 1 0 10\n", 20));
    assert_eq!((delete("--before @1h --execute").as_str(), remaining()), ("t 0 0 0\nt 1 0 0\n", 20));
    assert_eq!((delete("--before 8 --partition 1 --execute").as_str(), remaining()), ("t 1 0 8\n", 12));
    assert_eq!((delete("--before -3 --execute").as_str(), remaining()), ("t 0 0 7\nt 1 8 8\n", 5));
    cluster.assert_fails(&["topic", "delete-records", &topic, "--before", "11", "--execute"], 1, "ends at offset 10");
    assert_eq!((delete("--before @2999-01-01 --execute").as_str(), remaining()), ("t 0 7 10\nt 1 8 10\n", 0));
}

#[test]
fn several_topics_are_consumed_together() {
    let cluster = Cluster::start();
    let [long, short] = ["long", "short"].map(unique_name);
    for (topic, partitions, lines) in [(&long, 2, 5), (&short, 1, 2)] {
        run(&cluster, &format!("topic create {topic} --partitions {partitions}"));
        fill(&cluster, topic, partitions, lines);
    }
    let counts = |options: &str| {
        let out = run(&cluster, &format!("consume {long} {short} {long} --exit --format %t\\n {options}"));
        [&long, &short].map(|topic| out.lines().filter(|line| line == topic).count())
    };

    assert_eq!(counts(&format!("--from-beginning --bootstrap-server {}", cluster.bootstrap)), [10, 2]);
    assert_eq!(counts(&format!("--from -1 --brokers {}", cluster.bootstrap)), [2, 1]);
    assert_eq!(counts("--partition 0"), [5, 2]);
    assert_eq!(counts(&format!("--group {long}")), [10, 2]);
    fill(&cluster, &short, 1, 1);
    assert_eq!(counts(&format!("--group {long}")), [0, 1]);
    cluster.assert_fails(&["consume", &long, "missing"], 1, "topic missing does not exist");

    let queue = unique_name("queue");
    run(&cluster, &format!("group reset-offsets {queue} --queue --topic {long} --topic {short} --to 0 --execute"));
    assert_eq!(counts(&format!("--queue {queue}")), [10, 3]);
    fill(&cluster, &short, 1, 1);
    assert_eq!(counts(&format!("--queue {queue}")), [0, 1]);
}

#[test]
fn internal_topics_are_summarized_and_protected() {
    let cluster = Cluster::spawn(&[]);
    run(&cluster, "topic create orders");
    run(&cluster, "group reset-offsets billing --topic orders --to earliest --execute");

    let shown = cluster.run_on_terminal(&["cluster", "log-dirs"]);
    assert!(shown.contains("and 50 partitions of __consumer_offsets") && shown.lines().count() < 15, "{shown}");
    assert_eq!(run(&cluster, "cluster log-dirs").lines().count(), 51);

    run(&cluster, "topic create _schemas");
    for line in
        ["delete orders __consumer_offsets", "delete _schemas", "delete-records _schemas --before end --execute"]
    {
        cluster.assert_fails(&words(&format!("topic {line}")), 1, "confirm with --yes");
    }
    run(&cluster, "topic delete-records _schemas --before end --execute --yes");
    assert_eq!(run(&cluster, "topic delete orders __consumer_offsets --yes").lines().count(), 2);
}

#[test]
#[ignore = "full tier"]
fn preferred_and_unclean_elections() {
    let (mut nodes, cli) = start_nodes_with(5, Nodes::small().set("auto.leader.rebalance.enable", "false"));
    create_topic(&cli, "t", 1, 2);
    let partition = || cli.json(&["topic", "describe", "t"])[0]["partitions"][0].clone();
    let [first, second] = [0, 1].map(|position| partition()["replicas"][position].as_i64().unwrap() as i32);

    assert!(nodes.node_mut(first).stop().success());
    await_status(&cli, |status| status["underReplicated"][0]["leader"] == second);
    cli.assert_fails(&words("cluster elect-leaders"), 1, "the preferred leader is not in sync in 1 partition");
    nodes.restart(first);
    await_status(&cli, |status| status["underReplicated"] == json!([]));
    cli.assert_fails(&words("cluster elect-leaders --topic t:1"), 1, "topic t has no partition 1");
    assert_eq!(run(&cli, "cluster elect-leaders --topic t:0"), format!("t 0 {second} {first}\n"));

    // Five voters keep their quorum while both replicas are down.
    assert!(nodes.node_mut(first).stop().success());
    await_status(&cli, |status| status["underReplicated"][0]["leader"] == second);
    assert!(nodes.node_mut(second).stop().success());
    nodes.restart(first);
    await_status(&cli, |status| status["offline"][0]["topic"] == "t");

    cli.assert_fails(&words("cluster elect-leaders --unclean"), 1, "may lose records of 1 offline partition");
    assert_eq!(run(&cli, "cluster elect-leaders --unclean --yes"), format!("t 0 - {first}\n"));
    wait_until("the partition has a leader", || {
        cli.run(&words("topic describe t")).out.starts_with(&format!("t\t0\t{first}"))
    });
}

#[test]
#[ignore = "full tier"]
fn a_restarted_controller_stops_unclean_elections_when_they_are_unset() {
    let (mut nodes, cli) = start_nodes_with(5, Nodes::small());
    create_topic(&cli, "t", 1, 2);
    let replicas = cli.json(&["topic", "describe", "t"])[0]["partitions"][0]["replicas"].clone();
    let [first, second] = [0, 1].map(|position| replicas[position].as_i64().unwrap() as i32);

    // Every node starts while the setting is in its metadata.
    run(&cli, "config set broker unclean.leader.election.enable=true");
    for id in 1..=5 {
        assert!(nodes.node_mut(id).stop().success());
        nodes.restart(id);
        run_noisy(&cli, &words("cluster health --wait 60"));
    }
    run(&cli, "config set broker --unset unclean.leader.election.enable");

    assert!(nodes.node_mut(first).stop().success());
    await_status(&cli, |status| status["underReplicated"][0]["leader"] == second);
    assert!(nodes.node_mut(second).stop().success());
    nodes.restart(first);

    // The wait gives the controller several rounds in which it could elect the replica.
    await_status(&cli, |status| status["offline"][0]["topic"] == "t");
    let result = cli.run(&words("cluster health --wait 3"));
    assert!(result.out.contains(&format!("1 partition offline: t-0 (waits for node {second})")), "{}", result.out);

    // As in Kafka, the value for the active controller's node counts too.
    let running: Vec<_> = (1..=5).filter(|id| *id != second).map(|id| format!("broker:{id}")).collect();
    run(&cli, &format!("config set {} unclean.leader.election.enable=true", running.join(" ")));
    await_status(&cli, |status| status["underReplicated"][0]["leader"] == first);
}

#[test]
fn profiles_select_a_cluster_and_keep_its_credentials_private() {
    let secured = Secured::start();
    secured.administer("topic create secured");
    let open = Cluster::spawn(&[]);
    open.run_ok(&["topic", "create", "open"]);
    let home = tempfile::tempdir().unwrap();
    let run_with = |line: &str, variable: Option<&str>| {
        let mut command = open.command(&words(line));
        command.env("XDG_CONFIG_HOME", home.path()).env_remove("CORELOG_BOOTSTRAP");
        let output = command.envs(variable.map(|it| ("CORELOG_BOOTSTRAP", it))).output().unwrap();
        (text(&output.stdout) + &text(&output.stderr)).replace('\t', " ")
    };
    let run = |line: &str| run_with(line, None);

    let address = &secured.cluster.bootstrap;
    let create = format!("profile create prod --bootstrap {address} --command-config {}", secured.config("admin"));
    assert_eq!(run(&create), format!("prod no {address} SASL_PLAINTEXT\n"));
    assert!(run(&create).contains("already exists"));
    std::fs::remove_file(secured.config("admin")).unwrap();
    let file = home.path().join("corelog/profiles/prod.properties");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(run("profile show prod").contains("sasl.jaas.config (secret)"));

    assert_eq!(run_with("topic list --profile prod", Some(&open.bootstrap)), "secured 1 1\n");
    assert!(run("profile use prod").starts_with("prod yes "));
    assert_eq!(run("topic list"), "secured 1 1\n");
    // The other broker would refuse the login.
    assert_eq!(run(&format!("topic list --bootstrap {}", open.bootstrap)), "open 1 1\n");
    assert_eq!(run_with("topic list", Some(&open.bootstrap)), "open 1 1\n");

    run(&format!("profile create odd --bootstrap {} --set client.id==a\\b\u{e9}", open.bootstrap));
    assert!(run("profile show odd").contains("client.id =a\\b\u{e9}\n"));
    assert_eq!(run("topic list --profile odd"), "open 1 1\n");
    assert!(run("profile create ../up --bootstrap a:1").contains("expected letters"));
    assert!(run("profile create empty").contains("bootstrap.servers is missing"));
    assert!(run("profile delete prod").starts_with("odd no "));
    assert!(run("topic list --profile prod").contains("profile prod does not exist"));
}

/// Returns the files of an archive, by their paths below its one directory.
fn unpack(path: &str) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(File::open(path).unwrap()));
    let read = |entry: std::io::Result<tar::Entry<'_, _>>| {
        let entry = entry.unwrap();
        let name = text(&entry.path_bytes()).split_once('/').unwrap().1.to_owned();
        (name, std::io::read_to_string(entry).unwrap())
    };
    archive.entries().unwrap().map(read).collect()
}

#[test]
fn a_support_bundle_has_no_secrets_and_survives_failures() {
    let mut secured = Secured::start();
    secured.administer("topic create orders");
    secured.administer("produce orders");
    secured.administer("consume orders --group billing --exit");
    secured.administer("config set broker:1 custom.plugin.token=s3cret-dynamic");
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let broker = &secured.broker;
    std::fs::write(path("log"), broker.stderr()).unwrap();
    let options = format!("--metrics http://{} --log-file {}", broker.metrics(), path("log"));
    let collect = |secured: &Secured, user: &str, name: &str| {
        let result = secured.run(user, &format!("support-bundle --output {} {options}", path(name)));
        assert_eq!((result.status, result.out), (0, path(name) + "\n"), "{}", result.err);
        unpack(&path(name))
    };

    let files = collect(&secured, "admin", "complete");
    assert_eq!(files["errors.txt"], "");
    assert!(files["health.json"].contains("\"healthy\": true") && files["group-details.json"].contains("billing"));
    assert!(files["configs/broker-1.json"].contains("sasl.jaas.config") && files["logs/1-log"].contains("ready"));
    assert!(files.iter().any(|(name, text)| name.starts_with("metrics/") && text.contains("corelog_shard_responding")));
    for (name, contents) in &files {
        // The help of the quorum's metrics contains the produced value by chance.
        let contents = contents.replace("etadata record", "");
        assert!(!contents.contains("s3cret") && !contents.contains("a record"), "{name}");
    }
    assert!(secured.run("admin", &format!("support-bundle --output {}", path("complete"))).err.contains("exists"));

    assert!(collect(&secured, "alice", "denied")["errors.txt"].contains("User:alice needs DescribeConfigs"));
    secured.broker.kill();
    let files = collect(&secured, "admin", "down");
    assert!(files["errors.txt"].contains("no broker at") && files.contains_key("logs/1-log"));
}
