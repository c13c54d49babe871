//! The HTTP gateway on real brokers, and the server and logins that it shares with the schema registry.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_harness::broker::{Broker, Options, new_work_dir};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{WAIT_MAX, poll, wait_until};
use serde_json::{Value, json};

use crate::broker::text;
use crate::cluster::Cluster;
use crate::console::{AUTHORIZER, Page, basic, exchange, run};
use crate::tls::Certificates;

const JSON: &str = "application/vnd.kafka.json.v2+json";
const BINARY: &str = "application/vnd.kafka.binary.v2+json";

fn options() -> Options {
    Nodes::small().argument("--http-gateway=127.0.0.1:0")
}

/// Returns the URL of a service in the ready line.
pub(crate) fn url_of(broker: &Broker, service: &str) -> String {
    let label = format!("{service} at ");
    broker.stdout().split("; ").find_map(|part| part.strip_prefix(&label)).unwrap().to_owned()
}

#[derive(Clone, Copy)]
struct Gateway(SocketAddr);

impl Gateway {
    fn of(broker: &Broker) -> Self {
        Self(url_of(broker, "HTTP gateway").strip_prefix("http://").unwrap().parse().unwrap())
    }

    fn get_as(self, format: &str, path: &str) -> Page {
        exchange(self.0, &format!("GET {path}"), &format!("Accept: {format}\r\n"), "")
    }

    #[track_caller]
    fn get(self, path: &str) -> Value {
        ok(&self.get_as(JSON, path))
    }

    fn post(self, format: &str, path: &str, records: Value) -> Page {
        let body = json!({"records": records}).to_string();
        exchange(self.0, &format!("POST {path}"), &format!("Content-Type: {format}\r\n"), &body)
    }

    /// Returns the partition and offset of each record, or else its error code.
    #[track_caller]
    fn produce(self, path: &str, records: Value) -> Value {
        let position = |it: &Value| match &it["error_code"] {
            Value::Null => json!([it["partition"], it["offset"]]),
            code => code.clone(),
        };
        ok(&self.post(JSON, path, records))["offsets"].as_array().unwrap().iter().map(position).collect()
    }
}

#[track_caller]
fn ok(page: &Page) -> Value {
    assert_eq!(page.status, 200, "{page:?}");
    serde_json::from_str(&page.body).unwrap()
}

/// Returns the status and the error code.
fn error(page: &Page) -> (u16, u64) {
    let body: Value = serde_json::from_str(&page.body).unwrap();
    assert!(body["message"].is_string(), "{page:?}");
    (page.status, body["error_code"].as_u64().unwrap())
}

fn column(records: &Value, name: &str) -> Value {
    records.as_array().unwrap().iter().map(|record| record[name].clone()).collect()
}

#[test]
fn the_commands_of_the_readme_work() {
    let broker = options().start();
    let commands = include_str!("../../../README.md").replace("\\\n", "");
    let commands = commands.lines().filter(|line| line.starts_with("curl ") && line.contains("localhost:8082"));
    let address = Gateway::of(&broker).0.to_string();
    let run = |line: &str| {
        let mut shell = Command::new("sh");
        let output =
            shell.args(["-c", &line.replace("localhost:8082", &address)]).env("no_proxy", "*").output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };

    let [produced, read] = &commands.map(run).collect::<Vec<_>>()[..] else { panic!("expected two commands") };
    assert_eq!(produced["offsets"], json!([{"partition": 0, "offset": 0, "error_code": null, "error": null}]));
    assert_eq!(column(read, "value"), json!([{"text": "hello"}]));
}

