//! Reads query parameters through `synod_input`, and rejects those that a route does not use before the route runs.

use super::body::{canonical, did_you_mean};
use axum::extract::Query;
use axum::http::{Method, Uri};
use std::fmt::Display;
use synod_api::errors::BAD_QUERY;
use synod_api::problem::Problem;

pub(crate) const NONCE_USAGE: &str =
    "Send nonce= with 64 hex digits (32 random bytes that you generate).";

/// Characters of the client's input that an error repeats.
const SHOWN_MAX: usize = 80;

pub(crate) fn check(method: &Method, uri: &Uri, known: &[&'static str]) -> Result<(), Problem> {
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
        ["nonce"] => NONCE_USAGE.to_owned(),
        _ => format!("This route accepts: {}.", known.join(", ")),
    };
    let (found, hint) = (shown(name, value), did_you_mean(name, known));
    Err(bad(format!("Unknown parameter {found:?}{hint}. {usage}")))
}

/// The percent-decoded parameters of a request, in order.
pub(crate) struct Parameters(Vec<(String, String)>);

impl Parameters {
    pub(crate) fn of(uri: &Uri) -> Result<Self, Problem> {
        let Query(all) = Query::try_from_uri(uri).map_err(|why| bad(why.body_text()))?;
        Ok(Self(all))
    }

    /// Every value of a parameter that may be repeated.
    pub(crate) fn all<T, E: Display>(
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
    pub(crate) fn single<T, E: Display>(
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

    pub(crate) fn forward(&self) -> Result<bool, Problem> {
        Ok(self.all("forward", synod_input::boolean)?.contains(&true))
    }
}

fn shown(name: &str, value: &str) -> String {
    format!("{name}={value}").chars().take(SHOWN_MAX).collect()
}

fn bad(detail: impl Into<String>) -> Problem {
    Problem::of(&BAD_QUERY).detail(detail)
}
