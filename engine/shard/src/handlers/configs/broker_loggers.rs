//! The BROKER_LOGGER config resource (KIP-412), with Kafka's errors.

use alloc::format;
use alloc::vec::Vec;

use corelog_base::config::{ConfigDescription, Kind, LOG_LEVELS, LOGGERS, Loggers};
use corelog_metadata::controller::{ConfigOperation, Rejection};
use corelog_wire::api::describe_configs::DYNAMIC_BROKER_LOGGER_SOURCE;
use corelog_wire::error_code::ErrorCode;

use super::resources::invalid_request;
use crate::context::Context;
use crate::handlers::RequestContext;
use crate::security::audit::Quoted;

pub(super) fn describe(loggers: &Loggers, is_requested: impl Fn(&str) -> bool) -> Vec<ConfigDescription> {
    let describe = |(logger, &(name, target)): (usize, &(&'static str, &str))| ConfigDescription {
        name: name.into(),
        value: Some(loggers.level(logger).into()),
        source: DYNAMIC_BROKER_LOGGER_SOURCE,
        kind: Kind::Choice(&LOG_LEVELS),
        doc: format!("Level of the log lines whose target starts with {target}.").into(),
        read_only: false,
        synonyms: Vec::new(),
    };
    LOGGERS.iter().enumerate().filter(|(_, (name, _))| is_requested(name)).map(describe).collect()
}

/// Applies all operations, or none if one is invalid.
pub(super) fn alter(
    loggers: &Loggers,
    operations: &[(&str, ConfigOperation<'_>)],
    validate_only: bool,
) -> Result<(), Rejection> {
    let changes = operations.iter().map(|(name, operation)| check(name, operation)).collect::<Result<Vec<_>, _>>()?;
    if changes.iter().any(|&(logger, level)| loggers.silences_audit(logger, level)) {
        let message = "The audit log cannot be disabled at run time; corelog.audit needs at least INFO".into();
        return Err(Rejection { code: ErrorCode::POLICY_VIOLATION, message });
    }

    if !validate_only {
        for (logger, level) in changes {
            loggers.set(logger, level);
        }
    }
    Ok(())
}

/// Records operations that [`alter`] has applied.
pub(super) fn audit(cx: &Context<'_>, request_cx: &RequestContext<'_>, operations: &[(&str, ConfigOperation<'_>)]) {
    for (name, operation) in operations {
        let level = if let ConfigOperation::Set(level) = operation { *level } else { "default" };
        request_cx.audit_change(cx, format_args!("action=set_log_level logger={} level={level}", Quoted(name)));
    }
}

/// Returns the index of the logger and its new level, which is `None` for the default.
fn check(name: &str, operation: &ConfigOperation<'_>) -> Result<(usize, Option<u8>), Rejection> {
    let invalid_config = |message| Rejection { code: ErrorCode::INVALID_CONFIG, message };
    let not_allowed = |kind| invalid_request(format!("{kind} operation is not allowed for the BROKER_LOGGER resource"));
    let logger = LOGGERS.iter().position(|(known, _)| *known == name);
    let logger = logger.ok_or_else(|| invalid_config(format!("Logger {name:.256} does not exist!")));
    match operation {
        ConfigOperation::Append(_) => Err(not_allowed("APPEND")),
        ConfigOperation::Subtract(_) => Err(not_allowed("SUBTRACT")),
        ConfigOperation::Delete => match logger? {
            0 => Err(invalid_request("Removing the log level of the root logger is not allowed".into())),
            logger => Ok((logger, None)),
        },
        ConfigOperation::Set(text) => match (logger?, LOG_LEVELS.iter().position(|level| level == text)) {
            (logger, Some(level)) => Ok((logger, Some(level as u8))),
            (_, None) => Err(invalid_config(format!(
                "{text:.64} is not a supported log level for {name}; use one of {}",
                LOG_LEVELS.join(", ")
            ))),
        },
    }
}
