//! `corelog group` and `corelog consume --group`.

use super::*;
use corelog_client::admin::{self, ConfigChange, Resource};
use corelog_client::client::{Client, ClientConfig};
use corelog_client::driver::Driver;
use corelog_client::group_member::{GroupConfig, GroupProtocol};
use corelog_client::share::{ShareConfig, ShareConsumer, ShareEvent};
use corelog_wire::api::describe_configs::GROUP_RESOURCE;
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;

#[test]
fn resumes_at_committed_offsets() {
    let cluster = Cluster::start();
    let topic = unique_name("group");
    let group = unique_name("group");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "3"]);
    fill(&cluster, &topic, 3, 10);
    let consume = |more: &[&str]| {
        let arguments = [&["consume", &topic, "--group", &group, "--exit"], more].concat();
        let out = cluster.run_ok(&arguments);
        let mut lines: Vec<String> = out.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(consume(&["--no-commit"]).len(), 30);
    assert_eq!(consume(&[]).len(), 30, "the first run should not commit");
    assert!(consume(&[]).is_empty(), "the second run should commit");
    cluster.run_ok_with(&["produce", &topic, "--partition", "1"], b"more\n");
    assert_eq!(consume(&["--assignor", "cooperative-sticky"]), ["more"]);

    let listed = cluster.run_ok(&["group", "list"]);
    assert!(listed.lines().any(|line| line == format!("{group}\tEmpty\tclassic\tconsumer")), "{listed}");
    let listed = cluster.json(&["group", "list", "--state", "empty"]);
    assert!(listed.as_array().unwrap().iter().any(|one| one["group"] == group.as_str() && one["state"] == "Empty"));
    let stable = cluster.run_ok(&["group", "list", "--state", "stable"]);
    assert!(!stable.contains(&group), "{stable}");

    cluster.run_ok_with(&["produce", &topic, "--partition", "2"], b"one\ntwo\n");
    let described = cluster.run_ok(&["group", "describe", &group]);
    let expected = [["0", "10", "10", "0"], ["1", "11", "11", "0"], ["2", "10", "12", "2"]];
    for (row, expected) in rows(&described).iter().zip(expected) {
        assert_eq!(
            (row[0], &row[1..5], &row[5..8]),
            (topic.as_str(), &expected[..], &["-", "-", "-"][..]),
            "{described}"
        );
    }
    let described = cluster.json(&["group", "describe", &group]);
    assert_eq!((&described["state"], &described["partitions"][2]["lag"]), (&"Empty".into(), &2.into()));
}

#[test]
fn queue_accepts_only_printed_records() {
    let cluster = Cluster::start();
    let topic = unique_name("queue");
    let group = unique_name("queue");
    cluster.run_ok(&["topic", "create", &topic]);
    fill(&cluster, &topic, 1, 10);
    cluster.run_ok(&["group", "reset-offsets", &group, "--queue", "--topic", &topic, "--to", "2", "--execute"]);
    let consume = |more: &[&str]| cluster.run_ok(&[&["consume", &topic, "--queue", &group], more].concat());
    assert_eq!(consume(&["--count", "3"]), "0-2\n0-3\n0-4\n");
    assert_eq!(rows(&cluster.run_ok(&["group", "describe", &group]))[0][1..5], ["0", "5", "10", "5"]);
    assert_eq!(consume(&["--exit"]).lines().count(), 5);
    cluster.run_ok(&["group", "reset-offsets", &group, "--all-topics", "--to", "-1", "--execute"]);
    assert_eq!(consume(&["--exit"]), "0-9\n");
    assert_eq!(cluster.run_ok(&["group", "delete-offsets", &group, "--topic", &topic]), format!("{topic}\t0\n"));
    assert_eq!(cluster.run_ok(&["group", "describe", &group]), "");
    cluster.run_ok(&["group", "delete", &group]);
}

