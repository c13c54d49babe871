//! Client quota metrics, named after the types, attributes and tags of Kafka's MBeans.

use std::collections::BTreeMap;
use std::fmt::Error;

use corelog_base::metrics::{QuotaKind, QuotaStats};
use corelog_wire::printable::printable;

use super::Families;
use crate::metrics::aggregator::Page;

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    // The shards tell each other their usage, so all have about the same entries.
    let mut omitted = page.snapshots().map(|(_, reactor)| reactor.shard.quotas_omitted).max().unwrap_or(0);
    for kind in QuotaKind::ALL {
        let mut quotas = merge(page, kind);
        omitted = omitted.max(QuotaStats::limit(&mut quotas));
        if quotas.is_empty() {
            continue;
        }

        let (mbean, attribute, help) = match kind {
            QuotaKind::Produce => ("produce", "byte_rate", "Bytes per second that count for producer_byte_rate."),
            QuotaKind::Fetch => ("fetch", "byte_rate", "Bytes per second that count for consumer_byte_rate."),
            QuotaKind::Request => ("request", "request_time", "Percent of a core that counts for request_percentage."),
            QuotaKind::Mutation => ("controllermutation", "mutation_rate", "Partitions created or deleted per second."),
        };
        let mut gauge = |attribute: &str, help: &str, value: fn(&QuotaStats) -> f64| {
            let name = format!("kafka_server_{mbean}_{attribute}");
            let mut family = out.gauge(&name, help)?;
            quotas
                .iter()
                .try_for_each(|it| family.sample_f64(&[("user", &it.user), ("client_id", &it.client_id)], value(it)))
        };
        gauge(attribute, help, |it| it.rate)?;
        gauge("throttle_time", "Mean delay of the recently throttled responses in milliseconds.", |it| it.throttle_ms)?;
    }
    out.gauge("corelog_quotas_omitted", "Quotas in use that the cardinality limit omits.")?.sample(&[], omitted as u64)
}

/// Returns one entry for each pair of labels, with the greatest values that any shard has.
fn merge(page: &Page, kind: QuotaKind) -> Vec<QuotaStats> {
    let mut merged = BTreeMap::<_, (f64, f64)>::new();
    for stats in page.snapshots().flat_map(|(_, reactor)| &reactor.shard.quotas[kind as usize]) {
        let (rate, throttle_ms) = merged.entry((printable(&stats.user), printable(&stats.client_id))).or_default();
        *rate = rate.max(stats.rate);
        *throttle_ms = throttle_ms.max(stats.throttle_ms);
    }
    let entry = |((user, client_id), (rate, throttle_ms))| QuotaStats { user, client_id, rate, throttle_ms };
    merged.into_iter().map(entry).collect()
}
