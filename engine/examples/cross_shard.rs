//! Measures cross-shard messaging: `cargo run --release -p corelog-engine --example cross_shard -- [IN_FLIGHT]`.
//!
//! Two reactors on cores 0 and 1 echo messages to each other. With one message in flight, every hop wakes a sleeping
//! reactor. With many, both stay awake and messages are batched.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use corelog_base::io::{Action, Event};
use corelog_base::types::{Now, ShardTopology};
use corelog_engine::net::listener::Listener;
use corelog_engine::node::{self, ShardSpec};
use corelog_engine::reactor::{Exit, ReactorConfig, StateMachine};
use corelog_engine::runtime::disk::DirectDisk;
use corelog_engine::runtime::stop::Stop;
use nix::sys::resource::{UsageWho, getrusage};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

const SECONDS: u64 = 3;

static HOPS: AtomicU64 = AtomicU64::new(0);

struct Echo {
    topology: ShardTopology,
    in_flight: u32,
    hops: u64,
    stopping: bool,
}

/// About the size of a real cross-shard message.
struct Payload([u64; 12]);

impl StateMachine for Echo {
    type Message = Payload;

    fn take_message(&mut self) -> Payload {
        Payload([self.hops; 12])
    }

    fn handle(&mut self, _now: Now, event: Event<Payload>, actions: &mut Vec<Action>) {
        let other = self.topology.others().next().expect("two shards");
        match event {
            Event::FreeSpace { .. } if self.topology.is_metadata_shard() => {
                for _ in 0..std::mem::take(&mut self.in_flight) {
                    actions.push(Action::Send { to: other });
                }
            }
            Event::Message { message: Payload(numbers), .. } if !self.stopping => {
                self.hops += 1;
                std::hint::black_box(numbers);
                actions.push(Action::Send { to: other });
            }
            Event::Stop => {
                self.stopping = true;
                HOPS.fetch_add(self.hops, Ordering::Relaxed);
                actions.push(Action::Stopped);
            }
            _ => {}
        }
    }

    fn poll(&mut self, _now: Now, _actions: &mut Vec<Action>) {}

    fn next_deadline_us(&self) -> Option<u64> {
        None
    }
}

fn main() -> Fallible<()> {
    let in_flight = std::env::args().nth(1).map_or(Ok(1), |text| text.parse())?;
    let program = std::env::current_exe()?;
    let files = DirectDisk::create(&program.with_extension("data"))?.into_files().split(2)?;
    let shard = |(topology, files): (ShardTopology, _)| ShardSpec {
        machine: Echo { topology, in_flight, hops: 0, stopping: false },
        files,
        cpu: Some(usize::from(topology.shard_id.0)),
    };
    let shards = ShardTopology::all(2).zip(files).map(shard).collect();
    let stop = Stop::new()?;
    let handle = stop.handle();
    let started = Instant::now();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(SECONDS));
        handle.stop();
    });
    let listener = Listener::bind("127.0.0.1:0".parse()?)?;
    let exit = node::run(ReactorConfig::default(), vec![listener], shards, None, stop, || {})?;
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let cpu = usage.user_time() + usage.system_time();
    let cpu = cpu.tv_sec() as f64 * 1e6 + cpu.tv_usec() as f64;
    let hops = HOPS.load(Ordering::Relaxed) as f64;
    let Exit::Stopped(counts) = exit else { return Err("a shard failed".into()) };
    println!(
        "{in_flight} in flight: {:.0} hops/s, {:.2} us CPU/hop, {:.2} hops/iteration, {:.2} sleeps/hop",
        hops / started.elapsed().as_secs_f64(),
        cpu / hops,
        hops / counts.iterations as f64,
        counts.sleeps as f64 / hops,
    );
    Ok(())
}
