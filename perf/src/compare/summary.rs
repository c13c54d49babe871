//! The result of a comparison, as table rows, JSON, Markdown and JUnit XML.

use serde::Serialize;

use crate::number;

/// The columns of [`Check::row`].
pub const HEADINGS: &[&str] = &["WORKLOAD", "CHECK", "BASE", "NEW", "CHANGE", "VERDICT", "DETAIL"];

/// The name of the check that all runs are complete.
pub(super) const RUNS: &str = "runs";

/// The result of a check or of a whole comparison, ordered by severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// A regression beyond the threshold is ruled out, or the limit is kept.
    Passed,
    /// The noise could hide a regression beyond the threshold.
    Inconclusive,
    /// Worse by more than the threshold, and by more than the noise explains.
    Regressed,
    /// A limit is exceeded, a metric is missing or a run is incomplete.
    Failed,
}

impl Verdict {
    fn label(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Inconclusive => "inconclusive",
            Self::Regressed => "REGRESSED",
            Self::Failed => "FAILED",
        }
    }
}

/// One condition on the runs of one workload.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// The name of the runs.
    pub workload: String,
    /// `runs`, a metric, or a limit such as `ack-p99-ms <= 20`.
    pub name: String,
    /// Median of the base runs.
    pub base: Option<f64>,
    /// Median of the new runs.
    pub new: Option<f64>,
    /// Change of the geometric mean from base to new.
    pub change_percent: Option<f64>,
    /// The result.
    pub verdict: Verdict,
    /// The reason for the verdict.
    pub detail: String,
}

impl Check {
    /// Creates a check without names and values.
    pub(super) fn new(verdict: Verdict, detail: String) -> Self {
        Self {
            workload: String::new(),
            name: String::new(),
            base: None,
            new: None,
            change_percent: None,
            verdict,
            detail,
        }
    }

    /// Returns the cells under [`HEADINGS`], without control characters.
    pub fn row(&self) -> [String; 7] {
        let cells = [
            self.workload.clone(),
            self.name.clone(),
            self.base.map_or("-".to_owned(), number::show),
            self.new.map_or("-".to_owned(), number::show),
            self.change_percent.map_or("-".to_owned(), |change| format!("{change:+.1}%")),
            self.verdict.label().to_owned(),
            self.detail.clone(),
        ];
        // A broker's output can have line breaks, which would end a row, and colour codes, which XML forbids.
        cells.map(|cell| cell.replace(char::is_control, " "))
    }

    /// Describes the check in one line.
    pub fn message(&self) -> String {
        let [workload, name, base, new, change, verdict, detail] = self.row();
        match self.change_percent {
            Some(_) => format!("{workload}: {name} {verdict}: {change}, from {base} to {new} ({detail})"),
            None => format!("{workload}: {name} {verdict}: {detail}"),
        }
    }
}

/// All checks of a comparison.
#[derive(Clone, Debug)]
pub struct Summary {
    /// Grouped by workload.
    pub checks: Vec<Check>,
}

impl Summary {
    /// Returns the most severe verdict. A comparison that checked nothing has failed.
    pub fn verdict(&self) -> Verdict {
        self.checks.iter().map(|check| check.verdict).max().unwrap_or(Verdict::Failed)
    }

    /// Fails the comparison because some of the planned runs did not take place.
    pub fn abort(&mut self, reason: String) {
        let check = Check::new(Verdict::Failed, reason);
        self.checks.push(Check { workload: "comparison".to_owned(), name: RUNS.to_owned(), ..check });
    }

    /// Returns an object with `verdict` and `checks`.
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({ "verdict": self.verdict(), "checks": self.checks })
    }

    /// Returns a heading with the verdict, and a table in GitHub's dialect.
    pub fn markdown(&self) -> String {
        let mut text = format!("### Performance: {}\n\n", self.verdict().label());
        text += &format!("| {} |\n|---|---|--:|--:|--:|---|---|\n", HEADINGS.join(" | ").to_lowercase());
        for check in &self.checks {
            let cells = check.row().map(|cell| escape(&cell).replace('|', "\\|"));
            text += &format!("| {} |\n", cells.join(" | "));
        }
        text
    }

    /// Returns a test suite with a test case for each check. An inconclusive one is reported as skipped.
    pub fn junit(&self) -> String {
        let mut cases = String::new();
        let mut failures = 0;
        let mut skipped = 0;
        for check in &self.checks {
            let message = escape(&check.message());
            let body = match check.verdict {
                Verdict::Passed => format!("<system-out>{message}</system-out>"),
                Verdict::Inconclusive => {
                    skipped += 1;
                    format!("<skipped message=\"{message}\"/>")
                }
                Verdict::Regressed | Verdict::Failed => {
                    failures += 1;
                    format!("<failure message=\"{message}\">{message}</failure>")
                }
            };
            let [workload, name, ..] = check.row().map(|cell| escape(&cell));
            cases += &format!("  <testcase classname=\"{workload}\" name=\"{name}\">{body}</testcase>\n");
        }

        let tests = self.checks.len();
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
             <testsuite name=\"performance\" tests=\"{tests}\" failures=\"{failures}\" errors=\"0\" skipped=\"{skipped}\">\n\
             {cases}</testsuite>\n"
        )
    }
}

/// Escapes text for XML, and for Markdown, which can contain HTML.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
