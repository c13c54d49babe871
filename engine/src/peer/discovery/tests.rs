//! Single decisions, and a model of nodes that discover each other through changing names.

use std::net::{IpAddr, Ipv6Addr};

use fastrand::Rng;

use super::*;
use crate::peer::handshake::tests::hello;

const CLUSTER: ClusterId = ClusterId([7; 16]);
const FOUNDING: FoundingId = FoundingId(0);

fn new_node(node: i32) -> Hello {
    Hello { cluster_id: None, ..hello(node) }
}

/// Returns the response of a node without a cluster that nominates node 1.
fn supporter(node: i32) -> Response {
    Response::Node(Hello { founder: Some(BrokerId(1)), ..new_node(node) })
}

fn refused() -> Response {
    Response::Failed("refused".to_owned())
}

fn endpoint(host: &str) -> Endpoint {
    Endpoint { host: host.to_owned(), port: 9093 }
}

fn address(index: usize, is_ipv6: bool) -> SocketAddr {
    let ip: IpAddr = if is_ipv6 { Ipv6Addr::from_bits(index as u128).into() } else { [10, 0, 0, index as u8].into() };
    SocketAddr::new(ip, 9093)
}

/// Returns the configuration of a node that advertises `n<node>`.
fn config(node: usize, seeds: &[impl AsRef<str>]) -> ClusterConfig {
    ClusterConfig {
        peer_listen: endpoint("0.0.0.0"),
        peer_advertised: endpoint(&format!("n{node}")),
        seeds: seeds.iter().map(|seed| endpoint(seed.as_ref())).collect(),
        static_voters: Vec::new(),
        initial_voters: None,
        is_broker: true,
        is_controller: true,
        secret: None,
        listeners: None,
    }
}

/// Returns the first decision as text. Each seed comes with the responses of its addresses.
fn decide(local: Hello, seeds: &[(&str, &[Response])]) -> String {
    let names: Vec<_> = seeds.iter().map(|(name, _)| *name).collect();
    let mut probes = Vec::new();
    for (_, responses) in seeds {
        probes.push(Ok((0..).map(|index| address(index, false)).zip(responses.iter().cloned()).collect()));
    }
    let round = Round { local, probes: &probes, member_of: None, is_complete: true, elapsed: SOLE_FOUNDER_WAIT };
    match Discovery::new(&config(1, &names)).handle_round(&round) {
        Ok(decision) => format!("{decision:?}"),
        Err(error) => error.to_string(),
    }
}

#[test]
fn joins_as_soon_as_one_address_has_a_cluster() {
    let join = format!("{:?}", Decision::Join(CLUSTER, FOUNDING));
    assert_eq!(decide(new_node(1), &[("q", &[refused(), supporter(2), Response::Node(hello(3))])]), join);
    assert_eq!(decide(hello(1), &[("n2", &[refused()]), ("n3", &[supporter(3)])]), join);
}

#[test]
fn founding_needs_evidence() {
    use Response::Local;
    let check = |seeds: &[(&str, &[Response])], expected: &str| {
        let decision = decide(new_node(1), seeds);
        assert!(decision.contains(expected), "{seeds:?}: {decision}");
    };
    check(&[], "Found");
    check(&[("n1", &[Local])], "Found");
    check(&[("localhost", &[Local])], "Found");
    check(&[("n1", &[Local]), ("n2", &[supporter(2)])], "Found");
    check(&[("n2", &[supporter(2)]), ("n3", &[supporter(3)])], "Found");
    check(&[("q", &[Local, supporter(2), supporter(3)])], "Found");

    let advice = "controller.quorum.voters, or their number in corelog.peer.initial.voters";
    check(&[("q", &[Local])], advice);
    check(&[("q", &[supporter(2)])], advice);
    check(&[("q", &[Local, supporter(2), supporter(2)])], advice);
    check(&[("q", &[Local]), ("r", &[supporter(2)])], advice);
    check(&[("n1", &[Local]), ("q", &[Local])], advice);
    check(&[("n1", &[Local, supporter(2)])], advice);
    check(&[("q", &[Local, supporter(2), supporter(3), refused()])], "waiting for q:9093 at 10.0.0.3 (refused)");
    check(&[("n1", &[Local]), ("n2", &[Response::Node(new_node(2))])], "node 2, which is still probing");
}

