//! Child process spawning.

use std::io;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::SigSet;

use crate::{Error, Result};

/// Spawns `command` with an empty signal mask. It would otherwise inherit the termination signals that this process
/// blocks for its signal-handling thread.
pub(crate) fn spawn(command: &mut Command) -> io::Result<Child> {
    let blocked = SigSet::thread_get_mask()?;
    SigSet::empty().thread_set_mask()?;
    let child = command.spawn();
    blocked.thread_set_mask()?;
    child
}

/// Spawns a user's shell command. Its output is discarded, because standard output is reserved for results.
pub(crate) fn spawn_shell(command: &str) -> Result<Child> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::null());
    spawn(&mut shell).map_err(|error| Error::context(format!("cannot run `{command}`"), error))
}

/// Runs a short command, and returns its trimmed output. An error includes its standard error.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let program = command.get_program().display();
    let output = output.map_err(|error| Error::context(format!("cannot run {program}"), error))?;
    if !output.status.success() {
        return Err(Error::Process(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::Signal;

    #[test]
    fn child_does_not_inherit_blocked_signals() {
        SigSet::from(Signal::SIGTERM).thread_block().unwrap();
        let mut child = spawn(Command::new("sh").args(["-c", "kill -TERM $$; exit 3"])).unwrap();
        let status = child.wait().unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(Signal::SIGTERM as i32), "{status}");
        assert!(SigSet::thread_get_mask().unwrap().contains(Signal::SIGTERM));
    }
}
