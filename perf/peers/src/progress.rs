//! Progress output on standard error.

use std::sync::LazyLock;

use indicatif::ProgressBar;

static STATUS: LazyLock<ProgressBar> = LazyLock::new(ProgressBar::new_spinner);

/// Clears the status line and prints a permanent message.
pub fn step(text: &str) {
    STATUS.finish_and_clear();
    eprintln!("{text}");
}

/// Updates the status line, which is shown only on a terminal.
pub fn status(text: &str) {
    STATUS.reset();
    STATUS.set_message(text.to_owned());
}
