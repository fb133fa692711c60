//! Users, roles and the permissions that each request needs.

use super::*;
use Permission::{Read, ReadWrite, Write};
use proptest::prelude::*;

const DENIED: Error = Error::Auth(AuthError::PermissionDenied);

fn user() -> Identity {
    Identity::of_certificate("user")
}

fn by(caller: Identity, command: Command) -> Command {
    Command::As(Box::new((caller, command)))
}

fn apply(kv: &mut Kv, command: Command) -> Result<Response, Error> {
    kv.apply_shared(command, Kv::run)
}

fn change(kv: &mut Kv, command: AuthCommand) -> Result<Response, Error> {
    apply(kv, Command::Auth(command.into()))
}

/// The permissions alternate between the user's two roles. The store has been through a snapshot.
fn store(permissions: &[(KeyRange, Permission)]) -> Kv {
    let mut kv = Kv::default();
    let mut run = |command| change(&mut kv, command).unwrap();
    for name in ["root", "user"] {
        run(AuthCommand::AddUser(
            name.into(),
            Some(PasswordHash::default()),
        ));
    }
    for (name, role) in [("root", "root"), ("user", "0"), ("user", "1")] {
        run(AuthCommand::AddRole(role.into()));
        run(AuthCommand::GrantRole(name.into(), role.into()));
    }
    for (at, (range, permission)) in permissions.iter().enumerate() {
        run(AuthCommand::GrantPermission(
            (at % 2).to_string(),
            range.clone(),
            *permission,
        ));
    }
    run(AuthCommand::Enable);
    Kv::decode(&kv.encode()).unwrap()
}

#[test]
fn no_part_of_a_transaction_escapes_the_check() {
    let mut kv = store(&[(one("r"), Read), (one("w"), Write), (one("rw"), ReadWrite)]);
    for (id, key) in [(1, "w"), (2, "r")] {
        kv.ok(Command::Grant { id, ttl: 60 });
        kv.ok(Command::Put(leased(key, id)));
    }
    let swap = |key| {
        Op::Put(PutRequest {
            prev_kv: true,
            ..put(key, "")
        })
    };
    let take = |key| Op::Delete(DeleteRequest::new(one(key), true));
    let test = |range| {
        Op::Txn(Txn::new(
            vec![Compare::new(
                range,
                CompareResult::Equal,
                CompareTarget::Mod(0),
            )],
            vec![],
            vec![],
        ))
    };
    for (allowed, denied) in [
        (Op::Put(put("w", "")), Op::Put(put("r", ""))),
        (Op::Put(leased("rw", 1)), Op::Put(leased("rw", 2))),
        (
            Op::Range(read_at(one("r"), 2)),
            Op::Range(read_at(one("w"), 2)),
        ),
        (
            Op::Delete(delete(one("w"))),
            Op::Delete(delete(span("w", "\0"))),
        ),
        (swap("rw"), swap("w")),
        (take("rw"), take("w")),
        (take("rw"), take("r")),
        (test(one("r")), test(one("w"))),
        (test(one("r")), test(span("r", "s"))),
    ] {
        for (op, expected) in [(allowed, None), (denied, Some(DENIED))] {
            let untaken = Txn::new(vec![], vec![], vec![op.clone()]);
            let alone = match op.clone() {
                Op::Put(put) => Command::Put(put),
                Op::Delete(delete) => Command::Delete(delete),
                Op::Txn(txn) => Command::Txn(txn),
                read => Command::Txn(always(vec![read])),
            };
            let txns = [
                always(vec![op]),
                always(vec![Op::Txn(untaken.clone())]),
                untaken,
            ];
            for command in txns.map(Command::Txn).into_iter().chain([alone]) {
                let mut copy = kv.clone();
                assert_eq!(
                    apply(&mut copy, by(user(), command.clone())).err(),
                    expected,
                    "{command:?}"
                );
                assert!(expected.is_none() || copy.encode() == kv.encode());
            }
        }
    }
}

#[test]
fn all_keys_do_not_make_a_user_root_and_a_namespace_has_no_users() {
    let mut kv = store(&[(everything(), ReadWrite)]);
    let disable = Command::Auth(AuthCommand::Disable.into());
    for command in [
        Command::Compact { revision: 1 },
        Command::SetAlarm { active: true },
        Command::Defragment,
        disable.clone(),
    ] {
        assert_eq!(apply(&mut kv, by(user(), command.clone())), Err(DENIED));
        apply(&mut kv, by(Identity::of_certificate("root"), command)).unwrap();
    }
    for command in [disable, by(user(), Command::Put(put("a", "")))] {
        assert_eq!(Kv::level(&command), synod_log::FeatureLevel::V3);
        assert!(
            Namespaces::validate(&NamespaceCommand::App(
                synod_wire::Address([1; 20]),
                command
            ))
            .is_err()
        );
    }
}

