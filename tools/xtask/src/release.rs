//! `cargo xtask release`: builds the files of a release.
//!
//! For one commit and one binary, the files are the same in every run: their entries are sorted, belong to root, and have the
//! time of the commit.

use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result};
use crate::process::{self, TemporaryDirectory};
use crate::workspace::{Workspace, recreate_directory, variable};

pub(crate) const USAGE: &str = "\
Checks that all version numbers agree, and builds the archive, the Debian package, the Helm chart and SHA256SUMS in
target/artifacts. Needs git and dpkg-dev.

usage: cargo xtask release

  CORELOG_BIN  a binary to package instead of building one";

const CHART: &str = "tools/packaging/chart";

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    if !arguments.is_empty() {
        return Err(Error::Usage(USAGE));
    }

    let sources = VersionSources::read(workspace)?;
    let problems = sources.problems();
    if !problems.is_empty() {
        return Err(Error::Message(problems.join("\n")));
    }
    let version = sources.version;

    let binary = build_binary(workspace)?;
    let reported = process::output(workspace.command(&binary).arg("--version"))?;
    if reported.trim() != format!("corelog {version}") {
        return Err(Error::Message(format!("{} is {}, not {version}", binary.display(), reported.trim())));
    }

    let timestamp = match variable("SOURCE_DATE_EPOCH") {
        Some(timestamp) => timestamp,
        None => process::output(workspace.command("git").args(["log", "-1", "--format=%ct"]))?.trim().to_owned(),
    };
    let release = Release { workspace, version, timestamp, directory: workspace.target.join("artifacts") };
    recreate_directory(&release.directory)?;

    let package = release.build_package(&binary)?;
    let archive = release.build_archive(&package)?;
    // Helm's own `package` command writes this layout too, but with the current time.
    let chart = format!("corelog-{}.tgz", release.version);
    release.pack(Path::new(CHART), "corelog", &chart)?;

    let mut sha256sum = workspace.command("sha256sum");
    let checksums = process::output(sha256sum.current_dir(&release.directory).args([archive, package, chart]))?;
    fs::write(release.directory.join("SHA256SUMS"), &checksums)?;
    print!("{}:\n{checksums}", release.directory.display());
    Ok(())
}

fn build_binary(workspace: &Workspace) -> Result<PathBuf> {
    if let Some(binary) = variable("CORELOG_BIN") {
        return Ok(std::path::absolute(binary)?);
    }

    process::run(workspace.command("cargo").args(["build", "--locked", "--release"]))?;
    Ok(workspace.target.join("release/corelog"))
}

/// The places that state the version.
struct VersionSources {
    /// The version in Cargo.toml.
    version: String,
    chart: String,
    changelog: String,
    peers_lock: String,
    has_formats: bool,
    /// The release tags of the commit, one per line.
    tags: String,
}

impl VersionSources {
    fn read(workspace: &Workspace) -> Result<Self> {
        // Cargo compiles this task from the same workspace before every run.
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Ok(Self {
            chart: fs::read_to_string(Path::new(CHART).join("Chart.yaml"))?,
            changelog: fs::read_to_string("CHANGELOG.md")?,
            peers_lock: fs::read_to_string("perf/peers/Cargo.lock")?,
            has_formats: Path::new("tests/formats").join(&version).is_dir(),
            tags: process::output(workspace.command("git").args(["tag", "--points-at", "HEAD", "--list", "v*"]))?,
            version,
        })
    }

    /// Describes each place that disagrees with Cargo.toml.
    fn problems(&self) -> Vec<String> {
        let version = &self.version;
        let mut problems = Vec::new();

        for key in ["version", "appVersion"] {
            let expected = format!("{key}: {version}");
            if !self.chart.lines().any(|line| line == expected) {
                problems.push(format!("{CHART}/Chart.yaml lacks `{expected}`"));
            }
        }
        if !self.peers_lock.contains(&format!("name = \"corelog-perf\"\nversion = \"{version}\"")) {
            problems.push("perf/peers/Cargo.lock is out of date; run `cargo update --workspace` there".to_owned());
        }
        if !self.has_formats {
            problems.push(format!("the formats are not recorded; run `tests/formats/record {version}`"));
        }

        // An untagged commit may be ahead of its version.
        let mut headings = self.changelog.lines().filter(|line| line.starts_with("## "));
        let latest = headings.find(|line| *line != "## Unreleased" || !self.tags.is_empty());
        if !latest.is_some_and(|line| line.starts_with(&format!("## {version} ("))) {
            problems.push(format!("the first entry of CHANGELOG.md is not `## {version} (DATE)`"));
        }

        for tag in self.tags.lines().filter(|tag| *tag != format!("v{version}")) {
            problems.push(format!("the commit has the tag {tag}, but Cargo.toml has the version {version}"));
        }
        problems
    }
}