#[test]
fn queue_is_ordered_by_key() {
    let cluster = Cluster::spawn(&[]);
    cluster.run_ok(&["topic", "create", "t"]);
    cluster.run_ok_with(&["produce", "t", "--key-separator", ":"], b"x:x1\nx:x2\nx:x3\ny:y1\ny:y2\n");
    cluster.run_ok(&["group", "reset-offsets", "g", "--queue", "--topic", "t", "--to", "0", "--execute"]);
    let out = cluster.run_ok(&["consume", "t", "--queue", "g", "--ordered", "key", "--exit"]);
    assert_eq!(out, "x1\ny1\nx2\ny2\nx3\n");
}

#[test]
fn queue_exit_waits_for_unavailable_records() {
    let cluster = Cluster::start();
    let topic = unique_name("queue");
    let group = unique_name("queue");
    cluster.run_ok(&["topic", "create", &topic]);
    fill(&cluster, &topic, 1, 2);
    cluster.run_ok(&["group", "reset-offsets", &group, "--queue", "--topic", &topic, "--to", "0", "--execute"]);

    // Another member locks the records, so that all fetches are empty.
    let mut driver = Driver::new(ClientConfig::new(vec![cluster.bootstrap.parse().unwrap()]));
    let mut holder = ShareConsumer::new(ShareConfig::new(&group, &topic, 1));
    corelog_harness::wait_until("the records are locked", || {
        driver.poll(Duration::from_millis(50));
        let (client, now) = driver.client_mut();
        let is_locked = matches!(holder.take_event(now, client), Some(ShareEvent::Acquired(_)));
        holder.set_paused(is_locked);
        holder.send(now, client);
        is_locked
    });

    let mut command = cluster.command(&["consume", &topic, "--queue", &group, "--exit"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut notices = BufReader::new(child.stderr.take().unwrap()).lines();
    let has_waited = notices.any(|line| line.unwrap().contains("has not finished partition 0"));
    assert!(has_waited, "the command stopped with two records in the queue");

    // Closing the connection releases the locks.
    drop(driver);
    assert!(wait_for_exit(&mut child).success());
    assert_eq!(text(&child.wait_with_output().unwrap().stdout), "0-0\n0-1\n");
}

#[test]
fn queue_exit_respects_the_group_configs() {
    let cluster = Cluster::start();
    let topic = unique_name("queue");
    let group = unique_name("queue");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "2"]);
    fill(&cluster, &topic, 1, 2);

    let mut driver = Driver::new(ClientConfig::new(vec![cluster.bootstrap.parse().unwrap()]));
    let value = Some("read_committed".to_owned());
    let change = ConfigChange { name: "share.isolation.level".to_owned(), operation: SET_OPERATION, value };
    let changes = vec![(Resource { kind: GROUP_RESOURCE, name: group.clone() }, vec![change])];
    let response = driver.call(admin::alter_configs(changes, false)).unwrap();
    assert!(admin::decode_alter_configs(&response).unwrap()[0].1.is_ok());

    let consume = || cluster.run_ok(&["consume", &topic, "--queue", &group, "--exit"]);
    assert_eq!(consume(), "", "a new group starts at the end");

    let mut producer = transactions::Producer::new(&cluster, &topic);
    producer.write("committed");
    producer.end(true);
    producer.write("open");
    assert_eq!(consume(), "committed\n");
}

#[test]
fn count_commits_only_printed_records() {
    let cluster = Cluster::start();
    let topic = unique_name("count");
    let group = unique_name("count");
    cluster.run_ok(&["topic", "create", &topic]);
    fill(&cluster, &topic, 1, 10);
    let some = |count: &str| cluster.run_ok(&["consume", &topic, "--group", &group, "--count", count]);
    assert_eq!(some("3"), "0-0\n0-1\n0-2\n");
    assert_eq!(some("2"), "0-3\n0-4\n");
    assert_eq!(cluster.run_ok(&["consume", &topic, "--group", &group, "--exit"]).lines().count(), 5);
    let other = unique_name("count");
    assert_eq!(cluster.run_ok(&["consume", &topic, "--group", &other, "--exit", "--from", "end"]), "");
    assert_eq!(
        cluster.run_ok(&["consume", &topic, "--group", &other, "--exit", "--from", "beginning"]),
        "",
        "the end offset should be committed"
    );
    let timed = unique_name("count");
    assert_eq!(cluster.run_ok(&["consume", &topic, "--group", &timed, "--exit", "--from", "@1h"]).lines().count(), 10);
}

