//! Runs the calls that a shard receives, and delivers the results of those that it sent.

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::types::{Now, Principal};
use corelog_coordinator::runtime::validated;
use corelog_coordinator::schedule;
use corelog_partition::rpc::{Call, CallId, CallOutput, CallOwner, CallTicket, Envelope};
use corelog_partition::{Admitted, LeaderHandle, MARKER_BYTES, Marker, PartitionId, Partitions, WriteKind};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;
use corelog_wire::record_batch::import::IMPORTED_PRODUCER_BIT;

use crate::context::Context;
use crate::handlers::Env;
use crate::handlers::delayed::{CallReturned, Trigger};
use crate::handlers::messages::ShardMessage;
use crate::server::KafkaServer;

/// Advances all calls. Markers that find no log capacity wait, ahead of blocked producers.
#[inline]
pub(super) fn poll(server: &mut KafkaServer, env: &mut Env<'_>) {
    let measures_lag = !env.services.lag_round.is_complete() || env.services.time_lags.next_deadline().is_some();
    if !env.cx.calls.is_idle() || env.cx.transaction_writes.has_markers() || measures_lag {
        poll_busy(server, env);
    }
}

fn poll_busy(server: &mut KafkaServer, env: &mut Env<'_>) {
    env.services.lag_round.poll(env.cx.now.monotonic, env.cx.calls);
    send(env);

    // Calls run in order, so those after a waiting marker wait too.
    while let Some((ticket, envelope)) = env.cx.calls.incoming.pop_front_if(|(_, envelope)| {
        let is_marker = matches!(envelope.call, Call::WriteMarker { .. });
        !is_marker || env.cx.partitions.is_stopping() || env.cx.partitions.has_capacity(MARKER_BYTES)
    }) {
        if let Err(code) = run(env, ticket, envelope) {
            env.cx.calls.respond(ticket, code);
        }
    }
    env.cx.transaction_writes.poll_markers(&env.cx.partitions, env.cx.calls);
    if env.services.time_lags.next_deadline().is_some_and(|at| at <= env.cx.now.monotonic) {
        env.services.time_lags.poll(env.cx.now, &mut env.cx.partitions, env.cx.calls, env.cx.actions);
    }

    while let Some((owner, id, code)) = env.cx.calls.poll_result() {
        deliver_result(server, env, owner, id, code);
    }
    send(env);
}

/// Passes the result of a call to the component that sent it.
fn deliver_result(server: &mut KafkaServer, env: &mut Env<'_>, owner: CallOwner, id: CallId, code: ErrorCode) {
    let output = env.cx.calls.take_output(id);
    match owner {
        CallOwner::Transactions => {
            env.services.transactions.handle_call_result(&mut env.cx.for_coordinator(), id, code)
        }
        CallOwner::Groups => env.services.coordinator.handle_call_result(&mut env.cx.for_coordinator(), id, code),
        CallOwner::Verification(connection, first, end) => {
            if let Some(verdicts) = env.cx.transaction_writes.handle_verdict(connection, first..end, code) {
                server.handle_verified(connection, verdicts);
            }
        }
        CallOwner::SharePartitions => {
            env.services.shares.handle_call_result(&env.cx.for_coordinator(), id, code, output)
        }
        CallOwner::ShareGroups => {
            env.services.coordinator.handle_share_state_result(&mut env.cx.for_coordinator(), id, code)
        }
        CallOwner::Schedules => env.services.schedules.handle_call_result(&mut env.cx.for_coordinator(), id, code),
        CallOwner::Metrics => env.services.lag_round.handle_call_result(id, output),
        CallOwner::RequestOutput(request, entry) => {
            server.trigger(env, request, Trigger::CallReturned(CallReturned(entry, code, output)));
        }
        CallOwner::Repair(log, broker) => {
            let (replicas, mut cx) = env.cx.replication();
            replicas.handle_replica_checked(&mut cx, log, broker, code, output);
        }
        CallOwner::Patch => {
            let (replicas, mut cx) = env.cx.replication();
            replicas.handle_batches_read(&mut cx, id, code, output);
        }
        CallOwner::Request(request, entry) => server.handle_call_result(env, request, entry, code),
    }
}

/// Sends the calls and responses that are ready, to other brokers and other shards.
fn send(env: &mut Env<'_>) {
    let (calls, mut cx) = env.cx.call_routing();
    calls.poll(&mut cx);
    while let Some((to, call)) = calls.poll_shard_call() {
        env.services.outbox.send(to, ShardMessage::Call(call), cx.actions);
    }
}

/// Returns the replica that a call is for, if it is in the role and the leader epoch that the sender expected.
fn find_callee(cx: &Context<'_>, envelope: &Envelope) -> Option<PartitionId> {
    let id = cx.partitions.find(TopicId(envelope.topic_id), envelope.partition)?;
    let has_role =
        cx.partitions.is_leader(id) || matches!(envelope.call, Call::CheckReplica { .. } | Call::ReadBatches { .. });
    let has_epoch = cx.partitions.replica(id).leader_epoch().0 == envelope.leader_epoch;
    (has_role && has_epoch && !cx.partitions.is_stopping()).then_some(id)
}

