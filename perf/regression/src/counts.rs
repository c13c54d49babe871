//! Parser for gungraun's JSON output, which has one line per benchmark.

use serde_json::Value;

use crate::{Error, Result};

/// Cost of one hot path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Instructions executed.
    pub instructions: u64,
    /// Number of heap allocations.
    pub allocations: u64,
    /// Total bytes allocated.
    pub allocated_bytes: u64,
}

/// Returns the counts by benchmark name. Fails if a line is malformed or lacks a metric.
pub fn read(output: &str) -> Result<Vec<(String, Counts)>> {
    output.lines().filter(|line| line.starts_with('{')).map(parse_line).collect()
}

fn parse_line(line: &str) -> Result<(String, Counts)> {
    let summary: Value = serde_json::from_str(line)?;
    let name = summary["function_name"].as_str().ok_or_else(|| Error::Missing("function_name".to_owned()))?;
    let profiles = summary["profiles"].as_array().ok_or_else(|| Error::Missing(format!("profiles for {name}")))?;

    let count = |tool: &str, metric: &str| {
        let total = |profile: &Value| new_value(&profile["summaries"]["total"]["summary"][tool][metric]["metrics"]);
        profiles.iter().find_map(total).ok_or_else(|| Error::Missing(format!("{tool} {metric} for {name}")))
    };
    let counts = Counts {
        instructions: count("Callgrind", "Ir")?,
        allocations: count("Dhat", "TotalBlocks")?,
        allocated_bytes: count("Dhat", "TotalBytes")?,
    };
    Ok((name.to_owned(), counts))
}

/// Returns this run's value. `Both` also holds the previous run's, in second place.
fn new_value(metrics: &Value) -> Option<u64> {
    let new = metrics.get("Left").or_else(|| metrics.get("Both")?.get(0))?;
    new["Int"].as_u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(blocks: &str) -> String {
        let callgrind = r#"{"Callgrind":{"Ir":{"metrics":{"Both":[{"Int":900},{"Int":800}]}}}}"#;
        let dhat = format!(r#"{{"Dhat":{{"TotalBytes":{{"metrics":{{"Left":{{"Int":64}}}}}}{blocks}}}}}"#);
        let profile = |summary: &str| format!(r#"{{"summaries":{{"total":{{"summary":{summary}}}}}}}"#);
        format!(r#"{{"function_name":"append","profiles":[{},{}]}}"#, profile(callgrind), profile(&dhat))
    }

    #[test]
    fn reads_current_counts() {
        let output = format!("a word before\n{}\n", line(r#","TotalBlocks":{"metrics":{"Left":{"Int":2}}}"#));
        let counts = Counts { instructions: 900, allocations: 2, allocated_bytes: 64 };
        assert_eq!(read(&output).unwrap(), [("append".to_owned(), counts)]);
    }

    #[test]
    fn missing_count_is_an_error() {
        assert_eq!(read(&line("")).unwrap_err().to_string(), "gungraun output has no Dhat TotalBlocks for append");
        assert!(read("{\"function_name\":").is_err());
    }
}
