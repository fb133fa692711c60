//! The Raft requests and responses that release 0.3.0 added.

use crate::golden::samples::{CLUSTER, TIME_MS, id, key, rest};
use synod_kv::{AuthError, Command, Error};
use synod_log::format::audit::{Audit, CountColdStart, Finding, Memory};
use synod_log::format::rpc::{Request, Response, Rpc};
use synod_proof::{Checkpoint, Contradiction, Signature};
use synod_wire::{Hash, Term, Token};

const KV_ERRORS: [Error; 24] = [
    Error::DecisionOutOfOrder,
    Error::TooManyAlarms,
    Error::Importing,
    Error::ImportNotEmpty,
    Error::ImportBehind,
    Error::ImportOfOtherSource,
    Error::ImportTakenOver,
    Error::ImportInconsistent,
    Error::ImportTooLarge,
    Error::Auth(AuthError::PermissionDenied),
    Error::Auth(AuthError::InvalidToken),
    Error::Auth(AuthError::UserEmpty),
    Error::Auth(AuthError::UserExists),
    Error::Auth(AuthError::UserNotFound),
    Error::Auth(AuthError::RoleEmpty),
    Error::Auth(AuthError::RoleExists),
    Error::Auth(AuthError::RoleNotFound),
    Error::Auth(AuthError::RoleNotGranted),
    Error::Auth(AuthError::PermissionNotGranted),
    Error::Auth(AuthError::NoRootUser),
    Error::Auth(AuthError::NoRootRole),
    Error::Auth(AuthError::InvalidManagement),
    Error::Auth(AuthError::NameTooLong),
    Error::Auth(AuthError::Full),
];

fn checkpoint(root: u8) -> Checkpoint {
    Checkpoint {
        cluster: CLUSTER,
        log_id: Hash([1; 32]),
        size: 900,
        root: Hash([root; 32]),
        voters_hash: Hash([2; 32]),
        cold_starts: 3,
        recoveries: 4,
        recovery_term: Term(5),
        time_ms: TIME_MS,
    }
}

fn sign(root: u8) -> Signature {
    Signature::new(&checkpoint(root), Token(2), &key(Token(2)))
}

pub(crate) fn contradiction() -> Contradiction {
    let signed = [6, 7].map(|root| (checkpoint(root), sign(root).signature));
    Contradiction::new(Token(2), key(Token(2)).public(), signed)
}

pub(crate) fn request(rpc: Rpc) -> Request {
    Request {
        term: Term(7),
        block: 501,
        log_id: None,
        prev_hash: None,
        rpc,
    }
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let (token, proof) = (Token(2), contradiction());
    let compare = Audit::Compare(Box::new(checkpoint(6)), vec![sign(6)]);
    let inclusion = Audit::Inclusion { index: 8, size: 9 };
    let cold_start = Audit::CountColdStart(CountColdStart(3));
    let writes = Rpc::Writes {
        tag: Some(8),
        body: rest(&vec![Command::Revoke { id: 9 }]),
    };
    let rpcs = [
        ("message", Rpc::Message(rest(&[1_u8, 2]))),
        ("report", Rpc::Report(vec![3, 4])),
        ("writes", writes),
        ("more-results", Rpc::MoreResults(5)),
        ("checkpoint", Rpc::Audit(Audit::Checkpoint(900))),
        ("entry", Rpc::Audit(Audit::Entry(899))),
        ("compare", Rpc::Audit(compare)),
        ("accuse", Rpc::Audit(Audit::Accuse(Box::new(proof)))),
        ("complain", Rpc::Audit(Audit::Complain(Term(6), token))),
        ("cold-start", Rpc::Audit(cold_start)),
        ("base", Rpc::Audit(Audit::Base)),
        ("inclusion", Rpc::Audit(inclusion)),
    ];
    rpcs.map(|(name, rpc)| (name, request(rpc))).into()
}

pub(super) fn responses() -> Vec<(&'static str, Response)> {
    let own = |memory| Finding::Checkpoint(Box::new(checkpoint(6)), memory);
    let inclusion = Finding::Inclusion {
        size: 9,
        leaf: Hash([1; 32]),
        path: vec![Hash([2; 32])],
    };
    let findings = [
        ("intact", own(Memory::Intact)),
        ("lost", own(Memory::Lost)),
        ("entry", Finding::Entry(Some((id(899), Hash([3; 32]))))),
        ("done", Finding::Done),
        ("base", Finding::Base(4, vec![Hash([5; 32])])),
        ("inclusion", inclusion),
        ("no-leaves", Finding::NoLeaves),
    ];
    let mut responses = vec![("kv-errors", Response::Written(rest(&KV_ERRORS)))];
    responses.extend(findings.map(|(name, finding)| (name, Response::Audit(finding))));
    responses
}
