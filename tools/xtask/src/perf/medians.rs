//! Summarizes several runs of `corelog bench` as rows of a Markdown table.

use std::fmt;

use crate::error::{Error, Result};

/// One value of one run.
#[derive(Debug, PartialEq)]
pub(super) struct Sample {
    pub(super) broker: String,
    /// `GROUP: NAME`, such as `Acknowledged: records/s`.
    pub(super) metric: String,
    pub(super) value: f64,
}

impl fmt::Display for Sample {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.metric, format_number(self.value))
    }
}

/// Parses the output of `corelog bench`, and keeps the metrics that contain one of the `patterns`. A pattern that ends
/// with `$` must match the end of the metric.
pub(super) fn parse_samples(output: &str, patterns: &[&str]) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for line in output.lines() {
        let unexpected = || Error::Message(format!("unexpected output of corelog bench: {line}"));
        let fields: Vec<&str> = line.split('\t').collect();
        let [broker, group, name, value] = fields[..] else { return Err(unexpected()) };

        let metric = format!("{group}: {name}");
        if patterns.iter().any(|pattern| matches(&metric, pattern)) {
            let value = value.parse().map_err(|_| unexpected())?;
            samples.push(Sample { broker: broker.to_owned(), metric, value });
        }
    }
    Ok(samples)
}

/// Returns the first value in the output of `corelog bench` whose metric matches `pattern`.
pub(super) fn find_value(output: &str, pattern: &str) -> Result<Option<f64>> {
    Ok(parse_samples(output, &[pattern])?.first().map(|sample| sample.value))
}

fn matches(metric: &str, pattern: &str) -> bool {
    match pattern.strip_suffix('$') {
        Some(end) => metric.ends_with(end),
        None => metric.contains(pattern),
    }
}

/// Returns a table row for each metric, with the median of each broker. Only the first row has the label.
pub(super) fn table_rows(label: &str, brokers: &[&str], samples: &[Sample]) -> String {
    let mut metrics: Vec<&str> = Vec::new();
    for sample in samples {
        if !metrics.contains(&sample.metric.as_str()) {
            metrics.push(&sample.metric);
        }
    }

    let mut rows = String::new();
    for metric in metrics {
        let label = if rows.is_empty() { label } else { "" };
        rows += &format!("| {label} | {} |", metric.strip_prefix("Other: ").unwrap_or(metric));

        for broker in brokers {
            let runs = samples.iter().filter(|sample| sample.metric == metric && sample.broker == *broker);
            let cell = median(runs.map(|sample| sample.value).collect()).map(format_number);
            rows += &format!(" {} |", cell.unwrap_or_default());
        }
        rows.push('\n');
    }
    rows
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    let lower = values[(values.len() - 1) / 2];
    Some((lower + upper) / 2.0)
}

/// Formats a number with three significant digits, or from 100 as an integer with thousands separators.
pub(super) fn format_number(value: f64) -> String {
    if value >= 100.0 && value.is_finite() {
        let mut digits = format!("{value:.0}");
        for position in (1..digits.len()).rev().skip(2).step_by(3) {
            digits.insert(position, ',');
        }
        return digits;
    }

    // Scientific notation rounds to significant digits, and printing the result drops trailing zeros.
    format!("{value:.2e}").parse().unwrap_or(value).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tabulates_the_selected_metrics() {
        let output = "A\tack, ms\tp99\t1\nA\tack, ms\tp99.9\t7\nA\tOther\tretries\t3\n\
                      B\tack, ms\tp99\t9\nA\tack, ms\tp99\t2\n";
        let samples = parse_samples(output, &["ms: p99$", "Other"]).unwrap();
        assert_eq!(table_rows("x", &["A", "B"], &samples), "| x | ack, ms: p99 | 1.5 | 9 |\n|  | retries | 3 |  |\n");
        assert!(parse_samples("no tabs\n", &[]).is_err());
    }

    #[test]
    fn formats_numbers() {
        let values = [0.0, 0.012_345, 8.3, 99.96, 100.4, 999.6, 123_456.0, 1_234_567.0];
        assert_eq!(values.map(format_number), ["0", "0.0123", "8.3", "100", "100", "1,000", "123,456", "1,234,567"]);
        assert_eq!(median(vec![9.0, 1.0, 2.0]), Some(2.0));
    }
}
