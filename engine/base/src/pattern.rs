//! Client-supplied regular expressions. Backreferences and lookaround are unsupported, so matching takes linear time.

mod re2;

use alloc::format;
use alloc::string::String;
use core::fmt;

pub use re2::SyntaxError;
use regex::bytes::{Regex, RegexBuilder};
use thiserror::Error;

use crate::limits::{
    LIGHT_PATTERN_COST_MAX, PATTERN_BYTES_PER_TERM, PATTERN_COST_MAX, TEXT_PATTERN_TERMS_MAX, TOPIC_PATTERN_TERMS_MAX,
};

/// An error from compiling a [`Pattern`].
#[derive(Debug, Error)]
pub enum PatternError {
    /// The pattern is not in RE2/J's syntax.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// The pattern has more than this many terms.
    #[error("more than {0} terms once repetitions are written out")]
    TooLarge(usize),
    /// The classes of the pattern take too long to build.
    #[error("too many Unicode classes or wide ranges")]
    TooManyClasses,
    /// The pattern names an unknown Unicode class, is nested too deeply, or is too large once compiled.
    #[error("unknown Unicode class, too many nested groups, or too large once compiled")]
    Unsupported,
}

/// A regular expression anchored at both ends.
#[derive(Clone)]
pub struct Pattern {
    regex: Regex,
    terms: usize,
}

impl Pattern {
    /// Returns whether a pattern in RE2/J's syntax compiles, or fails to, quickly enough for a shard's event loop.
    #[must_use]
    pub fn is_light(pattern: &str) -> bool {
        if pattern.len() > LIGHT_PATTERN_COST_MAX {
            return false;
        }
        let Ok(translation) = re2::translate(pattern, re2::Alphabet::Unicode) else { return true };
        translation.terms.saturating_add(translation.class_cost) <= LIGHT_PATTERN_COST_MAX
    }

    /// Compiles a pattern in RE2/J's syntax that is matched against topic names (KIP-848).
    ///
    /// # Errors
    /// If the pattern is invalid or too large.
    pub fn for_topics(pattern: &str) -> Result<Self, PatternError> {
        // Topic names are ASCII, and without the rest of Unicode a class such as `\p{L}` compiles to a few bytes.
        Self::from_re2(pattern, re2::Alphabet::Ascii, TOPIC_PATTERN_TERMS_MAX)
    }

    /// Compiles a pattern in RE2/J's syntax that is matched against any text, such as transactional ids (KIP-1152).
    ///
    /// # Errors
    /// If the pattern is invalid or too large.
    pub fn for_text(pattern: &str) -> Result<Self, PatternError> {
        Self::from_re2(pattern, re2::Alphabet::Unicode, TEXT_PATTERN_TERMS_MAX)
    }

    /// Compiles a pattern of `java.util.regex`, as far as the syntax of the `regex` crate or of RE2/J covers it.
    ///
    /// # Errors
    /// If the pattern is invalid, unsupported or too large.
    pub fn from_java(pattern: &str) -> Result<Self, PatternError> {
        if pattern.len() > TEXT_PATTERN_TERMS_MAX {
            return Err(PatternError::TooLarge(TEXT_PATTERN_TERMS_MAX));
        }

        // Compile it alone first: the wrapping group could balance unmatched parentheses.
        let unquoted = unquote(pattern);
        let build = |pattern: &str| compile(pattern, false, TEXT_PATTERN_TERMS_MAX);
        match build(&unquoted).and_then(|_| build(&format!(r"\A(?:{unquoted})\z"))) {
            Ok(regex) => Ok(Self { regex, terms: pattern.len() }),
            Err(_) => Self::for_text(pattern),
        }
    }

    fn from_re2(pattern: &str, alphabet: re2::Alphabet, terms_max: usize) -> Result<Self, PatternError> {
        if pattern.len() > terms_max {
            return Err(PatternError::TooLarge(terms_max));
        }
        let re2::Translation { text, terms, class_cost } = re2::translate(pattern, alphabet)?;
        if terms > terms_max {
            return Err(PatternError::TooLarge(terms_max));
        }
        if terms + class_cost > PATTERN_COST_MAX {
            return Err(PatternError::TooManyClasses);
        }
        Ok(Self { regex: compile(&format!(r"\A(?:{text})\z"), true, terms_max)?, terms })
    }

