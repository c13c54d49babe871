//! The schema registry on real brokers. `tools/services/registry/tests` covers its API.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_harness::broker::{Broker, Options};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{WAIT_MAX, by_tier, poll, wait_until};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::gateway::url_of;
use crate::multi_node::{await_status, run_noisy};

/// A client of one node's registry.
#[derive(Clone)]
struct Registry {
    agent: ureq::Agent,
    url: String,
    user: Option<&'static str>,
}

impl Registry {
    fn new(url: &str) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false).timeout_global(Some(WAIT_MAX));
        Self { agent: config.proxy(None).build().into(), url: url.trim_end_matches('/').to_owned(), user: None }
    }

    fn of(broker: &Broker) -> Self {
        Self::new(&url_of(broker, "schema registry"))
    }

    /// Sends a request such as `GET /subjects`. Returns `None` if the node is down or asks for a retry.
    fn try_send(&self, line: &str, body: &Value) -> Option<(u16, Value)> {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = ureq::http::Request::builder().method(method).uri(format!("{}{path}", self.url));
        if let Some(user) = self.user {
            request = request.header("authorization", format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:p"))));
        }
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut response =
            self.agent.run(request.header("content-type", "application/json").body(body).unwrap()).ok()?;
        let text = response.body_mut().read_to_string().ok()?;
        Some((response.status().as_u16(), serde_json::from_str(&text).unwrap())).filter(|(status, _)| *status != 503)
    }

    #[track_caller]
    fn send(&self, line: &str, body: &Value, expected: u16) -> Value {
        let (status, response) = poll(WAIT_MAX, || self.try_send(line, body)).expect("the registry is unavailable");
        assert_eq!(status, expected, "{line}: {response}");
        response
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.send(&format!("GET {path}"), &Value::Null, 200)
    }

    #[track_caller]
    fn register(&self, subject: &str, doc: &str, expected: u16) -> Value {
        self.send(&format!("POST /subjects/{subject}/versions"), &documented(doc), expected)
    }
}

fn documented(doc: &str) -> Value {
    json!({"schema": json!({"type": "record", "name": "R", "doc": doc, "fields": []}).to_string()})
}

fn options() -> Options {
    Nodes::small().argument("--schema-registry=127.0.0.1:0")
}

fn run(cli: &Cluster, command: &str) -> String {
    run_noisy(cli, &command.split(' ').collect::<Vec<_>>()).out
}

#[test]
fn schemas_survive_a_kill_and_go_with_their_topic() {
    let mut broker = options().start();
    let registry = Registry::of(&broker);
    assert_eq!(registry.get("/subjects"), json!([]));
    assert_eq!(run(&Cluster::external(broker.bootstrap()), "topic list"), "");

    // Its record exceeds the default limit on a batch.
    let large = "\"".repeat(400_000);
    assert_eq!([&large, "small"].map(|doc| registry.register("s", doc, 200)["id"].clone()), [1, 2]);
    let configs = &Cluster::external(broker.bootstrap()).json(&["topic", "describe", "_schemas"])[0]["configs"];
    assert_eq!([&configs["cleanup.policy"], &configs["corelog.conditional.produce"]], ["compact", "true"]);

    broker.kill();
    broker.restart();
    let registry = Registry::of(&broker);
    assert_eq!(registry.get("/schemas/ids/1/schema")["doc"], large);

    run(&Cluster::external(broker.bootstrap()), "topic delete _schemas --yes");
    assert_eq!(registry.get("/subjects"), json!([]));
    assert_eq!(registry.register("t", "new", 200)["id"], 1);
}

