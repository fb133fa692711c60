//! Protection against cross-site requests and DNS rebinding, for an API that listens on loopback. A browser reveals both
//! in `Host`, `Origin` or `Sec-Fetch-Site`. Command-line clients send neither of the last two.

use crate::http::request::{Client, single_header, truncate};
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method, Version, header};
use std::net::{IpAddr, Ipv6Addr};
use synod_api::errors::{CROSS_SITE, FOREIGN_ORIGIN, UNKNOWN_HOST};
use synod_api::problem::Problem;

/// `names` are the host names that are allowed besides `localhost` and IP addresses.
pub(super) fn check<B>(
    request: &Request<B>,
    client: &Client,
    names: &[String],
) -> Result<(), Problem> {
    let headers = request.headers();
    let host = host(request, names)?;
    let scheme = match client.encrypted {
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
    static SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
    let site = headers.get_all(&SITE);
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

/// HTTP/2 has `:authority` instead of `Host`. If a request has both, they must agree (RFC 9113, section 8.3.1).
fn host<'r, B>(request: &'r Request<B>, names: &[String]) -> Result<&'r str, Problem> {
    let headers = request.headers();
    let named = single_header(headers, header::HOST);
    let authority = request.uri().authority();
    let authority = authority.filter(|_| request.version() == Version::HTTP_2);
    let host = match authority.map(|authority| authority.as_str()) {
        Some(authority) if !headers.contains_key(header::HOST) => Some(authority),
        Some(authority) => named.filter(|named| named.eq_ignore_ascii_case(authority)),
        None => named,
    };
    host.filter(|host| is_ours(host, names)).ok_or_else(|| {
            let authority = authority.and_then(|it| HeaderValue::from_str(it.as_str()).ok());
            let found = shown(authority.as_ref().or(headers.get(header::HOST)));
            Problem::of(&UNKNOWN_HOST).detail(format!(
                "The Host header must be an IP address, localhost or a name in --http-names, but is {found}."
            ))
        })
}

fn is_ours(host: &str, names: &[String]) -> bool {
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
    // etcd's clients send the endpoint `:8081` as it is. A browser cannot, because a URL needs a host.
    let is_port_alone = name.is_empty() && !host.is_empty();
    literal
        || is_port_alone
        || name.eq_ignore_ascii_case("localhost")
        || names
            .iter()
            .any(|allowed| !allowed.is_empty() && allowed.eq_ignore_ascii_case(name))
}

/// A top-level navigation to the console. The page contains no data, so the linking site learns nothing.
fn follows_a_link<B>(request: &Request<B>) -> bool {
    let is = |name: &str, value: &str| single_header(request.headers(), name) == Some(value);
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
    origin.is_some_and(|(reported, rest)| reported == scheme && rest.eq_ignore_ascii_case(host))
}

fn shown(value: Option<&HeaderValue>) -> String {
    let text = value.map(|value| truncate(&String::from_utf8_lossy(value.as_bytes()), 80));
    text.map_or("none".to_owned(), |text| format!("{text:?}"))
}