    /// Returns the number of terms, with counted repetitions written out. Memory is proportional to it, and so is the time
    /// for each byte of a text, at worst.
    #[must_use]
    pub fn terms(&self) -> usize {
        self.terms
    }

    /// Returns `true` if all of `text` matches.
    pub fn matches(&self, text: &str) -> bool {
        self.regex.is_match(text.as_bytes())
    }
}

fn compile(pattern: &str, is_unicode: bool, terms_max: usize) -> Result<Regex, PatternError> {
    let built = RegexBuilder::new(pattern).unicode(is_unicode).size_limit(terms_max * PATTERN_BYTES_PER_TERM).build();
    built.map_err(|_| PatternError::Unsupported)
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
        fmt::Debug::fmt(self.regex.as_str(), f)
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
            for compile in [Pattern::for_text, Pattern::from_java] {
                assert_eq!(compile(pattern).unwrap().matches(text), expected, "{pattern} {text}");
            }
        }
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for pattern in ["(", "a)|(b", "[", "*", r"(a)\1", "(?=a)", "(a{1000}){1000}"] {
            for compile in [Pattern::for_topics, Pattern::for_text, Pattern::from_java] {
                assert!(compile(pattern).is_err(), "{pattern}");
            }
        }
    }

    #[test]
    fn large_patterns_are_accepted() {
        // librdkafka joins the patterns of a subscription in this way.
        let joined = (0..500).map(|number| format!(r"(^prod\.team-{number}\.[a-z]+\.events\.v[0-9]+)"));
        let joined = joined.collect::<alloc::vec::Vec<_>>().join("|");
        for (pattern, topic) in [
            (joined.as_str(), "prod.team-499.orders.events.v1"),
            (r"[a-z]{1,64}\.[\w-]{1,249}\.[\w-]{1,249}", "a.b-c.d_e"),
            (r"\p{L}{1,249}\.\p{L}{1,249}", "a.B"),
            (&".?".repeat(16_383), "a"),
            (&r"[\w.-]{1,1000}".repeat(19), "abcdefghijklmnopqrs"),
        ] {
            assert!(Pattern::for_topics(pattern).unwrap().matches(topic), "{pattern:.100}");
        }

        for compile in [Pattern::for_text, Pattern::from_java] {
            assert!(compile(r"\p{L}+-[a-z]{1,64}\.[\w-]{1,249}\.[\w-]{1,249}").unwrap().matches("größe-a.b.c"));
        }
    }

    #[test]
    fn cost_counts_repetitions_and_case_folding() {
        for pattern in [r"(?i)orders\..*", r"(?is)[\Wa].\p{Any}", r"[\x00-\x{ffff}]", "("] {
            assert!(Pattern::is_light(pattern), "{pattern}");
        }
        for pattern in [r"(?i)[\x00-\x{ffff}]", r"(?i)\pL\pL", "(a{40}){40}", &"a".repeat(1_001)] {
            assert!(!Pattern::is_light(pattern), "{pattern}");
        }

        let wide = r"(?i)[\x00-\x{10ffff}]".repeat(6);
        for compile in [Pattern::for_topics, Pattern::for_text] {
            assert!(matches!(compile(&wide), Err(PatternError::TooManyClasses)));
        }
    }

    /// Each line has the verdicts of RE2/J 1.8, which Kafka 4.4 uses.
    #[test]
    fn patterns_behave_as_in_re2j() {
        let mut lines = include_str!("pattern/re2j.tsv").lines().filter(|line| !line.starts_with('#'));
        let texts: alloc::vec::Vec<_> = lines.next().unwrap().split('\t').collect();
        let mut differences = alloc::vec::Vec::new();
        for line in lines {
            let (expected, pattern) = line.split_once('\t').unwrap();
            for (compiled, is_for_topics) in [(Pattern::for_text(pattern), false), (Pattern::for_topics(pattern), true)]
            {
                let is_same = match compiled {
                    Err(_) => expected == "invalid",
                    Ok(_) if expected == "invalid" => false,
                    Ok(compiled) => (texts.iter().zip(expected.chars()))
                        .filter(|(text, _)| text.is_ascii() || !is_for_topics)
                        .all(|(text, verdict)| compiled.matches(text) == (verdict == '1')),
                };
                if !is_same {
                    differences.push(line);
                }
            }
        }
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }
}
