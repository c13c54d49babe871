//! Reads what is written: at the tail all the time, from the beginning again and again, and as a group whose members come
//! and go. Nobody may miss a record that was acknowledged.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use corelog_client::consumer::{Fetched, Position, ReadError, ReadEvent};
use corelog_client::driver::Driver;
use corelog_client::group_member::{GroupConfig, GroupEvent};
use corelog_client::offsets::offsets;
use corelog_wire::record_batch::Record;

use crate::ANSWER_MAX;
use crate::run_control::Course;
use crate::topic::{Progress, Topic, connect, number};

/// The longest turn.
const TURN_MAX: Duration = Duration::from_millis(200);

/// The time between two readings from the beginning.
const REST: Duration = Duration::from_secs(15);

/// Reads a topic from its first record to its last one, as it is written.
pub(crate) fn follow(course: &Course, address: &str, topic: &Topic) -> Result<Progress, String> {
    let mut driver = connect(address, |_| {})?;
    for partition in 0..topic.partitions {
        driver.client_mut().0.assign(topic.name, partition as i32, Position::Beginning);
    }
    let mut progress = Progress::from_first(topic, false);
    while !topic.is_finished() || !progress.has_seen(&topic.acknowledged()) {
        if course.is_given_up() {
            return Err(format!("what was written last to {} is not read in time", topic.name));
        }
        match driver.client_mut().0.take_read() {
            None => driver.turn(TURN_MAX),
            Some(ReadEvent::Fetched(fetched)) => see(&fetched, topic, &mut progress)?,
            Some(ReadEvent::Failed { partition, error: ReadError::OutOfRange(_), .. }) => {
                progress.overtake(partition);
                driver.client_mut().0.assign(topic.name, partition, Position::Beginning);
            }
            Some(ReadEvent::Failed { error, .. }) => return Err(format!("{}: {error}", topic.name)),
        }
    }
    Ok(progress)
}

fn see(fetched: &Fetched, topic: &Topic, progress: &mut Progress) -> Result<(), String> {
    each(fetched, |record| progress.see(topic, fetched.partition, record.value))
}

/// Shows every record to `visit` until it has a complaint.
pub(crate) fn each(fetched: &Fetched, mut visit: impl FnMut(&Record<'_>) -> Result<(), String>) -> Result<(), String> {
    let seen = fetched.records(|record| match visit(record) {
        Ok(()) => ControlFlow::Continue(()),
        Err(complaint) => ControlFlow::Break(complaint),
    });
    match seen.map_err(|fault| format!("{}, partition {}: {fault}", fetched.topic, fetched.partition))? {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(complaint) => Err(complaint),
    }
}

/// Reads all that topics hold, again and again, each time over a new connection; once more when nothing more is written.
pub(crate) fn read_again(course: &Course, address: &str, topics: &[&Topic]) -> Result<(), String> {
    while course.pause(REST) {
        topics.iter().try_for_each(|topic| read_all(address, topic))?;
    }
    for topic in topics {
        while !topic.finishes_within(TURN_MAX) {
            if course.is_given_up() {
                return Err(format!("{} is still written", topic.name));
            }
        }
        read_all(address, topic)?;
    }
    Ok(())
}

/// Reads from the beginning to where the end is now. No number may be left out; of a compacted topic the last one of each key
/// must be there.
fn read_all(address: &str, topic: &Topic) -> Result<(), String> {
    let acknowledged = topic.acknowledged();
    let mut driver = connect(address, |_| {})?;
    let partitions: Vec<i32> = (0..topic.partitions as i32).collect();
    let ends = offsets(&mut driver, topic.name, &partitions, Position::End, true, ANSWER_MAX);
    let mut ends = ends.map_err(|error| format!("{}: {error}", topic.name))?;
    for partition in &partitions {
        driver.client_mut().0.assign(topic.name, *partition, Position::Beginning);
    }
    let mut progress = Progress::from_anywhere(topic);
    let mut last_of_key = BTreeMap::new();
    let began = Instant::now();
    while !ends.is_empty() {
        if began.elapsed() > ANSWER_MAX {
            return Err(format!("{} cannot be read to its end in time", topic.name));
        }
        match driver.client_mut().0.take_read() {
            None => driver.turn(TURN_MAX),
            Some(ReadEvent::Fetched(fetched)) => {
                match topic.keys {
                    0 => see(&fetched, topic, &mut progress)?,
                    keys => each(&fetched, |record| {
                        let number = number(record.value).ok_or("a record that nobody wrote")?;
                        last_of_key.insert(number % keys, number + 1);
                        Ok(())
                    })?,
                }
                if ends.get(&fetched.partition).is_some_and(|end| fetched.next >= *end) {
                    ends.remove(&fetched.partition);
                }
            }
            Some(ReadEvent::Failed { partition, error: ReadError::OutOfRange(_), .. }) => {
                progress.overtake(partition);
                driver.client_mut().0.assign(topic.name, partition, Position::Beginning);
            }
            Some(ReadEvent::Failed { error, .. }) => return Err(format!("{}: {error}", topic.name)),
        }
    }
    let keys = acknowledged.iter().zip(0..topic.keys);
    match keys.filter(|(behind, key)| last_of_key.get(key).copied().unwrap_or(0) < **behind).last() {
        None => Ok(()),
        Some((behind, key)) => Err(format!("{}: key {key} has lost number {}", topic.name, behind - 1)),
    }
}

/// Is a member of a group for a while, then leaves it or vanishes, and comes back. Together the members miss nothing.
pub(crate) fn take_part(
    course: &Course,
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
        let (began, stay) = (Instant::now(), Duration::from_secs(15 + 7 * member));
        while began.elapsed() < stay && !is_done() {
            if course.is_given_up() {
                return Err(format!("the group does not read {} to its end in time", topic.name));
            }
            work(&mut driver, topic, progress)?;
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

/// Reads what there is as a member, or waits for it.
fn work(driver: &mut Driver, topic: &Topic, progress: &Mutex<Progress>) -> Result<(), String> {
    while let Some(event) = driver.client_mut().0.take_group_event() {
        match event {
            GroupEvent::Failed(error) => return Err(format!("a member is none any more: {error}")),
            GroupEvent::OutOfRange(_, partition, _) => {
                progress.lock().unwrap_or_else(PoisonError::into_inner).overtake(partition);
            }
            _ => {}
        }
    }
    match driver.client_mut().0.take_read() {
        None => driver.turn(TURN_MAX),
        Some(ReadEvent::Failed { error, .. }) => return Err(format!("{}: {error}", topic.name)),
        Some(ReadEvent::Fetched(fetched)) => {
            see(&fetched, topic, &mut progress.lock().unwrap_or_else(PoisonError::into_inner))?;
            driver.client_mut().0.consumed(topic.name, fetched.partition, fetched.next, fetched.leader_epoch);
        }
    }
    Ok(())
}

/// Commits and says farewell.
pub(crate) fn leave(driver: &mut Driver) {
    let (client, now) = driver.client_mut();
    client.leave_group(now, ANSWER_MAX);
    driver.until(ANSWER_MAX, |client| client.is_out_of_group().then_some(()));
}
