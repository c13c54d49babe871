//! The active controller's soft state about each node, built from heartbeats. A new controller grants fresh sessions.
//!
//! Sessions expire only while the controller hears a majority of the voters. To a controller that can send but not receive, all
//! other brokers are silent. Its successor would commit their fencing, which leaves it as the only eligible replica.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::{LogLevel, PeerIdentity};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_metadata::planned_change::PlannedChange;
use corelog_metadata::{BrokerImage, Feature, MetadataRecord, NodeImage, encoding};

use super::Context;
use super::drains::Drains;
use super::fencing::PendingFencing;
use super::protocol::Heartbeat;

/// A registered node that is heard from this long after another node claimed its id is certainly still running. A long
/// session allows for a slower network, and extends this to a third of the session.
const DUPLICATE_AFTER_MIN: Micros = Micros::from_secs(1);

/// The only reason for fencing that is no failure.
const CONTROLLED_SHUTDOWN: &str = "controlled shutdown";

/// The session of a registered node.
pub(super) struct Session {
    /// The latest heartbeat to this controller.
    pub(super) heartbeat: Option<Heartbeat>,
    /// The time of that heartbeat, or the start of the session.
    pub(super) last_seen: Instant,
    /// The last time at which the node had replicated the controller's applied offset.
    pub(super) last_caught_up: Option<Instant>,
    /// The last time at which the registered broker was running and healthy.
    last_healthy: Instant,
}

impl Session {
    fn new(now: Instant) -> Self {
        Self { heartbeat: None, last_seen: now, last_caught_up: None, last_healthy: now }
    }
}

/// A node that asks to join.
struct Joiner {
    node: NodeImage,
    /// The time of its first heartbeat.
    since: Instant,
    last_seen: Instant,
}

/// The response to a heartbeat.
pub(super) enum Admission {
    /// The image lists the sender's data directory.
    Registered,
    /// There is no decision yet. The sender repeats its heartbeat.
    Pending,
    /// The sender must exit with this message.
    Refused(String),
}

/// The sessions of the registered nodes, and the nodes that ask to join.
#[derive(Default)]
pub(super) struct Sessions {
    sessions: BTreeMap<BrokerId, Session>,
    joiners: BTreeMap<BrokerId, Joiner>,
    /// The latest time at or after which a majority of the voters was heard. A node's silence counts up to this time.
    quorum_heard_at: Instant,
}

/// Returns the registration that a heartbeat describes.
pub(super) fn node_image(id: BrokerId, directory_id: DirectoryId, heartbeat: &Heartbeat) -> NodeImage {
    NodeImage {
        id,
        directory_id,
        peer_host: heartbeat.host.clone(),
        peer_port: heartbeat.port,
        is_controller: heartbeat.is_controller,
        is_voter_excluded: false,
        peer_version: heartbeat.peer_version,
    }
}

impl Sessions {
    pub(super) fn get(&self, node: BrokerId) -> Option<&Session> {
        self.sessions.get(&node)
    }

    /// Iterates over the data directories that ask to join.
    pub(super) fn joiners(&self) -> impl Iterator<Item = &NodeImage> {
        self.joiners.values().map(|joiner| &joiner.node)
    }

    /// Returns whether the node's session has expired, or its process is known to be gone.
    pub(super) fn is_gone(&self, cx: &Context<'_>, node: BrokerId) -> bool {
        cx.links.is_down(node) || self.get(node).is_some_and(|it| self.has_expired(cx, it.last_seen))
    }

    /// Returns whether a session timeout has passed since `renewed_at`.
    fn has_expired(&self, cx: &Context<'_>, renewed_at: Instant) -> bool {
        self.quorum_heard_at >= renewed_at + cx.session_timeout()
    }

    /// Returns the node's latest heartbeat, unless the node is gone.
    pub(super) fn live(&self, cx: &Context<'_>, node: BrokerId) -> Option<&Heartbeat> {
        if self.is_gone(cx, node) {
            return None;
        }
        self.get(node)?.heartbeat.as_ref()
    }

