//! Soak test consumers: tail readers, catch-up readers, a lagging reader and a group with membership churn.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use corelog_client::consumer::{Fetched, Position, ReadError, ReadEvent};
use corelog_client::driver::Driver;
use corelog_client::group_member::{GroupConfig, GroupEvent};
use corelog_client::offsets::offsets;
use corelog_wire::record_batch::Record;

use crate::REQUEST_TIMEOUT;
use crate::run_control::RunControl;
use crate::topic::{Progress, Topic, connect, number};

const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// Interval between full reads.
const REREAD_INTERVAL: Duration = Duration::from_secs(15);

/// The pauses of the lagging reader in seconds. The tail cache covers about the first, and the others span faults.
const LAG_SECONDS: [u64; 3] = [20, 90, 240];

/// Reads a topic without retention, and pauses whenever it has caught up. At the end, reads all of it again. Returns the number
/// of records.
pub(crate) fn fall_behind_repeatedly(control: &RunControl, address: &str, topic: &Topic) -> Result<u64, String> {
    let mut driver = read_from_beginning(address, topic)?;
    let mut progress = Progress::from_first(topic, false);
    for seconds in LAG_SECONDS.into_iter().cycle() {
        let is_last = !control.pause(Duration::from_secs(seconds)) && topic.finishes_within(POLL_TIMEOUT);
        catch_up(control, &mut driver, topic, &mut progress)?;
        if is_last || control.is_aborted() {
            break;
        }
    }

    let mut again = Progress::from_first(topic, false);
    catch_up(control, &mut read_from_beginning(address, topic)?, topic, &mut again)?;
    Ok(again.records)
}

/// Reads the records that are acknowledged by now. None may have been deleted.
fn catch_up(control: &RunControl, driver: &mut Driver, topic: &Topic, progress: &mut Progress) -> Result<(), String> {
    let acknowledged = topic.acknowledged();
    let began = Instant::now();
    while !progress.has_seen(&acknowledged) {
        if control.is_aborted() || began.elapsed() > REQUEST_TIMEOUT {
            return Err(format!("{}: lagging reader did not catch up", topic.name));
        }
        match driver.client_mut().0.take_read() {
            None => driver.poll(POLL_TIMEOUT),
            Some(ReadEvent::Fetched(fetched)) => check_records(&fetched, topic, progress)?,
            Some(ReadEvent::Failed { error, .. }) => return Err(format!("{}: {error}", topic.name)),
        }
    }
    Ok(())
}

fn read_from_beginning(address: &str, topic: &Topic) -> Result<Driver, String> {
    let mut driver = connect(address, |_| {})?;
    for partition in 0..topic.partitions {
        driver.client_mut().0.assign(topic.name, partition as i32, Position::Beginning);
    }
    Ok(driver)
}

/// Reads a topic from its first record to its last one, as it is written.
pub(crate) fn follow(control: &RunControl, address: &str, topic: &Topic) -> Result<Progress, String> {
    let mut driver = read_from_beginning(address, topic)?;
    let mut progress = Progress::from_first(topic, false);
    while !topic.is_finished() || !progress.has_seen(&topic.acknowledged()) {
        if control.is_aborted() {
            return Err(format!("{}: tail reader timed out", topic.name));
        }
        match driver.client_mut().0.take_read() {
            None => driver.poll(POLL_TIMEOUT),
            Some(ReadEvent::Fetched(fetched)) => check_records(&fetched, topic, &mut progress)?,
            Some(ReadEvent::Failed { partition, error: ReadError::OutOfRange(_), .. }) => {
                progress.skip_deleted(partition);
                driver.client_mut().0.assign(topic.name, partition, Position::Beginning);
            }
            Some(ReadEvent::Failed { error, .. }) => return Err(format!("{}: {error}", topic.name)),
        }
    }
    Ok(progress)
}

fn check_records(fetched: &Fetched, topic: &Topic, progress: &mut Progress) -> Result<(), String> {
    for_each_record(fetched, |record| progress.observe(topic, fetched.partition, record.value))
}

/// Calls `visit` on each record, stopping at the first error.
pub(crate) fn for_each_record(
    fetched: &Fetched,
    mut visit: impl FnMut(&Record<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let seen = fetched.records(|record| match visit(record) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => ControlFlow::Break(error),
    });
    match seen.map_err(|fault| format!("{}, partition {}: {fault}", fetched.topic, fetched.partition))? {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error),
    }
}

/// Reads the topics in full on new connections, periodically and once more after the writers finish.
pub(crate) fn reread_periodically(control: &RunControl, address: &str, topics: &[&Topic]) -> Result<(), String> {
    while control.pause(REREAD_INTERVAL) {
        topics.iter().try_for_each(|topic| read_all(address, topic))?;
    }
    for topic in topics {
        while !topic.finishes_within(POLL_TIMEOUT) {
            if control.is_aborted() {
                return Err(format!("{}: writer did not finish", topic.name));
            }
        }
        read_all(address, topic)?;
    }
    Ok(())
}

