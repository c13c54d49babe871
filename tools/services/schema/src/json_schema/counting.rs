//! Matches patterns such as `^\p{L}{1,255}$`, whose automaton would be too large, without unrolling their repetitions.
//!
//! Each part of a pattern maps the offsets at which it may start to those at which it may end. Every offset is charged to the
//! budget, which bounds both time and memory. The parser limits the depth of the tree.

use std::collections::BTreeSet;

use fancy_regex::{Assertion, Expr, LookAround};

use crate::{Budget, Result, invalid};

/// Limits on the memory of the automaton for one class. Only large classes are charged for the second.
const CLASS_BYTES_MAX: [usize; 2] = [4 << 10, 128 << 10];
/// The steps charged for trying a part at one offset.
const OFFSET_STEPS: usize = 8;

/// A part of a pattern.
#[derive(Debug)]
pub(super) enum Part {
    Start,
    End,
    WordBoundary,
    Literal(String),
    /// Matches one character.
    Class(regex::Regex),
    Sequence(Vec<Self>),
    Alternatives(Vec<Self>),
    Repetition {
        part: Box<Self>,
        min: usize,
        max: usize,
    },
    LookAhead {
        part: Box<Self>,
        is_negated: bool,
    },
}

impl Part {
    /// Fails with [`crate::Error::Invalid`] for other constructs, such as look-behind and back-references.
    pub(super) fn compile(expr: &Expr, budget: &mut Budget) -> Result<Self> {
        let mut compile = |expr: &Expr| Self::compile(expr, budget);
        Ok(match expr {
            Expr::Empty => Self::Sequence(Vec::new()),
            Expr::Assertion(Assertion::StartText) => Self::Start,
            Expr::Assertion(Assertion::EndText) => Self::End,
            Expr::Assertion(Assertion::WordBoundary) => Self::WordBoundary,
            Expr::Literal { val, casei: false } => Self::Literal(val.clone()),
            Expr::Literal { val, .. } if val.chars().count() == 1 => Self::class(expr, budget)?,
            Expr::Any { .. } | Expr::Delegate { .. } => Self::class(expr, budget)?,
            Expr::Group(child) => compile(child)?,
            Expr::Concat(children) => Self::Sequence(children.iter().map(compile).collect::<Result<_>>()?),
            Expr::Alt(children) => Self::Alternatives(children.iter().map(compile).collect::<Result<_>>()?),
            Expr::Repeat { child, lo, hi, .. } if lo <= hi => {
                Self::Repetition { part: Box::new(compile(child)?), min: *lo, max: *hi }
            }
            Expr::LookAround(child, kind @ (LookAround::LookAhead | LookAround::LookAheadNeg)) => {
                Self::LookAhead { part: Box::new(compile(child)?), is_negated: *kind == LookAround::LookAheadNeg }
            }
            _ => return Err(invalid("unsupported construct")),
        })
    }

    fn class(expr: &Expr, budget: &mut Budget) -> Result<Self> {
        let mut source = String::new();
        expr.to_str(&mut source, 0);
        for bytes_max in CLASS_BYTES_MAX {
            budget.spend(bytes_max / 4)?;
            if let Ok(regex) = regex::RegexBuilder::new(&source).size_limit(bytes_max).dfa_size_limit(bytes_max).build()
            {
                return Ok(Self::Class(regex));
            }
        }
        Err(invalid("unsupported class"))
    }

    pub(super) fn is_match(&self, text: &str, budget: &mut Budget) -> Result<bool> {
        budget.spend(text.len().saturating_mul(OFFSET_STEPS))?;
        let starts = (0..=text.len()).filter(|offset| text.is_char_boundary(*offset)).collect();
        Ok(!self.advance(text, starts, budget)?.is_empty())
    }

    /// Returns the distinct ends of the matches that start at one of the `offsets`.
    fn advance(&self, text: &str, mut offsets: Vec<usize>, budget: &mut Budget) -> Result<Vec<usize>> {
        budget.spend(1 + OFFSET_STEPS * offsets.len())?;
        if offsets.is_empty() {
            return Ok(offsets);
        }

        match self {
            Self::Start => offsets.retain(|offset| *offset == 0),
            Self::End => offsets.retain(|offset| *offset == text.len()),
            Self::WordBoundary => {
                let is_word = |char: char| char.is_ascii_alphanumeric() || char == '_';
                offsets.retain(|offset| text[..*offset].ends_with(is_word) != text[*offset..].starts_with(is_word));
            }
            Self::Literal(literal) => {
                offsets.retain(|offset| text[*offset..].starts_with(literal));
                offsets.iter_mut().for_each(|offset| *offset += literal.len());
            }
            Self::Class(class) => offsets.retain_mut(|offset| {
                let Some(char) = text[*offset..].chars().next() else { return false };
                *offset += char.len_utf8();
                class.is_match(char.encode_utf8(&mut [0; 4]))
            }),
            Self::Sequence(parts) => {
                for part in parts {
                    offsets = part.advance(text, offsets, budget)?;
                }
            }
            Self::Alternatives(parts) => {
                let mut ends = BTreeSet::new();
                for part in parts {
                    ends.extend(part.advance(text, offsets.clone(), budget)?);
                }
                offsets = Vec::from_iter(ends);
            }
            Self::Repetition { part, min, max } => {
                let mut ends = BTreeSet::new();
                for count in 0..=*max {
                    if count >= *min {
                        // An offset that fewer repetitions have reached leads to no further ends.
                        offsets.retain(|offset| ends.insert(*offset));
                    }
                    if offsets.is_empty() || count == *max {
                        break;
                    }
                    offsets = part.advance(text, offsets, budget)?;
                }
                offsets = Vec::from_iter(ends);
            }
            Self::LookAhead { part, is_negated } => {
                for offset in std::mem::take(&mut offsets) {
                    if part.advance(text, vec![offset], budget)?.is_empty() == *is_negated {
                        offsets.push(offset);
                    }
                }
            }
        }
        Ok(offsets)
    }
}
