//! Requests signed by the token's owner or by a key in `--http-keys`, so that no secret has to be shared.
//!
//! The header is `Authorization: Synod deadline=<unix s>,nonce=<64 hex digits>,signature=0x<130 hex digits>`, and covers
//! a `wire::Request`. A replay cache keeps each used signature until its deadline. A signature names the incarnation,
//! so it is also invalid after a restart.

use crate::clock::unix_seconds;
use crate::http::backend::Shared;
use crate::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use synod_api::errors::{SIGNATURE_REFUSED, TOO_MANY_SIGNED};
use synod_api::problem::Problem;
use synod_wire::ballot::Domain;
use synod_wire::key::signer;
use synod_wire::{Address, Request};

pub(crate) const SCHEME: &str = "Synod";
/// A deadline may not be further away, seconds.
const DEADLINE_MAX_S: u64 = 300;
/// Signatures that are remembered; more are refused, none is forgotten early.
pub(crate) const USED_MAX: usize = 20_000;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Signature {
    deadline: u64,
    nonce: [u8; 32],
    signature: [u8; 65],
}

impl Signature {
    pub(crate) fn read(text: &str) -> Result<Self, Problem> {
        let parts = text.split(',').map(|part| part.trim().split_once('='));
        let parts: Option<BTreeMap<&str, &str>> = parts.collect();
        let parts = parts.filter(|parts| parts.len() == 3).unwrap_or_default();
        let bytes = |name: &str| {
            let text = parts.get(name)?;
            hex::decode(text.strip_prefix("0x").unwrap_or(text)).ok()
        };
        let read = || {
            Some(Self {
                deadline: parts.get("deadline")?.parse().ok()?,
                nonce: bytes("nonce")?.try_into().ok()?,
                signature: bytes("signature")?.try_into().ok()?,
            })
        };
        read().ok_or_else(|| {
            refused(format!(
                "Malformed signature header. Use Authorization: {SCHEME} deadline=<unix seconds>,nonce=<64 hex \
                 digits>,signature=0x<130 hex digits>"
            ))
        })
    }
}

pub(crate) struct Verifier {
    domain: Domain,
    keys: BTreeSet<Address>,
    backend: Shared,
    /// The latest second that this boot has seen.
    latest: AtomicU64,
    /// Nonce and deadline.
    used: Mutex<BTreeSet<(u64, [u8; 32])>>,
}

impl Verifier {
    pub(crate) fn new(domain: Domain, keys: BTreeSet<Address>, backend: Shared) -> Self {
        Self {
            domain,
            keys,
            backend,
            latest: AtomicU64::new(0),
            used: Mutex::default(),
        }
    }

    /// Is the request, whole as it came, signed by somebody who may, for the first time?
    pub(crate) fn check(
        &self,
        claim: &Signature,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Address, Problem> {
        // a host that turns the clock back brings no used signature back
        let now = unix_seconds().max(self.latest.load(Ordering::Relaxed));
        self.latest.fetch_max(now, Ordering::Relaxed);
        if !(now..=now.saturating_add(DEADLINE_MAX_S)).contains(&claim.deadline) {
            return Err(refused(format!(
                "The deadline must be between {now} and {} (Unix seconds, by this node's clock), but is {}.",
                now.saturating_add(DEADLINE_MAX_S),
                claim.deadline
            )));
        }
        let boot = self.backend.boot();
        let request = Request {
            token: boot.token,
            incarnation: boot.incarnation,
            method,
            path,
            body,
            deadline: claim.deadline,
            nonce: claim.nonce,
        };
        let found = signer(&self.domain.request_digest(&request), &claim.signature);
        let may = |who: &Address| boot.owner == Some(*who) || self.keys.contains(who);
        let Some(who) = found.filter(may) else {
            let owner = named(boot.owner);
            let found = found.map_or("no address".to_owned(), |found| found.to_string());
            return Err(refused(format!(
                "The request must be signed by token {}'s owner ({owner}) or a key in --http-keys, for incarnation \
                 {}. The signature recovers to {found}. A signature made for another request, node or incarnation \
                 recovers to a different address.",
                boot.token, boot.incarnation
            )));
        };
        self.use_once(now, claim)?;
        Ok(who)
    }

    /// Some routes accept only the owner, not the keys in `--http-keys`.
    pub(crate) fn is_owner(&self, who: Address) -> Result<(), Problem> {
        let owner = self.backend.boot().owner;
        if owner == Some(who) {
            return Ok(());
        }
        let owner = named(owner);
        Err(refused(format!(
            "Only the token's owner ({owner}) may sign this request, but it was signed by {who}."
        )))
    }

    pub(crate) fn use_once(&self, now: u64, claim: &Signature) -> Result<(), Problem> {
        let mut used = lock(&self.used);
        *used = used.split_off(&(now, [0; 32]));
        if used.len() >= USED_MAX {
            return Err(Problem::of(&TOO_MANY_SIGNED)
                .detail(format!(
                    "The replay cache already holds {USED_MAX} signatures whose deadlines have not \
                    passed."
                ))
                .retry_after(DEADLINE_MAX_S));
        }
        match used.insert((claim.deadline, claim.nonce)) {
            true => Ok(()),
            false => Err(refused(
                "This signature was already used. Sign the request again with a new nonce."
                    .to_owned(),
            )),
        }
    }
}

fn named(owner: Option<Address>) -> String {
    let unknown = "not known yet, or the registration has ended";
    owner.map_or(unknown.to_owned(), |owner| owner.to_string())
}

fn refused(why: String) -> Problem {
    Problem::of(&SIGNATURE_REFUSED).detail(why)
}
