//! The replicated counter: `GET /counter`, `GET /log` and `POST /increment`.
//!
//! Only the leader increments. A follower names the leader, or forwards the request if it has `?forward=true`. Every
//! error except 504 means that nothing was added. After a 504, a retry with the same idempotency key or
//! sequence number adds at most once.

pub(crate) mod sessions;

use super::prelude::*;
use crate::http::backend::{Increment, IncrementRefused, LeaderHint};
use crate::http::node::{heard_leader, peer_url};
use crate::http::request::requester::Requester;
use crate::http::request::session::{self, Sequenced};
use crate::http::request::trace;
use crate::observe::levels::check_required;
use synod_api::errors::{BAD_INCREMENT, KEY_USED, NOT_LEADER, OUTCOME_UNKNOWN};
use synod_api::types::Consistency;
use synod_counter::{
    Add, Added, COUNT_MAX, ClientId, Operation, Replica, Reply, Request, WriteKey, Written,
};
use synod_log::{Batchable, ProposeError, Writer};

/// An increment that is not applied by then is answered with "unknown".
const INCREMENT_DEADLINE: Duration = Duration::from_secs(5);

/// An election takes about this long.
const ELECTION_S: u64 = 1;

/// When keys are forgotten again is hours away; a client that asks each minute does no harm.
const NO_ROOM_RETRY_AFTER_S: u64 = 60;

pub(super) async fn read(
    State(backend): State<Shared>,
    ReadBarrier(consistency): ReadBarrier,
) -> Response {
    let mut body = backend.counter();
    body.consistency = consistency;
    etag::json(&body)
}

pub(super) async fn log(
    State(backend): State<Shared>,
    ReadBarrier(consistency): ReadBarrier,
    Page(from, limit): Page,
) -> Response {
    let mut body = backend.log(from, limit);
    body.consistency = consistency;
    etag::json(&body)
}

pub(super) async fn increment(
    State(backend): State<Shared>,
    requester: Requester,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let forward = Parameters::of(&uri)?.forward()?;
    let bad = |why| {
        Problem::of(&BAD_INCREMENT).detail(format!(
            r#"{why}. Send an empty body, or {{"count": N}} with N from 1 to {COUNT_MAX}."#
        ))
    };
    let body = decode(&body).map_err(bad)?;
    let fields = Object::parse(&body, &["count", "key", "session", "sequence"]).map_err(bad)?;
    let (count, key) = read_increment(&fields).map_err(bad)?;
    let request = Increment {
        count,
        key: idempotency::key(&headers, key)?,
        forward,
        traced: trace::context(&headers),
    };
    match (session::from_request(&headers, &fields)?, &request.key) {
        (Some(_), Some(_)) => Err(session::bad(
            "A request cannot have both a session and an idempotency key.",
        )),
        (None, Some(_)) => Ok(response(match Node::of(&backend) {
            Ok(Node(node)) => {
                node.propose_increment(request, Some(requester.id()))
                    .await?
            }
            Err(_) => backend.increment(request).await?,
        })),
        (sequenced, None) => respond(&backend, request, sequenced).await,
    }
}

async fn respond(
    backend: &Shared,
    request: Increment,
    sequenced: Option<Sequenced>,
) -> Result<Response, Problem> {
    Ok(response(match sequenced {
        Some(sequenced) => sessions::increment(&Node::of(backend)?.0, request, sequenced).await?,
        None => backend.increment(request).await?,
    }))
}

fn response((added, again): (types::Incremented, bool)) -> Response {
    idempotency::mark_hit(Json(added).into_response(), again)
}

/// Serves the fast path: a request without a body, key or parameters.
pub(crate) async fn increment_by_one(backend: &Shared, sequenced: Option<Sequenced>) -> Response {
    let request = Increment {
        count: 1,
        key: None,
        forward: false,
        traced: None,
    };
    respond(backend, request, sequenced).await.into_response()
}

/// The count and the idempotency key.
fn read_increment(fields: &Object) -> Result<(u32, Option<String>), String> {
    let count = match fields.get("count") {
        None => 1,
        Some(field) => match u32::try_from(field.integer()?) {
            Ok(count @ 1..=COUNT_MAX) => count,
            Ok(_) | Err(_) => return Err(field.invalid("out of range")),
        },
    };
    let key = fields.non_null("key").map(Field::string).transpose()?;
    Ok((count, key))
}

