//! Guard's log. Scripts read the lines that ask for an approval, so the format has no time, level or fields.

use std::fmt;
use synod_command::output::plain;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

struct Lines {
    /// Whether the owner of a whole application can read the lines later.
    are_recorded: bool,
}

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
        let text = match *event.metadata().level() {
            Level::WARN => format!("warning: {text}"),
            _ => text,
        };
        if self.are_recorded {
            synod_guard::logs::record(&text);
        }
        writeln!(writer, "synod guard: {text}")
    }
}

/// Sends guard's own events to stderr. Those of libraries may contain URLs with keys.
pub(super) fn start(args: &clap::ArgMatches) {
    let are_recorded = match args.subcommand_name() {
        Some(name) => name == "application",
        None => super::is_application(args),
    };
    let own = [("synod_guard", Level::INFO), ("synod_cli", Level::INFO)];
    let lines = tracing_subscriber::fmt::layer()
        .event_format(Lines { are_recorded })
        .with_writer(std::io::stderr)
        .log_internal_errors(false);
    let filtered = lines.with_filter(Targets::new().with_targets(own));
    tracing_subscriber::registry().with(filtered).init();
}
