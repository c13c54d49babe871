//! Command output: tables, JSON and progress.
//!
//! A terminal gets aligned columns with headings. A pipe gets tab-separated fields without headings, colour or padding.
//! A closed pipe ends the command successfully.
//! Tables, headings and JSON have no control characters, because clients choose the ids that they show.

use std::collections::BTreeMap;
use std::io::{BufWriter, ErrorKind, IsTerminal, StdoutLock, Write};
use std::time::{Duration, Instant};

use comfy_table::{CellAlignment, presets};
use corelog_wire::printable::printable;
use indicatif::{ProgressBar, ProgressStyle};

use crate::denial;
use crate::exit::Failure;

/// Minimum time between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Delay before progress is first shown.
const PROGRESS_AFTER: Duration = Duration::from_secs(1);

/// Buffered stdout.
pub(crate) struct Output {
    out: BufWriter<StdoutLock<'static>>,
    is_terminal: bool,
    has_colour: bool,
}

/// A failed write to stdout.
pub(crate) enum OutputError {
    /// The reader closed the pipe.
    Closed,
    Failed(std::io::Error),
}

impl From<std::io::Error> for OutputError {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == ErrorKind::BrokenPipe { Self::Closed } else { Self::Failed(error) }
    }
}

impl OutputError {
    /// Converts to the command's result. A closed pipe is not a failure.
    pub(crate) fn result(self) -> Result<(), Failure> {
        match self {
            Self::Closed => Ok(()),
            Self::Failed(error) => Err(Failure::new(format!("cannot write the output: {error}"))),
        }
    }
}

/// Runs `write` and flushes stdout, ignoring a closed pipe.
pub(crate) fn show(write: impl FnOnce(&mut Output) -> Result<(), OutputError>) -> Result<(), Failure> {
    let mut output = Output::new();
    match write(&mut output).and_then(|()| output.flush()) {
        Ok(()) => Ok(()),
        Err(error) => error.result(),
    }
}

impl Output {
    pub(crate) fn new() -> Self {
        let stdout = std::io::stdout();
        let is_terminal = stdout.is_terminal();
        let has_colour = is_terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Self { out: BufWriter::with_capacity(64 << 10, stdout.lock()), is_terminal, has_colour }
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    pub(crate) fn flush(&mut self) -> Result<(), OutputError> {
        Ok(self.out.flush()?)
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), OutputError> {
        Ok(self.out.write_all(bytes)?)
    }

    pub(crate) fn line(&mut self, text: impl std::fmt::Display) -> Result<(), OutputError> {
        Ok(writeln!(self.out, "{text}")?)
    }

    /// Prints JSON: indented on a terminal, otherwise on one line.
    pub(crate) fn json(&mut self, value: &serde_json::Value) -> Result<(), OutputError> {
        let text = if self.is_terminal { format!("{value:#}") } else { value.to_string() };
        text.lines().try_for_each(|line| self.line(printable(line)))
    }

    /// Prints a heading, on a terminal only.
    pub(crate) fn heading(&mut self, text: &str) -> Result<(), OutputError> {
        let text = printable(text);
        match (self.is_terminal, self.has_colour) {
            (false, _) => Ok(()),
            (true, true) => self.line(format_args!("\x1b[1m{text}\x1b[0m")),
            (true, false) => self.line(text),
        }
    }

    pub(crate) fn table(&mut self, table: &Table) -> Result<(), OutputError> {
        let text = if self.is_terminal { table.to_aligned(self.has_colour) } else { table.to_tsv() };
        self.bytes(text.as_bytes())
    }

    /// Prints a table with a row per partition and the topic in its first column. On a terminal, one line stands for the
    /// rows of each internal topic.
    pub(crate) fn partition_table(&mut self, mut table: Table) -> Result<(), OutputError> {
        let mut omitted = BTreeMap::new();
        for row in table.rows.extract_if(.., |row| self.is_terminal && is_internal(&row[0])) {
            *omitted.entry(row[0].clone()).or_default() += 1;
        }

        let has_table = !table.rows.is_empty() || omitted.is_empty();
        if has_table {
            self.table(&table)?;
        }
        for (topic, rows) in omitted {
            let and = if has_table { "and " } else { "" };
            self.line(format_args!("{and}{} of {topic}; --json lists them", count(rows, "partition")))?;
        }
        Ok(())
    }
}

/// A table that renders as aligned columns or as tab-separated values.
pub(crate) struct Table {
    headings: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(headings: &'static [&'static str]) -> Self {
        Self { headings, rows: Vec::new() }
    }

