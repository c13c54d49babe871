//! Probes every address of every seed, in rounds, and passes the responses to [`Discovery`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use corelog_base::config::{ClusterConfig, Endpoint};
use corelog_metadata::ids::{BrokerId, ClusterId};

use super::discovery::{Decision, Discovery, DiscoveryError, Response, Round, SeedProbes};
use super::handshake::{self, HandshakeError, Hello, Role};
use super::{Connector, Shared, WAITING_LOG_INTERVAL, resolve};

/// Pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which an incomplete round is evaluated, so that a silent seed delays no node that knows its cluster.
const EVALUATION_INTERVAL: Duration = Duration::from_secs(2);
/// Time before the first log line. It is longer than the wait of a sole founder.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(2);
const PENDING: &str = "no response yet";

/// News about the seed with the given index.
enum Progress {
    Resolved(usize, SeedProbes),
    Probed(usize, SocketAddr, Response),
}

/// The result of discovery.
pub struct Discovered {
    /// The cluster to join, or `None` if the node must found it.
    pub cluster_id: Option<ClusterId>,
    /// The initial voters, if this node is one of several.
    pub initial_voters: Vec<BrokerId>,
}

/// See [`super::PeerTransport::discover`].
pub(super) fn discover(
    connector: &Connector,
    config: &ClusterConfig,
    new_cluster: ClusterId,
) -> Result<Discovered, DiscoveryError> {
    let Connector { runtime, shared } = connector;
    let mut discovery = Discovery::new(config);
    let started = Instant::now();
    let mut log_at = started + FIRST_LOG_DELAY;
    // The initial voters, once this node offers them a new cluster.
    let mut offered_to: Option<Vec<BrokerId>> = None;
    loop {
        let (sender, receiver) = mpsc::channel();
        for (index, seed) in discovery.seeds().iter().enumerate() {
            runtime.spawn(probe_seed(Arc::clone(shared), index, seed.clone(), sender.clone()));
        }
        drop(sender);

        let mut probes: Vec<SeedProbes> = vec![Err("resolving the name".to_owned()); discovery.seeds().len()];
        let mut is_complete = false;
        while !is_complete {
            is_complete = collect(&receiver, &mut probes);
            let mut state = shared.state();
            let round = Round {
                local: state.hello,
                probes: &probes,
                member_of: state.member_of,
                is_complete,
                elapsed: started.elapsed(),
            };
            let decision = discovery.handle_round(&round)?;
            match offered_to {
                Some(initial_voters) if round.is_cluster_shared() => {
                    return Ok(Discovered { cluster_id: Some(new_cluster), initial_voters });
                }
                Some(_) => continue,
                None => {}
            }

            let initial_voters = discovery.initial_voters(&round, &decision);
            state.hello.founder = discovery.nominee();
            state.hello.co_founders = discovery.co_founders(&round, &decision);
            match decision {
                // If the others have given up on this node, a stored cluster would keep it from joining theirs.
                Decision::Found if !initial_voters.is_empty() => {
                    state.hello.cluster_id = Some(new_cluster);
                    offered_to = Some(initial_voters);
                }
                // The new cluster id is published after recovery, when it is durable.
                Decision::Found => return Ok(Discovered { cluster_id: None, initial_voters }),
                Decision::Join(id, founding) => {
                    state.hello.founding = founding;
                    state.hello.cluster_id = Some(id);
                    return Ok(Discovered { cluster_id: Some(id), initial_voters });
                }
                Decision::Wait(reason) if Instant::now() >= log_at => {
                    tracing::warn!("not ready: {reason}");
                    log_at = Instant::now() + WAITING_LOG_INTERVAL;
                }
                Decision::Wait(_) => {}
            }
        }
        thread::sleep(PROBE_INTERVAL);
    }
}

/// Updates `probes` for up to [`EVALUATION_INTERVAL`]. Returns whether the round is complete.
fn collect(receiver: &mpsc::Receiver<Progress>, probes: &mut [SeedProbes]) -> bool {
    let deadline = Instant::now() + EVALUATION_INTERVAL;
    loop {
        match receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Progress::Resolved(index, addresses)) => probes[index] = addresses,
            Ok(Progress::Probed(index, address, response)) => {
                probes[index].as_mut().expect("only a resolved seed is probed").insert(address, response);
            }
            Err(RecvTimeoutError::Timeout) => return false,
            Err(RecvTimeoutError::Disconnected) => return true,
        }
    }
}

/// Resolves a seed and probes its addresses concurrently. Sending fails only after discovery has ended.
async fn probe_seed(shared: Arc<Shared>, index: usize, seed: Endpoint, progress: Sender<Progress>) {
    let addresses = match resolve(&seed).await {
        Ok(addresses) => addresses,
        Err(error) => {
            let _ = progress.send(Progress::Resolved(index, Err(error.to_string())));
            return;
        }
    };
    let pending = addresses.iter().map(|address| (*address, Response::Failed(PENDING.to_owned())));
    let _ = progress.send(Progress::Resolved(index, Ok(pending.collect())));

    for address in addresses {
        let shared = Arc::clone(&shared);
        let seed = seed.clone();
        let progress = progress.clone();
        tokio::spawn(async move {
            let response = match probe(&shared, &seed.host, address).await {
                Ok(hello) => Response::Node(hello),
                Err(HandshakeError::SameProcess) => Response::Local,
                Err(error) => {
                    shared.report(&format!("to {seed}"), &error);
                    Response::Failed(error.to_string())
                }
            };
            let _ = progress.send(Progress::Probed(index, address, response));
        });
    }
}

async fn probe(shared: &Shared, host: &str, address: SocketAddr) -> Result<Hello, HandshakeError> {
    let local = shared.hello()?;
    let initiated = shared.initiate(address, host, &local, &shared.security.for_main_port()).await?;
    match handshake::admit(Role::Initiator, &local, &initiated.remote) {
        // These are evaluated together with the other responses.
        Ok(_)
        | Err(
            HandshakeError::ForeignCluster(..) | HandshakeError::ForeignFounding(..) | HandshakeError::DuplicateNode(_),
        ) => Ok(initiated.remote),
        Err(error) => Err(error),
    }
}
