//! `synod console`: serves a node's web console on this machine, for a browser that does not trust the cluster's CA.
//!
//! It relays requests over TLS, and holds no credential: the user signs in on the page. So other local users and other
//! websites gain no rights from it, and its URL has no secret.
//!
//! As under `synod up`, `/nodes/N/` leads to node N, and to no other. Only `GET /status` goes to any node. The page is
//! this program's own, because that of an earlier release would act as whichever node responds.

use crate::api;
use crate::args::flag;
use crate::operate::inspect;
use anyhow::{Context, ensure};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Json, Response};
use clap::{ArgMatches, Command, value_parser};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use synod_api::client::{Client, Method};
use synod_api::errors::BAD_QUERY;
use synod_api::types::ProblemDetails;
use synod_command::say;
use synod_node::console;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

/// Holds the largest value in base64.
const BODY_LEN_MAX: usize = 4 << 20;
/// A node responds to a write within 30 s.
const WRITE_TIMEOUT: Duration = Duration::from_secs(35);
/// The page gives up on a read after 5 s. A frozen node must time out before that, or no other node is chosen.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
const STATUS: &str = "/status";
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
        let router = Router::new()
            .fallback(respond)
            .with_state(Relay::new(client));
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

struct Relay {
    all: Client,
    /// A client for the address that has last responded as each node, by token id.
    found: Mutex<BTreeMap<u64, Client>>,
}

impl Relay {
    fn new(all: Client) -> Arc<Self> {
        Arc::new(Self {
            all: all.with_timeout(READ_TIMEOUT),
            found: Mutex::default(),
        })
    }

    /// A client for this node. An address can pass to another node, so each write and each poll of the status first asks
    /// who is there. That also keeps a write from a frozen node, where its outcome would be unknown.
    async fn node(&self, id: u64, request: &Relayed) -> Result<Client, synod_api::client::Error> {
        let known = self.found.lock().await.get(&id).cloned();
        let found = match known {
            Some(node) if request.method == Method::GET && request.target.path() != STATUS => {
                return Ok(node);
            }
            Some(node) => node.find_node(id).await,
            None => self.all.find_node(id).await,
        };
        let mut all = self.found.lock().await;
        match &found {
            Ok(node) => all.insert(id, node.clone()),
            Err(_) => all.remove(&id),
        };
        found
    }
}

/// A request as a node gets it.
struct Relayed {
    method: Method,
    target: Uri,
    headers: HeaderMap,
    body: Bytes,
}

impl Relayed {
    async fn send(&self, node: &Client) -> Response {
        let node = node.clone().with_timeout(match self.method == Method::GET {
            true => READ_TIMEOUT,
            false => WRITE_TIMEOUT,
        });
        let (method, headers) = (self.method.clone(), self.headers.clone());
        match node
            .relay(method, &self.target, headers, self.body.clone())
            .await
        {
            Ok(mut response) => {
                for name in [header::CONNECTION, header::TRANSFER_ENCODING] {
                    response.headers_mut().remove(name);
                }
                response
            }
            Err(why) => problem(StatusCode::BAD_GATEWAY, &why.to_string()),
        }
    }

    /// Sends it to an address that has just responded as node `id`. A node of an earlier release refuses the parameter
    /// `node`, which it cannot check, and so gets the request again without it.
    async fn send_as(mut self, id: u64, node: &Client) -> Response {
        let response = self.send(node).await;
        let is_named = self.target.query() == Some(&format!("node={id}"));
        if !is_named || response.status() != StatusCode::BAD_REQUEST {
            return response;
        }
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, BODY_LEN_MAX)
            .await
            .unwrap_or_default();
        let refusal = serde_json::from_slice::<ProblemDetails>(&body);
        match self.target.path().parse() {
            Ok(path) if refusal.is_ok_and(|it| it.code == BAD_QUERY.code) => {
                self.target = path;
                self.send(node).await
            }
            _ => Response::from_parts(head, Body::from(body)),
        }
    }
}

