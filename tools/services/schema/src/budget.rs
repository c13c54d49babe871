//! A deterministic limit on work.

use crate::{Error, Result};

/// Limit on the recursion of a comparison, conversion or validation.
const DEPTH_MAX: usize = 400;

/// The remaining steps of an operation. A step is about the work of parsing or printing one byte.
#[derive(Debug)]
pub struct Budget {
    steps: usize,
    depth: usize,
}

impl Default for Budget {
    /// The budget of one request to a registry.
    fn default() -> Self {
        Self { steps: 8 << 20, depth: 0 }
    }
}

impl Budget {
    /// The budget for converting a record of this size.
    pub(crate) fn for_record(bytes: usize) -> Self {
        Self { steps: bytes.saturating_mul(64).saturating_add(1 << 20).min(64 << 20), depth: 0 }
    }

    /// Charges work that is done outside this crate too.
    ///
    /// # Errors
    /// If the budget is used up.
    pub fn spend(&mut self, steps: usize) -> Result<()> {
        let left = self.steps.checked_sub(steps);
        self.steps = left.unwrap_or(0);
        left.map(drop).ok_or(Error::TooComplex)
    }

    /// Accounts for a recursive call, which must end with [`Self::leave`].
    pub(crate) fn enter(&mut self) -> Result<()> {
        if self.depth == DEPTH_MAX {
            return Err(Error::TooComplex);
        }
        self.spend(8)?;
        self.depth += 1;
        Ok(())
    }

    pub(crate) fn leave(&mut self) {
        self.depth -= 1;
    }
}