#[test]
fn the_acls_of_the_topic_apply() {
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required user_owner=\"p\" user_writer=\"p\" \
                 user_reader=\"p\" user_describer=\"p\" user_nobody=\"p\";";
    let broker = options()
        .set("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0")
        .set("sasl.enabled.mechanisms", "PLAIN")
        .set("listener.name.sasl_plaintext.plain.sasl.jaas.config", users)
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("super.users", "User:ANONYMOUS")
        .start();
    let cli = Cluster::external(broker.bootstrap());
    let grants =
        [("owner", "all"), ("writer", "read"), ("writer", "write"), ("reader", "read"), ("describer", "describe")];
    for (user, operation) in grants {
        run(&cli, &format!("acl add --principal {user} --topic _schemas --operation {operation}"));
    }
    let anonymous = Registry::of(&broker);
    let [owner, writer, reader, describer, nobody] =
        ["owner", "writer", "reader", "describer", "nobody"].map(|it| Registry { user: Some(it), ..anonymous.clone() });

    assert!(writer.register("s", "1", 403)["message"].as_str().unwrap().contains("Create"));
    owner.register("s", "1", 200);
    writer.register("s", "2", 200);
    reader.register("s", "2", 200);
    assert!(reader.register("s", "3", 403)["message"].as_str().unwrap().contains("Write"));

    // The node has these schemas in memory.
    reader.get("/schemas/ids/1");
    for line in ["GET /schemas/ids/1", "GET /subjects", "GET /config"] {
        anonymous.send(line, &Value::Null, 401);
        assert_eq!([&describer, &nobody].map(|it| it.send(line, &Value::Null, 403)["error_code"].clone()), [40301; 2]);
    }
    assert_eq!(nobody.get("/associations/resources/-/orders"), json!([]));

    run(&cli, "acl remove --principal reader --yes");
    wait_until("the revocation", || reader.try_send("GET /schemas/ids/1", &Value::Null).is_some_and(|it| it.0 == 403));
}

#[test]
fn a_migration_keeps_the_ids() {
    // Karapace 6.2 writes these records, without expected offsets.
    let source = Cluster::spawn(&[]);
    run(&source, "topic create _schemas --config cleanup.policy=compact");
    let key = json!({"keytype": "SCHEMA", "subject": "s", "version": 3, "magic": 1});
    let value =
        json!({"subject": "s", "version": 3, "id": 41, "schema": documented("old")["schema"], "deleted": false});
    source.run_ok_with(&["produce", "_schemas", "--key-separator", "|"], format!("{key}|{value}\n").as_bytes());

    let broker = options().start();
    let target = Cluster::external(broker.bootstrap());
    let registry = Registry::of(&broker);
    assert_eq!(registry.get("/subjects"), json!([]));

    run(&target, &format!("migrate --from {} --verify", source.bootstrap));
    assert_eq!(registry.register("s", "old", 200)["id"], 41);
    assert_eq!(registry.register("s", "new", 422)["error_code"], 42205);

    run(&target, &format!("migrate --from {} --cutover --idle 10ms", source.bootstrap));
    let registered = registry.register("s", "new", 200);
    assert_eq!([&registered["id"], &registered["version"]], [42, 4]);
    assert_eq!(target.json(&["topic", "describe", "_schemas"])[0]["configs"]["corelog.conditional.produce"], "true");
}

#[test]
fn a_fail_back_replaces_diverged_schemas() {
    let brokers = [options().start(), options().start()];
    let [east, west] = brokers.each_ref().map(|broker| Cluster::external(broker.bootstrap()));
    let [former, primary] = brokers.each_ref().map(Registry::of);
    former.register("s", "common", 200);
    run(&west, &format!("mirror --from {} --verify", east.bootstrap));
    run(&west, "mirror --fail-over");
    assert_eq!(former.register("s", "diverged", 200)["id"], primary.register("s", "new", 200)["id"]);

    for mode in ["--fail-back --idle 10ms", "--verify"] {
        run(&east, &format!("mirror --from {} {mode}", west.bootstrap));
    }
    assert_eq!(former.get("/subjects/s/versions/2"), primary.get("/subjects/s/versions/2"));
}

