//! Converts a single node from and to Kafka on the simulated disk, in the order in which the broker does it.

use std::time::Duration;

use corelog_adoption::adopt::{self, Host, KafkaNode};
use corelog_adoption::agreement::{Address, Agreement, Network, Participant, Server};
use corelog_adoption::export::CorelogNode;
use corelog_adoption::{Direction, Directories, Error, Files, Findings, State};
use corelog_base::config::{BrokerConfig, CLUSTER_ID_KEY, MemoryBudget};
use corelog_base::types::{Instant, Now};
use corelog_shard::recovery::StartOptions;

use super::disk::FaultDisk;

/// Before the fixtures in `tests/formats` were written, so that nothing in them expires.
pub const NOW: Now = Now { monotonic: Instant(1_000_000), wall_ms: 1_798_688_000_000 };

/// Returns the configuration of the node in those fixtures, with small journals.
pub fn config() -> BrokerConfig {
    let mut config = BrokerConfig::default();
    for (key, value) in [
        ("node.id", "1"),
        (CLUSTER_ID_KEY, "AAAAAAAAAAAAAAAAAAAAAA"),
        ("controller.listener.names", "CONTROLLER"),
        ("listeners", "PLAINTEXT://127.0.0.1:23281"),
        ("log.retention.ms", "-1"),
        ("log.cleaner.min.compaction.lag.ms", "4000000000000"),
        ("message.max.bytes", "8192"),
        ("corelog.journal.file.bytes", "32768"),
        ("corelog.journal.files.max", "4"),
        ("corelog.metadata.journal.file.bytes", "16384"),
    ] {
        config.set(key, value).expect("the key is known");
    }
    config.validate().expect("the settings fit together");
    config.log_dirs.data_dir = String::new();
    config.memory = MemoryBudget::from_total(1 << 20);
    config
}

/// The network of a node without peers.
struct Alone;

impl Network for Alone {
    fn call(&mut self, _: &Address, _: &[u8]) -> Result<Vec<u8>, String> {
        Err("there is no other node".to_owned())
    }

    fn wait(&mut self, reason: &str) {
        panic!("a single node waits: {reason}");
    }

    fn now(&self) -> Duration {
        Duration::ZERO
    }
}

/// A machine with this many spare bytes, and without TLS.
struct Space(u64);

impl Host for Space {
    fn spare_bytes(&self, _: &str) -> u64 {
        self.0
    }

    fn check_tls(&self, _: BrokerConfig) -> Result<(), String> {
        Ok(())
    }
}

fn agree<T>(direction: Direction, step: impl FnOnce(&mut Agreement<'_>) -> T) -> T {
    let participant = Participant { node: 1, now_ms: NOW.wall_ms, random: [[3; 16], [4; 16]], ..Default::default() };
    step(&mut Agreement { direction, participant: &participant, server: &Server::default(), network: &mut Alone })
}

/// Returns the owner of the directory.
pub fn state(disk: &mut FaultDisk) -> Result<State, Error> {
    disk.allow_id_reuse();
    State::read(&mut Files::new(disk), &Directories::of(&config()))
}

/// Does the work of `corelog check --config`.
pub fn check(disk: &mut FaultDisk, config: &BrokerConfig, spare_bytes: u64) -> Result<Findings, Error> {
    disk.allow_id_reuse();
    let files = &mut Files::new(disk);
    KafkaNode::read(files, &Space(spare_bytes), config, &Directories::of(config))?.check(files)
}

/// Does the work of `corelog start --adopt` before recovery.
pub fn adopt(disk: &mut FaultDisk, shards: u32) -> Result<(), Error> {
    let config = config();
    let directories = Directories::of(&config);
    let plan = match state(disk)? {
        State::Corelog => return Ok(()),
        State::Converting(plan) if adopt::is_resumable(&mut Files::new(disk), &plan)? => *plan,
        State::Converting(_) | State::Kafka(_) => {
            let files = &mut Files::new(disk);
            let node = KafkaNode::read(files, &Space(u64::MAX), &config, &directories)?;
            agree(Direction::Adopt, |agreement| node.plan(files, agreement, shards))?.0
        }
    };

    plan.set_aside(&mut Files::new(disk))?;
    adopt::create_data_directory(disk, &config, &plan)?;
    plan.finish(&mut Files::new(disk))
}

fn start_options() -> StartOptions {
    StartOptions {
        now: NOW,
        seed: 7,
        entropy: [9; 32],
        cluster_id: [7; 16],
        directory_id: [8; 16],
        advertised: vec![("broker.example".to_owned(), 9092)],
        shards: 1,
        accept_loss: false,
        is_joining: false,
        initial_voters: Vec::new(),
        force_new_quorum: false,
    }
}

/// Does the work of `corelog export --to-kafka --dry-run`.
pub fn dry_run(disk: &mut FaultDisk) -> Result<Findings, Error> {
    let config = config();
    disk.allow_id_reuse();
    CorelogNode::dry_run(disk, &config, &Directories::of(&config), start_options(), None)
}

/// Does the work of `corelog export --to-kafka`.
pub fn export(disk: &mut FaultDisk) -> Result<(), Error> {
    let config = config();
    let directories = Directories::of(&config);
    let plan = match state(disk)? {
        State::Kafka(_) => return Ok(()),
        State::Converting(plan) => *plan,
        State::Corelog => {
            let node = CorelogNode::read(disk, &config, &directories, start_options(), None)?;
            agree(Direction::Export, |agreement| node.plan(&mut Files::new(disk), agreement))?
        }
    };

    let files = &mut Files::new(disk);
    plan.set_aside(files)?;
    plan.finish(files)
}
