//! Charts of the recent load of brokers, as inline SVG.

use std::time::Duration;

use askama::Template;
use askama::filters::HtmlSafe;
use corelog_client::load::Load;
use corelog_http::SAMPLE_INTERVAL;
use corelog_wire::api::describe_cluster::LoadSample;
use plotters::prelude::*;

use crate::format;
use crate::page::{Markup, PageError, Query};

/// The selectable time ranges, in minutes.
const RANGES: [u64; 4] = [1, 5, 15, 60];
const DEFAULT_RANGE: u64 = 5;

const SIZE: (u32, u32) = (560, 150);
/// The colours of the two series. The style sheet repeats them for the legend.
const COLOURS: [RGBColor; 2] = [RGBColor(0x2f, 0x6f, 0xed), RGBColor(0xe0, 0x7b, 0x1a)];

#[derive(Clone, Copy)]
pub(crate) enum Unit {
    BytesPerSecond,
    PerSecond,
    Seconds,
    Fraction,
}

impl Unit {
    pub(crate) fn format(self, value: f64) -> String {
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
    ("Records and requests", Unit::PerSecond, ["Records in", "Requests"]),
    ("Produce latency", Unit::Seconds, ["Median", "p99"]),
    ("CPU per core", Unit::Fraction, ["Average", "Busiest"]),
];

/// One value for each series of each chart.
type Values = [[Option<f64>; 2]; CHARTS.len()];

/// Returns the sample of a broker that was the latest at the time `age` ago, give or take an interval.
///
/// Nodes sample independently, and a slow scrape prolongs an interval.
pub(crate) fn sample_at(load: &Load, age: Duration) -> Option<&LoadSample> {
    let age_ms = (age + SAMPLE_INTERVAL / 2).as_millis() as i64;
    let distance = |sample: &LoadSample| i64::from(sample.age_ms).abs_diff(age_ms);
    let newer = load.samples.partition_point(|sample| i64::from(sample.age_ms) > age_ms);
    let neighbours = load.samples.iter().skip(newer.saturating_sub(1)).take(2);
    neighbours.min_by_key(|it| distance(it)).filter(|it| u128::from(distance(it)) <= SAMPLE_INTERVAL.as_millis())
}

/// Combines simultaneous samples of several brokers. Percentiles cannot be added, so the latency is that of the slowest.
fn combine(samples: &[&LoadSample]) -> Values {
    let sum = |field: fn(&LoadSample) -> f64| samples.iter().map(|it| field(it)).reduce(|a, b| a + b);
    let slowest = |field: fn(&LoadSample) -> i64| {
        let us = samples.iter().map(|it| field(it)).max().filter(|us| *us >= 0)?;
        Some(us as f64 / 1e6)
    };

    let shards = sum(|it| it.shard_count.into()).filter(|count| *count > 0.0);
    let average = sum(|it| it.cpu_total).zip(shards).map(|(total, count)| total / count);
    let busiest = shards.and(samples.iter().map(|it| it.cpu_max).reduce(f64::max));
    let values = [
        [sum(|it| it.produced_bytes), sum(|it| it.consumed_bytes)],
        [sum(|it| it.records), sum(|it| it.requests)],
        [slowest(|it| it.produce_median_us), slowest(|it| it.produce_p99_us)],
        [average, busiest],
    ];
    // The values come from other nodes, and the chart library does not accept every number.
    values.map(|pair| pair.map(|value| value.filter(|it| (0.0..1e18).contains(it))))
}

struct Chart {
    title: &'static str,
    /// The name and latest value of each series.
    legend: [(&'static str, String); 2],
    svg: Markup,
}

/// The charts of a page, with the choice of their time range.
#[derive(Template)]
#[template(path = "charts.html")]
pub(crate) struct Charts<'a> {
    query: &'a Query,
    minutes: u64,
    pub(crate) title: &'static str,
    pub(crate) remark: String,
    charts: Vec<Chart>,
}

impl HtmlSafe for Charts<'_> {}

impl<'a> Charts<'a> {
    pub(crate) fn new(query: &'a Query, title: &'static str) -> Result<Self, PageError> {
        let minutes = query.number("minutes")?.filter(|it| RANGES.contains(it)).unwrap_or(DEFAULT_RANGE);
        Ok(Self { query, minutes, title, remark: String::new(), charts: Vec::new() })
    }

    /// Returns the age of the oldest sample that is needed.
    pub(crate) fn window(&self) -> Duration {
        Duration::from_secs(self.minutes * 60) + 2 * SAMPLE_INTERVAL
    }

