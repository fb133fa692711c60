//! The files of the web console, embedded in the binary, and the headers with which they are served.
//!
//! The console is plain ES modules and CSS, with no build step. A node serves [`PAGE`] at `/` and the other files at
//! `/console/NAME`.

use axum::body::Body;
use axum::http::{HeaderName, Uri, header};
use axum::response::{IntoResponse, Response};

/// The console's only HTML page.
pub const PAGE: &str = include_str!("console/index.html");

macro_rules! files {
    ($($name:literal),* $(,)?) => { [$(($name, include_str!(concat!("console/", $name)))),*] };
}

/// The name and text of each file that the page loads.
pub const FILES: &[(&str, &str)] = &files![
    "admin.css",
    "admin.js",
    "api.js",
    "attestation.css",
    "attestation.js",
    "base.css",
    "bytes.js",
    "diagram.js",
    "dom.js",
    "editor.js",
    "events.js",
    "format.js",
    "frame.css",
    "health.js",
    "input.js",
    "keys.css",
    "keys.js",
    "ledger.css",
    "ledger.js",
    "main.js",
    "overview.css",
    "overview.js",
    "poll.js",
    "progress.js",
    "session.js",
    "spacetime.js",
    "state.js",
    "timeline.css",
    "timeline.js",
    "trace.js",
    "tree.js",
    "usage.js",
];

/// The page may load files from its own server only, and has no inline script or style. Trusted Types without a policy
/// make the browser refuse to parse any string as markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'";

/// Splits `/nodes/2/log?from=1`, as the page asks a server that leads to several nodes, into the node and its own path.
/// The path is not normalised, because a signature covers it.
pub fn split_node(uri: &Uri) -> Option<(u64, Uri)> {
    let rest = uri.path_and_query()?.as_str().strip_prefix("/nodes/")?;
    let (id, target) = rest.split_at_checked(rest.find('/')?)?;
    Some((id.parse().ok()?, target.parse().ok()?))
}

/// The response for one of [`FILES`].
pub fn file(name: &str) -> Option<Response> {
    let (_, text) = FILES.iter().find(|(known, _)| *known == name)?;
    Some(response(name, *text))
}

/// A response with the console's headers. `name` ends in `.js` or `.css`; anything else is HTML.
pub fn response(name: &str, body: impl Into<Body>) -> Response {
    let content_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        _ => "text/html; charset=utf-8",
    };
    let opener_policy = HeaderName::from_static("cross-origin-opener-policy");
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        // Otherwise a page that opened the console could later replace it with a copy that asks for the token.
        (opener_policy, "same-origin"),
    ];
    (headers, body.into()).into_response()
}
