//! HTML report with bar charts, latency curves, timelines and a metrics table.
//!
//! The page is self-contained, well-formed XML, and works without JavaScript. A run has the same line style in every
//! chart. The modules prepare values, and the templates in `perf/templates` escape and arrange them.
//!
//! `plotters` lays out the line charts and draws their axes. Colours and fonts come from the page's CSS, so that they
//! follow the light or dark theme.

mod axis;
mod bars;
mod chart;
mod charts;
mod curves;
mod events;
mod header;
mod stroke;
mod table;

use askama::Template;

use crate::run::Run;
use crate::verdict::{self, Verdict};
use bars::BarChart;
use chart::Chart;
use curves::CurvesPage;
use events::Mark;
use header::{Header, RunLabel, Tile};

#[derive(Template)]
#[template(path = "report.html")]
struct ReportPage {
    header: Header,
    runs: Vec<RunLabel>,
    /// By run name.
    verdicts: Vec<(String, Verdict)>,
    /// Empty if there are several runs, which get bar charts instead.
    tiles: Vec<Tile>,
    bar_charts: Vec<BarChart>,
    charts: Vec<Chart>,
    marks: Vec<Mark>,
    table: Vec<table::Group>,
}

/// Renders the report.
///
/// # Panics
/// If `runs` is empty.
pub fn html(runs: &[Run]) -> String {
    assert!(!runs.is_empty(), "no runs to report");
    let title = match runs {
        [run] => run.outcome.name.clone(),
        _ => format!("{} runs compared", runs.len()),
    };

    let page = ReportPage {
        header: Header::new(title, runs),
        runs: runs.iter().enumerate().map(|(index, run)| RunLabel::new(index, run)).collect(),
        verdicts: runs.iter().filter_map(|run| Some((run.outcome.name.clone(), verdict::of(&run.outcome)?))).collect(),
        tiles: if let [run] = runs { header::tiles(run) } else { Vec::new() },
        bar_charts: bars::charts(runs),
        charts: charts::of(runs),
        marks: events::marks(runs),
        table: table::groups(runs),
    };
    render(&page)
}

/// Renders CPU cost per record against batch size, client count and partition count. Returns `None` unless two runs
/// with cost data differ in exactly one of these.
pub fn curves_html(runs: &[Run]) -> Option<String> {
    Some(render(&CurvesPage::new(runs)?))
}

