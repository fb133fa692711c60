//! `GET /members`: the contract's members, with what the detector says of each, and what its evidence is worth here. Its tag is a weak one: ages run while
//! nothing happens. `GET /members/<token>/verdict` opens the evidence to each comparison.

use super::{Shared, tag};
use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::response::Response;
use synod_api::errors::NO_MEMBER;
use synod_api::problem::Problem;
use synod_api::types;
use synod_wire::Token;

pub(super) async fn show(State(backend): State<Shared>) -> Response {
    let members = backend.members();
    let mut alike = members.clone();
    for member in &mut alike.members {
        member.last_heard_ms = None;
    }
    tag::json_like(&members, &alike)
}

pub(super) async fn verdict(
    State(backend): State<Shared>,
    token: Result<Path<String>, PathRejection>,
) -> Result<Json<types::MemberVerdict>, Problem> {
    // what is no text is nobody's token
    let token = token.map_or_else(|_| String::new(), |Path(token)| token);
    let asked = token.parse().ok().map(Token);
    let found = asked.and_then(|token| backend.verdict(token));
    found.map(Json).ok_or_else(|| {
        let token: String = token.chars().take(20).collect();
        Problem::of(&NO_MEMBER).detail(format!(
            "No member has the token id {token:?}. GET /members lists the members."
        ))
    })
}