#[test]
fn counted_voters_wait_while_as_many_addresses_are_silent() {
    let decide = |silent: usize| {
        let mut responses = vec![Response::Local, supporter(2), supporter(3)];
        responses.resize(3 + silent, refused());
        let probes = [Ok((0..).map(|index| address(index, false)).zip(responses).collect())];
        let round = Round {
            local: new_node(1),
            probes: &probes,
            member_of: None,
            is_complete: true,
            elapsed: SOLE_FOUNDER_WAIT,
        };
        let config = ClusterConfig { initial_voters: Some(3), ..config(1, &["q"]) };
        Discovery::new(&config).handle_round(&round).unwrap()
    };

    assert_eq!(decide(2), Decision::Found);
    assert!(matches!(decide(3), Decision::Wait(reason) if reason.contains("q:9093 at 10.0.0.5")));
}

#[test]
fn majority_of_static_voters_founds_after_a_wait() {
    let decide = |responses: [Response; 3], elapsed, is_complete| {
        let probes = responses.map(|response| Ok([(address(1, false), response)].into()));
        let round = Round { local: new_node(1), probes: &probes, member_of: None, is_complete, elapsed };
        let config = ClusterConfig { static_voters: [1, 2, 3].map(BrokerId).into(), ..config(1, &["n1", "n2", "n3"]) };
        Discovery::new(&config).handle_round(&round).unwrap() == Decision::Found
    };

    assert!(decide([Response::Local, supporter(2), refused()], MAJORITY_WAIT, true));
    assert!(decide([Response::Local, supporter(2), supporter(3)], Duration::ZERO, true));
    assert!(!decide([Response::Local, supporter(2), refused()], SOLE_FOUNDER_WAIT, true));
    assert!(!decide([Response::Local, supporter(2), refused()], MAJORITY_WAIT, false));
    assert!(!decide([Response::Local, refused(), refused()], MAJORITY_WAIT, true));
    assert!(!decide([Response::Local, supporter(4), refused()], MAJORITY_WAIT, true));
    assert!(!decide([Response::Local, Response::Node(new_node(2)), refused()], MAJORITY_WAIT, true));
}

/// Node 2 of three static voters, in rounds with the responses of nodes 1 and 3.
struct SecondVoter(Discovery);

impl SecondVoter {
    fn new() -> Self {
        let config = ClusterConfig { static_voters: [1, 2, 3].map(BrokerId).into(), ..config(2, &["n1", "n2", "n3"]) };
        Self(Discovery::new(&config))
    }

    /// Returns the decision and the number of initial voters.
    fn decide(&mut self, seconds: u64, first: Option<Hello>, third: Option<Hello>) -> (Decision, usize) {
        let [first, third] = [first, third].map(|hello| hello.map_or_else(refused, Response::Node));
        let probes = [first, Response::Local, third].map(|response| Ok([(address(1, false), response)].into()));
        let elapsed = Duration::from_secs(seconds);
        let round = Round { local: voter(2, None), probes: &probes, member_of: None, is_complete: true, elapsed };

        let decision = self.0.handle_round(&round).unwrap();
        let voters = self.0.initial_voters(&round, &decision).len();
        (decision, voters)
    }
}

fn voter(node: i32, founder: Option<i32>) -> Hello {
    Hello { founder: founder.map(BrokerId), ..new_node(node) }
}

#[test]
fn only_supporters_of_a_founding_start_as_voters() {
    let join = || Decision::Join(CLUSTER, FOUNDING);
    let founded = |hello: Hello| Some(Hello { cluster_id: Some(CLUSTER), ..hello });
    let after_nominating = |founder: Hello, first, third| {
        let mut node = SecondVoter::new();
        node.decide(5, Some(founder), None);
        node.decide(6, first, third)
    };

    let founder = voter(1, Some(1));
    assert_eq!(after_nominating(founder, founded(founder), None), (join(), 3));
    assert_eq!(after_nominating(founder, None, founded(voter(3, Some(1)))), (join(), 3));
    assert_eq!(after_nominating(founder, None, founded(voter(3, None))), (join(), 3));

    // The cluster is older than the nomination.
    let later = Hello { founding: FoundingId(1), ..founder };
    assert_eq!(after_nominating(later, None, founded(voter(3, Some(1)))), (join(), 0));

    // A node with a new disk has supported no founding.
    assert_eq!(SecondVoter::new().decide(0, founded(founder), None), (join(), 0));
    assert_eq!(SecondVoter::new().decide(0, founded(voter(1, None)), None), (join(), 0));
}

