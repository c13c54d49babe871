//! The disk fills up: a small ext4 on a loop device, and a topic whose records nobody needs, written until the broker refuses.
//!
//! Then everything that was acknowledged is still served, also after `kill -9`; and once records are deleted, producers go
//! on.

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

/// What a cycle writes fits into so much, and so much is free again once nobody needs the ballast.
const ROOM_BYTES: i64 = 8 << 20;

/// How often one disk is filled. What is acknowledged stays, and in the end there would be no space for anything else.
pub const CYCLES_MAX: usize = 10;

/// A disk that is soon full.
pub struct SmallDisk {
    // Unmounted before its image goes.
    mounted: Mounted,
    _image: NamedTempFile,
}

impl SmallDisk {
    /// An empty one. The calling thread needs [`super::mounts::enter_namespace`] before.
    ///
    /// # Errors
    /// There can be no such disk here.
    pub fn new() -> Result<Self> {
        let image = tempfile::Builder::new().prefix("corelog-image-").tempfile()?;
        image.as_file().set_len(DISK_BYTES)?;
        Mounted::format(image.path())?;
        Ok(Self { mounted: Mounted::new(image.path())?, _image: image })
    }

    /// Lets these options put the data onto it. There is one core, so that whoever asks the broker for its free space hears
    /// what the logs know of it.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        options.data_dir(&self.mounted.data_dir()).cores(1)
    }
}

/// Fills the disk, kills the broker at some time, and makes space again.
///
/// # Panics
/// If a promise is broken, or nobody refuses, or nobody goes on afterwards.
pub fn cycle(world: &mut World) {
    let mut clients = world.clients().expect("the broker listens");
    let acks = world.some_acks();
    world.load(&mut clients, acks).expect("there is space");
    world.settle(&mut clients);
    let mut client = Client::connect(world.broker.address()).expect("a connection");
    let end = fill(&mut client);
    world.check_what_is_read(&mut client);
    if world.random.chance(60) {
        world.write_into_a_full_disk(&mut clients);
        world.broker.kill();
        world.died(&mut clients);
        world.broker.start_again();
        client = Client::connect(world.broker.address()).expect("a connection");
        world.check_what_is_read(&mut client);
    }
    client.delete_records(ballast::TOPIC, 0, end).expect("an answer");
    let deadline = Instant::now() + WAIT_MAX;
    // With the space there, what could not be written back may have to be tried once more before producers go on.
    while client.free_bytes().expect("an answer") < ROOM_BYTES
        || ballast::write(&mut client).expect("an answer").error == ErrorCode::KAFKA_STORAGE_ERROR
    {
        assert!(Instant::now() < deadline, "there is space again: {}", world.broker.stderr());
    }
    world.check();
}

/// Writes until the broker has no space left, and returns the end of what it took.
fn fill(client: &mut Client) -> i64 {
    let mut end = 0;
    // Far more than the disk has.
    for _ in 0..4 * DISK_BYTES as usize / ballast::RECORD_BYTES {
        let produced = ballast::write(client).expect("an answer");
        match produced.error {
            ErrorCode::NONE => end = produced.base_offset + 1,
            error => {
                assert_eq!(error, ErrorCode::KAFKA_STORAGE_ERROR, "this is what clients wait on");
                return end;
            }
        }
    }
    panic!("a disk of {DISK_BYTES} bytes takes {end} records");
}
