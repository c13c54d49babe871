//! The regular expressions of `pattern` and `patternProperties`.
//!
//! The `regex` crate matches in linear time. A pattern with look-around or back-references needs `fancy-regex`, which backtracks.
//! Neither limits all of its work, so that is estimated from the pattern's tree and charged before a search.
//! Both unroll counted repetitions, so large ones are matched by [`super::counting`].

use fancy_regex::{Expr, RuntimeError};

use super::counting::Part;
use crate::{Budget, Error, Result, invalid};

const PATTERN_BYTES_MAX: usize = 8 << 10;
/// The steps charged for a class such as `\p{L}`, which expands to hundreds of ranges.
const UNICODE_CLASS_STEPS: usize = 8 << 10;
/// Limits on the memory of an automaton. The small one comes first, so that only large patterns are charged for theirs.
const AUTOMATON_BYTES_MAX: [usize; 2] = [32 << 10, 1 << 20];
/// The least memory that a state of an automaton takes.
const STATE_BYTES: usize = 24;
/// Limits on the backtracks of a search, likewise.
const BACKTRACKS_MAX: [usize; 3] = [128, 2 << 10, 32 << 10];
/// The instructions of a search that count as one step of the budget.
const INSTRUCTIONS_PER_STEP: usize = 32;
/// The states of an automaton that are visited for each byte in about the time of one instruction.
const STATES_PER_INSTRUCTION: usize = 64;
/// `fancy-regex` has no flag for an ASCII word boundary.
const WORD_BOUNDARY: &str = "(?:(?<=[[:word:]])(?![[:word:]])|(?<![[:word:]])(?=[[:word:]]))";

#[derive(Debug)]
pub(super) enum Pattern {
    /// A search visits at most `states` states for each byte.
    Linear {
        regex: regex::Regex,
        states: usize,
    },
    Backtracking(Box<Backtracking>),
    Counting(Part),
}

#[derive(Debug)]
pub(super) struct Backtracking {
    source: String,
    tree: Expr,
    /// One for each of the [`BACKTRACKS_MAX`] that a search has needed.
    compiled: Vec<fancy_regex::Regex>,
}

impl Pattern {
    /// The size limits apply only after the classes are expanded, so that work is charged beforehand.
    pub(super) fn compile(pattern: &str, budget: &mut Budget) -> Result<Self> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(invalid(format!("a pattern may have {PATTERN_BYTES_MAX} bytes")));
        }
        let translated = with_ascii_classes(pattern, "(?-u:\\b)");
        if may_ignore_case(&translated) && may_exceed_ascii(&translated) {
            return Err(unsupported(pattern));
        }

        let tree = Expr::parse_tree(&with_ascii_classes(pattern, "\\b")).ok().map(|tree| tree.expr);
        let states = tree.as_ref().map_or(usize::MAX, states);
        let counting = |budget: &mut Budget| {
            budget.spend(parsing_steps(&translated))?;
            match tree.as_ref().map(|tree| Part::compile(tree, budget)) {
                Some(Ok(part)) => Ok(Some(Self::Counting(part))),
                Some(Err(Error::TooComplex)) => Err(Error::TooComplex),
                Some(Err(Error::Invalid(_))) | None => Ok(None),
            }
        };

        // A few attempts to build a large automaton would use up the budget of a record.
        let prefers_counting = pattern.starts_with('^') && states > pattern.len();
        for bytes_max in AUTOMATON_BYTES_MAX {
            budget.spend(bytes_max / 4 + parsing_steps(&translated))?;
            let error =
                match regex::RegexBuilder::new(&translated).size_limit(bytes_max).dfa_size_limit(bytes_max).build() {
                    Ok(regex) => return Ok(Self::Linear { regex, states: states.min(bytes_max / STATE_BYTES) }),
                    Err(error) => error,
                };
            if prefers_counting && let Some(compiled) = counting(budget)? {
                return Ok(compiled);
            }
            if let regex::Error::Syntax(_) = error {
                let source = with_ascii_classes(pattern, WORD_BOUNDARY);
                let tree = Expr::parse_tree(&source).map_err(|_| unsupported(pattern))?.expr;
                return Ok(Self::Backtracking(Box::new(Backtracking { source, tree, compiled: Vec::new() })));
            }
        }
        counting(budget)?.ok_or_else(|| unsupported(pattern))
    }

    pub(super) fn is_match(&mut self, text: &str, budget: &mut Budget) -> Result<bool> {
        match self {
            Self::Linear { regex, states } => {
                budget.spend(text.len().saturating_mul(*states) / INSTRUCTIONS_PER_STEP)?;
                Ok(regex.is_match(text))
            }
            Self::Backtracking(pattern) => pattern.is_match(text, budget),
            Self::Counting(part) => part.is_match(text, budget),
        }
    }
}

impl Backtracking {
    fn is_match(&mut self, text: &str, budget: &mut Budget) -> Result<bool> {
        let cost = Cost::of(&self.tree, 1 + text.len()).ok_or_else(|| unsupported(&self.source))?;
        // The parts without look-around are searched by automata.
        let instructions = cost.instructions.saturating_mul(1 + states(&self.tree) / STATES_PER_INSTRUCTION);

        for (index, backtracks_max) in BACKTRACKS_MAX.into_iter().enumerate() {
            if index == self.compiled.len() {
                self.compiled.push(self.build(cost, backtracks_max, budget)?);
            }

            budget.spend(instructions.saturating_mul(backtracks_max) / INSTRUCTIONS_PER_STEP)?;
            match self.compiled[index].is_match(text) {
                Ok(is_match) => return Ok(is_match),
                Err(fancy_regex::Error::RuntimeError(RuntimeError::BacktrackLimitExceeded)) => {}
                Err(_) => break,
            }
        }
        Err(Error::TooComplex)
    }

