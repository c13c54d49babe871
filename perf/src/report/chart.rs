//! SVG line chart, styled by the page's CSS.

use std::io;
use std::ops::Range;

use askama::Template;
use askama::filters::HtmlSafe;
use plotters::drawing::DrawingAreaErrorKind;
use plotters::prelude::{ChartBuilder, IntoDrawingArea, SVGBackend, TRANSPARENT};

use super::axis::Axis;
use super::events::Mark;
use super::stroke::Stroke;

/// Size of the view box.
const WIDTH: u32 = 960;
const HEIGHT: u32 = 380;
/// Height of timelines and cost curves.
const HEIGHT_OVER_TIME: u32 = 300;
/// Maximum number of ticks on a linear axis.
const TICKS_MAX: usize = 8;

/// One data series.
pub(super) struct Line {
    pub(super) name: String,
    pub(super) stroke: Stroke,
    pub(super) is_interrupted: bool,
    pub(super) points: Vec<(f64, f64)>,
    /// Points that are drawn as rings, apart from the line.
    pub(super) rings: Vec<(f64, f64)>,
}

pub(super) fn x_values(lines: &[Line]) -> impl Iterator<Item = f64> + Clone {
    lines.iter().flat_map(|line| line.points.iter().chain(&line.rings)).map(|(x, _)| *x)
}

pub(super) fn y_values(lines: &[Line]) -> impl Iterator<Item = f64> + Clone {
    lines.iter().flat_map(|line| line.points.iter().chain(&line.rings)).map(|(_, y)| *y)
}

/// Meaning of the x axis.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum XAxisKind {
    /// log10(1 / (1 - percentile)).
    Percentile,
    /// Seconds.
    Time,
    /// The value of an option, or a rate: each point is a run or a trial.
    Setting,
}

/// Lines over a common pair of axes.
#[derive(Template)]
#[template(path = "chart.html")]
pub(super) struct Chart {
    pub(super) title: String,
    pub(super) explanation: &'static str,
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) x_kind: XAxisKind,
    pub(super) lines: Vec<Line>,
    /// Empty unless the x axis is time.
    pub(super) marks: Vec<Mark>,
}

impl HtmlSafe for Chart {}

/// A chart as laid out by `plotters`. The template draws the lines, because a series of `plotters` would have a fixed
/// colour and no name for the tooltip.
#[derive(Default)]
struct Plot {
    /// SVG elements of the grid and the labels.
    axes: String,
    /// The area within the axes, in pixels.
    columns: Range<i32>,
    rows: Range<i32>,
    /// The points of each line.
    pixels: Vec<Vec<(i32, i32)>>,
    /// The rings of each line.
    rings: Vec<Vec<(i32, i32)>>,
    /// The columns of each period of each mark.
    marks: Vec<Vec<Range<i32>>>,
}

impl Chart {
    fn height(&self) -> u32 {
        if self.x_kind == XAxisKind::Percentile { HEIGHT } else { HEIGHT_OVER_TIME }
    }

    /// Tells `hover.js` how to format a position on the x axis.
    fn x_kind_name(&self) -> &'static str {
        if self.x_kind == XAxisKind::Time { "time" } else { self.x.scale.name() }
    }

    /// The number of points, counted from the end of `line`, that are marked with a dot.
    fn dot_count(&self, line: &Line) -> usize {
        match self.x_kind {
            XAxisKind::Percentile => usize::from(!line.is_interrupted),
            XAxisKind::Time => 0,
            XAxisKind::Setting => line.points.len(),
        }
    }

    fn plot(&self) -> Result<Plot, DrawingAreaErrorKind<io::Error>> {
        let mut plot = Plot::default();
        let mut document = String::new();
        {
            let area = SVGBackend::with_string(&mut document, (WIDTH, self.height())).into_drawing_area();
            let mut chart = ChartBuilder::on(&area)
                .margin_top(if self.marks.is_empty() { 12 } else { 28 })
                .margin_right(20)
                .x_label_area_size(50)
                .y_label_area_size(76)
                .build_cartesian_2d(self.x.clone(), self.y.clone())?;
            chart
                .configure_mesh()
                .max_light_lines(0)
                .axis_style(TRANSPARENT)
                .x_labels(TICKS_MAX)
                .y_labels(TICKS_MAX)
                .x_label_formatter(&|value| self.x.label(*value))
                .y_label_formatter(&|value| self.y.label(*value))
                .x_desc(&self.x.title)
                .y_desc(&self.y.title)
                .draw()?;
            area.present()?;

            (plot.columns, plot.rows) = chart.plotting_area().get_pixel_range();
            for line in &self.lines {
                plot.pixels.push(line.points.iter().map(|point| chart.backend_coord(point)).collect());
                plot.rings.push(line.rings.iter().map(|point| chart.backend_coord(point)).collect());
            }

            let column = |seconds: f64| chart.backend_coord(&(seconds, 0.0)).0;
            for mark in &self.marks {
                plot.marks.push(mark.periods.iter().map(|period| column(period.from)..column(period.until)).collect());
            }
        }

        // The template has its own root element, because `plotters` cannot add attributes to it.
        let (_, elements) = document.split_once('>').expect("the document has a root element");
        plot.axes = elements.trim_end().trim_end_matches("</svg>").to_owned();
        Ok(plot)
    }
}
