//! Downloads brokers with apt, Maven and other package managers.
//!
//! Packages are unpacked into a private directory, so no privileges are needed and no service is started.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use corelog_perf::{Error, Result};

/// Trailing output lines included in an error.
const LINES_MAX: usize = 3;

/// Maven goal that copies dependency jars.
const MAVEN_COPY: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies";

/// Marker file of a completed installation.
const COMPLETE: &str = "complete";

/// Runs `fill` unless it has already succeeded for this directory.
pub fn once(dir: &Path, fill: impl FnOnce() -> Result<()>) -> Result<()> {
    let mark = dir.join(COMPLETE);
    if mark.exists() {
        return Ok(());
    }
    fill()?;
    fs::write(&mark, "").map_err(Error::at_path(&mark))
}

/// Runs a command and returns its standard output. An error includes its last output lines.
pub fn run(command: &mut Command) -> Result<String> {
    let tool = command.get_program().to_string_lossy().into_owned();
    let output =
        command.stdin(Stdio::null()).output().map_err(|error| Error::context(format!("cannot run {tool}"), error))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }

    let stderr = String::from_utf8_lossy(&output.stderr);
    let all = if stderr.trim().is_empty() { &stdout } else { stderr.as_ref() };
    let lines: Vec<&str> = all.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    Err(Error::Process(format!("{tool} failed: {}", lines[lines.len().saturating_sub(LINES_MAX)..].join("; "))))
}

/// Unpacks a Debian package and its missing dependencies into `dir`.
pub fn debian(package: &str, dir: &Path) -> Result<()> {
    once(dir, || {
        let wanted = run(Command::new("apt-get").args(["-s", "install", "--no-install-recommends", package]))?;
        let missing = wanted.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next());
        let mut packages: Vec<&str> = missing.collect();
        if !packages.contains(&package) {
            packages.push(package);
        }

        run(Command::new("apt-get").arg("download").args(&packages).current_dir(dir))?;
        for entry in fs::read_dir(dir).map_err(Error::at_path(dir))?.flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|extension| extension == "deb") {
                run(Command::new("dpkg-deb").arg("-x").arg(&path).arg(dir))?;
                fs::remove_file(&path).map_err(Error::at_path(&path))?;
            }
        }
        Ok(())
    })
}

/// Copies the runtime dependencies of a `pom.xml` into `dir`.
pub fn maven(pom: &Path, dir: &Path) -> Result<()> {
    once(dir, || {
        let mut command = Command::new("mvn");
        command.args(["-B", "-q", "-ntp", "-f"]).arg(pom).arg(MAVEN_COPY).arg("-DincludeScope=runtime");
        run(command.arg(format!("-DoutputDirectory={}", dir.display()))).map(|_| ())
    })
}

/// Extracts the version from the name of the jar that starts with `prefix`.
pub fn version_of_jar(dir: &Path, prefix: &str) -> Result<String> {
    let files = fs::read_dir(dir).map_err(Error::at_path(dir))?.flatten();
    let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    let mut versions = names.filter_map(|name| Some(name.strip_prefix(prefix)?.strip_suffix(".jar")?.to_owned()));
    versions.next().ok_or_else(|| Error::Process(format!("no {prefix}*.jar in {}", dir.display())))
}

/// Library path of the packages unpacked in `dir`.
pub fn libraries(dir: &Path) -> PathBuf {
    dir.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_failed_and_missing_tools() {
        let failed = run(Command::new("sh").args(["-c", "echo first; echo 'no such package' >&2; exit 1"]))
            .unwrap_err()
            .to_string();
        assert_eq!(failed, "sh failed: no such package");
        assert!(run(&mut Command::new("no-such-tool")).unwrap_err().to_string().starts_with("cannot run no-such-tool"));
        assert_eq!(run(Command::new("echo").arg("1.2")).unwrap(), "1.2\n");
    }

    #[test]
    fn installs_only_once() {
        let dir = tempfile::tempdir().unwrap();
        assert!(once(dir.path(), || Err(Error::Interrupted)).is_err());
        once(dir.path(), || Ok(())).unwrap();
        once(dir.path(), || Err(Error::Interrupted)).unwrap();
    }
}
