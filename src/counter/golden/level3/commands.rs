//! Every command that feature level 3 added to the stores. The tests apply them in this order, one second apart.

use crate::golden::level2::commands::{APP, Named, put};
use synod_kv::{
    Admission, AuthCommand, Command, Identity, ImportStep, KeyRange, KeyValue, NamespaceCommand,
    PasswordHash, Permission, SignedRange,
};
use synod_proof::ReadRequest;
use synod_wire::Hash;

pub(super) fn namespaces() -> Named<NamespaceCommand> {
    let mut admission = Admission::default();
    (admission.number, admission.is_admitted) = (1, true);
    (admission.quota_bytes, admission.min_key_epoch) = (Some(2 << 20), Some((3, 4)));
    admission.signature = vec![5, 6];
    vec![
        ("app-decide", NamespaceCommand::Decide(APP, admission)),
        ("app-history", NamespaceCommand::KeepHistory(true)),
        ("app-read", NamespaceCommand::App(APP, signed_read(0))),
    ]
}

fn signed_read(revision: u64) -> Command {
    let mut read = ReadRequest::new("a", "z", Hash([1; 32]));
    (read.limit, read.revision, read.keys_only) = (2, revision, revision > 0);
    Command::SignedRead(Box::new(SignedRange::new(&read)))
}

pub(crate) fn users() -> Named<Command> {
    use AuthCommand::*;
    let password = |byte: u8| {
        let mut hash = PasswordHash::default();
        (hash.salt, hash.verifier) = ([byte; 32], [byte + 1; 32]);
        hash
    };
    let range = |key: &'static str| KeyRange::new(key, "z");
    let allow = |key, permission| GrantPermission("staff".into(), range(key), permission);
    let changes = [
        ("auth-add-root", AddUser("root".into(), None)),
        ("auth-add-shop", AddUser("shop".into(), Some(password(1)))),
        ("auth-add-guest", AddUser("guest".into(), None)),
        ("auth-password", SetPassword("shop".into(), password(3))),
        ("auth-role-staff", AddRole("staff".into())),
        ("auth-role-spare", AddRole("spare".into())),
        ("auth-grant-root", GrantRole("root".into(), "root".into())),
        ("auth-grant-staff", GrantRole("shop".into(), "staff".into())),
        ("auth-grant-spare", GrantRole("shop".into(), "spare".into())),
        ("auth-read", allow("a", Permission::Read)),
        ("auth-write", allow("b", Permission::Write)),
        ("auth-both", allow("c", Permission::ReadWrite)),
        ("auth-forbid", RevokePermission("staff".into(), range("b"))),
        ("auth-revoke", RevokeRole("shop".into(), "spare".into())),
        ("auth-delete-role", DeleteRole("spare".into())),
        ("auth-delete-user", DeleteUser("guest".into())),
        ("auth-disable", Disable),
        ("auth-enable", Enable),
    ];
    changes
        .map(|(name, change)| (name, Command::Auth(Box::new(change))))
        .into()
}

/// `leadership` is the index of the leader's first entry.
pub(super) fn kv(leadership: u64) -> Named<Command> {
    let put_as = |caller, key| Command::As(Box::new((caller, Command::Put(put(key, 11)))));
    let session = Identity::Session {
        name: "shop".into(),
        verifier: [4; 32],
    };
    // Lease 11 is younger than `as_of`, so it stays.
    let expire = Command::ExpireLeases {
        term: leadership,
        as_of: leadership + 1,
        ids: vec![7, 11],
    };
    let alarm = Command::SetMemberAlarm {
        member: 2,
        active: true,
    };
    vec![
        ("kv-disarm", Command::SetAlarm { active: false }),
        ("kv-grant", Command::Grant { id: 11, ttl: 60 }),
        ("kv-as-anonymous", put_as(Identity::Anonymous, "g")),
        ("kv-as-root", put_as(Identity::of_certificate("root"), "h")),
        ("kv-as-session", put_as(session.clone(), "i")),
        ("kv-as-denied", put_as(session, "b")),
        ("kv-read", signed_read(5)),
        ("kv-expire", expire),
        ("kv-history", Command::KeepHistory(true)),
        ("kv-defragment", Command::Defragment),
        ("kv-alarm", alarm),
    ]
}

pub(super) fn import() -> Vec<ImportStep> {
    let version = |key: &'static str, revisions: (i64, i64, i64)| {
        let mut kv = KeyValue::default();
        (kv.key, kv.value, kv.lease) = (key.into(), "value".into(), 7);
        (kv.create_revision, kv.mod_revision, kv.version) = revisions;
        vec![kv]
    };
    let open = |source| ImportStep::Open {
        source,
        revision: 40,
    };
    vec![
        open(5),
        ImportStep::Abort,
        open(6),
        ImportStep::Rebase { revision: 40 },
        ImportStep::Load {
            kvs: version("a", (20, 30, 2)),
            more: false,
        },
        ImportStep::Replay {
            kvs: version("a", (20, 41, 3)),
            more: true,
        },
        ImportStep::Replay {
            kvs: version("b", (41, 41, 1)),
            more: false,
        },
        ImportStep::Leases(vec![(7, 60)]),
        ImportStep::Finish,
    ]
}
