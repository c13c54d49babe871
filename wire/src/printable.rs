//! Escapes text that a client has chosen, such as its id, before an operator sees it.

use alloc::format;
use alloc::string::String;

/// Replaces the characters that can control a terminal, break a line or reorder text with escapes such as `\u001b`.
///
/// The escapes are those of JSON, so a line of JSON keeps its meaning.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        let changes_layout = matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if character.is_control() || changes_layout {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_and_layout_characters_are_escaped() {
        assert_eq!(printable("Zoë \"a\\b\" 注文"), "Zoë \"a\\b\" 注文");
        assert_eq!(printable("\x1b[1m\n\x7f\u{9b}\u{202e}"), r"\u001b[1m\u000a\u007f\u009b\u202e");
    }
}
