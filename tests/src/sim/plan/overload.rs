//! A node with the default write-back policy, whose disk is congested only while its heavy producers run.

use std::ops::Range;
use std::time::Duration;

use corelog_base::config::{MemoryBudget, WriteBackPolicy};
use corelog_base::types::Durability;
use corelog_client::producer::ProducerConfig;

use super::super::disk::RateLimit;
use super::super::history::ShutdownKind;
use super::super::random::Random;
use super::super::workload::ProducerPlan;
use super::steady::topic;
use super::{ClientPlan, Fault, LONG_TIMEOUT, NodePlan, Plan, SEGMENT_PATH, Target, Trigger, small_config};

const JOURNAL_FILE_BYTES: u64 = 512 << 10;
const MEMORY_BYTES: u64 = 8 << 20;
/// Enough to write the heavy load once, but not twice.
const RATE_LIMIT: RateLimit = RateLimit::shared(2_000_000, 3_000, 100_000);

/// Under heavy load, the disk stalls for this long once per period, like a volume that has used up its allowance.
const STALL: Duration = Duration::from_millis(40);
const STALL_PERIOD: Duration = Duration::from_millis(100);

/// The client numbers of the heavy producers.
const HEAVY_PRODUCERS: [usize; 2] = [0, 1];
/// Long enough for the scheduler to detect congestion, and for several write-back passes.
const HEAVY_PHASE: Duration = Duration::from_secs(6);
/// Long enough for recovery to write the replayed records at the rate limit, twice if it is interrupted.
const RECOVERY_PHASE: Duration = Duration::from_secs(8);
/// Long enough for the backlog to be copied. The 20 s before it can leave 34 MB. Each of the two logs may read all of that, and
/// it is written once, which takes 51 s at the rate limit. The reader and the light producers use the disk too.
const LIGHT_PHASE: Duration = Duration::from_secs(75);

impl Plan {
    /// Returns the plan of [`super::Scenario::Overload`]. The load is heavy until a crash, heavy again, light until
    /// the backlog is copied, and heavy until another crash. Durability probes cover the times in between.
    pub(super) fn overload(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0xa070);
        let mut config = small_config(JOURNAL_FILE_BYTES, &[]);
        config.memory = MemoryBudget::from_total(MEMORY_BYTES);
        config.write_back = WriteBackPolicy::Spare;

        let mut weak = topic("weak", ("corelog.durability", "write"));
        weak.rules.level = Durability::Write;

        let mut plan = Self::steady(seed);
        plan.nodes =
            vec![NodePlan { disk_rates: vec![RATE_LIMIT], ..NodePlan::single(config, 1, (SEGMENT_PATH, 200)) }];
        plan.topics = vec![topic("plain", ("cleanup.policy", "delete")), weak];
        plan.is_probed = true;
        plan.request_timeout = LONG_TIMEOUT;

        // The light producers keep appending to the logs whose backlog is being copied.
        let clients = vec![
            producer("plain", 14, 50..200),
            producer("weak", 40, 50..200),
            producer("plain", 700, 60..90),
            producer("weak", 700, 20..40),
            ClientPlan::Reader("plain".to_owned()),
        ];

        let first_crash = HEAVY_PHASE;
        let light_start = first_crash + RECOVERY_PHASE + HEAVY_PHASE;
        let light_end = light_start + LIGHT_PHASE;
        let mut faults = vec![(first_crash, Target::Node(0), crash(&mut random, Trigger::Now))];
        for number in HEAVY_PRODUCERS {
            faults.push((light_start, Target::Node(0), Fault::StallClient(number, LIGHT_PHASE)));
        }
        faults.push((light_end, Target::Node(0), crash(&mut random, Trigger::Backlog)));

        // The last crash waits for a backlog, which takes more than one phase with some seeds.
        for start in [Duration::ZERO, light_start - HEAVY_PHASE, light_end, light_end + HEAVY_PHASE] {
            for period in 1..HEAVY_PHASE.div_duration_f32(STALL_PERIOD) as u32 {
                faults.push((start + period * STALL_PERIOD, Target::Node(0), Fault::StallDisk(STALL)));
            }
        }

        plan.length = light_end + 2 * HEAVY_PHASE;
        plan.set_workload(clients, faults);
        plan
    }
}

fn crash(random: &mut Random, trigger: Trigger) -> Fault {
    let end = *random.one_of(&[ShutdownKind::PowerCut, ShutdownKind::PowerCut, ShutdownKind::Killed]);
    let recovery_power_cuts = random.below(2) as u32;
    Fault::Restart { end, shards: 1, downtime: Duration::from_millis(50), recovery_power_cuts, trigger }
}

/// Returns a producer with `burst` records of about 140 bytes at a time.
pub(super) fn producer(topic: &str, interval_ms: u64, burst: Range<usize>) -> ClientPlan {
    let plan = ProducerPlan {
        topic: topic.to_owned(),
        interval: Duration::from_millis(interval_ms),
        burst,
        keys: 0,
        is_idempotent: true,
        padding_bytes: 0,
        is_committed_on_ack: true,
    };
    let config =
        ProducerConfig { idempotent: true, linger: Duration::ZERO, buffer_bytes: 200_000, ..ProducerConfig::default() };
    ClientPlan::Producer(plan, config)
}
