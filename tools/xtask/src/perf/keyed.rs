//! Producers of the standard client libraries, which partition by key.

use std::fs;
use std::process::Command;

use super::launcher::Launcher;
use crate::error::Result;

/// The number of distinct keys, and the unit in which records are sent.
pub(super) const KEYS: u64 = 100_000;

#[derive(Clone, Copy)]
pub(super) enum KeyedProducer {
    /// kcat, which sends a request per partition.
    Librdkafka,
    /// Kafka's `ProducerPerformance`, which sends a request per broker.
    Java,
}

impl KeyedProducer {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Librdkafka => "librdkafka",
            Self::Java => "Java",
        }
    }

    /// Returns a command that sends `records`, a multiple of [`KEYS`], with the library's default settings. Key and
    /// value have `record_bytes` together.
    pub(super) fn command(
        self,
        launcher: &Launcher<'_>,
        cores: Option<&str>,
        address: &str,
        topic: &str,
        records: u64,
        record_bytes: usize,
    ) -> Result<Command> {
        assert!(records.is_multiple_of(KEYS), "the input file is sent whole");
        let input = launcher.work().join(format!("{}-{record_bytes}.txt", self.name()));

        match self {
            Self::Librdkafka => {
                if !input.exists() {
                    let width = record_bytes - 16;
                    fs::write(
                        &input,
                        (0..KEYS).map(|key| format!("key-{key:012}:{key:0width$}\n")).collect::<String>(),
                    )?;
                }

                let script = r#"for _ in $(seq "$1"); do cat "$0"; done | kcat -P -K: -b "$2" -t "$3""#;
                let mut shell = launcher.command("sh", cores);
                shell.args(["-c", script]).arg(input).args([&(records / KEYS).to_string(), address, topic]);
                Ok(shell)
            }
            Self::Java => {
                if !input.exists() {
                    launcher.run_shell_functions("dependencies.sh", "install_jars")?;
                    // The keys are decimal numbers, mostly of five digits.
                    fs::write(&input, "v".repeat(record_bytes - 5))?;
                }

                let mut java = launcher.command("java", cores);
                java.args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp"]);
                java.arg(launcher.workspace.target.join("clients/jars/*"));
                java.args(["org.apache.kafka.tools.ProducerPerformance", "--bootstrap-server", address]);
                java.args(["--topic", topic, "--throughput", "-1", "--num-records", &records.to_string()]);
                java.args(["--key-distribution", "random", "--record-key-range", &KEYS.to_string()]);
                java.arg("--payload-file").arg(input);
                Ok(java)
            }
        }
    }
}
