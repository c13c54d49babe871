//! The protocol by which the nodes of a cluster agree on a conversion before any of them begins it.
//!
//! 1. Every node asks all voters for the ends of their metadata logs. The voter with the most recent one *coordinates*. No broker runs,
//!    so all nodes choose the same.
//! 2. Every node examines its directories against the coordinator's metadata, and sends it a [`Report`]. A node that is blocked sends none.
//! 3. Once all members have reported, the coordinator stores the [`Decision`] in its plan, and only then hands it out.
//!
//! A node that has stored the decision gives it to any other, so the conversion completes whichever nodes restart. Each node checks that its
//! directories are still as it reported them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use corelog_base::config::BrokerConfig;
use rkyv::rancor;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::{LogEnd, Position, Voter};
use crate::{Cluster, Direction, Error};

/// The first byte of each message and plan. All nodes must run the same release.
const FORMAT: u8 = 1;
/// A node repeats its report for as long as it waits. One that has stopped doing so may have been given back to its broker.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// A host and a port.
pub type Address = (String, u16);

/// The state of one node.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Report {
    pub(crate) node: i32,
    /// The id that the directory with its metadata will have.
    pub(crate) directory_id: [u8; 16],
    pub(crate) is_broker: bool,
    /// The `min.insync.replicas` of its configuration file.
    pub(crate) min_isr: u32,
    /// The name and the advertised address of its controller listener, if it has the controller role.
    pub(crate) controller: Option<(String, Address)>,
    /// The end of its own metadata log.
    pub(crate) position: Position,
    /// By topic id and partition.
    pub(crate) logs: BTreeMap<([u8; 16], i32), LogEnd>,
}

impl Report {
    /// Returns the report of a node without logs.
    pub(crate) fn new(config: &BrokerConfig, directory_id: [u8; 16], position: Position) -> Self {
        let names = config.values.explicit("controller.listener.names").unwrap_or_default();
        let listener = names.split(',').next().unwrap_or_default().trim().to_uppercase();
        let address = if config.is_controller() { config.control_address() } else { None };
        Self {
            node: config.node_id,
            directory_id,
            is_broker: config.is_broker(),
            min_isr: config.topic_defaults.min_insync_replicas.max(1) as u32,
            controller: address.map(|address| (listener, (address.host.clone(), address.port))),
            position,
            logs: BTreeMap::new(),
        }
    }
}

/// The inputs from which every node derives the same new metadata.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Decision {
    pub(crate) direction: Direction,
    /// As clients see it.
    pub(crate) cluster_id: String,
    pub(crate) cluster: Cluster,
    pub(crate) reports: BTreeMap<i32, Report>,
    pub(crate) coordinator: i32,
    pub(crate) decided_ms: i64,
    /// For new ids.
    pub(crate) random: [[u8; 16]; 2],
}

impl Decision {
    /// Returns the end of a replica, or `None` if its node is absent.
    pub(crate) fn log_end(&self, node: i32, key: ([u8; 16], i32)) -> Option<LogEnd> {
        Some(self.reports.get(&node)?.logs.get(&key).copied().unwrap_or(LogEnd::EMPTY))
    }

    /// Checks that the decision is based on the current state of a node.
    pub(crate) fn check(&self, report: &Report) -> Result<(), Error> {
        let node = report.node;
        match self.reports.get(&node) {
            Some(known) if known == report => Ok(()),
            None if !self.cluster.members().contains(&node) => Ok(()),
            Some(_) => {
                Err(Error::blocked(format!("node {node} has changed since its cluster decided on the conversion")))
            }
            None => Err(Error::blocked(format!(
                "the cluster was converted without node {node}; start it with empty directories"
            ))),
        }
    }
}

#[derive(Debug, Archive, Serialize, Deserialize)]
struct Request {
    direction: Direction,
    cluster_id: String,
    node: i32,
    query: Query,
}

#[derive(Debug, Archive, Serialize, Deserialize)]
enum Query {
    Position,
    Metadata,
    /// With the end of the metadata against which it was made.
    Report(Position, Report),
    /// The sender has stored the decision.
    Stored,
}

