//! Decides from the seeds' responses whether a starting node founds a cluster, joins one, waits or must not start.
//!
//! This module has no I/O or clock. Every address of a seed's name is probed. Finding no cluster proves nothing, because
//! a name may lack nodes that are starting or down, and a load balancer may return the node to itself. So a node founds
//! a cluster only if enough nodes, all without a cluster, nominate it: see [`Evidence`].
//!
//! Invariants:
//! - A node nominates the lowest controller id that it has seen, so its nomination only decreases.
//! - It withdraws a nomination only after the nominee has nominated another node, and so can no longer found a cluster.
//!
//! Two founders therefore have no supporter in common, however the seeds differ between nodes and over time. A supporter
//! that restarts or loses its disk can still be part of a second majority of static voters. The two clusters then have
//! different [`FoundingId`]s, and refuse each other.
//!
//! A founder does not start as the only voter, or the others would depend on it. It starts with all static voters, or else with
//! two of its supporters, its *co-founders*. It stores the cluster only once another node has joined. A founder with static voters
//! can commit nothing without a majority of them, so its supporters may give up on it when it falls silent.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use corelog_base::config::{ClusterConfig, Endpoint};
use corelog_metadata::ids::{BrokerId, ClusterId};
use corelog_metadata::limits::QUORUM_MEMBERS_MAX;

use super::handshake::{FoundingId, Hello};

/// Nodes that found a cluster if the configuration does not give their number: a majority of up to five.
const UNCOUNTED_NODES_MIN: usize = 3;
/// Time for which a node that would found a cluster alone waits for the members of an existing one to connect. It covers
/// their longest back-off, and one retransmission of a connection request.
const SOLE_FOUNDER_WAIT: Duration = Duration::from_millis(1_500);
/// Time for which a majority of the static voters waits for the others. One of those may be the only one with a cluster.
const MAJORITY_WAIT: Duration = Duration::from_secs(5);

/// The result of probing one address.
#[derive(Clone, Debug)]
pub(super) enum Response {
    /// The address led to this process.
    Local,
    Node(Hello),
    /// The reason why there is no response, or none yet.
    Failed(String),
}

/// The addresses of one seed and their responses, or the reason why it has no addresses.
pub(super) type SeedProbes = Result<BTreeMap<SocketAddr, Response>, String>;

/// The input of one decision.
pub(super) struct Round<'a> {
    /// This node's hello.
    pub(super) local: Hello,
    /// One entry for each of [`Discovery::seeds`].
    pub(super) probes: &'a [SeedProbes],
    /// The cluster of a node that has connected to this one by its node id, and so has it as a member.
    pub(super) member_of: Option<(ClusterId, FoundingId)>,
    /// Whether every lookup and probe has ended.
    pub(super) is_complete: bool,
    /// Time since the node began to accept connections.
    pub(super) elapsed: Duration,
}

impl Round<'_> {
    /// Returns whether another node has joined this node's cluster.
    pub(super) fn is_cluster_shared(&self) -> bool {
        let own = self.local.cluster();
        own.is_some() && self.hellos().any(|hello| hello.node != self.local.node && hello.cluster() == own)
    }

    /// Iterates over the hellos of this node and of those that have responded.
    fn hellos(&self) -> impl Iterator<Item = &Hello> {
        let responses = self.probes.iter().flatten().flat_map(BTreeMap::values);
        let others = responses.filter_map(|response| match response {
            Response::Node(hello) => Some(hello),
            Response::Local | Response::Failed(_) => None,
        });
        others.chain([&self.local])
    }
}

/// The result of one round of probes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Found a new cluster.
    Found,
    /// Join, or return to, this cluster.
    Join(ClusterId, FoundingId),
    /// Probe again, for this reason.
    Wait(String),
}

