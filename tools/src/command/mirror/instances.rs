//! Divides the partitions among the instances of a mirror.
//!
//! The instances are the members of a consumer group of the target that subscribes to nothing. Each derives its share from
//! the list of members. Imports are idempotent, so shares may overlap while the lists differ, and nothing needs a lease.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use corelog_client::client::ClientConfig;
use corelog_client::driver::{Driver, random_id};
use corelog_client::group_member::{GroupConfig, GroupEvent};
use corelog_client::groups;
use corelog_client::log_copy::Partition;
use corelog_wire::partitioner::murmur2;

use super::remote::warn_if_lasting;
use crate::interrupt::Interrupt;

/// The default of `group.min.session.timeout.ms`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(6);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The part of the work that this instance does. The default is all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    rank: usize,
    pub(super) instances: usize,
}

impl Default for Share {
    fn default() -> Self {
        Self { rank: 0, instances: 1 }
    }
}

impl Share {
    /// Returns whether this instance copies topics, configs, ACLs and group offsets.
    pub(super) fn has_metadata(self) -> bool {
        self.rank == 0
    }

    pub(super) fn contains(self, partition: &Partition) -> bool {
        let first = murmur2(partition.topic.as_bytes()) as usize;
        first.wrapping_add(partition.index as usize) % self.instances == self.rank
    }
}

/// Returns the group of the mirrors that have this source cluster and selection of topics.
pub(super) fn group_id(source_cluster: &str, included: &[String], excluded: &[String]) -> String {
    let selection = format!("{} {}", included.join(","), excluded.join(","));
    format!("corelog-mirror-{source_cluster}-{:08x}", murmur2(selection.as_bytes()))
}

/// Starts a thread that keeps `share` up to date. It is a member only while `can_copy` is set, so that the others take over
/// from an instance that has lost the source. At an interrupt, it leaves the group and ends.
pub(super) fn join(
    target: ClientConfig,
    group: Arc<str>,
    share: Arc<Mutex<Share>>,
    can_copy: Arc<AtomicBool>,
    interrupt: Interrupt,
) -> JoinHandle<()> {
    std::thread::spawn(move || {
        let publish = |new| *share.lock().expect("a panic aborts the command") = new;
        let started = Instant::now();
        let is_wanted = || can_copy.load(Ordering::Relaxed) && !interrupt.is_set();
        while !interrupt.is_set() {
            if is_wanted()
                && let Err(reason) = take_part(&target, &group, publish, is_wanted)
            {
                warn_if_lasting(
                    started,
                    &format!("target: cannot share the partitions through group {group}: {reason}"),
                );
            }
            publish(Share::default());
            std::thread::sleep(HEARTBEAT_INTERVAL);
        }
    })
}

/// Runs one membership, until it fails or is no longer wanted.
fn take_part(
    target: &ClientConfig,
    group: &Arc<str>,
    publish: impl Fn(Share),
    is_wanted: impl Fn() -> bool,
) -> Result<(), String> {
    let client_id = format!("corelog-mirror-{:x}", random_id());
    let mut driver = Driver::new(ClientConfig { client_id: client_id.clone(), ..target.clone() });
    driver.client_mut().0.join_group(GroupConfig {
        session_timeout: SESSION_TIMEOUT,
        rebalance_timeout: SESSION_TIMEOUT,
        heartbeat_interval: HEARTBEAT_INTERVAL,
        commit_interval: None,
        ..GroupConfig::new(group, Vec::new())
    });

    while is_wanted() {
        if let Some(GroupEvent::Failed(error)) = driver.until(HEARTBEAT_INTERVAL, |client| client.take_group_event()) {
            return Err(error.to_string());
        }

        let call = |coordinator| groups::describe_group(coordinator, group.clone());
        let error = |it: &Option<groups::GroupDescription>| it.as_ref().map(|it| it.error).unwrap_or_default();
        let described =
            groups::call_coordinator(&mut driver, group, SESSION_TIMEOUT, call, groups::decode_describe_group, error);

        // An instance that cannot tell whether others are running copies everything.
        let members = described.ok().flatten().map(|it| it.members).unwrap_or_default();
        let rank = members.iter().position(|member| member.client_id == client_id);
        publish(rank.map(|rank| Share { rank, instances: members.len() }).unwrap_or_default());
    }

    let (client, now) = driver.client_mut();
    client.leave_group(now, HEARTBEAT_INTERVAL);
    driver.until(HEARTBEAT_INTERVAL, |client| client.is_out_of_group().then_some(()));
    Ok(())
}
