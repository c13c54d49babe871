//! Logging to stderr, as text or as one JSON object per line.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::{self, Write as _};
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use corelog_base::config::Loggers;
use corelog_engine::runtime::stop::without_signals;
use serde_json::json;
use tracing::{Event, Level, Subscriber};
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{Targets, dynamic_filter_fn};
use tracing_subscriber::fmt::format::{self, DefaultFields, Json, Writer};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

use crate::exit::Failure;

/// Log filter used without `--log` and `RUST_LOG`. The broker adds `corelog=info`.
/// glommio warns if it cannot register its buffers, which are never used.
pub(crate) const LOG_DEFAULT: &str = "warn,audit=info,glommio=error";

/// The levels after `FATAL` in [`corelog_base::config::LOG_LEVELS`].
const LEVELS: [Level; 5] = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE];

/// The environment variable that stands for `--log-format`.
pub(crate) const FORMAT_VARIABLE: &str = "CORELOG_LOG_FORMAT";

/// Set once the broker's configuration is known, which is after [`init`].
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Formats each event as [`IS_JSON`] selects.
struct Formats {
    text: format::Format,
    json: format::Format<Json>,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N> for Formats {
    fn format_event(&self, cx: &FmtContext<'_, S, N>, writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        if IS_JSON.load(Ordering::Relaxed) {
            self.json.format_event(cx, writer, event)
        } else {
            self.text.format_event(cx, writer, event)
        }
    }
}

/// Formats the message and fields of a text line. Any of them may have text from a client, such as a group id.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut Escaping(&mut writer)), fields)
    }
}

/// Escapes the characters that could start a line, control a terminal or change the direction of text.
struct Escaping<'a>(&'a mut dyn fmt::Write);

impl fmt::Write for Escaping<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for char in text.chars() {
            if char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
                write!(self.0, "{}", char.escape_default())?;
            } else {
                self.0.write_char(char)?;
            }
        }
        Ok(())
    }
}

/// Switches log lines, fatal errors and panics to JSON.
pub(crate) fn use_json() {
    IS_JSON.store(true, Ordering::Relaxed);
}

/// Writes the message of a panic that ends the process, and the backtrace if `RUST_BACKTRACE` asks for it.
pub(crate) fn write_panic(message: &str) {
    let mut text = String::new();
    let _ = Escaping(&mut text).write_str(message);

    let trace = Backtrace::capture();
    if trace.status() == BacktraceStatus::Captured {
        text = format!("{text}\n{trace}");
    }
    write_fatal(&text);
}

/// Returns whether the environment or the arguments, which may be invalid otherwise, select JSON for a broker.
pub(crate) fn is_json_requested() -> bool {
    let arguments: Vec<_> = std::env::args_os().collect();
    let has_option = arguments.iter().any(|argument| argument == "--log-format=json")
        || arguments.windows(2).any(|pair| pair[0] == "--log-format" && pair[1] == "json");
    let has_variable = std::env::var_os(FORMAT_VARIABLE).is_some_and(|format| format == "json");
    arguments.iter().any(|argument| argument == "start") && (has_option || has_variable)
}

/// Writes the reason why the process ends. Bypasses the filter and the queue of the non-blocking writer.
pub(crate) fn write_fatal(message: &str) {
    let line = if IS_JSON.load(Ordering::Relaxed) {
        let timestamp = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
        format!("{}\n", json!({ "timestamp": timestamp, "level": "ERROR", "message": message, "target": "corelog" }))
    } else {
        format!("corelog: {message}\n")
    };
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Returns the filter in `--log`, in `RUST_LOG` or by default, in this order of precedence.
fn initial_filter(option: Option<&str>, is_broker: bool) -> Result<Targets, Failure> {
    let variable = |name| std::env::var(name).ok().filter(|text| !text.is_empty());
    let (source, text) = if let Some(text) = option {
        ("--log", text.to_owned())
    } else if let Some(text) = variable("RUST_LOG") {
        ("RUST_LOG", text)
    } else if is_broker {
        let level = variable("KAFKA_LOG4J_ROOT_LOGLEVEL").and_then(|text| text.parse().ok()).unwrap_or(Level::INFO);
        ("--log", format!("{LOG_DEFAULT},corelog={level}"))
    } else {
        ("--log", LOG_DEFAULT.to_owned())
    };

    text.parse().map_err(|error| {
        Failure::new(format!("invalid {source} filter \"{text}\" ({error}); try info or corelog_engine=debug"))
    })
}

/// Sets up logging. The broker uses a non-blocking writer, which drops lines if stderr is not drained, and is flushed
/// when the guard is dropped.
pub(crate) fn init(filter: Option<&str>, is_broker: bool) -> Result<(Arc<Loggers>, Option<WorkerGuard>), Failure> {
    let targets = initial_filter(filter, is_broker)?;
    let level_of = |target: &str| LEVELS.iter().filter(|level| targets.would_enable(target, level)).count() as u8;
    let loggers = Arc::new(Loggers::new(level_of));

    // A level that was changed at runtime (KIP-412) overrides the initial filter.
    let changes = Arc::clone(&loggers);
    let filter = dynamic_filter_fn(move |line, _| match changes.changed_level(line.target()) {
        Some(level) => LEVELS[..level.into()].contains(line.level()),
        None => targets.would_enable(line.target(), line.level()),
    });

    let (writer, guard) = if is_broker {
        let (writer, guard) = without_signals(|| tracing_appender::non_blocking(std::io::stderr()));
        (BoxMakeWriter::new(writer), Some(guard))
    } else {
        (BoxMakeWriter::new(std::io::stderr), None)
    };

    // Reporting a failed log write would panic if stderr is closed.
    let output = tracing_subscriber::fmt::layer().with_ansi(std::io::stderr().is_terminal()).log_internal_errors(false);
    let json = format::format().json().flatten_event(true).with_current_span(false).with_span_list(false);
    let output = output.fmt_fields(EscapedFields).event_format(Formats { text: format::format(), json });
    tracing_subscriber::registry().with(output.with_writer(writer).with_filter(filter)).init();
    Ok((loggers, guard))
}
