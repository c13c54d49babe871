//! One fault per minute, on one node at a time.

use std::thread;
use std::time::Duration;

use corelog_tests::harness::cluster::Cluster;
use nix::sys::signal::Signal;
use procfs::process::Process;

use crate::latency::Latencies;
use crate::run_control::RunControl;

/// The node that is sampled. It is only ever paused, since a restart would hide a leak.
pub(crate) const SAMPLED_NODE: i32 = 1;

const INTERVAL: Duration = Duration::from_secs(55);
/// Longer than a broker's session, so that the node is fenced.
const LENGTH: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Stop,
    Pause,
}

const ROTATION: [(Fault, i32); 6] = [
    (Fault::Kill, 2),
    (Fault::Stop, 3),
    (Fault::Pause, SAMPLED_NODE),
    (Fault::Kill, 3),
    (Fault::Stop, 2),
    (Fault::Pause, 3),
];

/// Injects faults until the run ends, and prints the maximum latency between each and the next. Returns their number.
pub(crate) fn inject(control: &RunControl, cluster: &mut Cluster, latencies: &Latencies) -> Result<u64, String> {
    // Latencies during the start of the load are not due to a fault.
    control.pause(INTERVAL);
    latencies.take_max();

    let mut faults = 0;
    for (fault, id) in ROTATION.into_iter().cycle() {
        if control.is_over() {
            break;
        }

        let node = cluster.node_mut(id);
        if !Process::new(node.process_id() as i32).is_ok_and(|process| process.is_alive()) {
            return Err(format!("node {id} has exited by itself"));
        }
        match fault {
            Fault::Kill => node.kill(),
            Fault::Stop if node.stop().success() => {}
            Fault::Stop => return Err(format!("node {id} did not stop cleanly")),
            Fault::Pause => node.signal(Signal::SIGSTOP),
        }

        thread::sleep(LENGTH);
        match fault {
            Fault::Kill | Fault::Stop => node.try_restart().map_err(|error| format!("node {id}: {error:?}"))?,
            Fault::Pause => node.signal(Signal::SIGCONT),
        }
        faults += 1;

        // The node's return moves leaders too, so the interval belongs to this fault.
        if control.pause(INTERVAL) {
            match latencies.take_max() {
                Some(max) => println!("{fault:?} of node {id}: maximum latency {} ms", max.as_millis()),
                None => println!("{fault:?} of node {id}: no record was acknowledged"),
            }
        }
    }
    Ok(faults)
}
