//! Fixed-rate writer that periodically switches to a new producer with another compression.

use std::time::{Duration, Instant};

use corelog_client::driver::Driver;
use corelog_client::producer::EnqueueError;
use corelog_wire::record_batch::NewRecord;

use crate::REQUEST_TIMEOUT;
use crate::run_control::RunControl;
use crate::topic::{Topic, connect, now_ms};

const PRODUCER_LIFETIME: Duration = Duration::from_secs(45);

const LINGER: Duration = Duration::from_millis(20);

/// Limit on unacknowledged data, so that a CPU-starved broker does not build up a large backlog.
const BUFFER_BYTES: usize = 1 << 20;

/// Values are one to three times this size.
const VALUE_BYTES_MIN: usize = 200;

/// Produces until the run ends. Any failed delivery is an error.
pub(crate) fn write(control: &RunControl, address: &str, topic: &Topic) -> Result<(), String> {
    let mut written = 0;
    for compression in topic.compressions.iter().cycle() {
        if control.is_over() {
            break;
        }
        let mut driver = connect(address, |config| {
            config.producer.idempotent = true;
            config.producer.compression = *compression;
            config.producer.linger = LINGER;
            config.producer.buffer_bytes = BUFFER_BYTES;
            config.producer.delivery_timeout = REQUEST_TIMEOUT;
        })?;
        driver.client_mut().0.track_topic(topic.name);
        let began = Instant::now();
        while began.elapsed() < PRODUCER_LIFETIME && !control.is_over() {
            let due = (control.elapsed().as_secs_f64() * topic.records_per_second as f64) as u64;
            while written < due && try_produce(&mut driver, topic, written)? {
                written += 1;
            }
            driver.poll(LINGER);
            take_deliveries(&mut driver, topic)?;
        }
        drain(&mut driver, topic)?;
    }
    topic.finish();
    Ok(())
}

/// Queues record `number`. Returns false if the client cannot accept it yet.
fn try_produce(driver: &mut Driver, topic: &Topic, number: u64) -> Result<bool, String> {
    // Make the value partly compressible.
    let mut value = number.to_be_bytes().to_vec();
    value.extend([7; VALUE_BYTES_MIN / 2]);
    let mut random = fastrand::Rng::with_seed(number);
    value.extend((0..number as usize % (2 * VALUE_BYTES_MIN) + VALUE_BYTES_MIN / 2).map(|_| random.u8(..)));
    let key = (topic.keys > 0).then(|| (number % topic.keys).to_be_bytes());
    let key = key.as_ref().map(|key| &key[..]);
    let record = NewRecord { timestamp: now_ms(), key, value: Some(&value), ..Default::default() };
    let (client, now) = driver.client_mut();
    match client.produce(now, topic.name, Some(topic.partition(number)), &record, number) {
        Ok(()) => Ok(true),
        Err(EnqueueError::Full | EnqueueError::MetadataUnavailable) => Ok(false),
        Err(EnqueueError::UnknownPartition) => Err(format!("{} has lost partitions", topic.name)),
    }
}

fn take_deliveries(driver: &mut Driver, topic: &Topic) -> Result<(), String> {
    while let Some(delivery) = driver.client_mut().0.take_delivery() {
        delivery.result.map_err(|error| format!("produce to {} failed: {error}", topic.name))?;
        delivery.tokens.into_iter().for_each(|number| topic.acknowledge(number));
    }
    Ok(())
}

fn drain(driver: &mut Driver, topic: &Topic) -> Result<(), String> {
    driver.client_mut().0.set_flushing(true);
    let began = Instant::now();
    while !driver.client().is_drained() {
        if began.elapsed() > REQUEST_TIMEOUT {
            return Err(format!("{}: timed out waiting for acknowledgements", topic.name));
        }
        driver.poll(REQUEST_TIMEOUT);
        take_deliveries(driver, topic)?;
    }
    Ok(())
}