/// Runs a round of node `id`, whose seeds are four nodes. Returns the co-founders and the initial voters.
fn seeded_round(discovery: &mut Discovery, id: i32, others: &[Hello]) -> (Option<[i32; 2]>, Vec<i32>) {
    let response = |node| match others.iter().find(|hello| hello.node.0 == node) {
        _ if node == id => Response::Local,
        Some(hello) => Response::Node(*hello),
        None => refused(),
    };
    let probes = [1, 2, 3, 4].map(|node| Ok([(address(1, false), response(node))].into()));
    let local = voter(id, None);
    let round = Round { local, probes: &probes, member_of: None, is_complete: true, elapsed: Duration::ZERO };

    let decision = discovery.handle_round(&round).unwrap();
    let co_founders = discovery.co_founders(&round, &decision).map(|nodes| nodes.map(|node| node.0));
    (co_founders, discovery.initial_voters(&round, &decision).iter().map(|node| node.0).collect())
}

#[test]
fn founder_with_seeds_starts_with_two_supporters_as_voters() {
    let seeded = |id| Discovery::new(&config(id, &["n1", "n2", "n3", "n4"]));
    let [first, second, third, fourth] = [1, 2, 3, 4].map(|node| voter(node, Some(1)));
    let broker = Hello { is_controller: false, ..second };
    assert_eq!(seeded_round(&mut seeded(1), 1, &[second, third, fourth]), (Some([2, 3]), vec![1, 2, 3]));
    assert_eq!(seeded_round(&mut seeded(1), 1, &[broker, third, fourth]), (Some([3, 4]), vec![1, 3, 4]));
    assert_eq!(seeded_round(&mut seeded(1), 1, &[broker, fourth]), (None, vec![]));

    // The founder has died, and only node 4 has seen its offer.
    let joined = Hello { cluster_id: Some(CLUSTER), co_founders: Some([2, 3].map(BrokerId)), ..fourth };
    let mut supporter = seeded(2);
    seeded_round(&mut supporter, 2, &[first, third, fourth]);
    assert_eq!(seeded_round(&mut supporter, 2, &[third, joined]), (Some([2, 3]), vec![1, 2, 3]));

    // A co-founder that returns with an empty disk has forgotten its votes.
    assert_eq!(seeded_round(&mut seeded(2), 2, &[third, joined]), (Some([2, 3]), vec![]));
}

#[test]
fn static_voters_replace_a_silent_founder() {
    let mut node = SecondVoter::new();
    node.decide(4, Some(voter(1, Some(1))), Some(voter(3, Some(1))));

    assert!(matches!(node.decide(8, None, Some(voter(3, Some(2)))), (Decision::Wait(_), 0)));
    assert_eq!(node.decide(9, None, Some(voter(3, Some(2)))), (Decision::Found, 3));
}

#[test]
fn sole_founder_first_waits_for_members() {
    let mut discovery = Discovery::new(&config(1, &["n1"]));
    let probes = [Ok([(address(1, false), Response::Local)].into())];
    let round = Round {
        local: new_node(1),
        probes: &probes,
        member_of: None,
        is_complete: true,
        elapsed: Duration::from_secs(1),
    };
    assert!(matches!(discovery.handle_round(&round), Ok(Decision::Wait(_))));
    assert_eq!(
        discovery.handle_round(&Round { member_of: Some((CLUSTER, FOUNDING)), ..round }).unwrap(),
        Decision::Join(CLUSTER, FOUNDING)
    );
}

#[test]
fn conflicts_prevent_startup() {
    let foreign = Response::Node(Hello { cluster_id: Some(ClusterId([8; 16])), ..hello(3) });
    let both = [foreign.clone(), Response::Node(hello(2))];
    assert!(decide(hello(1), &[("n2", &[refused()]), ("n3", &[foreign])]).contains("but seed n3:9093 to cluster"));
    assert!(decide(hello(1), &[("q", &both)]).starts_with("Join"));
    assert!(decide(new_node(1), &[("q", &both)]).contains("different clusters"));

    let refounded = Response::Node(Hello { founding: FoundingId(1), ..hello(3) });
    let both = [refounded, Response::Node(hello(2))];
    assert!(decide(hello(1), &[("n3", &both[..1])]).contains("founded separately"));
    assert!(decide(hello(1), &[("q", &both)]).starts_with("Join"));
    assert!(decide(new_node(1), &[("q", &both)]).contains("different clusters"));
    assert!(decide(new_node(2), &[("q", &both[1..])]).contains("node id 2 is in use"));
}