    /// Starts sessions for the nodes in the image that have none, and drops those of unregistered nodes.
    pub(super) fn update(&mut self, cx: &Context<'_>) {
        self.quorum_heard_at = self.quorum_heard_at.max(cx.quorum_heard_at());

        let image = cx.log.image();
        self.sessions.retain(|id, _| image.nodes().contains_key(id) || image.brokers().contains_key(id));
        for id in image.nodes().keys().chain(image.brokers().keys()) {
            self.sessions.entry(*id).or_insert_with(|| Session::new(cx.now));
        }

        self.joiners.retain(|id, joiner| {
            let is_registered = image.nodes().get(id).is_some_and(|it| it.directory_id == joiner.node.directory_id);
            if is_registered {
                self.sessions.get_mut(id).expect("inserted above").last_seen = cx.now;
            }
            !is_registered && cx.now < joiner.last_seen + cx.session_timeout()
        });
    }

    pub(super) fn handle_heartbeat(&mut self, cx: &Context<'_>, peer: PeerIdentity, heartbeat: Heartbeat) -> Admission {
        if cx.is_registered(peer) {
            self.renew(cx, peer, heartbeat);
            Admission::Registered
        } else {
            self.handle_join(cx, peer, &heartbeat)
        }
    }

    /// Extends the session of a registered node.
    fn renew(&mut self, cx: &Context<'_>, peer: PeerIdentity, heartbeat: Heartbeat) {
        let image = cx.log.image();
        let session = self.sessions.entry(peer.node).or_insert_with(|| Session::new(cx.now));

        // A node that restarted without the broker role must not keep its old registration unfenced.
        let is_current =
            |it: &BrokerImage| it.directory_id == peer.directory_id && it.incarnation.0 == heartbeat.incarnation;
        let is_broker = heartbeat.registration.is_some() || image.brokers().get(&peer.node).is_some_and(is_current);
        if heartbeat.is_healthy && is_broker {
            session.last_healthy = cx.now;
        }

        if cx.log.quorum.replicated(peer.node) >= image.offset() {
            session.last_caught_up = Some(cx.now);
        }
        session.last_seen = cx.now;
        session.heartbeat = Some(heartbeat);
    }

    /// Handles the heartbeat of a data directory that the image does not list.
    fn handle_join(&mut self, cx: &Context<'_>, peer: PeerIdentity, heartbeat: &Heartbeat) -> Admission {
        const REMEDY: &str = "to join as a new member, start with an empty data directory";
        let image = cx.log.image();
        let id = peer.node;
        let now = cx.now;

        // The sender knows newer metadata, so this controller may have been deposed.
        if heartbeat.applied > image.offset().0 {
            return Admission::Pending;
        }

        let registered = image.nodes().get(&id);
        if heartbeat.was_member && registered.is_none() {
            return Admission::Refused(format!("node {id} was unregistered from the cluster; {REMEDY}"));
        }

        // It would derive other leaders from the entries that are already in the log.
        if image.tracks_recovery() && heartbeat.peer_version < Feature::LogRecovery.peer_version() {
            return Admission::Refused(format!(
                "node {id} runs an older release than all members of the cluster; upgrade it"
            ));
        }

        // A directory that was replaced joins like a new one: the node may have started once without its disk.
        let earlier = self.joiners.get(&id).filter(|joiner| joiner.node.directory_id == peer.directory_id);
        let since = earlier.map_or(now, |joiner| joiner.since);
        let duplicate_after = Micros(cx.session_timeout().0 / 3).max(DUPLICATE_AFTER_MIN);
        if let Some(node) = registered
            && self.get(id).is_some_and(|it| it.heartbeat.is_some() && it.last_seen >= since + duplicate_after)
        {
            self.joiners.remove(&id);
            return Admission::Refused(format!(
                "duplicate node id: node {id} is already running at {}:{} with directory id {}; choose another node id",
                node.peer_host, node.peer_port, node.directory_id
            ));
        }

        self.joiners.insert(id, Joiner { node: node_image(id, peer.directory_id, heartbeat), since, last_seen: now });
        Admission::Pending
    }

