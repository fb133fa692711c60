//! Who may use the API. Reading: on loopback whoever is on this machine; elsewhere whoever shows the operator's token, and strangers what
//! they need in order to trust this node. Writing: on a development chain whoever is on this machine; else only with the token or a
//! signature (`signed`).

use super::guard::Guard;
use super::rates::{Rates, Subject, Turn};
use super::server::Asker;
use super::signed::{Claim, SCHEME, Signers};
use super::{Shared, idempotency};
use crate::config::TokenHash;
use crate::observe::events::Reader;
use axum::extract::Request;
use axum::http::{HeaderMap, Method, header};
use std::collections::BTreeSet;
use std::sync::Arc;
use synod_api::errors::TOKEN_MISSING;
use synod_api::problem::Problem;
use synod_wire::Address;
use synod_wire::ballot::Domain;

/// What strangers may read: how the node is, and its evidence. Money and messages are the members' business.
const PUBLIC: [&str; 10] = [
    "/",
    "/health",
    "/livez",
    "/readyz",
    "/openapi.json",
    "/errors",
    "/status",
    "/members",
    "/evidence",
    "/attestation",
];
/// What health checks read. `synod health` uses `/status`.
pub(super) const HEALTH_PATHS: [&str; 4] = ["/health", "/livez", "/readyz", "/status"];
/// What each refusal means: whoever is refused may know.
const REFUSALS: &str = "/errors/";
/// Each member's verdict, opened.
const VERDICTS: &str = "/members/";
/// What strangers may write: it is worth nothing unless the token's owner signed it.
const SELF_SIGNED: &str = "/adoption";
/// What only the token's owner may write, or whoever is the node's own user on its machine: an operator, or whoever took his token, must not give up
/// what others lost.
const OWNERS: &str = "/recovery";
/// The one `Authorization`: its scheme and the rest.
fn authorization(headers: &HeaderMap) -> Option<(&str, &str)> {
    let mut all = headers.get_all(header::AUTHORIZATION).iter();
    let (Some(one), None) = (all.next(), all.next()) else {
        return None;
    };
    one.to_str().ok()?.split_once(' ')
}

/// Is it a signature? That covers the whole request.
fn is_signature(said: Option<(&str, &str)>) -> bool {
    said.is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME))
}

/// Does whoever asks want to be judged by a signature?
pub(super) fn signs(headers: &HeaderMap) -> bool {
    is_signature(authorization(headers))
}

/// From where people come.
#[derive(Clone, Debug)]
pub enum Callers {
    /// From this machine, but not from a page of somebody else: these are the node's names besides `localhost`.
    Here(Vec<String>),
    /// From anywhere. Browsers add no `Authorization` by themselves, so foreign pages can do no more than strangers.
    Anywhere,
}

/// Who is let in, and how often.
#[derive(Clone, Debug)]
pub struct Access {
    /// Where the API is reached from.
    pub from: Callers,
    /// Whoever is there may write: a development chain's nodes on one's own machine.
    pub open: bool,
    /// The operator's.
    pub token: Option<TokenHash>,
    /// What signatures are made for.
    pub domain: Domain,
    /// Accounts besides the owner's that may sign.
    pub keys: BTreeSet<Address>,
    /// Requests a second of one key or address.
    pub rate: u32,
}

/// Keeps the rules of an [`Access`] and what has to be remembered for them.
pub(super) struct Keeper {
    access: Access,
    signers: Signers,
    rates: Arc<Rates>,
}

/// Let in, with a place that is given back when the answer is there.
pub(super) struct Admitted {
    pub(super) _turn: Option<Turn>,
    /// To be held against the body before anything happens.
    pub(super) claim: Option<Claim>,
    /// As soon as the claim holds, if there is one.
    pub(super) reader: Reader,
}

impl Keeper {
    pub(super) fn new(access: Access, backend: Shared) -> Self {
        let signers = Signers::new(access.domain, access.keys.clone(), backend);
        let rates = Arc::new(Rates::new(access.rate));
        Self {
            access,
            signers,
            rates,
        }
    }

    /// The signature holds, and its key has not asked too often.
    pub(super) fn sign_in(
        &self,
        claim: &Claim,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Turn, Problem> {
        let who = self.signers.check(claim, method, path, body)?;
        if path.split('?').next() == Some(OWNERS) {
            self.signers.is_owner(who)?;
        }
        self.rates.take(Subject::Key(who))
    }

    /// Before the body is read: an address, a name, a token, the form of a signature.
    pub(super) fn admit<B>(&self, request: &Request<B>, asker: Asker) -> Result<Admitted, Problem> {
        let Access {
            from, open, token, ..
        } = &self.access;
        let headers = request.headers();
        if let Callers::Here(names) = from {
            Guard::new(names).admit(request, asker)?;
        }
        let none = Admitted {
            _turn: None,
            claim: None,
            reader: Reader::Own,
        };
        let said = authorization(headers);
        // whoever signs wants to be judged by it
        if *open && !is_signature(said) {
            return Ok(none);
        }
        let subject = Subject::of(asker.address);
        let operator = token.as_ref().is_some_and(|token| token.shown(said));
        if operator && request.uri().path() != OWNERS {
            return self.in_turn(Subject::Operator, None);
        }
        if let Some((_, claim)) = said.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(SCHEME)) {
            let claim = Claim::read(claim)?;
            if request.headers().contains_key(idempotency::HEADER) {
                return Err(idempotency::bad(
                    "A signature does not cover the Idempotency-Key header. Put \"key\" in the body instead.",
                ));
            }
            return self.in_turn(subject, Some(claim));
        }
        let (method, path) = (request.method(), request.uri().path());
        let reads = [Method::GET, Method::HEAD].contains(method);
        let is_local = asker.address.is_some_and(|address| address.is_loopback());
        if reads && is_local && HEALTH_PATHS.contains(&path) {
            return self.in_turn(Subject::HealthCheck, None);
        }
        let here = matches!(from, Callers::Here(_));
        let public = PUBLIC.contains(&path)
            || [REFUSALS, VERDICTS]
                .iter()
                .any(|below| path.starts_with(below));
        if reads && (here || public) || path == SELF_SIGNED {
            return self.in_turn(subject, None);
        }
        // a wrong one costs its address a turn, too: tokens are not to be tried out
        self.in_turn(subject, None)?;
        Err(Problem::of(&TOKEN_MISSING).detail(self.expected()))
    }

    fn in_turn(&self, subject: Subject, claim: Option<Claim>) -> Result<Admitted, Problem> {
        let reader = match claim.is_some() || matches!(subject, Subject::Operator) {
            true => Reader::Own,
            false => Reader::Stranger,
        };
        Ok(Admitted {
            _turn: Some(self.rates.take(subject)?),
            claim,
            reader,
        })
    }

    fn expected(&self) -> String {
        let bearer = match self.access.token {
            Some(_) => "Bearer with the operator's token, or ",
            None => "",
        };
        let open = match self.access.from {
            Callers::Here(_) => "everything can be read".to_owned(),
            Callers::Anywhere => {
                format!("only these routes are available: GET {}", PUBLIC.join(" "))
            }
        };
        format!(
            "Send an Authorization header: {bearer}{SCHEME} with a signature of the node's owner (see synod \
             request). Without it, {open}."
        )
    }
}
