//! Read consistency: `consistency=` and `min_index=`. By default the leader serves linearizable reads, and other nodes
//! serve local reads. Every read of replicated state passes through here.

use crate::http::backend::{Shared, Wanted};
use crate::http::request::query::Parameters;
use crate::http::request::{not_now, trace};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use synod_api::errors::NOT_FRESH;
use synod_api::problem::Problem;
use synod_api::types::Consistency;

/// An extractor that waits until the local state is as recent as the request demands.
pub(crate) struct ReadBarrier(pub Consistency);

impl FromRequestParts<Shared> for ReadBarrier {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, backend: &Shared) -> Result<Self, Problem> {
        backend.readable().map_err(|why| not_now(why, 1))?;
        let parameters = Parameters::of(&parts.uri)?;
        let consistency = parameters.all("consistency", read_consistency)?.pop();
        let min_index = parameters.all("min_index", synod_input::integer)?.pop();
        let consistency = consistency.unwrap_or_else(|| match backend.counter().is_leader {
            true => Consistency::Linearizable,
            false => Consistency::Local,
        });
        let mut wanted = Wanted {
            consistency,
            min_index: min_index.unwrap_or(0),
            traced: None,
        };
        if wanted != Wanted::default() {
            wanted.traced = trace::context(&parts.headers);
            let stale = |why: String| {
                Problem::of(&NOT_FRESH)
                    .detail(format!(
                        "{why}. Use consistency=local to read possibly stale data from this node."
                    ))
                    .retry_after(1)
            };
            backend.refresh(wanted).await.map_err(stale)?;
        }
        Ok(Self(consistency))
    }
}

fn read_consistency(text: &str) -> Result<Consistency, &'static str> {
    match synod_input::word(text).as_str() {
        "local" => Ok(Consistency::Local),
        "linearizable" => Ok(Consistency::Linearizable),
        _ => Err("write local or linearizable"),
    }
}
