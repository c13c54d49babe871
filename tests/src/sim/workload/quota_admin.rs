//! Workload that changes the default client quotas and removes them before the liveness checks.

use std::time::Duration;

use corelog_client::call::{Call, CallId};
use corelog_wire::api::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntityData, EntryData, OpData,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::WorkloadContext;

/// Quota values in bytes per second.
const RATES: [Option<f64>; 4] = [None, Some(10_000.0), Some(40_000.0), Some(200_000.0)];

/// Maximum interval between quota changes.
const PAUSE_US_MAX: usize = 20_000_000;

/// Sends AlterClientQuotas requests.
pub struct QuotaAdmin {
    /// When to remove the quotas.
    until: Duration,
    next_at: Option<Duration>,
    /// The request in flight, and whether it is the last.
    call: Option<(CallId, bool)>,
}

impl QuotaAdmin {
    /// Creates a workload that sets quotas until virtual time `until`.
    pub fn new(until: Duration) -> Self {
        Self { until, next_at: Some(Duration::ZERO), call: None }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        (self.next_at.is_some() || self.call.is_some()).then(|| "quotas are still set".to_owned())
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some((id, is_last)) = self.call
            && let Some(result) = cx.client.take_response(id)
        {
            self.call = None;
            let error = result.ok().map(|response| {
                let response = response.decode::<AlterClientQuotasResponse<'_>>().ok();
                response.and_then(|response| Some(response.entries.first()?.error_code))
            });
            match error {
                Some(Some(ErrorCode::NONE)) if is_last => return,
                // Broken connections and a full metadata log are expected.
                None | Some(Some(ErrorCode::NONE | ErrorCode::THROTTLING_QUOTA_EXCEEDED)) => {}
                Some(error) => cx.history.fail(format!("AlterClientQuotas failed: {error:?}")),
            }
            let pause = Duration::from_micros(cx.random.below(PAUSE_US_MAX) as u64);
            self.next_at = Some((cx.now + pause).min(self.until).max(cx.now + Duration::from_millis(100)));
        }
        if self.next_at.take_if(|at| *at <= cx.now).is_some() {
            let is_last = cx.now >= self.until;
            let rates = ["producer_byte_rate", "consumer_byte_rate"].map(|key| {
                let rate = *cx.random.one_of(&RATES);
                (key, if is_last { None } else { rate })
            });
            self.call = Some((cx.client.call(cx.now, alter_quotas(rates)), is_last));
        }
    }
}

/// Builds a request that sets or removes the default client-id quotas.
fn alter_quotas(rates: [(&'static str, Option<f64>); 2]) -> Call {
    Call::new(ApiKey::AlterClientQuotas, move |header| {
        let entity = [EntityData { entity_type: "client-id", entity_name: None }];
        let ops = rates.map(|(key, rate)| OpData { key, value: rate.unwrap_or_default(), remove: rate.is_none() });
        let entries = [EntryData { entity: (&entity).into(), ops: (&ops).into() }];
        encode_request(header, &AlterClientQuotasRequest { entries: (&entries).into(), validate_only: false })
    })
}
