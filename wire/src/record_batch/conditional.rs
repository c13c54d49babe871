//! The names and the header format of conditional produce, an extension of Corelog (KAFKA-2260).

/// The topic config that makes the broker check [`EXPECTED_OFFSET_HEADER`].
pub const CONDITIONAL_CONFIG: &str = "corelog.conditional.produce";

/// The record header that holds the only offset at which the record may be appended.
pub const EXPECTED_OFFSET_HEADER: &str = "corelog-expected-offset";

/// Parses the value of [`EXPECTED_OFFSET_HEADER`]: ASCII digits without a sign or spaces, at most `i64::MAX`.
pub fn parse_expected_offset(value: &[u8]) -> Option<i64> {
    if !value.iter().all(u8::is_ascii_digit) {
        return None;
    }
    str::from_utf8(value).ok()?.parse().ok()
}
