//! A node with the default placement policy, whose disk is congested only while its heavy producers run.

use std::ops::Range;
use std::time::Duration;

use corelog_base::config::{MemoryBudget, PlacementPolicy};
use corelog_base::types::Durability;
use corelog_client::producer::ProducerConfig;

use super::super::history::ShutdownKind;
use super::super::random::Random;
use super::super::workload::ProducerPlan;
use super::steady::topic;
use super::{ClientPlan, Fault, LONG_TIMEOUT, NodePlan, Plan, Target, Trigger, small_config};

const JOURNAL_FILE_BYTES: u64 = 512 << 10;
const MEMORY_BYTES: u64 = 8 << 20;

/// Under heavy load, the disk stalls for this long once per period, like a volume that has used up its allowance.
const STALL: Duration = Duration::from_millis(40);
const STALL_PERIOD: Duration = Duration::from_millis(100);

/// The client numbers of the heavy producers.
const HEAVY_PRODUCERS: [usize; 2] = [0, 1];
/// Long enough for the policy to detect congestion, and for segment files to be opened.
const HEAVY_PHASE: Duration = Duration::from_millis(2_500);
/// Longer than placement outlasts its cause.
const LIGHT_PHASE: Duration = Duration::from_secs(33);

impl Plan {
    /// Returns the plan of [`super::Scenario::AutoPlacement`]. The load is heavy until a crash, heavy again, light until
    /// placement has ended, and heavy until another crash. Durability probes cover the times in between.
    pub(super) fn auto_placement(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0xa070);
        let mut config = small_config(JOURNAL_FILE_BYTES, &[]);
        config.memory = MemoryBudget::from_total(MEMORY_BYTES);
        config.placement = PlacementPolicy::Auto;

        let mut weak = topic("weak", ("corelog.durability", "write"));
        weak.rules.level = Durability::Write;

        let mut plan = Self::steady(seed);
        plan.nodes = vec![NodePlan::single(config, 1, ("", 1))];
        plan.topics = vec![topic("plain", ("cleanup.policy", "delete")), weak];
        plan.is_probed = true;
        plan.request_timeout = LONG_TIMEOUT;

        // The bursts of the light producers are large enough to be placed, so placement ends while it is in use.
        let clients = vec![
            producer("plain", 20, 50..200),
            producer("weak", 40, 50..200),
            producer("plain", 700, 60..90),
            producer("weak", 700, 20..40),
            ClientPlan::Reader("plain".to_owned()),
        ];

        let first_crash = HEAVY_PHASE;
        let light_start = first_crash + HEAVY_PHASE;
        let second_crash = light_start + LIGHT_PHASE + HEAVY_PHASE;
        let mut faults = vec![(first_crash, Target::Node(0), crash(&mut random, 1))];
        for number in HEAVY_PRODUCERS {
            faults.push((light_start, Target::Node(0), Fault::StallClient(number, LIGHT_PHASE)));
        }
        let shards = 1 + random.below(2) as u32;
        faults.push((second_crash, Target::Node(0), crash(&mut random, shards)));

        for start in [Duration::ZERO, first_crash, second_crash - HEAVY_PHASE] {
            for period in 1..HEAVY_PHASE.div_duration_f32(STALL_PERIOD) as u32 {
                faults.push((start + period * STALL_PERIOD, Target::Node(0), Fault::StallDisk(STALL)));
            }
        }

        plan.length = second_crash + Duration::from_millis(500);
        plan.set_workload(clients, faults);
        plan
    }
}

fn crash(random: &mut Random, shards: u32) -> Fault {
    let end = *random.one_of(&[ShutdownKind::PowerCut, ShutdownKind::PowerCut, ShutdownKind::Killed]);
    let recovery_power_cuts = random.below(2) as u32;
    Fault::Restart { end, shards, downtime: Duration::from_millis(50), recovery_power_cuts, trigger: Trigger::Now }
}

/// Returns a producer with `burst` records of about 140 bytes at a time.
fn producer(topic: &str, interval_ms: u64, burst: Range<usize>) -> ClientPlan {
    let plan = ProducerPlan {
        topic: topic.to_owned(),
        interval: Duration::from_millis(interval_ms),
        burst,
        keys: 0,
        is_idempotent: true,
        is_committed_on_ack: true,
    };
    let config =
        ProducerConfig { idempotent: true, linger: Duration::ZERO, buffer_bytes: 200_000, ..ProducerConfig::default() };
    ClientPlan::Producer(plan, config)
}
