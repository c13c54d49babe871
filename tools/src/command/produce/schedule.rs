//! The options of `corelog produce` for topics with `corelog.schedule.target`.

use std::time::Duration;

use clap::Args;
use corelog_client::admin;
use corelog_client::driver::Driver;
use corelog_wire::partitioner::{PARTITIONER_CONFIG, Partitioner, Partitioners};
use corelog_wire::schedule::{DELIVER_AT_HEADER, ID_HEADER};

use crate::offset_spec::{ago, timestamp};
use crate::requests::topic_resource;

#[derive(Debug, Args)]
pub(super) struct ScheduleOptions {
    /// For a schedule: deliver at this time (Unix milliseconds, or 2026-01-31T12:00:00 in UTC)
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "delay")]
    deliver_at: Option<i64>,
    /// For a schedule: deliver this long after the line is read, such as 90s or 7d
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    delay: Option<Duration>,
    /// For a schedule: replace the pending record with this id and the same key; with --tombstones, an empty value
    /// cancels it
    #[arg(long, value_name = "ID")]
    pub(super) schedule_id: Option<String>,
}

impl ScheduleOptions {
    /// Returns the headers of a record that is produced at Unix time `now_ms`.
    pub(super) fn headers(&self, now_ms: i64) -> Vec<(String, String)> {
        let delayed_ms = self.delay.map(|delay| now_ms.saturating_add(delay.as_millis() as i64));
        let mut headers = Vec::new();
        if let Some(due_ms) = self.deliver_at.or(delayed_ms) {
            headers.push((DELIVER_AT_HEADER.to_owned(), due_ms.to_string()));
        }
        if let Some(id) = &self.schedule_id {
            headers.push((ID_HEADER.to_owned(), id.clone()));
        }
        headers
    }
}

/// Returns a partitioner that the config of `topic` names, if the client can read that.
pub(super) fn configured_partitioner(driver: &mut Driver, topic: &str) -> Option<Partitioner> {
    let resource = topic_resource(topic);
    let call = admin::describe_configs(vec![resource], Some(vec![PARTITIONER_CONFIG.to_owned()]), false);
    let response = driver.call(call).ok()?;
    let (_, configs) = admin::decode_describe_configs(&response).ok()?.pop()?;

    let names = configs.ok()?.pop()?.value?;
    Partitioners::named_in(&names).iter().next()
}

fn time(text: &str) -> Result<i64, &'static str> {
    timestamp(text).ok_or("expected Unix milliseconds, or a time in UTC such as 2026-01-31T12:00:00")
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    ago(text).ok_or("expected a duration such as 500ms, 90s or 7d")
}
