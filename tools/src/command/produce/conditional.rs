//! `corelog produce --expected-offset`: conditional produce.

use corelog_client::admin;
use corelog_client::driver::Driver;
use corelog_wire::record_batch::NewRecord;
use corelog_wire::record_batch::conditional::{CONDITIONAL_CONFIG, EXPECTED_OFFSET_HEADER};

use super::{Produce, Session};
use crate::exit::Failure;
use crate::output::notice;
use crate::requests::topic_resource;

impl Produce {
    /// Checks that the offset identifies one position, and that the broker will not ignore it.
    pub(super) fn check_conditional(&self, driver: &mut Driver, partitions: usize) -> Result<(), Failure> {
        let topic = &self.topic;
        if partitions > 1 && self.partition.is_none() {
            return Err(Failure::new(format!(
                "topic {topic} has {partitions} partitions, so --expected-offset needs --partition"
            )));
        }

        let resource = topic_resource(topic);
        let call = admin::describe_configs(vec![resource], Some(vec![CONDITIONAL_CONFIG.to_owned()]), false);
        let failure = |error: &dyn std::fmt::Display| Failure::new(format!("cannot describe topic {topic}: {error}"));
        let response = driver.call(call).map_err(|error| failure(&error))?;

        for (_, result) in admin::decode_describe_configs(&response).map_err(|error| failure(&error))? {
            match result {
                Ok(configs) if configs.iter().any(|config| config.value.as_deref() == Some("true")) => {}
                Ok(_) => {
                    return Err(Failure::new(format!(
                        "--expected-offset needs {CONDITIONAL_CONFIG}=true on topic {topic}"
                    )));
                }
                // Producers need not have the DescribeConfigs permission.
                Err(error) => notice(format_args!("cannot check {CONDITIONAL_CONFIG} of topic {topic}: {error}")),
            }
        }
        Ok(())
    }

    /// Writes line `number`, counted from 1, only at its offset after `first`.
    ///
    /// Waits for the result. A line in flight after a refused one could get its offset after another producer's record.
    pub(super) fn submit_conditional(&self, session: &mut Session, record: &NewRecord<'_>, number: u64, first: i64) {
        let offset = first.saturating_add_unsigned(number - 1).to_string();
        let mut headers = record.headers.to_vec();
        headers.push((EXPECTED_OFFSET_HEADER.as_bytes(), Some(offset.as_bytes())));

        self.submit(session, &NewRecord { headers: &headers, ..*record }, number);
        session.drain();
    }
}
