//! Disk-full test on a small ext4 loop device.
//!
//! Acknowledged data must stay readable, also after `SIGKILL`, and produce must resume once records are deleted.

use std::io::Result;
use std::time::Instant;

use corelog_wire::error_code::ErrorCode;
use tempfile::NamedTempFile;

use super::ballast;
use super::mounts::Mounted;
use super::world::World;
use crate::harness::broker::Options;
use crate::harness::client::{Client, WAIT_MAX};

const DISK_BYTES: u64 = 24 << 20;

/// Free space needed for the next cycle. It allows for the files that restarts add to a full journal.
const HEADROOM_BYTES: i64 = 5 << 20;

/// Cycles per disk. Acknowledged records accumulate and would eventually fill it.
pub const CYCLES_MAX: usize = 10;

/// A small mounted file system.
pub struct SmallDisk {
    // Declared first, so that it is unmounted before the image is deleted.
    mounted: Mounted,
    _image: NamedTempFile,
}

impl SmallDisk {
    /// Creates and mounts the file system. Call [`super::mounts::enter_namespace`] first.
    ///
    /// # Errors
    /// If formatting or mounting fails.
    pub fn new() -> Result<Self> {
        let image = tempfile::Builder::new().prefix("corelog-image-").tempfile()?;
        image.as_file().set_len(DISK_BYTES)?;
        Mounted::format(image.path())?;
        Ok(Self { mounted: Mounted::new(image.path())?, _image: image })
    }

    /// Puts the data directory on this disk. Uses one core, so that the shard reporting free space also owns the logs.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        options.data_dir(&self.mounted.data_dir()).cores(1)
    }
}

/// Fills the disk, sometimes kills the broker, then frees the space.
///
/// # Panics
/// If an invariant is violated, or produce does not fail and then resume.
pub fn cycle(world: &mut World) {
    let mut clients = world.clients().expect("connect");
    let acks = world.random_ack_count();
    world.load(&mut clients, acks).expect("produce before the disk is full");
    world.await_responses(&mut clients);
    let mut client = Client::connect(world.broker.address()).expect("connect");
    let end = fill(&mut client);
    world.check_reads(&mut client);
    if world.random.chance(60) {
        world.produce_to_full_disk(&mut clients);
        world.broker.kill();
        world.drain_after_crash(&mut clients);
        world.broker.restart();
        client = Client::connect(world.broker.address()).expect("connect");
        world.check_reads(&mut client);
    }
    client.delete_records(ballast::TOPIC, 0, end).expect("response");
    let deadline = Instant::now() + WAIT_MAX;
    // Produce may keep failing until write-back has been retried.
    while client.free_bytes().expect("response") < HEADROOM_BYTES
        || ballast::write(&mut client).expect("response").error == ErrorCode::KAFKA_STORAGE_ERROR
    {
        assert!(Instant::now() < deadline, "produce did not resume: {}", world.broker.stderr());
    }
    world.check();
}

/// Produces until the disk is full and returns the log end offset.
fn fill(client: &mut Client) -> i64 {
    let mut end = 0;
    // Far more than the disk has.
    for _ in 0..4 * DISK_BYTES as usize / ballast::RECORD_BYTES {
        let produced = ballast::write(client).expect("response");
        match produced.error {
            ErrorCode::NONE => end = produced.base_offset + 1,
            error => {
                assert_eq!(error, ErrorCode::KAFKA_STORAGE_ERROR, "a full disk must give a retriable error");
                return end;
            }
        }
    }
    panic!("a disk of {DISK_BYTES} bytes accepted {end} records");
}
