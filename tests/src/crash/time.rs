//! Process pause and wall clock jump tests.
//!
//! The hook in development builds offsets only the broker's clock, not the system's.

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
/// Keeps every jump below the one-day producer id expiration.
const SKEW_MAX_HOURS: usize = 11;
const JUMPS: usize = 4;
/// Batches to produce on the connections opened during the pause.
const ACKS_AFTER_PAUSE: usize = 20;
/// Time for which the broker runs after a pause. It postpones its check for stalled clients only once in a row, so that a
/// shard that is always late still closes them. A second pause before that check would count against the clients.
const RUN_AFTER_PAUSE: Duration = Duration::from_secs(2);

/// Pauses the broker with requests in flight and connections pending, then checks that it serves both.
///
/// # Panics
/// If an invariant is violated.
pub fn pause(world: &mut World, duration: Duration) {
    let mut clients = world.clients().expect("connect");
    let acks = world.random_ack_count();
    world.load(&mut clients, acks).expect("response");
    world.broker.signal(Signal::SIGSTOP);
    let mut waiting = world.clients().expect("connect during the pause");
    // This is the fault itself, not a wait for something.
    thread::sleep(duration);
    world.broker.signal(Signal::SIGCONT);
    world.take_late_responses(&mut clients);
    world.check();
    world.load(&mut waiting, ACKS_AFTER_PAUSE).expect("produce after the pause");
    world.await_responses(&mut waiting);
    thread::sleep(RUN_AFTER_PAUSE);
}

/// Controls the broker's wall clock offset through a file.
pub struct Clock {
    offset: NamedTempFile,
}

impl Clock {
    /// Creates a clock with no offset.
    ///
    /// # Errors
    /// If the temporary file cannot be written.
    pub fn new() -> Result<Self> {
        let clock = Self { offset: tempfile::Builder::new().prefix("corelog-clock-").tempfile()? };
        clock.set(0)?;
        Ok(clock)
    }

    /// Makes the broker use this clock. Disables timestamp validation, because clients use the system clock.
    ///
    /// # Panics
    /// If the path is not UTF-8.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        let path = self.offset.path().to_str().expect("UTF-8 path");
        options
            .environment(CLOCK_VARIABLE, path)
            .set("log.message.timestamp.before.max.ms", &i64::MAX.to_string())
            .set("log.message.timestamp.after.max.ms", &i64::MAX.to_string())
    }

    fn set(&self, offset_ms: i64) -> Result<()> {
        let file: &File = self.offset.as_file();
        file.write_all_at(&offset_ms.to_ne_bytes(), 0)
    }

    /// Jumps the clock under load and across a restart.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn cycle(&self, world: &mut World) {
        let mut clients = world.clients().expect("connect");
        for _ in 0..JUMPS {
            self.jump(world);
            let acks = world.random.below(60);
            world.load(&mut clients, acks).expect("response");
        }
        world.broker.kill();
        world.drain_after_crash(&mut clients);
        self.jump(world);
        world.restart();
        world.check();
    }

    fn jump(&self, world: &mut World) {
        let hours = world.random.below(2 * SKEW_MAX_HOURS + 1) as i64 - SKEW_MAX_HOURS as i64;
        self.set(hours * HOUR_MS).expect("write the clock offset");
    }
}