/// A conflict with the seeds that prevents startup.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The data directory belongs to another cluster than all reachable seeds.
    #[error(
        "the data directory belongs to cluster {own}, but seed {seed} to cluster {other}; these internal ids differ between \
         clusters that were founded separately, even with the same --cluster-id. Nothing was deleted. Correct --seeds, or use \
         another, empty --data-dir to join that cluster"
    )]
    ForeignCluster {
        /// The cluster id of the data directory.
        own: ClusterId,
        /// A seed of another cluster.
        seed: String,
        /// Its cluster id.
        other: ClusterId,
    },
    /// The data directory belongs to another founding of the cluster than all reachable seeds.
    #[error(
        "the data directory and seed {0} have the same cluster id, but belong to clusters that were founded separately; \
         nothing was deleted. To keep this node's data, stop the other cluster's nodes and empty their data directories. \
         To join that cluster, use an empty --data-dir"
    )]
    ForeignFounding(String),
    /// The seeds of a new node do not agree on the cluster id.
    #[error("seeds {0} and {1} belong to different clusters; correct --seeds")]
    SeveralClusters(String, String),
    /// A seed is another process with this node's id.
    #[error("node id {0} is in use by the running node at {1}; choose another --node-id")]
    DuplicateNode(BrokerId, String),
}

/// The nodes whose nominations show that no cluster exists yet.
enum Evidence {
    /// These controllers, from `controller.quorum.voters`. After [`MAJORITY_WAIT`], a majority of them.
    Voters(Vec<BrokerId>),
    /// This many controllers, from `corelog.peer.initial.voters`.
    VoterCount(usize),
    /// [`UNCOUNTED_NODES_MIN`] nodes in one round. Fewer suffice if the seeds list them one by one.
    Seeds,
}

/// The state of a starting node between rounds of probes.
pub(super) struct Discovery {
    seeds: Vec<Endpoint>,
    /// The seeds that the configuration shows to be this node's own address.
    own_seeds: usize,
    evidence: Evidence,
    /// The latest hello of every other node. A load balancer reveals them one at a time.
    nodes: BTreeMap<BrokerId, Hello>,
    /// The first node that each seed led to, by the seed's index.
    first_nodes: BTreeMap<usize, BrokerId>,
    /// Whether a seed has led to different nodes.
    has_shared_seed: bool,
    nominee: Option<BrokerId>,
    /// The value of [`Round::elapsed`] when the nominee last responded.
    nominee_seen_at: Duration,
}

impl Discovery {
    pub(super) fn new(config: &ClusterConfig) -> Self {
        let mut seeds: Vec<Endpoint> = Vec::new();
        for seed in &config.seeds {
            if !seeds.contains(seed) {
                seeds.push(seed.clone());
            }
        }
        let evidence = match config.initial_voters {
            _ if !config.static_voters.is_empty() => Evidence::Voters(config.static_voters.clone()),
            Some(count) => Evidence::VoterCount(count),
            None => Evidence::Seeds,
        };
        Self {
            own_seeds: seeds.iter().filter(|seed| is_own_address(config, seed)).count(),
            seeds,
            evidence,
            nodes: BTreeMap::new(),
            first_nodes: BTreeMap::new(),
            has_shared_seed: false,
            nominee: None,
            nominee_seen_at: Duration::ZERO,
        }
    }

    /// Returns the seeds to probe.
    pub(super) fn seeds(&self) -> &[Endpoint] {
        &self.seeds
    }

    /// Returns the node that this one expects to found the cluster. Its hellos must carry it after each round.
    pub(super) fn nominee(&self) -> Option<BrokerId> {
        self.nominee
    }

    /// Evaluates one round of probes, which may be incomplete.
    pub(super) fn handle_round(&mut self, round: &Round<'_>) -> Result<Decision, DiscoveryError> {
        assert_eq!(round.probes.len(), self.seeds.len(), "one entry for each seed");
        if let Some((cluster, founding)) = self.find_cluster(round)?.or(round.member_of) {
            return Ok(Decision::Join(cluster, founding));
        }

        self.record(round);
        if let Some(voters) = self.majority(round) {
            self.withdraw_if_silent(round);

            // A voter that has fallen silent must not become the nominee.
            self.nodes.retain(|id, _| voters.contains(id) || Some(*id) == self.nominee);
            self.nominate(round);
            return Ok(self.missing_support(round, voters).map_or(Decision::Found, Decision::Wait));
        }

        let failures = self.failures(round);
        if !failures.is_empty() {
            let failures = failures.join(", ");
            let required = match self.evidence {
                Evidence::Voters(_) => "a majority of the voters responds",
                Evidence::VoterCount(_) | Evidence::Seeds => "all seeds respond",
            };
            return Ok(Decision::Wait(format!("a new cluster forms once {required}; waiting for {failures}")));
        }

        self.nominate(round);
        Ok(self.obstacle(round).map_or(Decision::Found, Decision::Wait))
    }

