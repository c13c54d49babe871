//! The authorization that each API declares in the handler table, and the checks that handlers make.
//!
//! Invariants:
//! - A handler authorizes a name before it looks the name up, so that a denial does not reveal whether it exists.
//! - A request carries its session to every shard and through every retry, and is authorized again there.
//! - A handler checks only what its table entry declares. Debug builds assert this.

use core::fmt::Arguments;

use corelog_base::types::Principal;
use corelog_metadata::controller::Rejection;
use corelog_wire::acl::{AclOperation, ResourceType};
use corelog_wire::error_code::ErrorCode;

use super::{ApiSpec, HandlerResult, RequestContext, RequestError, Services};
use crate::context::Context;
use crate::security::{AuditEvent, Resource, audit};

/// The error message of `CLUSTER_AUTHORIZATION_FAILED`.
pub(crate) const CLUSTER_DENIED: &str = "Cluster authorization failed.";

/// The ACLs that an API needs.
#[derive(Debug)]
pub(crate) enum Access {
    /// None.
    Public,
    /// An operation on the cluster. Without it, the function builds the response and the handler is not invoked.
    Cluster(AclOperation, fn(&RequestContext<'_>) -> Result<HandlerResult, RequestError>),
    /// The handler checks these operations on the resources of the request.
    Resources(&'static [(AclOperation, ResourceType)]),
}

/// Parses the access column of the handler table: `public`, `cluster Operation` or `Operation ResourceType, ...`.
macro_rules! access {
    ($($module:ident)::+; public) => { Access::Public };
    ($($module:ident)::+; cluster $operation:ident) => { Access::Cluster(AclOperation::$operation, $($module)::+::deny) };
    ($($module:ident)::+; $($operation:ident $resource:ident),+) => {
        Access::Resources(&[$((AclOperation::$operation, ResourceType::$resource)),+])
    };
}
pub(super) use access;

/// Defines the `deny` function of [`Access::Cluster`] for a response with a top-level error code. Further arguments
/// name its error message field.
macro_rules! deny_with {
    ($response:ident $(, $message:ident)?) => {
        #[allow(clippy::unnecessary_wraps, reason = "the handler table requires this signature")]
        pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
            Ok(request_cx.to.respond(&$response {
                error_code: corelog_wire::error_code::ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
                $($message: Some($crate::handlers::access::CLUSTER_DENIED),)?
                ..Default::default()
            }))
        }
    };
}
pub(super) use deny_with;

/// Adds Kafka's message to the error code of a denial.
pub(super) fn denial(code: ErrorCode) -> Rejection {
    let message = match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => "Topic authorization failed.",
        ErrorCode::GROUP_AUTHORIZATION_FAILED => "Group authorization failed.",
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => "Transactional Id authorization failed.",
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => CLUSTER_DENIED,
        _ => "Authorization failed.",
    };
    Rejection { code, message: message.into() }
}

impl ApiSpec {
    /// Returns the response to a request that lacks the API's operation on the cluster.
    #[inline]
    pub(crate) fn check_access(
        &self,
        cx: &Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Option<Result<HandlerResult, RequestError>> {
        let Access::Cluster(operation, deny) = self.access else { return None };
        if request_cx.authorize(cx, operation, Resource::Cluster).is_ok() {
            return None;
        }
        Some(deny(request_cx))
    }

    /// Invokes the handler, and records the metadata changes that it proposes in the audit log.
    #[inline]
    pub(crate) fn invoke(
        &self,
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        if self.appends_records || !request_cx.is_audited(cx) {
            return (self.handler)(services, cx, request_cx);
        }

        // While this is set, the metadata keeps a copy of each proposal.
        cx.metadata.proposed = Some(alloc::vec::Vec::new());
        let result = (self.handler)(services, cx, request_cx);

        for batch in cx.metadata.proposed.take().unwrap_or_default() {
            for record in &batch {
                if let Some(fields) = audit::describe(cx.metadata.image(), &batch, record) {
                    cx.audit(
                        request_cx.session(),
                        AuditEvent::MetadataChange { api: request_cx.to.api, fields: &fields },
                    );
                }
            }
        }
        result
    }

    /// Returns the first operation that the API declares on a resource type.
    pub(super) fn operation_on(&self, resource_type: ResourceType) -> Option<AclOperation> {
        let Access::Resources(declared) = self.access else { return None };
        declared.iter().find(|(_, declared)| *declared == resource_type).map(|(operation, _)| *operation)
    }

    fn declares(&self, operation: AclOperation, resource_type: ResourceType) -> bool {
        match self.access {
            Access::Public => false,
            Access::Cluster(declared, _) => (declared, ResourceType::Cluster) == (operation, resource_type),
            Access::Resources(declared) => declared.contains(&(operation, resource_type)),
        }
    }
}

impl RequestContext<'_> {
    /// Checks an operation that the client asked for. A denial is recorded in the audit log.
    ///
    /// # Errors
    /// The authorization error of the resource's type.
    #[inline]
    pub(crate) fn authorize(
        &self,
        cx: &Context<'_>,
        operation: AclOperation,
        resource: Resource<'_>,
    ) -> Result<(), ErrorCode> {
        self.assert_declared(operation, resource);
        cx.authorize(self.session(), self.to.api, operation, resource)
    }

    /// Like [`Self::authorize`] without the audit, to filter a listing or to try one of several sufficient permissions.
    #[inline]
    pub(crate) fn is_allowed(&self, cx: &Context<'_>, operation: AclOperation, resource: Resource<'_>) -> bool {
        self.assert_declared(operation, resource);
        cx.is_allowed(self.session(), operation, resource)
    }

    /// Records a change that does not go through the metadata log. Quote the client's text with [`audit::Quoted`].
    pub(crate) fn audit_change(&self, cx: &Context<'_>, fields: Arguments<'_>) {
        if self.is_audited(cx) {
            cx.audit(self.session(), AuditEvent::Change { api: &self.to.api, fields: &fields });
        }
    }

    /// Like [`Self::audit_change`], but at most once per window, for a change that a client may make with every request.
    #[cold]
    pub(crate) fn audit_frequent_change(&self, cx: &Context<'_>, action: &'static str, resource: Resource<'_>) {
        if self.is_audited(cx) {
            cx.audit(self.session(), AuditEvent::FrequentChange { api: self.to.api, action, resource });
        }
    }

    /// Changes are recorded unless the broker has neither authenticated the client nor an authorizer.
    #[inline]
    fn is_audited(&self, cx: &Context<'_>) -> bool {
        cx.authorizer.is_some() || !matches!(self.session().principal, Principal::Anonymous)
    }

    #[inline]
    fn assert_declared(&self, operation: AclOperation, resource: Resource<'_>) {
        let api = self.to.api;
        let resource_type = resource.parts().0;
        debug_assert!(
            ApiSpec::of(api).declares(operation, resource_type),
            "add `{operation} {resource_type}` to the entry of {api} in `handlers!`"
        );
    }
}
