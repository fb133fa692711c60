//! `POST /increment`: only the leader adds; others say who it is, or pass it on if they are asked to (`?forward=true`). A refusal means "not
//! added", except for 504, which means "nobody knows yet": asked again with the same `Idempotency-Key` it is added once.

use super::object::{self, Field, Object};
use super::query::Parameters;
use super::{Shared, idempotency, traced};
use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use synod_api::errors::{BAD_INCREMENT, KEY_USED, NOT_LEADER, NOT_NOW, OUTCOME_UNKNOWN};
use synod_api::problem::Problem;
use synod_api::types;
use synod_wire::TraceContext;

/// One request adds at most this.
const COUNT_MAX: u32 = synod_counter::COUNT_MAX;

/// An election takes about so long.
const ELECTION_S: u64 = 1;

/// Whom to ask instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// Its token.
    pub token: u64,
    /// Its wallet, 0x and 40 hex digits.
    pub wallet: String,
    /// Its API, when it has told us.
    pub url: Option<String>,
}

/// What a client wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Increment {
    /// By how much.
    pub count: u32,
    /// Asked again under this name, it is added once.
    pub key: Option<String>,
    /// A follower may pass it on to the leader.
    pub forward: bool,
    /// The client's own name for the request, for the leader's log.
    pub traced: Option<TraceContext>,
}

/// Why nothing was added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IncrementRefused {
    /// We are not the leader in office.
    NotLeader {
        /// Who is, if anybody.
        leader: Option<LeaderHint>,
    },
    /// Not now: no quorum, muted, too busy.
    Unavailable {
        /// Why.
        why: String,
        /// When to try again.
        retry_after_s: u64,
    },
    /// The key was used for another increment.
    OtherBody {
        /// By how much.
        count: u32,
    },
    /// Proposed, but neither applied nor refused in time: it may still be committed.
    Unknown {
        /// Why.
        why: String,
    },
}

pub(super) async fn add(
    State(backend): State<Shared>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let forward = Parameters::of(&uri)?.forward()?;
    let (count, key) = read(&body).map_err(|why| {
        Problem::of(&BAD_INCREMENT).detail(format!(
            r#"{why}. Send an empty body, or {{"count": N}} with N from 1 to {COUNT_MAX}."#
        ))
    })?;
    let wish = Increment {
        count,
        key: idempotency::key(&headers, key)?,
        forward,
        traced: traced::context(&headers),
    };
    told(&backend, wish).await
}

/// What its client is told of it.
async fn told(backend: &Shared, wish: Increment) -> Result<Response, Problem> {
    let (added, again) = backend.increment(wish).await?;
    Ok(idempotency::again(
        Json::<types::Incremented>(added).into_response(),
        again,
    ))
}

/// Upon a request that says nothing more, by one.
pub(super) async fn add_one(backend: &Shared) -> Response {
    let wish = Increment {
        count: 1,
        key: None,
        forward: false,
        traced: None,
    };
    told(backend, wish).await.into_response()
}

/// The count and the idempotency key.
fn read(body: &[u8]) -> Result<(u32, Option<String>), String> {
    let body = object::decode(body)?;
    let fields = Object::parse(&body, &["count", "key"])?;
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
            IncrementRefused::NotLeader { leader } => {
                let detail = match &leader {
                    Some(LeaderHint {
                        token,
                        url: Some(url),
                        ..
                    }) => format!("The leader is node {token} at {url}. Send the request there, or add ?forward=true."),
                    Some(LeaderHint {
                        token, url: None, ..
                    }) => format!("The leader is node {token}. Send the request there, or add ?forward=true."),
                    None => "There is no leader while an election is in progress. Retry shortly.".to_owned(),
                };
                let refused = Self::of(&NOT_LEADER).detail(detail);
                let refused = match leader {
                    Some(_) => refused,
                    None => refused.retry_after(ELECTION_S),
                };
                refused.with("leader", hint(leader))
            }
            IncrementRefused::Unavailable { why, retry_after_s } => {
                Self::of(&NOT_NOW)
                    .detail(why)
                    .retry_after(retry_after_s)
            }
            IncrementRefused::OtherBody { count } => {
                Self::of(&KEY_USED).detail(format!(
                    "This key was already used to add {count}, and this request has a different count. Nothing was \
                     added. Use a new key."
                ))
            }
            IncrementRefused::Unknown { why } => {
                Self::of(&OUTCOME_UNKNOWN).detail(format!(
                    "{why}. The increment may still be committed. Retry with the same Idempotency-Key; if you sent \
                     none, check /log first."
                ))
            }
        }
    }
}

fn hint(leader: Option<LeaderHint>) -> Value {
    leader.map_or(
        Value::Null,
        |l| json!({ "token_id": l.token, "wallet_address": l.wallet, "url": l.url }),
    )
}
