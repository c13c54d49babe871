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
        let profile = profiles.iter().find(|profile| profile["tool"] == tool);
        let total = profile.and_then(|profile| profile["data"]["total"]["metrics"][metric]["values"]["new"].as_u64());
        total.ok_or_else(|| Error::Missing(format!("{tool} {metric} for {name}")))
    };
    let counts = Counts {
        instructions: count("Callgrind", "Ir")?,
        allocations: count("DHAT", "TotalBlocks")?,
        allocated_bytes: count("DHAT", "TotalBytes")?,
    };
    Ok((name.to_owned(), counts))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(blocks: &str) -> String {
        let profile = |tool, metrics| format!(r#"{{"tool":"{tool}","data":{{"total":{{"metrics":{metrics}}}}}}}"#);
        let callgrind = profile("Callgrind", r#"{"Ir":{"values":{"new":900,"old":800}}}"#.to_owned());
        let dhat = profile("DHAT", format!(r#"{{"TotalBytes":{{"values":{{"new":64}}}}{blocks}}}"#));
        format!(r#"{{"function_name":"append","profiles":[{callgrind},{dhat}]}}"#)
    }

    #[test]
    fn reads_current_counts() {
        let output = format!("a word before\n{}\n", line(r#","TotalBlocks":{"values":{"new":2}}"#));
        let counts = Counts { instructions: 900, allocations: 2, allocated_bytes: 64 };
        assert_eq!(read(&output).unwrap(), [("append".to_owned(), counts)]);
    }

    #[test]
    fn missing_count_is_an_error() {
        assert_eq!(read(&line("")).unwrap_err().to_string(), "gungraun output has no DHAT TotalBlocks for append");
        assert!(read("{\"function_name\":").is_err());
    }
}
