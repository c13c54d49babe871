//! Resource exhaustion tests: file descriptors and memory.

use std::fs;
use std::io::{Error, ErrorKind, Read, Result};
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::world::World;
use super::{EXIT_TIMEOUT, ballast};
use crate::harness::broker::Options;
use crate::harness::client::Client;

/// The lowest descriptor limit that the broker accepts.
const DESCRIPTORS: usize = 1024;
const CONNECTIONS: usize = DESCRIPTORS + 100;

/// A limit that a test broker never reaches.
const UNLIMITED_BYTES: u64 = 1 << 30;
/// The limit is lowered in steps of this size until the kernel cannot reclaim more.
const STEP_BYTES: u64 = 1 << 20;
/// Keeps the broker from thrashing on its executable's pages.
const HEADROOM_BYTES: u64 = 4 << 20;
/// Enough filler records to exceed the memory limit.
const BALLAST_MAX: usize = 2_000;

/// Lowers the broker's descriptor limit.
#[must_use]
pub fn limit_descriptors(options: Options) -> Options {
    options.after(&format!("ulimit -n {DESCRIPTORS}"))
}

/// Opens more connections than the broker has descriptors. Existing clients must be unaffected, and new ones must be
/// served afterwards.
///
/// # Panics
/// If an invariant is violated.
pub fn run_out_of_descriptors(world: &mut World) {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("getrlimit");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("setrlimit");
    let mut clients = world.clients().expect("connect");
    // Make sure that these connections are accepted before the flood.
    world.load(&mut clients, 10).expect("response");
    let address = world.broker.address();
    let flood: Vec<_> = (0..CONNECTIONS).map(|_| TcpStream::connect(address).expect("connect")).collect();
    let acks = world.random_ack_count();
    world.load(&mut clients, acks).expect("produce during the flood");
    world.await_responses(&mut clients);

    // A connection counts against the limit until the broker has closed its side.
    flood.into_iter().for_each(close_and_wait);
    let mut clients = world.clients().expect("connect");
    world.load(&mut clients, acks).expect("produce after the flood");
    world.broker.kill();
    world.drain_after_crash(&mut clients);
    world.restart();
    world.check();
}

/// Closes a connection without requests, and waits until the broker has done the same.
fn close_and_wait(mut stream: TcpStream) {
    stream.set_read_timeout(Some(EXIT_TIMEOUT)).expect("set the timeout");

    // This fails if the broker has already reset the connection.
    let _ = stream.shutdown(Shutdown::Write);
    let result = stream.read(&mut [0]).map_err(|error| error.kind());
    assert!(matches!(result, Ok(0) | Err(ErrorKind::ConnectionReset)), "the connection stays open: {result:?}");
}

/// A memory cgroup that is removed on drop.
pub struct MemoryCgroup {
    dir: PathBuf,
    /// Names of the limit and usage files, which differ between cgroup v1 and v2.
    files: (&'static str, &'static str),
}

impl MemoryCgroup {
    /// Creates a cgroup without a limit.
    ///
    /// # Errors
    /// If memory cgroups are unavailable or not permitted.
    pub fn new() -> Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("corelog-test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        for (root, files) in [
            ("/sys/fs/cgroup/memory", ("memory.limit_in_bytes", "memory.usage_in_bytes")),
            ("/sys/fs/cgroup", ("memory.max", "memory.current")),
        ] {
            let dir = Path::new(root).join(&name);
            if fs::create_dir(&dir).is_err() {
                continue;
            }
            let group = Self { dir, files };
            if group.dir.join(files.0).is_file() {
                return Ok(group);
            }
        }
        Err(Error::other("cannot create a memory cgroup"))
    }

    /// Makes the broker start in this cgroup.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        options.after(&format!("echo $$ > {}", self.dir.join("cgroup.procs").display()))
    }

    /// Sets the memory limit. Fails if the kernel cannot reclaim enough.
    fn set_limit(&self, bytes: u64) -> Result<()> {
        fs::write(self.dir.join(self.files.0), bytes.to_string())
    }

    fn in_use(&self) -> u64 {
        let text = fs::read_to_string(self.dir.join(self.files.1)).expect("read cgroup memory usage");
        text.trim().parse().expect("a number")
    }

    /// Limits the broker to about its current memory and produces until it is OOM-killed.
    ///
    /// # Panics
    /// If an invariant is violated or the broker survives.
    pub fn cycle(&self, world: &mut World) {
        let mut clients = world.clients().expect("connect");
        let acks = world.random_ack_count();
        world.load(&mut clients, acks).expect("produce before the limit");
        let mut bytes = self.in_use();
        while bytes > STEP_BYTES && self.set_limit(bytes).is_ok() {
            bytes -= STEP_BYTES;
        }
        self.set_limit(bytes + HEADROOM_BYTES).expect("raise the limit");
        let mut client = Client::connect(world.broker.address());
        let survives = |_| client.as_mut().is_ok_and(|client| ballast::write(client).is_ok());
        assert!(!(0..BALLAST_MAX).all(survives), "broker survived a limit of {bytes} bytes");
        let status = world.broker.wait_for_exit(EXIT_TIMEOUT);
        world.drain_after_crash(&mut clients);
        self.set_limit(UNLIMITED_BYTES).expect("lift the limit");
        assert!(status.is_some_and(|status| status.code().is_none()), "{status:?}: {}", world.broker.stderr());
        world.restart();
        world.check();
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        // Succeeds only after the broker has exited.
        let _ = fs::remove_dir(&self.dir);
    }
}
