//! The power is cut: what the disk had not flushed is gone, in part and in any order. The broker's data lie on a real ext4
//! on a [`VolatileDisk`].

use std::io::Result;
use std::{panic, thread};

use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::mounts::{self, Mounted};
use super::volatile_disk::{Requests, VolatileDisk};
use super::world::{self, World};
use crate::harness::broker::{Broker, Options};
use crate::harness::client::Client;

const DISK_BYTES: u64 = 96 << 20;
/// Within so many writes and flushes of the disk the power goes.
const REQUESTS_MAX: usize = 600;
/// Batches that are acknowledged before the cut that shows what a level loses.
const BATCHES: i64 = 50;

/// A broker on a disk whose power can be cut.
pub struct Machine {
    // Goes before the disk does.
    mounted: Option<Mounted>,
    disk: VolatileDisk,
}

impl Machine {
    /// An empty one. The calling thread needs [`super::mounts::enter_namespace`] before.
    ///
    /// # Errors
    /// There can be no such disk here.
    pub fn new(seed: u64) -> Result<Self> {
        let disk = VolatileDisk::new(DISK_BYTES, seed)?;
        Mounted::format(&disk.image())?;
        let mounted = Some(Mounted::new(&disk.image())?);
        Ok(Self { mounted, disk })
    }

    /// What was asked of its disk.
    #[must_use]
    pub fn requests(&self) -> Requests {
        self.disk.requests()
    }

    /// Lets these options put the data onto its disk.
    ///
    /// # Panics
    /// If it has no power.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        options.data_dir(&self.mounted.as_ref().expect("it has power").data_dir())
    }

    /// Cuts the power and ends the broker, which may have noticed.
    fn cut(&self, broker: &mut Broker) {
        self.disk.cut();
        broker.kill();
    }

    /// Gives the power back and starts the broker.
    fn restart(&mut self, broker: &mut Broker) {
        // Not before the cut: to unmount is to write everything.
        self.mounted = None;
        self.disk.restore();
        self.mounted = Some(Mounted::new(&self.disk.image()).expect("ext4 survives a power cut"));
        broker.change_options(|options| self.options(options));
        broker.start_again();
    }

    /// One cut under load, at some write or flush of the disk or between two of them.
    ///
    /// # Panics
    /// If a promise is broken.
    pub fn cycle(&mut self, world: &mut World) {
        let mut clients = world.clients().expect("the broker listens");
        if world.random.chance(80) {
            self.disk.cut_after(world.random.below(REQUESTS_MAX) as u64);
        }
        let acks = world.some_acks();
        // The broker ends by itself when its disk is gone.
        let _ = world.load(&mut clients, acks);
        self.cut(&mut world.broker);
        world.died(&mut clients);
        self.restart(&mut world.broker);
        world.check();
    }

    /// Like [`Self::loss`], for each of these levels, on a machine and a thread of its own.
    ///
    /// # Errors
    /// There can be no such machine here.
    ///
    /// # Panics
    /// If the broker does not do as it is asked to.
    pub fn losses<const N: usize>(levels: [&'static str; N]) -> Result<[i64; N]> {
        let lose = move || {
            mounts::enter_namespace()?;
            let mut machine = Self::new(1)?;
            let mut broker = machine.options(world::tiny()).start();
            Ok(levels.map(|level| machine.loss(&mut broker, level, level)))
        };
        thread::spawn(lose).join().unwrap_or_else(|why| panic::resume_unwind(why))
    }

    /// Cuts the power when some batches were acknowledged at a level of durability, and returns how many of them are gone.
    fn loss(&mut self, broker: &mut Broker, topic: &str, durability: &str) -> i64 {
        let mut client = Client::connect(broker.address()).expect("a connection");
        let settings = [("corelog.durability", durability)];
        assert!(client.create_topic_with(topic, 1, &settings).expect("an answer").is_none());
        // So little that the journal does not fill up: to write segments back would flush everything.
        let mut batch = BatchBuilder::new();
        batch.append(&NewRecord { timestamp: 1, value: Some(&[7; 300]), ..Default::default() });
        let batch = batch.build();
        let before = self.disk.requests();
        for offset in 0..BATCHES {
            let produced = client.produce(topic, 0, Some(&batch)).expect("an answer");
            assert!(produced.error.is_none() && produced.base_offset == offset, "{produced:?}");
        }
        let flushes = self.disk.requests().flushes - before.flushes;
        // One after the other, so none could share its flush; it has to come all the way through ext4 and the loop device.
        assert!(durability != "fsync" || flushes >= BATCHES.unsigned_abs(), "{flushes} flushes for {BATCHES} batches");
        self.cut(broker);
        self.restart(broker);
        let mut client = Client::connect(broker.address()).expect("a connection");
        let fetched = client.fetch(topic, 0, 0, 1 << 20).expect("an answer");
        assert!(fetched.error.is_none(), "{fetched:?}");
        BATCHES - fetched.high_watermark
    }
}
