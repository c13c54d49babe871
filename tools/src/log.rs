//! Logging to stderr.

use crate::exit::Failure;
use corelog_engine::runtime::stop::without_signals;
use corelog_shard::config::Loggers;
use std::io::IsTerminal;
use std::sync::Arc;
use tracing::Level;
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::filter::{Targets, dynamic_filter_fn};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::prelude::*;

/// Log filter used without `--log` and `RUST_LOG`.
/// glommio warns if it cannot register its buffers, which are never used.
const LOG_DEFAULT: &str = "warn,audit=info,glommio=error";

/// The levels after `FATAL` in [`corelog_shard::config::LOG_LEVELS`].
const LEVELS: [Level; 5] = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE];

/// Sets up logging. The broker uses a non-blocking writer, which drops lines if stderr is not drained, and is flushed
/// when the guard is dropped.
pub(crate) fn init(filter: Option<&str>, is_broker: bool) -> Result<(Arc<Loggers>, Option<WorkerGuard>), Failure> {
    let variable = |name| std::env::var(name).ok().filter(|text| !text.is_empty());
    let root_level =
        variable("KAFKA_LOG4J_ROOT_LOGLEVEL").filter(|_| is_broker).and_then(|it| it.parse::<Level>().ok());
    let (source, text) = match (filter, variable("RUST_LOG"), root_level) {
        (Some(text), ..) => ("--log", text.to_owned()),
        (None, Some(text), _) => ("RUST_LOG", text),
        (None, None, Some(level)) => ("--log", format!("{LOG_DEFAULT},corelog={level}")),
        (None, None, None) => ("--log", LOG_DEFAULT.to_owned()),
    };
    let targets: Targets = text.parse().map_err(|error| {
        Failure::new(format!("invalid {source} filter \"{text}\" ({error}); try info or corelog_engine=debug"))
    })?;
    let level_of = |target: &str| LEVELS.iter().filter(|level| targets.would_enable(target, level)).count() as u8;
    let loggers = Arc::new(Loggers::new(level_of));
    let changes = Arc::clone(&loggers);
    let filter = dynamic_filter_fn(move |line, _| match changes.changed_level(line.target()) {
        Some(level) => LEVELS[..level.into()].contains(line.level()),
        None => targets.would_enable(line.target(), line.level()),
    });
    let (writer, guard) = match is_broker {
        true => {
            let (writer, guard) = without_signals(|| tracing_appender::non_blocking(std::io::stderr()));
            (BoxMakeWriter::new(writer), Some(guard))
        }
        false => (BoxMakeWriter::new(std::io::stderr), None),
    };
    // Reporting a failed log write would panic if stderr is closed.
    let output = tracing_subscriber::fmt::layer().with_ansi(std::io::stderr().is_terminal()).log_internal_errors(false);
    tracing_subscriber::registry().with(output.with_writer(writer).with_filter(filter)).init();
    Ok((loggers, guard))
}