/// Stops the writers even if the test fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn concurrent_registrations_survive_node_kills() {
    // Each node has its own loopback address, so one reserved port serves all.
    let reserved = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut nodes = Nodes::new(3, Nodes::small());
    let registries = [1, 2, 3].map(|id| {
        let address = format!("{}:{}", nodes.address(id).ip(), reserved.local_addr().unwrap().port());
        nodes.spawn(id, nodes.options(id).argument(&format!("--schema-registry={address}")));
        Registry::new(&format!("http://{address}"))
    });
    nodes.wait_ready();
    let cli = Cluster::external(nodes.bootstrap());
    await_status(&cli, |status| status["voters"] == json!([1, 2, 3]));

    let docs_by_id = Mutex::new(BTreeMap::new());
    let is_done = AtomicBool::new(false);
    let write = |writer: usize| {
        for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let doc = format!("{writer}-{number}");
            let line = format!("POST /subjects/s{}/versions", number % 4);
            let mut candidates = registries.iter().cycle().skip(writer);
            let (status, body) = poll(WAIT_MAX, || candidates.next()?.try_send(&line, &documented(&doc))).unwrap();
            assert_eq!(status, 200, "{body}");

            let id = body["id"].as_i64().unwrap();
            assert_eq!(docs_by_id.lock().unwrap().insert(id, doc.clone()), None, "the id {id} has two schemas");
            for registry in &registries {
                if let Some((_, schema)) = registry.try_send(&format!("GET /schemas/ids/{id}/schema"), &Value::Null) {
                    assert_eq!(schema["doc"], doc, "{}: {schema}", registry.url);
                }
            }
        }
    };

    let partition = || cli.json(&["topic", "describe", "_schemas"])[0]["partitions"][0].clone();
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        let writers = [0, 1, 2, 3].map(|writer| scope.spawn(move || write(writer)));
        let await_progress = || {
            let count = || docs_by_id.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).len();
            let goal = count() + 20;
            wait_until("more registrations", || count() >= goal || writers.iter().any(|it| it.is_finished()));
        };
        for _ in 0..by_tier(2, 2, 10) {
            await_progress();
            wait_until("three replicas in sync", || partition()["isr"].as_array().is_some_and(|isr| isr.len() == 3));
            let leader = partition()["leader"].as_i64().unwrap() as i32;
            nodes.node_mut(leader).kill();
            await_progress();
            nodes.restart(leader);
        }
    });

    // A retry of a registration that succeeded must not have added a version.
    let expected: Vec<_> = docs_by_id.into_inner().unwrap().into_iter().collect();
    for registry in &registries {
        let mut listed = Vec::new();
        while let Value::Array(page) = registry.get(&format!("/schemas?offset={}", listed.len()))
            && !page.is_empty()
        {
            listed.extend(page.iter().map(|version| {
                let schema: Value = serde_json::from_str(version["schema"].as_str().unwrap()).unwrap();
                (version["id"].as_i64().unwrap(), schema["doc"].as_str().unwrap().to_owned())
            }));
        }
        listed.sort();
        assert_eq!(listed, expected);
    }

    // Without a quorum, the topic has no leader that could be asked.
    let leader = partition()["leader"].as_i64().unwrap() as i32;
    let survivor = leader % 3 + 1;
    for id in [survivor % 3 + 1, leader] {
        nodes.node_mut(id).kill();
    }
    assert_eq!(registries[survivor as usize - 1].get("/schemas/ids/1/schema")["doc"], expected[0].1);
}

#[test]
fn the_benchmark_removes_its_schemas() {
    let broker = options().start();
    let registry = Registry::of(&broker);
    let command = format!("bench registry --url {} --versions 1500 --warm-up 0 --duration 0.1 --json", registry.url);
    let outcome: Value = serde_json::from_str(&run(&Cluster::external(broker.bootstrap()), &command)).unwrap();
    assert!(outcome["metrics"]["look-ups/s"].as_f64().unwrap() > 0.0, "{outcome}");
    assert_eq!(registry.get("/subjects?deleted=true"), json!([]));
}
