//! Power loss tests, using ext4 on a [`VolatileDisk`].

use std::io::Result;
use std::{panic, thread};

use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::mounts::{self, Mounted};
use super::volatile_disk::{DiskStats, VolatileDisk};
use super::world::{self, World};
use crate::harness::broker::{Broker, Options};
use crate::harness::client::Client;

const DISK_BASE_BYTES: u64 = 96 << 20;
/// A cycle uses about 300 KiB: records are never deleted, and no broker runs long enough to shrink its journal.
const DISK_BYTES_PER_CYCLE: u64 = 512 << 10;
/// Maximum number of disk writes and flushes before a scheduled cut.
const REQUESTS_MAX: usize = 600;
/// Batches acknowledged before the cut when measuring a durability level.
const BATCHES: i64 = 50;

/// A broker on a disk whose power can be cut.
pub struct Machine {
    // Must be dropped before the disk.
    mounted: Option<Mounted>,
    disk: VolatileDisk,
}

impl Machine {
    /// Creates and mounts an empty disk with space for `cycles` cuts. Call [`super::mounts::enter_namespace`] first.
    ///
    /// # Errors
    /// If FUSE or loop mounts are unavailable.
    pub fn new(seed: u64, cycles: usize) -> Result<Self> {
        let disk = VolatileDisk::new(DISK_BASE_BYTES + cycles as u64 * DISK_BYTES_PER_CYCLE, seed)?;
        Mounted::format(&disk.image())?;
        let mounted = Some(Mounted::new(&disk.image())?);
        Ok(Self { mounted, disk })
    }

    /// Returns the disk's counters.
    #[must_use]
    pub fn requests(&self) -> DiskStats {
        self.disk.requests()
    }

    /// Puts the data directory on this disk.
    ///
    /// # Panics
    /// If the disk is not mounted.
    #[must_use]
    pub fn options(&self, options: Options) -> Options {
        options.data_dir(&self.mounted.as_ref().expect("disk is mounted").data_dir())
    }

    /// Cuts the power and kills the broker.
    fn cut(&self, broker: &mut Broker) {
        self.disk.cut();
        broker.kill();
    }

    /// Restores the power and starts the broker.
    fn restart(&mut self, broker: &mut Broker) {
        // Unmount only after the cut, because unmounting flushes.
        self.mounted = None;
        self.disk.restore();
        self.mounted = Some(Mounted::new(&self.disk.image()).expect("ext4 survives a power cut"));
        broker.change_options(|options| self.options(options));
        broker.restart();
    }

    /// Cuts the power under load, restarts and checks the broker.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn cycle(&mut self, world: &mut World) {
        let mut clients = world.clients().expect("connect");
        if world.random.chance(80) {
            self.disk.cut_after(world.random.below(REQUESTS_MAX) as u64);
        }
        let acks = world.random_ack_count();
        // The broker may exit when the disk fails.
        let _ = world.load(&mut clients, acks);
        self.cut(&mut world.broker);
        world.drain_after_crash(&mut clients);
        self.restart(&mut world.broker);
        world.check();
    }

    /// Returns the number of acknowledged batches that a power cut loses at each durability level.
    ///
    /// # Errors
    /// If FUSE or loop mounts are unavailable.
    ///
    /// # Panics
    /// If a request fails.
    pub fn losses<const N: usize>(levels: [&'static str; N]) -> Result<[i64; N]> {
        let lose = move || {
            mounts::enter_namespace()?;
            let mut machine = Self::new(1, N)?;
            let mut broker = machine.options(world::tiny()).start();
            Ok(std::array::from_fn(|cut| machine.loss(&mut broker, &format!("cut-{cut}"), levels[cut])))
        };
        thread::spawn(lose).join().unwrap_or_else(|payload| panic::resume_unwind(payload))
    }

    /// Produces at one durability level, cuts the power and returns the number of lost batches.
    fn loss(&mut self, broker: &mut Broker, topic: &str, durability: &str) -> i64 {
        let mut client = Client::connect(broker.address()).expect("connect");
        let settings = [("corelog.durability", durability)];
        assert!(client.create_topic_with(topic, 1, &settings).expect("response").is_none());
        // Keep the journal from filling up, because write-back would flush everything.
        let mut batch = BatchBuilder::new();
        batch.append(&NewRecord { timestamp: 1, value: Some(&[7; 300]), ..Default::default() });
        let batch = batch.build();
        let before = self.disk.requests();
        for offset in 0..BATCHES {
            let produced = client.produce(topic, 0, Some(&batch)).expect("response");
            assert!(produced.error.is_none() && produced.base_offset == offset, "{produced:?}");
        }
        let flushes = self.disk.requests().flushes - before.flushes;
        // Sequential batches cannot be group-committed, so each must cause a device flush.
        assert!(durability != "fsync" || flushes >= BATCHES.unsigned_abs(), "{flushes} flushes for {BATCHES} batches");
        self.cut(broker);
        self.restart(broker);
        let mut client = Client::connect(broker.address()).expect("connect");
        let fetched = client.fetch(topic, 0, 0, 1 << 20).expect("response");
        assert!(fetched.error.is_none(), "{fetched:?}");
        BATCHES - fetched.high_watermark
    }
}
