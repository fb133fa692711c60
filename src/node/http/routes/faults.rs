//! The experiments of `synod up`. Its supervisor replaces this node's table of network faults, or makes it lie.

use super::prelude::*;
use synod_api::errors::NO_ROUTE;
use synod_log::format::audit::Audit;
use synod_log::format::rpc::{Request, Rpc, encode};
use synod_net::faults::{FAULTS, Table};
use synod_proof::Signature;

const DEADLINE: Duration = Duration::from_secs(3);

pub(super) async fn set(Json(table): Json<Table>) -> Result<Json<Value>, Problem> {
    let set = FAULTS.set(table);
    set.map_err(|why| Problem::of(&NO_ROUTE).detail(why.to_string()))?;
    Ok(success("The faults are set."))
}

/// Signs a false root for the newest checkpoint and shows it to one other voter, as a compromised node might.
pub(super) async fn lie(Node(node): Node) -> Result<Json<Value>, Problem> {
    if node.config.chain_id != synod_receipt::DEVELOPMENT_CHAIN {
        return Err(
            Problem::of(&NO_ROUTE).detail("Experiments work only on the development chain.")
        );
    }
    let (me, retry) = (node.config.token, |why: &str| {
        not_now(why.to_owned(), RETRY_AFTER_S)
    });
    let started = node.registered.get().zip(node.session.get());
    let (Registered { log, links, .. }, key) = started.ok_or_else(|| retry("it is starting"))?;
    if let Some(why) = log.signing_refusal() {
        return Err(retry(&why));
    }
    let signed = log.checkpoint(log.root().0, DEADLINE).await;
    let signed = signed.map_err(|why| retry(&why.to_string()))?;
    let witness = signed
        .signatures
        .iter()
        .map(|it| it.token)
        .find(|it| *it != me);
    let witness = witness.ok_or_else(|| retry("there is no other voter"))?;
    let mut forged = signed.checkpoint;
    forged.root.0.reverse();
    let request = encode(&Request {
        term: Default::default(),
        block: 0,
        log_id: None,
        prev_hash: None,
        rpc: Rpc::Audit(Audit::Compare(
            Box::new(forged),
            vec![Signature::new(&forged, me, &key)],
        )),
    });
    let sent = links.call(witness, request, DEADLINE).await;
    sent.map_err(|why| retry(&why.to_string()))?;
    Ok(success(&format!(
        "Node {me} showed node {witness} a false root. It may not lead until its owner adopts a new wallet."
    )))
}
