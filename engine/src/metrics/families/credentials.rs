//! Metrics of certificates, revocation lists and OAuth keys. A node without them lacks the families.

use std::fmt::Error;

use super::Families;
use crate::stats::CredentialStats;

pub(super) fn encode(stats: &CredentialStats, out: &mut Families<'_>) -> Result<(), Error> {
    let expiries = stats.tls.iter().map(|(listener, tls)| (listener, tls.certificate_expiry));
    let updates = stats.tls.iter().filter_map(|(listener, tls)| Some((listener, tls.crl_next_update?)));
    let jwks = stats.jwks.iter().map(|(listener, jwks)| (listener, u64::from(jwks.has_keys && jwks.is_current)));
    let families: [(_, _, Vec<_>); 3] = [
        (
            "corelog_tls_certificate_expiry_timestamp_seconds",
            "Unix time at which the listener's certificate, or an intermediate in its chain, expires.",
            expiries.collect(),
        ),
        (
            "corelog_tls_crl_next_update_timestamp_seconds",
            "Unix time at which the first of the listener's revocation lists is overdue.",
            updates.collect(),
        ),
        ("corelog_jwks_up", "1 if the last attempt to load the listener's OAuth keys returned some.", jwks.collect()),
    ];

    for (name, help, samples) in families.iter().filter(|(_, _, samples)| !samples.is_empty()) {
        let mut family = out.gauge(name, help)?;
        for (listener, value) in samples {
            family.sample(&[("listener", listener)], *value)?;
        }
    }
    Ok(())
}
