//! Parser for Java properties files.
//!
//! The `java-properties` crate is not used: version 2.0 interprets escapes in comments, which Java does not, and
//! enables all features of `regex`.

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Property {
    /// Line on which the property starts, 1-based.
    pub(super) line: usize,
    pub(super) key: String,
    pub(super) value: String,
}

/// A malformed `\uXXXX` escape in a properties file. It is not quoted, because it may be part of a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: invalid Unicode escape; write a backslash as \\\\")]
pub struct PropertyError {
    /// Line number, 1-based.
    pub line: usize,
}

/// Parses `key=value`, `key: value` and `key value` lines, with `#` and `!` comments, backslash continuations, and the
/// escapes `\t \n \r \f \uXXXX`.
pub(super) fn properties(text: &str) -> impl Iterator<Item = Result<Property, PropertyError>> {
    let mut lines = text.lines().enumerate();
    std::iter::from_fn(move || {
        loop {
            let (index, first) = lines.next()?;
            let mut logical = first.trim_start().to_owned();
            if logical.is_empty() || logical.starts_with(['#', '!']) {
                continue;
            }
            while ends_with_escape(&logical) {
                logical.pop();
                let Some((_, next)) = lines.next() else { break };
                logical.push_str(next.trim_start());
            }
            return Some(property(index + 1, &logical));
        }
    })
}

/// Returns `true` if `line` ends with an unescaped backslash.
fn ends_with_escape(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Parses a logical line, with continuations already joined.
fn property(line: usize, logical: &str) -> Result<Property, PropertyError> {
    let mut escaped = false;
    let end_of_key = logical.char_indices().find(|(_, ch)| {
        let ends = !escaped && matches!(ch, '=' | ':' | ' ' | '\t' | '\x0c');
        escaped = !escaped && *ch == '\\';
        ends
    });
    let (key, rest) = logical.split_at(end_of_key.map_or(logical.len(), |(at, _)| at));
    let rest = rest.trim_start();
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start();
    Ok(Property { line, key: unescape(line, key)?, value: unescape(line, value)? })
}

fn unescape(line: usize, text: &str) -> Result<String, PropertyError> {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(ch) = chars.next() {
        if ch != '\\' {
            out.push(ch);
            continue;
        }
        match chars.next() {
            Some('t') => out.push('\t'),
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('f') => out.push('\x0c'),
            Some('u') => {
                let digits: String = chars.by_ref().take(4).collect();
                if digits.len() != 4 {
                    return Err(PropertyError { line });
                }
                let character = u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32);
                out.push(character.ok_or(PropertyError { line })?);
            }
            Some(other) => out.push(other),
            None => {}
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(usize, String, String)> {
        properties(text).map(|property| property.map(|p| (p.line, p.key, p.value)).unwrap()).collect()
    }

    fn pair(line: usize, key: &str, value: &str) -> (usize, String, String) {
        (line, key.to_owned(), value.to_owned())
    }

    #[test]
    fn java_properties_syntax() {
        let text =
            "# a comment\n! another\n\n  a=1\nb = 2 \nc:3\nd 4\ne\nf=x\\\n   y\\\n  z\ng\\=h=i\\\\\nj=\\u00e9\\t.\n";
        let expected = [
            pair(4, "a", "1"),
            pair(5, "b", "2 "),
            pair(6, "c", "3"),
            pair(7, "d", "4"),
            pair(8, "e", ""),
            pair(9, "f", "xyz"),
            pair(12, "g=h", "i\\"),
            pair(13, "j", "\u{e9}\t."),
        ];
        assert_eq!(pairs(text), expected);
        assert_eq!(pairs("a=\\"), [pair(1, "a", "")]);
        assert_eq!(pairs("a==b\r\n"), [pair(1, "a", "=b")]);
        assert_eq!(pairs("# C:\\users\na=b"), [pair(2, "a", "b")]);
        let error = properties("x=1\ny=\\u12").nth(1).unwrap().unwrap_err();
        assert_eq!((error.line, error.to_string().contains("12")), (2, false));
    }
}
