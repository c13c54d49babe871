//! The cluster id that an operator chooses, as with `kafka-storage format --cluster-id`.
//!
//! Kafka accepts any text, and many deployments have the one of a tutorial. So it cannot tell two clusters apart, and nodes
//! identify their cluster by 16 bytes that are partly random:
//!
//! | bytes | with a chosen id | without |
//! |---|---|---|
//! | 0 | [`CHOSEN`] | random, below 128 |
//! | 1 to 7 | the start of the text's SHA-256 digest | random |
//! | 8 to 15 | random | random |
//!
//! Clients see the text, or else these bytes in base64.

use alloc::string::{String, ToString};

use corelog_metadata::ids::ClusterId;
use corelog_wire::sasl::scram::ScramHash;

use super::BrokerConfig;
use super::keys::optional;
use crate::config::ConfigKey;
use crate::config::key::keys;

/// The key that `--cluster-id` and `CLUSTER_ID` set.
pub const CLUSTER_ID_KEY: &str = "corelog.cluster.id";

/// The first byte of an id that was derived from a chosen one.
const CHOSEN: u8 = 0xff;
/// Length of the part that depends on the chosen id.
const PREFIX_BYTES: usize = 8;
const TEXT_BYTES_MAX: usize = 255;

/// The cluster was founded with a chosen id, which this node does not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterIdError {
    /// No id is configured.
    #[error("the cluster was founded with a cluster id; give this node the same, with CLUSTER_ID or --cluster-id")]
    Missing,
    /// This other id is configured.
    #[error(
        "inconsistent cluster id: the cluster of the data directory or of the seeds was not founded with the id {0}; \
         correct CLUSTER_ID or --cluster-id"
    )]
    Inconsistent(String),
}

fn prefix(text: &str) -> [u8; PREFIX_BYTES] {
    let mut prefix = [CHOSEN; PREFIX_BYTES];
    prefix[1..].copy_from_slice(&ScramHash::Sha256.digest(text.as_bytes()).expose()[..PREFIX_BYTES - 1]);
    prefix
}

/// The cluster id that the operator has chosen, if any.
#[derive(Clone, Debug, Default)]
pub struct ClusterIdConfig {
    /// `corelog.cluster.id`, unless it is unset or empty.
    pub chosen: Option<String>,
}

impl ClusterIdConfig {
    /// Returns the id with which this node would found a cluster. The first byte of `random` must be below 128.
    #[must_use]
    pub fn generate(&self, mut random: [u8; 16]) -> ClusterId {
        assert!(random[0] < 128, "the other values of the first byte are reserved");
        if let Some(text) = &self.chosen {
            random[..PREFIX_BYTES].copy_from_slice(&prefix(text));
        }
        ClusterId(random)
    }

    /// Returns the id that clients see for the cluster `id`. One that was founded without a chosen id keeps its random one.
    ///
    /// # Errors
    /// Fails if the cluster was founded with another id than the configured one.
    pub fn public(&self, id: ClusterId) -> Result<String, ClusterIdError> {
        match self.chosen.clone() {
            _ if id.0[0] != CHOSEN => Ok(id.to_string()),
            Some(text) if id.0.starts_with(&prefix(&text)) => Ok(text),
            Some(text) => Err(ClusterIdError::Inconsistent(text)),
            None => Err(ClusterIdError::Missing),
        }
    }
}

pub(super) const CLUSTER_ID_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    CLUSTER_ID_KEY, Text => None,
        "Id of a new cluster, the same on all nodes (`--cluster-id`, `CLUSTER_ID`). By default it is random.",
        |config, value| {
            if value.text().len() > TEXT_BYTES_MAX || value.text().contains(char::is_control) {
                return Err(alloc::format!("must be one line of at most {TEXT_BYTES_MAX} bytes").into());
            }
            config.cluster_id.chosen = optional(value);
        };
};

#[cfg(test)]
mod tests {
    use super::*;

    fn config(id: &str) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        config.set(CLUSTER_ID_KEY, id).unwrap();
        config
    }

    #[test]
    fn clusters_with_one_chosen_id_differ() {
        let [first, second] = [[1; 16], [2; 16]].map(|random| config("orders").cluster_id.generate(random));
        assert_ne!(first, second);
        for id in [first, second] {
            assert_eq!(config("orders").cluster_id.public(id).unwrap(), "orders");
            assert_eq!(config("other").cluster_id.public(id), Err(ClusterIdError::Inconsistent("other".into())));
            assert_eq!(config("").cluster_id.public(id), Err(ClusterIdError::Missing));
        }
    }

    #[test]
    fn derivation_is_stable() {
        // The digest of "abc" is in FIPS 180-2.
        assert_eq!(prefix("abc"), [0xff, 0xba, 0x78, 0x16, 0xbf, 0x8f, 0x01, 0xcf]);
    }

    #[test]
    fn random_id_is_kept() {
        let id = config("").cluster_id.generate([7; 16]);
        assert_eq!(config("orders").cluster_id.public(id).unwrap(), "BwcHBwcHBwcHBwcHBwcHBw");
    }
}
