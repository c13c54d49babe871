//! Compatibility levels.

/// A compatibility level.
#[derive(Clone, Copy, Debug)]
pub(super) struct Level {
    pub(super) name: &'static str,
}

impl Level {
    pub(super) const DEFAULT: Self = Self { name: "BACKWARD" };
    pub(super) const ALL: [Self; 7] = [
        Self { name: "NONE" },
        Self::DEFAULT,
        Self { name: "BACKWARD_TRANSITIVE" },
        Self { name: "FORWARD" },
        Self { name: "FORWARD_TRANSITIVE" },
        Self { name: "FULL" },
        Self { name: "FULL_TRANSITIVE" },
    ];

    pub(super) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.name.eq_ignore_ascii_case(name))
    }

    /// Returns whether the new schema must read the data of an old one.
    pub(super) fn is_backward(self) -> bool {
        self.name.starts_with("BACKWARD") || self.name.starts_with("FULL")
    }

    /// Returns whether an old schema must read the data of the new one.
    pub(super) fn is_forward(self) -> bool {
        self.name.starts_with("FORWARD") || self.name.starts_with("FULL")
    }

    /// Returns whether all versions count, and not only the latest.
    pub(super) fn is_transitive(self) -> bool {
        self.name.ends_with("TRANSITIVE")
    }
}
