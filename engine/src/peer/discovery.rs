//! Decides from the seeds' responses whether a starting node founds a cluster, joins one, waits or must not start.
//!
//! Once all of its seeds have responded without a cluster id, a node nominates the lowest controller id among them and
//! itself. It founds the cluster only if it and all its seeds nominate it. Nodes that have a seed in common therefore
//! never found two clusters, even if their seed lists differ.

use corelog_replication::ids::{BrokerId, ClusterId};
use corelog_shard::config::Endpoint;

use super::handshake::{HandshakeError, Hello};

/// A seed and its response to a probe.
pub(super) type Probe = (Endpoint, Result<Hello, HandshakeError>);

/// The result of one round of probes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Found a new cluster.
    Found,
    /// Join, or return to, this cluster.
    Join(ClusterId),
    /// Probe again.
    Wait { founder: Option<BrokerId>, reason: String },
}

/// A conflict with the seeds that prevents startup.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The data directory belongs to another cluster than all reachable seeds.
    #[error(
        "the data directory belongs to cluster {own}, but seed {seed} to cluster {other}; correct --seeds, or use an \
         empty --data-dir to join that cluster"
    )]
    ForeignCluster {
        /// The cluster id of the data directory.
        own: ClusterId,
        /// A seed of another cluster.
        seed: Endpoint,
        /// Its cluster id.
        other: ClusterId,
    },
    /// The seeds of a new node do not agree on the cluster id.
    #[error("seeds {0} and {1} belong to different clusters; correct --seeds")]
    SeveralClusters(Endpoint, Endpoint),
    /// A seed is another process with this node's id.
    #[error("node id {0} is in use by the running node at {1}; choose another --node-id")]
    DuplicateNode(BrokerId, Endpoint),
}

/// Evaluates one round of probes. `probes` must not include the node itself.
pub(super) fn decide(local: &Hello, probes: &[Probe]) -> Result<Decision, DiscoveryError> {
    let responses = || probes.iter().filter_map(|(seed, result)| Some((seed, result.as_ref().ok()?)));
    let clusters = || responses().filter_map(|(seed, hello)| Some((seed, hello.cluster_id?)));
    let is_foreign = |hello: &Hello| local.cluster_id.is_some() && hello.cluster_id != local.cluster_id;
    if let Some((seed, _)) = responses().find(|(_, hello)| hello.node == local.node && !is_foreign(hello)) {
        return Err(DiscoveryError::DuplicateNode(local.node, seed.clone()));
    }
    match (local.cluster_id, clusters().next()) {
        (Some(own), Some((seed, other))) if clusters().all(|(_, id)| id != own) => {
            return Err(DiscoveryError::ForeignCluster { own, seed: seed.clone(), other });
        }
        (Some(own), _) => return Ok(Decision::Join(own)),
        (None, Some((seed, id))) => {
            return match clusters().find(|(_, other)| *other != id) {
                Some((other, _)) => Err(DiscoveryError::SeveralClusters(seed.clone(), other.clone())),
                None => Ok(Decision::Join(id)),
            };
        }
        (None, None) => {}
    }
    let failure = |(seed, result): &Probe| result.as_ref().err().map(|error| format!("{seed} ({error})"));
    let failures: Vec<_> = probes.iter().filter_map(failure).collect();
    if !failures.is_empty() {
        let reason = format!("a new cluster forms once all seeds respond; waiting for {}", failures.join(", "));
        return Ok(Decision::Wait { founder: None, reason });
    }
    let nodes = responses().map(|(_, hello)| hello).chain([local]);
    let founder = nodes.filter(|hello| hello.is_controller).map(|hello| hello.node).min();
    let reason = match (founder, responses().find(|(_, hello)| hello.founder != founder)) {
        (None, _) => "no seed has the controller role".to_owned(),
        (Some(node), _) if node != local.node => format!("waiting for node {node} to found the cluster"),
        (Some(_), Some((seed, _))) => format!("waiting for {seed}, which is still probing or has different seeds"),
        (Some(_), None) => return Ok(Decision::Found),
    };
    Ok(Decision::Wait { founder, reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::handshake::tests::hello;
    use std::io::ErrorKind;

    fn new_node(node: i32) -> Hello {
        Hello { cluster_id: None, ..hello(node) }
    }

    /// Runs one round in which `None` is a seed that does not respond.
    fn round(local: Hello, seeds: &[Option<Hello>]) -> Result<Decision, String> {
        let probe = |(port, seed): (u16, &Option<Hello>)| {
            (Endpoint { host: "h".into(), port }, seed.ok_or(HandshakeError::Io(ErrorKind::TimedOut.into())))
        };
        decide(&local, &(1..).zip(seeds).map(probe).collect::<Vec<_>>()).map_err(|error| error.to_string())
    }

    #[test]
    fn joins_as_soon_as_one_seed_has_a_cluster() {
        let join = Ok(Decision::Join(ClusterId([7; 16])));
        assert_eq!(round(new_node(1), &[None, Some(new_node(2)), Some(hello(3))]), join);
        assert_eq!(round(hello(1), &[None, Some(new_node(2))]), join);
        assert_eq!(round(new_node(1), &[]), Ok(Decision::Found));
        let waiting = round(new_node(1), &[Some(Hello { founder: Some(BrokerId(1)), ..new_node(2) }), None]);
        assert!(matches!(waiting, Ok(Decision::Wait { founder: None, reason }) if reason.contains("h:2 (timed out)")));
    }

    #[test]
    fn conflicts_prevent_startup() {
        let foreign = Some(Hello { cluster_id: Some(ClusterId([8; 16])), ..hello(3) });
        assert!(round(hello(1), &[None, foreign]).unwrap_err().contains("but seed h:2 to cluster"));
        assert!(round(hello(1), &[foreign, Some(hello(2))]).is_ok());
        assert!(round(new_node(1), &[foreign, Some(hello(2))]).unwrap_err().contains("different clusters"));
        assert!(round(new_node(2), &[Some(hello(2))]).unwrap_err().contains("node id 2 is in use"));
    }

    /// Tries all seed lists and role assignments of three nodes. Founders never reveal their cluster id here, which is
    /// the worst case.
    #[test]
    fn nodes_with_a_common_seed_elect_at_most_one_founder() {
        for case in 0..1_u32 << 12 {
            let seeds = |node: usize| (case >> (3 * node) & 7) | 1 << node;
            let mut nodes = [0, 1, 2].map(|id| Hello { is_controller: case >> (9 + id) & 1 == 1, ..new_node(id) });
            let mut founders = Vec::new();
            for node in (0..3).cycle().take(9) {
                let others = (0..3).filter(|other| *other != node && seeds(node) >> other & 1 == 1);
                match round(nodes[node], &others.map(|other| Some(nodes[other])).collect::<Vec<_>>()).unwrap() {
                    Decision::Wait { founder, .. } => nodes[node].founder = founder,
                    Decision::Found if !founders.contains(&node) => founders.push(node),
                    Decision::Found => {}
                    Decision::Join(_) => panic!("no node has a cluster id"),
                }
            }
            for (index, first) in founders.iter().enumerate() {
                assert!(founders[..index].iter().all(|second| seeds(*first) & seeds(*second) == 0), "{case:#o}");
            }
            if (0..3).all(|node| seeds(node) == 7) {
                assert_eq!(founders, Vec::from_iter(nodes.iter().position(|node| node.is_controller)), "{case:#o}");
            }
        }
    }
}
