//! `GET /receipts/…`: the receipt for an operation, or with `?size=` its Merkle proof against an earlier checkpoint.
//!
//! An operation that the caller may not see gets the same error as one that does not exist.

use super::prelude::*;
use super::viewer::{KEYS_NEED, Viewer};
use crate::http::node::read_failure;
use crate::http::request::truncate;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use std::str::FromStr;
use synod_api::errors::{BAD_QUERY, NO_OPERATION, NOT_APPLIED, NOT_KEPT};
use synod_counter::Replica;
use synod_kv::{ImportPhase, Kv, Namespaces};
use synod_log::{CheckpointError, OperationError, OperationId};
use synod_proof::{Operation, ProvenOperation, Series};
use synod_receipt::{Format, Receipt};
use synod_wire::TradeId;

/// For the read barrier, and again for the voters' signatures.
const DEADLINE: Duration = Duration::from_secs(5);
/// How many trades are searched for an id, besides those in memory.
const ARCHIVED_TRADES_MAX: u64 = 32 * 1_024;

type Segment<T = String> = Result<Path<T>, PathRejection>;

/// A request for a receipt, on a node that has applied every write that was acknowledged before it.
pub(super) struct Request {
    node: Arc<NodeBackend>,
    log: Replica,
    viewer: Viewer,
    size: Option<u64>,
    format: Format,
}

impl FromRequestParts<Shared> for Request {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, backend: &Shared) -> Result<Self, Problem> {
        let Node(node) = Node::of(backend)?;
        let parameters = Parameters::of(&parts.uri)?;
        let size = parameters.single("size", synod_input::integer)?;
        let format = |text: &str| Format::try_from(synod_input::integer(text).unwrap_or(0));
        let format = parameters.single("format", format)?.unwrap_or_default();
        let Ok(viewer) = Viewer::from_request_parts(parts, backend).await;
        let retry = |why| not_now(why, RETRY_AFTER_S);
        backend.readable().map_err(retry)?;
        let log = node.replica().cloned();
        let log = log.ok_or_else(|| retry("this node is starting".to_owned()))?;
        let barrier = log.read_barrier(None, DEADLINE).await;
        barrier.map_err(|why| retry(read_failure(why)))?;
        Ok(Self {
            node,
            log,
            viewer,
            format,
            size,
        })
    }
}

pub(super) async fn increment(request: Request, value: Segment) -> Result<Response, Problem> {
    let value = parse(&segment(value), "a counter value")?;
    request.require_operator()?;
    let id = request.log.find_operation(Series::Increments, value).await;
    request.respond(id.map_err(failure)?).await
}

pub(super) async fn trade(request: Request, id: Segment) -> Result<Response, Problem> {
    let id = parse(&segment(id), "a trade id, such as 1-1-3")?;
    request.require_operator()?;
    let position = find_trade(&request.log, id).await?;
    let id = request.log.find_operation(Series::Trades, position).await;
    request.respond(id.map_err(failure)?).await
}

pub(super) async fn revision(request: Request, revision: Segment) -> Result<Response, Problem> {
    let revision: u64 = parse(&segment(revision), "a revision")?;
    if !request.viewer.may_see_keys(&request.store()) {
        return Err(
            Problem::of(&NO_OPERATION).detail(format!("Receipts for keys need {KEYS_NEED}."))
        );
    }
    let series = Series::Revisions(request.viewer.app);
    let id = request.log.find_operation(series, revision).await;
    if matches!(
        id,
        Err(OperationError::NotKept | OperationError::NoSuchOperation)
    ) && let Some(last) = request
        .last_imported_revision()
        .filter(|last| revision <= *last)
    {
        return Err(Problem::of(&NO_OPERATION).detail(format!(
            "The store was imported from etcd at revision {last}, and imported writes have no receipts. To prove a \
             key's value, run synod kv get KEY --prove."
        )));
    }
    request.respond(id.map_err(failure)?).await
}

pub(super) async fn operation(
    request: Request,
    place: Segment<(String, String)>,
) -> Result<Response, Problem> {
    let (index, position) = segment(place);
    let index = parse(&index, "a log index")?;
    let id = OperationId::new(index, parse(&position, "a position")?);
    request.respond(id).await
}

impl Request {
    fn store(&self) -> Kv {
        self.log.with_state(|state| Kv::clone(&state.get::<Kv>()))
    }

    fn last_imported_revision(&self) -> Option<u64> {
        let import = self.log.with_state(|state| match self.viewer.app {
            None => state.get::<Kv>().import_status(),
            Some(app) => state.get::<Namespaces>().get(app).import_status(),
        })?;
        (import.phase == ImportPhase::Finished).then_some(import.revision.unsigned_abs())
    }

    /// The counter and the ledger are in no app's namespace.
    fn require_operator(&self) -> Result<(), Problem> {
        match self.viewer.app {
            None => Ok(()),
            Some(_) => Err(failure(OperationError::NoSuchOperation)),
        }
    }

