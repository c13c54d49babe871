//! The repository, its target directory, and the environment of the commands that run in it.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use crate::error::{Error, Result};

pub(crate) struct Workspace {
    /// The canonical path of Cargo's target directory.
    pub(crate) target: PathBuf,
}

impl Workspace {
    /// Finds the repository that contains the working directory, and changes to its root.
    pub(crate) fn enter() -> Result<Self> {
        // A path compiled into the binary would be wrong when several checkouts share a target directory.
        let start = env::current_dir()?;
        let is_root = |directory: &&Path| directory.join("Cargo.lock").exists() && directory.join("tests/run").exists();
        let Some(root) = start.ancestors().find(is_root) else {
            return Err(Error::Message(format!("{} is not inside the repository", start.display())));
        };
        env::set_current_dir(root)?;

        let target = variable("CARGO_TARGET_DIR").unwrap_or_else(|| "target".to_owned());
        fs::create_dir_all(&target)?;
        Ok(Self { target: fs::canonicalize(target)? })
    }

    /// Returns a command without the variables that `cargo run` adds to the environment.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env("CARGO_TARGET_DIR", &self.target);

        for (name, _) in env::vars_os() {
            if name.to_str().is_some_and(is_set_by_cargo_run) {
                command.env_remove(name);
            }
        }

        // rustup exports the toolchain that it has selected. Only the user's own choice should apply to other directories.
        if variable("RUSTUP_TOOLCHAIN_SOURCE").as_deref() == Some("toolchain-file") {
            command.env_remove("RUSTUP_TOOLCHAIN").env_remove("RUSTUP_TOOLCHAIN_SOURCE");
        }
        command
    }
}

/// Build scripts such as ring's watch these variables, so a nested Cargo that inherited them would rebuild those crates.
fn is_set_by_cargo_run(name: &str) -> bool {
    const NAMES: &[&str] = &["CARGO", "CARGO_CRATE_NAME", "CARGO_PRIMARY_PACKAGE", "RUST_RECURSION_COUNT"];
    const PREFIXES: &[&str] = &["CARGO_BIN_", "CARGO_MANIFEST_", "CARGO_PKG_"];

    NAMES.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns an environment variable, unless it is unset or empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Creates an empty directory, replacing any existing one.
pub(crate) fn recreate_directory(path: &Path) -> io::Result<()> {
    if path.exists() {
        fs::remove_dir_all(path)?;
    }
    fs::create_dir_all(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_users_cargo_settings() {
        for name in ["CARGO_HOME", "CARGO_TARGET_DIR", "CARGO_BUILD_JOBS", "CARGO_PROFILE_DEV_DEBUG", "RUSTUP_HOME"] {
            assert!(!is_set_by_cargo_run(name), "{name}");
        }
        for name in ["CARGO", "CARGO_MANIFEST_DIR", "CARGO_MANIFEST_PATH", "CARGO_PKG_NAME"] {
            assert!(is_set_by_cargo_run(name), "{name}");
        }
    }
}