fn render(page: &dyn std::fmt::Display) -> String {
    // XML has no escape for most control characters, which a broker's error message may contain.
    format!("{page}\n").replace(|ch: char| ch.is_control() && ch != '\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_data::outcome;

    fn runs(names: &[&str]) -> Vec<Run> {
        let outcomes = names.iter().enumerate().map(|(i, name)| outcome(name, 1.0 + i as f64));
        outcomes.map(|outcome| Run::new(outcome).unwrap()).collect()
    }

    /// Asserts that the document is well-formed and returns its element names.
    fn elements(document: &str) -> Vec<String> {
        let mut rest = document.strip_prefix("<!DOCTYPE html>").expect("a document type");
        let mut open = Vec::new();
        let mut seen = Vec::new();
        while let Some((text, after)) = rest.split_once('<') {
            assert!(!text.contains('>') || open.last() == Some(&"style") || open.last() == Some(&"script"), "{text}");
            for entity in text.split('&').skip(1) {
                assert!(
                    ["#34;", "#38;", "#39;", "#60;", "#62;"].iter().any(|known| entity.starts_with(known)),
                    "&{entity}"
                );
            }
            let (tag, after) = after.split_once('>').expect("a tag ends");
            assert_eq!(tag.matches('"').count() % 2, 0, "quotes of <{tag}>");
            let name = tag.trim_matches('/').split_whitespace().next().expect("a tag has a name");
            if tag.starts_with('/') {
                assert_eq!(open.pop(), Some(name), "</{name}> closes another element");
            } else {
                seen.push(name.to_owned());
                if !tag.ends_with('/') {
                    open.push(name);
                }
            }
            rest = after;
        }
        assert!(open.is_empty(), "never closed: {open:?}");
        seen
    }

    #[test]
    fn report_is_well_formed_and_lists_all_runs() {
        for names in [&["one"][..], &["first", "second", "third", "4", "5", "6", "7", "8"]] {
            let page = html(&runs(names));
            assert!(elements(&page).iter().filter(|name| *name == "figure").count() >= 4);
            for name in names {
                assert!(page.contains(&format!(">{name}<")), "{name}");
            }
        }
    }

    #[test]
    fn escapes_names() {
        let mut runs = runs(&["<script>alert(1)</script>", "\"&quot' onload='x"]);
        runs[0].outcome.interrupted = Some("<b>power</b>\u{1b}".to_owned());
        runs[1].outcome.options.insert("<i>".to_owned(), "</td>".to_owned());
        let page = html(&runs);
        assert_eq!(elements(&page).iter().filter(|name| *name == "script").count(), 1);
        assert!(page.contains("&#60;script&#62;alert(1)&#60;/script&#62;"));
        assert!(page.contains("&#60;b&#62;power&#60;/b&#62; ."));
    }

    #[test]
    fn colours_are_stable_and_interruptions_marked() {
        let mut runs = runs(&["a", "b"]);
        // Only the second run has this latency; it must keep the second colour.
        runs[1].latencies[0].0 = "join".to_owned();
        runs[1].outcome.interrupted = Some("the broker went away".to_owned());
        let page = html(&runs);
        let join = page.split("<figure").find(|figure| figure.contains("Latency of join")).unwrap();
        assert!(join.contains("run1") && !join.contains("run0"));
        assert!(join.contains("interrupted"));
        assert!(page.contains("the broker went away"));
    }

    fn figure<'a>(page: &'a str, title: &str) -> &'a str {
        page.split("</figure>").find(|figure| figure.contains(title)).unwrap()
    }

    #[test]
    fn shows_verdicts() {
        let mut runs = runs(&["fast", "slow", "unchecked"]);
        runs[0].outcome.options.insert("required-in".to_owned(), "500000".to_owned());
        runs[1].outcome.options.insert("required-in".to_owned(), "500000".to_owned());
        let page = html(&runs);
        assert!(page.contains("fast</strong> PASS: ") && page.contains("slow</strong> FAIL: "));
        assert_eq!(page.matches("class=\"verdict").count(), 2);
    }

    #[test]
    fn line_joins_only_sustained_trials() {
        let trial = |achieved: f64, is_sustained| crate::outcome::Trial {
            offered: 1_000,
            achieved,
            latencies: [("ack".to_owned(), [1, 2_000_000, 3_000_000, 4_000_000])].into(),
            is_sustained,
        };
        let mut runs = runs(&["a", "never sustained"]);
        assert!(!html(&runs).contains("by throughput"));
        runs[0].outcome.trials = vec![trial(200.0, true), trial(400.0, false), trial(100.0, true)];
        runs[1].outcome.trials = vec![trial(50.0, false)];

        let chart = charts::of(&runs).remove(0);
        assert_eq!(chart.lines[0].points, [(100.0, 2.0), (200.0, 2.0)]);
        assert!(chart.x.high > 400.0);

        let page = html(&runs);
        elements(&page);
        let figure = figure(&page, "Latency of ack by throughput");
        let counts = ["<polyline", "end run0", "ring run0", "ring run1"].map(|text| figure.matches(text).count());
        assert_eq!(counts, [1, 2, 1, 1]);
    }

    #[test]
    fn marks_events_on_timelines() {
        let mut runs = runs(&["a", "b"]);
        assert!(!html(&runs).contains(">Events<"));
        runs[1].outcome.timeline[4].events.insert("<leader> change".to_owned());
        let page = html(&runs);
        elements(&page);
        assert!(page.contains("b, 4–5 s: <span>&#60;leader&#62; change"));
        assert!(figure(&page, "Latency of ack over time").contains("period run1"));
        assert!(figure(&page, "Received records over time").contains("period run1"));
        assert!(!figure(&page, "by percentile").contains("period run"));
    }

    #[test]
    fn plots_only_a_notable_backlog() {
        let mut runs = runs(&["a"]);
        runs[0].outcome.timeline[4].backlog = 10_000;
        assert!(!html(&runs).contains("Backlog over time"));
        runs[0].outcome.timeline[5].backlog = 1_000_000;
        assert!(html(&runs).contains("Backlog over time"));
    }

    #[test]
    fn curve_joins_runs_differing_in_one_option() {
        let run = |name: &str, broker: &str, clients: u32, acks: &str, cpu_process: f64| {
            let mut outcome = outcome(name, 1.0);
            outcome.broker = broker.to_owned();
            outcome.options =
                [("clients".to_owned(), clients.to_string()), ("acks".to_owned(), acks.to_owned())].into();
            outcome.input.records = 1_000_000;
            outcome.cost = Some(crate::outcome::Cost { cpu_process, ..Default::default() });
            Run::new(outcome).unwrap()
        };
        let runs = [
            run("a", "<ours>", 100, "all", 1.25),
            run("b", "theirs", 1, "all", 8.25),
            run("other acks", "<ours>", 10, "0", 0.5),
            run("c", "<ours>", 1, "all", 2.75),
            run("d", "theirs", 10, "all", 7.75),
        ];
        assert_eq!(curves_html(&runs[..3]), None);
        let page = curves_html(&runs).unwrap();
        assert_eq!(elements(&page).iter().filter(|name| *name == "polyline").count(), 2);
        assert!(page.contains("<td>2.75</td><td>-</td><td>1.25</td>"), "{page}");
        assert!(page.contains("<td>8.25</td><td>7.75</td><td>-</td>"), "{page}");
        assert!(page.contains("Not plotted: other acks."), "{page}");
    }

    #[test]
    fn report_has_no_external_resources() {
        let page = html(&runs(&["a"]));
        for word in ["http:", "https:", "src=", "@import", "url("] {
            assert!(!page.contains(word), "{word}");
        }
    }

    #[test]
    fn renders_run_without_measurements() {
        let bare = crate::outcome::Outcome { name: "bare".to_owned(), ..Default::default() };
        elements(&html(&[Run::new(bare.clone()).unwrap()]));
        let mut with_another = runs(&["whole"]);
        with_another.push(Run::new(bare).unwrap());
        elements(&html(&with_another));
    }
}
