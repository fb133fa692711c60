//! A reverse proxy from `/nodes/N/…` to node N's API, so that one page can read all nodes.
//!
//! It connects to the API's TCP port, never to the control socket, and adds no credentials. So the node applies the
//! same access rules as to a direct request from this machine.

use super::{Lab, Process};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use axum::response::Response;
use futures_util::StreamExt;
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use synod_api::errors::{Fault, NO_ROUTE};
use synod_api::problem::Problem;
use synod_command::runtime::spawn;
use synod_node::console::split_node;
use tokio::net::TcpStream;

const NODE_DOWN: Fault = Fault {
    code: "node-down",
    status: 502,
    title: "Node is down",
    meaning: "The node's process is stopped, or its API did not answer.",
    remedy: "Start the node, or wait until it has started.",
};
const NODE_PAUSED: Fault = Fault {
    code: "node-paused",
    status: 504,
    title: "Node is paused",
    meaning: "The node's process is paused.",
    remedy: "Resume the node.",
};
/// Headers that describe one connection (RFC 9110 section 7.6.1).
const HOP_BY_HOP: [&str; 6] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

pub(super) async fn forward(State(lab): State<Lab>, request: Request) -> Result<Response, Problem> {
    let no_node =
        || Problem::of(&NO_ROUTE).detail("There is no such node. GET /lab lists the nodes.");
    let (id, target) = split_node(request.uri()).ok_or_else(no_node)?;
    let node = lab
        .view
        .borrow()
        .nodes
        .iter()
        .find(|it| it.id == id)
        .cloned();
    let api = node.ok_or_else(no_node)?.api;
    let response = tokio::select! {
        biased;
        () = paused(lab.clone(), id) => return Err(Problem::of(&NODE_PAUSED).detail(Process::Paused.describe(id))),
        response = send(api, target, request) => response,
    };
    let mut response = response.map_err(|why| {
        Problem::of(&NODE_DOWN).detail(format!("Node {id} did not answer: {why}."))
    })?;
    remove_hop_by_hop(response.headers_mut());
    // An event stream from a paused node would stay open and silent, and use up one of the browser's connections.
    Ok(response.map(|body| Body::from_stream(body.into_data_stream().take_until(paused(lab, id)))))
}

async fn send(api: SocketAddr, target: Uri, mut request: Request) -> anyhow::Result<Response> {
    *request.uri_mut() = target;
    let headers = request.headers_mut();
    remove_hop_by_hop(headers);
    // The server's guard has checked both against its own address.
    headers.remove(header::ORIGIN);
    headers.insert(header::HOST, HeaderValue::try_from(api.to_string())?);
    let tcp = TokioIo::new(TcpStream::connect(api).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(tcp).await?;
    // This ends when the response is complete or dropped.
    spawn(connection);
    Ok(sender.send_request(request).await?.map(Body::new))
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
}

/// Completes as soon as the node is paused. The connections of a stopped node fail by themselves.
async fn paused(mut lab: Lab, id: u64) {
    let paused = lab.view.wait_for(|view| {
        let mut nodes = view.nodes.iter();
        nodes.any(|node| node.id == id && node.state == Process::Paused)
    });
    // An error means that the cluster is stopping, which ends the request too.
    paused.await.ok();
}
