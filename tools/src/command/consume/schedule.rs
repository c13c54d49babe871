//! `corelog consume --not-due`, which reads a schedule.

use corelog_client::admin;
use corelog_client::driver::Driver;
use corelog_wire::record_batch::Record;
use corelog_wire::schedule::{ScheduleHeaders, Settings};

use crate::exit::Failure;
use crate::offset_spec::now_ms;
use crate::requests::topic_resource;

/// Selects the records of a schedule that are not due yet.
#[derive(Clone, Debug)]
pub(super) struct NotDue {
    delay_ms: i64,
}

impl NotDue {
    /// Reads the configuration of `topic`, which must be a schedule.
    pub(super) fn describe(driver: &mut Driver, topic: &str) -> Result<Self, Failure> {
        let failed = |reason: &dyn std::fmt::Display| Failure::new(format!("cannot describe topic {topic}: {reason}"));
        let resource = topic_resource(topic);
        let response = driver.call(admin::describe_configs(vec![resource], None, false)).map_err(|it| failed(&it))?;
        let described = admin::decode_describe_configs(&response).map_err(|error| failed(&error))?.pop();
        let (_, configs) = described.ok_or_else(|| failed(&"the response is empty"))?;
        let configs = configs.map_err(|error| failed(&error))?;

        match Settings::from_configs(configs.iter().map(|it| (it.name.as_str(), it.value.as_deref()))) {
            Some(settings) => Ok(Self { delay_ms: settings.delay_ms }),
            None => Err(Failure::new(format!("topic {topic} is not a schedule: it has no corelog.schedule.target"))),
        }
    }

    pub(super) fn matches(&self, record: &Record<'_>) -> bool {
        let Ok(headers) = ScheduleHeaders::parse(record.headers) else { return false };
        headers.is_cancellation(record) || headers.due_ms(record.timestamp, self.delay_ms) > now_ms()
    }
}
