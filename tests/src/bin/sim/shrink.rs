//! Minimizes a failing run by removing clients and faults and shortening it.
//!
//! The minimized run may fail with a different violation.

use std::process::ExitCode;
use std::time::Duration;

use super::workers::{Order, run_one};

/// Shrinks a failing run and prints the command that replays it.
pub(crate) fn shrink(order: Order) -> ExitCode {
    let Some(mut violation) = run_one(&order).violation else {
        println!("nothing to shrink: the run passes");
        return ExitCode::SUCCESS;
    };
    let plan = order.plan();
    let mut numbers: Vec<usize> =
        plan.clients.iter().map(|(number, _)| *number).chain(plan.faults.iter().map(|(number, ..)| *number)).collect();
    let mut order = Order { length: Some(plan.length), ..order };
    let mut tries = 0;
    let mut fails = |smaller: Order, order: &mut Order, violation: &mut String| {
        tries += 1;
        let Some(why) = run_one(&smaller).violation else { return false };
        eprintln!("still fails: {}", smaller.command());
        (*order, *violation) = (smaller, why);
        true
    };
    let mut part = numbers.len().div_ceil(2);
    while part > 0 {
        for chunk in numbers.clone().chunks(part) {
            let mut smaller = order.clone();
            smaller.without.extend(chunk);
            if fails(smaller, &mut order, &mut violation) {
                numbers.retain(|number| !chunk.contains(number));
            }
        }
        part /= 2;
    }
    let mut step = order.length.unwrap_or_default() / 2;
    while step > Duration::from_millis(100) {
        let length = order.length.map(|length| length.saturating_sub(step));
        fails(Order { length, ..order.clone() }, &mut order, &mut violation);
        step /= 2;
    }
    println!("{violation}");
    println!("after {tries} tries, with {} clients and faults left: {}", numbers.len(), order.command());
    ExitCode::FAILURE
}