#[test]
fn describes_member_and_commits_on_interrupt() {
    let cluster = Cluster::start();
    let topic = unique_name("member");
    let group = unique_name("member");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "2"]);
    fill(&cluster, &topic, 2, 5);
    let mut command = cluster.command(&["consume", &topic, "--group", &group, "--instance-id", "one"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    for _ in 0..10 {
        out.read_line(&mut line).unwrap();
    }
    assert_eq!(line.lines().count(), 10);
    let members = cluster.run_ok(&["group", "describe", &group, "--members"]);
    let cells = rows(&members);
    assert_eq!(cells.len(), 1, "{members}");
    assert!(cells[0][0].starts_with("one-"), "a static member's id begins with its name: {members}");
    assert_eq!((cells[0][1], cells[0][2]), ("one", "corelog"));
    assert_eq!((cells[0][3], cells[0][4]), ("127.0.0.1", format!("{topic}:0,1").as_str()), "{members}");
    let described = cluster.json(&["group", "describe", &group]);
    assert_eq!((&described["state"], &described["protocol"]), (&"Stable".into(), &"range".into()));
    assert_eq!(described["partitions"][1]["client"], "corelog");

    let reset = ["group", "reset-offsets", &group, "--topic", &topic, "--to", "earliest", "--execute"];
    cluster.assert_fails(
        &reset,
        1,
        "is Stable with 1 member (corelog at 127.0.0.1); stop its members before resetting",
    );
    cluster.assert_fails(&["group", "delete", &group], 1, "it is not empty; stop its members first");
    cluster.assert_fails(&["group", "delete-offsets", &group, "--topic", &topic], 1, "no committed offsets for topic");

    // Two simultaneous signals count as one.
    for signal in [Signal::SIGSTOP, Signal::SIGINT, Signal::SIGTERM, Signal::SIGCONT] {
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
    }
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
    let mut err = String::new();
    child.stderr.take().unwrap().read_to_string(&mut err).unwrap();
    assert_eq!(err, "");
    let committed = cluster.run_ok(&["group", "describe", &group]);
    let committed: Vec<String> = rows(&committed).iter().map(|row| row[2..5].join(" ")).collect();
    assert_eq!(committed, ["5 5 0", "5 5 0"], "printed records are committed on exit");
}

#[test]
fn reset_offsets_requires_execute() {
    let cluster = Cluster::start();
    let topic = unique_name("reset");
    let group = unique_name("reset");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "2"]);
    fill(&cluster, &topic, 2, 10);
    assert_eq!(cluster.run_ok(&["consume", &topic, "--group", &group, "--exit"]).lines().count(), 20);
    let reset = |arguments: &[&str]| {
        let result = cluster.run(&[&["group", "reset-offsets", &group], arguments].concat());
        assert_eq!(result.status, 0, "{arguments:?}: {}", result.err);
        let rows: Vec<String> = rows(&result.out).iter().map(|row| row[1..].join(" ")).collect();
        (rows, result.err)
    };
    let unconsumed_count =
        || cluster.run_ok(&["consume", &topic, "--group", &group, "--exit", "--no-commit"]).lines().count();
    let (rows, result) = reset(&["--topic", &topic, "--to", "earliest"]);
    assert_eq!(rows, ["0 10 0 -10", "1 10 0 -10"]);
    assert_eq!(result, "corelog: dry run; use --execute to set 2 offsets\n");
    assert_eq!(unconsumed_count(), 0, "a dry run changes nothing");
    let (rows, result) = reset(&["--all-topics", "--to", "earliest", "--execute"]);
    assert_eq!((rows.len(), result.as_str()), (2, ""));
    assert_eq!(unconsumed_count(), 20);
    let one = format!("{topic}:1");
    assert_eq!(reset(&["--topic", &one, "--to", "7", "--execute"]).0, ["1 0 7 7"]);
    assert_eq!(unconsumed_count(), 13);
    assert_eq!(reset(&["--topic", &one, "--to", "4711", "--execute"]).0, ["1 7 10 3"], "clamped to the log end");
    assert_eq!(reset(&["--topic", &topic, "--to", "-2", "--execute"]).0, ["0 0 8 8", "1 10 8 -2"]);
    assert_eq!(reset(&["--topic", &topic, "--to", "@1h"]).0, ["0 8 0 -8", "1 8 0 -8"]);
    assert_eq!(reset(&["--topic", &topic, "--to", "@2100-01-01"]).0, ["0 8 10 2", "1 8 10 2"]);
    assert_eq!(reset(&["--topic", &topic, "--to", "latest", "--execute"]).0, ["0 8 10 2", "1 8 10 2"]);
    assert_eq!(unconsumed_count(), 0);
    let json = cluster.json(&["group", "reset-offsets", &group, "--topic", &one, "--to", "3"]);
    assert_eq!((&json["executed"], &json["offsets"][0]["new"]), (&Value::Bool(false), &3.into()));

    // Resetting an unknown group creates it.
    let new = unique_name("reset");
    let result = cluster.run(&["group", "reset-offsets", &new, "--topic", &one, "--to", "9"]);
    assert!(result.status == 0 && result.err.contains(&format!("group {new} does not exist yet; dry run")));
    cluster.run_ok(&["group", "reset-offsets", &new, "--topic", &one, "--to", "9", "--execute"]);
    let described = cluster.run_ok(&["group", "describe", &new]);
    assert_eq!(
        self::rows(&described).iter().map(|row| &row[..8]).collect::<Vec<_>>(),
        [[topic.as_str(), "1", "9", "10", "1", "-", "-", "-"]]
    );
}

