//! The APIs that clients can use on a controller listener (KIP-919).

use corelog_base::config::BrokerConfig;
use corelog_base::types::{Principal, Session};
use corelog_wire::api_key::ApiKey;

/// The APIs with which a client logs in and checks the quorum.
const STATUS: [ApiKey; 5] = [
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::DescribeCluster,
    ApiKey::DescribeQuorum,
];

/// The other APIs of Kafka 4.4.0's controller listener, without those between nodes.
const ADMINISTRATION: [ApiKey; 24] = [
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::DescribeAcls,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::DescribeConfigs,
    ApiKey::AlterConfigs,
    ApiKey::CreatePartitions,
    ApiKey::CreateDelegationToken,
    ApiKey::RenewDelegationToken,
    ApiKey::ExpireDelegationToken,
    ApiKey::DescribeDelegationToken,
    ApiKey::ElectLeaders,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::AlterPartitionReassignments,
    ApiKey::ListPartitionReassignments,
    ApiKey::AlterClientQuotas,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::UpdateFeatures,
    ApiKey::UnregisterBroker,
    ApiKey::AddRaftVoter,
    ApiKey::RemoveRaftVoter,
    ApiKey::UnregisterController,
];

/// Returns whether the controller listener has the API.
pub(crate) fn has_api(api: ApiKey) -> bool {
    STATUS.contains(&api) || ADMINISTRATION.contains(&api)
}

/// Checks a request frame on the controller listener. An error closes the connection, as in Kafka.
pub(crate) fn check(config: &BrokerConfig, session: &Session, frame: &[u8]) -> Result<(), &'static str> {
    let api = frame.first_chunk().and_then(|key| ApiKey::from_key(i16::from_be_bytes(*key)));
    let Some(api) = api.filter(|api| has_api(*api)) else {
        return Err(
            "the API is not available on a controller listener; connect to a broker, or use bootstrap.controllers",
        );
    };

    // The operator relies on the secret to protect this port.
    if config.has_peer_secret() && session.principal == Principal::Anonymous && !STATUS.contains(&api) {
        return Err(
            "with corelog.peer.secret, anonymous clients of a controller listener can only describe the quorum",
        );
    }
    Ok(())
}