async fn respond(State(relay): State<Arc<Relay>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let is_page = head.method == Method::GET && head.uri.path() == "/";
    if !is_own(&head.headers, is_page) {
        let why = "Open the address that synod console has printed.";
        return problem(StatusCode::FORBIDDEN, why);
    }
    if is_page {
        let page = console::PAGE.replacen("<html", "<html data-relay", 1);
        return console::response("index.html", page);
    }
    if let Some(file) = head
        .uri
        .path()
        .strip_prefix("/console/")
        .and_then(console::file)
    {
        return file;
    }
    let Ok(body) = axum::body::to_bytes(body, BODY_LEN_MAX).await else {
        return problem(StatusCode::PAYLOAD_TOO_LARGE, "The request is too large.");
    };
    let headers = head.headers.iter();
    let headers = headers.filter(|(name, _)| RELAYED.contains(&name.as_str()));
    let headers = headers.map(|(name, value)| (name.clone(), value.clone()));
    let mut request = Relayed {
        method: head.method,
        target: head.uri,
        headers: headers.collect(),
        body,
    };
    if request.method == Method::GET && request.target == STATUS {
        return request.send(&relay.all).await;
    }
    let Some((id, target)) = console::split_node(&request.target) else {
        return problem(
            StatusCode::NOT_FOUND,
            "The request names no node. Reload the page.",
        );
    };
    request.target = target;
    match relay.node(id, &request).await {
        Ok(node) => request.send_as(id, &node).await,
        Err(why) => problem(
            StatusCode::SERVICE_UNAVAILABLE,
            &format!("Nothing was sent, because node {id} does not respond: {why}"),
        ),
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
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    /// A node of a release that does not check names. Its token id can change, and it counts the trades that it makes.
    #[derive(Default)]
    struct OldNode {
        token_id: AtomicU64,
        trades: AtomicU64,
    }

    async fn old_node(token_id: u64) -> (Arc<OldNode>, synod_api::client::Url) {
        let answer = async |State(node): State<Arc<OldNode>>, uri: Uri| {
            if uri.query().is_some() {
                return (
                    StatusCode::BAD_REQUEST,
                    Json(json!({ "code": BAD_QUERY.code })),
                );
            }
            node.trades.fetch_add((uri == "/trades").into(), Relaxed);
            let status = synod_api::types::Status {
                token_id: node.token_id.load(Relaxed),
                ..Default::default()
            };
            (StatusCode::OK, Json(json!(status)))
        };
        let node = Arc::new(OldNode::default());
        node.token_id.store(token_id, Relaxed);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let router = Router::new().fallback(answer).with_state(Arc::clone(&node));
        tokio::spawn(axum::serve(listener, router).into_future());
        (node, url.parse().unwrap())
    }

    #[tokio::test]
    async fn a_trade_reaches_only_its_node_even_if_the_nodes_check_no_name() {
        let ((one, first), (two, second)) = (old_node(1).await, old_node(2).await);
        let relay = Relay::new(
            Client::new(first)
                .unwrap()
                .with_fallbacks(vec![second], None),
        );
        let trade = async |path: &str| {
            let request = Request::post(path).header("host", "localhost");
            let request = request.body(Body::empty()).unwrap();
            let status = respond(State(Arc::clone(&relay)), request).await.status();
            (
                status.as_u16(),
                [&one, &two].map(|it| it.trades.load(Relaxed)),
            )
        };
        assert_eq!(trade("/trades").await, (404, [0, 0]));
        assert_eq!(trade("/nodes/2/trades?node=1").await, (400, [0, 0]));
        assert_eq!(trade("/nodes/2/trades?node=2").await, (200, [0, 1]));
        two.token_id.store(3, Relaxed);
        for _ in 0..2 {
            assert_eq!(trade("/nodes/2/trades?node=2").await, (503, [0, 1]));
        }
    }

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
