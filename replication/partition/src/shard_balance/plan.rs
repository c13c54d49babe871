//! Evens out the load of shards with few moves, by repeatedly relieving the busiest one.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// Planning starts when the busiest shard has this share of the mean, in percent.
const START_PERCENT: u64 = 120;
/// It ends at this share. The difference keeps fluctuations from causing moves.
const STOP_PERCENT: u64 = 108;
/// A step must lower the peak by this share of it, in percent, or by half of the load that it moves. Otherwise fluctuations would move
/// a replica back and forth between nearly equal shards.
const GAIN_PERCENT_MIN: u64 = 10;
const STEPS_MAX: usize = 256;
/// The busiest replicas of each shard that are considered for an exchange.
const EXCHANGE_CANDIDATES_MAX: usize = 16;

/// A move from the busiest shard, possibly in exchange for a replica with less load.
#[derive(Clone, Copy)]
struct Step {
    /// The higher of the two shards' loads afterwards.
    peak: u64,
    to: usize,
    /// Indexes into the candidates of the two shards.
    sent: usize,
    returned: Option<usize>,
}

pub(super) fn is_imbalanced(totals: &[u64]) -> bool {
    let limit = share_of_mean(totals, START_PERCENT);
    totals.iter().any(|total| *total > limit)
}

fn share_of_mean(totals: &[u64], percent: u64) -> u64 {
    totals.iter().sum::<u64>() / totals.len() as u64 * percent / 100
}

/// Returns the busiest shard that needs relief and can get it, and the step. A single replica may keep a busier one as it is.
fn next_step<K>(totals: &[u64], candidates: &[Vec<(u64, K)>]) -> Option<(usize, Step)> {
    let limit = share_of_mean(totals, STOP_PERCENT);
    let mut shards: Vec<usize> = (0..totals.len()).filter(|shard| totals[*shard] > limit).collect();
    shards.sort_unstable_by_key(|shard| core::cmp::Reverse(totals[*shard]));

    let step = |from| best_move(totals, candidates, from).or_else(|| best_exchange(totals, candidates, from));
    shards.into_iter().find_map(|from| Some((from, step(from)?)))
}

/// Returns the new shard of each replica that should move. `candidates` has the replicas that may move for each shard, with their
/// loads, busiest first.
pub(super) fn plan<K: Copy + Ord>(mut totals: Vec<u64>, mut candidates: Vec<Vec<(u64, K)>>) -> Vec<(K, usize)> {
    // The first and the latest shard of each replica that has moved.
    let mut moved: BTreeMap<K, (usize, usize)> = BTreeMap::new();

    for _ in 0..STEPS_MAX {
        let Some((busiest, step)) = next_step(&totals, &candidates) else { break };

        let sent = (candidates[busiest].remove(step.sent), busiest, step.to);
        let returned = step.returned.map(|index| (candidates[step.to].remove(index), step.to, busiest));
        for ((load, key), from, to) in [Some(sent), returned].into_iter().flatten() {
            totals[from] -= load;
            totals[to] += load;
            let at = candidates[to].partition_point(|(other, _)| *other > load);
            candidates[to].insert(at, (load, key));
            moved.entry(key).or_insert((from, to)).1 = to;
        }
    }

    moved.into_iter().filter(|(_, (first, last))| first != last).map(|(key, (_, last))| (key, last)).collect()
}

/// Returns the higher load of two shards after `net` has passed between them, if that is worth moving the load `moved`.
fn peak_after(from: u64, to: u64, net: u64, moved: u64) -> Option<u64> {
    let peak = (from - net).max(to + net);
    let gain_min = (from * GAIN_PERCENT_MIN / 100).min(moved / 2);
    (peak + gain_min < from).then_some(peak)
}

fn best_move<K>(totals: &[u64], candidates: &[Vec<(u64, K)>], from: usize) -> Option<Step> {
    let to = (0..totals.len()).min_by_key(|shard| totals[*shard])?;
    let steps = candidates[from].iter().enumerate().filter_map(|(sent, (load, _))| {
        let peak = peak_after(totals[from], totals[to], *load, *load)?;
        Some(Step { peak, to, sent, returned: None })
    });
    steps.min_by_key(|step| step.peak)
}

fn best_exchange<K>(totals: &[u64], candidates: &[Vec<(u64, K)>], from: usize) -> Option<Step> {
    let mut best: Option<Step> = None;
    for to in (0..totals.len()).filter(|to| *to != from) {
        for (sent, (larger, _)) in candidates[from].iter().enumerate().take(EXCHANGE_CANDIDATES_MAX) {
            for (returned, (smaller, _)) in candidates[to].iter().enumerate().take(EXCHANGE_CANDIDATES_MAX) {
                let Some(net) = larger.checked_sub(*smaller) else { continue };
                let Some(peak) = peak_after(totals[from], totals[to], net, *larger) else { continue };
                if best.is_none_or(|best| peak < best.peak) {
                    best = Some(Step { peak, to, sent, returned: Some(returned) });
                }
            }
        }
    }
    best
}
