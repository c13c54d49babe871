//! SVG line chart, styled by the page's CSS.

use std::fmt::Write as _;

use super::axis::Axis;
use super::{COLOURS, Escaped, line_style};

/// Size of the view box.
const WIDTH: f64 = 960.0;
const HEIGHT: f64 = 380.0;
/// Height of timelines and cost curves.
const HEIGHT_OVER_TIME: f64 = 300.0;
/// Bounds of the plot area.
const LEFT: f64 = 62.0;
const RIGHT: f64 = 940.0;
const TOP: f64 = 30.0;
/// Bottom margin.
const BELOW: f64 = 50.0;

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
        let x = &self.x;
        let y = &self.y;
        let height = self.height();
        let bottom = self.bottom();
        let _ = write!(
            html,
            "</ul>\n<svg class=\"plot\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"{title}\" \
             data-area=\"{LEFT} {RIGHT} {TOP} {bottom}\" data-x=\"{} {}\" data-y=\"{} {}\" data-x-kind=\"{}\" \
             data-y-kind=\"{}\">\n",
            x.low,
            x.high,
            y.low,
            y.high,
            match self.x_kind {
                XAxisKind::Percentile => "percentile",
                XAxisKind::Time => "time",
                XAxisKind::Setting if x.logarithmic => "logarithmic",
                XAxisKind::Setting => "linear",
            },
            if y.logarithmic { "logarithmic" } else { "linear" },
        );
        self.axes(&mut html);
        for line in &self.lines {
            self.line(&mut html, line);
        }
        html + "</svg>\n</figure>\n"
    }

    fn height(&self) -> f64 {
        if self.x_kind == XAxisKind::Percentile { HEIGHT } else { HEIGHT_OVER_TIME }
    }

    fn bottom(&self) -> f64 {
        self.height() - BELOW
    }

    fn axes(&self, svg: &mut String) {
        let bottom = self.bottom();
        for (position, label) in &self.y.ticks {
            let y = bottom - position * (bottom - TOP);
            let _ = write!(svg, "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{RIGHT}\"/>");
            let _ = writeln!(svg, "<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>", LEFT - 8.0, y + 4.5);
        }
        for (position, label) in &self.x.ticks {
            let x = LEFT + position * (RIGHT - LEFT);
            let _ = write!(svg, "<path class=\"grid\" d=\"M{x:.1} {TOP}V{}\"/>", bottom + 5.0);
            let _ = writeln!(svg, "<text x=\"{x:.1}\" y=\"{}\" text-anchor=\"middle\">{label}</text>", bottom + 21.0);
        }
        let _ = writeln!(
            svg,
            "<path class=\"axis\" d=\"M{LEFT} {bottom}H{RIGHT}\"/><text class=\"unit\" x=\"4\" y=\"14\">{}</text>\
             <text class=\"unit\" x=\"{RIGHT}\" y=\"{}\" text-anchor=\"end\">{}</text>",
            Escaped(&self.y.title),
            self.height() - 8.0,
            Escaped(&self.x.title)
        );
    }

    fn line(&self, svg: &mut String, line: &Line) {
        let bottom = self.bottom();
        let position = |&(x, y): &(f64, f64)| {
            (LEFT + self.x.position(x) * (RIGHT - LEFT), bottom - self.y.position(y) * (bottom - TOP))
        };
        let points =
            line.points.iter().map(position).map(|(x, y)| format!("{x:.1},{y:.1}")).collect::<Vec<_>>().join(" ");
        let name = Escaped(&line.name);
        let _ = write!(svg, "<polyline {} data-name=\"{name}\" points=\"{points}\">", line.style());
        let _ = writeln!(svg, "<title>{name}</title></polyline>");
        let dots = match self.x_kind {
            XAxisKind::Percentile => usize::from(!line.interrupted),
            XAxisKind::Time => 0,
            XAxisKind::Setting => line.points.len(),
        };
        let colour = line.run % COLOURS;
        for (x, y) in line.points.iter().rev().take(dots).map(position) {
            let _ = writeln!(svg, "<circle class=\"end run{colour}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\"/>");
        }
        if line.interrupted
            && let Some((x, y)) = line.points.last().map(position)
        {
            let _ = writeln!(svg, "<path {} d=\"M{:.1} {:.1}l10 10m0 -10l-10 10\"/>", line.style(), x - 5.0, y - 5.0);
        }
    }
}
