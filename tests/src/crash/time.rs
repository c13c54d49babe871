//! Time does what it likes: the broker stands still (SIGSTOP) until its clients have lost their patience, and its wall clock
//! jumps.
//!
//! The clock is that of the one process, through the feature `crash-points` of corelog-engine; the machine's is left alone.

use std::fs::File;
use std::io::Result;
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::Duration;

use corelog_engine::runtime::crash_points::CLOCK_VARIABLE;
use nix::sys::signal::Signal;
use tempfile::NamedTempFile;

use super::world::World;
use crate::harness::broker::Options;

const HOUR_MS: i64 = 3_600_000;
/// So far the clock is off at most. After a day the broker forgets idle producers, as Kafka does.
const OFF_MAX_HOURS: usize = 11;
const JUMPS: usize = 4;
/// So many batches are acknowledged to those who came while the broker stood still.
const AFTERWARDS: usize = 20;

/// The broker stands still for so long, with requests in flight and new clients at its door; then all of them are served.
///
/// # Panics
/// If a promise is broken.
pub fn pause(world: &mut World, stands: Duration) {
    let mut clients = world.clients().expect("the broker listens");
    let acks = world.some_acks();
    world.load(&mut clients, acks).expect("the broker answers");
    world.broker.signal(Signal::SIGSTOP);
    let mut waiting = world.clients().expect("the kernel takes connections");
    // This is the fault itself, not a wait for something.
    thread::sleep(stands);
    world.broker.signal(Signal::SIGCONT);
    world.take_late_answers(&mut clients);
    world.check();
    world.load(&mut waiting, AFTERWARDS).expect("who came meanwhile is served");
    world.settle(&mut waiting);
}

/// The broker's own wall clock.
pub struct Clock {
    offset: NamedTempFile,
}

impl Clock {
    /// One that is right.
    ///
    /// # Errors
    /// There can be no file for it.
    pub fn new() -> Result<Self> {
        let clock = Self { offset: tempfile::Builder::new().prefix("corelog-clock-").tempfile()? };
        clock.set(0)?;
        Ok(clock)
    }

    /// Lets these options have the broker live by it. Clients live by the machine's, so records may be of any time.
    ///
    /// # Panics
    /// If the path is not UTF-8.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        let path = self.offset.path().to_str().expect("a path that we named");
        options
            .environment(CLOCK_VARIABLE, path)
            .set("log.message.timestamp.before.max.ms", &i64::MAX.to_string())
            .set("log.message.timestamp.after.max.ms", &i64::MAX.to_string())
    }

    fn set(&self, offset_ms: i64) -> Result<()> {
        let file: &File = self.offset.as_file();
        file.write_all_at(&offset_ms.to_ne_bytes(), 0)
    }

    /// Jumps back and forth under load, and between the end of the broker and its next start.
    ///
    /// # Panics
    /// If a promise is broken.
    pub fn cycle(&self, world: &mut World) {
        let mut clients = world.clients().expect("the broker listens");
        for _ in 0..JUMPS {
            self.jump(world);
            let acks = world.random.below(60);
            world.load(&mut clients, acks).expect("the broker answers");
        }
        world.broker.kill();
        world.died(&mut clients);
        self.jump(world);
        world.start_again();
        world.check();
    }

    fn jump(&self, world: &mut World) {
        let hours = world.random.below(2 * OFF_MAX_HOURS + 1) as i64 - OFF_MAX_HOURS as i64;
        self.set(hours * HOUR_MS).expect("the file takes eight bytes");
    }
}
