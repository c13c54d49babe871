//! `corelog bench report` on the parts of distributed runs.

use crate::broker::{corelog, text};
use serde_json::{Value, json};
use std::fs;

fn part(broker: &str, start_ms: i64, index: u32, records: u64) -> Value {
    json!({
        "name": "load",
        "broker": broker,
        "options": { "required-in": "1000" },
        "seconds": 1.0,
        "input": { "records": records },
        "part": { "index": index, "count": 2, "start_ms": start_ms },
    })
}

#[test]
fn merges_parts_and_prints_verdicts() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second, page, merged] =
        ["0.json", "1.json", "report.html", "merged.json"].map(|name| dir.path().join(name).display().to_string());
    for (file, index) in [(&first, 0), (&second, 1)] {
        fs::write(file, format!("{}\n{}\n", part("A", 1_000, index, 600), part("B", 2_000, index, 400))).unwrap();
    }
    let report = |arguments: &[&str], status: i32| {
        let output = corelog(&[&["bench", "report", "-o", &page], arguments].concat());
        assert_eq!(output.status.code(), Some(status), "{}", text(&output.stderr));
        text(&output.stderr)
    };

    assert!(report(&[&first], 1).contains("missing part 1/2"));
    assert!(report(&[&first, &second, "--merged", &second], 1).contains("choose another --merged"));
    assert!(report(&[&first, &second, "--merged", &page], 1).contains("the same file"));

    let verdicts =
        "load (A): PASS: 1,200 records/s in (required 1,000).\nload (B): FAIL: 800 records/s in (required 1,000).\n";
    assert_eq!(report(&[&first, &second, "--merged", &merged], 0), verdicts);
    assert_eq!(report(&[&merged], 0), verdicts);
    assert_eq!(fs::read_to_string(&merged).unwrap().matches(r#""name":"load""#).count(), 2);
}
