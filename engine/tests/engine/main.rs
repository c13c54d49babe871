//! Reactor and node tests over loopback, with test doubles in place of shards.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod descriptors;
mod echo;
mod memory;
mod metrics;
mod node;
mod peers;
mod reactor;
mod splice;
mod tls;

use std::process::Command;
use std::time::{Duration, Instant};

/// Runs a test body on both backends. The second run has io_uring blocked by seccomp.
///
/// Each run gets its own process, so it may measure memory and descriptors or change resource limits.
fn on_each_backend(body: impl FnOnce()) {
    const CHILD: &str = "CORELOG_TEST_CHILD";
    if std::env::var_os(CHILD).is_some() {
        return body();
    }
    let name = std::thread::current().name().unwrap().to_owned();
    let run = |backend: &str| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        let output = command.args(["--exact", &name, "--include-ignored"]).env(CHILD, "1").output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && text.contains(" 1 passed"), "{backend} backend: {text}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| run("default"));
        corelog_harness::without_io_uring(|| run("epoll"));
    });
}

/// Paces a deliberately slow client.
fn sleep_until(start: Instant, millis: u64) {
    std::thread::sleep(Duration::from_millis(millis).saturating_sub(start.elapsed()));
}
