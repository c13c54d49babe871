//! The console in headless Chromium, driven over WebDriver, while one of three nodes is killed.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};

use base64::prelude::{BASE64_STANDARD, Engine};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::*;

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
        let mut command = Command::new("chromedriver");
        let driver = command.arg("--port=0").env("TMPDIR", dir.path()).stdout(log).process_group(0).spawn();
        let driver = driver.expect("install Debian's chromium-driver");
        let mut browser = Self { driver, address: ([127, 0, 0, 1], 0).into(), session: "/session".into(), dir };
        let port = corelog_harness::poll(WAIT_MAX, || {
            let log = std::fs::read_to_string(browser.dir.path().join("log")).unwrap();
            log.split_once("successfully on port ")?.1.split_once('.')?.0.parse().ok()
        });
        browser.address.set_port(port.expect("chromedriver did not start"));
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
        let script = json!({"script": "return !window.isOld && document.readyState", "args": []}).to_string();
        // A script fails if the navigation interrupts it.
        wait_until("the page has loaded", || {
            let response = exchange(self.address, &format!("POST {}/execute/sync", self.session), "", &script);
            assert!(!response.body.contains("unexpected alert"), "{}", response.body);
            response.status == 200 && response.body.contains("\"complete\"")
        });
        self.expect(&[]);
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
    // A loaded machine must not fence a node. A killed one is detected without the timeout.
    let mut nodes = Nodes::start_with(3, options().set("broker.session.timeout.ms", "60000"));
    let browser = Browser::start();
    let bootstrap = nodes.bootstrap();
    browser.post("/url", json!({"url": format!("http://{}/", nodes.node(1).metrics())}));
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
    browser.expect(&["Produce latency", "−10 min"]);
    assert_eq!(browser.evaluate("getComputedStyle(document.querySelector('header')).display"), "flex");
    browser.screenshot("overview");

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

    browser.click("Groups");
    browser.expect(&["billing classic Empty", "orders 32"]);
    browser.screenshot("groups");
    browser.click("billing");
    browser.expect(&["Lag 32", "orders 0 – 0 32 32"]);
    browser.screenshot("group");

    // Violations of the content security policy, and resources that are missing. A page may fail during the fail-over.
    let log = browser.post("/se/log", json!({"type": "browser"}));
    assert!(log.as_array().unwrap().iter().all(|entry| entry["message"].as_str().unwrap().contains("503")), "{log}");
    browser.evaluate("document.body.append(Object.assign(document.createElement('script'), {text: 'window.ran = 1'}))");
    assert_eq!(browser.evaluate("window.ran"), Value::Null, "the policy blocks scripts");

    // Without a quorum, a node that hangs is not fenced.
    nodes.node(2).signal(Signal::SIGSTOP);
    browser.click("Overview");
    browser.expect(&["Brokers up 1 of 3", "Active controller None", "2 Unreachable"]);
    browser.screenshot("no-quorum");
}