impl From<IncrementRefused> for Problem {
    fn from(refused: IncrementRefused) -> Self {
        match refused {
            IncrementRefused::NotLeader { leader: None } => Self::of(&NOT_LEADER)
                .detail("There is no leader while an election is in progress. Retry shortly.")
                .retry_after(ELECTION_S)
                .with("leader", Value::Null),
            IncrementRefused::NotLeader { leader: Some(hint) } => redirect(hint),
            IncrementRefused::Unavailable { why, retry_after_s } => not_now(why, retry_after_s),
            IncrementRefused::OtherBody { count } => Self::of(&KEY_USED).detail(format!(
                "This key was already used to add {count}, and this request has a different count. Nothing was \
                 added. Use a new key."
            )),
            IncrementRefused::Unknown { why } => Self::of(&OUTCOME_UNKNOWN).detail(format!(
                "{why}. The increment may still be committed. Retry with the same Idempotency-Key; if you sent \
                 none, check /log first."
            )),
        }
    }
}

fn redirect(LeaderHint { token, wallet, url }: LeaderHint) -> Problem {
    let leader = json!({ "token_id": token, "wallet_address": wallet, "url": url });
    let at = url.map_or(String::new(), |url| format!(" at {url}"));
    let detail =
        format!("The leader is node {token}{at}. Send the request there, or add ?forward=true.");
    Problem::of(&NOT_LEADER)
        .detail(detail)
        .with("leader", leader)
}

impl NodeBackend {
    pub(super) fn log_page(&self, from: u64, limit: u32) -> types::LogPage {
        self.with_state(|state| {
            let total = state.operations_total;
            let first = total.saturating_sub(state.operations.len() as u64);
            let start = from.clamp(first, total);
            let end = start.saturating_add(limit.into()).min(total);
            let place = |position: u64| usize::try_from(position - first).unwrap_or(usize::MAX);
            let kept = state.operations.range(place(start)..place(end));
            types::LogPage {
                operations: kept.map(operation).collect(),
                total_operations: total,
                first,
                next: (end < total).then_some(end),
                applied_index: state.log.applied_index,
                consistency: Consistency::Local,
            }
        })
    }

    /// A new key counts against the quota of `client`.
    pub(super) fn propose_increment(
        &self,
        request: Increment,
        client: Option<ClientId>,
    ) -> Pending<(types::Incremented, bool), IncrementRefused> {
        let log = match self.replica_for(request.forward) {
            Ok(log) => log,
            Err(refused) => return ready(Err(refused)).boxed(),
        };
        let (count, key) = (request.count, request.key.as_deref().map(WriteKey::of));
        let Some((client, key)) = client.zip(key) else {
            let add = Add { count, key };
            return async move { outcome(submit(log.increments(), add, &request).await) }.boxed();
        };
        async move {
            let keyed = Request::Keyed { client, key, count };
            let reply = submit(log.requests(), keyed, &request).await;
            outcome(reply.and_then(|reply| match reply {
                Reply::Added(added) => Ok(added),
                other => Err(unexpected(other)),
            }))
        }
        .boxed()
    }

    pub(super) fn replica_for(&self, forward: bool) -> Result<Replica, IncrementRefused> {
        let level = self
            .replica()
            .map_or(Ok(()), |log| check_required(log.feature_level()));
        self.status.look(|snapshot| {
            let Some(registered) = self.registered.get() else {
                return Err(unavailable(&snapshot.summary));
            };
            let leads = snapshot.leader == Some(self.config.token);
            let leader = heard_leader(snapshot);
            let unwritable = snapshot.is_stalled();
            if leader.is_none() && unwritable {
                return Err(unavailable(&snapshot.summary));
            }
            if !leads && !forward {
                let leader = leader.map(|leader| LeaderHint {
                    token: leader.token.0,
                    wallet: leader.wallet.to_string(),
                    url: peer_url(snapshot, leader.token, &self.config.gateways),
                });
                return Err(IncrementRefused::NotLeader { leader });
            }
            level.map_err(|why| unavailable(&why))?;
            if forward && !unwritable && snapshot.full.is_none() {
                return Ok(registered.log.clone());
            }
            if leads && snapshot.pen_down {
                return Err(unavailable(
                    "writes are paused while this node transfers leadership",
                ));
            }
            if leads && let Err(why) = snapshot.writable() {
                return Err(unavailable(&why));
            }
            if leads && unwritable {
                return Err(unavailable(&snapshot.summary));
            }
            if leads && !snapshot.is_leading {
                return Err(unavailable(
                    "this node was elected, but the first entry of its term is not committed yet",
                ));
            }
            Ok(registered.log.clone())
        })
    }
}

