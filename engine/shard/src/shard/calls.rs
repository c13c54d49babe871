//! Runs the calls that a shard receives, and delivers the results of those that it sent.

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_coordinator::runtime::validated;
use corelog_partition::replica::high_watermark;
use corelog_partition::rpc::{Call, CallOutput, CallOwner, CallTicket, Envelope};
use corelog_storage::MARKER_BYTES;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;
use corelog_wire::record_batch::import::IMPORTED_PRODUCER_BIT;

use crate::handlers::Env;
use crate::handlers::delayed::{CallReturned, Trigger};
use crate::handlers::messages::ShardMessage;
use crate::server::KafkaServer;

/// Advances all calls. Markers that find no log capacity wait, ahead of blocked producers.
#[inline]
pub(super) fn poll(server: &mut KafkaServer, env: &mut Env<'_>) {
    if !env.cx.calls.is_idle() || env.cx.transaction_writes.has_markers() || env.services.high_watermarks.is_pending() {
        poll_busy(server, env);
    }
}

fn poll_busy(server: &mut KafkaServer, env: &mut Env<'_>) {
    env.services.high_watermarks.poll(env.cx.now.monotonic, env.cx.calls);
    send(env);
    while let Some((ticket, envelope)) = env.cx.calls.incoming.pop_front_if(|(_, envelope)| {
        !matches!(envelope.call, Call::WriteMarker { .. })
            || env.cx.logs.is_stopping()
            || env.cx.logs.has_capacity(MARKER_BYTES)
    }) {
        if let Err(code) = run(env, ticket, envelope) {
            env.cx.calls.respond(ticket, code);
        }
    }
    env.cx.transaction_writes.poll_markers(env.cx.logs, env.cx.replicas, env.cx.calls);
    while let Some((owner, id, code)) = env.cx.calls.poll_result() {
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
            CallOwner::Metrics => env.services.high_watermarks.handle_call_result(id, output),
            CallOwner::ShareRequest(request, entry) => {
                server.trigger(env, request, Trigger::CallReturned(CallReturned(entry, code, output)));
            }
            CallOwner::Repair(log, broker) => {
                let (replicas, mut cx) = env.cx.replication();
                replicas.handle_replica_checked(&mut cx, log, broker, code);
            }
            CallOwner::Request(request, entry) => server.handle_call_result(env, request, entry, code),
        }
    }
    send(env);
}

fn send(env: &mut Env<'_>) {
    let (calls, mut cx) = env.cx.call_routing();
    calls.poll(&mut cx);
    while let Some((to, call)) = calls.poll_shard_call() {
        env.services.outbox.send(to, ShardMessage::Call(call), cx.actions);
    }
}

fn run(Env { services, cx }: &mut Env<'_>, ticket: CallTicket, envelope: Envelope) -> Result<(), ErrorCode> {
    let needs_leader = !matches!(envelope.call, Call::CheckReplica { .. });
    let log = (cx.logs.find(TopicId(envelope.topic_id), envelope.partition))
        .filter(|log| cx.replicas.is_leader(*log) || !needs_leader)
        .filter(|log| cx.logs.leader_epoch(*log).0 == envelope.leader_epoch)
        .filter(|_| !cx.logs.is_stopping())
        .ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    let is_migrating = cx.logs.partition(log).config.is_migrating;
    match envelope.call {
        Call::AddPartitions(call) => {
            services.transactions.handle_add_partitions(&mut cx.for_coordinator(), ticket, &call)
        }
        Call::ShareState { key, operation } => {
            services.share_coordinator.submit(&mut cx.for_coordinator(), envelope.partition, key, operation, ticket)?;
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
        Call::LogBounds if cx.replicas.is_high_watermark_stale(cx.logs, log) => {
            return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
        }
        Call::LogBounds => {
            let log = cx.logs.partition(log);
            let bounds = CallOutput::LogBounds { start: log.log_start.0, high_watermark: high_watermark(log).0 };
            cx.calls.respond_with(ticket, bounds);
        }
        // A producer whose batches were refused as read-only still aborts. Its marker would take an offset of the source.
        Call::WriteMarker { marker }
            if is_migrating && cx.logs.partition(log).open_transaction(marker.producer_id).is_none() =>
        {
            cx.calls.respond(ticket, ErrorCode::NONE);
        }
        Call::WriteMarker { marker } if is_migrating && marker.producer_id >= IMPORTED_PRODUCER_BIT => {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        Call::AppendDeadLetters { .. } if is_migrating => return Err(ErrorCode::POLICY_VIOLATION),
        Call::WriteMarker { .. } | Call::AppendDeadLetters { .. } if !cx.replicas.has_min_isr(log) => {
            return Err(ErrorCode::NOT_ENOUGH_REPLICAS);
        }
        Call::AppendDeadLetters { batch } if !cx.logs.has_capacity(batch.len()) => {
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }
        Call::AppendDeadLetters { batch } => {
            let (batch, _) = RecordBatch::split_from(&batch).map_err(|_| ErrorCode::CORRUPT_MESSAGE)?;
            cx.logs.append(cx.now, log, &batch, &validated(&batch)).map_err(|error| error.code())?;
            cx.transaction_writes.respond_when_committed(cx.logs, log, ticket);
        }
        Call::WriteMarker { marker } if cx.logs.partition(log).topic == OFFSETS_TOPIC => {
            services.coordinator.write_marker(&mut cx.for_coordinator(), log, marker, ticket);
        }
        Call::WriteMarker { marker } => cx.transaction_writes.write_marker(cx.now, cx.logs, log, marker, ticket)?,
    }
    Ok(())
}
