//! The end of `corelog consume --queue --exit`: the group has finished the records that existed at startup.
//!
//! An empty fetch does not show that. The broker also sends one while it loads the group's state or reads from a slow
//! disk, and while records are locked or wait for a redelivery.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_client::admin::{self, Resource};
use corelog_client::consumer::Position;
use corelog_client::driver::Driver;
use corelog_client::groups::call_coordinator;
use corelog_client::offsets::offsets;
use corelog_client::share::offsets::{ShareOffset, decode_describe, describe};
use corelog_wire::api::describe_configs::GROUP_RESOURCE;
use corelog_wire::error_code::ErrorCode;

use super::{Ends, PartitionCounts, with_topic};
use crate::exit::Failure;
use crate::output::notice;
use crate::requests::request;
use crate::stall::{StallAction, StallMonitor};

/// The least time between two requests for the group's offsets.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);

/// Decides when a share group has reached the end offsets.
pub(super) struct QueueEnd {
    group: Arc<str>,
    /// The end offsets at startup, at the group's isolation level.
    ends: Ends,
    /// Whether the group is known to start at the end of a partition for which it has no state.
    starts_at_end: bool,
    timeout: Duration,
    checked_at: Instant,
    /// The group's positions and the number of printed records at the last check. A change of either is progress.
    progress: (Vec<ShareOffset>, u64),
    stall_monitor: StallMonitor,
    is_reached: bool,
}

impl QueueEnd {
    /// Reads the end offsets of all partitions.
    pub(super) fn new(
        driver: &mut Driver,
        group: &str,
        counts: &PartitionCounts<'_>,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let configs = group_configs(driver, group)?;
        let has_config = |name: &str, value: &str| configs.get(name).is_some_and(|it| it.eq_ignore_ascii_case(value));

        let is_read_committed = has_config("share.isolation.level", "read_committed");
        let mut ends = Ends::new();
        for (topic, count) in counts {
            let partitions: Vec<_> = (0..*count as i32).collect();
            let offsets = offsets(driver, topic, &partitions, Position::End, is_read_committed, timeout)
                .map_err(|error| Failure::new(format!("cannot list offsets of topic {topic}: {error}")))?;
            ends.extend(with_topic(topic, offsets));
        }

        Ok(Self {
            group: group.into(),
            ends,
            starts_at_end: has_config("share.auto.offset.reset", "latest"),
            timeout,
            checked_at: Instant::now(),
            progress: (Vec::new(), 0),
            stall_monitor: StallMonitor::new(Some(timeout)),
            is_reached: false,
        })
    }

    pub(super) fn is_reached(&self) -> bool {
        self.is_reached
    }

    /// Asks the coordinator for the group's positions, if that is due. `printed` counts this member's records, and
    /// `is_idle` tells whether its recent fetches were empty.
    ///
    /// # Errors
    /// If the positions cannot be read, or if unfinished records remain and nothing has moved for the timeout.
    pub(super) fn check(&mut self, driver: &mut Driver, printed: u64, is_idle: bool) -> Result<(), Failure> {
        if self.is_reached || self.checked_at.elapsed() < CHECK_INTERVAL {
            return Ok(());
        }

        let positions = self.positions(driver)?;
        self.stall_monitor.advance(self.checked_at.elapsed());
        self.checked_at = Instant::now();

        let Some((topic, partition)) = self.unfinished_partition(&positions, is_idle) else {
            self.is_reached = true;
            return Ok(());
        };

        let progress = (positions, printed);
        let action = self.stall_monitor.check(progress == self.progress);
        self.progress = progress;

        let reason = format!(
            "group {} has not finished partition {partition} of topic {topic}, but no record is available",
            self.group
        );
        match action {
            StallAction::Continue => {}
            StallAction::Warn => notice(format_args!("{reason}; still trying")),
            StallAction::GiveUp => {
                return Err(Failure::new(format!("{reason}; timed out after {:?} (see --timeout)", self.timeout)));
            }
        }
        Ok(())
    }

    /// Returns the group's positions in the topics, ordered by topic and partition. Partitions without state are omitted.
    fn positions(&self, driver: &mut Driver) -> Result<Vec<ShareOffset>, Failure> {
        let group = &self.group;
        let call = |coordinator| describe(coordinator, group.clone());
        let (error, mut positions) = call_coordinator(driver, group, self.timeout, call, decode_describe, |it| it.0)
            .map_err(|error| Failure::new(format!("group {group}: {error}")))?;

        // The group does not exist until the first heartbeat.
        if !error.is_none() && !error.is_retriable() && error != ErrorCode::GROUP_ID_NOT_FOUND {
            return Err(Failure::new(format!("cannot fetch offsets of group {group}: {error}")));
        }

        positions
            .retain(|it| it.start_offset >= 0 && self.ends.contains_key(&(it.topic.as_str().into(), it.partition)));
        positions.sort_unstable_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));

        // The lag also grows with new records, which is not progress.
        for position in &mut positions {
            position.lag = position.lag.signum();
        }
        Ok(positions)
    }

    fn unfinished_partition(&self, positions: &[ShareOffset], is_idle: bool) -> Option<(Arc<str>, i32)> {
        for ((topic, partition), &end) in &self.ends {
            let is_finished =
                match positions.binary_search_by_key(&(&**topic, *partition), |it| (&it.topic, it.partition)) {
                    // Kafka's start offset trails by one acknowledgement, but its lag does not.
                    Ok(at) => positions[at].start_offset >= end || positions[at].lag == 0,
                    // Kafka stores no position before the first acknowledgement, so there may never be one.
                    Err(_) => is_idle && (self.starts_at_end || end == 0),
                };
            if !is_finished {
                return Some((topic.clone(), *partition));
            }
        }
        None
    }
}

/// Returns the group's configs, or none if the client may not describe them. The command then waits for more records
/// rather than fewer.
fn group_configs(driver: &mut Driver, group: &str) -> Result<BTreeMap<String, String>, Failure> {
    let call = admin::describe_configs(vec![Resource { kind: GROUP_RESOURCE, name: group.to_owned() }], None, false);
    let mut configs = BTreeMap::new();
    for (_, entries) in request(driver, call, admin::decode_describe_configs)? {
        for entry in entries.unwrap_or_default() {
            configs.insert(entry.name, entry.value.unwrap_or_default());
        }
    }
    Ok(configs)
}