    fn build(&self, cost: Cost, backtracks_max: usize, budget: &mut Budget) -> Result<fancy_regex::Regex> {
        for bytes_max in AUTOMATON_BYTES_MAX {
            // Each class may become an automaton of its own.
            budget.spend(cost.classes * bytes_max / 16 + parsing_steps(&self.source))?;
            let mut builder = fancy_regex::RegexBuilder::new(&self.source);
            builder.backtrack_limit(backtracks_max).delegate_size_limit(bytes_max).delegate_dfa_size_limit(bytes_max);
            if let Ok(regex) = builder.build() {
                return Ok(regex);
            }
        }
        Err(unsupported(&self.source))
    }
}

/// Upper bounds for a part of a pattern.
#[derive(Clone, Copy)]
struct Cost {
    /// The instructions between two backtracks.
    instructions: usize,
    /// The instructions that it executes without consuming any text.
    minimum: usize,
    /// The character classes and repetitions in it.
    classes: usize,
    /// Whether it reads text that it does not consume.
    rereads: bool,
}

impl Cost {
    const ONE: Self = Self { instructions: 1, minimum: 1, classes: 0, rereads: false };

    /// Returns the bounds for a text with this many `positions`, or `None` for a construct that ECMA-262 lacks.
    fn of(expr: &Expr, positions: usize) -> Option<Self> {
        Some(match expr {
            Expr::Empty | Expr::Any { .. } | Expr::Assertion(_) | Expr::Literal { .. } => Self::ONE,
            Expr::Delegate { .. } => Self { classes: 1, ..Self::ONE },
            Expr::Backref { .. } => Self { instructions: positions, rereads: true, ..Self::ONE },
            Expr::Group(child) => Self::of(child, positions)?,
            Expr::LookAround(child, _) => Self { rereads: true, ..Self::of(child, positions)? },
            Expr::Concat(children) | Expr::Alt(children) => {
                let mut sum = Self::ONE;
                for child in children {
                    let child = Self::of(child, positions)?;
                    sum.instructions = sum.instructions.saturating_add(child.instructions);
                    sum.minimum = sum.minimum.saturating_add(child.minimum);
                    sum.classes += child.classes;
                    sum.rereads |= child.rereads;
                }
                sum
            }
            Expr::Repeat { child, lo, hi, .. } => {
                let child = Self::of(child, positions)?;
                let minimum = child.minimum.saturating_mul(*lo.max(&1));
                let mut instructions = child.instructions.saturating_mul(positions.clamp(*lo, *hi.max(lo)).max(1));
                if !child.rereads {
                    // Nested repetitions share the text.
                    instructions = instructions.min(minimum.saturating_mul(positions));
                }
                Self { instructions, minimum, classes: child.classes + 1, rereads: child.rereads }
            }
            _ => return None,
        })
    }
}

/// Estimates the states of the automaton for `expr`, in which counted repetitions are unrolled.
fn states(expr: &Expr) -> usize {
    match expr {
        Expr::Group(child) => states(child),
        Expr::LookAround(child, _) => states(child),
        Expr::Concat(children) | Expr::Alt(children) => children.iter().map(states).fold(0, usize::saturating_add),
        Expr::Repeat { child, lo, hi, .. } => {
            let copies = if *hi == usize::MAX { *lo } else { *hi };
            states(child).saturating_mul(copies.max(1))
        }
        _ => 1,
    }
}

fn unsupported(pattern: &str) -> Error {
    invalid(format!("the pattern {pattern} is not supported"))
}

fn parsing_steps(pattern: &str) -> usize {
    let classes = pattern.matches("\\p").chain(pattern.matches("\\P")).count();
    16 * pattern.len() + UNICODE_CLASS_STEPS * classes
}

/// Looks for the flag `i`, which ECMA-262 lacks but Java has.
fn may_ignore_case(pattern: &str) -> bool {
    pattern.split('?').skip(1).any(|group| {
        let rest = group.trim_start_matches(|char: char| char.is_ascii_alphabetic() || char == '-');
        group[..group.len() - rest.len()].contains('i') && rest.starts_with([')', ':'])
    })
}

/// Looks for every way in which a class can get other characters. Folding their case takes time for each one.
fn may_exceed_ascii(pattern: &str) -> bool {
    // The flag `x` allows white space and comments between a bracket and its `^`.
    let has_negation = pattern.trim_start_matches(|char| char != '[').contains('^');
    let has_escape = ["\\p", "\\P", "\\x", "\\u", "\\U"].iter().any(|escape| pattern.contains(escape));
    has_negation || has_escape || !pattern.is_ascii()
}

/// In ECMA-262, these escapes match only ASCII.
fn with_ascii_classes(pattern: &str, word_boundary: &str) -> String {
    let mut out = String::new();
    let mut chars = pattern.chars();
    while let Some(first) = chars.next() {
        match (first, if first == '\\' { chars.next() } else { None }) {
            (_, Some(class @ ('d' | 'D' | 'w' | 'W' | 's' | 'S'))) => {
                let name = match class.to_ascii_lowercase() {
                    'd' => "digit",
                    'w' => "word",
                    _ => "space",
                };
                out += &format!("[[:{}{name}:]]", if class.is_uppercase() { "^" } else { "" });
            }
            (_, Some('b')) => out += word_boundary,
            // The libraries would take these for the start and the end of a word.
            (_, Some(bracket @ ('<' | '>'))) => out.push(bracket),
            (first, second) => out.extend([first].into_iter().chain(second)),
        }
    }
    out
}
