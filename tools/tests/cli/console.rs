//! The web console over HTTP: contents, escaping and limits.

mod access;
mod administration;
mod browser;
pub(crate) mod scans;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_client::group_member::{GroupConfig, GroupProtocol};
use corelog_client::producer::ProducerConfig;
use corelog_harness::broker::{Broker, Options};
use corelog_harness::cluster::Cluster as Nodes;
use corelog_harness::{WAIT_MAX, by_tier, wait_until};
use corelog_wire::compression::Compression;
use corelog_wire::record_batch::NewRecord;

use crate::cluster::{Cluster, fill};

/// Markup that would run a script, in both element and attribute context.
pub(crate) const ATTACK: &str = "\"'><img src=x onerror=alert(1)><script>alert(1)</script>";
pub(crate) const ATTACK_ESCAPED: &str = "&#34;&#39;&#62;&#60;img src=x onerror=alert(1)&#62;&#60;script&#62;";
pub(crate) const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) status: u16,
    /// In lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Page {
    /// Returns the text of each row of a table, with `|` between the cells.
    pub(crate) fn rows(&self, id: &str) -> Vec<String> {
        let table = self.body.split_once(&format!("<table id=\"{id}\">")).unwrap_or_else(|| panic!("{self:?}")).1;
        let table = table.split("</table>").next().unwrap().rsplit("</thead>").next().unwrap();
        let text = |cell: &str| {
            let parts = cell.split('<').map(|part| part.split_once('>').map_or("", |(_, text)| text));
            parts.collect::<String>().split_whitespace().collect::<Vec<_>>().join(" ")
        };
        let row = |row: &str| row.split("<td").skip(1).map(text).collect::<Vec<_>>().join("|");
        table.split("<tr>").skip(1).map(row).collect()
    }

    /// Returns the URL that the browser would load next by itself.
    fn next_step(&self) -> Option<String> {
        Some(self.body.split_once("content=\"1; url=")?.1.split('"').next()?.replace("&#38;", "&"))
    }

    /// Returns the URL of the link with this text.
    fn link(&self, text: &str) -> String {
        let before = self.body.split_once(&format!("\">{text}</a>")).unwrap_or_else(|| panic!("{text}: {self:?}")).0;
        before.rsplit('"').next().unwrap().replace("&#38;", "&")
    }

    pub(crate) fn column(&self, id: &str, index: usize) -> Vec<String> {
        self.rows(id).iter().map(|row| row.split('|').nth(index).unwrap_or_default().to_owned()).collect()
    }
}

/// Sends a request. `headers` are complete lines, and replace the default Host header if they have one.
pub(crate) fn exchange(address: SocketAddr, request: &str, headers: &str, body: &str) -> Page {
    let mut stream = BufReader::new(TcpStream::connect(address).unwrap());
    stream.get_ref().set_read_timeout(Some(WAIT_MAX)).unwrap();
    let host = if headers.contains("Host:") { String::new() } else { format!("Host: {address}\r\n") };
    let request = format!("{request} HTTP/1.1\r\n{host}{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.get_mut().write_all(request.as_bytes()).unwrap();
    let head: Vec<_> = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let head = head.join("\n").to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:")).unwrap();
    let mut body = String::new();
    stream.take(length.trim().parse().unwrap()).read_to_string(&mut body).unwrap();
    Page { status: head.split(' ').nth(1).unwrap().parse().unwrap(), head, body }
}

/// Requests a page, again if a slow machine has made it incomplete.
pub(crate) fn get_with(broker: &Broker, path: &str, headers: &str) -> Page {
    let is_complete = |page: &Page| !["timed out", "time limit"].iter().any(|text| page.body.contains(text));
    let get = || Some(exchange(broker.metrics(), &format!("GET {path}"), headers, "")).filter(is_complete);
    corelog_harness::poll(WAIT_MAX, get).expect("the page stays incomplete")
}

pub(crate) fn get(broker: &Broker, path: &str) -> Page {
    get_with(broker, path, "")
}

pub(crate) fn basic(credentials: &str) -> String {
    format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(credentials))
}

fn options() -> Options {
    Nodes::small().metrics().set("group.initial.rebalance.delay.ms", "0").set("offsets.topic.num.partitions", "3")
}

pub(crate) fn run(bootstrap: &str, line: &str) -> String {
    let output = Cluster::external(bootstrap.to_owned()).run(&line.split(' ').collect::<Vec<_>>());
    assert_eq!(output.status, 0, "{line}: {}", output.err);
    output.out
}

