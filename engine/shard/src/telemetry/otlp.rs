//! Summarizes an OpenTelemetry `MetricsData` protobuf message as one log line.
//!
//! Memory use does not grow with the number of elements. Fields that OTLP declares `repeated` are singular here, so that
//! protobuf merges their occurrences, and each metric is formatted as soon as it is decoded.

use alloc::format;
use alloc::string::String;
use core::fmt::Write;

use bytes::{Buf, BufMut};
use corelog_base::limits;
use prost::encoding::{DecodeContext, WireType, message, skip_field};
use prost::{DecodeError, Message, Oneof};

/// Returns the metric count and a truncated list of names and values, or `None` if `bytes` is malformed.
pub(super) fn describe(bytes: &[u8]) -> Option<String> {
    let ScopeMetrics { count, summary } = MetricsData::decode(bytes).ok()?.resource_metrics.scope_metrics;
    Some(format!("{count} total: {summary}"))
}

#[derive(Message)]
struct MetricsData {
    #[prost(message, required, tag = "1")]
    resource_metrics: ResourceMetrics,
}

#[derive(Message)]
struct ResourceMetrics {
    #[prost(message, required, tag = "2")]
    scope_metrics: ScopeMetrics,
}

#[derive(Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, required, tag = "5")]
    gauge: DataPoints,
    #[prost(message, required, tag = "7")]
    sum: DataPoints,
}

#[derive(Message)]
struct DataPoints {
    #[prost(message, required, tag = "1")]
    last: NumberDataPoint,
}

#[derive(Message)]
struct NumberDataPoint {
    #[prost(oneof = "Number", tags = "4, 6")]
    value: Option<Number>,
}

#[derive(Oneof)]
enum Number {
    #[prost(double, tag = "4")]
    Double(f64),
    #[prost(sfixed64, tag = "6")]
    Int(i64),
}

/// Decode-only message that folds its `metrics` field into a bounded summary.
#[derive(Debug, Default)]
struct ScopeMetrics {
    count: usize,
    summary: String,
}

impl Message for ScopeMetrics {
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        const METRICS_TAG: u32 = 2;
        if tag != METRICS_TAG {
            return skip_field(wire_type, tag, buf, context);
        }

        let mut metric = Metric::default();
        message::merge(wire_type, &mut metric, buf, context)?;
        self.count += 1;
        if self.summary.len() < limits::TELEMETRY_LOGGED_BYTES {
            let separator = if self.summary.is_empty() { "" } else { ", " };
            let name = super::sanitize(&metric.name);
            let _ = match metric.sum.last.value.or(metric.gauge.last.value) {
                Some(Number::Double(value)) => write!(self.summary, "{separator}{name}={value}"),
                Some(Number::Int(value)) => write!(self.summary, "{separator}{name}={value}"),
                None => write!(self.summary, "{separator}{name}"),
            };
        }
        Ok(())
    }

    fn encode_raw(&self, _: &mut impl BufMut) {}

    fn encoded_len(&self) -> usize {
        0
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
pub(super) mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::from([number << 3 | 2, bytes.len() as u8]);
        out.extend_from_slice(bytes);
        out
    }

    /// Encodes integers as sums and other values as gauges.
    pub(in crate::telemetry) fn metrics(values: &[(&str, f64)]) -> Vec<u8> {
        let metric = |(name, value): &(&str, f64)| {
            let is_whole = value.fract() == 0.0;
            let mut point = Vec::from([if is_whole { 6 << 3 | 1 } else { 4 << 3 | 1 }]);
            if is_whole {
                point.extend((*value as i64).to_le_bytes())
            } else {
                point.extend(value.to_le_bytes())
            }
            let data = field(if is_whole { 7 } else { 5 }, &field(1, &point));
            field(2, &[field(1, name.as_bytes()), data].concat())
        };
        let scope: Vec<u8> = values.iter().flat_map(metric).collect();
        field(1, &field(2, &scope))
    }

    #[test]
    fn describes_names_and_values() {
        let bytes = metrics(&[("a.b", 1.5), ("c\n", -7.0)]);
        assert_eq!(describe(&bytes).unwrap(), "2 total: a.b=1.5, c=-7");
        assert_eq!(describe(&[]).unwrap(), "0 total: ");
        for cut in 1..bytes.len() {
            assert_eq!(describe(&bytes[..cut]), None, "cut at {cut}");
        }
    }

    #[test]
    fn summary_is_truncated() {
        let one = metrics(&[(&"n".repeat(60), 1.0)]);
        let bytes: Vec<u8> = core::iter::repeat_n(one, 1_000).flatten().collect();
        let summary = describe(&bytes).unwrap();
        assert!(summary.starts_with("1000 total") && summary.len() < limits::TELEMETRY_LOGGED_BYTES + 200);
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = describe(&bytes);
        }
    }
}
