//! Configuration key definitions, value types and parsing.

use alloc::borrow::ToOwned;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::error::{ConfigError, ConfigErrorKind};

pub(super) const I32_MIN: i64 = i32::MIN as i64;
pub(super) const I32_MAX: i64 = i32::MAX as i64;

/// Builds a table of [`ConfigKey`]s from entries `name, kind => default, of synonyms, documentation, effect;`.
///
/// The synonyms are optional, as in `of "log.roll.ms" | "log.roll.hours" * HOUR_MS`. The effect is one of:
/// - `|config, value| statement`: a setter, which may return an error.
/// - `LookedUp`: the value is read by name when it is needed.
/// - `TopicDefault`: see [`Effect::TopicDefault`].
/// - Nothing: the key is ignored.
macro_rules! keys {
    ($(
        $name:expr, $kind:expr => $default:expr $(, of $($synonym:literal $(* $factor:ident)?)|+)?,
        $doc:literal $(, $effect:ident)? $(, |$config:pat_param, $value:ident| $set:expr)?;
    )*) => {{
        use $crate::config::Kind::*;
        &[$($crate::config::ConfigKey {
            name: $name,
            kind: $kind,
            default: $default,
            synonyms: &[$($($crate::config::Synonym { name: $synonym, factor: keys!(@factor $($factor)?) }),+)?],
            doc: $doc,
            effect: keys!(@effect $($effect)? $(|$config, $value| $set)?),
        }),*]
    }};
    (@factor) => { 1 };
    (@factor $factor:ident) => { $factor };
    (@effect) => { $crate::config::Effect::Ignored };
    (@effect TopicDefault) => { $crate::config::Effect::TopicDefault };
    (@effect LookedUp) => { $crate::config::Effect::Field(|_, _| Ok(())) };
    (@effect |$config:pat_param, $value:ident| $set:expr) => {
        $crate::config::Effect::Field(|$config, $value| {
            $set;
            Ok(())
        })
    };
}
pub(super) use keys;

/// Definition of a key of the configuration type `C`.
pub struct ConfigKey<C: 'static> {
    /// Key name. Corelog-specific names start with `corelog.`.
    pub name: &'static str,
    /// Type and valid values.
    pub kind: Kind,
    /// The default as text; `None` where Kafka has null.
    pub default: Option<&'static str>,
    /// Broker keys that supply the default, highest precedence first.
    pub synonyms: &'static [Synonym],
    /// Documentation returned by DescribeConfigs.
    pub doc: &'static str,
    /// Effect of setting the key.
    pub effect: Effect<C>,
}

/// Effect of setting a key.
pub enum Effect<C: 'static> {
    /// Calls a setter, which may reject the value.
    Field(fn(&mut C, &Value) -> Result<(), ConfigErrorKind>),
    /// Updates the default of the topic key that lists this key as a synonym.
    TopicDefault,
    /// None: the value is only validated, stored and described.
    Ignored,
}

/// A broker key that supplies the default of a topic or group key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synonym {
    /// The broker's key.
    pub name: &'static str,
    /// Unit conversion factor from the broker value, for example hours to milliseconds.
    pub factor: i64,
}

/// Value type, after Kafka's `ConfigDef.Type`. Ranges are inclusive.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// 16-bit integer.
    Short(i64, i64),
    /// 32-bit integer.
    Int(i64, i64),
    /// 64-bit integer.
    Long(i64, i64),
    /// Floating-point number.
    Double(f64, f64),
    /// Any string.
    Text,
    /// Sensitive string, never returned to clients.
    Password,
    /// The name of a Java class.
    Class,
    /// One of the given strings.
    Choice(&'static [&'static str]),
    /// One of the given strings, ignoring case.
    AnyCase(&'static [&'static str]),
    /// Comma-separated list of the given strings, or of any strings if none are given.
    List(&'static [&'static str]),
}

/// A parsed and validated value. The typed accessors panic on another variant, which indicates a bug in a key table.
///
/// `Debug` output omits strings, which may be passwords.
#[derive(Clone, PartialEq)]
pub enum Value {
    /// A boolean.
    Boolean(bool),
    /// An integer of any width.
    Number(i64),
    /// A floating-point number.
    Double(f64),
    /// A string, password, class name or choice.
    Text(String),
    /// A list.
    List(Vec<String>),
}

