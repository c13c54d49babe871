//! InitProducerId handler. Transactional producers are passed to their coordinator.
//!
//! The metadata shard allocates IDs in blocks through the metadata log and issues them only after the block commits. It keeps
//! a whole block in reserve, so that producers can start while there is no controller.
//! The transaction coordinators of all shards take a few IDs at a time from it.

use alloc::vec::Vec;

use corelog_base::types::{METADATA_SHARD, ShardId};
use corelog_coordinator::transaction::state::{Operation, Producer};
use corelog_metadata::controller::{self, PRODUCER_ID_BLOCK_LENGTH, Rejection};
use corelog_metadata::ids::{BrokerId, ProducerId};
use corelog_metadata::quorum::ProposalId;
use corelog_metadata::remote::RemoteChange;
use corelog_metadata::{ApplyError, MetadataRecord};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::transactions::operation::{Response, submit};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

const NO_PRODUCER_ID: i64 = -1;
const NO_PRODUCER_EPOCH: i16 = -1;
/// The number of IDs that a transaction coordinator gets at a time.
const IDS_PER_GRANT: usize = 16;

/// A request that waits for a block of ids.
#[derive(Debug)]
pub(crate) struct DelayedInitProducerId {
    to: ReplyTo,
    /// The awaited block could not be committed.
    has_failed: bool,
}

/// The result of asking the allocator for an ID.
enum NextId {
    Ready(i64),
    /// No ID is left until this proposal has committed a block.
    AwaitingBlock(ProposalId),
}

/// Producer ID allocator.
#[derive(Debug, Default)]
pub(crate) struct ProducerIds {
    current: Block,
    /// The prefetched block, which may be empty.
    next: Block,
    /// A block that was proposed, and may be used only once it is committed.
    pending_block: Option<(ProposalId, Block)>,
    /// The shards whose transaction coordinators wait for IDs.
    pub(crate) requesters: Vec<ShardId>,
}

/// The ID range `first..end`.
#[derive(Clone, Copy, Debug, Default)]
struct Block {
    first: i64,
    end: i64,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: InitProducerIdRequest<'_> = request_cx.decode()?;
    let pending = DelayedInitProducerId { to: request_cx.to, has_failed: false };
    if let Err(error) = authorize(cx, request_cx, request.transactional_id) {
        return Ok(pending.error_response(error));
    }

    // A producer sends either both its current id and epoch, or neither (KIP-360).
    let is_inconsistent = (request.producer_id == NO_PRODUCER_ID) != (request.producer_epoch == NO_PRODUCER_EPOCH);
    if is_inconsistent || request.transactional_id == Some("") {
        return Ok(pending.error_response(ErrorCode::INVALID_REQUEST));
    }

    let Some(transactional_id) = request.transactional_id else {
        if !cx.topology.is_metadata_shard() {
            return Ok(HandlerResult::Forward(METADATA_SHARD));
        }
        // An idempotent producer always gets a new ID.
        return Ok(pending.on_complete(services, cx));
    };

    let timeout_ms = request.transaction_timeout_ms;
    if !(1..=cx.config.transactions.timeout_ms_max).contains(&timeout_ms) {
        return Ok(pending.error_response(ErrorCode::INVALID_TRANSACTION_TIMEOUT));
    }
    let producer = Producer::new(request.producer_id, request.producer_epoch);
    let current = if producer == Producer::NONE { None } else { Some(producer) };
    let operation = Operation::Init { timeout_ms, current };
    Ok(submit(services, cx, request_cx, transactional_id, operation, Response::InitProducerId))
}

/// An idempotent producer needs Write on some topic, or else the older IdempotentWrite (KIP-679).
fn authorize(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    transactional_id: Option<&str>,
) -> Result<(), ErrorCode> {
    let acls = cx.metadata.image().acls();
    match transactional_id {
        Some(id) => request_cx.authorize(cx, AclOperation::Write, Resource::TransactionalId(id)),
        None if cx.authorizer.is_none_or(|it| it.may_write_any_topic(acls, request_cx.session())) => Ok(()),
        None => request_cx.authorize(cx, AclOperation::IdempotentWrite, Resource::Cluster),
    }
}

impl DelayedInitProducerId {
    fn error_response(&self, error_code: ErrorCode) -> HandlerResult {
        self.to.respond(&InitProducerIdResponse {
            error_code,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            ..Default::default()
        })
    }
}

