//! Selects records by their key, value or headers.

use corelog_wire::record_batch::Record;

use super::view::View;
use crate::page::{PageError, Query};
use crate::session::Session;

/// Limit on the text, which every URL of a search repeats.
pub(super) const TEXT_BYTES_MAX: usize = 500;

/// The part of a record that is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Any,
    Key,
    /// The whole key, in the same case.
    ExactKey,
    Value,
    /// A header's name or value. `NAME=TEXT` and `NAME: TEXT` also match a header of that name whose value contains the text.
    Header,
}

/// The values of the parameter `in`, and their labels.
pub(super) const SCOPES: [(Scope, &str, &str); 5] = [
    (Scope::Any, "", "Record contains"),
    (Scope::Key, "key", "Key contains"),
    (Scope::ExactKey, "exact-key", "Key is"),
    (Scope::Value, "value", "Value contains"),
    (Scope::Header, "header", "Header contains"),
];

/// A condition on records. It ignores the case of ASCII letters.
pub(super) struct Filter<'a> {
    scope: Scope,
    text: &'a str,
    lower_case: String,
}

impl<'a> Filter<'a> {
    /// Reads the parameters `text` and `in`. Returns `None` without a text.
    pub(super) fn parse(query: &'a Query) -> Result<Option<Self>, PageError> {
        let text = query.text("text");
        if text.len() > TEXT_BYTES_MAX {
            return Err(PageError::invalid(format!("The text is longer than {TEXT_BYTES_MAX} bytes.")));
        }
        let Some((scope, ..)) = SCOPES.into_iter().find(|(_, name, _)| *name == query.text("in")) else {
            return Err(PageError::invalid("The parameter in must be key, exact-key, value or header."));
        };
        Ok((!text.is_empty()).then(|| Self { scope, text, lower_case: text.to_ascii_lowercase() }))
    }

    /// Compares keys and values both as they are stored and, if they have a schema, as JSON.
    pub(super) fn matches(&self, session: &mut Session, view: &mut View<'_>, record: &Record<'_>) -> bool {
        let mut field_matches = |is_key| {
            let contents = if is_key { record.key } else { record.value };
            contents.is_some_and(|it| self.matches_field(it))
                || matches!(view.decode(session, record, is_key), Some(Ok(it)) if self.matches_json(&it.json))
        };
        let has_header =
            || record.headers.into_iter().any(|(name, value)| self.matches_header(name, value.unwrap_or_default()));
        match self.scope {
            Scope::Any => field_matches(true) || field_matches(false) || has_header(),
            Scope::Key | Scope::ExactKey => field_matches(true),
            Scope::Value => field_matches(false),
            Scope::Header => has_header(),
        }
    }

    fn matches_field(&self, contents: &[u8]) -> bool {
        if self.scope == Scope::ExactKey {
            contents == self.text.as_bytes()
        } else {
            contains(contents, &self.lower_case)
        }
    }

    /// A key that is a string matches without its quotes too.
    fn matches_json(&self, json: &str) -> bool {
        self.matches_field(json.as_bytes()) || self.matches_field(json.trim_matches('"').as_bytes())
    }

    fn matches_header(&self, name: &[u8], value: &[u8]) -> bool {
        if let Some((wanted_name, text)) = self.lower_case.split_once(['=', ':'])
            && name.eq_ignore_ascii_case(wanted_name.as_bytes())
            && contains(value, text.trim_start())
        {
            return true;
        }
        contains(name, &self.lower_case) || contains(value, &self.lower_case)
    }
}

/// The substring search of `str` takes linear time, and slices have none.
fn contains(contents: &[u8], lower_case: &str) -> bool {
    let contents = contents.to_ascii_lowercase();
    match str::from_utf8(&contents) {
        Ok(text) => text.contains(lower_case),
        Err(_) => contents.utf8_chunks().any(|chunk| chunk.valid().contains(lower_case)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_found_in_binary_contents() {
        assert!(contains(b"\xff\0ZO\xc3\xab\xc3", "zoë"));
        assert!(!contains(b"z\xffo", "zo"));
    }

    #[test]
    fn headers_match_by_name_value_or_both() {
        let matches = |text: &str| {
            let query = Query::parse(&format!("/?in=header&text={text}").parse().unwrap());
            Filter::parse(&query).unwrap().unwrap().matches_header(b"Trace-Id", b"urn:AB12")
        };
        assert_eq!(["trace", "ab1", "trace-id=ab", "Trace-Id:+urn:ab12", "urn:ab"].map(matches), [true; 5]);
        assert_eq!(["trace=ab", "trace-id=x", "idurn"].map(matches), [false; 3]);
    }
}
