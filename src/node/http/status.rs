//! `GET /status`: everything this node knows about itself, for the owner and for scripts. Its tag is a weak one: what counts datagrams, blocks and
//! heartbeats is left out, since it changes while nothing happens.

use super::{Reader, Shared, tag};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use synod_api::types;

pub(super) async fn show(
    State(backend): State<Shared>,
    Extension(reader): Extension<Reader>,
) -> Response {
    let status = backend.status(reader);
    let chain = types::Chain {
        block: None,
        ..status.chain.clone()
    };
    let alike = types::Status {
        last_leader_heartbeat: None,
        chain,
        frames: types::Frames::default(),
        links: types::Links::default(),
        ledger: types::Causal::default(),
        ..status.clone()
    };
    let admission = backend.admission();
    let full = |status| types::FullStatus {
        status,
        admission: admission.clone(),
    };
    tag::json_like(&full(status), &full(alike))
}