    /// Returns the cluster of the data directory or of the seeds.
    fn find_cluster(&self, round: &Round<'_>) -> Result<Option<(ClusterId, FoundingId)>, DiscoveryError> {
        let local = &round.local;
        let mut clusters = Vec::new();
        for (seed, probes) in self.seeds.iter().zip(round.probes) {
            for (address, response) in probes.iter().flatten() {
                let Response::Node(hello) = response else { continue };
                let endpoint = describe(seed, probes, address);
                let is_foreign = local.cluster_id.is_some() && hello.cluster() != local.cluster();
                if hello.node == local.node && !is_foreign {
                    return Err(DiscoveryError::DuplicateNode(local.node, endpoint));
                }
                clusters.extend(hello.cluster().map(|id| (endpoint, id)));
            }
        }

        let Some((seed, first)) = clusters.first().cloned() else { return Ok(local.cluster()) };
        match local.cluster() {
            Some(own) if clusters.iter().any(|(_, id)| *id == own) => Ok(Some(own)),
            Some((own, _)) if own == first.0 => Err(DiscoveryError::ForeignFounding(seed)),
            Some((own, _)) => Err(DiscoveryError::ForeignCluster { own, seed, other: first.0 }),
            None => match clusters.into_iter().find(|(_, id)| *id != first) {
                Some((other, _)) => Err(DiscoveryError::SeveralClusters(seed, other)),
                None => Ok(Some(first)),
            },
        }
    }

    fn record(&mut self, round: &Round<'_>) {
        if round.hellos().any(|hello| Some(hello.node) == self.nominee) {
            self.nominee_seen_at = round.elapsed;
        }

        for (index, probes) in round.probes.iter().enumerate() {
            for (_, response) in probes.iter().flatten() {
                let node = match response {
                    Response::Local => round.local.node,
                    Response::Node(hello) => {
                        self.nodes.insert(hello.node, *hello);
                        hello.node
                    }
                    Response::Failed(_) => continue,
                };
                self.has_shared_seed |= *self.first_nodes.entry(index).or_insert(node) != node;
            }
        }
    }

    /// Returns the static voters that have responded in this round, if they are a majority that need wait no longer.
    fn majority(&self, round: &Round<'_>) -> Option<BTreeSet<BrokerId>> {
        let Evidence::Voters(voters) = &self.evidence else { return None };
        if !round.is_complete || round.elapsed < MAJORITY_WAIT {
            return None;
        }

        let controllers = round.hellos().filter(|hello| hello.is_controller).map(|hello| hello.node);
        let present: BTreeSet<_> = controllers.filter(|node| voters.contains(node)).collect();
        if 2 * present.len() > voters.len() { Some(present) } else { None }
    }

    /// Lists the addresses that may hide a member of an existing cluster.
    fn failures(&self, round: &Round<'_>) -> Vec<String> {
        let mut failures = Vec::new();
        for (seed, probes) in self.seeds.iter().zip(round.probes) {
            match probes {
                Err(reason) => failures.push(format!("{seed} ({reason})")),
                Ok(responses) if self.has_responded(responses) => {}
                Ok(responses) => {
                    for (address, response) in responses {
                        if let Response::Failed(reason) = response {
                            failures.push(format!("{} ({reason})", describe(seed, probes, address)));
                        }
                    }
                }
            }
        }
        failures
    }

