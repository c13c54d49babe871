//! SVG line chart, styled by the page's CSS.

use std::fmt::Write as _;
use std::io;

use plotters::drawing::DrawingAreaErrorKind;
use plotters::prelude::{ChartBuilder, IntoDrawingArea, SVGBackend, TRANSPARENT};

use super::axis::{Axis, Scale};
use super::{COLOURS, Escaped, line_style};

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
    /// Run index, which selects the colour.
    pub(super) run: usize,
    /// Distinguishes several lines of one run; 0 is opaque.
    pub(super) faintness: usize,
    pub(super) interrupted: bool,
    pub(super) points: Vec<(f64, f64)>,
}

/// Meaning of the x axis.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum XAxisKind {
    /// log10(1 / (1 - percentile)).
    Percentile,
    /// Seconds.
    Time,
    /// The value of an option: each point is a run.
    Setting,
}

/// Lines over a common pair of axes.
pub(super) struct Chart {
    pub(super) title: String,
    pub(super) explanation: &'static str,
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) x_kind: XAxisKind,
    pub(super) lines: Vec<Line>,
}

impl Line {
    fn style(&self) -> String {
        format!("{} style=\"opacity:{}\"", line_style(self.run), [1.0, 0.8, 0.65, 0.5][self.faintness.min(3)])
    }
}

impl Chart {
    pub(super) fn html(&self) -> String {
        let title = Escaped(&self.title);
        let mut html = format!("<figure class=\"chart\">\n<figcaption><h2>{title}</h2>");
        let _ = write!(html, "<p>{}</p></figcaption>\n<ul class=\"key\">", self.explanation);
        for line in &self.lines {
            let mark = if line.interrupted && line.faintness == 0 { " <em>interrupted</em>" } else { "" };
            let _ = write!(
                html,
                "<li><svg class=\"swatch\" viewBox=\"0 0 26 10\"><path {} d=\"M1 5H25\"/></svg><span>{}{mark}</span></li>",
                line.style(),
                Escaped(&line.name)
            );
        }
        html += "</ul>\n";
        html += &self.svg().expect("drawing into a String cannot fail");
        html + "</figure>\n"
    }

    /// Draws the plot. `hover.js` reads the `data-` attributes.
    fn svg(&self) -> Result<String, DrawingAreaErrorKind<io::Error>> {
        let height = if self.x_kind == XAxisKind::Percentile { HEIGHT } else { HEIGHT_OVER_TIME };
        let mut document = String::new();
        let mut lines = String::new();
        let (columns, rows) = {
            let area = SVGBackend::with_string(&mut document, (WIDTH, height)).into_drawing_area();
            let mut chart = ChartBuilder::on(&area)
                .margin_top(12)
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
            for line in &self.lines {
                let pixels: Vec<_> = line.points.iter().map(|point| chart.backend_coord(point)).collect();
                self.write_line(&mut lines, line, &pixels);
            }
            area.present()?;
            chart.plotting_area().get_pixel_range()
        };

        // The root element is replaced, because `plotters` cannot add attributes to it.
        let (_, axes) = document.split_once('>').expect("the document has a root element");
        let axes = axes.trim_end().trim_end_matches("</svg>");
        let x_kind = match self.x_kind {
            XAxisKind::Percentile => "percentile",
            XAxisKind::Time => "time",
            XAxisKind::Setting if self.x.scale == Scale::Logarithmic => "logarithmic",
            XAxisKind::Setting => "linear",
        };
        let y_kind = if self.y.scale == Scale::Logarithmic { "logarithmic" } else { "linear" };
        let title = Escaped(&self.title);
        let area = format!("{} {} {} {}", columns.start, columns.end - 1, rows.start, rows.end - 1);
        Ok(format!(
            "<svg class=\"plot\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"{title}\" \
             data-area=\"{area}\" data-x=\"{} {}\" data-y=\"{} {}\" data-x-kind=\"{x_kind}\" \
             data-y-kind=\"{y_kind}\">{axes}{lines}</svg>\n",
            self.x.low, self.x.high, self.y.low, self.y.high,
        ))
    }

    /// Writes a line with its markers. A series of `plotters` would have a fixed colour and no name for the tooltip.
    fn write_line(&self, svg: &mut String, line: &Line, pixels: &[(i32, i32)]) {
        let points: Vec<_> = pixels.iter().map(|(x, y)| format!("{x},{y}")).collect();
        let name = Escaped(&line.name);
        let _ = write!(svg, "<polyline {} data-name=\"{name}\" points=\"{}\">", line.style(), points.join(" "));
        let _ = writeln!(svg, "<title>{name}</title></polyline>");

        let dots = match self.x_kind {
            XAxisKind::Percentile => usize::from(!line.interrupted),
            XAxisKind::Time => 0,
            XAxisKind::Setting => pixels.len(),
        };
        let colour = line.run % COLOURS;
        for (x, y) in pixels.iter().rev().take(dots) {
            let _ = writeln!(svg, "<circle class=\"end run{colour}\" cx=\"{x}\" cy=\"{y}\" r=\"4\"/>");
        }
        if line.interrupted
            && let Some((x, y)) = pixels.last()
        {
            let _ = writeln!(svg, "<path {} d=\"M{} {}l10 10m0 -10l-10 10\"/>", line.style(), x - 5, y - 5);
        }
    }
}