fn connect(bootstrap: &str, producer: ProducerConfig) -> Driver {
    let bootstrap = bootstrap.split(',').map(|address| address.parse().unwrap()).collect();
    Driver::new(ClientConfig { client_id: ATTACK.to_owned(), producer, ..ClientConfig::new(bootstrap) })
}

/// Writes each record to partition 0 in a batch of its own.
pub(crate) fn produce(bootstrap: &str, topic: &str, compression: Compression, records: &[NewRecord<'_>]) {
    let mut driver = connect(bootstrap, ProducerConfig { compression, ..ProducerConfig::default() });
    driver.client_mut().0.track_topic(topic);
    driver.until(WAIT_MAX, |client| client.metadata().leader(topic, 0)).unwrap();
    for record in records {
        let (client, now) = driver.client_mut();
        client.produce(now, topic, Some(0), record, 0).unwrap();
        driver.until(WAIT_MAX, |client| client.take_delivery()).unwrap().result.unwrap();
    }
}

pub(crate) fn record(timestamp: i64, value: &[u8]) -> NewRecord<'_> {
    NewRecord { timestamp, key: None, value: Some(value), headers: &[] }
}

/// A record with [`ATTACK`] in every field.
fn attack_record() -> NewRecord<'static> {
    const BYTES: &[u8] = ATTACK.as_bytes();
    NewRecord { timestamp: 0, key: Some(BYTES), value: Some(BYTES), headers: &[(BYTES, Some(BYTES))] }
}

#[test]
fn a_schedule_shows_its_target_and_due_times() {
    let broker = options().start();
    run(
        &broker.bootstrap(),
        "topic create s --config corelog.schedule.target=t --config corelog.schedule.delay.ms=60000",
    );
    let distant = NewRecord { headers: &[(b"corelog-deliver-at", Some(b"4102444800000"))], ..record(0, b"v") };
    let cancellation = NewRecord { value: None, headers: &[(b"corelog-schedule-id", Some(b"a"))], ..distant };
    produce(&broker.bootstrap(), "s", Compression::None, &[distant, cancellation]);

    let page = get(&broker, "/topic?name=s");
    assert!(page.body.contains("<a href=\"topic?name=t\">t</a>") && page.body.contains("60,000 ms"), "{page:?}");
    assert_eq!(get(&broker, "/records?topic=s").column("records", 2), ["2100-01-01 00:00:00.000", "cancellation"]);
}

#[test]
fn records_are_found_by_offset_and_time() {
    let broker = options().start();
    run(&broker.bootstrap(), "topic create t --partitions 2 --config retention.ms=-1");
    let values: Vec<_> = (0..60).map(|number| format!("v{number}")).collect();
    let records: Vec<_> =
        values.iter().zip(0..).map(|(value, minute)| record(minute * 60_000, value.as_bytes())).collect();
    produce(&broker.bootstrap(), "t", Compression::Lz4, &records);
    for (parameters, expected) in [
        ("", 35..60),
        ("offset=-7", 0..25),
        ("offset=50&committed=on", 50..60),
        ("offset=&time=1970-01-01T00%3A09%3A30", 10..35),
    ] {
        assert_eq!(get(&broker, &format!("/records?topic=t&{parameters}")).column("records", 3), values[expected]);
    }
    let page = get(&broker, "/records?topic=t&offset=30");
    assert_eq!(page.rows("records")[0], "30|1970-01-01 00:30:00.000|null|v30|");
    assert!(page.body.contains("offset=5\">Previous") && page.body.contains("offset=55\">Next"), "{page:?}");
    for empty in ["partition=1", "offset=9223372036854775807", "time=2000-01-01T00:00"] {
        assert!(get(&broker, &format!("/records?topic=t&{empty}")).body.contains("No records"), "{empty}");
    }
    let topic = get(&broker, "/topic?name=t");
    assert_eq!(topic.column("partitions", 6), ["60", "0"]);
    assert_eq!(get(&broker, "/topic?name=t&sort=end-offset").column("partitions", 0), ["1", "0"]);
    run(&broker.bootstrap(), "config set topic:t corelog.conditional.produce=true");
    assert!(!topic.body.contains("Conditional") && get(&broker, "/topic?name=t").body.contains("Conditional produce"));

    for (path, status) in [
        ("/records?topic=t&partition=2", 404),
        ("/records?topic=t&offset=x", 400),
        ("/records?topic=t&time=noon", 400),
        ("/records?topic=missing", 404),
        ("/topic?name=missing", 404),
        ("/topic", 404),
        ("/group?id=missing", 404),
        ("/groups?topic=missing", 404),
        ("/configs?topic=missing", 404),
        ("/configs?node=7", 404),
        ("/node?id=7", 404),
        ("/node", 400),
        ("/search?topic=missing", 404),
        ("/search?topic=t&text=a&partitions=1-2", 400),
        ("/search?topic=t&text=a&in=other", 400),
        ("/search?topic=t&text=a&at=0_-1_0_0", 400),
        ("/search?topic=t&text=a&at=9223372036854775807&found=0_9223372036854775807_-1_-1_7", 200),
        ("/search?topic=t&text=a&at=0_9223372036854775807_0_9223372036854775807&searched=18446744073709551615", 200),
        ("/tail?topic=t&partitions=1-0", 400),
        ("/tail?topic=t&at=9223372036854775807_-9_4&step=18446744073709551615", 200),
        ("/groups", 200),
        ("/transactions", 200),
        ("/migration", 200),
    ] {
        assert_eq!(get(&broker, path).status, status, "{path}");
    }
    assert_eq!(exchange(broker.metrics(), "POST /topics", "", "").status, 405);
    assert_eq!(get(&broker, "/topics").column("topics", 0), ["t"], "no page creates a topic, not even an internal one");
}

