//! Admin requests for ACLs (KIP-140).
//!
//! As in [`crate::admin`], each operation is a pure request builder and response decoder. A decoder returns the first
//! error of the response, and fails with `UNSUPPORTED_VERSION` for an ACL with a code that this client does not know.

use corelog_wire::acl::{AclBinding, AclFilter};
use corelog_wire::api::create_acls::{AclCreation, CreateAclsRequest, CreateAclsResponse};
use corelog_wire::api::delete_acls::{DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse};
use corelog_wire::api::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use crate::admin::ApiError;
use crate::call::Call;
use crate::connection::Response;

/// The ACLs in a response, sorted and without duplicates.
pub type Listing = Result<Vec<AclBinding>, ApiError>;

/// Returns the CreateAcls entry for a binding.
pub fn creation(acl: &AclBinding) -> AclCreation<'_> {
    let [resource_type, resource_pattern_type, operation, permission_type] = acl.codes();
    AclCreation {
        resource_type,
        resource_name: &acl.name,
        resource_pattern_type,
        principal: &acl.principal,
        host: &acl.host,
        operation,
        permission_type,
    }
}

/// Returns the DeleteAcls entry for a filter.
pub fn deletion<'a>(filter: &AclFilter<'a>) -> DeleteAclsFilter<'a> {
    let [resource_type_filter, pattern_type_filter, operation, permission_type] = filter.codes();
    DeleteAclsFilter {
        resource_type_filter,
        resource_name_filter: filter.name,
        pattern_type_filter,
        principal_filter: filter.principal,
        host_filter: filter.host,
        operation,
        permission_type,
    }
}

/// Returns the DescribeAcls request for a filter.
pub fn description<'a>(filter: &AclFilter<'a>) -> DescribeAclsRequest<'a> {
    let [resource_type_filter, pattern_type_filter, operation, permission_type] = filter.codes();
    DescribeAclsRequest {
        resource_type_filter,
        resource_name_filter: filter.name,
        pattern_type_filter,
        principal_filter: filter.principal,
        host_filter: filter.host,
        operation,
        permission_type,
    }
}

/// Builds a CreateAcls request.
pub fn create_acls(acls: Vec<AclBinding>) -> Call {
    let call = Call::new(ApiKey::CreateAcls, move |header| {
        let creations: Vec<_> = acls.iter().map(creation).collect();
        encode_request(header, &CreateAclsRequest { creations: (&creations).into() })
    });
    call.mutating()
}

/// Decodes the response to [`create_acls`].
pub fn decode_create_acls(response: &Response) -> Result<Result<(), ApiError>, DecodeError> {
    let response: CreateAclsResponse<'_> = response.decode()?;
    Ok(response.results.iter().try_for_each(|result| ApiError::read(result.error_code, result.error_message)))
}

/// Builds a DescribeAcls request for all ACLs.
pub fn describe_acls() -> Call {
    Call::new(ApiKey::DescribeAcls, |header| encode_request(header, &description(&AclFilter::default())))
}

/// Decodes the response to [`describe_acls`].
pub fn decode_describe_acls(response: &Response) -> Result<Listing, DecodeError> {
    response.decode().map(|response| described(&response))
}

/// Returns the ACLs of a DescribeAcls response.
pub fn described(response: &DescribeAclsResponse<'_>) -> Listing {
    ApiError::read(response.error_code, response.error_message)?;
    listing(response.resources.iter().flat_map(|it| {
        it.acls.into_iter().map(move |acl| {
            let codes = [it.resource_type, it.pattern_type, acl.operation, acl.permission_type];
            AclBinding::from_codes(codes, [it.resource_name, acl.principal, acl.host])
        })
    }))
}

/// Builds a DeleteAcls request for exactly these ACLs.
pub fn delete_acls(acls: Vec<AclBinding>) -> Call {
    let call = Call::new(ApiKey::DeleteAcls, move |header| {
        let filters: Vec<_> = acls.iter().map(|acl| deletion(&acl.to_filter())).collect();
        encode_request(header, &DeleteAclsRequest { filters: (&filters).into() })
    });
    call.mutating()
}

/// Decodes the response to [`delete_acls`] into the ACLs that were deleted.
pub fn decode_delete_acls(response: &Response) -> Result<Listing, DecodeError> {
    response.decode().map(|response| deleted(&response))
}

fn deleted(response: &DeleteAclsResponse<'_>) -> Listing {
    for result in response.filter_results {
        ApiError::read(result.error_code, result.error_message)?;
    }

    let mut acls = Vec::new();
    for acl in response.filter_results.iter().flat_map(|result| result.matching_acls) {
        ApiError::read(acl.error_code, acl.error_message)?;
        let codes = [acl.resource_type, acl.pattern_type, acl.operation, acl.permission_type];
        acls.push(AclBinding::from_codes(codes, [acl.resource_name, acl.principal, acl.host]));
    }
    listing(acls.into_iter())
}

fn listing(acls: impl Iterator<Item = Option<AclBinding>>) -> Listing {
    let unknown =
        || ApiError { error: ErrorCode::UNSUPPORTED_VERSION, message: Some("unknown kind of ACL".to_owned()) };
    let mut acls = acls.collect::<Option<Vec<_>>>().ok_or_else(unknown)?;
    acls.sort();
    acls.dedup();
    Ok(acls)
}
