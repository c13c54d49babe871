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
use crate::handlers::delayed::{DelayedOperation, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// An AlterUserScramCredentials request waiting for its metadata proposal.
#[derive(Debug)]
pub(crate) struct DelayedAlterScram {
    to: ReplyTo,
    users: BTreeMap<String, Result<CredentialRecord, Rejection>>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: AlterUserScramCredentialsRequest<'_> = request_cx.decode()?;
    let count = request.deletions.len() + request.upsertions.len();
    match request_cx.attempt.permit {
        _ if count > SCRAM_CHANGES_MAX => {
            return reject_all(request_cx, &rejection(ErrorCode::POLICY_VIOLATION, "Too many changes in one request"));
        }
        WritePermit::Deferred => return Ok(request_cx.queue_for_metadata(None)),
        WritePermit::TimedOut => return reject_all(request_cx, &permit_timed_out()),
        WritePermit::Granted => {}
    }
    let credentials = cx.metadata.image().credentials();
    let mut room = SCRAM_CREDENTIALS_MAX.saturating_sub(credentials.scram_users().len());
    let deletions = request.deletions.iter().map(|it| (it.name, delete(credentials, &it)));
    let upsertions = request.upsertions.iter().map(|it| (it.name, upsert(credentials, &it, &mut room)));
    let mut pending = DelayedAlterScram { to: request_cx.to, users: BTreeMap::new() };
    for (user, change) in deletions.chain(upsertions) {
        let twice = "A user credential cannot be altered twice in the same request";
        let entry = pending.users.entry(user.into());
        entry.and_modify(|first| fail(first, &rejection(ErrorCode::DUPLICATE_RESOURCE, twice))).or_insert(change);
    }
    let mut records: Vec<_> = pending.users.values().flatten().cloned().map(MetadataRecord::Credential).collect();
    if !records.is_empty() {
        records.extend(services.entropy.decoy_key(credentials));
        match cx.metadata.propose(&records) {
            Ok(proposal) => {
                return Ok(Wait::new(request_cx.body.remaining() * 2).proposals([proposal].into()).delay(pending));
            }
            Err(error) => pending.users.values_mut().for_each(|change| fail(change, &error.into())),
        }
    }
    Ok(pending.on_complete(services, cx))
}

/// Responds to a client without `Alter` on the cluster.
pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    reject_all(request_cx, &denial(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))
}

fn reject_all(request_cx: &RequestContext<'_>, error: &Rejection) -> Result<HandlerResult, RequestError> {
    let request: AlterUserScramCredentialsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.deletions.len() + request.upsertions.len())?;
    let names = request.deletions.iter().map(|it| it.name).chain(request.upsertions.iter().map(|it| it.name));
    let users = names.map(|name| (name.into(), Err(error.clone()))).collect();
    Ok(DelayedAlterScram { to: request_cx.to, users }.respond())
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
    let (hash, iterations) = (check_key(name, mechanism)?, u32::try_from(iterations).unwrap_or(0));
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

impl DelayedAlterScram {
    fn respond(&self) -> HandlerResult {
        let results: Vec<_> = (self.users.iter())
            .map(|(user, change)| AlterUserScramCredentialsResult {
                user,
                error_code: change.as_ref().err().map_or(ErrorCode::NONE, |error| error.code),
                error_message: change.as_ref().err().map(|error| error.message.as_str()),
            })
            .collect();
        self.to.respond(&AlterUserScramCredentialsResponse { results: (&results).into(), ..Default::default() })
    }
}

impl DelayedOperation for DelayedAlterScram {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        self.respond()
    }
}

impl TryComplete<ProposalResult> for DelayedAlterScram {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(_, outcome): ProposalResult) -> Status {
        if let Err(error) = outcome {
            self.users.values_mut().for_each(|change| fail(change, &error));
        }
        Status::Complete
    }
}