#[test]
fn uncommitted_records_are_marked_or_hidden() {
    let broker = options().set("transaction.state.log.num.partitions", "1").start();
    run(&broker.bootstrap(), "topic create t");
    let mut producer = crate::transactions::Producer::new(&Cluster::external(broker.bootstrap()), "t");
    for (value, is_commit) in [("aborted", false), ("committed", true)] {
        producer.write(value);
        producer.end(is_commit);
    }
    producer.write("open");

    // These transactions end beyond the last stable offset.
    let mut other = crate::transactions::Producer::new(&Cluster::external(broker.bootstrap()), "t");
    for (value, is_commit) in [("late aborted", false), ("late committed", true)] {
        other.write(value);
        other.end(is_commit);
    }
    wait_until("the last marker is written", || get(&broker, "/topic?name=t").column("partitions", 6) == ["9"]);

    let page = get(&broker, "/records?topic=t");
    assert_eq!(page.column("records", 3), ["aborted", "committed", "open", "late aborted", "late committed"]);
    let offsets = ["0 Aborted", "2", "4 Pending", "5 Aborted", "7"];
    assert_eq!(page.column("records", 0), offsets);
    assert_eq!(get(&broker, "/records?topic=t&offset=5").column("records", 0), offsets[3..]);
    assert_eq!(get(&broker, "/records?topic=t&record=0").rows("record")[0], "0 Aborted");
    assert_eq!(scans::search(&broker, "topic=t&text=aborted").column("records", 1), ["0 Aborted", "5 Aborted"]);
    assert_eq!(get(&broker, "/records?topic=t&committed=on").column("records", 3), ["committed"]);
    let search = scans::search(&broker, "topic=t&text=e&committed=on");
    assert_eq!(search.column("records", 4), ["committed"]);
    assert!(
        ["not searched from offset 4", "Finished with gaps"].iter().all(|it| search.body.contains(it)),
        "{search:?}"
    );
    assert_eq!(scans::tail(&broker, "?topic=t&committed=on").column("records", 4), ["committed"]);

    let transactions = get(&broker, "/transactions");
    assert_eq!(transactions.column("transactions", 1)[0], "Ongoing");
    assert_eq!(transactions.column("transactions", 2)[0], "t-0");
    assert_eq!(transactions.column("transactions", 5), ["10m", "10m"]);
    assert_eq!(get(&broker, "/transactions?state=Ongoing").rows("transactions").len(), 1);
}

