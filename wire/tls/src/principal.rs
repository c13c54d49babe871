//! `ssl.principal.mapping.rules`: maps the subject of a client certificate to a user name (KIP-371).

pub(crate) mod kerberos;

use regex::bytes::{Captures, Regex, RegexBuilder};

use crate::SettingsError;

pub(crate) const KEY: &str = "ssl.principal.mapping.rules";
/// Limit on a compiled pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Longer subjects and results match no rule. This bounds the time of repeated searches.
const NAME_BYTES_MAX: usize = 4096;

/// A list of `RULE:pattern/replacement/[LU]` and `DEFAULT`. The first rule that matches the whole subject applies.
#[derive(Debug)]
pub struct PrincipalRules(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    Default,
    Replace { whole: Regex, pattern: Regex, replacement: String, change_case: Option<fn(&str) -> String> },
}

impl PrincipalRules {
    /// Parses a comma-separated list.
    ///
    /// # Errors
    /// If a rule is malformed, or its pattern uses lookaround or backreferences.
    pub fn parse(text: &str) -> Result<Self, SettingsError> {
        let mut rules = Vec::new();
        let mut rest = text;
        loop {
            rest = rest.trim_start_matches(|it: char| it == ',' || it.is_whitespace());
            if rest.is_empty() {
                return Ok(Self(rules));
            }
            let malformed =
                || SettingsError::new(KEY, format!("expected DEFAULT or RULE:pattern/replacement/ at {rest}"));
            if let Some(after) = rest.strip_prefix("DEFAULT") {
                rules.push(Rule::Default);
                rest = after;
                continue;
            }
            let (pattern, after) = rest.strip_prefix("RULE:").and_then(split_at_slash).ok_or_else(malformed)?;
            let (replacement, after) = split_at_slash(after).ok_or_else(malformed)?;
            let change_case: Option<fn(&str) -> String> = match after.chars().next() {
                Some('L') => Some(str::to_lowercase),
                Some('U') => Some(str::to_uppercase),
                _ => None,
            };
            let partial = compile(pattern).map_err(|error| SettingsError::new(KEY, error))?;
            let whole = compile_whole(pattern).map_err(|error| SettingsError::new(KEY, error))?;
            rules.push(Rule::Replace { whole, pattern: partial, replacement: replacement.to_owned(), change_case });
            rest = &after[usize::from(change_case.is_some())..];
        }
    }

    /// Returns the user name for an RFC 2253 subject, or `None` if no rule matches.
    pub fn apply(&self, subject: &str) -> Option<String> {
        if subject.len() > NAME_BYTES_MAX {
            return None;
        }
        let matches = |rule: &&Rule| match rule {
            Rule::Default => true,
            Rule::Replace { whole, .. } => whole.is_match(subject.as_bytes()),
        };
        match self.0.iter().find(matches)? {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace { pattern, replacement, change_case, .. } => {
                let name = String::from_utf8(replace(pattern, subject.as_bytes(), replacement, true)?).ok()?;
                Some(change_case.map(|change| change(&name)).unwrap_or(name))
            }
        }
    }
}

/// Compiles a pattern with ASCII character classes, as in Java.
fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).unicode(false).size_limit(PATTERN_BYTES_MAX).build()
}

/// Compiles a pattern that must match a whole text.
fn compile_whole(pattern: &str) -> Result<Regex, regex::Error> {
    // The pattern is compiled alone first, because the enclosing group could balance its parentheses.
    compile(pattern)?;
    compile(&format!(r"\A(?:{pattern})\z"))
}

/// Splits at the first slash that is not escaped.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|character| {
        let is_end = character == '/' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_end
    })
}

/// Java's `String.replaceAll` if `is_repeated`, else `replaceFirst`. Unlike [`Regex::replace_all`], it also replaces an
/// empty match that follows another match.
fn replace(pattern: &Regex, text: &[u8], replacement: &str, is_repeated: bool) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    let mut copied = 0;
    let mut from = 0;
    while from <= text.len()
        && let Some(captures) = pattern.captures_at(text, from)
    {
        let found = captures.get(0)?;
        out.extend_from_slice(&text[copied..found.start()]);
        expand(&captures, replacement.as_bytes(), &mut out)?;
        copied = found.end();
        from = found.end() + usize::from(found.is_empty());
        if out.len() > NAME_BYTES_MAX {
            return None;
        }
        if !is_repeated {
            break;
        }
    }
    out.extend_from_slice(&text[copied..]);
    Some(out)
}

/// Expands `$1`, `${name}` and backslash escapes. As in Kafka, a reference to a group number that does not exist is
/// literal text.
fn expand(captures: &Captures<'_>, mut replacement: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let extend = |group: usize, digit: &u8| {
        digit.is_ascii_digit().then(|| group * 10 + usize::from(digit - b'0')).filter(|it| *it < captures.len())
    };
    loop {
        replacement = match replacement {
            [] => return Some(()),
            [b'$', b'{', rest @ ..] => {
                let (name, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'}')?);
                out.extend_from_slice(captures.name(str::from_utf8(name).ok()?)?.as_bytes());
                &rest[1..]
            }
            [b'$', digit, ..] if extend(0, digit).is_some() => {
                let mut group = 0;
                let mut rest = &replacement[1..];
                while let Some(longer) = rest.first().and_then(|digit| extend(group, digit)) {
                    group = longer;
                    rest = &rest[1..];
                }
                out.extend_from_slice(captures.get(group).map_or(&[], |it| it.as_bytes()));
                rest
            }
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                out.push(*byte);
                rest
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The results are those of `SslPrincipalMapper` in Kafka 4.4.0.
    #[test]
    fn maps_like_kafka() {
        for (rules, subject, expected) in [
            ("DEFAULT", "CN=a,O=b", Some("CN=a,O=b")),
            ("RULE:^CN=(.*?),OU=Users.*$/$1/L, DEFAULT", "CN=Alice,OU=Users,O=b", Some("alice")),
            ("RULE:^CN=(.*?),OU=Users.*$/$1/L, DEFAULT", "CN=Alice,O=b", Some("CN=Alice,O=b")),
            ("RULE:^CN=(.*?),OU=Users.*$/$1/L", "CN=Alice,O=b", None),
            ("RULE:^O=(.*)$/$1/,RULE:^CN=([^,]*),O=(.*)$/$1@$2/U", "CN=a,O=b", Some("A@B")),
            (r"RULE:^CN=(\w+)\/(\w+)$/$2\/$1/", "CN=a/b", Some("b/a")),
            ("RULE:^CN=(.*)$/$1x$2$10/", "CN=a", Some("ax$2a0")),
            ("RULE:^CN=(?<user>.*)$/${user}/", "CN=a", Some("a")),
            ("RULE:(.*)/<$1>/", "CN=a", Some("<CN=a><>")),
            ("RULE:CN=(.*?)/[$1]/", "CN=a", Some("[]a")),
            ("RULE:CN=a/x/", "CN=ab", None),
        ] {
            assert_eq!(PrincipalRules::parse(rules).unwrap().apply(subject).as_deref(), expected, "{rules}");
        }
    }

    #[test]
    fn malformed_rules_are_rejected() {
        for rules in
            ["default", "DEFAULTS", "RULE:a/b", "RULE:a/b/L junk", "RULE:(/b/", "RULE:a)(b/c/", "RULE:(?=a)a/b/"]
        {
            assert!(PrincipalRules::parse(rules).is_err(), "{rules}");
        }
    }
}