    /// Adds a row, with a cell for each heading.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let cells: Vec<_> = cells.into_iter().map(|cell| printable(&cell.replace(['\t', '\n', '\r'], " "))).collect();
        assert_eq!(cells.len(), self.headings.len(), "a row has a cell for each heading");
        self.rows.push(cells);
    }

    fn to_tsv(&self) -> String {
        self.rows.iter().map(|row| row.join("\t") + "\n").collect()
    }

    /// Renders aligned columns, with numeric columns right-aligned.
    fn to_aligned(&self, has_colour: bool) -> String {
        let is_number = |column: usize| {
            let is_part = |byte: u8| byte.is_ascii_digit() || b",.".contains(&byte);
            !self.rows.is_empty() && self.rows.iter().all(|row| row[column].bytes().all(is_part))
        };

        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).set_header(self.headings).add_rows(&self.rows);
        for (index, column) in table.column_iter_mut().enumerate() {
            column.set_padding((0, 2));
            if is_number(index) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }

        let text = table.trim_fmt() + "\n";
        if has_colour { format!("\x1b[1m{}", text.replacen('\n', "\x1b[0m\n", 1)) } else { text }
    }
}

/// A progress line on stderr, shown only on a terminal and cleared on drop.
pub(crate) struct Progress {
    bar: ProgressBar,
    next_update: Instant,
}

impl Progress {
    pub(crate) fn new(enabled: bool) -> Self {
        let bar = if enabled { ProgressBar::no_length() } else { ProgressBar::hidden() };
        bar.set_style(ProgressStyle::with_template("{wide_msg}").expect("valid template"));
        Self { bar, next_update: Instant::now() + PROGRESS_AFTER }
    }

    /// Updates the line if an update is due. `text` receives the total elapsed time.
    pub(crate) fn show(&mut self, text: impl FnOnce(Duration) -> String) {
        let now = Instant::now();
        if now >= self.next_update && !self.bar.is_hidden() {
            self.next_update = now + PROGRESS_INTERVAL;
            self.bar.set_message(text(self.bar.elapsed()));
        }
    }

    /// Hides the line while `print` writes to stderr.
    pub(crate) fn suspend(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
    }

    pub(crate) fn clear(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Prints a diagnostic to stderr, ignoring write errors.
pub(crate) fn notice(message: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "corelog: {}", denial::explain(&message.to_string()));
}

/// Returns whether a topic has the kind of name that brokers give to their own topics, such as `__consumer_offsets`.
pub(crate) fn is_internal(topic: &str) -> bool {
    topic.starts_with("__")
}

/// Formats a table cell that may have no value.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats a table cell that may be empty.
pub(crate) fn text_or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// Formats a count with a pluralized noun: `1 record`, `12 records`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new(&["TOPIC", "PARTITIONS"]);
        table.row(["orders".to_owned(), "12".to_owned()]);
        table.row(["a\tb".to_owned(), "3".to_owned()]);
        table
    }

    #[test]
    fn tsv_has_no_headings() {
        assert_eq!(table().to_tsv(), "orders\t12\na b\t3\n");
    }

    #[test]
    fn aligns_columns() {
        assert_eq!(table().to_aligned(false), "TOPIC   PARTITIONS\norders          12\na b              3\n");
        assert!(table().to_aligned(true).starts_with("\x1b[1mTOPIC   PARTITIONS\x1b[0m\n"));
    }

    #[test]
    fn pluralizes_counts() {
        assert_eq!((count(1, "record"), count(0, "record")), ("1 record".to_owned(), "0 records".to_owned()));
    }
}
