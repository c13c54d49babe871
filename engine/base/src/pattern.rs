//! Client-supplied regular expressions.
//!
//! Character classes are ASCII, as in Java. Backreferences and lookaround are unsupported, so matching takes linear
//! time.

use alloc::format;
use alloc::string::String;
use core::fmt;

use regex::bytes::{Regex, RegexBuilder};
use thiserror::Error;

use crate::limits;

/// An error from [`Pattern::new`].
#[derive(Debug, Error)]
pub enum PatternError {
    /// The pattern is longer than [`limits::PATTERN_BYTES_MAX`].
    #[error("pattern exceeds {} bytes", limits::PATTERN_BYTES_MAX)]
    TooLong,
    /// The pattern has a syntax error or an unsupported construct, or is too large once compiled.
    #[error("{0}")]
    Invalid(regex::Error),
}

/// A regular expression anchored at both ends.
#[derive(Clone)]
pub struct Pattern(Regex);

impl Pattern {
    /// Compiles a pattern in Java's syntax.
    ///
    /// # Errors
    /// If the pattern is too large, invalid or unsupported.
    pub fn new(pattern: &str) -> Result<Self, PatternError> {
        if pattern.len() > limits::PATTERN_BYTES_MAX {
            return Err(PatternError::TooLong);
        }

        let pattern = &unquote(pattern);
        let build = |pattern: &str| {
            let mut builder = RegexBuilder::new(pattern);
            builder.unicode(false).size_limit(limits::PATTERN_COMPILED_BYTES_MAX).build()
        };

        // Compile it alone first: the wrapping group could balance unmatched parentheses.
        build(pattern).map_err(PatternError::Invalid)?;
        let anchored = build(&format!(r"\A(?:{pattern})\z")).map_err(PatternError::Invalid)?;
        Ok(Self(anchored))
    }

    /// Returns `true` if all of `text` matches.
    pub fn matches(&self, text: &str) -> bool {
        self.0.is_match(text.as_bytes())
    }
}

/// Escapes the literals in `\Q...\E`, which Java's `Pattern.quote` produces, and the hyphen in `[\w-.]`, which Java and
/// RE2 take literally.
fn unquote(pattern: &str) -> String {
    let mut result = String::new();
    let mut chars = pattern.chars();
    while let Some(char) = chars.next() {
        if char != '\\' {
            result.push(char);
        } else if let Some(quoted) = chars.as_str().strip_prefix('Q') {
            let (literal, rest) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            result.push_str(&regex::escape(literal));
            chars = rest.chars();
        } else {
            let escaped = chars.next();
            result.push(char);
            result.extend(escaped);
            if escaped.is_some_and(|class| "dDsSwW".contains(class)) && chars.as_str().starts_with('-') {
                result.push('\\');
            }
        }
    }
    result
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.0.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_are_anchored() {
        for (pattern, text, expected) in [
            ("a.c", "abc", true),
            ("a.c", "xabc", false),
            ("a|ab", "ab", true),
            (r"11\.1\..*", "11.1.7", true),
            (r"\d+", "12a", false),
            (r"\w*", "", true),
            (r"[\w-.]+", "a-b.c", true),
            (r"\d-\d", "1-2", true),
            ("(?i)java", "JAVA", true),
            ("ä", "ä", true),
            (r"\Qa.b\E.", "a.bc", true),
            (r"\Qa.b", "axb", false),
            (r"\\Q", r"\Q", true),
        ] {
            assert_eq!(Pattern::new(pattern).unwrap().matches(text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for pattern in ["(", "a)|(b", "[", "*", r"(a)\1", "(?=a)", "(a{1000}){1000}"] {
            assert!(Pattern::new(pattern).is_err(), "{pattern}");
        }
        assert!(Pattern::new(&"a".repeat(limits::PATTERN_BYTES_MAX + 1)).is_err());
    }
}
