//! The results of a batch of forwarded writes. One result can fill a message, so they travel in pages, and the leader
//! keeps the rest until the follower asks for it.

use super::{FORWARDED_MAX, FORWARDED_WITHIN};
use crate::fencing::Refusal;
use crate::format::rpc::{REQUEST_LEN_MAX, Response, Rest};
use crate::format::{encoded, encoded_len};
use crate::raft::error::{ProposeError, unavailable, unknown};
use crate::runtime;
use crate::state_machine::Message;
use crate::util::lock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use synod_wire::Token;

/// A page takes no further result beyond this size.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// A page shares its message with a version, a variant, a count, an id, and a result's position and variant.
const PAGE_OVERHEAD: usize = 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Page<R> {
    /// Each has the position of its write in the batch. Large results come last, so that they delay no others.
    pub results: Vec<(usize, Result<R, Failure>)>,
    /// The id under which the leader keeps further results.
    pub more: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Failure {
    NotWritten(String),
    Unknown(String),
}

impl From<ProposeError> for Failure {
    fn from(why: ProposeError) -> Self {
        match why {
            ProposeError::Unknown { why } => Self::Unknown(why),
            ProposeError::Unavailable { why } => Self::NotWritten(why),
            ProposeError::NotLeader { .. } => Self::NotWritten(why.to_string()),
        }
    }
}

impl From<Failure> for ProposeError {
    fn from(why: Failure) -> Self {
        match why {
            Failure::NotWritten(why) => unavailable(format!("the leader refused: {why}")),
            Failure::Unknown(why) => unknown(format!("the leader reports: {why}")),
        }
    }
}

/// Fails if the response does not fit into a message beside `overhead` bytes.
pub(super) fn checked<R: Serialize>(response: R, overhead: usize) -> Result<R, ProposeError> {
    match encoded_len(&response) {
        len if len <= REQUEST_LEN_MAX - overhead => Ok(response),
        len => Err(unknown(format!(
            "the write was applied, but its response of {len} bytes is too large to forward"
        ))),
    }
}

/// Encodes the next page, and returns its [`Page::more`].
type Pages = Box<dyn FnMut() -> (Vec<u8>, Option<u64>) + Send>;

#[derive(Default)]
pub(crate) struct UnsentResults(Arc<Mutex<BTreeMap<(Token, u64), Pages>>>);

impl UnsentResults {
    /// Responds with the first page.
    pub(crate) fn begin<R: Message>(
        &self,
        to: Token,
        results: Vec<Result<R, ProposeError>>,
    ) -> Response {
        let results = results
            .into_iter()
            .map(|it| Ok(checked(it?, PAGE_OVERHEAD)?));
        let mut rest: Vec<(usize, Result<R, Failure>)> = results.enumerate().collect();
        rest.sort_by_cached_key(encoded_len);
        let pages = move || {
            let mut len = 0;
            let fitting = rest.iter().take_while(|it| {
                len += encoded_len(it);
                len <= PAGE_BYTES_MAX
            });
            let count = fitting.count().max(1).min(rest.len());
            let results = rest.drain(..count).collect();
            // With a counter, the next leader could answer with the results of other writes.
            let more = (!rest.is_empty()).then(random_id);
            (encoded(&Page { results, more }), more)
        };
        self.respond(to, Box::new(pages))
    }

    /// Responds with a later page.
    pub(crate) fn resume(&self, to: Token, id: u64) -> Result<Response, Refusal> {
        let pages = lock(&self.0).remove(&(to, id));
        let pages = pages.ok_or_else(|| Refusal::Unknown("the results are gone".to_owned()))?;
        Ok(self.respond(to, pages))
    }

    fn respond(&self, to: Token, mut pages: Pages) -> Response {
        let (page, more) = pages();
        let mut kept = lock(&self.0);
        if let Some(id) = more
            && kept.range((to, 0)..=(to, u64::MAX)).count() < FORWARDED_MAX
        {
            kept.insert((to, id), pages);
            let kept = Arc::clone(&self.0);
            runtime::spawn(async move {
                tokio::time::sleep(FORWARDED_WITHIN).await;
                lock(&kept).remove(&(to, id));
            });
        }
        Response::Written(Rest(page))
    }
}

fn random_id() -> u64 {
    let bytes = runtime::random_bytes();
    u64::from_le_bytes(std::array::from_fn(|at| bytes[at]))
}
