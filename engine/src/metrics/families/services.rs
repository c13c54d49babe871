//! Metrics of the schema registry and the HTTP gateway. A node without them lacks the families.

use std::fmt::Error;

use corelog_http::Metric;

use super::Families;
use crate::stats::ServiceStats;

pub(super) fn encode(services: &[ServiceStats], out: &mut Families<'_>) -> Result<(), Error> {
    if services.is_empty() {
        return Ok(());
    }

    let mut family = out.counter("corelog_http_responses", "Responses of a REST service, by HTTP status.")?;
    for service in services {
        for (status, count) in &service.requests.by_status {
            family.sample(&[("service", service.label), ("status", &status.to_string())], *count)?;
        }
    }

    let help = "Time from the head of a request until its response is ready.";
    let mut family = out.histogram("corelog_http_request_seconds", help)?;
    for service in services {
        family.sample(&[("service", service.label), ("kind", "read")], &service.requests.reads)?;
        family.sample(&[("service", service.label), ("kind", "write")], &service.requests.writes)?;
    }

    let mut family = out.gauge("corelog_http_connections", "Open connections of a REST service.")?;
    for service in services {
        family.sample(&[("service", service.label)], service.connections)?;
    }

    for metric in services.iter().flat_map(|service| &service.own) {
        let Metric { name, help, is_counter, value } = *metric;
        let mut family = if is_counter { out.counter(name, help)? } else { out.gauge(name, help)? };
        family.sample(&[], value)?;
    }
    Ok(())
}