struct Release<'a> {
    workspace: &'a Workspace,
    version: String,
    /// The time of all entries, in seconds since 1970.
    timestamp: String,
    directory: PathBuf,
}

impl Release<'_> {
    /// Builds the Debian package, and returns its file name.
    fn build_package(&self, binary: &Path) -> Result<String> {
        let mut build = self.workspace.command("tools/packaging/build-deb");
        let output = process::output(build.env("CORELOG_BIN", binary).env("SOURCE_DATE_EPOCH", &self.timestamp))?;

        let path = output.trim();
        let name = path.rsplit('/').next().unwrap_or(path);
        fs::rename(path, self.directory.join(name))?;
        Ok(name.to_owned())
    }

    /// Builds an archive with the layout of /usr/local from the files of the package, and returns its file name.
    fn build_archive(&self, package: &str) -> Result<String> {
        let root = TemporaryDirectory::create(self.directory.join("package"))?;
        let mut dpkg = self.workspace.command("dpkg-deb");
        process::run(dpkg.arg("--extract").arg(self.directory.join(package)).arg(root.path()))?;

        // The service and some documents apply only to the package.
        let prefix = root.path().join("usr");
        fs::remove_dir_all(prefix.join("lib"))?;
        for name in ["changelog.Debian.gz", "copyright"] {
            fs::remove_file(prefix.join("share/doc/corelog").join(name))?;
        }
        fs::copy("LICENSE", prefix.join("share/doc/corelog/LICENSE"))?;
        fs::rename(prefix.join("share/zsh/vendor-completions"), prefix.join("share/zsh/site-functions"))?;

        let stem = format!("corelog-{}-{ARCH}-linux", self.version);
        let name = format!("{stem}.tar.gz");
        self.pack(&prefix, &stem, &name)?;
        Ok(name)
    }

    /// Writes the compressed archive `name`, in which the directory `source` is called `stem`.
    fn pack(&self, source: &Path, stem: &str, name: &str) -> Result<()> {
        let mut tar = self.workspace.command("tar");
        tar.args(["--create", "--format=gnu", "--use-compress-program=gzip -n", "--sort=name"]);
        tar.args(["--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX"]);
        tar.arg(format!("--mtime=@{}", self.timestamp)).arg(format!("--transform=s,^\\.,{stem},"));
        process::run(tar.arg("--file").arg(self.directory.join(name)).arg("--directory").arg(source).arg("."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(change: fn(&mut VersionSources)) -> String {
        let mut sources = VersionSources {
            version: "1.2.0".to_owned(),
            chart: "version: 1.2.0\nappVersion: 1.2.0\n".to_owned(),
            changelog: "# Changelog\n\n## 1.2.0 (2026-01-31)\n\n## 1.1.0\n".to_owned(),
            peers_lock: "name = \"corelog-perf\"\nversion = \"1.2.0\"\n".to_owned(),
            has_formats: true,
            tags: "v1.2.0\n".to_owned(),
        };
        change(&mut sources);
        sources.problems().join("\n")
    }

    #[test]
    fn each_disagreement_is_reported() {
        assert_eq!(problems(|_| {}), "");
        assert!(problems(|it| it.chart = "version: 1.2.0\nappVersion: 1.1.0".to_owned()).contains("appVersion"));
        assert!(problems(|it| it.changelog = "## 1.2.0\n".to_owned()).contains("CHANGELOG.md"));
        assert!(problems(|it| it.peers_lock.clear()).contains("perf/peers"));
        assert!(problems(|it| it.has_formats = false).contains("tests/formats/record"));
        assert!(problems(|it| it.tags = "v1.2.1\n".to_owned()).contains("tag v1.2.1"));
    }

    #[test]
    fn only_untagged_commits_may_have_unreleased_changes() {
        assert!(problems(|it| it.changelog.insert_str(0, "## Unreleased\n")).contains("CHANGELOG.md"));

        let untagged = problems(|it| {
            it.changelog.insert_str(0, "## Unreleased\n");
            it.tags.clear();
        });
        assert_eq!(untagged, "");
    }
}
