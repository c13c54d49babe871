//! The replication state of partitions, for the command line and the console.

use std::collections::BTreeMap;

use corelog_wire::api::describe_configs::{BROKER_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::decoder::DecodeError;

use crate::admin::{self, PartitionDescription, Resource};
use crate::call::Call;
use crate::connection::Response;

const DEMOTIONS_KEY: &str = "corelog.demoted";
const MIN_ISR_KEY: &str = "min.insync.replicas";

/// The state of a partition, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionState {
    /// All replicas are in sync.
    InSync,
    /// A replica is out of sync, and writes succeed.
    UnderReplicated,
    /// So many replicas are out of sync that writes with `acks=all` fail.
    UnderMinIsr,
    /// There is no leader.
    Offline,
}

impl PartitionDescription {
    /// Returns the state. As in Kafka, the minimum ISR is capped at the replication factor, and replicas that a
    /// reassignment is adding do not count as missing.
    pub fn state(&self) -> PartitionState {
        let replication_factor = self.replicas.len().saturating_sub(self.adding);
        if self.leader.is_none() {
            PartitionState::Offline
        } else if self.isr.len() >= replication_factor {
            PartitionState::InSync
        } else if self.min_isr.is_some_and(|min_isr| self.isr.len() < min_isr) {
            PartitionState::UnderMinIsr
        } else {
            PartitionState::UnderReplicated
        }
    }
}

/// Builds a DescribeConfigs request for the `min.insync.replicas` of topics.
pub fn describe_min_isr(topics: impl IntoIterator<Item = String>) -> Call {
    let resources = topics.into_iter().map(|name| Resource { kind: TOPIC_RESOURCE, name });
    admin::describe_configs(resources.collect(), Some(vec![MIN_ISR_KEY.to_owned()]), false)
}

/// Requests the brokers that Corelog's controller has demoted. Other brokers respond with none.
pub fn describe_demotions() -> Call {
    let cluster = Resource { kind: BROKER_RESOURCE, name: String::new() };
    admin::describe_configs(vec![cluster], Some(vec![DEMOTIONS_KEY.to_owned()]), false)
}

/// Decodes the response to [`describe_demotions`] into the reason for each broker. It is empty without `DescribeConfigs` on the
/// cluster.
pub fn decode_demotions(response: &Response) -> Result<BTreeMap<i32, String>, DecodeError> {
    let mut found = BTreeMap::new();
    for setting in admin::decode_describe_configs(response)?.into_iter().flat_map(|(_, settings)| settings).flatten() {
        let broker = setting.name.strip_prefix(DEMOTIONS_KEY).and_then(|rest| rest.strip_prefix('.')?.parse().ok());
        if let (Some(broker), Some(reason)) = (broker, setting.value) {
            found.insert(broker, reason);
        }
    }
    Ok(found)
}

/// Decodes the response to [`describe_min_isr`]. Omits topics that are deleted or whose configs the client may not describe.
pub fn decode_min_isr(response: &Response) -> Result<BTreeMap<String, usize>, DecodeError> {
    let mut found = BTreeMap::new();
    for (resource, settings) in admin::decode_describe_configs(response)? {
        let setting = settings.into_iter().flatten().find(|setting| setting.name == MIN_ISR_KEY);
        if let Some(min_isr) = setting.and_then(|setting| setting.value?.parse().ok()) {
            found.insert(resource.name, min_isr);
        }
    }
    Ok(found)
}
