//! Translates the syntax of RE2/J, in which Kafka takes regular expressions, to that of the `regex` crate.
//!
//! The two differ in what is a literal: here `{`, and `[` or `&&` in a class, can be one, and any punctuation can be
//! escaped. So every character is written as a code point, and every flag is applied to the terms that it affects. Only
//! whole texts are matched, so captures and laziness are dropped.
//!
//! The `regex` crate folds the case of a class one code point at a time, unless all of its parts are folded already. So each
//! part gets brackets of its own, and only the ranges that the pattern spells out can be expensive.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The largest count in `{n,m}`.
const REPEAT_MAX: usize = 1_000;

/// The cost of looking up a Unicode class, and of folding its case. See [`Translation::class_cost`].
const UNICODE_CLASS_COST: usize = 32;
const UNICODE_FOLDING_COST: usize = 512;
/// The code points of a range whose case is folded for one unit of cost.
const FOLDED_CHARS_PER_COST: usize = 32;

/// All characters, as the complement of an empty class, which leaves nothing to fold.
const ANY: &str = "[^0&&1]";

const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];

/// A pattern that RE2/J refuses, with its description of the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SyntaxError(&'static str);

const INVALID_ESCAPE: SyntaxError = SyntaxError("invalid escape sequence");
const INVALID_RANGE: SyntaxError = SyntaxError("invalid character class range");
const INVALID_FLAGS: SyntaxError = SyntaxError("invalid or unsupported Perl syntax");

/// The characters of the texts that will be matched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Alphabet {
    Ascii,
    Unicode,
}

/// A pattern for the `regex` crate in Unicode mode.
pub(super) struct Translation {
    pub(super) text: String,
    /// The number of characters, classes, assertions and operators, with counted repetitions written out.
    pub(super) terms: usize,
    /// The further work of building the classes, in units of about one term.
    pub(super) class_cost: usize,
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multi_line: bool,
    dot_matches_newline: bool,
}

/// The state to restore at the end of a group.
struct OpenGroup {
    flags: Flags,
    terms_before: usize,
}

struct Translator<'a> {
    rest: &'a str,
    alphabet: Alphabet,
    flags: Flags,
    groups: Vec<OpenGroup>,
    names: BTreeSet<&'a str>,
    out: Translation,
    /// The terms of the expression that a repetition would apply to; `None` at the start of an alternative.
    operand_terms: Option<usize>,
}

pub(super) fn translate(pattern: &str, alphabet: Alphabet) -> Result<Translation, SyntaxError> {
    let mut translator = Translator {
        rest: pattern,
        alphabet,
        flags: Flags::default(),
        groups: Vec::new(),
        names: BTreeSet::new(),
        out: Translation { text: String::new(), terms: 0, class_cost: 0 },
        operand_terms: None,
    };

    let mut follows_repetition = false;
    while !translator.rest.is_empty() {
        // RE2/J also refuses to repeat a brace that turns out to be a literal.
        let is_brace = translator.rest.starts_with('{');
        let repetition = translator.repetition()?;
        match repetition {
            Some(_) if follows_repetition => return Err(SyntaxError("invalid nested repetition operator")),
            Some((min, max)) => translator.repeat(min, max)?,
            None => translator.term()?,
        }
        follows_repetition = repetition.is_some() || is_brace;
    }
    if translator.groups.is_empty() { Ok(translator.out) } else { Err(SyntaxError("missing closing )")) }
}

