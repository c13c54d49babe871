//! What the system gives runs out: file descriptors, and memory.

use std::fs;
use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::world::World;
use super::{END_MAX, ballast};
use crate::harness::broker::Options;
use crate::harness::client::Client;

/// The fewest descriptors with which a broker starts.
const DESCRIPTORS: usize = 1024;
/// Connections that are tried, more than there are descriptors.
const CONNECTIONS: usize = DESCRIPTORS + 100;

/// More than a broker of the tests ever has.
const ENOUGH_BYTES: u64 = 1 << 30;
/// By so much less is tried until the kernel finds nothing more to take away.
const STEP_BYTES: u64 = 1 << 20;
/// The broker keeps some of its own pages, or it would spend its time reading them again.
const LEFT_BYTES: u64 = 4 << 20;
/// More ballast than there is memory for.
const BALLAST_MAX: usize = 2_000;

/// Lets these options leave the broker few descriptors.
#[must_use]
pub fn few_descriptors(options: Options) -> Options {
    options.after(&format!("ulimit -n {DESCRIPTORS}"))
}

/// More clients come than there are descriptors: those who were there before are served, and when the others have gone,
/// so is everybody.
///
/// # Panics
/// If a promise is broken.
pub fn run_out_of_descriptors(world: &mut World) {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("every process has a limit");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("the soft limit may become the hard one");
    let mut clients = world.clients().expect("the broker listens");
    // They are served before the crowd comes.
    world.load(&mut clients, 10).expect("the broker answers");
    let address = world.broker.address();
    let crowd: Vec<_> = (0..CONNECTIONS).map(|_| Client::connect(address).expect("the kernel takes it")).collect();
    let acks = world.some_acks();
    world.load(&mut clients, acks).expect("the crowd changes nothing");
    world.settle(&mut clients);
    drop(crowd);
    let mut clients = world.clients().expect("the broker listens");
    world.load(&mut clients, acks).expect("there is room again");
    world.broker.kill();
    world.died(&mut clients);
    world.start_again();
    world.check();
}

/// A control group that bounds the memory of who is in it; it goes when the value is dropped.
pub struct MemoryGroup {
    folder: PathBuf,
    /// The names of its files with the bound, and with what is in use.
    files: (&'static str, &'static str),
}

impl MemoryGroup {
    /// A group without a bound.
    ///
    /// # Errors
    /// There are no such groups here, or no right to make one.
    pub fn new() -> Result<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("corelog-test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        for (root, files) in [
            ("/sys/fs/cgroup/memory", ("memory.limit_in_bytes", "memory.usage_in_bytes")),
            ("/sys/fs/cgroup", ("memory.max", "memory.current")),
        ] {
            let folder = Path::new(root).join(&name);
            if fs::create_dir(&folder).is_err() {
                continue;
            }
            let group = Self { folder, files };
            if group.folder.join(files.0).is_file() {
                return Ok(group);
            }
        }
        Err(Error::other("no control group that bounds memory can be made"))
    }

    /// Lets these options start the broker in the group.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        options.after(&format!("echo $$ > {}", self.folder.join("cgroup.procs").display()))
    }

    /// Bounds the memory; an error if more is in use and cannot be taken away.
    fn bound(&self, bytes: u64) -> Result<()> {
        fs::write(self.folder.join(self.files.0), bytes.to_string())
    }

    fn in_use(&self) -> u64 {
        let text = fs::read_to_string(self.folder.join(self.files.1)).expect("the group says what is in use");
        text.trim().parse().expect("a number")
    }

    /// Leaves the broker no more memory than it has, and writes until it wants more: the kernel kills it.
    ///
    /// # Panics
    /// If a promise is broken, or the broker lives on what it has.
    pub fn cycle(&self, world: &mut World) {
        let mut clients = world.clients().expect("the broker listens");
        let acks = world.some_acks();
        world.load(&mut clients, acks).expect("there is memory");
        let mut bytes = self.in_use();
        while bytes > STEP_BYTES && self.bound(bytes).is_ok() {
            bytes -= STEP_BYTES;
        }
        self.bound(bytes + LEFT_BYTES).expect("more than is in use");
        let mut client = Client::connect(world.broker.address());
        let lives = |_| client.as_mut().is_ok_and(|client| ballast::write(client).is_ok());
        assert!(!(0..BALLAST_MAX).all(lives), "the broker lives on the {bytes} bytes that it has");
        let status = world.broker.await_end(END_MAX);
        world.died(&mut clients);
        self.bound(ENOUGH_BYTES).expect("nobody is left in there");
        assert!(status.is_some_and(|status| status.code().is_none()), "{status:?}: {}", world.broker.stderr());
        world.start_again();
        world.check();
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // Only an empty one goes; what was in it has ended.
        let _ = fs::remove_dir(&self.folder);
    }
}
