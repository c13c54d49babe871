//! The console in headless Chromium, driven over WebDriver.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_harness::port::ReservedPort;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::*;
use crate::clients::kcat;

struct Browser {
    driver: Child,
    address: SocketAddr,
    /// The path of the WebDriver session.
    session: String,
    dir: tempfile::TempDir,
}

impl Browser {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let log = std::fs::File::create(dir.path().join("log")).unwrap();

        // With port 0, chromedriver takes a port that is free on ::1, and exits if 127.0.0.1 has it in use.
        let port = ReservedPort::any();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", port.number())).env("TMPDIR", dir.path()).stdout(log).process_group(0);
        let driver = command.spawn().expect("install Debian's chromium-driver");
        let mut browser = Self { driver, address: port.address(), session: "/session".into(), dir };
        wait_until("chromedriver listens", || {
            let log = std::fs::read_to_string(browser.dir.path().join("log")).unwrap();
            assert_eq!(browser.driver.try_wait().unwrap(), None, "chromedriver has exited: {log}");
            log.contains("started successfully")
        });

        let flags = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
                     --disable-component-update --disable-sync --disable-dev-shm-usage --window-size=1280,1200";
        // Chromium refuses to run as root with its sandbox.
        let dir_owner = browser.dir.path().metadata().unwrap().uid();
        let sandbox = (dir_owner == 0).then_some("--no-sandbox");
        let arguments: Vec<_> = flags.split(' ').chain(sandbox).collect();
        let wanted = json!({"goog:chromeOptions": {"args": arguments}, "goog:loggingPrefs": {"browser": "ALL"}});
        let session = browser.post("", json!({"capabilities": {"alwaysMatch": wanted}}));
        browser.session = format!("/session/{}", session["sessionId"].as_str().unwrap());
        browser
    }

    /// Runs a command. It also fails if a script has opened a dialog.
    fn command(&self, method: &str, path: &str, body: &str) -> Value {
        let response = exchange(self.address, &format!("{method} {}{path}", self.session), "", body);
        assert_eq!(response.status, 200, "{path}: {}", response.body);
        serde_json::from_str::<Value>(&response.body).unwrap()["value"].take()
    }

    fn post(&self, path: &str, body: Value) -> Value {
        self.command("POST", path, &body.to_string())
    }

    fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", json!({"script": format!("return {expression}"), "args": []}))
    }

    /// Returns the path of the first element that an XPath expression selects.
    fn element(&self, xpath: &str) -> String {
        let found = self.post("/element", json!({"using": "xpath", "value": xpath}));
        format!("/element/{}", found.as_object().unwrap().values().next().unwrap().as_str().unwrap())
    }

    /// Clicks the link or button with this text, and waits for the next page.
    fn click(&self, text: &str) {
        self.evaluate("window.isOld = true");
        self.post(&format!("{}/click", self.element(&format!("//*[self::a or self::button][.='{text}']"))), json!({}));
        self.wait_for("!window.isOld && document.readyState == 'complete'");
        self.expect(&[]);
    }

    /// Evaluates an expression until it is true, also while the browser goes from page to page.
    fn wait_for(&self, condition: &str) {
        let script = json!({"script": format!("return {condition}"), "args": []}).to_string();
        // A script fails if a navigation interrupts it.
        wait_until(condition, || {
            let response = exchange(self.address, &format!("POST {}/execute/sync", self.session), "", &script);
            assert!(!response.body.contains("unexpected alert"), "{}", response.body);
            response.status == 200 && response.body.contains(":true")
        });
    }

    fn open(&self, broker: &Broker, path: &str) {
        self.post("/url", json!({"url": format!("http://{}{path}", broker.metrics())}));
    }

    /// Fails on violations of the content security policy, and on missing resources. A page may fail during a fail-over.
    fn check_log(&self) {
        let log = self.post("/se/log", json!({"type": "browser"}));
        assert!(
            log.as_array().unwrap().iter().all(|entry| entry["message"].as_str().unwrap().contains("503")),
            "{log}"
        );
    }

    fn enter(&self, name: &str, text: &str) {
        self.post(&format!("{}/value", self.element(&format!("//input[@name='{name}']"))), json!({"text": text}));
    }

    /// Reloads the page until it is not an error, and its visible text, with single spaces, includes all of `expected`.
    #[track_caller]
    fn expect(&self, expected: &[&str]) {
        let mut text = String::new();
        let found = corelog_harness::poll(WAIT_MAX, || {
            let shown = self.evaluate("document.body.innerText");
            text = shown.as_str().unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
            let is_complete = !text.contains("Service Unavailable") && expected.iter().all(|part| text.contains(part));
            if !is_complete {
                std::thread::sleep(std::time::Duration::from_millis(500));
                self.post("/refresh", json!({}));
            }
            is_complete.then_some(())
        });
        assert!(found.is_some(), "expected {expected:?} in: {text}");
    }

    fn screenshot(&self, name: &str) {
        let png = BASE64_STANDARD.decode(self.command("GET", "/screenshot", "").as_str().unwrap()).unwrap();
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("console");
        std::fs::create_dir_all(&dir).and_then(|()| std::fs::write(dir.join(format!("{name}.png")), png)).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.driver.id() as i32), Signal::SIGKILL);
        let _ = self.driver.wait();
    }
}

