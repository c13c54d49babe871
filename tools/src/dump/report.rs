//! Output sink of `corelog dump`.

use std::fmt;
use std::io::Write;

use super::DumpError;

/// Writes output lines and counts corruption reports.
pub(crate) struct Report<'a> {
    out: &'a mut dyn Write,
    faults: u64,
}

impl<'a> Report<'a> {
    pub(crate) fn new(out: &'a mut dyn Write) -> Self {
        Self { out, faults: 0 }
    }

    /// Returns the number of calls to [`Self::fault`].
    pub(crate) fn faults(&self) -> u64 {
        self.faults
    }

    pub(crate) fn line(&mut self, text: fmt::Arguments<'_>) -> Result<(), DumpError> {
        self.out.write_fmt(text).and_then(|()| self.out.write_all(b"\n")).map_err(DumpError::Output)
    }

    /// Reports corruption at a byte position in the file.
    pub(crate) fn fault(&mut self, position: u64, text: fmt::Arguments<'_>) -> Result<(), DumpError> {
        self.faults += 1;
        self.line(format_args!("  CORRUPT at byte {position}: {text}"))
    }
}
