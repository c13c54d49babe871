//! Topic name validation and collision detection.

use alloc::string::String;

use crate::limits::TOPIC_NAME_BYTES_MAX;

/// An invalid topic name. Maps to INVALID_TOPIC_EXCEPTION.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TopicNameError {
    #[error("Topic name is invalid: the empty string is not allowed")]
    Empty,
    #[error("Topic name is invalid: '.' or '..' is not allowed")]
    Dots,
    #[error("Topic name is invalid: it is longer than the max allowed length {TOPIC_NAME_BYTES_MAX}")]
    TooLong,
    #[error("Topic name is invalid: it contains characters other than ASCII alphanumerics, '.', '_' and '-'")]
    Character,
}

/// Checks a name against Kafka's rules.
pub fn validate(name: &str) -> Result<(), TopicNameError> {
    if name.is_empty() {
        return Err(TopicNameError::Empty);
    }
    if name == "." || name == ".." {
        return Err(TopicNameError::Dots);
    }
    if name.len() > TOPIC_NAME_BYTES_MAX {
        return Err(TopicNameError::TooLong);
    }
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')) {
        return Err(TopicNameError::Character);
    }
    Ok(())
}

/// Replaces `.` with `_`, as Kafka's metric names do. Names with equal keys collide. Returns `None` if the name
/// contains neither character and so cannot collide.
#[must_use]
pub fn collision_key(name: &str) -> Option<String> {
    if name.contains(['.', '_']) { Some(name.replace('.', "_")) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_names() {
        assert_eq!(validate(""), Err(TopicNameError::Empty));
        assert_eq!(validate("."), Err(TopicNameError::Dots));
        assert_eq!(validate(".."), Err(TopicNameError::Dots));
        assert_eq!(validate(&"x".repeat(250)), Err(TopicNameError::TooLong));
        for name in ["a b", "a/b", "\u{e9}", "a\0", "a:b", "a\\b", "a,b"] {
            assert_eq!(validate(name), Err(TopicNameError::Character), "{name:?}");
        }
    }

    #[test]
    fn accepts_valid_names() {
        assert_eq!(validate(&"x".repeat(249)), Ok(()));
        for name in ["...", "a", "0", "-", "_", "A.b_c-9", "__consumer_offsets"] {
            assert_eq!(validate(name), Ok(()), "{name:?}");
        }
    }

    #[test]
    fn dots_collide_with_underscores() {
        assert_eq!(collision_key("a.b"), collision_key("a_b"));
        assert_ne!(collision_key("a.b"), collision_key("a.c"));
        assert_eq!(collision_key("a-b"), None);
    }
}