    /// Returns whether enough addresses of one seed have responded.
    fn has_responded(&self, responses: &BTreeMap<SocketAddr, Response>) -> bool {
        let is_failed = |response: &Response| matches!(response, Response::Failed(_));
        let silent_max = match self.evidence {
            // The voters themselves are required, so other addresses of their hosts may stay silent.
            Evidence::Voters(_) => usize::MAX,
            // As many silent nodes could be founding a cluster of their own.
            Evidence::VoterCount(count) => count.saturating_sub(1),
            Evidence::Seeds => 0,
        };

        // A node may have an IPv4 and an IPv6 address, and listen on only one of them.
        [false, true].into_iter().any(|is_ipv6| {
            let family = || responses.iter().filter(move |(address, _)| address.is_ipv6() == is_ipv6);
            let silent = family().filter(|(_, response)| is_failed(response)).count();
            silent < family().count() && silent <= silent_max
        })
    }

    /// Returns the static voters if `founder` would start with all of them as voters.
    fn joint_voters(&self, founder: &Hello) -> Option<&[BrokerId]> {
        let Evidence::Voters(voters) = &self.evidence else { return None };
        let is_joint = (2..=QUORUM_MEMBERS_MAX).contains(&voters.len()) && voters.contains(&founder.node);
        is_joint.then_some(voters)
    }

    /// Returns the co-founders of the cluster that `decision` is about. This node's hellos must carry them from then on.
    pub(super) fn co_founders(&self, round: &Round<'_>, decision: &Decision) -> Option<[BrokerId; 2]> {
        match decision {
            Decision::Found if !matches!(self.evidence, Evidence::Voters(_)) => {
                let is_eligible = |hello: &&Hello| hello.is_controller && hello.founder == self.nominee;
                let mut supporters = self.nodes.values().filter(is_eligible).map(|hello| hello.node);
                Some([supporters.next()?, supporters.next()?])
            }
            Decision::Join(id, founding) => {
                round.hellos().filter(|hello| hello.cluster() == Some((*id, *founding))).find_map(|it| it.co_founders)
            }
            Decision::Found | Decision::Wait(_) => None,
        }
    }

    /// Returns the initial voters if `decision` makes this node one of several. Otherwise it learns the voters from the log.
    pub(super) fn initial_voters(&self, round: &Round<'_>, decision: &Decision) -> Vec<BrokerId> {
        let nominee = self.nominee.and_then(|nominee| self.nodes.get(&nominee));
        let founder = match (decision, nominee) {
            (Decision::Found, _) => &round.local,
            // Each process draws its own founding id, so an older cluster, whose votes this node may have lost, has another.
            (Decision::Join(_, founding), Some(nominee)) if nominee.founding == *founding => nominee,
            (Decision::Join(..) | Decision::Wait(_), _) => return Vec::new(),
        };

        let voters = match self.co_founders(round, decision) {
            Some([second, third]) => vec![founder.node, second, third],
            None => self.joint_voters(founder).unwrap_or_default().to_vec(),
        };
        if round.local.is_controller && voters.contains(&round.local.node) { voters } else { Vec::new() }
    }

    fn withdraw_if_silent(&mut self, round: &Round<'_>) {
        let Some(nominee) = self.nominee.and_then(|nominee| self.nodes.get(&nominee)) else { return };
        if round.elapsed >= self.nominee_seen_at + MAJORITY_WAIT && self.joint_voters(nominee).is_some() {
            self.nominee = None;
        }
    }

    fn nominate(&mut self, round: &Round<'_>) {
        let local = &round.local;
        if let Some(nominee) = self.nominee
            && nominee != local.node
            && self.nodes[&nominee].founder.is_none_or(|other| other == nominee)
        {
            // The nominee may have counted this nomination, and be founding the cluster now.
            return;
        }
        let controllers = self.nodes.values().chain([local]).filter(|hello| hello.is_controller);
        self.nominee = controllers.map(|hello| hello.node).chain(self.nominee).min();
        self.nominee_seen_at = round.elapsed;
    }