/// How the seeds lead to the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Naming {
    /// One name for each node.
    List,
    /// One name, which resolves to any subset of the nodes.
    Subsets,
    /// One name, which resolves to the nodes that had started at some earlier time.
    Growing,
    /// One address, which leads to any node.
    LoadBalancer,
}

enum Phase {
    Down,
    /// The addresses that are still to be probed: the seed, the address, and the node that listens on it.
    Probing {
        discovery: Box<Discovery>,
        probes: Vec<SeedProbes>,
        pending: Vec<(usize, SocketAddr, Option<usize>)>,
    },
    /// Recovery, after which a founder has and publishes its cluster id.
    Recovering,
    Serving,
}

struct Node {
    config: ClusterConfig,
    hello: Hello,
    disk: Option<ClusterId>,
    phase: Phase,
}

struct Model {
    rng: Rng,
    naming: Naming,
    /// Whether names also have IPv6 addresses, and whether nodes listen on them.
    ipv6: Option<bool>,
    nodes: Vec<Node>,
    /// The nodes in the order of their first start.
    started: Vec<usize>,
    is_dns_complete: bool,
    founded: u8,
    /// The time for which every probing node has been running.
    elapsed: Duration,
}

impl Model {
    /// Starts a process or advances it by one step, so that the probes of different nodes interleave.
    fn step(&mut self, index: usize) {
        let phase = std::mem::replace(&mut self.nodes[index].phase, Phase::Down);
        self.nodes[index].phase = match phase {
            Phase::Down => {
                if !self.started.contains(&index) {
                    self.started.push(index);
                }
                let node = &mut self.nodes[index];
                node.hello = Hello { cluster_id: node.disk, founder: None, ..node.hello };
                let discovery = Discovery::new(&node.config);
                self.begin_round(discovery.into())
            }
            Phase::Probing { discovery, mut probes, mut pending } => match pending.pop() {
                Some((seed, address, target)) => {
                    let response = match target {
                        Some(target) if target == index => Response::Local,
                        Some(target) if !matches!(self.nodes[target].phase, Phase::Down) => {
                            Response::Node(self.nodes[target].hello)
                        }
                        Some(_) | None => refused(),
                    };
                    probes[seed].as_mut().unwrap().insert(address, response);
                    Phase::Probing { discovery, probes, pending }
                }
                None => self.end_round(index, discovery, &probes),
            },
            Phase::Recovering if self.rng.u8(..20) > 0 => Phase::Recovering,
            Phase::Recovering => {
                let node = &mut self.nodes[index];
                if node.hello.cluster_id.is_none() {
                    self.founded += 1;
                    node.hello.cluster_id = Some(ClusterId([self.founded; 16]));
                }
                node.disk = node.hello.cluster_id;
                Phase::Serving
            }
            Phase::Serving => Phase::Serving,
        };
    }

    fn begin_round(&mut self, discovery: Box<Discovery>) -> Phase {
        let count = self.nodes.len();
        let mut probes = Vec::new();
        let mut pending = Vec::new();
        for seed in 0..discovery.seeds().len() {
            let targets: Vec<_> = match self.naming {
                Naming::List => vec![seed],
                Naming::LoadBalancer => vec![self.rng.usize(..count)],
                Naming::Subsets | Naming::Growing if self.is_dns_complete => (0..count).collect(),
                Naming::Subsets => {
                    let mut subset = Vec::new();
                    for node in 0..count {
                        if self.rng.bool() {
                            subset.push(node);
                        }
                    }
                    subset
                }
                Naming::Growing => self.started[..self.rng.usize(..=self.started.len())].to_vec(),
            };
            probes.push(if targets.is_empty() { Err("unknown name".to_owned()) } else { Ok(BTreeMap::new()) });
            for target in targets {
                pending.push((seed, address(target, false), Some(target)));
                if let Some(is_listening) = self.ipv6 {
                    pending.push((seed, address(target, true), is_listening.then_some(target)));
                }
            }
        }
        self.rng.shuffle(&mut pending);
        Phase::Probing { discovery, probes, pending }
    }

    fn end_round(&mut self, index: usize, mut discovery: Box<Discovery>, probes: &[SeedProbes]) -> Phase {
        let hello = &mut self.nodes[index].hello;
        let round = Round { local: *hello, probes, member_of: None, is_complete: true, elapsed: self.elapsed };
        let decision = discovery.handle_round(&round).expect("there is only one cluster");
        hello.founder = discovery.nominee();
        match decision {
            Decision::Found => Phase::Recovering,
            Decision::Join(id, _) => {
                hello.cluster_id = Some(id);
                Phase::Recovering
            }
            Decision::Wait(_) => self.begin_round(discovery),
        }
    }

