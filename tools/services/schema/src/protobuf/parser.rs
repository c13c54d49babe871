//! Parses the text of a file, with two spellings that Confluent's registry accepts and protoc does not.
//!
//! - The parts of a package may have hyphens and begin with a digit, as in Debezium's `db-1.public.orders`. The parser gets
//!   such a part in an escaped form, which is undone in its result.
//! - A string may have line breaks, and a backslash before any character.
//!
//! protox-parse 0.10 also refuses options after a single extension number, as `descriptor.proto` has them.

use prost_reflect::prost_types::FileDescriptorProto;

use super::limits::check_nesting;
use super::printer::default_json_name;
use super::walk::{for_each_field, for_each_options, for_each_type_name};
use crate::{Result, invalid};

/// Precedes an escaped part, in which [`HYPHEN`] stands for a hyphen.
const ESCAPED: &str = "corelog__escaped__";
const HYPHEN: &str = "__corelog__hyphen__";

pub(super) fn parse(name: &str, text: &str) -> Result<FileDescriptorProto> {
    let text = standardize(text);
    check_nesting(&text)?;
    let mut file = protox_parse::parse(name, &text).map_err(|error| {
        let before = &text.as_bytes()[..error.span().map_or(0, |span| span.start).min(text.len())];
        invalid(format!("line {}: {error}", 1 + before.iter().filter(|byte| **byte == b'\n').count()))
    })?;
    file.source_code_info = None;

    // JavaScript's runtime does not derive a missing JSON name.
    for_each_field(&mut file, |field| {
        let default = default_json_name(field.name());
        field.json_name.get_or_insert(default);
    });

    if text.contains(ESCAPED) {
        let unescape = |name: &mut String| *name = name.replace(ESCAPED, "").replace(HYPHEN, "-");
        file.package.iter_mut().for_each(unescape);
        for_each_type_name(&mut file, unescape);
        for_each_options(&mut file, |options| {
            options.iter_mut().flat_map(|option| &mut option.name).for_each(|name| unescape(&mut name.name_part));
        });
    }
    Ok(file)
}

/// Rewrites `text` in protoc's spelling.
fn standardize(text: &str) -> String {
    let is_in_word = |char: char| char.is_ascii_alphanumeric() || matches!(char, '_' | '.' | '-');
    let mut out = String::with_capacity(text.len());
    // The last two tokens other than white space, the latest first.
    let mut previous = [""; 2];
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        if matches!(first, '"' | '\'') {
            rest = copy_string(rest, &mut out);
            continue;
        }

        let length = match rest.as_bytes() {
            [b'/', b'/', ..] | [b'#', ..] => rest.find('\n').unwrap_or(rest.len()),
            [b'/', b'*', ..] => rest[2..].find("*/").map_or(rest.len(), |end| end + 4),
            _ if is_in_word(first) => rest.find(|char| !is_in_word(char)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(length);
        rest = after;

        let is_number = || token.contains(|char: char| char.is_ascii_digit()) && is_made_of(token, "0123456789.-eEfF");
        if is_in_word(first) && (previous[0] == "package" || (token.contains('.') && !is_number())) {
            copy_name(token, &mut out);
        } else if token == "[" && previous[1] == "extensions" && previous[0].parse::<u32>().is_ok() {
            out.push_str(&format!(" to {} [", previous[0]));
        } else {
            out.push_str(token);
        }
        if !first.is_whitespace() {
            previous = [token, previous[0]];
        }
    }
    out
}

fn is_made_of(text: &str, alphabet: &str) -> bool {
    text.chars().all(|char| alphabet.contains(char))
}

fn copy_name(name: &str, out: &mut String) {
    for part in name.split_inclusive('.') {
        if part.contains('-') || part.starts_with(|char: char| char.is_ascii_digit()) {
            out.push_str(ESCAPED);
        }
        out.push_str(&part.replace('-', HYPHEN));
    }
}

/// Copies the string with which `text` begins, and returns the text after it.
fn copy_string<'a>(text: &'a str, out: &mut String) -> &'a str {
    let mut chars = text.chars();
    let quote = chars.next();
    out.extend(quote);
    while let Some(char) = chars.next() {
        match char {
            '\n' => out.push_str("\\n"),
            '\\' if chars.as_str().starts_with(|next| "abfnrtvxXuU01234567\\'\"".contains(next)) => {
                out.push(char);
                out.extend(chars.next());
            }
            '\\' => {}
            _ => out.push(char),
        }
        if Some(char) == quote {
            break;
        }
    }
    chars.as_str()
}