impl DelayedOperation for DelayedInitProducerId {
    fn on_complete(self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        if self.has_failed {
            return self.error_response(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }

        let node = BrokerId(services.identity.node_id);
        match services.producer_ids.take(cx, node) {
            Ok(NextId::Ready(producer_id)) => {
                self.to.respond(&InitProducerIdResponse { producer_id, producer_epoch: 0, ..Default::default() })
            }
            Ok(NextId::AwaitingBlock(proposal)) => Wait::new(0).proposals([proposal].into()).delay(self),
            // For compatibility with Java producers before 3.3, which do not retry other codes here.
            Err(rejection)
                if rejection.code.is_retriable() || rejection.code == ErrorCode::BROKER_ID_NOT_REGISTERED =>
            {
                self.error_response(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
            }
            Err(rejection) => self.error_response(rejection.code),
        }
    }
}

impl TryComplete<ProposalResult> for DelayedInitProducerId {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(_, outcome): ProposalResult) -> Status {
        // If another broker took the block, the next one is requested at once. Other failures are left to the client.
        self.has_failed = outcome.is_err_and(|rejection| rejection != Rejection::from(&ApplyError::ProducerIdConflict));
        Status::Complete
    }
}

impl ProducerIds {
    /// Returns a waiting shard and its IDs, which are empty if none can be allocated now.
    #[inline]
    pub(crate) fn poll_grant(&mut self, cx: &mut Context<'_>) -> Option<(ShardId, Vec<i64>)> {
        let shard = *self.requesters.first()?;
        let mut ids = Vec::new();
        while ids.len() < IDS_PER_GRANT && !cx.partitions.is_stopping() {
            match self.take(cx, BrokerId(cx.config.node_id)) {
                Ok(NextId::Ready(id)) => ids.push(id),
                Ok(NextId::AwaitingBlock(_)) if ids.is_empty() => return None,
                Ok(NextId::AwaitingBlock(_)) | Err(_) => break,
            }
        }

        self.requesters.remove(0);
        Some((shard, ids))
    }

    /// Requests the reserve block if it is missing. A single node is its own controller, so it waits for the first producer.
    pub(crate) fn prefetch(&mut self, cx: &mut Context<'_>) {
        if !cx.topology.is_metadata_shard() || self.next.remaining() > 0 {
            return;
        }

        let node = BrokerId(cx.config.node_id);
        let image = cx.metadata.image();
        let is_active = cx.metadata.broker_epoch().is_some() && image.is_unfenced(node) && !cx.partitions.is_stopping();
        if is_active && image.nodes().len() > 1 {
            // The next call repeats a failed request.
            let _ = self.request_block(cx, node);
        }
    }

    /// Discards the IDs that the producers of a restored partition may have had. Their state would reject or drop new records.
    pub(crate) fn handle_records(&mut self, records: &[MetadataRecord]) {
        for record in records {
            if let MetadataRecord::Remote(remote) = record
                && let RemoteChange::FinishRestore(first_unused) = remote.change
            {
                self.discard_below(first_unused);
            }
        }
    }

    /// Ensures that no ID below `first` is issued from the present blocks.
    pub(crate) fn discard_below(&mut self, first: ProducerId) {
        let pending = self.pending_block.as_mut().map(|(_, block)| block);
        for block in [&mut self.current, &mut self.next].into_iter().chain(pending) {
            block.first = first.0.clamp(block.first, block.end);
        }
    }

    /// Returns the next ID, or the block proposal to wait for.
    fn take(&mut self, cx: &mut Context<'_>, node: BrokerId) -> Result<NextId, Rejection> {
        if self.current.remaining() == 0 {
            self.current = core::mem::take(&mut self.next);
        }
        if self.current.remaining() == 0 {
            return Ok(NextId::AwaitingBlock(self.request_block(cx, node)?));
        }

        if self.next.remaining() == 0 {
            // A failed prefetch is repeated with the next ID.
            let _ = self.request_block(cx, node);
        }
        let id = self.current.first;
        self.current.first += 1;
        Ok(NextId::Ready(id))
    }

    /// Proposes a new block unless one is pending.
    fn request_block(&mut self, cx: &mut Context<'_>, node: BrokerId) -> Result<ProposalId, Rejection> {
        if let Some((proposal, _)) = self.pending_block {
            return Ok(proposal);
        }

        let allocation = controller::allocate_producer_ids(cx.metadata.image(), node, PRODUCER_ID_BLOCK_LENGTH)?;
        let proposal = cx.metadata.propose(&allocation.records)?;
        let first = allocation.first.0;
        self.pending_block = Some((proposal, Block { first, end: first + i64::from(allocation.length) }));
        Ok(proposal)
    }

    /// Installs the pending block if `proposal` committed it. Ignores unrelated proposals.
    pub(crate) fn handle_decision(&mut self, proposal: ProposalId, outcome: &Result<(), Rejection>) {
        let Some((_, block)) = self.pending_block.take_if(|(pending_block, _)| *pending_block == proposal) else {
            return;
        };
        if outcome.is_ok() {
            assert!(self.next.remaining() == 0, "at most one block is prefetched");
            self.next = block;
        }
    }
}

impl Block {
    fn remaining(self) -> i64 {
        self.end - self.first
    }
}

#[cfg(test)]
mod tests;
