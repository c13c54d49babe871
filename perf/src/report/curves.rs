//! Charts of CPU cost per record against batch size, client count and partition count.
//!
//! A line joins runs that differ in exactly one option. Runs on no line are listed in a warning.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;

use super::axis::Axis;
use super::chart::{Chart, Line, XAxisKind, x_values, y_values};
use super::header::{Header, join_non_empty};
use super::stroke::Stroke;
use super::table::Row;
use crate::number;
use crate::outcome::{Machine, Outcome};
use crate::run::Run;

/// The options that get a chart, and their axis labels.
const SWEPT_OPTIONS: [(&str, &str); 3] =
    [("batch-bytes", "batch size in bytes"), ("clients", "connections"), ("partitions", "partitions")];

#[derive(Template)]
#[template(path = "curves.html")]
pub(super) struct CurvesPage<'a> {
    header: Header,
    /// Names of the runs that are on no line.
    unplotted: Vec<&'a str>,
    sections: Vec<Section>,
}

impl<'a> CurvesPage<'a> {
    /// Returns `None` if there is no line to draw.
    pub(super) fn new(runs: &'a [Run]) -> Option<Self> {
        let mut unplotted: Vec<&str> = runs.iter().map(|run| run.outcome.name.as_str()).collect();
        let mut palette = Palette::default();
        let mut sections = Vec::new();

        for (option, label) in SWEPT_OPTIONS {
            let curves = find_curves(runs, option);
            for curve in &curves {
                unplotted.retain(|name| !curve.contains_run(name));
            }
            if !curves.is_empty() {
                sections.push(Section::new(label, &curves, &mut palette));
            }
        }

        if sections.is_empty() {
            return None;
        }
        Some(Self { header: Header::new("CPU cost per record".to_owned(), runs), unplotted, sections })
    }
}

/// The chart of one swept option, and a table of its points.
struct Section {
    label: &'static str,
    chart: Chart,
    /// Every measured value of the option.
    columns: BTreeSet<u64>,
    rows: Vec<Row>,
}

impl Section {
    fn new(label: &'static str, curves: &[Curve<'_>], palette: &mut Palette) -> Self {
        let mut columns = BTreeSet::new();
        for curve in curves {
            columns.extend(curve.points.keys().copied());
        }

        let mut lines = Vec::new();
        let mut rows = Vec::new();
        for curve in curves {
            let name = curve.name(curves);
            lines.push(curve.line(&name, palette.stroke(&name)));
            rows.push(Row { name, cells: columns.iter().map(|value| curve.cell(*value)).collect() });
        }

        let chart = Chart {
            title: format!("By {label}"),
            explanation: "Broker CPU time per record; lower is better.",
            x: Axis::fitting(label, x_values(&lines)),
            y: Axis::fitting("µs", y_values(&lines)),
            x_kind: XAxisKind::Setting,
            lines,
            marks: Vec::new(),
        };
        Self { label, chart, columns, rows }
    }
}

/// Gives lines of the same name the same style in every chart.
#[derive(Default)]
struct Palette {
    names: Vec<String>,
}

impl Palette {
    fn stroke(&mut self, name: &str) -> Stroke {
        if let Some(index) = self.names.iter().position(|known| known == name) {
            return Stroke::new(index);
        }
        self.names.push(name.to_owned());
        Stroke::new(self.names.len() - 1)
    }
}

/// Everything that the runs of a curve have in common.
#[derive(PartialEq)]
struct Setup<'a> {
    broker: &'a str,
    durability: &'a str,
    workload: &'a str,
    machine: &'a Machine,
    /// All options except the swept one.
    options: BTreeMap<String, String>,
}

impl<'a> Setup<'a> {
    fn new(outcome: &'a Outcome, swept_option: &str) -> Self {
        let Outcome { broker, durability, workload, machine, .. } = outcome;
        let mut options = outcome.options.clone();
        options.remove(swept_option);
        Self { broker, durability, workload, machine, options }
    }
}

struct Point<'a> {
    outcome: &'a Outcome,
    /// Broker CPU microseconds per record.
    cost_us: f64,
}

impl<'a> Point<'a> {
    /// Returns `None` if the run has no cost or no records.
    fn new(outcome: &'a Outcome) -> Option<Self> {
        let cost = outcome.cost?;
        let records = outcome.traffic().records;
        if records == 0 {
            return None;
        }
        Some(Self { outcome, cost_us: cost.cpu_process * 1e6 / records as f64 })
    }
}

/// Runs that differ only in the swept option.
struct Curve<'a> {
    setup: Setup<'a>,
    /// By the value of that option. A later run replaces an earlier one.
    points: BTreeMap<u64, Point<'a>>,
}

/// Groups the runs into curves of at least two points.
fn find_curves<'a>(runs: &'a [Run], swept_option: &str) -> Vec<Curve<'a>> {
    let mut curves: Vec<Curve<'a>> = Vec::new();
    for Run { outcome, .. } in runs {
        let Some(point) = Point::new(outcome) else { continue };
        let Some(text) = outcome.options.get(swept_option) else { continue };
        // Zero has no place on a logarithmic axis.
        let Ok(value @ 1..) = text.parse::<u64>() else { continue };

        let setup = Setup::new(outcome, swept_option);
        if let Some(curve) = curves.iter_mut().find(|curve| curve.setup == setup) {
            curve.points.insert(value, point);
        } else {
            curves.push(Curve { setup, points: BTreeMap::from([(value, point)]) });
        }
    }

    curves.retain(|curve| curve.points.len() > 1);
    curves
}

impl Curve<'_> {
    fn contains_run(&self, name: &str) -> bool {
        self.points.values().any(|point| point.outcome.name == name)
    }

    /// Names the broker, and the settings in which the `curves` of the chart differ.
    fn name(&self, curves: &[Self]) -> String {
        let setup = &self.setup;
        let mut parts = vec![setup.broker, setup.durability];
        if curves.iter().any(|other| other.setup.workload != setup.workload) {
            parts.push(setup.workload);
        }

        let mut name = join_non_empty(&parts);
        for (option, value) in &setup.options {
            if curves.iter().any(|other| other.setup.options.get(option) != Some(value)) {
                name += &format!(", {option} {value}");
            }
        }
        name
    }

    fn line(&self, name: &str, stroke: Stroke) -> Line {
        Line {
            name: name.to_owned(),
            stroke,
            is_interrupted: self.points.values().any(|point| point.outcome.interrupted.is_some()),
            points: self.points.iter().map(|(value, point)| (*value as f64, point.cost_us)).collect(),
            rings: Vec::new(),
        }
    }

    fn cell(&self, value: u64) -> String {
        match self.points.get(&value) {
            Some(point) => number::show(point.cost_us),
            None => "-".to_owned(),
        }
    }
}