impl<C> ConfigKey<C> {
    /// Parses and validates a value.
    pub fn parse(&self, text: &str) -> Result<Value, ConfigError> {
        self.kind.parse(text).map_err(|kind| ConfigError::new(self.name, kind))
    }

    /// Returns the default of a list-valued key, or `None` for other keys.
    pub(super) fn list_default(&self) -> Option<&'static str> {
        match self.kind {
            Kind::List(_) => Some(self.default.unwrap_or("")),
            _ => None,
        }
    }
}

impl Kind {
    pub(super) fn parse(&self, text: &str) -> Result<Value, ConfigErrorKind> {
        let text = text.trim();
        match *self {
            Self::Boolean if text.eq_ignore_ascii_case("true") => Ok(Value::Boolean(true)),
            Self::Boolean if text.eq_ignore_ascii_case("false") => Ok(Value::Boolean(false)),
            Self::Boolean => Err(ConfigErrorKind::NotBoolean(text.into())),
            Self::Short(min, max) | Self::Int(min, max) | Self::Long(min, max) => match text.parse::<i64>() {
                Ok(number) if (min..=max).contains(&number) => Ok(Value::Number(number)),
                Ok(number) => Err(out_of_range(number, min, max)),
                Err(_) => Err(ConfigErrorKind::NotNumber(
                    text.into(),
                    match self {
                        Self::Short(..) => "SHORT",
                        Self::Int(..) => "INT",
                        _ => "LONG",
                    },
                )),
            },
            Self::Double(min, max) => match text.parse::<f64>() {
                Ok(number) if (min..=max).contains(&number) => Ok(Value::Double(number)),
                Ok(number) if number > max => Err(ConfigErrorKind::TooLarge(number.to_string(), max.to_string())),
                Ok(number) => Err(ConfigErrorKind::TooSmall(number.to_string(), min.to_string())),
                Err(_) => Err(ConfigErrorKind::NotNumber(text.into(), "DOUBLE")),
            },
            Self::Text | Self::Password | Self::Class => Ok(Value::Text(text.to_owned())),
            Self::AnyCase(choices) if choices.iter().any(|word| word.eq_ignore_ascii_case(text)) => {
                Ok(Value::Text(text.to_owned()))
            }
            Self::Choice(choices) if choices.contains(&text) => Ok(Value::Text(text.to_owned())),
            Self::AnyCase(choices) | Self::Choice(choices) => Err(ConfigErrorKind::NotOneOf(text.into(), choices)),
            Self::List(choices) => {
                let list: Vec<String> =
                    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(ToOwned::to_owned).collect();
                match list.iter().find(|item| !choices.is_empty() && !choices.contains(&item.as_str())) {
                    Some(item) => Err(ConfigErrorKind::NotOneOf(item.into(), choices)),
                    None => Ok(Value::List(list)),
                }
            }
        }
    }

    /// Adapts a broker value to a topic key of this type: if -1 means unlimited, lower values become -1.
    pub(super) fn normalize(self, value: &Value) -> Value {
        match (self, value) {
            (Self::Long(-1, _), Value::Number(..-1)) => Value::Number(-1),
            _ => value.clone(),
        }
    }
}

/// Returns the error for a number outside `min..=max`.
pub(super) fn out_of_range(number: i64, min: i64, max: i64) -> ConfigErrorKind {
    if number < min {
        ConfigErrorKind::TooSmall(number.to_string(), min.to_string())
    } else {
        ConfigErrorKind::TooLarge(number.to_string(), max.to_string())
    }
}

impl Value {
    /// Returns the boolean.
    #[must_use]
    pub fn boolean(&self) -> bool {
        match self {
            Self::Boolean(flag) => *flag,
            other => panic!("expected a boolean, got {other:?}"),
        }
    }

    /// Returns the floating-point number.
    #[must_use]
    pub fn double(&self) -> f64 {
        match self {
            Self::Double(number) => *number,
            other => panic!("expected a double, got {other:?}"),
        }
    }

    /// Returns the integer.
    #[must_use]
    pub fn number(&self) -> i64 {
        match self {
            Self::Number(number) => *number,
            other => panic!("expected an integer, got {other:?}"),
        }
    }

    /// Returns the integer as an `i32`. Panics if it is out of range.
    pub(super) fn int(&self) -> i32 {
        i32::try_from(self.number()).expect("the key's range fits 32 bits")
    }

