//! Parser for the log positions of `--from` and `--to`.

use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A log position as given on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OffsetSpec {
    /// The log start offset.
    Beginning,
    /// The log end offset.
    End,
    /// An absolute offset.
    Offset(i64),
    /// This many offsets before the log end.
    Last(u64),
    /// The first record at or after this Unix time in milliseconds.
    Timestamp(i64),
    /// The first record that is at most this old.
    Ago(Duration),
}

impl FromStr for OffsetSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("invalid position \"{text}\"; try beginning, end, 41, -10, @2026-01-31T12:00 or @15m");
        match text {
            "beginning" | "start" | "earliest" => return Ok(Self::Beginning),
            "end" | "latest" => return Ok(Self::End),
            _ => {}
        }

        if let Some(time) = text.strip_prefix('@') {
            if let Some(timestamp) = timestamp(time) {
                return Ok(Self::Timestamp(timestamp));
            }
            return ago(time).map(Self::Ago).ok_or_else(invalid);
        }
        if let Some(count) = text.strip_prefix('-') {
            return count.parse().map(Self::Last).map_err(|_| invalid());
        }
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        if is_number { text.parse().map(Self::Offset).map_err(|_| invalid()) } else { Err(invalid()) }
    }
}

/// Returns the Unix time in milliseconds.
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the Unix time in milliseconds that lies `age` in the past, or 0 if that is before 1970.
pub(crate) fn timestamp_ago(age: Duration) -> i64 {
    let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    (now_ms() - age_ms).max(0)
}

/// Parses an age such as `90s` or `7d`. It must fit in an `i64` of milliseconds.
pub(crate) fn ago(text: &str) -> Option<Duration> {
    let age = humantime::parse_duration(text.strip_prefix('+').unwrap_or(text)).ok()?;
    i64::try_from(age.as_millis()).is_ok().then_some(age)
}

/// Parses Unix milliseconds, or a UTC date with an optional time of day.
pub(crate) fn timestamp(text: &str) -> Option<i64> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok();
    }

    let text = text.strip_suffix('Z').unwrap_or(text);
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    // humantime can silently ignore a zone offset that follows a fraction.
    if time.contains('+') {
        return None;
    }

    // humantime requires the seconds.
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let seconds = if time.len() == "HH:MM".len() { ":00" } else { "" };
    let time = humantime::parse_rfc3339(&format!("{date}T{time}{seconds}.{fraction}Z")).ok()?;
    time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_positions() {
        for (text, spec) in [
            ("beginning", OffsetSpec::Beginning),
            ("end", OffsetSpec::End),
            ("0", OffsetSpec::Offset(0)),
            ("9223372036854775807", OffsetSpec::Offset(i64::MAX)),
            ("-10", OffsetSpec::Last(10)),
            ("@0", OffsetSpec::Timestamp(0)),
            ("@1700000000123", OffsetSpec::Timestamp(1_700_000_000_123)),
            ("@1970-01-01", OffsetSpec::Timestamp(0)),
            ("@2000-02-29T00:00", OffsetSpec::Timestamp(951_782_400_000)),
            ("@2023-11-14T22:13:20Z", OffsetSpec::Timestamp(1_700_000_000_000)),
            ("@2023-11-14 22:13:20.5", OffsetSpec::Timestamp(1_700_000_000_500)),
            ("@2100-03-01", OffsetSpec::Timestamp(4_107_542_400_000)),
            ("@15m", OffsetSpec::Ago(Duration::from_secs(900))),
            ("@7d", OffsetSpec::Ago(Duration::from_secs(604_800))),
        ] {
            assert_eq!(text.parse(), Ok(spec), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_positions() {
        for text in [
            "",
            "-",
            "middle",
            "1.5",
            "+1",
            "@",
            "@yesterday",
            "@2023-02-29",
            "@2023-13-01",
            "@2023-1-1",
            "@2023-01-01T24:00",
            "@2023-01-01T1:00",
            "@2023-01-01T01:00:00+02:00",
            "@2023-01-01T01:00:00.5+0200",
            "@1969-12-31",
            "@5",
            "99999999999999999999",
            "@-5m",
            "@99999999999999999999d",
            "--1",
            "@2100-02-29",
        ] {
            match text {
                "@5" => assert_eq!(text.parse(), Ok(OffsetSpec::Timestamp(5))),
                _ => assert!(text.parse::<OffsetSpec>().unwrap_err().contains("@15m"), "{text}"),
            }
        }
    }
}
