//! What every request passes before a route sees it. On loopback the API is open, so the danger is the
//! owner's own browser: a foreign page that posts here, or a foreign name that resolves to this machine (DNS
//! rebinding). Both carry a `Host`, `Origin` or `Sec-Fetch-Site` that gives them away. A command line sends
//! none of the latter two.

use super::access::Keeper;
use super::rates::Turn;
use super::server::Asker;
use super::signed::Claim;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;
use synod_api::errors::{
    BODY_REFUSED, BODY_TOO_SLOW, CROSS_SITE, FOREIGN_ORIGIN, NO_ANSWER, UNKNOWN_HOST,
};
use synod_api::problem::Problem;

/// Longest request body.
pub(super) const BODY_LEN_MAX: usize = 64 << 10;
/// A body must have arrived by then.
pub(super) const BODY_MAX: Duration = Duration::from_secs(5);
/// An answer must exist by then; the node's own limits are shorter.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(30);

/// Names under which this node may be addressed.
pub(super) struct Guard<'a> {
    allowed_names: &'a [String],
}

impl<'a> Guard<'a> {
    pub(super) fn new(allowed_names: &'a [String]) -> Self {
        Self { allowed_names }
    }

    pub(super) fn admit<B>(&self, request: &Request<B>, asker: Asker) -> Result<(), Problem> {
        let headers = request.headers();
        let host = self.host(headers)?;
        // how a page of this node was read, if this request is one of its own
        let scheme = match asker.encrypted {
            true => "https",
            false => "http",
        };
        if headers
            .get_all(header::ORIGIN)
            .iter()
            .any(|origin| !same_origin(origin, scheme, host))
        {
            let found = shown(headers.get(header::ORIGIN));
            return Err(Problem::of(&FOREIGN_ORIGIN).detail(format!(
                "Cross-origin requests are not allowed. The Origin header must be absent or \
                    \"{scheme}://{host}\", but is {found}."
            )));
        }
        let site = headers.get_all("sec-fetch-site");
        if site
            .iter()
            .any(|site| site.as_bytes().eq_ignore_ascii_case(b"cross-site"))
            && !follows_a_link(request)
        {
            return Err(Problem::of(&CROSS_SITE).detail(
                "Cross-site requests are not allowed. Enter the node's address in the browser directly.",
            ));
        }
        Ok(())
    }

    /// The one `Host`, if it is ours.
    fn host<'h>(&self, headers: &'h HeaderMap) -> Result<&'h str, Problem> {
        let mut all = headers.get_all(header::HOST).iter();
        let (first, second) = (all.next(), all.next());
        let host = first
            .filter(|_| second.is_none())
            .and_then(|host| host.to_str().ok());
        host.filter(|host| self.is_ours(host)).ok_or_else(|| {
            let found = shown(first);
            Problem::of(&UNKNOWN_HOST).detail(format!(
                "The Host header must be an IP address, localhost or a name in --http-names, but is {found}."
            ))
        })
    }

    fn is_ours(&self, host: &str) -> bool {
        let Some(name) = without_port(host) else {
            return false;
        };
        let literal = match name
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
        {
            Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
            None => name.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv4()),
        };
        literal
            || name.eq_ignore_ascii_case("localhost")
            || self
                .allowed_names
                .iter()
                .any(|allowed| !allowed.is_empty() && allowed.eq_ignore_ascii_case(name))
    }
}

/// Somebody comes to the page by a link, into a window of its own. The page is the same for everybody and holds nothing: what it shows it
/// asks for itself, so whoever set the link learns nothing.
fn follows_a_link<B>(request: &Request<B>) -> bool {
    let is = |name: &str, value: &str| {
        let mut all = request.headers().get_all(name).iter();
        all.next().is_some_and(|found| found == value) && all.next().is_none()
    };
    request.method() == Method::GET
        && request.uri().path() == "/"
        && is("sec-fetch-mode", "navigate")
        && is("sec-fetch-dest", "document")
}

