//! AlterUserScramCredentials handler (KIP-554). The valid changes of a request are applied together.
//!
//! As in Kafka, sessions outlive the credential with which they began.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::limits::{SCRAM_CHANGES_MAX, SCRAM_CREDENTIALS_MAX, SCRAM_SALT_BYTES_MAX, USER_NAME_BYTES_MAX};
use corelog_metadata::controller::Rejection;
use corelog_metadata::{CredentialRecord, Credentials, MetadataRecord};
use corelog_wire::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::sasl::scram::{ITERATIONS, ScramCredential, ScramHash};

use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::proposals::{Proposals, error_of};
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// The change or error of each user in a request.
type Changes = BTreeMap<String, Result<CredentialRecord, Rejection>>;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: AlterUserScramCredentialsRequest<'_> = request_cx.decode()?;
    let count = request.deletions.len() + request.upsertions.len();
    if count > SCRAM_CHANGES_MAX {
        return reject_all(request_cx, &rejection(ErrorCode::POLICY_VIOLATION, "Too many changes in one request"));
    }

    match request_cx.attempt.permit {
        WritePermit::Deferred => return Ok(request_cx.queue_for_metadata(None)),
        WritePermit::TimedOut => return reject_all(request_cx, &permit_timed_out()),
        WritePermit::Granted => {}
    }

    let credentials = cx.metadata.image().credentials();
    let mut room = SCRAM_CREDENTIALS_MAX.saturating_sub(credentials.scram_users().len());
    let deletions = request.deletions.iter().map(|it| (it.name, delete(credentials, &it)));
    let upsertions = request.upsertions.iter().map(|it| (it.name, upsert(credentials, &it, &mut room)));
    let mut changes = Changes::new();
    for (user, change) in deletions.chain(upsertions) {
        let twice = "A user credential cannot be altered twice in the same request";
        let entry = changes.entry(user.into());
        entry.and_modify(|first| fail(first, &rejection(ErrorCode::DUPLICATE_RESOURCE, twice))).or_insert(change);
    }

    let mut records: Vec<_> = changes.values().flatten().cloned().map(MetadataRecord::Credential).collect();
    let mut proposals = Proposals::default();
    if !records.is_empty() {
        records.extend(services.entropy.decoy_key(credentials));
        match cx.metadata.propose(&records) {
            Ok(proposal) => proposals.insert(proposal, 0),
            Err(error) => fail_all(&mut changes, &error.into()),
        }
    }

    let to = request_cx.to;
    Ok(proposals.respond_when_done(cx, request_cx.body.remaining() * 2, move |_, failures| {
        for (_, rejection) in failures {
            fail_all(&mut changes, &rejection);
        }
        respond(&to, &changes)
    }))
}

/// Responds to a client without `Alter` on the cluster.
pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    reject_all(request_cx, &denial(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))
}

fn reject_all(request_cx: &RequestContext<'_>, error: &Rejection) -> Result<HandlerResult, RequestError> {
    let request: AlterUserScramCredentialsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.deletions.len() + request.upsertions.len())?;
    let names = request.deletions.iter().map(|it| it.name).chain(request.upsertions.iter().map(|it| it.name));
    let changes = names.map(|name| (name.into(), Err(error.clone()))).collect();
    Ok(respond(&request_cx.to, &changes))
}

fn rejection(code: ErrorCode, message: &str) -> Rejection {
    Rejection { code, message: message.into() }
}

/// Fails a change unless it has failed already.
fn fail(change: &mut Result<CredentialRecord, Rejection>, error: &Rejection) {
    if change.is_ok() {
        *change = Err(error.clone());
    }
}

fn fail_all(changes: &mut Changes, error: &Rejection) {
    for change in changes.values_mut() {
        fail(change, error);
    }
}

fn check_key(name: &str, mechanism: i8) -> Result<ScramHash, Rejection> {
    match name.len() {
        0 => Err(rejection(ErrorCode::UNACCEPTABLE_CREDENTIAL, "Username must not be empty")),
        1..=USER_NAME_BYTES_MAX => ScramHash::from_code(mechanism)
            .ok_or_else(|| rejection(ErrorCode::UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")),
        _ => Err(rejection(ErrorCode::UNACCEPTABLE_CREDENTIAL, "Username is too long")),
    }
}

fn delete(credentials: &Credentials, deletion: &ScramCredentialDeletion<'_>) -> Result<CredentialRecord, Rejection> {
    let hash = check_key(deletion.name, deletion.mechanism)?;
    match credentials.scram(deletion.name, hash) {
        Some(_) => Ok(CredentialRecord::RemoveScram(deletion.name.into(), hash)),
        None => {
            Err(rejection(ErrorCode::RESOURCE_NOT_FOUND, "Attempt to delete a user credential that does not exist"))
        }
    }
}

/// `room` is the number of credentials that may still be added.
fn upsert(
    credentials: &Credentials,
    upsertion: &ScramCredentialUpsertion<'_>,
    room: &mut usize,
) -> Result<CredentialRecord, Rejection> {
    let ScramCredentialUpsertion { name, mechanism, iterations, salt, salted_password } = *upsertion;
    let hash = check_key(name, mechanism)?;
    let iterations = u32::try_from(iterations).unwrap_or(0);
    let is_new = credentials.scram(name, hash).is_none();
    let problems = [
        (iterations < *ITERATIONS.start(), "Too few iterations"),
        (iterations > *ITERATIONS.end(), "Too many iterations"),
        (salt.is_empty() || salt.len() > SCRAM_SALT_BYTES_MAX, "The salt is empty or too long"),
        (salted_password.len() != hash.output_len(), "The salted password has the wrong length"),
        (is_new && *room == 0, "The cluster has the maximum number of SCRAM credentials"),
    ];
    if let Some((_, problem)) = problems.into_iter().find(|(is_present, _)| *is_present) {
        return Err(rejection(ErrorCode::UNACCEPTABLE_CREDENTIAL, problem));
    }

    *room -= usize::from(is_new);
    Ok(CredentialRecord::SetScram(name.into(), ScramCredential::new(hash, salted_password, salt, iterations)))
}

fn respond(to: &ReplyTo, changes: &Changes) -> HandlerResult {
    let mut results = Vec::with_capacity(changes.len());
    for (user, change) in changes {
        let (error_code, error_message) = error_of(change);
        results.push(AlterUserScramCredentialsResult { user, error_code, error_message });
    }
    to.respond(&AlterUserScramCredentialsResponse { results: (&results).into(), ..Default::default() })
}