    /// Returns the integer. Panics if it is negative.
    #[must_use]
    pub fn unsigned(&self) -> u64 {
        u64::try_from(self.number()).expect("the key's range starts at 0 or above")
    }

    /// Returns the integer as a `usize`. Panics if it is out of range.
    #[must_use]
    pub fn size(&self) -> usize {
        usize::try_from(self.unsigned()).expect("the key's range fits the address space")
    }

    /// Returns the string.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            other => panic!("expected a string, got {other:?}"),
        }
    }

    /// Returns the list elements.
    #[must_use]
    pub fn list(&self) -> &[String] {
        match self {
            Self::List(list) => list,
            other => panic!("expected a list, got {other:?}"),
        }
    }

    /// Applies a [`Synonym`]'s unit conversion. Converted negative values become -1 (unlimited), as in Kafka.
    pub(super) fn scaled(&self, factor: i64) -> Self {
        match self {
            Self::Number(number) if factor != 1 => match number {
                ..0 => Self::Number(-1),
                0.. => Self::Number(number.saturating_mul(factor)),
            },
            other => other.clone(),
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("Text(..)"),
            Self::Boolean(_) | Self::Number(_) | Self::Double(_) | Self::List(_) => write!(f, "{self}"),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Boolean(flag) => write!(f, "{flag}"),
            Self::Number(number) => write!(f, "{number}"),
            // Java prints `1.0`, not `1`.
            Self::Double(number) => write!(f, "{number:?}"),
            Self::Text(text) => f.write_str(text),
            Self::List(list) => f.write_str(&list.join(",")),
        }
    }
}

pub(super) fn find<C>(table: &'static [ConfigKey<C>], name: &str) -> Option<&'static ConfigKey<C>> {
    table.iter().find(|row| row.name == name)
}

/// Returns the error for a key that is not in `table`, the keys of the named resource type.
pub(super) fn unknown<C>(name: &str, table: &'static [ConfigKey<C>], resource: &'static str) -> ConfigError {
    ConfigError::unknown(name, resource, table.iter().map(|row| row.name))
}

/// Applies every default in `table`. Panics if one is invalid.
pub(super) fn set_defaults<C>(table: &'static [ConfigKey<C>], config: &mut C) {
    for row in table {
        let (Some(default), Effect::Field(set)) = (row.default, &row.effect) else { continue };
        let outcome = row.kind.parse(default).and_then(|value| set(config, &value));
        assert!(outcome.is_ok(), "the default of {} is not valid: {outcome:?}", row.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_matches_kafka() {
        assert_eq!(Kind::Boolean.parse(" TRUE "), Ok(Value::Boolean(true)));
        assert_eq!(Kind::Int(0, 10).parse(" 10 "), Ok(Value::Number(10)));
        assert_eq!(Kind::Double(0.0, 1.0).parse("0.5"), Ok(Value::Double(0.5)));
        assert_eq!(
            Kind::List(&["delete", "compact"]).parse("compact, delete,"),
            Ok(Value::List(["compact".into(), "delete".into()].into()))
        );
    }

    #[test]
    fn errors_state_valid_values() {
        for (kind, text, message) in [
            (Kind::Boolean, "yes", "expected value to be either true or false, got \"yes\""),
            (Kind::Int(1, 9), "10", "value must be no more than 9, got 10"),
            (Kind::Long(-1, i64::MAX), "-2", "value must be at least -1, got -2"),
            (Kind::Long(-1, i64::MAX), "1.5", "not a number of type LONG: \"1.5\""),
            (Kind::Double(0.0, 1.0), "NaN", "value must be at least 0, got NaN"),
            (Kind::Choice(&["a", "b"]), "c", "string must be one of: a, b; got \"c\""),
            (Kind::List(&["a", "b"]), "a,c", "string must be one of: a, b; got \"c\""),
        ] {
            assert_eq!(kind.parse(text).unwrap_err().to_string(), message);
        }
    }

    #[test]
    fn scaling_saturates_and_keeps_unlimited() {
        assert_eq!(Value::Number(-1).scaled(60_000), Value::Number(-1));
        assert_eq!(Value::Number(-5).scaled(60_000), Value::Number(-1));
        assert_eq!(Value::Number(-2).scaled(1), Value::Number(-2));
        assert_eq!(Value::Number(2).scaled(60_000), Value::Number(120_000));
        assert_eq!(Value::Number(i64::MAX).scaled(60_000), Value::Number(i64::MAX));
    }
}