/// The paths, parameters and media types are those of Confluent's REST Proxy v2 and of Redpanda 26.2.
#[test]
fn records_and_metadata() {
    let broker = options().start();
    let gateway = Gateway::of(&broker);
    let cli = Cluster::external(broker.bootstrap());
    cli.run_ok(&["topic", "create", "t", "--partitions", "3", "--config", "retention.ms=-1"]);

    let records =
        json!([{"value": {"a": 1}, "partition": 1}, {"key": "k", "partition": 2}, {"value": "é", "partition": 1}]);
    assert_eq!(gateway.produce("/topics/t", records), json!([[1, 0], [2, 0], [1, 1]]));
    ok(&gateway.post(BINARY, "/topics/t/partitions/1", json!([{"key": "aw==", "value": "/wA="}])));
    let consumed = cli.run_ok(&["consume", "t", "-p", "1", "--count", "2", "--format", "%K %s\\n"]);
    assert_eq!(consumed, "-1 {\"a\":1}\n-1 \"é\"\n");

    // A JSON response ends before a record that is not JSON.
    let page = gateway.get_as(JSON, "/topics/t/partitions/1/records?offset=0&timeout=1000&max_bytes=100000");
    assert_eq!(column(&ok(&page), "value"), json!([{"a": 1}, "é"]));
    assert!(page.head.contains("corelog-next-offset: 2") && page.head.contains(JSON), "{page:?}");
    assert_eq!(error(&gateway.get_as(JSON, "/topics/t/partitions/1/records?offset=2")), (406, 40601));
    let mut binary = ok(&gateway.get_as("*/*", "/topics/t/partitions/1/records?offset=2"));
    assert!(binary[0].as_object_mut().unwrap().remove("timestamp").unwrap().as_i64().unwrap() > 0);
    assert_eq!(binary, json!([{"topic": "t", "partition": 1, "offset": 2, "key": "aw==", "value": "/wA="}]));
    assert_eq!(column(&gateway.get("/topics/t/partitions/1/records?max_bytes=0"), "offset"), json!([0]));
    assert_eq!(gateway.get("/topics/t/partitions/1/records?offset=3&timeout=50"), json!([]));

    assert_eq!(gateway.get("/brokers"), json!({"brokers": [1]}));
    assert_eq!(gateway.get("/topics"), json!(["t"]));
    let partition = json!({"partition": 2, "leader": 1, "replicas": [{"broker": 1, "leader": true, "in_sync": true}]});
    let topic = gateway.get("/topics/t");
    assert_eq!((&topic["configs"]["retention.ms"], &topic["partitions"][2]), (&json!("-1"), &partition));
    assert_eq!(gateway.get("/topics/t/partitions"), topic["partitions"]);
    assert_eq!(gateway.get("/topics/t/partitions/2"), partition);
    assert_eq!(gateway.get("/topics/t/partitions/1/offsets"), json!({"beginning_offset": 0, "end_offset": 3}));

    // A key has the partition that other producers give it.
    let lines: String = (0..20).map(|key| format!("{key}:cli\n")).collect();
    cli.run_ok(&["topic", "create", "keyed", "--partitions", "5"]);
    cli.run_ok_with(&["produce", "keyed", "-k", ":"], lines.as_bytes());
    gateway.produce("/topics/keyed", (0..20).map(|key| json!({"key": key})).collect());
    let placed = cli.run_ok(&["consume", "keyed", "--exit", "--format", "%k %p\\n"]);
    assert_eq!((placed.lines().count(), std::collections::BTreeSet::from_iter(placed.lines()).len()), (40, 20));
}