#[derive(Debug, Archive, Serialize, Deserialize)]
enum Response {
    Position {
        node: i32,
        position: Position,
        voters: Vec<Voter>,
    },
    Metadata(Cluster),
    /// With the reason.
    Wait(String),
    Decided(Decision),
}

/// Encodes a message or a plan.
pub(crate) fn encode<T>(value: &T) -> Vec<u8>
where
    T: for<'a> Serialize<
        rkyv::api::high::HighSerializer<AlignedVec, rkyv::ser::allocator::ArenaHandle<'a>, rancor::Error>,
    >,
{
    [&[FORMAT][..], &rkyv::to_bytes(value).expect("a value serializes into memory")].concat()
}

/// Returns `None` if `bytes` are malformed or of another release.
pub(crate) fn decode<T>(bytes: &[u8]) -> Option<T>
where
    T: Archive,
    T::Archived: for<'a> rkyv::bytecheck::CheckBytes<rkyv::api::high::HighValidator<'a, rancor::Error>>
        + Deserialize<T, rkyv::api::high::HighDeserializer<rancor::Error>>,
{
    let mut aligned = AlignedVec::<16>::new();
    aligned.extend_from_slice(bytes.strip_prefix(&[FORMAT])?);
    rkyv::from_bytes(&aligned).ok()
}

/// The environment of a node during the agreement.
pub trait Network {
    /// Sends a request to the [`Server`] of another node. Returns its response, or the reason why there is none.
    ///
    /// # Errors
    /// If the node cannot be reached.
    fn call(&mut self, address: &Address, request: &[u8]) -> Result<Vec<u8>, String>;

    /// Pauses before the next attempt.
    fn wait(&mut self, reason: &str);

    /// Returns the time of a monotonic clock, the same as for [`Server::respond`].
    fn now(&self) -> Duration;
}

/// The identity and the settings of a node.
#[derive(Clone, Debug, Default)]
pub struct Participant {
    /// Its id.
    pub node: i32,
    /// The addresses of the controllers, from its configuration.
    pub seeds: Vec<Address>,
    /// The nodes that the operator has declared to be gone for good.
    pub absent: BTreeSet<i32>,
    /// Unix time in milliseconds.
    pub now_ms: i64,
    /// Random bytes.
    pub random: [[u8; 16]; 2],
}

/// A node's responses to the others.
#[derive(Debug, Default)]
pub struct Server(Mutex<ServerState>);

#[derive(Debug, Default)]
struct ServerState {
    /// The direction, the cluster id, the node id and its own metadata.
    local: Option<(Direction, String, i32, Cluster)>,
    /// Each with its time of arrival.
    reports: BTreeMap<i32, (Report, Duration)>,
    waiting_for: String,
    decision: Option<Decision>,
    stored_by: BTreeSet<i32>,
}

impl Server {
    fn state(&self) -> MutexGuard<'_, ServerState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts handing out a decision that this node has stored.
    pub fn publish(&self, decision: &Decision) {
        *self.state() = ServerState { decision: Some(decision.clone()), ..ServerState::default() };
    }

    /// Responds to a request that has arrived at monotonic time `now`.
    pub fn respond(&self, now: Duration, request: &[u8]) -> Vec<u8> {
        let response = match decode(request) {
            Some(request) => self.state().respond(now, request),
            None => Response::Wait("it runs another release of Corelog".to_owned()),
        };
        encode(&response)
    }

    /// Returns whether a node may still need the decision from this one, which is `node`.
    pub fn is_awaited(&self, node: i32) -> bool {
        let state = self.state();
        let Some(decision) = state.decision.as_ref().filter(|decision| decision.coordinator == node) else {
            return false;
        };
        decision.reports.keys().any(|id| *id != node && !state.stored_by.contains(id))
    }
}

