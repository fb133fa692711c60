//! `synod console`: serves a node's web console on this machine, for a browser that does not trust the cluster's CA.
//!
//! It relays requests over TLS, and holds no credential: the user signs in on the page. So other local users and other
//! websites gain no rights from it, and its URL has no secret.

use crate::api;
use crate::args::flag;
use crate::operate::inspect;
use anyhow::{Context, ensure};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Json, Response};
use clap::{ArgMatches, Command, value_parser};
use serde_json::json;
use std::net::Ipv4Addr;
use std::time::Duration;
use synod_api::client::{Client, Method};
use synod_command::say;
use tokio::net::TcpListener;

/// Holds the largest value in base64.
const BODY_LEN_MAX: usize = 4 << 20;
/// A node responds to a write within 30 s.
const WRITE_TIMEOUT: Duration = Duration::from_secs(35);
/// The page gives up on a read after 5 s. A frozen node must time out before that, or no other node is chosen.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// The request headers that the node gets. Cookies belong to other programs on this machine.
const RELAYED: [&str; 4] = ["accept", "authorization", "content-type", "idempotency-key"];

const HELP: &str = "\
Open the printed address in a browser, and sign in there as a user of the key-value store or with the API token.
The command checks the nodes' certificates, and holds no credential. Close the page before you stop the command.

Examples:
  synod console --deployment deploy
  synod console --node https://node1.example --tls-ca ca.pem --port 8080";

pub(crate) fn command() -> Command {
    Command::new("console")
        .about("Serve a cluster's web console on this machine")
        .after_help(HELP)
        .args([
            crate::args::value("node", "URLS")
                .help("Any nodes of the cluster [default: as for synod status]"),
            api::tls_pin_option(),
            api::tls_ca_option(),
            flag(
                "port",
                "PORT",
                "The port on 127.0.0.1 [default: a free one]",
            )
            .value_parser(value_parser!(u16)),
        ])
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let port = args.get_one::<u16>("port").copied().unwrap_or(0);
    synod_command::runtime::block_on(async {
        let client = client(args)?;
        client.status().await?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener
            .with_context(|| format!("cannot listen on port {port}. Pass another --port"))?;
        say!("Console: http://{}/", listener.local_addr()?);
        let router = Router::new().fallback(relay).with_state(client);
        tokio::select! {
            served = axum::serve(listener, router).into_future() => served?,
            stopped = tokio::signal::ctrl_c() => stopped?,
        }
        anyhow::Ok(())
    })?
}

fn client(args: &ArgMatches) -> anyhow::Result<Client> {
    let addresses = args.get_one::<String>("node").cloned();
    let addresses = addresses.unwrap_or_else(inspect::default_node);
    let addresses = synod_input::list(&addresses);
    ensure!(
        !addresses.iter().any(|it| it.starts_with("unix:")),
        "the console would open the control socket to every user of this machine. Pass the node's HTTP address"
    );
    // The page will send credentials, so the rule for tokens applies.
    Ok(api::client_of(args, &addresses)?.with_token("")?)
}

async fn relay(State(client): State<Client>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let is_page = head.method == Method::GET && head.uri.path() == "/";
    if !is_own(&head.headers, is_page) {
        let why = "Open the address that synod console has printed.";
        return problem(StatusCode::FORBIDDEN, why);
    }
    let Ok(body) = axum::body::to_bytes(body, BODY_LEN_MAX).await else {
        return problem(StatusCode::PAYLOAD_TOO_LARGE, "The request is too large.");
    };
    let headers = head.headers.iter();
    let headers = headers.filter(|(name, _)| RELAYED.contains(&name.as_str()));
    let headers = headers.map(|(name, value)| (name.clone(), value.clone()));
    let headers: HeaderMap = headers.collect();
    let client = client.with_timeout(match head.method == Method::GET {
        true => READ_TIMEOUT,
        false => WRITE_TIMEOUT,
    });
    match client.relay(head.method, &head.uri, headers, body).await {
        Ok(mut response) => {
            for name in [header::CONNECTION, header::TRANSFER_ENCODING] {
                response.headers_mut().remove(name);
            }
            response
        }
        Err(why) => problem(StatusCode::BAD_GATEWAY, &why.to_string()),
    }
}

/// A node on this machine trusts its callers, so this repeats its checks against DNS rebinding and other websites.
fn is_own(headers: &HeaderMap, is_page: bool) -> bool {
    let text = |name: &str| headers.get(name).map(|it| it.to_str().unwrap_or_default());
    let host = text("host").unwrap_or_default();
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    ["127.0.0.1", "localhost"].contains(&name)
        && text("origin").is_none_or(|origin| origin.strip_prefix("http://") == Some(host))
        && (is_page
            || text("sec-fetch-site").is_none_or(|it| ["same-origin", "none"].contains(&it)))
}

fn problem(status: StatusCode, detail: &str) -> Response {
    (status, Json(json!({ "detail": detail }))).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_relays_neither_to_a_control_socket_nor_in_plain_text() {
        let accepts =
            |node| client(&command().get_matches_from(["console", "--node", node])).is_ok();
        assert!(accepts("127.0.0.1:8081"));
        assert!(!accepts("unix:data/control.sock") && !accepts("node.example:8081"));
    }

    #[test]
    fn only_the_consoles_own_page_may_use_it() {
        let allows = |name: &'static str, value: &str, is_page| {
            let mut headers = HeaderMap::new();
            headers.insert("host", "127.0.0.1:9000".parse().unwrap());
            headers.insert(name, value.parse().unwrap());
            is_own(&headers, is_page)
        };
        assert!(allows("origin", "http://127.0.0.1:9000", false));
        assert!(allows("host", "localhost:9000", false));
        assert!(allows("sec-fetch-site", "cross-site", true));
        for (name, value) in [
            ("host", "localhost.other.invalid:9000"),
            ("origin", "http://127.0.0.1:9001"),
            ("origin", "null"),
            ("sec-fetch-site", "same-site"),
            ("sec-fetch-site", "cross-site"),
        ] {
            assert!(!allows(name, value, false), "{name}: {value}");
        }
    }
}