#[test]
#[ignore = "full tier"]
fn every_page_works_while_a_node_is_dead() {
    let mut nodes = Nodes::start_with(3, options());
    let browser = Browser::start();
    let bootstrap = nodes.bootstrap();
    browser.open(nodes.node(1), "/");
    browser.expect(&["Healthy", "Brokers up 3 of 3"]);
    wait_until("all nodes vote", || get(nodes.node(1), "/").body.matches("Voter").count() == 2);
    run(&bootstrap, "topic create orders --partitions 60 --replication-factor 3 --config retention.ms=-1");
    run(&bootstrap, "topic create single --partitions 3 --replication-factor 1");
    let mut records = vec![record(0, br#"{"order": 1041, "total": 25.90}"#); 30];
    records.extend([record(0, &[0xfe; 2_000]), attack_record()]);
    produce(&bootstrap, "orders", Compression::None, &records);
    run(&bootstrap, "group reset-offsets billing --topic orders --to earliest --execute");

    nodes.node_mut(3).kill();
    browser.expect(&[
        "Partitions offline",
        "Brokers up 2 of 3",
        "Active controller Node",
        "Under-replicated 63 Offline 1",
        "3 Fenced",
    ]);
    wait_until("the charts have lines", || get(nodes.node(1), "/").body.matches("stroke=\"#2F6FED\"").count() >= 3);
    browser.click("15 min");
    browser.expect(&["Produce latency", "−10 min", "no samples from broker 3"]);
    assert_eq!(browser.evaluate("getComputedStyle(document.querySelector('header')).display"), "flex");
    browser.screenshot("overview");

    browser.click("2");
    browser.expect(&["Node 2", "Online", "CPU per core"]);
    browser.screenshot("node");
    browser.click("Configuration");
    browser.expect(&["node.id 2 static"]);
    browser.screenshot("node-configs");

    browser.click("Topics");
    browser.expect(&["orders Under-replicated 60 3 60 0", "single Offline 3 1 0 1"]);
    browser.screenshot("topics");
    browser.enter("filter", "ord");
    browser.click("Apply");
    assert_eq!(browser.evaluate("document.querySelectorAll('tbody tr').length"), 1);
    browser.click("orders");
    browser.click("Next");
    browser.expect(&["51–60 of 60"]);
    browser.screenshot("topic");

    browser.click("First");
    browser.click("Records");
    browser.expect(&[ATTACK, "fe fe binary, first 100 of 2,000 B"]);
    browser.screenshot("records");
    browser.enter("offset", "30");
    browser.click("Show");
    browser.click("30");
    browser.expect(&["007c0 fe fe"]);
    browser.screenshot("record");
    browser.click("Next");
    browser.expect(&[&format!("Value {ATTACK}")]);
    assert_eq!(browser.evaluate("document.querySelectorAll('img, script').length"), 0);

    browser.click("Consumers");
    browser.expect(&["billing classic Empty", "60 32"]);
    browser.screenshot("consumers");
    browser.click("Configuration");
    browser.expect(&["retention.ms -1 topic"]);
    browser.screenshot("topic-configs");

    browser.open(nodes.node(1), "/search?topic=single&text=a");
    browser.expect(&["Interrupted", "is offline"]);
    browser.screenshot("search-interrupted");
    browser.click("Skip the partition");
    browser.expect(&["Finished with gaps"]);

    browser.click("Groups");
    browser.expect(&["billing classic Empty", "orders 32"]);
    browser.screenshot("groups");
    browser.click("billing");
    browser.expect(&["Lag 32", "orders 0 – 0 32 32"]);
    browser.screenshot("group");

    browser.check_log();
    browser.evaluate("document.body.append(Object.assign(document.createElement('script'), {text: 'window.ran = 1'}))");
    assert_eq!(browser.evaluate("window.ran"), Value::Null, "the policy blocks scripts");

    // Without a quorum, a node that hangs is not fenced.
    nodes.node(2).signal(Signal::SIGSTOP);
    browser.click("Overview");
    browser.expect(&["Brokers up 1 of 3", "Active controller None", "2 Unreachable"]);
    browser.screenshot("no-quorum");
}

#[test]
#[ignore = "full tier"]
fn scans_advance_without_scripts_and_tables_are_sorted() {
    let source = options().start();
    let broker = options()
        .set("transaction.state.log.num.partitions", "1")
        .set("authorizer.class.name", AUTHORIZER)
        .set("super.users", "User:ANONYMOUS")
        .start();
    let cli = Cluster::external(broker.bootstrap());
    let order =
        |number| format!(r#"{{"order":{number},"customer":"Zoë","items":[{{"sku":"A-17","count":2}}],"paid":true}}"#);
    run(&cli.bootstrap, "topic create orders --partitions 3");
    let lines: String = (1_000..1_200).map(|number| format!("c-{}={}\n", number % 17, order(number))).collect();
    cli.run_ok_with(&["produce", "orders", "-k", "=", "-H", "source=web"], lines.as_bytes());
    let mut producer = crate::transactions::Producer::new(&cli, "orders");
    producer.write(&order(2_107));
    producer.end(false);
    producer.write(&order(3_107));

    let browser = Browser::start();
    browser.open(&broker, "/topic?name=orders");
    browser.click("Search");
    browser.screenshot("search-form");
    browser.enter("text", "107");
    browser.click("Find");
    browser.wait_for("document.querySelector('#status').innerText.includes('Finished')");
    browser.expect(&["Matches: 13", "Aborted", "Pending"]);
    browser.screenshot("search");
    browser.open(&broker, "/records?topic=orders&partition=1&indent=on");
    browser.screenshot("indented");

    // Nothing reloads the page but the page itself.
    browser.open(&broker, "/tail?topic=orders");
    cli.run_ok_with(&["produce", "orders"], b"just arrived\n");
    browser.wait_for("document.querySelector('#records .value').innerText.includes('just arrived')");
    browser.wait_for("location.search.includes('paused') || document.querySelector('#status a').click()");
    browser.expect(&["Paused", "just arrived"]);
    browser.screenshot("tail");

    browser.click("Transactions");
    browser.expect(&["Ongoing orders-0"]);
    browser.screenshot("transactions");

    run(&cli.bootstrap, "acl add --principal billing --consumer --topic orders --group billing");
    run(&cli.bootstrap, "acl add --principal shop --deny --operation delete --topic logs. --prefixed");
    cli.run_ok_with(&["user", "create", "billing"], b"password\n");
    run(&cli.bootstrap, "quota set user:billing consumer_byte_rate=10MiB request_percentage=50");
    browser.click("Security");
    browser.click("Permission");
    browser.expect(&["Host User:shop Deny Delete Topic logs. prefix"]);
    browser.screenshot("acls");
    browser.click("Permission");
    browser.expect(&["Host User:billing Allow"]);
    for (tab, expected) in
        [("Users", "billing SCRAM-SHA-256"), ("Quotas", "user:billing consumer_byte_rate 10.0 MiB/s")]
    {
        browser.click(tab);
        browser.expect(&[expected]);
        browser.screenshot(&tab.to_lowercase());
    }

    run(&source.bootstrap(), "topic create payments --config retention.ms=-1");
    produce(&source.bootstrap(), "payments", Compression::None, &[record(1_767_225_600_000, b"1")]);
    run(&cli.bootstrap, &format!("migrate --from {} --verify --skip-acls", source.bootstrap()));
    browser.click("Migration");
    browser.expect(&["payments Read-only copy", "2026-01-01 00:00:00.000"]);
    browser.screenshot("migration");
    browser.check_log();
}

#[test]
#[ignore = "full tier"]
fn clients_are_sorted_and_filtered_and_groups_have_a_time_lag() {
    let broker = options().set("auto.create.topics.enable", "false").start();
    let cli = Cluster::external(broker.bootstrap());
    run(&cli.bootstrap, "topic create orders --partitions 2");
    run(&cli.bootstrap, "quota set client-id:nightly-import producer_byte_rate=10");
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    produce(&cli.bootstrap, "orders", Compression::None, &[record(now_ms - 7_500_000, b"v")]);
    run(&cli.bootstrap, "group reset-offsets billing --topic orders --to earliest --execute");

    let browser = Browser::start();
    let _writer = kcat(&cli, "-P -t orders -p 0 -X client.id=nightly-import", &"record\n".repeat(2_000));
    let _reader = kcat(&cli, "-C -t orders -X client.id=search-indexer", "");
    let mut hostile = connect(&cli.bootstrap, ProducerConfig::default());
    hostile.call(corelog_client::admin::describe_topics(Some(vec!["missing".to_owned()]))).unwrap();

    browser.open(&broker, "/");
    browser.click("Clients");
    browser.expect(&[ATTACK, "search-indexer User:ANONYMOUS", "librdkafka", "unknown topic or partition", " now "]);
    browser.screenshot("clients");
    assert_eq!(browser.evaluate("document.querySelectorAll('img, script').length"), 0);

    browser.click("Throttled");
    browser.expect(&["Age nightly-import"]);
    browser.enter("filter", "indexer");
    browser.click("Apply");
    browser.expect(&["Age search-indexer"]);

    browser.click("Groups");
    browser.click("billing");
    browser.expect(&["Time lag 2h", "orders 1 – 0 0 0 0s"]);
    browser.screenshot("time-lag");
    browser.check_log();
}
