//! This node's membership: joining, broker registration, heartbeats and readiness.
//!
//! A node sends heartbeats from its start. Once it has caught up with the offset in the controller's first response,
//! they carry its broker registration. It is ready when all shards have applied that.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::config::Endpoint;
use corelog_base::io::{LogLevel, PEER_VERSION_MAX};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::ids::BrokerEpoch;
use corelog_metadata::quorum::Role;
use corelog_metadata::{MetadataImage, MetadataRecord, encoding};

use super::Context;
use super::links::Route;
use super::protocol::{Heartbeat, PeerMessage, Status};

/// Time for which a new node delays readiness while voters are being added.
const PROMOTION_WAIT: Micros = Micros::from_secs(5);
/// Heartbeat interval until a controller responds. Joining takes several heartbeats.
const JOIN_INTERVAL: Micros = Micros::from_millis(60);
/// Interval of the warning that a starting node has not joined yet.
const WARNING_INTERVAL: Micros = Micros::from_secs(10);

/// The state of the rest of the node, as reported in a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Report {
    /// The route to the active controller, if it is known and responsive.
    pub(super) leader: Option<Route>,
    pub(super) term: u64,
    /// The offset that all shards have applied.
    pub(super) applied: u64,
    pub(super) is_healthy: bool,
    pub(super) is_stopping: bool,
}

/// This node's side of its session with the active controller.
pub(super) struct Member {
    /// The address under which the node registers.
    address: Endpoint,
    /// The encoded registration, until it is applied. Absent on a node without the broker role.
    registration: Option<Vec<u8>>,
    has_sent_registration: bool,
    /// The epoch of this process's broker registration, which is also the offset of that record.
    epoch: Option<BrokerEpoch>,
    /// The controller's offset when it first responded.
    catch_up_offset: Option<u64>,
    /// The controller's latest response.
    status: Option<Status>,
    /// Whether the node had not been a member before this start.
    is_new: bool,
    /// The offset of the image in which this node appeared. It is 0 if that was before this start.
    listed_since: Option<u64>,
    joined_at: Option<Instant>,
    is_ready: bool,
    last_report: Option<Report>,
    next_heartbeat: Instant,
    next_warning: Instant,
}

impl Member {
    /// A broker without a `registration` to send has committed it during recovery.
    pub(super) fn new(address: Endpoint, is_broker: bool, registration: Option<Vec<u8>>, is_new: bool) -> Self {
        Self {
            address,
            has_sent_registration: is_broker && registration.is_none(),
            registration,
            epoch: None,
            catch_up_offset: None,
            status: None,
            is_new,
            listed_since: Some(0),
            joined_at: None,
            is_ready: false,
            last_report: None,
            next_heartbeat: Instant::ZERO,
            next_warning: Instant::ZERO + WARNING_INTERVAL,
        }
    }

    /// Returns whether a registration of this data directory in incarnation `registered` was made by another copy.
    pub(super) fn is_superseded(&self, registered: u64, current: u64) -> bool {
        registered > current || (registered == current && !self.has_sent_registration)
    }

    /// Returns whether another data directory has registered as this broker since this process did.
    pub(super) fn is_replaced(&self, cx: &Context<'_>) -> bool {
        let local = cx.log.local();
        let registered = cx.log.image().brokers().get(&local.id);
        self.epoch.is_some() && registered.is_some_and(|broker| broker.directory_id != local.directory_id)
    }

    /// Returns whether the node has caught up and, if it is a broker, all shards have applied its registration.
    pub(super) fn has_joined(&self) -> bool {
        self.joined_at.is_some()
    }

    /// Returns whether the node accepts clients.
    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(super) fn handle_status(&mut self, status: Status) {
        if self.catch_up_offset.is_none() {
            self.catch_up_offset = Some(status.offset);
            self.request_heartbeat();
        }
        self.status = Some(status);
    }

    /// Handles the replacement of `abandoned` by the older metadata of a forced quorum.
    ///
    /// That may count replicas as in sync which this node has dropped since. The registration reports them as lost, or an
    /// empty one could be elected.
    pub(super) fn handle_accepted_loss(&mut self, cx: &mut Context<'_>, abandoned: &MetadataImage) {
        let message = format!(
            "discarding the metadata up to offset {} that the forced quorum lacks, and the records that depend on it",
            abandoned.offset()
        );
        cx.log(LogLevel::Warn, message);

        let Some(registration) = &mut self.registration else { return };
        let broker_id = cx.log.local().id;
        let mut partitions = Vec::new();
        for topic in cx.log.image().topics() {
            for partition in topic.partitions().iter().filter(|it| it.replicas.contains(&broker_id)) {
                if abandoned.partition(topic.id(), partition.index).is_some_and(|it| !it.replicas.contains(&broker_id))
                {
                    partitions.push((topic.id(), partition.index));
                }
            }
        }

        let mut records = encoding::decode(registration).expect("recovery has encoded the registration");
        records.insert(0, MetadataRecord::ReplicasLost { broker_id, partitions });
        match encoding::encode(&records) {
            Ok(encoded) => *registration = encoded,
            Err(error) => cx.log(LogLevel::Error, format!("cannot report the dropped replicas: {error}")),
        }
    }

