//! Single-core TCP throughput benchmark.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Instant;

use corelog_engine::runtime::bare::BareRing;
use corelog_perf::outcome::{Outcome, Traffic};
use corelog_perf::{Error, Result};

use super::{CpuMeter, MachineLimits, pin_to_core};

/// Parameters of one socket loop.
pub(super) struct Case {
    pub(super) name: &'static str,
    receives: bool,
    size: usize,
}

/// Typical sizes of Produce requests and Fetch responses.
pub(super) const CASES: &[Case] = &[
    Case { name: "machine, receiving 64 KiB", receives: true, size: 64 << 10 },
    Case { name: "machine, sending 1 MiB", receives: false, size: 1 << 20 },
];

pub(super) fn measure(limits: &MachineLimits, stop: &AtomicBool, case: &Case) -> Result<Outcome> {
    let to_error = |error: std::io::Error| Error::context(case.name, error);
    let listener = TcpListener::bind("127.0.0.1:0").map_err(to_error)?;
    let far = TcpStream::connect(listener.local_addr().map_err(to_error)?).map_err(to_error)?;
    let (near, _) = listener.accept().map_err(to_error)?;

    thread::scope(|threads| {
        let load = threads.spawn(|| {
            pin_to_core(limits.pin + 1);
            // Runs until the loop closes its socket. `shutdown` would not wake a sender blocked on a full buffer.
            let mut memory = vec![1; case.size];
            if case.receives {
                while (&far).write_all(&memory).is_ok() {}
            } else {
                while (&far).read(&mut memory).is_ok_and(|bytes| bytes > 0) {}
            }
        });
        let measured = threads.spawn(|| {
            pin_to_core(limits.pin);
            run(limits, stop, case, near)
        });

        let measured = measured.join().expect("loop thread panicked");
        load.join().expect("load thread panicked");
        measured
    })
}

fn run(limits: &MachineLimits, stop: &AtomicBool, case: &Case, socket: TcpStream) -> Result<Outcome> {
    let to_error = |error: std::io::Error| Error::context(case.name, error);
    let mut ring = BareRing::new(socket.into(), 1, case.size).map_err(to_error)?;
    let mut outcome = limits.outcome(case.name, if case.receives { "receive" } else { "send" }, case.size);

    let mut traffic = Traffic::default();
    let meter = CpuMeter::begin()?;
    let start_time = Instant::now();
    while limits.should_continue(start_time, stop) {
        if case.receives {
            ring.receive(0);
        } else {
            ring.send(0);
        }
        let (_, bytes) = ring.wait().map_err(to_error)?;
        if bytes == 0 {
            return Err(Error::Aborted(format!("{}: connection closed", case.name)));
        }
        traffic.records += 1;
        traffic.bytes += bytes as u64;
    }

    outcome.seconds = start_time.elapsed().as_secs_f64();
    outcome.cost = Some(meter.end()?);
    if case.receives {
        outcome.input = traffic;
    } else {
        outcome.output = traffic;
    }
    Ok(outcome)
}
