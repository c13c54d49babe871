//! Installs the programs that the tests need, and detects which tests the machine can run.

use std::fs;
use std::path::Path;

use nix::unistd::geteuid;

use super::plan::Tier;
use super::runner::Runner;
use crate::error::{Error, Result};
use crate::process;

/// Each program, and the Debian package that provides it.
const PACKAGES: &[(&str, &str)] = &[
    ("c++", "build-essential"),
    ("make", "make"),
    ("pkg-config", "pkg-config"),
    ("git", "git"),
    ("mkfs.ext4", "e2fsprogs"),
    ("mount", "mount"),
    ("kcat", "kcat"),
    ("javac", "default-jdk-headless"),
    ("mvn", "maven"),
    ("go", "golang-go"),
    ("node", "nodejs"),
    ("npm", "npm"),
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

/// 425 is `io_uring_setup`. The flags, `SINGLE_ISSUER` and `DEFER_TASKRUN`, need Linux 6.1.
const IO_URING_PROBE: &str = "
long syscall(long, ...);
int main(void) { unsigned params[30] = {0, 0, 3 << 12}; return syscall(425, 1, params) < 0; }
";

pub(super) fn install_packages(runner: &Runner<'_>) -> Result<()> {
    let mut missing = Vec::new();
    for &(program, package) in PACKAGES {
        if !runner.is_installed(program) {
            missing.push(package);
        }
    }
    if !process::succeeds(runner.command("python3").args(["-c", "import ensurepip, venv"])) {
        missing.push("python3-venv");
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

/// Returns the reasons in `#[ignore = "..."]` that this run satisfies.
pub(super) fn satisfied_requirements(runner: &Runner<'_>) -> Vec<&'static str> {
    let mut requirements = match runner.plan.tier {
        Tier::Default => vec!["default tier"],
        Tier::Full => vec!["full tier"],
        Tier::Long => vec!["long tier", "full tier"],
    };
    if has_io_uring(runner) {
        requirements.push("needs io_uring");
    }
    if runner.plan.tier != Tier::Default && has_root(runner) {
        requirements.push("needs root");
    }
    requirements
}

/// The probe is a C program, because a raw system call in Rust is unsafe.
fn has_io_uring(runner: &Runner<'_>) -> bool {
    let probe = runner.report.logs.join("probe");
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