    /// Makes the next poll send a heartbeat.
    pub(super) fn request_heartbeat(&mut self) {
        self.next_heartbeat = Instant::ZERO;
    }

    /// Sends a heartbeat if one is due or `report` has changed.
    pub(super) fn poll_heartbeat(&mut self, cx: &mut Context<'_>, report: Report) {
        let local = cx.log.local();
        let image = cx.log.image();
        let registered = local.registration(image);
        if let Some(broker) = registered {
            self.registration = None;
            self.epoch = Some(broker.epoch);
        }

        let is_listed = image.nodes().contains_key(&local.id) && !local.is_foreign_id(image);
        let was_member = self.update_membership(is_listed, image.offset().0, report.applied);

        let has_changed = self.last_report != Some(report);
        self.last_report = Some(report);
        if !has_changed && cx.now < self.next_heartbeat {
            return;
        }
        let interval = cx.config.replication.heartbeat_interval();
        self.next_heartbeat = cx.now + if self.status.is_some() { interval } else { interval.min(JOIN_INTERVAL) };

        let may_register = self.is_caught_up(report.applied) && !report.is_stopping;
        let registration = if may_register { self.registration.clone() } else { None };
        self.has_sent_registration |= registration.is_some();

        let heartbeat = Heartbeat {
            host: self.address.host.clone(),
            port: self.address.port,
            is_controller: cx.config.is_controller(),
            peer_version: PEER_VERSION_MAX,
            incarnation: local.incarnation.0,
            was_member,
            applied: report.applied,
            is_healthy: report.is_healthy,
            is_fenced: registered.is_some_and(|broker| broker.is_fenced),
            is_stopping: report.is_stopping,
            registration,
        };

        let routes = match report.leader {
            Some(leader) => Vec::from([leader]),
            // Any peer may be the controller, or respond with its address.
            None => cx.links.connections().into_iter().map(Route::Peer).collect(),
        };
        for route in routes {
            cx.send(route, PeerMessage::Heartbeat(heartbeat.clone()));
        }
    }

    /// Returns whether a heartbeat with the offset `applied` may claim membership.
    ///
    /// The controller refuses a claim that its image contradicts, unless that is older than `applied`. A follower can apply its
    /// own admission before the controller does, so the claim waits until `applied` includes it.
    fn update_membership(&mut self, is_listed: bool, image_offset: u64, applied: u64) -> bool {
        if !is_listed {
            self.listed_since = None;
            return false;
        }
        *self.listed_since.get_or_insert(image_offset) <= applied
    }

    fn is_caught_up(&self, applied: u64) -> bool {
        self.catch_up_offset.is_some_and(|offset| offset <= applied)
    }

    /// Returns true once, when the node may accept clients.
    pub(super) fn poll_ready(&mut self, cx: &mut Context<'_>, applied: u64) -> bool {
        if self.is_ready {
            return false;
        }

        let epoch = self.epoch.map_or(0, |epoch| epoch.0);
        // The registration of a sole member precedes the records with its address and settings.
        let required = if cx.log.is_sole_member() { cx.log.quorum.last().0 } else { epoch };
        if !self.is_caught_up(applied) || self.registration.is_some() || applied < required {
            self.warn_if_due(cx, applied);
            return false;
        }

        // A new node also waits for pending promotions, so that a cluster whose nodes are all ready tolerates a failure.
        let since = *self.joined_at.get_or_insert(cx.now);
        let is_settled = self.status.is_some_and(|it| !it.is_promoting && (epoch..=applied).contains(&it.offset));
        self.is_ready = !self.is_new || is_settled || cx.now >= since + PROMOTION_WAIT;
        self.is_ready
    }

    fn warn_if_due(&mut self, cx: &mut Context<'_>, applied: u64) {
        if cx.now < self.next_warning {
            return;
        }
        self.next_warning = cx.now + WARNING_INTERVAL;

        let voters: Vec<_> = cx.log.quorum.membership().with_role(Role::Voter).map(|id| id.0).collect();
        let reason = match self.status {
            None if voters.is_empty() => {
                "no response from an active controller, and this node has no metadata yet; a new \
                 cluster with fewer than three controllers needs the node that founded it, with its disk"
                    .into()
            }
            None => format!(
                "no response from an active controller; the last known voters are {voters:?}; this node's metadata ends in \
                 term {} at offset {}",
                cx.log.quorum.last_term(),
                cx.log.quorum.last()
            ),
            Some(status) => format!("at metadata offset {applied} of {}", status.offset),
        };
        cx.log(LogLevel::Warn, format!("still waiting to join the cluster: {reason}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member() -> Member {
        Member::new(Endpoint { host: "node".into(), port: 9093 }, false, None, true)
    }

    #[test]
    fn joining_node_claims_membership_once_its_reported_offset_includes_the_admission() {
        let mut member = member();
        assert!(!member.update_membership(false, 3, 3));
        assert!(!member.update_membership(true, 6, 3));
        assert!(member.update_membership(true, 8, 6));
    }

    #[test]
    fn earlier_member_claims_membership_from_its_first_heartbeat() {
        assert!(member().update_membership(true, 6, 0));
    }
}
