//! The console server of `synod up`: the web console with its experiment controls, and a proxy to every node.
//! It runs in the supervisor, so it stays up when nodes die.

use super::{Lab, Plan, View, proxy};
use crate::prompt::{Processes as _, parse_experiment, say};
use anyhow::Context;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, header};
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use synod_api::errors::{Fault, NO_ROUTE, TOKEN_MISSING, WRONG_METHOD};
use synod_api::problem::Problem;
use synod_command::runtime::spawn;
use synod_node::config::TokenHash;
use synod_node::console;
use tokio::net::TcpListener;

const BAD_COMMAND: Fault = Fault {
    code: "bad-command",
    status: 400,
    title: "Bad command",
    meaning: "The body of POST /lab does not hold an experiment command.",
    remedy: "Send a body such as {\"command\":\"partition 1 | 2 3\"}.",
};
const COMMAND_REFUSED: Fault = Fault {
    code: "command-refused",
    status: 409,
    title: "Command refused",
    meaning: "The command names an unknown node, or does not apply in the node's state.",
    remedy: "GET /lab lists the nodes and their states.",
};
const ROUTES: &str = "Available routes: GET /, GET and POST /lab, GET and POST /nodes/<id>/<path>";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommandBody {
    command: String,
}

/// Starts the server in the background, and returns its URL.
pub(crate) async fn start(plan: &Plan, lab: Lab) -> anyhow::Result<String> {
    let listener = match TcpListener::bind((Ipv4Addr::LOCALHOST, plan.console_port())).await {
        Ok(listener) => Ok(listener),
        Err(_) => TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await,
    };
    let listener = listener.context("Cannot open a port for the web console")?;
    let url = format!("http://{}/", listener.local_addr()?);
    let router = router(lab, plan.http_token.clone());
    spawn(synod_node::http::serve_local(listener, router));
    Ok(url)
}

fn router(lab: Lab, token: Option<TokenHash>) -> Router {
    let file = |name: &'static str, text: &'static str| {
        get(move || async move { console::response(name, text) })
    };
    let page = async || {
        console::response(
            "index.html",
            console::PAGE.replacen("<html", "<html data-lab", 1),
        )
    };
    let asset = async |Path(name): Path<String>| console::file(&name).ok_or_else(no_route);
    let run = move |State(lab): State<Lab>, headers: HeaderMap, body: Bytes| async move {
        authorize(token.as_ref(), &headers)?;
        command(&lab, &body).await
    };
    let proxy = get(proxy::forward).post(proxy::forward);
    Router::new()
        .route("/", get(page))
        .route("/console/{name}", get(asset))
        .route("/lab", get(view).post(run))
        .route(
            "/lab/experiments.js",
            file("experiments.js", include_str!("experiments.js")),
        )
        .route(
            "/lab/experiments.css",
            file("experiments.css", include_str!("experiments.css")),
        )
        .route("/nodes/{id}/", proxy.clone())
        .route("/nodes/{id}/{*path}", proxy)
        .fallback(async || no_route())
        .method_not_allowed_fallback(async || Problem::of(&WRONG_METHOD).detail(ROUTES))
        .with_state(lab)
}

fn no_route() -> Problem {
    Problem::of(&NO_ROUTE).detail(ROUTES)
}

async fn view(State(lab): State<Lab>) -> Json<View> {
    Json(lab.view.borrow().clone())
}

/// If the nodes need a token to be changed, so do experiments.
fn authorize(token: Option<&TokenHash>, headers: &HeaderMap) -> Result<(), Problem> {
    let credentials = headers.get(header::AUTHORIZATION);
    let credentials = credentials.and_then(|value| value.to_str().ok()?.split_once(' '));
    match token.is_none_or(|token| token.shown(credentials)) {
        true => Ok(()),
        false => Err(Problem::of(&TOKEN_MISSING)
            .detail("Experiments need the nodes' API token. Send it as Authorization: Bearer.")),
    }
}

async fn command(lab: &Lab, body: &[u8]) -> Result<Json<Value>, Problem> {
    let bad = |why: String| Problem::of(&BAD_COMMAND).detail(why);
    let body: CommandBody = serde_json::from_slice(body)
        .map_err(|why| bad(format!("{why}. {}", BAD_COMMAND.remedy)))?;
    let experiment = parse_experiment(&body.command).map_err(|why| bad(why.to_string()))?;
    let outcome = lab.run(experiment).await;
    let message =
        outcome.map_err(|why| Problem::of(&COMMAND_REFUSED).detail(format!("{why:#}")))?;
    say(&format!("console     {message}"));
    Ok(Json(json!({ "message": message })))
}