#[test]
fn deletes_groups_and_offsets() {
    let cluster = Cluster::start();
    let topic = unique_name("delete");
    let group = unique_name("delete");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "3"]);
    fill(&cluster, &topic, 3, 2);
    cluster.run_ok(&["consume", &topic, "--group", &group, "--exit"]);
    let out = cluster.run_ok(&["group", "delete-offsets", &group, "--topic", &format!("{topic}:0,2")]);
    assert_eq!(out, format!("{topic}\t0\n{topic}\t2\n"));
    assert_eq!(rows(&cluster.run_ok(&["group", "describe", &group])).len(), 1);
    let json = cluster.json(&["group", "delete-offsets", &group, "--topic", &topic]);
    assert_eq!(json["deleted"][0]["partition"], 1);

    cluster.run_ok(&["group", "reset-offsets", &group, "--topic", &topic, "--to", "latest", "--execute"]);
    let missing = unique_name("missing");
    let result = cluster.run(&["group", "delete", &missing, &group]);
    assert_eq!((result.status, result.out), (1, format!("{group}\n")), "the other is deleted");
    assert!(result.err.starts_with(&format!("corelog: group {missing} does not exist")), "{}", result.err);
    assert_eq!(cluster.run_ok(&["group", "delete", &missing, "--if-exists"]), "");
    let listed = cluster.run_ok(&["group", "list"]);
    assert!(!listed.contains(&group), "{listed}");
    cluster.assert_fails(&["group", "describe", &group], 1, &format!("group {group} does not exist"));
}