    /// Returns the records that fence and unfence brokers.
    pub(super) fn fencing_records(
        &self,
        cx: &mut Context<'_>,
        pending: &mut PendingFencing,
        drains: &mut Drains,
    ) -> Vec<MetadataRecord> {
        let mut failed = Vec::new();
        let mut healthy = Vec::new();
        let mut records = Vec::new();
        let mut lines = Vec::new();
        for broker in cx.log.image().brokers().values() {
            let Some(session) = self.get(broker.id) else { continue };
            let heartbeat = session.heartbeat.as_ref();
            let incarnation = broker.incarnation.0;
            if heartbeat.is_some_and(|it| it.incarnation == incarnation && it.is_healthy) {
                healthy.push(broker.id);
            }

            let has_recovered = |it: &Heartbeat| it.incarnation == incarnation && it.is_fenced && it.is_healthy;
            match self.failure(cx, broker, session) {
                Some(reason) if !broker.is_fenced => failed.push((broker.id, reason)),
                None if broker.is_fenced && heartbeat.is_some_and(has_recovered) => {
                    lines.push(format!("unfencing broker {}", broker.id));
                    records.push(MetadataRecord::UnfenceBroker { broker_id: broker.id, epoch: broker.epoch });
                }
                _ => {}
            }
        }

        let ids: Vec<_> = failed.iter().map(|(id, _)| *id).collect();
        let has_failure = failed.iter().any(|(_, reason)| *reason != CONTROLLED_SHUTDOWN);
        if pending.update(cx, &ids, &healthy, self.quorum_heard_at)
            && (has_failure || drains.admit(PlannedChange::of_shutdown(cx.log.image(), &ids)))
        {
            lines.extend(failed.iter().map(|(id, reason)| format!("fencing broker {id}: {reason}")));
            let brokers = ids.into_iter().map(|id| (id, cx.log.image().brokers()[&id].epoch)).collect();
            records.push(MetadataRecord::FenceBrokers { brokers });
        }

        for line in lines {
            cx.log(LogLevel::Info, line);
        }
        records
    }

    /// Returns the reason why the broker should be fenced, if there is one.
    fn failure(&self, cx: &Context<'_>, broker: &BrokerImage, session: &Session) -> Option<&'static str> {
        if cx.links.is_down(broker.id) {
            return Some("its process is gone");
        }

        if let Some(heartbeat) = &session.heartbeat {
            if heartbeat.incarnation == broker.incarnation.0 && heartbeat.is_stopping {
                return Some(CONTROLLED_SHUTDOWN);
            }
            let node = cx.log.image().nodes().get(&broker.id);
            if heartbeat.incarnation > broker.incarnation.0
                || node.is_some_and(|it| it.directory_id != broker.directory_id)
            {
                return Some("it restarted");
            }
        }

        if !self.has_expired(cx, session.last_healthy) {
            None
        } else if self.is_gone(cx, broker.id) {
            Some("its session expired")
        } else {
            Some("it makes no progress")
        }
    }

    /// Returns the valid broker registrations in heartbeats that the image does not contain.
    pub(super) fn registrations(&self, cx: &Context<'_>) -> Vec<Vec<MetadataRecord>> {
        cx.log.image().nodes().values().filter_map(|node| self.new_registration(cx, node)).collect()
    }

    fn new_registration(&self, cx: &Context<'_>, node: &NodeImage) -> Option<Vec<MetadataRecord>> {
        let heartbeat = self.live(cx, node.id)?;
        let registered = cx.log.image().brokers().get(&node.id).filter(|it| it.directory_id == node.directory_id);
        if registered.is_some_and(|it| it.incarnation.0 >= heartbeat.incarnation) {
            return None;
        }

        // The new process may have lost records without knowing it, so it must not inherit a place in an ISR.
        if cx.log.image().is_unfenced(node.id) {
            return None;
        }

        // A node may register only its own process.
        let records = encoding::decode(heartbeat.registration.as_ref()?).ok()?;
        let MetadataRecord::RegisterBroker { broker_id, directory_id, incarnation, .. } = records.last()? else {
            return None;
        };
        let is_own =
            *broker_id == node.id && *directory_id == node.directory_id && incarnation.0 == heartbeat.incarnation;
        if is_own { Some(records) } else { None }
    }

    /// Forgets the heartbeat of a data directory that is being replaced.
    pub(super) fn forget(&mut self, node: BrokerId) {
        if let Some(session) = self.sessions.get_mut(&node) {
            session.heartbeat = None;
        }
    }
}
