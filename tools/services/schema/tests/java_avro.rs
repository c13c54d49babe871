//! Compares validity, printing and compatibility with Java Avro 1.12.2, on generated pairs of similar schemas.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::process::Command;

use corelog_schema::{Budget, Format, Policy, Schema, Validation};
use fastrand::Rng;

/// Generates a schema from a list of choices, so that a change to one choice gives a similar schema.
struct Generator<'a> {
    choices: &'a [usize],
    /// The references to the types so far.
    names: Vec<String>,
}

impl Generator<'_> {
    /// `at` is the position in a tree with four children per node.
    fn kind(&mut self, at: usize) -> String {
        let mut choice = self.choices[at];
        let mut pick = |options: &[&'static str]| {
            let option = options[choice % options.len()];
            choice /= options.len();
            option
        };
        let shapes = ["record", "record", "union", "array", "map", "enum", "fixed", "name", "plain", "plain"];
        let shape = pick(&shapes[if at > 20 { 5 } else { 0 }..if at == 0 { 3 } else { 10 }]);
        let name = format!("{}.{}{at}", pick(&["a", "a", "b"]), pick(&["T", "T", "T", "U"]));
        let aliases = pick(&["", "a.T", "b.U"]);
        let aliases = if aliases.is_empty() { String::new() } else { format!(r#","aliases":["{aliases}{at}"]"#) };
        let head = format!(r#""name":"{name}","x":1,"type":"{shape}"{aliases}"#);
        if matches!(shape, "record" | "enum" | "fixed") {
            self.names.push(format!("\"{name}\""));
        }
        match shape {
            "record" => {
                let mut fields = Vec::new();
                for (index, child) in (4 * at + 1..=4 * at + 3).enumerate() {
                    let kind = self.kind(child);
                    let default = format!(r#","default":{}"#, pick(&["null", "1", "1.0", "\"A\"", "[]", "{}"]));
                    fields.push(
                        match pick(&["plain", "plain", "plain", "none", "null", "alias", "plain", "default"]) {
                            "none" => continue,
                            "null" => format!(r#"{{"name":"f{index}","type":["null",{kind}],"default":null}}"#),
                            "alias" => format!(r#"{{"name":"g{index}","aliases":["f{index}"],"type":{kind}}}"#),
                            "default" => format!(r#"{{"name":"f{index}","type":{kind}{default}}}"#),
                            _ => format!(r#"{{"name":"f{index}","doc":"d","type":{kind}}}"#),
                        },
                    );
                }
                format!(r#"{{{head},"fields":[{}]}}"#, fields.join(","))
            }
            "union" => format!("[{},{}]", self.kind(4 * at + 1), self.kind(4 * at + 2)),
            "array" => format!(r#"{{"type":"array","items":{}}}"#, self.kind(4 * at + 1)),
            "map" => format!(r#"{{"type":"map","values":{}}}"#, self.kind(4 * at + 1)),
            "enum" => {
                format!(r#"{{{head},"symbols":["A"{}]{}}}"#, pick(&["", r#","B""#]), pick(&["", r#","default":"A""#]))
            }
            "fixed" => format!(r#"{{{head},"size":{}}}"#, pick(&["1", "2"])),
            "name" if !self.names.is_empty() => self.names[choice % self.names.len()].clone(),
            _ => format!(
                r#"{{"type":"{}"}}"#,
                pick(&["null", "boolean", "int", "long", "float", "double", "bytes", "string"])
            ),
        }
    }
}

fn verdict(reader: &str, writer: &str) -> String {
    let budget = &mut Budget::default();
    let [Ok(reader), Ok(writer)] =
        [reader, writer].map(|it| Schema::parse(Format::Avro, it, &[], Validation::Strict, budget))
    else {
        return "INVALID".to_owned();
    };
    let prefix = if reader.incompatibilities(&writer, Policy::Strict, budget).unwrap().is_empty() { "" } else { "IN" };
    format!("{prefix}COMPATIBLE {}", reader.print(false).unwrap())
}

#[test]
#[ignore = "full tier"]
fn verdicts_and_texts_are_those_of_java_avro() {
    let mut random = Rng::with_seed(1);
    let mut pairs = Vec::new();
    for _ in 0..5000 {
        let mut choices: Vec<_> = (0..100).map(|_| random.usize(..)).collect();
        let reader = Generator { choices: &choices, names: Vec::new() }.kind(0);
        choices[random.usize(..8)] += 10_usize.pow(random.u32(..7));
        pairs.push([reader, Generator { choices: &choices, names: Vec::new() }.kind(0)]);
    }
    let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/avro-pairs");
    std::fs::write(file, pairs.iter().map(|pair| pair.join("\t") + "\n").collect::<String>()).unwrap();

    let script = r#". ../../../tests/clients/dependencies.sh && download_jars "$PWD/tests/java/pom.xml" "$cache/avro" >&2 &&
                    java -XX:TieredStopAtLevel=1 -cp "$cache/avro/*" tests/java/Verdicts.java "$0""#;
    let output = Command::new("bash").args(["-c", script, file]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let expected: Vec<_> = str::from_utf8(&output.stdout).unwrap().lines().collect();
    assert_eq!(expected.len(), pairs.len());
    for kind in ["COMPATIBLE", "INCOMPATIBLE", "INVALID"] {
        let count = expected.iter().filter(|line| line.starts_with(kind)).count();
        println!("{kind}: {count}");
        assert!(count > 200, "too few pairs are {kind}");
    }
    for ([reader, writer], expected) in pairs.iter().zip(expected) {
        assert_eq!(verdict(reader, writer), expected, "reader {reader}\nwriter {writer}");
    }
}