/// Reads up to the current end offsets. Checks for gaps or, if the topic is compacted, for each key's latest record.
fn read_all(address: &str, topic: &Topic) -> Result<(), String> {
    let acknowledged = topic.acknowledged();
    let mut driver = connect(address, |_| {})?;
    let partitions: Vec<i32> = (0..topic.partitions as i32).collect();
    let ends = offsets(&mut driver, topic.name, &partitions, Position::End, true, REQUEST_TIMEOUT);
    let mut ends = ends.map_err(|error| format!("{}: {error}", topic.name))?;
    for partition in &partitions {
        driver.client_mut().0.assign(topic.name, *partition, Position::Beginning);
    }
    let mut progress = Progress::from_anywhere(topic);
    let mut last_of_key = BTreeMap::new();
    let began = Instant::now();
    while !ends.is_empty() {
        if began.elapsed() > REQUEST_TIMEOUT {
            return Err(format!("{}: full read timed out", topic.name));
        }
        match driver.client_mut().0.take_read() {
            None => driver.poll(POLL_TIMEOUT),
            Some(ReadEvent::Fetched(fetched)) => {
                match topic.keys {
                    0 => check_records(&fetched, topic, &mut progress)?,
                    keys => for_each_record(&fetched, |record| {
                        let number = number(record.value).ok_or("malformed record")?;
                        last_of_key.insert(number % keys, number + 1);
                        Ok(())
                    })?,
                }
                if ends.get(&fetched.partition).is_some_and(|end| fetched.next >= *end) {
                    ends.remove(&fetched.partition);
                }
            }
            Some(ReadEvent::Failed { partition, error: ReadError::OutOfRange(_), .. }) => {
                progress.skip_deleted(partition);
                driver.client_mut().0.assign(topic.name, partition, Position::Beginning);
            }
            Some(ReadEvent::Failed { error, .. }) => return Err(format!("{}: {error}", topic.name)),
        }
    }
    let keys = acknowledged.iter().zip(0..topic.keys);
    match keys.filter(|(acknowledged_end, key)| last_of_key.get(key).copied().unwrap_or(0) < **acknowledged_end).last()
    {
        None => Ok(()),
        Some((acknowledged_end, key)) => {
            Err(format!("{}: key {key} has lost number {}", topic.name, acknowledged_end - 1))
        }
    }
}

/// Repeatedly joins the group, consumes, and then leaves or disconnects. The group as a whole must miss nothing.
pub(crate) fn run_group_member(
    control: &RunControl,
    address: &str,
    topic: &Topic,
    progress: &Mutex<Progress>,
    member: u64,
) -> Result<(), String> {
    let is_done = || {
        let progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
        topic.is_finished() && progress.has_seen(&topic.acknowledged())
    };
    for round in 0.. {
        let mut driver = connect(address, |_| {})?;
        let mut config = GroupConfig::new("workers", vec![topic.name.to_owned()]);
        config.session_timeout = Duration::from_secs(6);
        config.heartbeat_interval = Duration::from_secs(1);
        config.commit_interval = Some(Duration::from_secs(1));
        driver.client_mut().0.join_group(config);
        let began = Instant::now();
        let lifetime = Duration::from_secs(15 + 7 * member);
        while began.elapsed() < lifetime && !is_done() {
            if control.is_aborted() {
                return Err(format!("{}: consumer group timed out", topic.name));
            }
            poll_member(&mut driver, topic, progress)?;
        }
        if round % 3 != 2 {
            leave(&mut driver);
        }
        if is_done() {
            break;
        }
    }
    Ok(())
}

/// Handles group events and at most one fetch result.
fn poll_member(driver: &mut Driver, topic: &Topic, progress: &Mutex<Progress>) -> Result<(), String> {
    while let Some(event) = driver.client_mut().0.take_group_event() {
        match event {
            GroupEvent::Failed(error) => return Err(format!("group member failed: {error}")),
            GroupEvent::OutOfRange(_, partition, _) => {
                progress.lock().unwrap_or_else(PoisonError::into_inner).skip_deleted(partition);
            }
            _ => {}
        }
    }
    match driver.client_mut().0.take_read() {
        None => driver.poll(POLL_TIMEOUT),
        Some(ReadEvent::Failed { error, .. }) => return Err(format!("{}: {error}", topic.name)),
        Some(ReadEvent::Fetched(fetched)) => {
            check_records(&fetched, topic, &mut progress.lock().unwrap_or_else(PoisonError::into_inner))?;
            driver.client_mut().0.mark_consumed(topic.name, fetched.partition, fetched.next, fetched.leader_epoch);
        }
    }
    Ok(())
}

/// Commits offsets and leaves the group.
pub(crate) fn leave(driver: &mut Driver) {
    let (client, now) = driver.client_mut();
    client.leave_group(now, REQUEST_TIMEOUT);
    driver.until(REQUEST_TIMEOUT, |client| client.is_out_of_group().then_some(()));
}