/// `name`, `name:port`, `[v6]` or `[v6]:port`.
fn without_port(host: &str) -> Option<&str> {
    let end = if host.starts_with('[') {
        host.find(']')? + 1
    } else {
        host.find(':').unwrap_or(host.len())
    };
    let (name, port) = host.split_at_checked(end)?;
    let fits = port.is_empty()
        || port
            .strip_prefix(':')
            .is_some_and(|digits| digits.parse::<u16>().is_ok());
    fits.then_some(name)
}

fn same_origin(origin: &HeaderValue, scheme: &str, host: &str) -> bool {
    let origin = origin.to_str().unwrap_or_default().split_once("://");
    origin.is_some_and(|(said, rest)| said == scheme && rest.eq_ignore_ascii_case(host))
}

fn shown(value: Option<&HeaderValue>) -> String {
    match value {
        Some(value) => format!(
            "{:?}",
            String::from_utf8_lossy(value.as_bytes())
                .chars()
                .take(80)
                .collect::<String>()
        ),
        None => "none".to_owned(),
    }
}

/// The layer of the API.
pub(super) async fn check(
    State(keeper): State<Arc<Keeper>>,
    mut request: Request,
    next: Next,
) -> Response {
    let asker = Asker::of(request.extensions());
    let admitted = match keeper.admit(&request, asker) {
        Err(problem) => return labelled(problem.into_response()),
        Ok(admitted) => admitted,
    };
    request.extensions_mut().insert(admitted.reader);
    let Some(claim) = &admitted.claim else {
        return bounded(request, next).await;
    };
    match signed(&keeper, claim, request).await {
        Err(problem) => labelled(problem.into_response()),
        Ok((request, _turn)) => bounded(request, next).await,
    }
}

/// What was signed is the whole request: its body has to be here first.
async fn signed(
    keeper: &Keeper,
    claim: &Claim,
    request: Request,
) -> Result<(Request, Turn), Problem> {
    let (parts, body) = with_bounded_body(request).await?.into_parts();
    // it is in memory already
    let body = axum::body::to_bytes(body, BODY_LEN_MAX).await;
    let body = body.unwrap_or_default();
    let path = parts.uri.path_and_query().map_or("", |path| path.as_str());
    let turn = keeper.sign_in(claim, parts.method.as_str(), path, &body)?;
    Ok((Request::from_parts(parts, Body::from(body)), turn))
}

/// The layer of whoever was let in: sizes and times. The control socket has only this one, since no browser can open it.
pub(super) async fn bounded(request: Request, next: Next) -> Response {
    labelled(match with_bounded_body(request).await {
        Err(problem) => problem.into_response(),
        Ok(request) => in_time(ANSWER_MAX, next.run(request)).await,
    })
}

/// Whoever waits for longer is told so instead.
pub(super) async fn in_time(
    answer_max: Duration,
    answer: impl Future<Output = Response>,
) -> Response {
    let answer = tokio::time::timeout(answer_max, answer).await;
    answer.unwrap_or_else(|_| {
        Problem::of(&NO_ANSWER)
            .detail("The outcome is unknown. Check GET /status before you retry.")
            .into_response()
    })
}

/// What every answer says of itself.
pub(super) fn labelled(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

async fn with_bounded_body(request: Request) -> Result<Request, Problem> {
    let (parts, body) = request.into_parts();
    let reading = axum::body::to_bytes(body, BODY_LEN_MAX);
    match tokio::time::timeout(BODY_MAX, reading).await {
        Ok(Ok(bytes)) => Ok(Request::from_parts(parts, Body::from(bytes))),
        Ok(Err(_)) => Err(Problem::of(&BODY_REFUSED).detail(format!(
            "The request body is incomplete or larger than {BODY_LEN_MAX} bytes."
        ))),
        Err(_) => Err(Problem::of(&BODY_TOO_SLOW).detail(format!(
            "The request body did not arrive within {} s.",
            BODY_MAX.as_secs()
        ))),
    }
}
