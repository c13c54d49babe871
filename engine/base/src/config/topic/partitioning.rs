//! `corelog.key.partitioner`, for topics whose guarantees need each key to stay in one partition.

use alloc::string::String;

use corelog_wire::partitioner::Partitioners;
use corelog_wire::record_batch::Record;
use corelog_wire::schedule::has_id;

use super::TopicConfig;

/// The value of `corelog.key.partitioner`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPartitioning {
    /// Like [`Self::Unknown`] for a schedule or a conditional topic, and otherwise like [`Self::None`].
    Unset,
    /// Keys may change their partition.
    None,
    /// The partition count is fixed. A schedule learns the partitioner from its records.
    Unknown,
    /// The partition count is fixed, and the producers are trusted to agree.
    Custom,
    /// The partition count is fixed, and each of these partitioners has matched all checked records.
    OneOf(Partitioners),
}

impl KeyPartitioning {
    /// The config value of [`Self::Unknown`].
    pub const UNKNOWN: &str = "unknown";
    pub(super) const CHOICES: &[&str] = &["murmur2", "crc32", "fnv1a", Self::UNKNOWN, "custom", "none"];

    /// Parses a list of [`Self::CHOICES`].
    pub(super) fn parse(items: &[String]) -> Result<Self, &'static str> {
        match items.join(",").as_str() {
            "" => Ok(Self::Unset),
            "none" => Ok(Self::None),
            Self::UNKNOWN => Ok(Self::Unknown),
            "custom" => Ok(Self::Custom),
            _ if items.iter().any(|item| Partitioners::named_in(item).is_empty()) => {
                Err("unknown, custom and none cannot be combined with other values")
            }
            list => Ok(Self::OneOf(Partitioners::named_in(list))),
        }
    }
}

impl TopicConfig {
    /// Returns the partitioners that producers may use, or `None` if that is not checked.
    #[must_use]
    #[inline]
    pub fn allowed_partitioners(&self) -> Option<Partitioners> {
        match self.key_partitioning {
            KeyPartitioning::Unset | KeyPartitioning::Unknown => self.is_schedule().then_some(Partitioners::ALL),
            KeyPartitioning::None | KeyPartitioning::Custom => None,
            KeyPartitioning::OneOf(partitioners) => Some(partitioners),
        }
    }

    /// Returns whether [`Self::allowed_partitioners`] applies to a record.
    #[must_use]
    pub fn is_tied_to_partition(&self, record: &Record<'_>) -> bool {
        if self.is_schedule() { has_id(record) } else { record.key.is_some() }
    }

    /// Returns the guarantee that more partitions would break, or `None` if the topic may grow.
    #[must_use]
    pub fn growth_hazard(&self) -> Option<&'static str> {
        // A migrated topic must follow its source.
        if self.key_partitioning == KeyPartitioning::None || self.is_migrating {
            None
        } else if self.is_schedule() {
            Some("pending records could no longer be replaced or cancelled")
        } else if self.is_conditional {
            Some("expected offsets would be compared with another log")
        } else if self.key_partitioning != KeyPartitioning::Unset {
            Some("new records could overtake unfinished ones in an ordered queue")
        } else {
            None
        }
    }
}
