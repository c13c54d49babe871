//! `corelog completions`: generates shell completion scripts.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::exit::Failure;
use crate::output::show;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    corelog completions bash > /etc/bash_completion.d/corelog\n  \
    corelog completions zsh > \"${fpath[1]}/_corelog\"\n  \
    corelog completions fish > ~/.config/fish/completions/corelog.fish")]
pub(crate) struct Completions {
    /// Target shell
    shell: Shell,
}

impl Completions {
    pub(crate) fn run(self, mut command: Command) -> Result<(), Failure> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "corelog", &mut script);
        show(|out| out.bytes(&script))
    }
}
