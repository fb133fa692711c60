//! Reads query parameters through `synod_input`, and rejects those that a route does not use before the route runs.

use super::object::{canonical, did_you_mean};
use super::{attestation, tag};
use axum::extract::{Query, Request};
use axum::http::{Method, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use std::fmt::Display;
use synod_api::errors::BAD_QUERY;
use synod_api::problem::Problem;

/// Characters of the client's input that an error repeats.
const SHOWN_MAX: usize = 80;

/// The only layer around the routes, because each layer costs about a dozen allocations per request.
pub(super) async fn check(request: Request, next: Next) -> Response {
    match admit(request.method(), request.uri()) {
        Ok(()) => tag::compare(request, next).await,
        Err(problem) => problem.into_response(),
    }
}

fn admit(method: &Method, uri: &Uri) -> Result<(), Problem> {
    let known: &[&str] = match uri.path() {
        "/trades" if *method == Method::POST => &[],
        "/log" | "/trades" => &["from", "limit", "consistency", "min_index"],
        "/counter" | "/balances" | "/clock" => &["consistency", "min_index"],
        "/attestation" => &["nonce"],
        "/proofs" => &["from", "limit"],
        "/readyz" => &["verbose"],
        "/increment" => &["forward"],
        _ => &[],
    };
    let parameters = Parameters::of(uri)?;
    // Every route accepts forward=false, which asks for the default.
    if parameters.forward()? && !known.contains(&"forward") {
        return Err(bad(
            "Only POST /increment accepts forward=true. For an up-to-date read, use consistency=linearizable. \
             Each node makes its own trades.",
        ));
    }
    let is_unknown = |name: &str| {
        canonical(name, known)
            .or_else(|| canonical(name, &["forward"]))
            .is_none()
    };
    let Some((name, value)) = parameters.0.iter().find(|(name, _)| is_unknown(name)) else {
        return Ok(());
    };
    let usage = match known {
        _ if *method == Method::POST => "Put the request's fields in the JSON body.".to_owned(),
        [] => "This route has no parameters.".to_owned(),
        ["nonce"] => attestation::USAGE.to_owned(),
        _ => format!("This route accepts: {}.", known.join(", ")),
    };
    let (found, hint) = (shown(name, value), did_you_mean(name, known));
    Err(bad(format!("Unknown parameter {found:?}{hint}. {usage}")))
}

/// The percent-decoded parameters of a request, in order.
pub(super) struct Parameters(Vec<(String, String)>);

impl Parameters {
    pub(super) fn of(uri: &Uri) -> Result<Self, Problem> {
        let Query(all) = Query::try_from_uri(uri).map_err(|why| bad(why.body_text()))?;
        Ok(Self(all))
    }

    /// Every value of a parameter that may be repeated.
    pub(super) fn all<T, E: Display>(
        &self,
        name: &'static str,
        read: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Vec<T>, Problem> {
        let given = self.0.iter();
        let given = given.filter(|(typed, _)| canonical(typed, &[name]).is_some());
        let values = given.map(|(_, value)| {
            read(value)
                .map_err(|why| bad(format!("Invalid parameter {:?}: {why}", shown(name, value))))
        });
        values.collect()
    }

    /// The value of a parameter that must not be repeated.
    pub(super) fn single<T, E: Display>(
        &self,
        name: &'static str,
        read: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Problem> {
        let mut all = self.all(name, read)?;
        if all.len() > 1 {
            return Err(bad(format!(
                "The parameter {name:?} is given more than once."
            )));
        }
        Ok(all.pop())
    }

    pub(super) fn forward(&self) -> Result<bool, Problem> {
        Ok(self.all("forward", synod_input::boolean)?.contains(&true))
    }
}

fn shown(name: &str, value: &str) -> String {
    format!("{name}={value}").chars().take(SHOWN_MAX).collect()
}

fn bad(detail: impl Into<String>) -> Problem {
    Problem::of(&BAD_QUERY).detail(detail)
}