impl<'a> Translator<'a> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let char = chars.next();
        self.rest = chars.as_str();
        char
    }

    fn accept(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    /// Consumes and returns the text before `end`, and consumes that too.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    /// Appends an expression that is a single term.
    fn push(&mut self, text: &str) {
        self.out.text.push_str(text);
        self.out.terms = self.out.terms.saturating_add(1);
        self.operand_terms = Some(1);
    }

    /// Appends a class, given without its brackets.
    fn push_class(&mut self, items: &str) {
        let flags = if self.flags.ignores_case { "i" } else { "" };
        match self.alphabet {
            Alphabet::Ascii => self.push(&format!(r"(?{flags}:[[{items}]&&[\x00-\x7f]])")),
            Alphabet::Unicode => self.push(&format!("(?{flags}:[{items}])")),
        }
    }

    fn push_literal(&mut self, char: char) {
        if self.flags.ignores_case { self.push_class(&code_point(char)) } else { self.push(&code_point(char)) }
    }

    /// Reads a repetition operator, if one is next, and returns its least and greatest count.
    fn repetition(&mut self) -> Result<Option<(usize, Option<usize>)>, SyntaxError> {
        let counts = if self.accept("*") {
            (0, None)
        } else if self.accept("+") {
            (1, None)
        } else if self.accept("?") {
            (0, Some(1))
        } else {
            let Some(counts) = self.counts() else { return Ok(None) };
            counts
        };

        let (min, max) = counts;
        if min > REPEAT_MAX || max.is_some_and(|max| max > REPEAT_MAX || max < min) {
            return Err(SyntaxError("invalid repeat count"));
        }
        self.accept("?");
        Ok(Some(counts))
    }

    /// Reads `{n}`, `{n,}` or `{n,m}`. A brace that starts anything else is a literal.
    fn counts(&mut self) -> Option<(usize, Option<usize>)> {
        let inner = self.rest.strip_prefix('{')?;
        let (counts, rest) = inner.split_at(inner.find(|char: char| !char.is_ascii_digit() && char != ',')?);
        let number = |digits: &str| {
            let is_number = !digits.is_empty() && !digits.contains(',') && (digits == "0" || !digits.starts_with('0'));
            is_number.then(|| digits.parse().unwrap_or(usize::MAX))
        };

        let counts = match counts.split_once(',') {
            None => (number(counts)?, number(counts)),
            Some((min, "")) => (number(min)?, None),
            Some((min, max)) => (number(min)?, Some(number(max)?)),
        };
        self.rest = rest.strip_prefix('}')?;
        Some(counts)
    }

    fn repeat(&mut self, min: usize, max: Option<usize>) -> Result<(), SyntaxError> {
        let operand = self.operand_terms.ok_or(SyntaxError("missing argument to repetition operator"))?;
        self.out.text.push_str(&match max {
            Some(max) => format!("{{{min},{max}}}"),
            None => format!("{{{min},}}"),
        });

        // Each optional copy also needs a branch.
        let copies = max.unwrap_or(min).max(1);
        let branches = max.map_or(1, |max| max - min);
        let added = operand.saturating_mul(copies - 1).saturating_add(branches);
        self.out.terms = self.out.terms.saturating_add(added);
        self.operand_terms = Some(operand.saturating_add(added));
        Ok(())
    }

    /// Translates the next item other than a repetition.
    fn term(&mut self) -> Result<(), SyntaxError> {
        if let Some(items) = self.class_escape()? {
            self.push_class(&items);
            return Ok(());
        }

        match self.next().expect("the pattern has not ended") {
            '(' => self.open_group()?,
            ')' => {
                let group = self.groups.pop().ok_or(SyntaxError("unexpected )"))?;
                self.push(")");
                self.flags = group.flags;
                self.operand_terms = Some(self.out.terms - group.terms_before);
            }
            '|' => {
                self.push("|");
                self.operand_terms = None;
            }
            '^' => self.push(if self.flags.is_multi_line { "(?m:^)" } else { "(?:^)" }),
            '$' => self.push(if self.flags.is_multi_line { "(?m:$)" } else { "(?:$)" }),
            '.' => self.push_class(if self.flags.dot_matches_newline { ANY } else { r"^\n" }),
            '[' => self.class()?,
            '\\' => self.escaped_term()?,
            char => self.push_literal(char),
        }
        Ok(())
    }

    /// Translates what follows a backslash outside a class.
    fn escaped_term(&mut self) -> Result<(), SyntaxError> {
        if let Some(assertion) = ["A", "z", "b", "B"].into_iter().find(|letter| self.accept(letter)) {
            self.push(&format!(r"(?-u:\{assertion})"));
        } else if self.accept("Q") {
            let quoted = self.until(r"\E").unwrap_or_else(|| core::mem::take(&mut self.rest));
            quoted.chars().for_each(|char| self.push_literal(char));
        } else {
            let char = self.escaped_char()?;
            self.push_literal(char);
        }
        Ok(())
    }

    /// Translates what follows an opening parenthesis.
    fn open_group(&mut self) -> Result<(), SyntaxError> {
        let outer = self.flags;
        if self.accept("?P<") || self.accept("?<") {
            let is_word = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            let name = self.until(">").filter(|name| !name.is_empty()).filter(is_word);
            if !self.names.insert(name.ok_or(SyntaxError("invalid named capture"))?) {
                return Err(SyntaxError("duplicate capture group name"));
            }
        } else if self.accept("?") && self.set_flags()? == ')' {
            // The flags hold until the end of the enclosing group.
            return Ok(());
        }

        self.groups.push(OpenGroup { flags: outer, terms_before: self.out.terms });
        self.out.text.push_str("(?:");
        self.operand_terms = None;
        Ok(())
    }

    /// Applies flags such as `i-s`, and returns the `:` or `)` that ends them.
    fn set_flags(&mut self) -> Result<char, SyntaxError> {
        let mut is_on = true;
        let mut needs_flag = false;
        loop {
            let char = self.next().ok_or(INVALID_FLAGS)?;
            match char {
                'i' => self.flags.ignores_case = is_on,
                'm' => self.flags.is_multi_line = is_on,
                's' => self.flags.dot_matches_newline = is_on,
                'U' => {}
                '-' if is_on => is_on = false,
                ':' | ')' if !needs_flag => return Ok(char),
                _ => return Err(INVALID_FLAGS),
            }
            needs_flag = char == '-';
        }
    }

    /// Translates what follows an opening bracket.
    fn class(&mut self) -> Result<(), SyntaxError> {
        let mut items = String::from(if self.accept("^") { "^" } else { "" });

        // A closing bracket in the first position is a literal.
        let mut is_first = true;
        while is_first || !self.accept("]") {
            is_first = false;
            self.out.class_cost += 1;
            if let Some(class) = self.posix_class()? {
                items.push_str(&class);
            } else if let Some(class) = self.class_escape()? {
                items.push_str(&class);
            } else {
                let first = self.class_char()?;
                let is_range = !self.rest.starts_with("-]") && self.accept("-");
                let last = if is_range { self.class_char()? } else { first };
                if last < first {
                    return Err(INVALID_RANGE);
                }
                if self.flags.ignores_case {
                    self.out.class_cost += (last as usize - first as usize) / FOLDED_CHARS_PER_COST;
                }
                items.push_str(&format!("[{}-{}]", code_point(first), code_point(last)));
            }
        }
        self.push_class(&items);
        Ok(())
    }

    fn class_char(&mut self) -> Result<char, SyntaxError> {
        match self.next().ok_or(SyntaxError("missing closing ]"))? {
            '\\' => self.escaped_char(),
            char => Ok(char),
        }
    }

    /// Reads a class such as `[:alpha:]`, if one is next.
    fn posix_class(&mut self) -> Result<Option<String>, SyntaxError> {
        if !self.rest.starts_with("[:") {
            return Ok(None);
        }
        let Some(start) = self.until(":]") else { return Ok(None) };

        let name = start.get(2..).ok_or(INVALID_RANGE)?;
        if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            return Err(INVALID_RANGE);
        }
        Ok(Some(format!("[:{name}:]")))
    }

    /// Reads a class such as `\d` or `\p{L}`, if one is next, and returns it as an item of a class.
    fn class_escape(&mut self) -> Result<Option<String>, SyntaxError> {
        let Some(letter) = self.rest.strip_prefix('\\').and_then(|rest| rest.chars().next()) else { return Ok(None) };
        if !"dDsSwWpP".contains(letter) {
            return Ok(None);
        }
        self.rest = &self.rest[2..];

        let mut is_negated = letter.is_ascii_uppercase();
        let items = match letter.to_ascii_lowercase() {
            'd' => "0-9".into(),
            's' => r"\t\n\f\r\x20".into(),
            'w' => "0-9A-Za-z_".into(),
            _ => {
                let name =
                    if self.accept("{") { self.until("}").map(String::from) } else { self.next().map(String::from) };
                let name = name.ok_or(INVALID_RANGE)?;
                self.out.class_cost += if self.flags.ignores_case { UNICODE_FOLDING_COST } else { UNICODE_CLASS_COST };
                is_negated ^= name.starts_with('^');
                unicode_class(name.strip_prefix('^').unwrap_or(&name))?
            }
        };
        Ok(Some(format!("[{}{items}]", if is_negated { "^" } else { "" })))
    }

    /// Reads the character that follows a backslash.
    fn escaped_char(&mut self) -> Result<char, SyntaxError> {
        let octal_digits = self.rest.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();

        // A single digit other than 0 would be a backreference.
        if octal_digits > 1 || self.rest.starts_with('0') {
            let (digits, rest) = self.rest.split_at(octal_digits);
            self.rest = rest;
            return char_from(digits, 8);
        }

        match self.next().ok_or(SyntaxError("trailing backslash at end of expression"))? {
            'x' if self.accept("{") => char_from(self.until("}").ok_or(INVALID_ESCAPE)?, 16),
            'x' => {
                let (digits, rest) = self.rest.split_at_checked(2).ok_or(INVALID_ESCAPE)?;
                self.rest = rest;
                char_from(digits, 16)
            }
            'a' => Ok('\x07'),
            'f' => Ok('\x0c'),
            'n' => Ok('\n'),
            'r' => Ok('\r'),
            't' => Ok('\t'),
            'v' => Ok('\x0b'),
            char if char.is_ascii_alphanumeric() => Err(INVALID_ESCAPE),
            char => Ok(char),
        }
    }
}

/// Translates the name of a general category or a script.
fn unicode_class(name: &str) -> Result<String, SyntaxError> {
    // The `regex` crate would ignore case and spaces, and knows other properties too.
    let is_name = name.starts_with(|char: char| char.is_ascii_uppercase())
        && name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
    match name {
        _ if !is_name => Err(INVALID_RANGE),
        "Any" => Ok(ANY.into()),
        _ if name.len() <= 2 && name != "Yi" => Ok(format!(r"\p{{gc={name}}}")),
        _ => Ok(format!(r"\p{{sc={name}}}")),
    }
}

fn char_from(digits: &str, radix: u32) -> Result<char, SyntaxError> {
    if digits.starts_with('+') {
        return Err(INVALID_ESCAPE);
    }
    u32::from_str_radix(digits, radix).ok().and_then(char::from_u32).ok_or(INVALID_ESCAPE)
}

fn code_point(char: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(char))
}
