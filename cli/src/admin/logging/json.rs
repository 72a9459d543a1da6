//! Formats log events as JSON lines. Unlike the formatter of `tracing-subscriber`, it keeps the causes of errors.

use std::fmt;
use std::io::Write as _;

use jiff::Timestamp;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The event format.
pub(super) struct Json;

impl<S, N> FormatEvent<S, N> for Json
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        writeln!(writer, "{}", fields.into_line(*event.metadata().level(), event.metadata().target()))
    }
}

/// Writes a note, a warning or the final error of the command as a log line.
pub(super) fn note(text: &str) {
    let level = match text.trim_start().split_once(':') {
        Some(("error" | "because" | "try", _)) => Level::ERROR,
        Some(("warning", _)) => Level::WARN,
        _ => Level::INFO,
    };
    let fields = Fields(Map::from_iter([("message".to_owned(), text.trim().into())]));
    // There is nowhere to report a failure.
    drop(std::io::stderr().write_all(format!("{}\n", fields.into_line(level, "isopod")).as_bytes()));
}

#[derive(Default)]
struct Fields(Map<String, Value>);

impl Fields {
    fn set(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }

    fn into_line(mut self, level: Level, target: &str) -> Value {
        let time = format!("{:.6}", Timestamp::now());
        for (name, value) in [("time", time.as_str()), ("level", level.as_str()), ("logger", target)] {
            self.0.insert(name.to_owned(), value.into());
        }
        Value::Object(self.0)
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.set(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.set(field, value);
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.set(field, isopod_retry::chain(value));
    }
}
