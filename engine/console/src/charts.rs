//! The node's recent load, and its charts as inline SVG.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use plotters::prelude::*;

use crate::format;
use crate::page::Markup;

/// Interval between samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The selectable time ranges, in minutes.
pub(crate) const RANGES: [u64; 3] = [5, 15, 60];
const SAMPLES_MAX: usize = (RANGES[2] * 60 / SAMPLE_INTERVAL.as_secs()) as usize;

const SIZE: (u32, u32) = (560, 150);
/// The colours of the two series. The style sheet repeats them for the legend.
const COLOURS: [RGBColor; 2] = [RGBColor(0x2f, 0x6f, 0xed), RGBColor(0xe0, 0x7b, 0x1a)];

/// The load of a node during one interval.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// Bytes per second that were produced, and that were consumed.
    pub bytes: [f64; 2],
    /// Records produced per second.
    pub records: f64,
    /// Requests completed per second.
    pub requests: f64,
    /// Median and 99th percentile of the Produce latency in seconds, if there was a request.
    pub produce_latency: [Option<f64>; 2],
    /// The load of each shard.
    pub cores: Vec<Core>,
}

/// The load of one shard.
#[derive(Clone, Debug, Default)]
pub struct Core {
    /// CPU time as a fraction of the interval; `None` if the shard did not respond.
    pub busy: Option<f64>,
    /// Requests completed per second.
    pub requests: f64,
    /// Stored replicas.
    pub replicas: u64,
    /// Open connections.
    pub connections: u64,
}

#[derive(Clone, Copy)]
enum Unit {
    BytesPerSecond,
    PerSecond,
    Seconds,
    Fraction,
}

impl Unit {
    fn format(self, value: f64) -> String {
        let scales: &[(f64, &str)] = match self {
            Self::BytesPerSecond => &[(1.0, " B/s"), (1e3, " kB/s"), (1e6, " MB/s"), (1e9, " GB/s")],
            Self::PerSecond => &[(1.0, "/s"), (1e3, "k/s"), (1e6, "M/s")],
            Self::Seconds => &[(1e-3, " ms"), (1.0, " s")],
            Self::Fraction => &[(0.01, "%")],
        };
        let (scale, suffix) = scales.iter().rfind(|(scale, _)| value >= *scale).unwrap_or(&scales[0]);
        let precision = if value / scale < 1.0 { 100.0 } else { 10.0 };
        format!("{}{suffix}", (value / scale * precision).round() / precision)
    }

    /// The least height of the vertical axis.
    fn range_min(self) -> f64 {
        match self {
            Self::BytesPerSecond => 1e3,
            Self::PerSecond => 10.0,
            Self::Seconds => 1e-3,
            Self::Fraction => 1.0,
        }
    }
}

/// Title, unit and series names, in the order of [`Values`].
const CHARTS: [(&str, Unit, [&str; 2]); 4] = [
    ("Throughput", Unit::BytesPerSecond, ["Produced", "Consumed"]),
    ("Records and requests", Unit::PerSecond, ["Records produced", "Requests"]),
    ("Produce latency", Unit::Seconds, ["Median", "99th percentile"]),
    ("CPU per core", Unit::Fraction, ["Average", "Busiest"]),
];

/// One value for each series of each chart.
type Values = [[Option<f64>; 2]; CHARTS.len()];