#[test]
fn json_is_formatted() {
    let broker = options().start();
    run(&broker.bootstrap(), "topic create t --config retention.ms=-1");
    let deep = format!("{}{}", "[".repeat(100), "]".repeat(100));
    let attack = serde_json::json!({ATTACK: [ATTACK]}).to_string();
    let values = [r#"{"a":[1.50]}"#, "{not json}", &deep, &attack];
    produce(&broker.bootstrap(), "t", Compression::None, &values.map(|it| record(0, it.as_bytes())));

    let value = |path| get(&broker, path).column("records", 3).remove(0).replace("&#34;", "'");
    assert_eq!(value("/records?topic=t"), "{'a':[1.50]}");
    assert_eq!(value("/records?topic=t&indent=on"), "{ 'a': [ 1.50 ] }");
    assert_eq!(value("/records?topic=t&indent=on&raw=on"), "{'a':[1.50]}");
    assert_eq!(value("/records?topic=t&indent=on&offset=1"), "{not json}");
    assert!(value("/records?topic=t&indent=on&offset=2").ends_with("start of 200 B"));
    let page = get(&broker, "/records?topic=t&record=0");
    assert!(page.body.contains(": [\n    <span class=\"literal\">1.50</span>\n  ]\n}"), "{page:?}");
    let page = get(&broker, "/records?topic=t&record=3");
    assert!(page.body.matches(ATTACK_ESCAPED).count() == 2 && !page.body.contains("<img"), "{page:?}");
}

#[test]
fn contents_are_escaped_and_bounded() {
    let broker =
        options().set("corelog.memory.bytes", "1073741824").set("corelog.journal.file.bytes", "33554432").start();
    let bootstrap = broker.bootstrap();
    run(&bootstrap, "topic create t --config retention.ms=-1 --config max.message.bytes=20000000");
    let large = vec![b'<'; 17 << 20];
    let headers = [(&b"h"[..], None); 1_000];
    let many_headers = NewRecord { headers: &headers, ..record(0, b"\0\xff<") };
    produce(&bootstrap, "t", Compression::None, &[attack_record(), many_headers, record(0, &large[..900_000])]);
    produce(&bootstrap, "t", Compression::Zstd, &[record(0, &large)]);
    produce(&bootstrap, "t", Compression::None, &[record(0, &large), record(0, b"last")]);
    let mut member = connect(&bootstrap, ProducerConfig::default());
    member.client_mut().0.join_group(GroupConfig::new(ATTACK, vec!["t".into()]));
    member.until(WAIT_MAX, |client| client.is_group_stable().then_some(())).unwrap();

    let attack: String = ATTACK.bytes().map(|byte| format!("%{byte:02x}")).collect();
    for path in [
        "/records?topic=t&offset=0",
        "/records?topic=t&record=0",
        "/search?topic=t&text=ATTACK&partitions=0",
        "/tail?topic=t&text=ATTACK&paused=on&found=0_0",
        "/configs?topic=ATTACK",
        "/groups",
        "/groups?topic=t",
        "/group?id=ATTACK",
        "/topics?filter=ATTACK",
        "/topic?name=ATTACK&ATTACK=1",
    ] {
        let page = get(&broker, &path.replace("ATTACK", &attack));
        assert!(page.body.contains(ATTACK_ESCAPED), "{page:?}");
        assert!(!page.body.contains("<img") && !page.body.contains("<script"), "{page:?}");
        assert!(page.head.contains("content-security-policy: default-src 'none';"), "{page:?}");
    }

    let page = get(&broker, "/records?topic=t&offset=0");
    let rows = page.rows("records");
    assert!(rows[1].contains("|00 ff 3c binary, 3 B|h: null") && rows[1].ends_with("995 more"), "{rows:?}");
    assert!(rows[2].contains("first 300 of 900,000 B") && page.body.len() < 20_000, "{page:?}");
    assert!(page.body.contains("more than 16777216 bytes") && page.body.contains("offset=4\">Next"), "{page:?}");
    assert!(get(&broker, "/records?topic=t&record=2").body.contains("first 65,536 of 900,000 B"));
    let page = get(&broker, "/records?topic=t&offset=4");
    assert!(page.body.contains("exceeds the limit") && page.body.contains("offset=5\">Next"), "{page:?}");
    assert_eq!(get(&broker, "/records?topic=t&offset=5").column("records", 3), ["last"]);

    // A search passes unreadable records only on request.
    let mut page = scans::search(&broker, "topic=t&text=last");
    for link in ["Skip the batch", "Skip the partition"] {
        assert!(page.body.contains("Interrupted") && page.body.contains("role=\"alert\""), "{page:?}");
        page = scans::search(&broker, &page.link(link)[1..]);
    }
    assert!(page.body.contains("Finished with gaps"), "{page:?}");
}

#[test]
fn groups_of_every_type_have_members_and_lag() {
    let broker = options().set("share.coordinator.state.topic.num.partitions", "1").start();
    let cli = Cluster::external(broker.bootstrap());
    let run = |line: &str| run(&cli.bootstrap, line);
    run("topic create t --partitions 2");
    fill(&cli, "t", 2, 5);
    run("consume t --queue share --ordered key --exit");
    run("group reset-offsets share --topic t --to 3 --execute");
    let protocols = [
        ("classic", GroupProtocol::Classic),
        ("consumer", GroupProtocol::Consumer { member_id: "m".into() }),
        ("streams", GroupProtocol::Streams { member_id: "m".into(), process_id: "p".into() }),
    ];
    for (kind, protocol) in protocols {
        let mut member = connect(&cli.bootstrap, ProducerConfig::default());
        member.client_mut().0.join_group(GroupConfig { protocol, ..GroupConfig::new(kind, vec!["t".into()]) });
        member
            .until(WAIT_MAX, |it| (it.is_group_stable() && it.group_partitions().count() == 2).then_some(()))
            .unwrap();
        let page = get(&broker, &format!("/group?id={kind}"));
        assert_eq!(page.column("members", 4), ["2"], "{kind}");
        assert!(page.column("partitions", 2).iter().all(|owner| owner.ends_with("(127.0.0.1)")), "{page:?}");
        let (client, now) = member.client_mut();
        client.leave_group(now, WAIT_MAX);
        member.until(WAIT_MAX, |client| client.is_out_of_group().then_some(())).unwrap();
        run(&format!("group reset-offsets {kind} --topic t:0 --to 4 --execute"));
        run(&format!("group reset-offsets {kind} --topic t:1 --to 1 --execute"));
    }
    // The last column is the time lag, which keeps growing.
    let rows = |path: &str, id: &str| {
        Vec::from_iter(get(&broker, path).rows(id).iter().map(|row| row.rsplit_once('|').unwrap().0.to_owned()))
    };
    let expected = [("classic", 5), ("consumer", 5), ("share", 4), ("streams", 5)];
    assert_eq!(rows("/groups", "groups"), expected.map(|(it, lag)| format!("{it}|{it}|Empty|1|t|{lag}")));
    assert_eq!(get(&broker, "/groups?sort=lag").column("groups", 0)[0], "share");
    assert_eq!(get(&broker, "/groups?type=share").column("groups", 0), ["share"]);
    assert_eq!(get(&broker, "/groups?filter=SUM").column("groups", 0), ["consumer"]);
    assert_eq!(rows("/group?id=classic&sort=-lag", "partitions"), ["t|1|–|1|5|4", "t|0|–|4|5|1"]);
    assert!(get(&broker, "/group?id=share").body.contains("<dt>Order</dt><dd>By key</dd>"));
    assert_eq!(rows("/group?id=share", "partitions"), ["t|0|–|3|5|2", "t|1|–|3|5|2"]);

    // The groups of a topic include one that has no offsets yet, and their lag is that in the topic.
    run("topic create u");
    fill(&cli, "u", 1, 3);
    run("group reset-offsets classic --topic u --to 1 --execute");
    let mut member = connect(&cli.bootstrap, ProducerConfig::default());
    member.client_mut().0.join_group(GroupConfig::new("new", vec!["u".into()]));
    member.until(WAIT_MAX, |client| client.is_group_stable().then_some(())).unwrap();
    assert_eq!(rows("/groups?topic=u", "groups"), ["classic|classic|Empty|1|1|2", "new|classic|Stable|1|1|–"]);
}

#[test]
fn pages_stay_small_with_many_partitions() {
    let broker = options().set("corelog.memory.bytes", "1073741824").start();
    let count = by_tier(1_000, 10_000, 10_000);
    run(&broker.bootstrap(), &format!("topic create wide --partitions {count}"));
    (0..60).for_each(|number| drop(run(&broker.bootstrap(), &format!("topic create t{number:02}"))));
    run(&broker.bootstrap(), "group reset-offsets g --topic wide --to earliest --execute");
    for path in [
        "/",
        "/topics",
        "/topic?name=wide",
        "/groups",
        "/group?id=g",
        "/records?topic=wide&partition=999",
        "/groups?topic=wide",
        "/topic?name=wide&sort=-end-offset",
        "/node?id=1",
        "/configs?node=1",
        "/migration",
    ] {
        let page = get(&broker, path);
        assert!(page.status == 200 && page.body.len() < 64 << 10 && !page.body.contains("notice"), "{page:?}");
    }
    let last: Vec<_> = (count - 50..count).map(|index| index.to_string()).collect();
    assert_eq!(get(&broker, "/topic?name=wide&page=9999").column("partitions", 0), last);
    assert_eq!(get(&broker, "/group?id=g&page=9999").column("partitions", 1), last);
    assert_eq!(get(&broker, "/topics?page=2").column("topics", 0)[9..], ["t59", "wide", "__consumer_offsets internal"]);
    assert_eq!(get(&broker, "/topics?filter=T5").rows("topics").len(), 10);
    assert_eq!(get(&broker, "/topics?sort=-partitions").column("topics", 0)[0], "wide");

    assert!(scans::search(&broker, "topic=wide&text=a").body.contains("No matches."));
    let tail = get(&broker, "/tail?topic=wide");
    assert!(tail.body.contains("only partitions 0-199") && tail.next_step().unwrap().len() < 1_000, "{tail:?}");
}