    /// Draws the combined load of brokers.
    pub(crate) fn draw<'l>(&mut self, loads: impl Iterator<Item = &'l Load> + Clone) {
        let mut points = Vec::new();
        for step in (0..=self.minutes * 60 / SAMPLE_INTERVAL.as_secs()).rev() {
            let age = SAMPLE_INTERVAL * step as u32;
            let samples: Vec<_> = loads.clone().filter_map(|load| sample_at(load, age)).collect();
            points.push((-age.as_secs_f64(), combine(&samples)));
        }

        for (index, (title, unit, names)) in CHARTS.into_iter().enumerate() {
            let series = [0, 1].map(|line| Vec::from_iter(points.iter().map(|(x, values)| (*x, values[index][line]))));
            let latest = |line: usize| series[line].last().and_then(|(_, value)| *value).map(|it| unit.format(it));
            let legend = [0, 1].map(|line| (names[line], latest(line).unwrap_or(format::NONE.to_owned())));
            let svg = Markup(svg(&series, unit, self.minutes).expect("drawing into a String cannot fail"));
            self.charts.push(Chart { title, legend, svg });
        }
    }
}

/// Draws series of seconds before now and values. An absent value interrupts the line.
fn svg(series: &[Vec<(f64, Option<f64>)>; 2], unit: Unit, minutes: u64) -> Result<String, Box<dyn std::error::Error>> {
    let top = series.iter().flatten().filter_map(|(_, value)| *value).fold(unit.range_min(), f64::max) * 1.1;
    let (tick_seconds, tick_unit) = if minutes == 1 { (1.0, "s") } else { (60.0, "min") };
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(6)
            .margin_right(16)
            .x_label_area_size(22)
            .y_label_area_size(68)
            .build_cartesian_2d(-(minutes as f64) * 60.0 / tick_seconds..0.0, 0.0..top)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .max_light_lines(0)
            .bold_line_style(RGBColor(128, 136, 150).mix(0.25))
            .axis_style(TRANSPARENT)
            .label_style(("sans-serif", 14))
            .x_labels(7)
            .y_labels(5)
            .x_label_formatter(&|x| if *x > -0.5 { "now".to_owned() } else { format!("−{:.0} {tick_unit}", -x) })
            .y_label_formatter(&|y| unit.format(*y))
            .draw()?;
        for (points, colour) in series.iter().zip(COLOURS).rev() {
            for run in points.split(|(_, value)| value.is_none()).filter(|run| !run.is_empty()) {
                let line = LineSeries::new(
                    run.iter().filter_map(|(x, y)| Some((x / tick_seconds, (*y)?))),
                    colour.filled().stroke_width(2),
                );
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

    /// Returns five minutes of samples, every `interval_ms` back from `newest_ms`.
    fn load(newest_ms: i32, interval_ms: usize, sample: LoadSample) -> Load {
        let mut samples: Vec<_> =
            (newest_ms..310_000).step_by(interval_ms).map(|age_ms| LoadSample { age_ms, ..sample }).collect();
        samples.reverse();
        Load { samples, ..Load::default() }
    }

    /// Returns the latest value of each series, and the lines of the first series of each chart.
    fn draw(loads: &[Load]) -> (Vec<String>, Vec<usize>) {
        let query = Query::parse(&http::Uri::default());
        let mut charts = Charts::new(&query, "").unwrap();
        charts.draw(loads.iter());
        let latest = charts.charts.iter().flat_map(|chart| &chart.legend).map(|(_, value)| value.clone()).collect();
        (latest, charts.charts.iter().map(|chart| chart.svg.0.matches("stroke=\"#2F6FED\"").count()).collect())
    }

    #[test]
    fn brokers_are_combined_whatever_their_phase() {
        let idle = LoadSample { produce_median_us: -1, produce_p99_us: -1, shard_count: 1, ..Default::default() };
        let busy = LoadSample { produced_bytes: 1e6, produce_median_us: 250, cpu_total: 0.6, cpu_max: 0.6, ..idle };
        let slow = LoadSample { produced_bytes: 1.5e6, produce_median_us: 900, shard_count: 4, ..busy };
        let loads = [load(0, 5_000, idle), load(5_900, 6_000, busy), load(2_500, 5_003, slow), Load::default()];
        assert_eq!(draw(&loads).0, ["2.5 MB/s", "0 B/s", "0/s", "0/s", "0.9 ms", format::NONE, "20%", "60%"]);
        for age in (0..=60).map(|step| SAMPLE_INTERVAL * step) {
            assert_eq!(loads.iter().filter_map(|load| sample_at(load, age)).count(), 3, "{age:?}");
        }
    }

    #[test]
    fn missing_and_invalid_samples_interrupt_lines() {
        assert_eq!(draw(&[]).1, [0; 4]);
        let mut load = load(0, 5_000, LoadSample { records: f64::NAN, ..Default::default() });
        load.samples.drain(20..25);
        assert_eq!(draw(&[load]).1, [2, 0, 2, 0]);
    }
}