    /// Runs the nodes at very different speeds, so that some start late.
    fn run_unevenly(&mut self, has_crashes: bool) {
        for _ in 0..8 {
            let speeds: Vec<u8> = self.nodes.iter().map(|_| [0, 2, 30, 100][self.rng.usize(..4)]).collect();
            for _ in 0..300 {
                let index = self.rng.usize(..self.nodes.len());
                if has_crashes && self.rng.u8(..) == 0 {
                    self.nodes[index].phase = Phase::Down;
                } else if self.rng.u8(..100) < speeds[index] {
                    self.step(index);
                }
            }
        }
    }

    /// Runs all nodes with complete names. Returns whether all of them serve.
    fn settle(&mut self) -> bool {
        self.is_dns_complete = true;
        let is_settled = |model: &Self| model.nodes.iter().all(|node| matches!(node.phase, Phase::Serving));
        for _ in 0..5_000 {
            if is_settled(self) {
                break;
            }
            let index = self.rng.usize(..self.nodes.len());
            self.step(index);
        }
        self.is_dns_complete = false;
        is_settled(self)
    }
}

fn run_model(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let naming =
        [Naming::List, Naming::Subsets, Naming::Subsets, Naming::Growing, Naming::LoadBalancer][rng.usize(..5)];
    let is_counted = rng.u8(..3) == 0;
    let is_exact = is_counted || naming == Naming::List;
    let count = match naming {
        _ if is_exact => rng.usize(1..=7),
        Naming::Subsets => rng.usize(3..=5),
        Naming::List | Naming::Growing | Naming::LoadBalancer => rng.usize(3..=7),
    };

    let mut roles: Vec<_> = (0..count).map(|index| index == 0 || is_counted || rng.u8(..4) > 0).collect();
    rng.shuffle(&mut roles);
    let seeds = match naming {
        Naming::List => (0..count).map(|index| format!("n{index}")).collect(),
        Naming::Subsets | Naming::Growing | Naming::LoadBalancer => vec!["quorum".to_owned()],
    };
    let has_static_voters = rng.bool();
    let mut nodes = Vec::new();
    for (index, is_controller) in roles.into_iter().enumerate() {
        let mut config = config(index, &seeds);
        if is_counted && has_static_voters {
            config.static_voters = (0..count as i32).map(BrokerId).collect();
        } else if is_counted {
            config.initial_voters = Some(count);
        }
        let hello = Hello { is_controller, ..new_node(index as i32) };
        nodes.push(Node { config, hello, disk: None, phase: Phase::Down });
    }
    // Two probes of a load balancer would be two samples of the nodes, like a name with two addresses.
    let ipv6 = [None, Some(false), Some(naming != Naming::LoadBalancer)][rng.usize(..3)];
    let mut model = Model {
        rng,
        naming,
        ipv6,
        nodes,
        started: Vec::new(),
        is_dns_complete: false,
        founded: 0,
        elapsed: SOLE_FOUNDER_WAIT,
    };
    let case = format!("seed {seed}: {count} nodes, {naming:?}, counted: {is_counted}");

    // A restart forgets a nomination, which only the complete list or number of the nodes makes up for.
    let accepts_majority = is_counted && has_static_voters && model.rng.bool();
    if accepts_majority {
        model.elapsed = MAJORITY_WAIT;
    }
    model.run_unevenly(is_exact && !accepts_majority);
    assert!(model.founded <= 1, "{case}");
    let must_form = is_counted || naming != Naming::LoadBalancer;
    assert_eq!((model.settle(), model.founded), (must_form, u8::from(must_form)), "{case}");
    if !must_form || count == 1 {
        return;
    }

    // After a total outage, some members return with empty disks.
    let wiped_max = match is_exact {
        _ if accepts_majority => count / 2,
        true => count - 1,
        false => 2,
    };
    model.rng.shuffle(&mut model.started);
    for (rank, index) in model.started.iter().enumerate() {
        model.nodes[*index].phase = Phase::Down;
        if rank < wiped_max {
            model.nodes[*index].disk = None;
        }
    }
    model.run_unevenly(true);
    assert_eq!((model.settle(), model.founded), (true, 1), "{case}");
}

#[test]
fn exactly_one_cluster_is_founded() {
    (0..corelog_harness::by_tier(300, 1_000, 30_000)).for_each(run_model);
}
