//! AlterClientQuotas handler (KIP-546). The controller validates the changes.
//!
//! Each entity is updated atomically and independently of the others. The response is sent once every shard has applied
//! the changes.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_metadata::QuotaEntity;
use corelog_metadata::controller::{Rejection, alter_client_quotas, quota_entity};
use corelog_metadata::quorum::ProposalId;
use corelog_wire::api::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntityResult, EntryData, EntryResult,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::configs::describe_configs::invalid_request;
use crate::handlers::delayed::{DelayedOperation, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// An AlterClientQuotas request waiting for its metadata proposals.
#[derive(Debug)]
pub(crate) struct DelayedAlterClientQuotas {
    to: ReplyTo,
    entries: Vec<EntityOutcome>,
    waiting: BTreeMap<ProposalId, usize>,
}

/// The result for one entity, with its components as given in the request.
#[derive(Debug)]
struct EntityOutcome {
    parts: Vec<(String, Option<String>)>,
    outcome: Result<(), Rejection>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request = decode_request(request_cx)?;
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(None));
    }
    let mut pending = DelayedAlterClientQuotas {
        to: request_cx.to,
        entries: Vec::with_capacity(request.entries.len()),
        waiting: BTreeMap::new(),
    };
    let mut occurrences: BTreeMap<QuotaEntity, usize> = BTreeMap::new();
    for entry in request.entries {
        if let Ok(entity) = quota_entity(&parts(&entry)) {
            *occurrences.entry(entity).or_insert(0) += 1;
        }
    }
    let mut added = 0;
    for (index, entry) in request.entries.iter().enumerate() {
        let outcome = alter(cx, &entry, &occurrences, &mut added, request.validate_only);
        if let Ok(Some(proposal)) = outcome {
            let other = pending.waiting.insert(proposal, index);
            assert!(other.is_none(), "each proposal belongs to one entity");
        }
        pending.entries.push(EntityOutcome::new(&entry, outcome.map(|_| ())));
    }
    if pending.waiting.is_empty() {
        return Ok(pending.on_complete(services, cx));
    }
    let proposals = pending.waiting.keys().copied().collect();
    let weight = request_cx.body.remaining() * 2;
    Ok(Wait::new(weight).proposals(proposals).delay(pending))
}

pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    let denied = |entry| EntityOutcome::new(&entry, Err(denial(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)));
    Ok(respond(&request_cx.to, &decode_request(request_cx)?.entries.iter().map(denied).collect::<Vec<_>>()))
}

fn decode_request<'a>(request_cx: &RequestContext<'a>) -> Result<AlterClientQuotasRequest<'a>, RequestError> {
    let request: AlterClientQuotasRequest<'_> = request_cx.decode()?;
    let entries = |entry: EntryData<'_>| 1 + entry.entity.len() + entry.ops.len();
    request_cx.check_entries(request.entries.iter().map(entries).sum())?;
    Ok(request)
}

fn parts<'a>(entry: &EntryData<'a>) -> Vec<(&'a str, Option<&'a str>)> {
    entry.entity.iter().map(|part| (part.entity_type, part.entity_name)).collect()
}

/// Returns the proposal to wait for, if any. `added` counts the entities that this request has created.
fn alter(
    cx: &mut Context<'_>,
    entry: &EntryData<'_>,
    occurrences: &BTreeMap<QuotaEntity, usize>,
    added: &mut usize,
    validate_only: bool,
) -> Result<Option<ProposalId>, Rejection> {
    let entity = quota_entity(&parts(entry))?;
    if occurrences.get(&entity) != Some(&1) {
        return Err(invalid_request("Ignoring duplicate entity in request".to_string()));
    }
    let changes: Vec<_> = entry.ops.iter().map(|op| (op.key, (!op.remove).then_some(op.value))).collect();
    let image = cx.metadata.image();
    let none = BTreeMap::new();
    let before = image.quotas().get(&entity).unwrap_or(&none);
    let altered = alter_client_quotas(image.quotas().len() + *added, &entity, before, &changes)?;
    if validate_only || altered.records.is_empty() {
        return Ok(None);
    }
    let is_new = before.is_empty();
    let proposal = cx.metadata.propose(&altered.records)?;
    *added += usize::from(is_new);
    Ok(Some(proposal))
}

impl EntityOutcome {
    fn new(entry: &EntryData<'_>, outcome: Result<(), Rejection>) -> Self {
        let part = |(kind, name): (&str, Option<&str>)| (kind.to_string(), name.map(ToString::to_string));
        Self { parts: parts(entry).into_iter().map(part).collect(), outcome }
    }

    fn entity(&self) -> Vec<EntityResult<'_>> {
        let parts = self.parts.iter();
        parts.map(|(kind, name)| EntityResult { entity_type: kind, entity_name: name.as_deref() }).collect()
    }
}

impl DelayedOperation for DelayedAlterClientQuotas {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        respond(&self.to, &self.entries)
    }
}

fn respond(to: &ReplyTo, outcomes: &[EntityOutcome]) -> HandlerResult {
    let entities: Vec<Vec<EntityResult<'_>>> = outcomes.iter().map(EntityOutcome::entity).collect();
    let entries: Vec<_> = (outcomes.iter().zip(&entities))
        .map(|(altered, entity)| {
            let rejected = altered.outcome.as_ref().err();
            EntryResult {
                error_code: rejected.map_or(ErrorCode::NONE, |rejection| rejection.code),
                error_message: rejected.map(|rejection| rejection.message.as_str()),
                entity: entity.into(),
            }
        })
        .collect();
    to.respond(&AlterClientQuotasResponse { entries: (&entries).into(), ..Default::default() })
}

impl TryComplete<ProposalResult> for DelayedAlterClientQuotas {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(proposal, outcome): ProposalResult) -> Status {
        if let Some(index) = self.waiting.remove(&proposal)
            && let Err(rejection) = outcome
        {
            self.entries[index].outcome = Err(rejection);
        }
        Status::complete_if(self.waiting.is_empty())
    }
}

#[cfg(test)]
mod tests;