/// A rendered chart.
pub(crate) struct Chart {
    pub(crate) title: &'static str,
    /// The name and latest value of each series.
    pub(crate) legend: [(&'static str, String); 2],
    pub(crate) svg: Markup,
}

type Points = VecDeque<(Instant, Values)>;

/// The values of the last hour, and the shards of the latest sample.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<(Points, Vec<Core>)>);

impl History {
    pub(crate) fn record(&self, now: Instant, sample: Sample) {
        let busy = || sample.cores.iter().filter_map(|core| core.busy);
        let busiest = busy().reduce(f64::max);
        let average = busiest.map(|_| busy().sum::<f64>() / busy().count() as f64);
        let rates = [sample.records, sample.requests];
        let (points, cores) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if points.len() == SAMPLES_MAX {
            points.pop_front();
        }
        points.push_back((now, [sample.bytes.map(Some), rates.map(Some), sample.produce_latency, [average, busiest]]));
        *cores = sample.cores;
    }

    /// Draws the last `minutes`, and returns the current load of the shards.
    pub(crate) fn draw(&self, now: Instant, minutes: u64) -> (Vec<Chart>, Vec<Core>) {
        let (points, cores) = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let points =
            points.iter().map(|(at, values)| (-now.saturating_duration_since(*at).as_secs_f64() / 60.0, values));
        let points: Vec<_> = points.filter(|(x, _)| *x >= -(minutes as f64)).collect();
        let chart = |(index, (title, unit, names)): (usize, (_, Unit, [_; 2]))| {
            let series = [0, 1].map(|line| Vec::from_iter(points.iter().map(|(x, values)| (*x, values[index][line]))));
            let latest = |line: usize| series[line].last().and_then(|(_, value)| *value).map(|it| unit.format(it));
            let legend = [0, 1].map(|line| (names[line], latest(line).unwrap_or(format::NONE.to_owned())));
            Chart {
                title,
                legend,
                svg: Markup(svg(&series, unit, minutes).expect("drawing into a String cannot fail")),
            }
        };
        (CHARTS.into_iter().enumerate().map(chart).collect(), cores)
    }
}

/// Draws series of minutes before now and values. An absent value interrupts the line.
fn svg(series: &[Vec<(f64, Option<f64>)>; 2], unit: Unit, minutes: u64) -> Result<String, Box<dyn std::error::Error>> {
    let top = series.iter().flatten().filter_map(|(_, value)| *value).fold(unit.range_min(), f64::max) * 1.05;
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(6)
            .margin_right(16)
            .x_label_area_size(22)
            .y_label_area_size(62)
            .build_cartesian_2d(-(minutes as f64)..0.0, 0.0..top)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .max_light_lines(0)
            .bold_line_style(RGBColor(128, 136, 150).mix(0.25))
            .axis_style(TRANSPARENT)
            .label_style(("sans-serif", 14))
            .x_labels(7)
            .y_labels(5)
            .x_label_formatter(&|x| if *x > -0.5 { "now".to_owned() } else { format!("−{:.0} min", -x) })
            .y_label_formatter(&|y| unit.format(*y))
            .draw()?;
        for (points, colour) in series.iter().zip(COLOURS).rev() {
            for run in points.split(|(_, value)| value.is_none()).filter(|run| !run.is_empty()) {
                let line =
                    LineSeries::new(run.iter().filter_map(|(x, y)| Some((*x, (*y)?))), colour.filled().stroke_width(2));
                chart.draw_series(line.point_size(if run.len() == 1 { 2 } else { 0 }))?;
            }
        }
        area.present()?;
    }
    Ok(svg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_bounded_and_gaps_interrupt_lines() {
        let history = History::default();
        let mut now = Instant::now();
        assert_eq!(history.draw(now, 5).0[0].legend[0].1, format::NONE);
        for index in (0..2 * SAMPLES_MAX).rev() {
            now += SAMPLE_INTERVAL;
            let cores = [Some(0.2), None, Some(0.6)].map(|busy| Core { busy, ..Core::default() }).into();
            let produce_latency = [(index != 10).then_some(0.000_25), None];
            history.record(now, Sample { bytes: [2.5e6, 0.0], produce_latency, cores, ..Sample::default() });
        }
        assert_eq!(history.0.lock().unwrap().0.len(), SAMPLES_MAX);
        let (charts, cores) = history.draw(now, 5);
        let latest: Vec<_> = charts.iter().flat_map(|chart| &chart.legend).map(|(_, value)| value).collect();
        assert_eq!(latest, ["2.5 MB/s", "0 B/s", "0/s", "0/s", "0.25 ms", format::NONE, "40%", "60%"]);
        let lines = |chart: &Chart| chart.svg.0.matches("stroke=\"#2F6FED\"").count();
        assert_eq!((lines(&charts[0]), lines(&charts[2]), cores.len()), (1, 2, 3));
    }
}
