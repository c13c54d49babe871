//! Random workloads on healthy, fast machines, where request latency is bounded.

use std::time::Duration;

use super::{ClientPlan, DiskPlan, LONG_TIMEOUT, Plan};

/// Well below the default commit timeout of 5 s, and the 3 s after which the command line reports a stall.
const LATENCY_MAX: Duration = Duration::from_secs(1);

impl Plan {
    /// Removes all faults, slow disks and throttles, and bounds the latency of requests.
    pub fn fault_free(mut self) -> Self {
        self.faults.clear();
        self.disk = DiskPlan::Healthy;
        self.fault_rates.clear();
        for node in &mut self.nodes {
            node.disk_slowdown = ("", 1);
        }
        self.clients.retain(|(_, client)| !matches!(client, ClientPlan::QuotaAdmin));

        // A client that gives up would hide a late response.
        self.request_timeout = LONG_TIMEOUT;
        self.latency_max = Some(LATENCY_MAX);
        self
    }
}
