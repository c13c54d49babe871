//! The state that all lanes share, and the environment of their commands.

use std::env;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::plan::Plan;
use super::report::Report;
use crate::error::Result;
use crate::process;
use crate::workspace::{Workspace, recreate_directory, variable};

pub(super) struct Runner<'a> {
    pub(super) workspace: &'a Workspace,
    pub(super) plan: Plan,
    pub(super) report: Report,
    /// The value of `CORELOG_BIN`.
    pub(super) broker: Option<PathBuf>,
    pub(super) is_ci: bool,
    /// The value of `PATH`.
    search_path: String,
    /// The number of running lanes that can starve the cpu lane.
    competing_lanes: AtomicUsize,
}

impl<'a> Runner<'a> {
    /// Deletes the logs of the previous run.
    pub(super) fn new(workspace: &'a Workspace, plan: Plan) -> Result<Self> {
        let logs = workspace.target.join("test-logs");
        recreate_directory(&logs)?;

        // Debian keeps mkfs.ext4 off the PATH of ordinary users.
        let search_path = format!(
            "{}:{}/.cargo/bin:{}/tools/bin:/usr/sbin:/sbin",
            variable("PATH").unwrap_or_default(),
            variable("HOME").unwrap_or_default(),
            workspace.target.display(),
        );

        Ok(Self {
            workspace,
            plan,
            report: Report::new(logs)?,
            broker: None,
            is_ci: variable("CI").as_deref() == Some("true"),
            search_path,
            competing_lanes: AtomicUsize::new(0),
        })
    }

    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.workspace.command(program);
        command.env("PATH", &self.search_path).env("CORELOG_TEST_TIER", self.plan.tier.name());

        // Tests must never reach a broker that the developer uses.
        command.env_remove("CORELOG_BOOTSTRAP").env_remove("CORELOG_BIN");
        if let Some(broker) = &self.broker {
            command.env("CORELOG_BIN", broker);
        }

        if self.is_ci {
            command.env("CARGO_INCREMENTAL", "0");
        }
        command
    }

    pub(super) fn is_installed(&self, program: &str) -> bool {
        env::split_paths(&self.search_path).any(|directory| directory.join(program).is_file())
    }

    /// The number of usable cores, as an argument for another command.
    pub(super) fn core_count(&self) -> Result<String> {
        Ok(process::output(&mut self.command("nproc"))?.trim().to_owned())
    }

    /// Runs a lane that can starve the cpu lane.
    pub(super) fn compete(&self, lane: impl FnOnce() -> Result<()>) -> Result<()> {
        /// Also ends the competition if the lane panics. Otherwise a blocked test in the cpu lane would never time out.
        struct Guard<'a>(&'a AtomicUsize);

        impl Drop for Guard<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }

        self.competing_lanes.fetch_add(1, Ordering::Relaxed);
        let _guard = Guard(&self.competing_lanes);
        lane()
    }

    pub(super) fn has_competing_lanes(&self) -> bool {
        self.competing_lanes.load(Ordering::Relaxed) > 0
    }
}
