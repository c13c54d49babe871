//! Authentication, authorization and the audit log.

pub mod audit;
pub(crate) mod authorizer;
pub mod peers;
pub(crate) mod sasl;

pub(crate) use audit::{AuditEvent, AuditLog};
pub(crate) use authorizer::{Authorizer, Resource};
