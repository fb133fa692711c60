//! Guard's log. Scripts read the lines that ask for an approval, so the format has no time, level or fields.

use std::fmt;
use synod_command::output::plain;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

struct Lines;

impl<S, N> FormatEvent<S, N> for Lines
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
        let mut text = String::new();
        event.record(&mut |_: &tracing::field::Field, value: &dyn fmt::Debug| {
            text = format!("{value:?}")
        });
        // File names and the cluster's texts may hold control characters.
        let text = Vec::from_iter(text.lines().map(plain)).join("\n");
        match *event.metadata().level() {
            Level::WARN => writeln!(writer, "synod guard: warning: {text}"),
            _ => writeln!(writer, "synod guard: {text}"),
        }
    }
}

/// Sends guard's own events to stderr. Those of libraries may contain URLs with keys.
pub(super) fn start() {
    let own = [("synod_guard", Level::INFO), ("synod_cli", Level::INFO)];
    let lines = tracing_subscriber::fmt::layer()
        .event_format(Lines)
        .with_writer(std::io::stderr)
        .log_internal_errors(false);
    let filtered = lines.with_filter(Targets::new().with_targets(own));
    tracing_subscriber::registry().with(filtered).init();
}
