//! Measures cross-shard messaging: `cargo run --release -p corelog-engine --example cross_shard -- [IN_FLIGHT]`.
//!
//! Two reactors on cores 0 and 1 echo messages to each other. With one message in flight, every hop wakes a sleeping
//! reactor. With many, both stay awake and messages are batched.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use corelog_engine::net::listener::Listener;
use corelog_engine::node::{self, Member};
use corelog_engine::reactor::{Decide, Exit, HostConfig};
use corelog_engine::runtime::disk::DirectDisk;
use corelog_engine::runtime::stop::Stop;
use corelog_shard::io::{Action, Event};
use corelog_shard::types::{Now, ShardTopology};
use nix::sys::resource::{UsageWho, getrusage};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

const SECONDS: u64 = 3;

static HOPS: AtomicU64 = AtomicU64::new(0);

struct Player {
    seat: ShardTopology,
    balls: u32,
    hops: u64,
    stopping: bool,
}

/// About the size of a real cross-shard message.
struct Ball([u64; 12]);

impl Decide for Player {
    type Message = Ball;

    fn take_message(&mut self) -> Ball {
        Ball([self.hops; 12])
    }

    fn handle(&mut self, _now: Now, event: Event<Ball>, actions: &mut Vec<Action>) {
        let other = self.seat.others().next().expect("two shards");
        match event {
            Event::FreeSpace { .. } if self.seat.is_first() => {
                for _ in 0..std::mem::take(&mut self.balls) {
                    actions.push(Action::Send { to: other });
                }
            }
            Event::Message { message: Ball(numbers), .. } if !self.stopping => {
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

    fn end_of_turn(&mut self, _now: Now, _actions: &mut Vec<Action>) {}

    fn next_deadline_us(&self) -> Option<u64> {
        None
    }
}

fn main() -> Fallible<()> {
    let balls = std::env::args().nth(1).map_or(Ok(1), |text| text.parse())?;
    let program = std::env::current_exe()?;
    let files = DirectDisk::create(&program.with_extension("data"))?.into_files().split(2)?;
    let player = |(seat, files): (ShardTopology, _)| Member {
        decide: Player { seat, balls, hops: 0, stopping: false },
        files,
        cpu: Some(usize::from(seat.me.0)),
    };
    let members = ShardTopology::all(2).zip(files).map(player).collect();
    let stop = Stop::new()?;
    let handle = stop.handle();
    let begun = Instant::now();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(SECONDS));
        handle.stop();
    });
    let listener = Listener::bind("127.0.0.1:0".parse()?)?;
    let exit = node::run(HostConfig::default(), listener, members, stop, |_| {})?;
    let usage = getrusage(UsageWho::RUSAGE_SELF)?;
    let cpu = usage.user_time() + usage.system_time();
    let cpu = cpu.tv_sec() as f64 * 1e6 + cpu.tv_usec() as f64;
    let hops = HOPS.load(Ordering::Relaxed) as f64;
    let Exit::Stopped(counts) = exit else { return Err("a shard failed".into()) };
    println!(
        "{balls} in flight: {:.0} hops/s, {:.2} us CPU/hop, {:.2} hops/iteration, {:.2} sleeps/hop",
        hops / begun.elapsed().as_secs_f64(),
        cpu / hops,
        hops / counts.turns as f64,
        counts.sleeps as f64 / hops,
    );
    Ok(())
}
