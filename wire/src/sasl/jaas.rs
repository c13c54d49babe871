//! Parser of JAAS login configurations: the value of `sasl.jaas.config`, and files with named sections.
//!
//! ```text
//! file    = { name "{" entries "}" ";" }
//! entries = { class flag { key "=" value } ";" }
//! ```
//!
//! Values are words or quoted strings. `//` and `/* */` start comments. Errors never quote the input, which holds
//! passwords.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// A syntax error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid JAAS configuration: expected {expected} in line {line}")]
pub struct JaasError {
    expected: &'static str,
    line: usize,
}

/// One login module and its options. `Debug` output omits the options.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginModule {
    /// The fully qualified class name.
    pub class: String,
    /// The options, unquoted.
    pub options: BTreeMap<String, String>,
}

impl fmt::Debug for LoginModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoginModule").field("class", &self.class).finish_non_exhaustive()
    }
}

/// Parses the value of `sasl.jaas.config`.
///
/// # Errors
/// Fails unless the text is exactly one login module.
pub fn parse_module(text: &str) -> Result<LoginModule, JaasError> {
    let mut parser = Parser { text, rest: text };
    let module = parser.module()?;
    if parser.is_at_end() { Ok(module) } else { Err(parser.error("only one login module")) }
}

/// Parses a JAAS file into its sections.
///
/// # Errors
/// Fails on a syntax error or a repeated section name.
pub fn parse_file(text: &str) -> Result<BTreeMap<String, Vec<LoginModule>>, JaasError> {
    let mut parser = Parser { text, rest: text };
    let mut sections = BTreeMap::new();
    while !parser.is_at_end() {
        let name = parser.word("a section name")?;
        let mut modules = Vec::new();
        parser.require('{', "'{'")?;
        while !parser.accept('}') {
            modules.push(parser.module()?);
        }
        parser.require(';', "';' after '}'")?;
        if sections.insert(name, modules).is_some() {
            return Err(parser.error("distinct section names"));
        }
    }
    Ok(sections)
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
}

impl Parser<'_> {
    fn module(&mut self) -> Result<LoginModule, JaasError> {
        const FLAGS: &str = "required, requisite, sufficient or optional";
        let class = self.word("a login module class")?;
        if !matches!(&*self.word(FLAGS)?.to_ascii_lowercase(), "required" | "requisite" | "sufficient" | "optional") {
            return Err(self.error(FLAGS));
        }
        let mut options = BTreeMap::new();
        while !self.accept(';') {
            let key = self.word("an option or ';'")?;
            self.require('=', "'=' after an option name")?;
            options.insert(key, self.word("an option value")?);
        }
        Ok(LoginModule { class, options })
    }

    /// Reads a bare word or a quoted string.
    fn word(&mut self, expected: &'static str) -> Result<String, JaasError> {
        if let Some(quote) = ['"', '\''].into_iter().find(|quote| self.accept(*quote)) {
            return self.quoted(quote);
        }
        let end = self.rest.find(|c: char| c.is_whitespace() || "{};=\"'/".contains(c)).unwrap_or(self.rest.len());
        let word;
        (word, self.rest) = self.rest.split_at(end);
        if word.is_empty() { Err(self.error(expected)) } else { Ok(word.into()) }
    }

    /// Reads the rest of a quoted string, with the escape sequences of Java's `StreamTokenizer`.
    fn quoted(&mut self, quote: char) -> Result<String, JaasError> {
        let mut chars = self.rest.chars();
        let mut value = String::new();
        loop {
            let mut next = || chars.next().filter(|c| *c != '\n').ok_or_else(|| self.error("a closing quote"));
            value.push(match next()? {
                c if c == quote => break,
                '\\' => match next()? {
                    first @ '0'..='7' => {
                        let is_octal = |c: &u8| (b'0'..=b'7').contains(c);
                        let more = chars.as_str().bytes().take(if first <= '3' { 2 } else { 1 }).take_while(is_octal);
                        let digits = chars.by_ref().take(more.count());
                        char::from(digits.fold(first as u8 - b'0', |code, digit| code << 3 | (digit as u8 - b'0')))
                    }
                    c => "abfnrtv".find(c).map_or(c, |index| char::from(b"\x07\x08\x0c\n\r\t\x0b"[index])),
                },
                c => c,
            });
        }
        self.rest = chars.as_str();
        Ok(value)
    }

    /// Skips white space and comments.
    fn is_at_end(&mut self) -> bool {
        loop {
            self.rest = self.rest.trim_start();
            let end = match self.rest.as_bytes() {
                [b'/', b'/', ..] => "\n",
                [b'/', b'*', ..] => "*/",
                rest => return rest.is_empty(),
            };
            self.rest = self.rest[2..].split_once(end).map_or("", |(_, rest)| rest);
        }
    }

    fn accept(&mut self, symbol: char) -> bool {
        !self.is_at_end() && self.rest.strip_prefix(symbol).map(|rest| self.rest = rest).is_some()
    }

    fn require(&mut self, symbol: char, expected: &'static str) -> Result<(), JaasError> {
        if self.accept(symbol) { Ok(()) } else { Err(self.error(expected)) }
    }

    fn error(&self, expected: &'static str) -> JaasError {
        JaasError { expected, line: self.text[..self.text.len() - self.rest.len()].matches('\n').count() + 1 }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn parses_words_quotes_and_comments() {
        let text = r#"a.B Required user_x = "p;\"\\\n\101" /* c */ y=z-1 w='//' ; // d"#;
        let LoginModule { class, options } = parse_module(text).unwrap();
        let options: Vec<_> = options.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!((&*class, &*options), ("a.B", &[("user_x", "p;\"\\\nA"), ("w", "//"), ("y", "z-1")][..]));
        let file = parse_file("// x\nKafkaServer {\n A required;\n B optional k=\"v\";\n};\nClient { };").unwrap();
        assert_eq!((file["KafkaServer"].len(), file["Client"].len()), (2, 0));
    }

    #[test]
    fn errors_do_not_quote_the_input() {
        for text in ["", "A hunter2;", "A required k=hunter2", "A required k=\"hunter2;", "A required; hunter2"] {
            assert!(!parse_module(text).unwrap_err().to_string().contains("hunter2"), "{text}");
        }
        assert_eq!(parse_file("S {\nA required\n};").unwrap_err().line, 3);
    }
}