    async fn respond(&self, id: OperationId) -> Result<Response, Problem> {
        // This comes first, so that no later error tells a hidden operation from a missing one.
        let found = self.log.prove_operation(id, id.index).await;
        let (operation, _) = found.map_err(failure)?;
        if !self.viewer.may_see(&self.store(), &operation) {
            return Err(failure(OperationError::NoSuchOperation));
        }
        match self.size {
            Some(size) => self.inclusion(id, size).await,
None if matches!(operation, Operation::Read(_)) => Err(Problem::of(&NOT_KEPT).detail(
                "Nodes do not keep the result of a signed read. For a receipt, read again with POST /receipts/reads.",
            )),
            None => self.receipt(id).await,
        }
    }

    async fn inclusion(&self, id: OperationId, size: u64) -> Result<Response, Problem> {
        if size < id.index {
            return Err(Problem::of(&BAD_QUERY).detail(format!(
                "The operation is at log index {}, so a checkpoint of size {size} does not contain it. Use a later one.",
                id.index
            )));
        }
        let proved = self.log.prove_operation(id, size).await;
        let (operation, inclusion) = proved.map_err(failure)?;
        // A contract takes the operation in this form.
        let encoded = format!("0x{}", hex::encode(operation.encode()));
        let body = json!({ "operation": operation, "encoded": encoded, "inclusion": inclusion });
        Ok(Json(body).into_response())
    }

    async fn receipt(&self, id: OperationId) -> Result<Response, Problem> {
        let proof = self.log.proven(id, DEADLINE).await;
        let proof = proof.map_err(|why| match why {
            CheckpointError::Operation(why) => failure(why),
            why => unavailable(why),
        })?;
        let receipt = issue(&self.node, proof, self.format)?;
        let kind = [(header::CONTENT_TYPE, "application/json")];
        Ok((kind, receipt.to_json()).into_response())
    }
}

pub(super) fn issue(
    node: &NodeBackend,
    proof: ProvenOperation,
    format: Format,
) -> Result<Receipt, Problem> {
    let identity = node.attester.get().zip(node.session.get());
    let (attester, key) = identity.ok_or_else(|| unavailable("this node is starting"))?;
    let (chain_id, contract) = (node.config.chain_id, node.config.contract);
    let receipt = Receipt::issue(chain_id, contract, proof, &key, |session| {
        attester.evidence_of(session).map(Arc::unwrap_or_clone)
    });
    let mut receipt = receipt.map_err(|why| {
        let remedy = "An UNATTESTED node cannot take part in a receipt. Check GET /members";
        not_now(format!("{why}. {remedy}, and retry."), RETRY_AFTER_S)
    })?;
    receipt.format = format;
    Ok(receipt)
}

/// The position of a trade among all decided ones.
async fn find_trade(log: &Replica, id: TradeId) -> Result<u64, Problem> {
    let (recent, archived) = log.read_local(|state| {
        let archived = state.accounts.archived(id.proposer).positions;
        (state.accounts.position(&id), archived)
    });
    if let Some(position) = recent {
        return Ok(position);
    }
    let from = (archived.end.saturating_sub(ARCHIVED_TRADES_MAX)).max(archived.start);
    let records = log.archived_trades(from..archived.end).await;
    let records = records.map_err(unavailable)?;
    let place = records.iter().position(|it| it.offer.id == id);
    place.map(|place| from + place as u64).ok_or_else(|| {
        if from > archived.start {
            return Problem::of(&NOT_KEPT).detail(format!(
                "No recent trade has the id {id}. For an older one, find its log index in GET /trades, and use \
                 /receipts/operations/INDEX/N, where N counts that entry's trades from 1."
            ));
        }
        Problem::of(&NO_OPERATION).detail(format!(
            "The log has no trade with the id {id}. It may still be pending: see GET /trades."
        ))
    })
}

/// A path that is not text names no operation.
fn segment<T: Default>(segment: Segment<T>) -> T {
    segment.map(|Path(text)| text).unwrap_or_default()
}

fn parse<T: FromStr>(text: &str, what: &str) -> Result<T, Problem> {
    text.parse().map_err(|_| {
        let text = truncate(text, 64);
        Problem::of(&NO_OPERATION).detail(format!("{text:?} is not {what}."))
    })
}

pub(super) fn unavailable(why: impl std::fmt::Display) -> Problem {
    not_now(format!("{why}. Retry, or ask another node."), RETRY_AFTER_S)
}

pub(crate) fn failure(why: OperationError) -> Problem {
    match why {
        OperationError::NotApplied => Problem::of(&NOT_APPLIED)
            .detail("The cluster has not reached this value, revision, index or size yet."),
        OperationError::NotKept => Problem::of(&NOT_KEPT).detail(
            "This node does not keep the operation. It is too old, or precedes feature level 2 or the snapshot that \
             this node started from. Ask another node.",
        ),
        OperationError::NoSuchOperation => Problem::of(&NO_OPERATION).detail(
            "Your namespace has no such operation, or your user may not read all its keys. Use the numbers from the \
             write's response.",
        ),
        why => unavailable(why),
    }
}
