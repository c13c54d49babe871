//! Installs the programs that the tests need, and detects which tests the machine can run.

use std::fs;
use std::path::Path;

use nix::unistd::geteuid;

use super::runner::Runner;
use crate::error::{Error, Result};
use crate::process;

const NEXTEST_VERSION: &str = "0.9.132";

/// Each program, and the Debian package that provides it.
const PACKAGES: &[(&str, &str)] = &[
    ("c++", "build-essential"),
    ("make", "make"),
    ("pkg-config", "pkg-config"),
    ("git", "git"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mount", "mount"),
    ("kcat", "kcat"),
    ("shellcheck", "shellcheck"),
    ("valgrind", "valgrind"),
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("openssl", "openssl"),
    ("curl", "curl"),
    ("krb5kdc", "krb5-kdc"),
    ("kadmin.local", "krb5-admin-server"),
    ("kinit", "krb5-user"),
    ("chromedriver", "chromium-driver"),
    ("prometheus", "prometheus"),
];

/// The toolchains of the third-party clients, which are newer than Debian's: the program, the argument that makes it print its
/// version, and the oldest supported version.
const TOOLCHAINS: &[(&str, &str, &str)] = &[
    ("javac", "--version", "25"),
    ("mvn", "--version", "3.10"),
    ("go", "version", "1.27"),
    ("node", "--version", "26"),
    ("python3", "--version", "3.15"),
];

/// 425 is `io_uring_setup`. The flags, `SINGLE_ISSUER` and `DEFER_TASKRUN`, need Linux 6.1.
const IO_URING_PROBE: &str = "
long syscall(long, ...);
int main(void) { unsigned params[30] = {0, 0, 3 << 12}; return syscall(425, 1, params) < 0; }
";

/// Fails with a list of the toolchains that are missing or too old.
pub(super) fn require_toolchains(runner: &Runner<'_>) -> Result<()> {
    let mut missing = Vec::new();
    for &(program, argument, oldest) in TOOLCHAINS {
        let installed = process::output(runner.command(program).arg(argument)).unwrap_or_default();
        if first_version(&installed) < first_version(oldest) {
            missing.push(format!("{program} {oldest}"));
        }
    }

    if missing.is_empty() {
        return Ok(());
    }
    Err(Error::Message(format!("Put these versions, or later ones, on the PATH: {}.", missing.join(", "))))
}

/// Returns the components of the first dotted number in `text`. They compare in the order of releases.
fn first_version(text: &str) -> Vec<u32> {
    let mut words = text.split(|character: char| !character.is_ascii_digit() && character != '.');
    let version = words.find(|word| !word.is_empty()).unwrap_or_default();
    version.split('.').map_while(|component| component.parse().ok()).collect()
}

pub(super) fn install_packages(runner: &Runner<'_>) -> Result<()> {
    let mut missing = Vec::new();
    for &(program, package) in PACKAGES {
        if !runner.is_installed(program) {
            missing.push(package);
        }
    }
    // kcat loads this plugin for Kerberos.
    let libraries = [format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH), "/usr/lib64".to_owned()];
    if !libraries.iter().any(|directory| std::path::Path::new(directory).join("sasl2/libgssapiv2.so").exists()) {
        missing.push("libsasl2-modules-gssapi-mit");
    }
    if missing.is_empty() {
        return Ok(());
    }

    println!("Installing Debian packages: {}", missing.join(" "));
    let install = || apt_get(runner, "install", &missing);
    // The package lists may be missing or out of date.
    if install() || (apt_get(runner, "update", &[]) && install()) {
        return Ok(());
    }
    Err(Error::Message("Install these packages, or your distribution's equivalents, and try again.".to_owned()))
}

/// Returns whether the command succeeded.
fn apt_get(runner: &Runner<'_>, action: &str, packages: &[&str]) -> bool {
    let mut command = runner.command("env");
    if !geteuid().is_root() {
        command.args(["sudo", "-n", "env"]);
    }
    command.args(["DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq", "--no-install-recommends", action]);
    process::run(command.args(packages)).is_ok()
}

/// Installs cargo-nextest under the target directory, unless it is on the `PATH`. Compiling it takes several minutes.
pub(super) fn install_nextest(runner: &Runner<'_>) -> Result<()> {
    if runner.is_installed("cargo-nextest") {
        return Ok(());
    }

    let mut micromamba = runner.command("micromamba");
    micromamba.args([
        "create",
        "--yes",
        "--channel",
        "conda-forge",
        &format!("cargo-nextest={NEXTEST_VERSION}"),
        "--prefix",
    ]);
    if process::succeeds(micromamba.arg(runner.workspace.target.join("tools/nextest"))) {
        return Ok(());
    }
    cargo_install(
        runner,
        &["--no-default-features", "--features=default-no-update", &format!("cargo-nextest@{NEXTEST_VERSION}")],
    )
}

/// Compiles a tool into the target directory.
pub(super) fn cargo_install(runner: &Runner<'_>, arguments: &[&str]) -> Result<()> {
    let mut cargo = runner.command("cargo");
    cargo.args(["install", "--locked", "--debug", "--root"]).arg(runner.workspace.target.join("tools"));
    process::run(cargo.args(arguments))
}

/// The probe is a C program, because a raw system call in Rust is unsafe.
pub(super) fn has_io_uring(runner: &Runner<'_>) -> bool {
    let probe = runner.logs.join("probe");
    let source = probe.with_extension("c");

    fs::write(&source, IO_URING_PROBE).is_ok()
        && process::succeeds(runner.command("cc").arg("-o").arg(&probe).arg(&source))
        && process::succeeds(&mut runner.command(&probe))
}

pub(super) fn has_root(runner: &Runner<'_>) -> bool {
    if !geteuid().is_root() {
        return false;
    }

    // Root in an unprivileged container cannot mount. In CI that is a failure, not a reason to skip.
    if runner.is_ci {
        return true;
    }
    Path::new("/dev/fuse").exists() && process::succeeds(runner.command("unshare").args(["--mount", "true"]))
}

#[cfg(test)]
mod tests {
    use super::first_version;

    #[test]
    fn versions_compare_by_component() {
        assert_eq!(first_version("go version go1.27.5 linux/amd64"), [1, 27, 5]);
        assert!(first_version("Apache Maven 3.8.7\nJava version: 25.0.3") < first_version("3.10"));
        assert!(first_version("v26.15.1") >= first_version("26"));
        assert!(first_version("") < first_version("25"));
    }
}