/// Runs a call. After an error the caller responds; otherwise the callee has responded or will do so.
fn run(env: &mut Env<'_>, ticket: CallTicket, envelope: Envelope) -> Result<(), ErrorCode> {
    let Env { services, cx } = env;
    let log = find_callee(cx, &envelope).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    match envelope.call {
        Call::AddPartitions(call) => {
            services.transactions.handle_add_partitions(&mut cx.for_coordinator(), ticket, &call)
        }
        Call::ShareState { key, operation } => {
            let cx = &mut cx.for_coordinator();
            services.share_coordinator.submit(cx, envelope.partition, key, operation, Principal::Anonymous, ticket)?;
        }
        Call::OwnedShareState(call) => {
            let cx = &mut cx.for_coordinator();
            let owner = Principal::User(call.user.into());
            services.share_coordinator.submit(cx, envelope.partition, call.key, call.operation, owner, ticket)?;
        }
        Call::UnloadShare { group } => {
            services.shares.unload(&(log, group.into()));
            cx.calls.respond(ticket, ErrorCode::NONE);
        }
        Call::CheckReplica { .. } => {
            let (replicas, mut replica_cx) = cx.replication();
            replicas.check_replica(&mut replica_cx, log)?;
            cx.calls.respond(ticket, ErrorCode::NONE);
        }
        Call::ReadBatches { from, max_bytes, .. } => {
            let (replicas, mut replica_cx) = cx.replication();
            if let Some(output) = replicas.read_batches(&mut replica_cx, log, ticket, from, max_bytes)? {
                cx.calls.respond_with(ticket, output);
            }
        }
        Call::DescribeLog => {
            let (replicas, replica_cx) = cx.replication();
            let output = replicas.describe_log(&replica_cx, log);
            cx.calls.respond_with(ticket, output);
        }
        Call::LogBounds => {
            let replica = cx.partitions.replica(log);
            if replica.is_high_watermark_stale() {
                return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
            }
            let offsets = replica.offsets();
            let bounds = CallOutput::LogBounds { start: offsets.log_start.0, high_watermark: offsets.high_watermark.0 };
            cx.calls.respond_with(ticket, bounds);
        }
        Call::TimeLag(offset) => services.time_lags.handle_call(cx.now, &cx.partitions, cx.calls, ticket, log, offset),
        Call::WriteMarker { marker } => write_marker(env, log, marker, ticket)?,
        Call::AppendDeadLetters { batch } => append_dead_letters(cx, log, &batch, ticket)?,
        Call::DeliverScheduled { batch } => deliver_scheduled(cx, log, &batch, ticket)?,
    }
    Ok(())
}

/// Runs [`Call::WriteMarker`].
fn write_marker(env: &mut Env<'_>, log: PartitionId, marker: Marker, ticket: CallTicket) -> Result<(), ErrorCode> {
    let Env { services, cx } = env;
    let mut leader = cx.partitions.leader(log).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    if leader.replica().config().is_migrating {
        // A producer whose batches were refused as read-only still aborts. Its marker would take an offset of the source.
        // In a fail-back, the outcome of every open transaction is the one that it has in the source.
        let replica = leader.replica();
        if replica.open_transaction(marker.producer_id).is_none() || replica.config().is_failing_back() {
            cx.calls.respond(ticket, ErrorCode::NONE);
            return Ok(());
        }
        if marker.producer_id >= IMPORTED_PRODUCER_BIT {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
    }

    let admitted = leader.admit(cx.now.monotonic, WriteKind::Marker).map_err(|error| error.code())?;
    if leader.replica().topic() == OFFSETS_TOPIC {
        // The marker must follow the coordinator's queued offset commits, and be applied to its state.
        services.coordinator.write_marker(&mut cx.for_coordinator(), log, marker, ticket);
        return Ok(());
    }
    cx.transaction_writes.write_marker(cx.now, &mut leader, admitted, marker, ticket)
}

/// Runs [`Call::AppendDeadLetters`].
fn append_dead_letters(
    cx: &mut Context<'_>,
    log: PartitionId,
    batch: &[u8],
    ticket: CallTicket,
) -> Result<(), ErrorCode> {
    let (mut leader, admitted) = admit(&mut cx.partitions, cx.now, log, WriteKind::DeadLetters)?;
    if !leader.has_capacity(batch.len()) {
        return Err(ErrorCode::REQUEST_TIMED_OUT);
    }

    let (batch, _) = RecordBatch::split_from(batch).map_err(|_| ErrorCode::CORRUPT_MESSAGE)?;
    leader.append(cx.now, admitted, &batch, &validated(&batch)).map_err(|error| error.code())?;
    cx.transaction_writes.respond_when_committed(leader.commit_point(), ticket);
    Ok(())
}

/// Runs [`Call::DeliverScheduled`].
fn deliver_scheduled(
    cx: &mut Context<'_>,
    log: PartitionId,
    batch: &[u8],
    ticket: CallTicket,
) -> Result<(), ErrorCode> {
    let (mut leader, admitted) = admit(&mut cx.partitions, cx.now, log, WriteKind::Coordinator)?;
    schedule::target::append(cx.now, &mut leader, admitted, batch)?;

    // A batch that the partition already had may not be committed either.
    cx.transaction_writes.respond_when_committed(leader.commit_point(), ticket);
    Ok(())
}

/// Admits a batch that a broker has built for a client's topic.
fn admit<'a>(
    partitions: &'a mut Partitions<'_>,
    now: Now,
    log: PartitionId,
    kind: WriteKind,
) -> Result<(LeaderHandle<'a>, Admitted), ErrorCode> {
    let mut leader = partitions.leader(log).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    if leader.replica().config().is_migrating {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    let admitted = leader.admit(now.monotonic, kind).map_err(|error| error.code())?;
    Ok((leader, admitted))
}