    /// Returns the reason why this node cannot found the cluster now, although all seeds have responded.
    fn obstacle(&self, round: &Round<'_>) -> Option<String> {
        let local = &round.local;
        let mut supporters: BTreeSet<_> = round.hellos().map(|hello| hello.node).collect();

        let known = self.nodes.values().chain([local]);
        let controllers: BTreeSet<_> = known.filter(|hello| hello.is_controller).map(|hello| hello.node).collect();
        match &self.evidence {
            Evidence::Voters(voters) => {
                if let Some(voter) = voters.iter().find(|voter| !controllers.contains(voter)) {
                    return Some(format!("waiting for node {voter}, which controller.quorum.voters names"));
                }
                supporters.extend(voters);
            }
            Evidence::VoterCount(count) => {
                if controllers.len() < *count {
                    let found = controllers.len();
                    return Some(format!("found {found} of the {count} controllers in corelog.peer.initial.voters"));
                }
                supporters.extend(controllers);
            }
            Evidence::Seeds if supporters.len() < self.nodes_required() => {
                let reached = match supporters.len() {
                    1 => "this node",
                    _ => "this node and one other",
                };
                return Some(format!(
                    "the seeds lead only to {reached}, so a cluster may exist elsewhere; waiting for more nodes. To form \
                     a new cluster through these seeds, name its initial voters in controller.quorum.voters, or their \
                     number in corelog.peer.initial.voters (--initial-voters)"
                ));
            }
            Evidence::Seeds => {}
        }
        self.missing_support(round, supporters)
    }

    /// Returns the reason why this node cannot found the cluster, unless all `supporters` nominate it.
    fn missing_support(&self, round: &Round<'_>, mut supporters: BTreeSet<BrokerId>) -> Option<String> {
        let local = &round.local;
        match self.nominee {
            None => return Some("no seed has the controller role".to_owned()),
            Some(nominee) if nominee != local.node => {
                return Some(format!("waiting for node {nominee} to found the cluster"));
            }
            Some(_) => {}
        }
        supporters.remove(&local.node);
        if let Some(node) = supporters.iter().find(|node| self.nodes[*node].founder != self.nominee) {
            return Some(format!("waiting for node {node}, which is still probing or has different seeds"));
        }
        if supporters.is_empty() && round.elapsed < SOLE_FOUNDER_WAIT {
            return Some("waiting for the members of an existing cluster to connect".to_owned());
        }
        None
    }

    /// Returns how many nodes, including this one, make up [`Evidence::Seeds`].
    fn nodes_required(&self) -> usize {
        // Seeds that include the node's own address are a list of nodes. Others may be services or load balancers.
        let is_list_of_nodes = self.seeds.is_empty() || (self.own_seeds > 0 && !self.has_shared_seed);
        match is_list_of_nodes {
            true => (1 + self.seeds.len() - self.own_seeds).min(UNCOUNTED_NODES_MIN),
            false => UNCOUNTED_NODES_MIN,
        }
    }
}

/// Returns whether `seed` is an address that the node listens on or advertises. That a probe returns to the node does not
/// show this.
fn is_own_address(config: &ClusterConfig, seed: &Endpoint) -> bool {
    let host = |endpoint: &Endpoint| match endpoint.host.as_str() {
        "localhost" => "127.0.0.1".to_owned(),
        host => host.to_ascii_lowercase(),
    };
    let matches = |own: &Endpoint| own.port == seed.port && host(own) == host(seed);
    let listen = &config.peer_listen;
    let listens_everywhere = listen.host.is_empty() || listen.is_wildcard();
    matches(listen)
        || matches(&config.peer_advertised)
        || (listens_everywhere && seed.is_loopback() && seed.port == listen.port)
}

/// Names a probed address for the operator: as the seed, unless that has several.
fn describe(seed: &Endpoint, probes: &SeedProbes, address: &SocketAddr) -> String {
    match probes {
        Ok(responses) if responses.len() > 1 => format!("{seed} at {}", address.ip()),
        Ok(_) | Err(_) => seed.to_string(),
    }
}
