//! Units in the values of settings and quotas, such as `retention.ms=7d` and `segment.bytes=1GiB`.

use crate::size;

/// Key suffixes and their units in milliseconds.
const TIME_UNITS: [(&str, u128); 4] = [(".ms", 1), (".seconds", 1_000), (".minutes", 60_000), (".hours", 3_600_000)];

const SIZE_SUFFIXES: [&str; 3] = ["buffer.size", "throttled.rate", "byte_rate"];

/// Converts a duration or size to the unit that the name of `key` shows. Anything else is left for the broker to judge.
pub(crate) fn convert(key: &str, value: &str) -> String {
    let has_unit =
        value.starts_with(|c: char| c.is_ascii_digit()) && value.ends_with(|c: char| c.is_ascii_alphabetic());
    if has_unit && let Some(number) = number(key, value) {
        return number.to_string();
    }
    value.to_owned()
}

fn number(key: &str, value: &str) -> Option<u128> {
    if let Some((_, unit_ms)) = TIME_UNITS.iter().find(|(suffix, _)| key.ends_with(suffix)) {
        // humantime reads `M` as months, where a million or minutes may be meant.
        if value.contains('M') {
            return None;
        }
        let nanos = humantime::parse_duration(value).ok()?.as_nanos();
        let unit_nanos = unit_ms * 1_000_000;
        return nanos.is_multiple_of(unit_nanos).then_some(nanos / unit_nanos);
    }

    let is_size =
        key.split('.').any(|part| part == "bytes") || SIZE_SUFFIXES.iter().any(|suffix| key.ends_with(suffix));
    if is_size { size::parse(value).ok().map(u128::from) } else { None }
}

/// Parses a `KEY=VALUE` argument, and converts its unit.
pub(crate) fn setting(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().to_owned(), convert(key.trim(), value.trim()))),
        _ => Err("expected KEY=VALUE, such as retention.ms=7d".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_only_what_is_unambiguous() {
        for (key, value, expected) in [
            ("retention.ms", "7d", "604800000"),
            ("retention.ms", "1h 30m", "5400000"),
            ("log.retention.hours", "2d", "48"),
            ("leader.imbalance.check.interval.seconds", "5m", "300"),
            ("retention.bytes", "1GiB", "1073741824"),
            ("replica.alter.log.dirs.io.max.bytes.per.second", "1MB", "1000000"),
            ("leader.replication.throttled.rate", "2k", "2048"),
            ("producer_byte_rate", "1MiB", "1048576"),
        ] {
            assert_eq!(convert(key, value), expected, "{key}");
        }
        for (key, value) in [
            ("retention.ms", "-1"),
            ("retention.ms", "1000"),
            ("retention.ms", "1M"),
            ("retention.ms", "1GiB"),
            ("retention.bytes", "7d"),
            ("log.retention.hours", "90m"),
            ("group.max.size", "1k"),
            ("ssl.key.password", "7d"),
        ] {
            assert_eq!(convert(key, value), value, "{key}");
        }
    }
}