/// The stored bytes and the error codes are those of Confluent REST Proxy 8.3.1.
#[test]
fn records_with_schemas() {
    let broker = Nodes::small()
        .set("corelog.http.gateway.listener", "127.0.0.1:0")
        .set("corelog.schema.registry.listener", "127.0.0.1:0")
        .start();
    let gateway = Gateway::of(&broker);
    let media_type = |format: &str| format!("application/vnd.kafka.{format}.v2+json");
    let post = |format: &str, topic: &str, body: Value| {
        let headers = format!("Content-Type: {}\r\n", media_type(format));
        exchange(gateway.0, &format!("POST /topics/{topic}"), &headers, &body.to_string())
    };

    let avro =
        r#"{"type":"record","name":"U","fields":[{"name":"n","type":"string"},{"name":"o","type":["null","int"]}]}"#;
    let protobuf = "syntax = 'proto3'; message A { string first_name = 1; int64 n = 2; }";
    let cases: [(_, _, _, &[u8]); 3] = [
        ("avro", avro, json!({"n": "a", "o": {"int": 1}}), b"\x02a\x02\x02"),
        ("protobuf", protobuf, json!({"firstName": "a", "n": "3"}), b"\0\x0a\x01a\x10\x03"),
        ("jsonschema", r#"{"required":["a"]}"#, json!({"a": 1}), br#"{"a":1}"#),
    ];
    for ((format, schema, value, stored), id) in cases.into_iter().zip(1..) {
        // Records that do not match register nothing, and so use no id.
        let mismatch = json!({"key_schema": schema, "records": [{"key": value}, {"key": {"other": 1}}]});
        assert_eq!(error(&post(format, format, mismatch)), (400, 400));

        let response = ok(&post(format, format, json!({"value_schema": schema, "records": [{"value": value}]})));
        assert_eq!([&response["key_schema_id"], &response["value_schema_id"]], [&Value::Null, &json!(id)]);
        ok(&post(format, format, json!({"value_schema_id": id, "records": [{"value": value}, {}]})));

        let path = format!("/topics/{format}/partitions/0/records");
        let binary = BASE64_STANDARD.encode([&[0, 0, 0, 0, id], stored].concat());
        assert_eq!(column(&ok(&gateway.get_as(BINARY, &path)), "value"), json!([binary, binary, null]));
        assert_eq!(column(&ok(&gateway.get_as(&media_type(format), &path)), "value"), json!([value, value, null]));
    }

    for (members, code) in [
        (json!({"records": [{"key": 1}]}), 42201),
        (json!({"records": [{"value": 1}]}), 42202),
        (json!({"value_schema": "nonsense", "records": [{"value": 1}]}), 42205),
        (json!({"value_schema": "\"int\"", "records": [{"value": 1}]}), 42207),
        (json!({"value_schema_id": 99, "records": [{"value": 1}]}), 42207),
        (json!({"key_schema_id": 1, "records": [{"key": 1}]}), 42207),
    ] {
        assert_eq!(error(&post("avro", "avro", members.clone())), (422, code), "{members}");
    }
    assert_eq!(error(&gateway.get_as(&media_type("avro"), "/topics/protobuf/partitions/0/records")), (406, 40601));

    // Each context has its own ids, so the topic's subject decides which schema has the id 2.
    let registry = url_of(&broker, "schema registry").trim_start_matches("http://").parse().unwrap();
    let register = |subject: &str, body: Value| {
        let request = format!("POST /subjects/:.team:{subject}/versions");
        ok(&exchange(registry, &request, "Content-Type: application/json\r\n", &body.to_string()))["id"].clone()
    };
    register("suit", json!({"schema": r#"{"type":"enum","name":"Suit","symbols":["A","B"]}"#}));
    let references = json!([{"name": "Suit", "subject": "suit", "version": 1}]);
    assert_eq!(register("cards-value", json!({"schema": r#"["null","Suit"]"#, "references": references})), 2);

    ok(&gateway.post(BINARY, "/topics/cards", json!([{"value": BASE64_STANDARD.encode([0, 0, 0, 0, 2, 2, 2])}])));
    let records = ok(&gateway.get_as(&media_type("avro"), "/topics/cards/partitions/0/records"));
    assert_eq!(column(&records, "value"), json!([{"Suit": "B"}]));
}

#[test]
fn load_balancers_pages_and_prometheus_are_served() {
    let base =
        options().argument("--schema-registry=127.0.0.1:0").set("corelog.http.allowed.origins", "http://ui.example");
    let broker = base.clone().metrics().start();
    let registry = url_of(&broker, "schema registry").strip_prefix("http://").unwrap().parse().unwrap();
    let gateway = Gateway::of(&broker);

    for (address, list) in [(registry, "/subjects"), (gateway.0, "/topics")] {
        for line in ["HEAD /", "GET /", "POST /", "OPTIONS /"] {
            assert_eq!(
                exchange(address, line, "Host: balancer.example\r\nConnection: close\r\n", "").status,
                200,
                "{line}"
            );
        }
        let head = exchange(address, &format!("HEAD {list}"), "Connection: close\r\n", "");
        assert_eq!((head.status, &*head.body), (200, ""));

        for method in ["OPTIONS", "GET"] {
            let headers = "Origin: http://ui.example\r\nAccept: application/json\r\n";
            let page = exchange(address, &format!("{method} {list}"), headers, "");
            assert!(page.head.contains("access-control-allow-origin: http://ui.example"), "{page:?}");
            assert!(page.head.contains("content-type: application/json"), "{page:?}");
        }
        assert_eq!(exchange(address, &format!("GET {list}"), "Origin: http://other.example\r\n", "").status, 403);
    }
    let scope = ok(&exchange(registry, "GET /v1/metadata/id", "", ""));
    assert!(broker.stdout().contains(scope["scope"]["clusters"]["kafka-cluster"].as_str().unwrap()));

    gateway.produce("/topics/t", json!([{"value": 1}, {"value": 2}]));
    let page = corelog_harness::broker::http_get(broker.metrics(), "/metrics").unwrap();
    for series in [
        "corelog_http_responses_total{service=\"registry\",status=\"403\"} 1",
        "corelog_http_request_seconds_count{service=\"gateway\",kind=\"write\"} 4",
        "corelog_gateway_written_records_total 2",
        "corelog_registry_schemas 0",
    ] {
        assert!(page.contains(series), "{series}");
    }

    // A health check has no credentials.
    let secured = base
        .set("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0")
        .set("sasl.enabled.mechanisms", "SCRAM-SHA-256")
        .start();
    let status = |line| exchange(Gateway::of(&secured).0, line, "", "").status;
    assert_eq!([status("GET /"), status("GET /topics")], [200, 401]);
}

#[test]
fn more_clients_than_connections_are_all_served() {
    // This allows 512 connections.
    let broker = options().after("ulimit -n 4096").start();
    let connect = |_| {
        let stream = TcpStream::connect(Gateway::of(&broker).0).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        write!(&stream, "GET /brokers HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        stream
    };
    let is_kept_alive = |stream: &TcpStream| {
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], "HTTP/1.1 200 OK");
        !head.iter().any(|line| line == "Connection: close")
    };

    // Checked alone: in a burst, the gateway may be crowded whenever it responds.
    assert!(is_kept_alive(&connect(0)));

    // Only those that are kept alive stay open, and the others close when they are told to.
    let mut kept: Vec<_> = (0..800).map(connect).collect();
    kept.retain(is_kept_alive);

    // On a slow machine, some have been idle for long enough to be evicted, and others took their place.
    kept.retain_mut(|stream| {
        stream.set_nonblocking(true).unwrap();
        stream.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    });
    assert!(kept.len() <= 384, "{}", kept.len());
}

#[test]
fn reads_wait_for_records_and_leave_threads_for_writes() {
    let broker = options().start();
    let gateway = Gateway::of(&broker);
    run(&broker.bootstrap(), "topic create t");

    // More reads than the gateway has threads. Those beyond its limit return at once.
    let empty = AtomicUsize::new(0);
    let read = || {
        let records = gateway.get("/topics/t/partitions/0/records?offset=0&timeout=10000");
        empty.fetch_add(usize::from(records == json!([])), Ordering::Relaxed);
    };
    thread::scope(|scope| {
        for _ in 0..40 {
            scope.spawn(read);
        }
        wait_until("the surplus reads have returned", || empty.load(Ordering::Relaxed) >= 24);
        assert_eq!(gateway.produce("/topics/t", json!([{"value": 1}])), json!([[0, 0]]));
    });
    assert!(empty.into_inner() < 40, "no read waited for the record");
}

#[test]
fn errors_are_reported_per_request_and_per_record() {
    let broker = options().set("auto.create.topics.enable", "false").start();
    let gateway = Gateway::of(&broker);
    run(&broker.bootstrap(), "topic create t --partitions 2 --config max.message.bytes=1000");
    run(&broker.bootstrap(), "topic create compacted --config cleanup.policy=compact");

    let one = || json!([{"value": 1}]);
    for (page, expected) in [
        (gateway.post(JSON, "/topics/missing", one()), (404, 40401)),
        (gateway.post(JSON, "/topics/a%20b", one()), (404, 40401)),
        (gateway.post(JSON, "/topics/t/partitions/2", one()), (404, 40402)),
        (gateway.post(JSON, "/topics/t", json!([{"value": 1}, {"partition": -1}])), (404, 40402)),
        (gateway.post("application/json", "/topics/t", one()), (415, 415)),
        (gateway.post(BINARY, "/topics/t", json!([{"value": "AA=="}, {"value": 1}])), (422, 422)),
        (gateway.post(JSON, "/consumers/g", one()), (404, 404)),
        (gateway.post(JSON, "/brokers", one()), (405, 405)),
        (gateway.get_as(JSON, "/topics/missing/partitions/0/records"), (404, 40401)),
        (gateway.get_as(JSON, "/topics/t/partitions/x/offsets"), (404, 40402)),
        (gateway.get_as(JSON, "/topics/t/partitions/0/records?offset=1"), (400, 40002)),
        (gateway.get_as(JSON, "/topics/t/partitions/0/records?ofset=0"), (400, 400)),
        (gateway.get_as("text/html", "/topics/t/partitions/0/records"), (406, 40601)),
    ] {
        assert_eq!(error(&page), expected, "{page:?}");
    }

    // The offsets show that none of those requests has written anything.
    let records = json!([{"value": "x".repeat(2000), "partition": 1}, {"value": 1, "partition": 0}]);
    assert_eq!(gateway.produce("/topics/t", records), json!([50002, [0, 0]]));
    assert_eq!(gateway.produce("/topics/t/partitions/1", one()), json!([[1, 0]]));
    // As for the Java client 4.4.0 and librdkafka 2.16.0, a refused record fails its batch.
    assert_eq!(gateway.produce("/topics/compacted", json!([{"key": 1}, {"value": 1}])), json!([50002, 50002]));

    // The gateway's client still knows the old topic.
    run(&broker.bootstrap(), "topic alter t --partitions 3");
    assert_eq!(gateway.produce("/topics/t/partitions/2", one()), json!([[2, 0]]));
    run(&broker.bootstrap(), "topic delete t");
    assert_eq!(gateway.produce("/topics/t", one()), json!([40401]));
    assert_eq!(error(&gateway.post(JSON, "/topics/t", one())), (404, 40401));
}

/// Reads the status of a response.
fn status(stream: &TcpStream) -> String {
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    BufReader::new(stream).lines().next().unwrap().unwrap()[9..12].to_owned()
}

#[test]
fn bodies_and_connections_are_limited() {
    // This allows 128 connections.
    let broker = options().after("ulimit -n 1024").start();
    let gateway = Gateway::of(&broker);
    let connect = |head: &str| {
        let mut stream = TcpStream::connect(gateway.0).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        write!(stream, "POST /topics/t HTTP/1.1\r\nHost: localhost\r\nContent-Type: {JSON}\r\n{head}\r\n\r\n").unwrap();
        stream
    };

    assert_eq!(status(&connect("Content-Length: 8388609")), "413");
    let mut chunked = connect("Transfer-Encoding: chunked");
    write!(chunked, "800001\r\n{}", " ".repeat(0x80_0001)).unwrap();
    assert_eq!(status(&chunked), "413");

    // Eight of these bodies fill the memory. They give way to smaller ones.
    let padding = vec![b' '; (8 << 20) - 1];
    let unfinished: Vec<_> = (0..16).map(|_| connect("Content-Length: 8388608")).collect();
    for mut stream in &unfinished {
        // The connection of a refused one may be closed.
        let _ = stream.write_all(&padding);
    }
    let has_response = |mut stream: &TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.read(&mut [0]).is_ok()
    };
    wait_until("a body is refused", || unfinished.iter().any(has_response));
    let value = "x".repeat(100_000);
    assert_eq!(gateway.produce("/topics/other", json!([{"value": value}])), json!([[0, 0]]));
    assert_eq!(gateway.get("/topics/other/partitions/0/records")[0]["value"], value);
    drop(unfinished);

    // Clients that stall are evicted in favour of new ones.
    let stalled: Vec<_> = (0..136).map(|_| connect("Content-Length: 1")).collect();
    assert_eq!(gateway.produce("/topics/t", json!([{"value": 1}])), json!([[0, 0]]));
    assert!(stalled.iter().any(|stream| has_response(stream) || stream.peer_addr().is_err()));
}

#[test]
fn fleet_that_connects_before_it_sends_is_served() {
    corelog_engine::runtime::limits::raise_open_files();
    let broker = options().start();
    let address = Gateway::of(&broker).0;
    let fleet: Vec<_> = (0..900).map(|_| TcpStream::connect(address).unwrap()).collect();

    thread::sleep(Duration::from_secs(3));
    for mut stream in &fleet {
        stream.write_all(b"GET /brokers HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    }
    for stream in fleet {
        assert_eq!(status(&stream), "200");
    }
}

#[test]
fn logins_precede_the_body_and_are_audited_like_registry_changes() {
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=secret;";
    let broker = options()
        .argument("--schema-registry=127.0.0.1:0")
        .metrics()
        .without_environment("RUST_LOG")
        .set("listeners", "PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0")
        .set("sasl.enabled.mechanisms", "PLAIN")
        .set("sasl.jaas.config", users)
        .start();
    let gateway = Gateway::of(&broker).0;
    let registry = url_of(&broker, "schema registry").strip_prefix("http://").unwrap().parse().unwrap();
    let [right, wrong] = ["alice:secret", "alice:wrong"].map(basic);

    for address in [gateway, registry] {
        for (login, expected) in [("", "401"), (&wrong, "401"), (&right, "100")] {
            let mut stream = TcpStream::connect(address).unwrap();
            write!(stream, "POST /a HTTP/1.1\r\n{login}Expect: 100-continue\r\nContent-Length: 9\r\n\r\n").unwrap();
            assert_eq!(status(&stream), expected);
        }
    }

    // The second registration changes nothing.
    let headers = format!("{right}Content-Type: application/json\r\n");
    for _ in 0..2 {
        ok(&exchange(registry, "POST /subjects/s/versions", &headers, r#"{"schema":"\"int\""}"#));
    }
    for login in [&wrong, &right] {
        exchange(broker.metrics(), "GET /topics", login, "");
    }

    for listener in ["gateway", "registry", "console"] {
        let from = format!(r#"host=127.0.0.1 listener={listener} mechanism="HTTP""#);
        let log = broker.stderr_when(|log| log.contains(&format!(r#"event=login principal="User:alice" {from}"#)));
        assert_eq!(log.matches(&format!(r#"{from} user="alice""#)).count(), 1, "{log}");
    }
    let change = "event=change principal=\"User:alice\" host=127.0.0.1 listener=registry api=HTTP \
                  action=change_registry request=\"POST /subjects/s/versions\"";
    assert_eq!(broker.stderr().matches(change).count(), 1);
}

#[test]
fn without_authentication_other_sites_are_refused_and_exposure_is_reported() {
    let mut broker = options().start();
    let status = |broker: &Broker, headers: &str| {
        let address = SocketAddr::from(([127, 0, 0, 1], Gateway::of(broker).0.port()));
        exchange(address, "GET /topics", headers, "").status
    };
    assert_eq!(status(&broker, "Host: localhost\r\n"), 200);
    assert_eq!(status(&broker, "Host: rebound.example\r\n"), 403);
    assert_eq!(status(&broker, "Origin: https://site.example\r\n"), 403);
    assert!(!broker.stderr().contains("SECURITY"));

    assert!(broker.stop().success());
    broker.change_options(|options| options.set("authorizer.class.name", AUTHORIZER));
    broker.restart();
    assert_eq!([status(&broker, ""), status(&broker, "X-Forwarded-For: 10.0.0.1\r\n")], [200, 403]);

    let public = Nodes::small().argument("--http-gateway=0.0.0.0:0").start();
    public.stderr_when(|log| log.contains("SECURITY: the HTTP gateway on") && log.contains("NO AUTHENTICATION"));
    assert_eq!(status(&public, "Host: broker.example\r\n"), 200);
}

#[test]
fn startup_fails_if_the_gateway_cannot_serve() {
    let fails = |options: Options, expected: &str| {
        let failure = options.try_start(new_work_dir(), "127.0.0.1:0".parse().unwrap()).map(drop).unwrap_err();
        let failure = format!("{failure:?}");
        assert!(failure.contains("cannot serve the HTTP gateway") && failure.contains(expected), "{failure}");
    };
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    fails(Nodes::small().argument(&format!("--http-gateway={}", taken.local_addr().unwrap())), "in use");

    let files = Certificates::new(&["broker"]);
    let mutual = options()
        .set("listeners", "SSL://127.0.0.1:0,PLAINTEXT://127.0.0.1:0")
        .set("ssl.client.auth", "required")
        .set("ssl.keystore.location", &files.path("broker"))
        .set("ssl.truststore.location", &files.path("trusted"));
    fails(mutual, "Add a SASL listener");
}

/// Adds a SASL_SSL listener and the authorizer. The first listener is open and has full access.
pub(crate) fn secured(options: Options, files: &Certificates) -> Options {
    options
        .set("listeners", "PLAINTEXT://127.0.0.1:0,SASL_SSL://127.0.0.1:0")
        .set("ssl.keystore.location", &files.path("broker"))
        .set("sasl.enabled.mechanisms", "SCRAM-SHA-256")
        .set("connection.failed.authentication.delay.ms", "0")
        .set("authorizer.class.name", AUTHORIZER)
        .set("super.users", "User:ANONYMOUS")
}

#[test]
#[ignore = "full tier"]
fn requests_use_the_tls_users_and_acls_of_the_listener() {
    let files = Certificates::new(&["broker"]);
    let broker = secured(options(), &files).start();
    let run = |line: &str| run(&broker.bootstrap(), line);
    for user in ["alice", "bob"] {
        run(&format!("user create {user} --password-file {}", files.write("password", &format!("{user}-secret"))));
    }
    run("topic create t");
    run("topic create hidden");
    run("acl add --principal alice --operation write --topic t");
    run("acl add --principal bob --operation read --topic t");

    let url = url_of(&broker, "HTTP gateway");
    assert!(url.starts_with("https://"), "{url}");
    let curl = |login: &str, path: &str, more: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "-w", "%{http_code}", "--cacert", &files.path("trusted")]);
        if !login.is_empty() {
            curl.args(["-H", &format!("Authorization: Basic {}", BASE64_STANDARD.encode(login))]);
        }
        let output = curl.args(more).arg(format!("{url}{path}")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let mut body = text(&output.stdout);
        (body.split_off(body.len() - 3).parse::<u16>().unwrap(), body)
    };
    let content_type = format!("Content-Type: {JSON}");
    let write =
        |login, topic| curl(login, &format!("/topics/{topic}"), &["-H", &content_type, "-d", r#"{"records":[{}]}"#]).0;
    let read = |login| curl(login, "/topics/t/partitions/0/records", &[]).0;

    // Each follows a request whose session is in the pool.
    let logins = ["alice:alice-secret", "bob:bob-secret", "alice:bob-secret", "ANONYMOUS:", ""];
    assert_eq!(logins.map(|login| write(login, "t")), [200, 403, 401, 401, 401]);
    assert_eq!(logins.map(read), [403, 200, 401, 401, 401]);
    let [alice, bob, ..] = logins;
    assert_eq!([write(alice, "hidden"), write(alice, "new")], [403, 403]);
    assert_eq!(curl(alice, "/topics", &[]), (200, r#"["t"]"#.to_owned()));
    assert!(curl(alice, "/topics/t", &[]).1.contains(r#""configs":{}"#));
    assert_eq!(run("consume t --exit --format %o"), "0");

    // The gateway connects from 127.0.0.1, but its client could be anywhere.
    run("acl add --principal alice --operation read --topic t --host 127.0.0.1");
    assert_eq!(read(alice), 403);
    run("user delete bob");
    wait_until("the pooled session is refused", || read(bob) == 401);
}

#[test]
fn acknowledged_records_survive_the_loss_of_their_leader() {
    let mut nodes = Nodes::start_with(3, options());
    let gateway = Gateway::of(nodes.node(1));
    run(&nodes.bootstrap(), "topic create t --partitions 3 --replication-factor 3 --config min.insync.replicas=2");
    let leaders = || {
        ok(&poll(WAIT_MAX, || Some(gateway.get_as(JSON, "/topics/t/partitions")).filter(|it| it.status == 200))
            .unwrap())
    };
    wait_until("node 2 leads a partition", || column(&leaders(), "leader").as_array().unwrap().contains(&json!(2)));

    let is_done = AtomicBool::new(false);
    let complete_requests = AtomicUsize::new(0);
    let write = || {
        let mut acknowledged = BTreeMap::new();
        for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            let results =
                gateway.produce("/topics/t", (0..3).map(|it| json!({"value": number, "partition": it})).collect());
            let written: Vec<_> = results.as_array().unwrap().iter().filter(|it| it.is_array()).collect();
            complete_requests.fetch_add(usize::from(written.len() == 3), Ordering::Relaxed);
            for position in written {
                assert_eq!(acknowledged.insert(position.to_string(), json!(number)), None);
            }
        }
        acknowledged
    };
    let acknowledged = thread::scope(|scope| {
        let writer = scope.spawn(write);
        let await_requests = || {
            let target = complete_requests.load(Ordering::Relaxed) + 10;
            poll(WAIT_MAX, || (complete_requests.load(Ordering::Relaxed) >= target).then_some(())).is_some()
        };
        let before = await_requests();
        nodes.node_mut(2).kill();
        let after = await_requests();
        is_done.store(true, Ordering::Relaxed);
        assert!(before && after, "writes have stopped");
        writer.join().unwrap()
    });

    let other = Gateway::of(nodes.node(3));
    let mut stored = BTreeMap::new();
    for partition in 0..3 {
        let records = other.get(&format!("/topics/t/partitions/{partition}/records?max_bytes=4000000"));
        let values = column(&records, "value");
        assert!(values.as_array().unwrap().is_sorted_by(|a, b| a.as_u64() < b.as_u64()), "a duplicate in {values}");
        for record in records.as_array().unwrap() {
            stored.insert(json!([partition, record["offset"]]).to_string(), record["value"].clone());
        }
    }
    for (position, value) in &acknowledged {
        assert_eq!(stored.get(position), Some(value), "{position}");
    }
}

#[test]
fn the_benchmark_counts_acknowledged_records() {
    let broker = options().start();
    let url = url_of(&broker, "HTTP gateway");
    let options = "--connections 2 --records 5 --warm-up 0 --duration 0.2 --json";
    for format in ["", " --binary"] {
        let outcome = run(&broker.bootstrap(), &format!("bench gateway --url {url} {options}{format}"));
        let input = &serde_json::from_str::<Value>(&outcome).unwrap()["input"];
        assert!(input["records"].as_u64().unwrap() >= 10, "{outcome}");
    }

    let cli = Cluster::external(broker.bootstrap());
    let refused = ["bench", "gateway", "--url", &url, "--topic-config", "cleanup.policy=compact"];
    cli.assert_fails(&refused, 1, "records were not acknowledged");
}
