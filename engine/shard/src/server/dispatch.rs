//! From a request to its handler, and from what happened back to the handler of who waited for it: one arm per API.
//!
//! Routes only, and the only place that names every API's handler.

use core::net::IpAddr;

use bytes::Bytes;
use corelog_replication::controller::Rejection;
use corelog_replication::quorum::ProposalId;
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api_key::ApiKey;

use super::{Context, Front};
use crate::coordinator::Reply;
use crate::handlers::write_permit::{Turn, Unstarted};
use crate::handlers::{self, Call, Outcome, Parked};
use crate::quota::Kind;
use crate::telemetry::Source;
use crate::types::{ConnectionId, METADATA_SHARD, RequestId};

impl Front {
    /// Calls the handler of a request.
    pub(super) fn handle(&mut self, cx: &mut Context<'_>, id: RequestId, peer: IpAddr, frame: &Bytes) {
        let turn = if self.may_change() && self.changes.is_empty() { Turn::Now } else { Turn::Later };
        let since_us = cx.now.monotonic_us;
        self.call_handler(cx, id, peer, frame, |call| (call.turn, call.since_us) = (turn, since_us));
        self.reply_to_members(cx);
    }

    /// Calls the handler, which is to know this too.
    pub(super) fn call_handler(
        &mut self,
        cx: &mut Context<'_>,
        id: RequestId,
        peer: IpAddr,
        frame: &Bytes,
        tell: impl FnOnce(&mut Call<'_>),
    ) {
        let mut call = match Call::decode_header(frame) {
            Ok(call) => call,
            Err(reason) => return self.settle(cx, id, frame, Outcome::Close(reason)),
        };
        call.peer = peer;
        tell(&mut call);
        call.is_share = !cx.seat.owns_connection(id.connection);
        self.meter(cx, id, &mut call, frame);
        if matches!(call.to.api, ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry) {
            let outcome = self.metrics_of_client(cx, id.connection, &call);
            return self.settle(cx, id, frame, outcome);
        }
        let (shared, groups) = (&mut self.shared, &mut self.coordinator);
        let outcome = match call.to.api {
            api if handlers::subrequest::changes_metadata(api) && !cx.seat.is_first() => {
                Outcome::Elsewhere(METADATA_SHARD)
            }
            ApiKey::ApiVersions => {
                handlers::cluster::api_versions::handle(&shared.identity, cx.metadata.image(), &call)
            }
            ApiKey::Produce => handlers::records::produce::handle(cx, &call),
            ApiKey::Fetch => handlers::records::fetch::handle(shared, cx, &call),
            ApiKey::ListOffsets => handlers::records::list_offsets::handle(cx, &call),
            ApiKey::Metadata => handlers::topics::metadata::handle(shared, cx, &call),
            ApiKey::CreateTopics => handlers::topics::create_topics::handle(shared, cx, &call),
            ApiKey::CreatePartitions => handlers::topics::create_partitions::handle(cx, &call),
            ApiKey::DeleteTopics => handlers::topics::delete_topics::handle(cx, &call),
            ApiKey::DeleteRecords => handlers::records::delete_records::handle(cx, &call),
            ApiKey::InitProducerId => handlers::records::init_producer_id::handle(shared, cx, &call),
            ApiKey::OffsetForLeaderEpoch => handlers::records::offset_for_leader_epoch::handle(cx, &call),
            ApiKey::FindCoordinator => handlers::groups::find_coordinator::handle(shared, cx, &call),
            ApiKey::JoinGroup => {
                handlers::groups::join_group::handle(groups, cx, id, &call).unwrap_or_else(Outcome::Close)
            }
            ApiKey::SyncGroup => {
                handlers::groups::sync_group::handle(groups, cx, id, &call).unwrap_or_else(Outcome::Close)
            }
            ApiKey::Heartbeat => handlers::groups::heartbeat::handle(groups, cx, &call).unwrap_or_else(Outcome::Close),
            ApiKey::LeaveGroup => {
                handlers::groups::leave_group::handle(groups, cx, &call).unwrap_or_else(Outcome::Close)
            }
            ApiKey::OffsetCommit => {
                handlers::groups::offset_commit::handle(groups, cx, id, &call).unwrap_or_else(Outcome::Close)
            }
            ApiKey::OffsetFetch => handlers::groups::offset_fetch::handle(groups, cx, id, frame, &call),
            ApiKey::OffsetDelete => {
                handlers::groups::offset_delete::handle(groups, cx, id, &call).unwrap_or_else(Outcome::Close)
            }
            ApiKey::DescribeGroups => {
                handlers::groups::describe_groups::handle(groups, cx, &call).unwrap_or_else(Outcome::Close)
            }
            ApiKey::ListGroups => {
                handlers::groups::list_groups::handle(groups, cx, &call).unwrap_or_else(Outcome::Close)
            }
            ApiKey::DeleteGroups => {
                handlers::groups::delete_groups::handle(groups, cx, id, &call).unwrap_or_else(Outcome::Close)
            }
            ApiKey::DescribeCluster => handlers::cluster::describe_cluster::handle(&shared.identity, cx, &call),
            ApiKey::DescribeLogDirs => handlers::cluster::describe_log_dirs::handle(cx, &call),
            ApiKey::DescribeTopicPartitions => handlers::topics::describe_topic_partitions::handle(cx, &call),
            ApiKey::DescribeConfigs => handlers::configs::describe_configs::handle(cx, &call),
            ApiKey::AlterConfigs => handlers::configs::alter_configs::handle(cx, &call),
            ApiKey::IncrementalAlterConfigs => handlers::configs::incremental_alter_configs::handle(cx, &call),
            ApiKey::AlterReplicaLogDirs => handlers::cluster::alter_replica_log_dirs::handle(cx, &call),
            ApiKey::ElectLeaders => handlers::topics::elect_leaders::handle(cx, &call),
            ApiKey::AlterPartitionReassignments => handlers::topics::alter_partition_reassignments::handle(cx, &call),
            ApiKey::ListPartitionReassignments => handlers::topics::list_partition_reassignments::handle(&call),
            ApiKey::DescribeClientQuotas => handlers::configs::describe_client_quotas::handle(cx, &call),
            ApiKey::AlterClientQuotas => handlers::configs::alter_client_quotas::handle(cx, &call),
            ApiKey::DescribeAcls => handlers::security::describe_acls::handle(&call),
            ApiKey::CreateAcls => handlers::security::create_acls::handle(&call),
            ApiKey::DeleteAcls => handlers::security::delete_acls::handle(&call),
            ApiKey::DescribeUserScramCredentials => handlers::security::describe_user_scram_credentials::handle(&call),
            ApiKey::DescribeQuorum => handlers::cluster::describe_quorum::handle(cx, &call),
            ApiKey::UpdateFeatures => handlers::cluster::update_features::handle(&call),
            ApiKey::DescribeProducers => handlers::records::describe_producers::handle(cx, &call),
            ApiKey::UnregisterBroker => handlers::cluster::unregister_broker::handle(cx, &call),
            ApiKey::ListTransactions => handlers::records::list_transactions::handle(&call),
            ApiKey::GetTelemetrySubscriptions | ApiKey::PushTelemetry => unreachable!("they are handled above"),
            ApiKey::ListConfigResources => handlers::configs::list_config_resources::handle(cx, &call),
        };
        let outcome = match outcome {
            Outcome::NotYet(deadline_us) => {
                let request = Unstarted { frame: frame.clone(), peer, since_us: call.since_us };
                self.changes.wait(id, request, deadline_us)
            }
            outcome => outcome,
        };
        self.settle(cx, id, frame, outcome);
    }

    /// Finds out whose limits a request counts towards, and counts what is known of it.
    fn meter(&mut self, cx: &mut Context<'_>, id: RequestId, call: &mut Call<'_>, frame: &Bytes) {
        let now_us = cx.now.monotonic_us;
        let is_part = call.is_share && !handlers::subrequest::changes_metadata(call.to.api);
        if is_part && !cx.quotas.measures_time() {
            return;
        }
        let client = cx.quotas.client(call.client_id, now_us / 1_000);
        // Wherever a part of it is done, that takes the client's time.
        cx.quotas.taken_up(client);
        if is_part {
            return;
        }
        call.to.client = client;
        if let Some(connection) = self.connections.get_mut(&id.connection) {
            connection.set_client(client);
            if call.to.api == ApiKey::ApiVersions
                && let Ok(request) = call.decode::<ApiVersionsRequest<'_>>()
            {
                connection.set_software(request.client_software_name, request.client_software_version);
            }
            if call.to.api == ApiKey::Produce {
                cx.quotas.record(client, Kind::Produce, frame.len() as f64, now_us);
            }
        }
    }

    /// Metrics of a client, or what it is to push.
    fn metrics_of_client(&mut self, cx: &mut Context<'_>, id: ConnectionId, call: &Call<'_>) -> Outcome {
        let connection = self.connections.get_mut(&id).expect("such requests are handled at home");
        let source = Source {
            client_id: call.client_id.unwrap_or_default(),
            software: connection.software(),
            peer: connection.peer(),
        };
        if call.to.api == ApiKey::PushTelemetry {
            return handlers::telemetry::push_telemetry::handle(&mut self.telemetry, cx, &source, call);
        }
        let (outcome, instance) =
            handlers::telemetry::get_telemetry_subscriptions::handle(&mut self.telemetry, cx, &source, call);
        if let Some(before) = instance.and_then(|instance| connection.set_instance(instance)) {
            self.telemetry.forget(before);
        }
        outcome
    }

    /// Answers those for whom their group has decided.
    pub(super) fn reply_to_members(&mut self, cx: &mut Context<'_>) {
        while let Some(reply) = self.coordinator.next_reply() {
            let id = reply.request();
            let is_complete = match (self.purgatory.get_mut(id), &reply) {
                (Some(Parked::DeleteGroups(pending)), Reply::Written(waiter, result)) => {
                    pending.written(waiter.entry, *result)
                }
                (Some(Parked::UnstableOffsets(unstable)), Reply::Written(..)) => unstable.written(),
                _ => true,
            };
            if !is_complete {
                continue;
            }
            // Who is gone, or has waited too long, hears nothing.
            let Some(parked) = self.purgatory.take(id) else { continue };
            let outcome = match (parked, reply) {
                (Parked::JoinGroup(pending), Reply::Join(_, answer)) => pending.answer(&answer),
                (Parked::SyncGroup(pending), Reply::Sync(_, answer)) => pending.answer(&answer),
                (Parked::OffsetCommit(pending), Reply::Written(_, result)) => pending.answer(result),
                (Parked::OffsetDelete(pending), Reply::Written(_, result)) => pending.answer(result),
                (Parked::DeleteGroups(pending), Reply::Written(..)) => pending.answer(),
                (Parked::UnstableOffsets(unstable), Reply::Written(..)) => {
                    self.call_handler(cx, id, unstable.peer, &unstable.frame, |call| call.has_waited = true);
                    self.flush(cx, id.connection);
                    continue;
                }
                (parked, reply) => unreachable!("{reply:?} is no answer for {parked:?}"),
            };
            self.settle_and_flush(cx, id, outcome);
        }
    }

    /// Answers a request for which nothing is missing any more.
    pub(super) fn answer_complete(&mut self, cx: &mut Context<'_>, id: RequestId) {
        let outcome = match self.purgatory.take(id) {
            Some(Parked::Produce(pending)) => pending.answer(cx),
            Some(Parked::ListOffsets(pending)) => pending.answer(),
            Some(Parked::DeleteRecords(pending)) => pending.answer(cx),
            Some(Parked::OffsetForLeaderEpoch(pending)) => pending.answer(),
            Some(Parked::DescribeLogDirs(pending)) => pending.answer(cx),
            Some(Parked::OffsetFetch(pending)) => pending.answer(),
            Some(Parked::DescribeGroups(pending)) => pending.answer(),
            Some(Parked::ListGroups(pending)) => pending.answer(),
            Some(Parked::DeleteGroups(pending)) => pending.answer(),
            Some(Parked::DescribeProducers(pending)) => pending.answer(),
            other => unreachable!("{other:?} is answered elsewhere"),
        };
        self.settle_and_flush(cx, id, outcome);
    }

    /// A change of the metadata is decided, and this shard has applied it, or it was refused.
    pub fn proposal_applied(&mut self, cx: &mut Context<'_>, proposal: ProposalId, outcome: Result<(), Rejection>) {
        self.shared.producer_ids.decided(proposal, &outcome);
        for id in self.purgatory.proposal_decided(proposal) {
            let Some(parked) = self.purgatory.get_mut(id) else { continue };
            let done = match parked {
                Parked::Metadata(pending) => pending.decided(),
                Parked::CreateTopics(pending) => pending.decided(proposal, &outcome),
                Parked::CreatePartitions(pending) => pending.decided(proposal, &outcome),
                Parked::DeleteTopics(pending) => pending.decided(proposal, &outcome),
                Parked::InitProducerId(_) | Parked::FindCoordinator(_) => true,
                Parked::ConfigChanges(pending) => pending.decided(proposal, &outcome),
                Parked::AlterClientQuotas(pending) => pending.decided(proposal, &outcome),
                _ => {
                    unreachable!("it asks for no change")
                }
            };
            if done {
                let parked = self.purgatory.take(id).expect("it was there");
                let outcome = match parked {
                    Parked::Metadata(pending) => pending.answer(&self.shared, cx),
                    Parked::CreateTopics(pending) => pending.answer(cx),
                    Parked::CreatePartitions(pending) => pending.answer(),
                    Parked::DeleteTopics(pending) => pending.answer(),
                    Parked::InitProducerId(pending) => pending.go_on(&mut self.shared, cx),
                    Parked::ConfigChanges(pending) => pending.answer(),
                    Parked::FindCoordinator(pending) => pending.answer(&self.shared.identity, cx),
                    Parked::AlterClientQuotas(pending) => pending.answer(),
                    _ => {
                        unreachable!("as above")
                    }
                };
                self.settle_and_flush(cx, id, outcome);
            }
        }
    }
}

/// What becomes of a request whose time is up.
pub(super) fn expired(cx: &mut Context<'_>, parked: Parked) -> Outcome {
    match parked {
        Parked::Produce(pending) => pending.expired(cx),
        Parked::CreateTopics(pending) => pending.expired(cx),
        Parked::CreatePartitions(pending) => pending.expired(),
        Parked::DeleteTopics(pending) => pending.expired(),
        Parked::DeleteRecords(pending) => pending.answer(cx),
        Parked::OffsetCommit(pending) => pending.expired(),
        Parked::OffsetDelete(pending) => pending.expired(),
        Parked::DeleteGroups(pending) => pending.expired(),
        Parked::UnstableOffsets(unstable) => unstable.expired(cx),
        other => unreachable!("{other:?} has no deadline"),
    }
}