#[test]
fn a_session_ends_with_its_password_its_user_or_authentication() {
    let session = Identity::Session {
        name: "user".into(),
        verifier: [0; 32],
    };
    let other = PasswordHash {
        verifier: [1; 32],
        ..PasswordHash::default()
    };
    for end in [
        AuthCommand::SetPassword("user".into(), other),
        AuthCommand::DeleteUser("user".into()),
        AuthCommand::Disable,
    ] {
        let (mut kv, write) = (
            store(&[(one("a"), Write)]),
            by(session.clone(), Command::Put(put("a", ""))),
        );
        apply(&mut kv, write.clone()).unwrap();
        change(&mut kv, end).unwrap();
        assert_eq!(apply(&mut kv, write), Err(AuthError::InvalidToken.into()));
    }
}

#[test]
fn from_level_4_a_login_has_only_its_roles_while_authentication_is_disabled() {
    let write = |verifier, key| {
        let name = "user".into();
        by(
            Identity::Login { name, verifier },
            Command::Put(put(key, "")),
        )
    };
    assert_eq!(Kv::level(&write([0; 32], "a")), synod_log::FeatureLevel::V4);
    let mut kv = store(&[(one("a"), Write)]);
    for step in [AuthCommand::Disable, AuthCommand::Enable] {
        change(&mut kv, step).unwrap();
        apply(&mut kv, write([0; 32], "a")).unwrap();
        assert_eq!(apply(&mut kv, write([0; 32], "b")), Err(DENIED));
        assert_eq!(
            apply(&mut kv, write([1; 32], "a")),
            Err(AuthError::InvalidToken.into())
        );
    }
}

#[test]
fn a_caller_costs_a_command_no_depth_and_cannot_be_nested() {
    let deepest = (1..TXN_DEPTH_MAX).fold(Txn::default(), |txn, _| always(vec![Op::Txn(txn)]));
    let once = by(user(), Command::Txn(deepest));
    for (command, is_valid) in [(by(user(), once.clone()), false), (once, true)] {
        assert_eq!(Kv::validate(&command).is_ok(), is_valid);
        assert_eq!(
            postcard::from_bytes::<Command>(&postcard::to_stdvec(&command).unwrap()).is_ok(),
            is_valid
        );
    }
}

#[test]
fn full_roles_can_still_shrink() {
    let mut kv = store(&[(KeyRange::single(vec![1; 4 << 20]), Read)]);
    let add = AuthCommand::AddRole("new".into());
    assert_eq!(change(&mut kv, add.clone()), Err(AuthError::Full.into()));
    change(&mut kv, AuthCommand::DeleteRole("0".into())).unwrap();
    change(&mut kv, add).unwrap();
}

const KEYS: [&str; 6] = ["\0", "a", "a\0", "ab", "b", "c"];

fn ranges() -> Vec<KeyRange> {
    let all = KEYS
        .iter()
        .flat_map(|key| KEYS.iter().chain(&[""]).map(|end| span(key, end)));
    all.filter(|it| it.bounds().is_some()).collect()
}

proptest! {
    #[test]
    fn a_range_or_a_lease_is_permitted_exactly_if_each_of_its_keys_is(
        granted in prop::sample::subsequence(ranges(), 0..7).prop_shuffle(),
        attached in prop::sample::subsequence(KEYS.to_vec(), 0..4),
    ) {
        let mut kv = store(&Vec::from_iter(granted.iter().map(|it| (it.clone(), Read))));
        let is_granted = |key: &str| granted.iter().any(|it| it.contains(key.as_bytes()));
        for range in ranges() {
            // Any gap begins at one of these.
            let probes = KEYS.iter().flat_map(|key| [key.to_string(), format!("{key}\0")]);
            let expected = probes.filter(|key| range.contains(key.as_bytes())).all(|key| is_granted(&key));
            prop_assert_eq!(kv.authorize(&user(), Action::Read(&range)).is_ok(), expected);
        }
        for id in [1, 2] {
            kv.ok(Command::Grant { id, ttl: 60 });
        }
        for key in KEYS {
            kv.ok(Command::Put(leased(key, if attached.contains(&key) { 1 } else { 2 })));
        }
        prop_assert_eq!(kv.authorize(&user(), Action::ReadLease(1)).is_ok(), attached.into_iter().all(is_granted));
    }
}
