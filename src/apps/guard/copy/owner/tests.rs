//! Which requests a copy admits, for each access, key and scope.

use super::*;
use synod_chain::Wallet;
use synod_session::{Command, Location};

const SCOPE: Scope = Scope {
    app: Address([1; 20]),
    copy: Address([2; 20]),
    channel_binding: [3; 32],
};
const OWNER_KEY: u8 = 1;
const APPROVER: u8 = 2;
const OTHER: u8 = 3;

fn wallet(key: u8) -> Wallet {
    Wallet::from_secret(&[key; 32]).unwrap()
}

fn admits(access: OwnerAccess, request: &Request, key: u8, signed_for: Scope) -> bool {
    let policy = Policy {
        access,
        key: Some(wallet(OWNER_KEY).address()),
        services: vec!["web".to_owned(), "quiet".to_owned()],
        unlogged: vec!["quiet".to_owned()],
    };
    let sign = |digest| synod_chain::operator::sign(&wallet(key), digest);
    let opening = Opening::new(request, &signed_for, &sign).unwrap();
    let approver = Some(wallet(APPROVER).address());
    policy.admit(&opening, &SCOPE, approver).is_ok()
}

/// Each kind of request, with the access that it needs.
fn requests() -> [(Request, OwnerAccess); 7] {
    let (service, path) = ("web".to_owned(), "/data".to_owned());
    let command = Command {
        service: service.clone(),
        words: vec!["sh".to_owned()],
        user: None,
        terminal: None,
    };
    let location = Location { service, path };
    [
        (Request::GuardLog(Selection::default()), OwnerAccess::None),
        (
            Request::Logs(Vec::new(), Selection::default()),
            OwnerAccess::Logs,
        ),
        (Request::Exec(command), OwnerAccess::Full),
        (
            Request::Upload(location.clone(), Vec::new()),
            OwnerAccess::Full,
        ),
        (Request::Download(location), OwnerAccess::Full),
        (Request::Import("data".to_owned()), OwnerAccess::Full),
        (Request::Connect(None, 5432), OwnerAccess::Full),
    ]
}

#[test]
fn each_request_needs_its_access_and_the_approver_gets_only_logs() {
    for (request, needed) in requests() {
        for access in OwnerAccess::ALL {
            let found = [OWNER_KEY, APPROVER, OTHER].map(|it| admits(access, &request, it, SCOPE));
            let is_allowed = access >= needed;
            let expected = [is_allowed, is_allowed && needed != OwnerAccess::Full, false];
            assert_eq!(found, expected, "{request:?} with {access:?}");
        }
    }
}

#[test]
fn a_signature_holds_for_one_application_copy_and_connection() {
    let (mut app, mut copy, mut connection) = (SCOPE, SCOPE, SCOPE);
    (app.app.0[0], copy.copy.0[0], connection.channel_binding[0]) = (9, 9, 9);
    for (request, _) in requests() {
        for scope in [app, copy, connection] {
            assert!(!admits(OwnerAccess::Full, &request, OWNER_KEY, scope));
        }
    }
}

#[test]
fn a_service_without_a_log_is_refused_instead_of_shown_as_silent() {
    let request = Request::Logs(vec!["quiet".to_owned()], Selection::default());
    assert!(!admits(OwnerAccess::Full, &request, OWNER_KEY, SCOPE));
}

#[test]
fn a_name_of_a_service_cannot_lead_to_another_file() {
    let request = Request::Logs(vec!["../guard".to_owned()], Selection::default());
    assert!(!admits(OwnerAccess::Full, &request, OWNER_KEY, SCOPE));
}
