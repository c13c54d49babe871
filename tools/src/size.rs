//! Parsing and formatting of byte sizes.

use bytesize::ByteSize;

/// Parses a size argument such as `1.5G`. `K` to `T` and `KiB` to `TiB` are powers of 1,024, `KB` to `TB` are powers of
/// 1,000, and a bare number is bytes.
pub(crate) fn parse(text: &str) -> Result<u64, String> {
    let text = text.trim();
    // bytesize treats single-letter units as decimal and requires a unit after a fraction.
    let suffix = match text.chars().last() {
        Some('b' | 'B') => "",
        Some('0'..='9') => "B",
        _ => "iB",
    };

    let has_bare_point = text.split('.').any(|part| !part.starts_with(|c: char| c.is_ascii_digit()));
    match format!("{text}{suffix}").parse() {
        // bytesize saturates on overflow.
        Ok(ByteSize(u64::MAX)) => Err(format!("\"{text}\" is too large")),
        Ok(ByteSize(bytes)) if !has_bare_point => Ok(bytes),
        _ => Err(format!("\"{text}\" is not a size, such as 512MiB, 2G or 1073741824")),
    }
}

/// Formats a size in binary units, with at most one decimal.
pub(crate) fn show(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string().replace(".0 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sizes() {
        for (text, bytes) in [
            ("0", 0),
            ("1048576", 1 << 20),
            ("512MiB", 512 << 20),
            ("2G", 2 << 30),
            ("2g", 2 << 30),
            ("1.5 GiB", 3 << 29),
            ("64k", 64 << 10),
            ("1TB", 1_000_000_000_000),
            ("0.5kb", 500),
            ("7b", 7),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_sizes() {
        for text in ["", "G", "-1", "2X", "1.G", ".5G", "1.2.3", "2 G B", "1e9", "two"] {
            assert!(parse(text).unwrap_err().contains("such as 512MiB"), "{text}");
        }
        assert!(parse("99999999999T").unwrap_err().contains("too large"));
        assert!(parse("99999999999999999999999").unwrap_err().contains("too large"));
    }

    #[test]
    fn formats_in_largest_unit() {
        assert_eq!(show(1023), "1023 B");
        assert_eq!(show(64 << 20), "64 MiB");
        assert_eq!(show((1 << 30) + (1 << 29)), "1.5 GiB");
    }
}
