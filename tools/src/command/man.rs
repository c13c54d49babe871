//! `corelog man`: generates manual pages.

use std::path::PathBuf;

use clap::{Args, Command};

use crate::exit::Failure;

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  corelog man /usr/local/share/man/man1\n  corelog man pages && man pages/corelog-start.1"
)]
pub(crate) struct Man {
    /// Directory for the pages, one per command; created if missing
    dir: PathBuf,
}

impl Man {
    pub(crate) fn run(self, command: Command) -> Result<(), Failure> {
        std::fs::create_dir_all(&self.dir)
            .and_then(|()| clap_mangen::generate_to(command, &self.dir))
            .map_err(|error| Failure::new(format!("cannot write manual pages to {}: {error}", self.dir.display())))
    }
}
