//! The environment of the commands of a test run.

use std::env;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use super::plan::{Plan, Tier};
use crate::error::Result;
use crate::workspace::{Workspace, recreate_directory, variable};

pub(super) struct Runner<'a> {
    pub(super) workspace: &'a Workspace,
    pub(super) plan: Plan,
    pub(super) logs: PathBuf,
    pub(super) is_ci: bool,
    /// The value of `PATH`.
    search_path: String,
}

impl<'a> Runner<'a> {
    /// Deletes the logs of the previous run.
    pub(super) fn new(workspace: &'a Workspace, plan: Plan) -> Result<Self> {
        let logs = workspace.target.join("test-logs");
        recreate_directory(&logs)?;

        // Debian keeps mkfs.ext4 off the PATH of ordinary users.
        let search_path = format!(
            "{2}/tools/nextest/bin:{0}:{1}/.cargo/bin:{2}/tools/bin:/usr/sbin:/sbin",
            variable("PATH").unwrap_or_default(),
            variable("HOME").unwrap_or_default(),
            workspace.target.display(),
        );

        Ok(Self { workspace, plan, logs, is_ci: variable("CI").as_deref() == Some("true"), search_path })
    }

    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.workspace.command(program);
        command.env("PATH", &self.search_path).env("CORELOG_TEST_TIER", self.plan.tier.name());

        // Tests must never reach a broker that the developer uses.
        command.env_remove("CORELOG_BOOTSTRAP").env_remove("CORELOG_BIN");

        if self.is_ci {
            command.env("CARGO_INCREMENTAL", "0");
        }
        command
    }

    pub(super) fn is_installed(&self, program: &str) -> bool {
        env::split_paths(&self.search_path).any(|directory| directory.join(program).is_file())
    }

    /// Returns a Cargo command that builds the workspace. All share one build.
    pub(super) fn cargo(&self, subcommand: &str) -> Command {
        let mut cargo = self.command("cargo");
        cargo.args(subcommand.split(' ')).args(self.plan.cargo_selection());
        cargo.env("CORELOG_BIN", self.workspace.target.join("debug/corelog"));

        // As variables, these would also reach the builds that tests start.
        cargo.args(["--config", concat!("build.rustc-wrapper='", env!("CARGO_MANIFEST_DIR"), "/rustc-wrapper'")]);
        if self.plan.tier != Tier::Default {
            // Clippy's driver is the compiler with more lints. `cargo clippy` would process every package a second time.
            cargo.args(["--config", "build.rustc-workspace-wrapper='clippy-driver'"]);
        }
        if self.plan.tier == Tier::Long {
            cargo.args(["--config", ".config/long-tier.toml"]);
        }
        cargo
    }
}