/// A write that may be forwarded outlasts a hand-over. It is repeated only if it was certainly not written.
async fn submit<W: Batchable + Copy>(
    writer: &Writer<W>,
    write: W,
    request: &Increment,
) -> Result<W::Response, ProposeError> {
    const RETRY_FOR: Duration = Duration::from_secs(1);
    const RETRY_EVERY: Duration = Duration::from_millis(25);
    if !request.forward {
        return writer.submit_as_leader(write, INCREMENT_DEADLINE).await;
    }
    let began = tokio::time::Instant::now();
    loop {
        match writer
            .submit(write, request.traced, INCREMENT_DEADLINE)
            .await
        {
            Err(ProposeError::NotLeader { .. } | ProposeError::Unavailable { .. })
                if began.elapsed() < RETRY_FOR =>
            {
                tokio::time::sleep(RETRY_EVERY).await
            }
            result => return result,
        }
    }
}

/// A reply may come from another node, so a wrong one must not cause a panic.
fn unexpected(reply: Reply) -> ProposeError {
    let why = format!("the leader sent an unexpected reply: {reply:?}");
    ProposeError::Unknown { why }
}

fn unavailable(why: &str) -> IncrementRefused {
    IncrementRefused::Unavailable {
        why: why.to_owned(),
        retry_after_s: RETRY_AFTER_S,
    }
}

/// True: it was added by an earlier request with the same key.
fn outcome(
    added: Result<Added, ProposeError>,
) -> Result<(types::Incremented, bool), IncrementRefused> {
    match added {
        Ok(Added::Now(written)) => Ok((incremented(written), false)),
        Ok(Added::Before(written)) => Ok((incremented(written), true)),
        Ok(Added::OtherCount(count)) => Err(IncrementRefused::OtherBody { count }),
        Ok(Added::NoRoom) => Err(IncrementRefused::Unavailable {
            why: "this client has no room for more idempotency keys, which are kept for a day; use a session (POST \
                /sessions), which has no such limit, or retry later".to_owned(),
            retry_after_s: NO_ROOM_RETRY_AFTER_S,
        }),
        Ok(Added::Full) => Err(unavailable("the counter has reached its maximum value")),
        Err(ProposeError::NotLeader { .. }) => Err(IncrementRefused::NotLeader { leader: None }),
        Err(ProposeError::Unavailable { why }) => Err(unavailable(&why)),
        Err(ProposeError::Unknown { why }) => Err(IncrementRefused::Unknown { why }),
    }
}

fn incremented(written: Written) -> types::Incremented {
    types::Incremented {
        success: true,
        new_value: written.new_value,
        operation_id: written.operation_id,
        index: written.index,
        term: written.term.0,
    }
}

fn operation(operation: &Operation) -> types::Operation {
    types::Operation {
        timestamp: operation.timestamp_ms as f64 / 1_000.0,
        operation: "increment".to_owned(),
        new_value: operation.new_value,
        count: operation.count,
        leader: operation.leader.to_string(),
        index: operation.index,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::node::leader;
    use crate::observe::status::PeerStatus;
    use crate::sample::{member, view};
    use synod_election::Health;

    /// It would take a million keys to see it from outside.
    #[test]
    fn full_idempotency_table_asks_the_client_to_retry() {
        let refused = outcome(Ok(Added::NoRoom));
        assert!(matches!(
            refused,
            Err(IncrementRefused::Unavailable {
                retry_after_s: NO_ROOM_RETRY_AFTER_S,
                ..
            })
        ));
    }

    #[test]
    fn clients_are_never_redirected_to_a_failed_leader() {
        let third = Token(3);
        let found = |health| {
            let peer = PeerStatus {
                has_left: false,
                health,
                age_ms: Some(5),
                beat: None,
            };
            let snapshot = StatusSnapshot {
                leader: Some(third),
                view: Some(view(vec![member(Token(1), 1), member(third, 1)])),
                peers: [(third, peer)].into(),
                ..StatusSnapshot::default()
            };
            let hint = heard_leader(&snapshot).map(|member| member.token.0);
            let shown = leader(&snapshot).map(|leader| leader.0);
            assert_eq!(hint, shown, "a refusal and /status say the same");
            hint
        };
        assert_eq!(found(Health::Alive), Some(3));
        assert_eq!(found(Health::Suspected), Some(3), "it may refute");
        assert_eq!(found(Health::Failed), None);
        let ours = StatusSnapshot {
            leader: Some(third),
            ..StatusSnapshot::default()
        };
        assert_eq!(leader(&ours), Some(third), "nobody hears himself");
    }
}
