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
use crate::handlers::configs::resources::invalid_request;
use crate::handlers::proposals::{Proposals, error_of};
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// The result for one entity, with its components as given in the request.
#[derive(Debug)]
struct EntityOutcome {
    parts: Vec<(String, Option<String>)>,
    outcome: Result<(), Rejection>,
}

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request = decode_request(request_cx)?;
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(None));
    }

    let mut occurrences: BTreeMap<QuotaEntity, usize> = BTreeMap::new();
    for entry in request.entries {
        if let Ok(entity) = quota_entity(&parts(&entry)) {
            *occurrences.entry(entity).or_insert(0) += 1;
        }
    }

    let mut added = 0;
    let mut proposals = Proposals::default();
    let mut entries = Vec::with_capacity(request.entries.len());
    for (index, entry) in request.entries.iter().enumerate() {
        let outcome = alter(cx, &entry, &occurrences, &mut added, request.validate_only);
        if let Ok(Some(proposal)) = outcome {
            proposals.insert(proposal, index);
        }
        entries.push(EntityOutcome::new(&entry, outcome.map(|_| ())));
    }

    let to = request_cx.to;
    Ok(proposals.respond_when_done(cx, request_cx.body.remaining() * 2, move |_, failures| {
        for (index, rejection) in failures {
            entries[index].outcome = Err(rejection);
        }
        respond(&to, &entries)
    }))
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

fn respond(to: &ReplyTo, outcomes: &[EntityOutcome]) -> HandlerResult {
    let entities: Vec<Vec<EntityResult<'_>>> = outcomes.iter().map(EntityOutcome::entity).collect();
    let entries: Vec<_> = outcomes
        .iter()
        .zip(&entities)
        .map(|(altered, entity)| {
            let (error_code, error_message) = error_of(&altered.outcome);
            EntryResult { error_code, error_message, entity: entity.into() }
        })
        .collect();
    to.respond(&AlterClientQuotasResponse { entries: (&entries).into(), ..Default::default() })
}

#[cfg(test)]
mod tests;