impl ServerState {
    fn respond(&mut self, now: Duration, request: Request) -> Response {
        let own = match (&self.decision, &self.local) {
            (Some(decision), _) => (decision.direction, &decision.cluster_id),
            (None, Some((direction, cluster_id, ..))) => (*direction, cluster_id),
            (None, None) => {
                return Response::Wait("it is not being converted, or still reads its directories".to_owned());
            }
        };
        if *own.1 != request.cluster_id {
            return Response::Wait(format!("it belongs to cluster {}", own.1));
        }
        if own.0 != request.direction {
            return Response::Wait("it is not being converted in this direction".to_owned());
        }

        match (request.query, &self.decision, &self.local) {
            (Query::Stored, ..) => {
                self.stored_by.insert(request.node);
                Response::Wait(String::new())
            }
            (_, Some(decision), _) => Response::Decided(decision.clone()),
            (_, None, None) => unreachable!("checked above"),
            (Query::Position, None, Some((_, _, node, cluster))) => {
                Response::Position { node: *node, position: cluster.position, voters: cluster.voters.clone() }
            }
            (Query::Metadata, None, Some((.., cluster))) => Response::Metadata(cluster.clone()),
            (Query::Report(position, report), None, Some((.., cluster))) => {
                if position == cluster.position {
                    self.reports.insert(report.node, (report, now));
                }
                Response::Wait(self.waiting_for.clone())
            }
        }
    }
}

/// One node's part in the agreement.
pub struct Agreement<'a> {
    /// The direction of the conversion.
    pub direction: Direction,
    /// This node.
    pub participant: &'a Participant,
    /// It must receive the requests of the other nodes.
    pub server: &'a Server,
    /// The way to the others.
    pub network: &'a mut dyn Network,
}

/// The result of asking the voters.
enum Choice {
    /// The coordinator's address, unless it is this node, and the end of its log.
    Coordinator(Option<Address>, Position),
    Decided(Box<Decision>),
    Wait(String),
}