#[test]
fn group_errors() {
    let cluster = Cluster::start();
    let topic = unique_name("errors");
    let group = unique_name("errors");
    cluster.run_ok(&["topic", "create", &topic]);
    let near = format!("{group}s");
    cluster.run_ok(&["group", "reset-offsets", &near, "--topic", &topic, "--to", "0", "--execute"]);
    let one = format!("{topic}:1");
    for (arguments, status, expected_text) in [
        (
            &["group", "describe", &group][..],
            1,
            format!("group {group} does not exist; did you mean {near}? see `corelog"),
        ),
        (&["group", "reset-offsets", &group, "--all-topics", "--to", "0"], 1, format!("group {group} does not exist")),
        (
            &["group", "reset-offsets", &near, "--topic", &one, "--to", "0"],
            1,
            "has no partition 1 (partition count: 1)".to_owned(),
        ),
        (
            &["group", "reset-offsets", &near, "--topic", "nowhere", "--to", "0"],
            1,
            "topic nowhere does not exist".to_owned(),
        ),
        (&["group", "reset-offsets", &near, "--to", "0"], 2, "--topic".to_owned()),
        (&["group", "reset-offsets", &near, "--all-topics"], 2, "--to".to_owned()),
        (
            &["group", "delete-offsets", &near, "--topic", "nowhere"],
            1,
            "has no committed offsets for topic nowhere".to_owned(),
        ),
        (&["group", "list", "--state", "busy"], 2, "unknown group state".to_owned()),
        (&["consume", &topic, "--group", &group, "--partition", "0"], 2, "cannot be used with".to_owned()),
        (&["consume", &topic, "--group", &group, "--from", "7"], 2, "use `corelog group reset-offsets`".to_owned()),
        (&["consume", &topic, "--group", &group, "--assignor", "fair"], 2, "expected range, roundrobin or".to_owned()),
        (&["consume", &topic, "--instance-id", "a"], 2, "--group".to_owned()),
    ] {
        let result = cluster.run(arguments);
        assert_eq!((result.status, result.out.as_str()), (status, ""), "{arguments:?}: {}", result.err);
        assert!(result.err.contains(&expected_text), "{arguments:?}: {}", result.err);
    }
}

#[test]
fn manages_groups_of_the_consumer_protocol() {
    manages_modern_group("consumer", GroupProtocol::Consumer { member_id: "first".into() });
}

#[test]
fn manages_streams_groups() {
    manages_modern_group("streams", GroupProtocol::Streams { member_id: "first".into(), process_id: "p".into() });
}

fn manages_modern_group(kind: &str, protocol: GroupProtocol) {
    let cluster = Cluster::start();
    let topic = unique_name("modern");
    let group = unique_name("modern");
    cluster.run_ok(&["topic", "create", &topic, "--partitions", "2"]);
    fill(&cluster, &topic, 2, 5);
    let mut driver = Driver::new(ClientConfig::new(vec![cluster.bootstrap.parse().unwrap()]));
    driver.client_mut().0.join_group(GroupConfig { protocol, ..GroupConfig::new(&group, vec![topic.clone()]) });
    let is_settled = |client: &Client| client.is_group_stable() && client.group_partitions().count() == 2;
    driver.until(WAIT_MAX, |client| is_settled(client).then_some(())).unwrap();

    assert!(cluster.run_ok(&["group", "list", "--type", kind]).contains(&format!("{group}\tStable\t{kind}")));
    assert!(!cluster.run_ok(&["group", "list", "--type", "classic,share"]).contains(&group));
    let members = cluster.run_ok(&["group", "describe", &group, "--members"]);
    assert_eq!((rows(&members)[0][0], rows(&members)[0][4]), ("first", &*format!("{topic}:0,1")));
    let reset = ["group", "reset-offsets", &group, "--topic", &topic, "--to", "latest", "--execute"];
    for refused in [&reset[..], &["group", "delete", &group]] {
        let output = cluster.command(refused).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("stop its members"), "{output:?}");
    }

    let (client, now) = driver.client_mut();
    client.leave_group(now, WAIT_MAX);
    driver.until(WAIT_MAX, |client| client.is_out_of_group().then_some(())).unwrap();
    cluster.run_ok(&reset);
    let described = cluster.json(&["group", "describe", &group]);
    assert!(described["state"] == "Empty" && described["epoch"].as_i64() >= Some(3), "{described}");
    assert_eq!(described["partitions"][1]["committed"], 5);
    cluster.run_ok(&["group", "delete", &group]);
    assert!(!cluster.run_ok(&["group", "list"]).contains(&group));
}
