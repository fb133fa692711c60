//! Client sessions: `POST /sessions`, `DELETE /sessions/{session}`, and the increments that name a session. Any node
//! opens and closes sessions, and forwards the request to the leader.

use super::{INCREMENT_DEADLINE, outcome, submit, unexpected};
use crate::http::backend::Increment;
use crate::http::request::requester::Requester;
use crate::http::request::session::{self, Sequenced};
use crate::http::routes::prelude::*;
use rand_core::{OsRng, RngCore};
use synod_api::errors::{
    BAD_SESSION, NO_SESSION, OUTCOME_UNKNOWN, SEQUENCE_TOO_OLD, SEQUENCE_USED, TOO_MANY_SESSIONS,
};
use synod_counter::{Added, Reply, Request, SESSION_TTL_MS, SESSION_WINDOW};
use synod_log::ProposeError;

/// Expired sessions are dropped about once a minute.
const NO_ROOM_RETRY_AFTER_S: u64 = 60;

pub(in crate::http::routes) async fn open(
    Node(node): Node,
    requester: Requester,
    body: Bytes,
) -> Result<Json<types::Session>, Problem> {
    let parsed = decode(&body).and_then(|body| Object::parse(&body, &[]).map(drop));
    parsed
        .map_err(|why| Problem::of(&BAD_SESSION).detail(format!("{why}. Send an empty body.")))?;
    let (client, nonce) = (requester.id(), OsRng.next_u64().to_be_bytes());
    match manage(&node, Request::Open { client, nonce }).await? {
        Reply::Opened(id) => Ok(Json(types::Session::new(
            id.to_string(),
            SESSION_WINDOW,
            SESSION_TTL_MS / 1_000,
        ))),
        refused => Err(refusal(refused)),
    }
}

pub(in crate::http::routes) async fn close(
    Node(node): Node,
    path: Result<Path<String>, PathRejection>,
) -> Result<Json<Value>, Problem> {
    let Path(id) = path.map_err(|_| session::bad("The session is not valid UTF-8."))?;
    match manage(&node, Request::Close(session::id(&id)?)).await? {
        Reply::Closed => Ok(success("The session is closed.")),
        refused => Err(refusal(refused)),
    }
}

/// Submits a request that is safe to repeat.
async fn manage(node: &NodeBackend, request: Request) -> Result<Reply, Problem> {
    let log = node.replica_for(true)?;
    let reply = log.requests().submit(request, None, INCREMENT_DEADLINE);
    reply.await.map_err(failure)
}

/// Serves an increment in a session. `true` means that an earlier request added it.
pub(super) async fn increment(
    node: &NodeBackend,
    increment: Increment,
    Sequenced { session, sequence }: Sequenced,
) -> Result<(types::Incremented, bool), Problem> {
    let log = node.replica_for(increment.forward)?;
    let request = Request::Sequenced {
        session,
        sequence,
        count: increment.count,
    };
    match submit(log.requests(), request, &increment).await {
        Ok(Reply::Added(added)) if !matches!(added, Added::OtherCount(_)) => {
            Ok(outcome(Ok(added))?)
        }
        Ok(refused) => Err(refusal(refused)),
        Err(why @ ProposeError::NotLeader { .. }) => Ok(outcome(Err(why))?),
        Err(why) => Err(failure(why)),
    }
}

pub(in crate::http::routes) fn failure(why: ProposeError) -> Problem {
    match why {
        ProposeError::Unknown { why } => Problem::of(&OUTCOME_UNKNOWN).detail(format!(
            "{why}. The request may still be committed. Send it again unchanged."
        )),
        ProposeError::Unavailable { why } => not_now(why, RETRY_AFTER_S),
        ProposeError::NotLeader { .. } => not_now(why.to_string(), RETRY_AFTER_S),
    }
}

pub(crate) fn refusal(reply: Reply) -> Problem {
    match reply {
        Reply::Added(Added::OtherCount(count)) => Problem::of(&SEQUENCE_USED).detail(format!(
            "This sequence number was already used to add {count}, and this request has a different count. Nothing \
             was added. Use the next number."
        )),
        Reply::TooOld { lowest } => Problem::of(&SEQUENCE_TOO_OLD).detail(format!(
            "This session accepts sequence numbers from {lowest} on. This request added nothing, but an earlier \
             attempt may have. Send a number only after the one {SESSION_WINDOW} below it has its response."
        )),
        Reply::NoSession => Problem::of(&NO_SESSION).detail(
            "The session has expired, was closed, or never existed. This request added nothing, but an earlier \
             attempt may have. Open a new session with POST /sessions.",
        ),
        Reply::TooManySessions => Problem::of(&TOO_MANY_SESSIONS)
            .detail(format!("{} {}", TOO_MANY_SESSIONS.meaning, TOO_MANY_SESSIONS.remedy))
            .retry_after(NO_ROOM_RETRY_AFTER_S),
        other => failure(unexpected(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_without_room_for_a_session_is_told_when_to_retry() {
        let response = refusal(Reply::TooManySessions).into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert!(response.headers().contains_key(header::RETRY_AFTER));
    }
}