impl Agreement<'_> {
    fn call(&mut self, address: &Address, cluster_id: &str, query: Query) -> Result<Response, String> {
        let node = self.participant.node;
        let request = Request { direction: self.direction, cluster_id: cluster_id.to_owned(), node, query };
        let response = self.network.call(address, &encode(&request))?;
        decode(&response).ok_or_else(|| "it runs another release of Corelog".to_owned())
    }

    /// Waits for a decision. `local` is this node's own metadata. `examine` checks this node against other metadata, and returns its
    /// report and the changes that it would make. Those for the metadata of the decision are returned with it.
    pub(crate) fn run<T>(
        &mut self,
        cluster_id: &str,
        local: &Cluster,
        mut examine: impl FnMut(&Cluster) -> Result<(Report, T), Error>,
    ) -> Result<(Decision, T), Error> {
        self.server.state().local = Some((self.direction, cluster_id.to_owned(), self.participant.node, local.clone()));

        let mut examined: Option<(Cluster, Report, T)> = None;
        let decision = loop {
            let (address, position) = match self.choose_coordinator(cluster_id, local)? {
                Choice::Coordinator(address, position) => (address, position),
                Choice::Decided(decision) => break *decision,
                Choice::Wait(reason) => {
                    self.network.wait(&reason);
                    continue;
                }
            };

            if examined.as_ref().is_none_or(|(cluster, ..)| cluster.position != position) {
                let cluster = match address.as_ref().map(|address| self.call(address, cluster_id, Query::Metadata)) {
                    None => local.clone(),
                    Some(Ok(Response::Metadata(cluster))) => cluster,
                    Some(_) => {
                        self.network.wait("waiting for the metadata");
                        continue;
                    }
                };
                let (report, changes) = examine(&cluster)?;
                examined = Some((cluster, report, changes));
            }

            let (cluster, report, _) = examined.as_ref().expect("set above");
            let response = match &address {
                Some(address) => self.call(address, cluster_id, Query::Report(cluster.position, report.clone())),
                None => Ok(self.decide(cluster_id, local, report)),
            };
            match response {
                Ok(Response::Decided(decision)) => break decision,
                Ok(Response::Wait(reason)) | Err(reason) => self.network.wait(&reason),
                Ok(Response::Position { .. } | Response::Metadata(_)) => self.network.wait("waiting for the decision"),
            }
        };

        let (report, changes) = match examined {
            Some((cluster, report, changes)) if cluster == decision.cluster => (report, changes),
            Some(_) | None => examine(&decision.cluster)?,
        };
        decision.check(&report)?;
        Ok((decision, changes))
    }

    fn choose_coordinator(&mut self, cluster_id: &str, local: &Cluster) -> Result<Choice, Error> {
        let node = self.participant.node;
        let mut logs = BTreeMap::from([(node, (local.position, local.voters.clone(), None))]);
        let mut failures = Vec::new();

        // This node's own metadata may be too old to know all voters.
        let others =
            |voters: &[Voter]| voters.iter().filter(|it| it.id != node).filter_map(|it| it.address.clone()).collect();
        let mut unasked: Vec<Address> = [self.participant.seeds.clone(), others(&local.voters)].concat();
        let mut asked = BTreeSet::new();
        while let Some(address) = unasked.pop() {
            if !asked.insert(address.clone()) {
                continue;
            }
            match self.call(&address, cluster_id, Query::Position) {
                Ok(Response::Decided(decision)) => return Ok(Choice::Decided(Box::new(decision))),
                Ok(Response::Position { node, position, voters }) => {
                    unasked.extend::<Vec<_>>(others(&voters));
                    logs.entry(node).or_insert((position, voters, Some(address)));
                }
                Ok(Response::Wait(reason)) | Err(reason) => {
                    failures.push(format!("{}:{} ({reason})", address.0, address.1))
                }
                Ok(Response::Metadata(_)) => {}
            }
        }

        // An observer's copy may have records that no voter has kept.
        let of_voters = logs.iter().filter(|(id, (_, voters, _))| voters.iter().any(|voter| voter.id == **id));
        let Some((_, (position, voters, address))) = of_voters.max_by_key(|(id, (position, ..))| (*position, -**id))
        else {
            return Ok(Choice::Wait(format!("waiting for a voter: {}", failures.join(", "))));
        };

        let (absent, required): (Vec<i32>, Vec<i32>) = voters
            .iter()
            .map(|voter| voter.id)
            .partition(|id| self.participant.absent.contains(id) && !logs.contains_key(id));
        if required.len() <= absent.len() {
            return Err(Error::blocked(format!(
                "a majority of the voters must take part, but {absent:?} are left out"
            )));
        }

        let missing: Vec<i32> = required.into_iter().filter(|id| !logs.contains_key(id)).collect();
        Ok(if missing.is_empty() {
            Choice::Coordinator(address.clone(), *position)
        } else {
            Choice::Wait(format!("waiting for voters {missing:?}: {}", failures.join(", ")))
        })
    }

    /// Decides as the coordinator, if all members have reported.
    fn decide(&mut self, cluster_id: &str, cluster: &Cluster, own: &Report) -> Response {
        let now = self.network.now();
        let mut state = self.server.state();
        state.reports.insert(own.node, (own.clone(), now));
        state.reports.retain(|_, (_, at)| now < *at + REPORT_AGE_MAX);

        let is_missing = |id: &i32| !state.reports.contains_key(id) && !self.participant.absent.contains(id);
        let missing: Vec<i32> = cluster.members().into_iter().filter(is_missing).collect();
        if !missing.is_empty() {
            state.waiting_for = format!("waiting for nodes {missing:?}; if one is blocked, its log says why");
            return Response::Wait(state.waiting_for.clone());
        }

        Response::Decided(Decision {
            direction: self.direction,
            cluster_id: cluster_id.to_owned(),
            cluster: cluster.clone(),
            reports: state.reports.iter().map(|(id, (report, _))| (*id, report.clone())).collect(),
            coordinator: own.node,
            decided_ms: self.participant.now_ms,
            random: self.participant.random,
        })
    }

    /// Tells the coordinator that this node has stored the decision, so that it need not keep running for its sake.
    pub fn confirm(&mut self, decision: &Decision) {
        let coordinator = decision.reports.get(&decision.coordinator).and_then(|report| report.controller.as_ref());
        if let Some((_, address)) = coordinator
            && decision.coordinator != self.participant.node
        {
            // Without this, the coordinator only waits for longer.
            let _ = self.call(address, &decision.cluster_id, Query::Stored);
        }
    }
}
