//! Number, size and date formatting for tables and charts.

use std::time::{Duration, UNIX_EPOCH};

/// Formats with thousands separators and at least three significant digits: `1,234,567`, `12.3`, `0.0456`.
pub fn show(number: f64) -> String {
    if number == 0.0 {
        return "0".to_owned();
    }
    if !number.is_finite() {
        return "-".to_owned();
    }

    // Decimal exponent after rounding to three digits.
    let scientific = format!("{number:.2e}");
    let power: i32 = scientific.rsplit('e').next().and_then(|text| text.parse().ok()).unwrap_or(0);
    let digits = usize::try_from(2 - power).unwrap_or(0).min(6);
    let text = format!("{:.digits$}", number.abs());

    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let mut grouped = String::from(if number < 0.0 { "-" } else { "" });
    for (i, digit) in whole.chars().enumerate() {
        if i > 0 && (whole.len() - i).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    if fraction.is_empty() { grouped } else { format!("{grouped}.{fraction}") }
}

/// Formats a compact axis label: `1.2M`, `600k`, `0.05`.
pub fn short(number: f64) -> String {
    let (divisor, unit) = match number.abs() {
        1e9.. => (1e9, "G"),
        1e6.. => (1e6, "M"),
        1e4.. => (1e3, "k"),
        _ => (1.0, ""),
    };

    let text = show(number / divisor);
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{unit}")
}

/// Formats a size in SI units.
pub fn bytes(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().si().to_string()
}

/// Formats Unix milliseconds as RFC 3339, clamped to the years 1970 to 9999.
pub fn date(milliseconds: i64) -> String {
    let since_epoch = Duration::from_millis(milliseconds.clamp(0, 253_402_300_799_000) as u64);
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_three_significant_digits() {
        for (number, text) in [
            (0.0, "0"),
            (1_234_567.8, "1,234,568"),
            (999.6, "1,000"),
            (123.4, "123"),
            (12.345, "12.3"),
            (9.996, "10.0"),
            (0.6, "0.600"),
            (0.04567, "0.0457"),
            (-1234.0, "-1,234"),
            (f64::NAN, "-"),
        ] {
            assert_eq!(show(number), text, "{number}");
        }
    }

    #[test]
    fn formats_axis_labels_and_sizes() {
        for (number, text) in
            [(1_200_000.0, "1.2M"), (50_000.0, "50k"), (2_000.0, "2,000"), (0.05, "0.05"), (10.0, "10"), (3e9, "3G")]
        {
            assert_eq!(short(number), text, "{number}");
        }
        assert_eq!([bytes(8_300_000_000), bytes(999)], ["8.3 GB", "999 B"]);
    }

    #[test]
    fn formats_and_clamps_dates() {
        assert_eq!(date(951_827_640_000), "2000-02-29T12:34:00Z");
        assert_eq!(date(-1), "1970-01-01T00:00:00Z");
        assert_eq!(date(i64::MAX), "9999-12-31T23:59:59Z");
    }
}
