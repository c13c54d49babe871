//! Churn of short-lived topics, groups and connections.

use std::io::Write;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use corelog_client::consumer::ReadEvent;
use corelog_client::group_member::GroupConfig;
use corelog_tests::harness::client::Client;
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::record_batch::NewRecord;

use crate::REQUEST_TIMEOUT;
use crate::reader::{for_each_record, leave};
use crate::run_control::RunControl;
use crate::topic::{connect, create, delete, now_ms};

/// The time between two topics.
const TOPIC_PAUSE: Duration = Duration::from_secs(5);

/// The time between two connections.
const CONNECTION_PAUSE: Duration = Duration::from_millis(100);

/// Records per short-lived topic.
const RECORDS: u64 = 300;

/// Repeatedly creates, fills, consumes and deletes a topic. Returns the number of topics.
pub(crate) fn churn_topics(control: &RunControl, address: &str) -> Result<u64, String> {
    let mut topics = 0;
    while control.pause(TOPIC_PAUSE) {
        let name = format!("passing-{topics}");
        cycle_topic(address, &name).map_err(|error| format!("{name}: {error}"))?;
        topics += 1;
    }
    Ok(topics)
}

fn cycle_topic(address: &str, name: &str) -> Result<(), String> {
    let mut driver = connect(address, |_| {})?;
    create(&mut driver, name, 2, &[])?;
    let client = driver.client_mut().0;
    client.track_topic(name);
    client.join_group(GroupConfig::new(name, vec![name.to_owned()]));
    client.set_flushing(true);
    let mut written = 0;
    let mut acknowledged = 0;
    let mut read = 0;
    let began = Instant::now();
    while read < RECORDS || acknowledged < RECORDS {
        if began.elapsed() > REQUEST_TIMEOUT {
            return Err(format!("timed out with {acknowledged} of {RECORDS} records acknowledged and {read} read"));
        }
        let value = written.to_string();
        let record = NewRecord { timestamp: now_ms(), value: Some(value.as_bytes()), ..Default::default() };
        let (client, now) = driver.client_mut();
        if written < RECORDS && client.produce(now, name, Some((written % 2) as i32), &record, written).is_ok() {
            written += 1;
            continue;
        }
        while let Some(delivery) = client.take_delivery() {
            acknowledged += delivery.result.map(|_| delivery.tokens.len() as u64).map_err(|error| error.to_string())?;
        }
        match client.take_read() {
            None => driver.poll(REQUEST_TIMEOUT),
            Some(ReadEvent::Failed { error, .. }) => return Err(error.to_string()),
            Some(ReadEvent::Fetched(fetched)) => {
                for_each_record(&fetched, |_| {
                    read += 1;
                    Ok(())
                })?;
                client.mark_consumed(name, fetched.partition, fetched.next, fetched.leader_epoch);
            }
        }
    }
    leave(&mut driver);
    delete(&mut driver, name)
}

/// Repeatedly opens a connection and closes it unused, after a response, mid-frame or during a delayed fetch. Returns
/// the number of connections.
pub(crate) fn churn_connections(control: &RunControl, address: SocketAddr, quiet_topic: &str) -> Result<u64, String> {
    let mut connections = 0;
    while control.pause(CONNECTION_PAUSE) {
        cycle_connection(address, quiet_topic, connections % 4)
            .map_err(|error| format!("connection churn: {error}"))?;
        connections += 1;
    }
    Ok(connections)
}

fn cycle_connection(address: SocketAddr, quiet_topic: &str, close_mode: u64) -> std::io::Result<()> {
    let mut client = Client::connect(address)?;
    match close_mode {
        0 => {}
        1 => {
            client.send(0, &ApiVersionsRequest::default())?;
            client.receive()?;
        }
        // The start of a 64 KiB frame, for which the broker reserves memory.
        2 => client.stream().write_all(&[0, 1, 0, 0, 0, 3])?,
        _ => {
            client.send_fetch(quiet_topic, 0, 0, 1 << 20, 60_000)?;
        }
    }
    Ok(())
}
