//! HdrHistogram formats: base64 encoding, percentile distributions (`.hgrm`) and interval logs (`.hlog`).
//!
//! Histograms record nanoseconds and are encoded losslessly. Human-readable columns are in milliseconds.

use std::fmt::Write as _;
use std::io::{self, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer};

use crate::{Error, Result};

const NANOSECONDS_PER_MS: f64 = 1e6;

/// Output lines per halving of the distance to 100% (HdrHistogram's default).
const LINES_PER_HALVING: u32 = 5;

/// Writes a histogram as text: HdrHistogram's compressed V2 encoding in base64.
pub fn encode(histogram: &Histogram<u64>) -> String {
    let mut bytes = Vec::new();
    let written = V2DeflateSerializer::new().serialize(histogram, &mut bytes);
    written.expect("serializing to a Vec cannot fail");
    BASE64.encode(bytes)
}

/// Decodes the output of [`encode`] or of another HdrHistogram tool.
pub fn decode(text: &str) -> Result<Histogram<u64>> {
    let bytes = BASE64.decode(text.trim()).map_err(|error| Error::context("histogram is not base64", error))?;
    let read = Deserializer::new().deserialize(&mut bytes.as_slice());
    read.map_err(|error| Error::context("invalid histogram", error))
}

/// Formats the percentile distribution as an `.hgrm` file, in milliseconds.
pub fn distribution(histogram: &Histogram<u64>) -> String {
    let ms = |nanoseconds: f64| nanoseconds / NANOSECONDS_PER_MS;
    let digits = usize::from(histogram.sigfig());
    let mut text = format!("{:>12} {:>14} {:>10} {:>14}\n\n", "Value", "Percentile", "TotalCount", "1/(1-Percentile)");

    let mut total = 0;
    for step in histogram.iter_quantiles(LINES_PER_HALVING) {
        total += step.count_since_last_iteration();
        let value = ms(step.value_iterated_to() as f64);
        let quantile = step.quantile_iterated_to();
        let _ = write!(text, "{value:>12.digits$} {quantile:.12} {total:>10}");
        // 1/(1-p) is undefined on the last line.
        if quantile < 1.0 {
            let _ = write!(text, " {:>14.2}", 1.0 / (1.0 - quantile));
        }
        text.push('\n');
    }

    let mean = ms(histogram.mean());
    let deviation = ms(histogram.stdev());
    let max = ms(histogram.max() as f64);
    let count = histogram.len();
    let sub_buckets = (2 * 10_u32.pow(u32::from(histogram.sigfig()))).next_power_of_two();
    let _ = writeln!(text, "#[Mean    = {mean:>12.digits$}, StdDeviation   = {deviation:>12.digits$}]");
    let _ = writeln!(text, "#[Max     = {max:>12.digits$}, Total count    = {count:>12}]");
    let _ = writeln!(text, "#[Buckets = {:>12}, SubBuckets     = {sub_buckets:>12}]", histogram.buckets());
    text
}

/// Writer of `.hlog` files: one histogram per interval and latency.
pub struct IntervalLog<W> {
    out: W,
}

impl<W: Write> IntervalLog<W> {
    /// Writes the header. Interval timestamps are relative to `started`.
    pub fn begin(mut out: W, started: SystemTime) -> io::Result<Self> {
        let started = started.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        writeln!(out, "#[Histogram log format version 1.3]")?;
        writeln!(out, "#[StartTime: {started:.3} (seconds since epoch)]")?;
        writeln!(out, "#[BaseTime: {started:.3} (seconds since epoch)]")?;
        writeln!(out, "\"StartTimestamp\",\"Interval_Length\",\"Interval_Max\",\"Interval_Compressed_Histogram\"")?;
        Ok(Self { out })
    }

    /// Appends an interval's histogram, tagged with `name`. Characters that are invalid in a tag become hyphens.
    pub fn interval(
        &mut self,
        name: &str,
        from: Duration,
        length: Duration,
        histogram: &Histogram<u64>,
    ) -> io::Result<()> {
        let tag = name.replace(|ch: char| ch == ',' || ch.is_whitespace() || ch.is_control(), "-");
        let from = from.as_secs_f64();
        let length = length.as_secs_f64();
        let max = histogram.max() as f64 / NANOSECONDS_PER_MS;
        writeln!(self.out, "Tag={tag},{from:.3},{length:.3},{max:.3},{}", encode(histogram))
    }

    /// Returns the underlying writer.
    pub fn into_inner(self) -> W {
        self.out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    fn histogram(values: impl IntoIterator<Item = u64>) -> Histogram<u64> {
        let mut histogram = Histogram::new_with_bounds(1, 3_600_000_000_000, 3).unwrap();
        for value in values {
            histogram.record(value).unwrap();
        }
        histogram
    }

    #[test]
    fn encoding_round_trips() {
        let values = (0..10_000_u64).map(|i| 1 + i * i * 997);
        for written in [histogram(values), histogram([]), histogram([3_600_000_000_000])] {
            let read = decode(&encode(&written)).unwrap();
            assert_eq!(read, written);
            assert_eq!((read.low(), read.high(), read.sigfig()), (written.low(), written.high(), written.sigfig()));
        }
    }

    #[test]
    fn rejects_invalid_encoding() {
        let whole = encode(&histogram([1_000_000, 2_000_000]));
        assert!(decode("?").unwrap_err().to_string().contains("not base64"));
        for text in ["", "AAAA", &whole[..whole.len() / 8 * 4]] {
            assert!(decode(text).unwrap_err().to_string().contains("invalid histogram"), "{text}");
        }
    }

    #[test]
    fn distribution_is_in_milliseconds_and_ends_at_max() {
        let text = distribution(&histogram((1..=1000).map(|ms| ms * 1_000_000)));
        let mut lines = text.lines().skip(2);
        let first: Vec<_> = lines.next().unwrap().split_whitespace().collect();
        assert_eq!(first, ["1.000", "0.000000000000", "1", "1.00"]);
        let end: Vec<_> = lines.find(|line| line.contains(" 1.000000000000 ")).unwrap().split_whitespace().collect();
        assert_eq!(end, ["1000.342", "1.000000000000", "1000"]);
        assert_eq!(lines.count(), 3);
    }

    #[test]
    fn log_has_one_tagged_line_per_interval() {
        let mut log = IntervalLog::begin(Vec::new(), UNIX_EPOCH + Duration::from_millis(1_700_000_000_250)).unwrap();
        let second = Duration::from_secs(1);
        let written = histogram([5_000_000]);
        log.interval("end to end", second, second, &written).unwrap();
        log.interval("ack", 2 * second, second, &written).unwrap();
        let text = log.into_inner();
        let entries: Vec<_> = IntervalLogIterator::new(&text).filter_map(Result::ok).collect();
        let intervals: Vec<_> = entries
            .iter()
            .filter_map(|entry| match entry {
                LogEntry::Interval(interval) => Some(interval),
                _ => None,
            })
            .collect();
        assert_eq!(intervals.iter().map(|i| i.tag().unwrap().as_str()).collect::<Vec<_>>(), ["end-to-end", "ack"]);
        assert_eq!(intervals[1].start_timestamp(), 2 * second);
        assert_eq!(decode(intervals[0].encoded_histogram()).unwrap(), written);
        assert!(entries.contains(&LogEntry::StartTime(Duration::from_millis(1_700_000_000_250))));
    }
}
