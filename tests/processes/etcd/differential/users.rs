//! Changes users and roles at random, and sends the random requests in the users' names.

use super::Pair;
use crate::etcd::client::{self, Method, PROTOCOLS, base64, list};
use anyhow::{Context, Result, anyhow};
use base64::Engine as _;
use serde_json::{Value, json};

/// As [`super::REQUIRED`].
pub const REQUIRED: &str = "Auth/UserAdd Auth/UserGet Auth/UserList Auth/UserDelete Auth/UserGrantRole \
    Auth/UserRevokeRole Auth/RoleAdd Auth/RoleGet Auth/RoleList Auth/RoleDelete Auth/RoleGrantPermission \
    Auth/RoleRevokePermission >users >roles >perm >permType=WRITE >permType=READWRITE";
pub const REQUIRED_ERRORS: [&str; 10] = [
    "permission denied",
    "invalid auth management",
    "user name is empty",
    "user name already exists",
    "user name not found",
    "role name is empty",
    "role name already exists",
    "role name not found",
    "role is not granted to the user",
    "permission is not granted to the role",
];
/// Their first keys differ. Otherwise etcd may add a second permission for a range instead of replacing the first.
const RANGES: [(&str, &str); 6] = [
    ("\0", "a"),
    ("a", "a/2"),
    ("a/1", ""),
    ("a/2", "b"),
    ("ab", "c"),
    ("b", "\0"),
];

/// For Synod and for etcd.
pub type Tokens = [Option<String>; 2];

impl Pair<'_> {
    pub(super) async fn compare_users(&mut self, steps: u32) -> Result<()> {
        let (nobody, none) = (&Tokens::default(), || json!({}));
        let account = |name, password| json!({"name": name, "password": password});
        for (method, request) in [
            (client::AUTH_ENABLE, none()),
            (client::USER_ADD, account("root", "first")),
            (client::AUTH_ENABLE, none()),
            (client::USER_GRANT, json!({"user": "root", "role": "root"})),
            (client::USER_ADD, account("zoë", "pass wörd")),
            (client::ROLE_ADD, json!({"name": "one"})),
            (client::USER_GRANT, json!({"user": "zoë", "role": "one"})),
            (client::AUTHENTICATE, account("root", "first")),
            (client::AUTH_ENABLE, none()),
            (client::AUTHENTICATE, account("unknown", "first")),
            (client::RANGE, json!({"key": base64("a")})),
            (client::USER_LIST, none()),
        ] {
            self.call_as(nobody, method, &request).await?;
        }
        let root = &self.log_in(&account("root", "first")).await?;
        let user = &self.log_in(&account("zoë", "pass wörd")).await?;
        for step in 1..=steps {
            let (caller, (method, request)) = match step % 8 {
                0 => (user, self.management()),
                1 | 2 | 5 => (root, self.management()),
                3 => (root, self.comparable_request()),
                _ => (user, self.comparable_request()),
            };
            self.call_as(caller, method, &request)
                .await
                .with_context(|| format!("step {step} with users"))?;
        }
        let key = || json!({"key": base64("a")});
        for (caller, method, request) in [
            (user, client::AUTH_DISABLE, none()),
            (user, client::USER_PASSWORD, account("zoë", "second")),
            (root, client::USER_PASSWORD, account("zoë", "second")),
            (user, client::PUT, key()),
            (user, client::RANGE, key()),
            (nobody, client::AUTHENTICATE, account("zoë", "pass wörd")),
            (nobody, client::PUT, key()),
            (root, client::AUTH_DISABLE, none()),
            (nobody, client::PUT, key()),
        ] {
            self.call_as(caller, method, &request).await?;
        }
        Ok(())
    }

    async fn call_as(&mut self, caller: &Tokens, method: Method, request: &Value) -> Result<()> {
        self.tokens = caller.clone();
        let protocol = self.generator.pick(&PROTOCOLS);
        tokio::time::timeout(super::TIMEOUT, self.call(protocol, method, request)).await?
    }

    async fn log_in(&mut self, account: &Value) -> Result<Tokens> {
        let protocol = self.generator.pick(&PROTOCOLS);
        let (mut ours, mut theirs) = self.open(protocol, client::AUTHENTICATE, account).await?;
        let mut replies = [ours.next().await?, theirs.next().await?];
        let tokens = replies
            .each_mut()
            .map(|it| Some(it.as_mut().ok()?["token"].take().as_str()?.to_owned()));
        self.compare(protocol, client::AUTHENTICATE, account, replies)?
            .map_err(|why| anyhow!("{why:?}"))?;
        Ok(tokens)
    }

    fn management(&mut self) -> (Method, Value) {
        let rng = &mut self.generator;
        let (user, other) = (
            rng.pick(&["zoë", "zoë", "zoë", "other"]),
            rng.pick(&["other", "other", "root", ""]),
        );
        let role = rng.pick(&["one", "one", "two", "two", ""]);
        let (key, end) = rng.pick(&RANGES);
        let (key, end) = (base64(key), base64(end));
        let perm = json!({"permType": rng.pick(&["READ", "WRITE", "READWRITE", "READWRITE"]), "key": key, "range_end": end});
        match rng.pick(&Vec::from_iter(0..26)) {
            0 | 1 => (
                client::USER_ADD,
                json!({"name": other, "options": {"no_password": true}}),
            ),
            2 | 3 => (client::USER_DELETE, json!({"name": other})),
            4 => (client::USER_GET, json!({"name": user})),
            5 => (rng.pick(&[client::USER_LIST, client::ROLE_LIST]), json!({})),
            6 => (client::USER_REVOKE, json!({"name": user, "role": role})),
            7 => (
                client::ROLE_DELETE,
                json!({"role": rng.pick(&["two", "root"])}),
            ),
            8 | 9 => (client::ROLE_ADD, json!({"name": role})),
            10 | 11 => (client::ROLE_GET, json!({"role": role})),
            12..15 => (client::USER_GRANT, json!({"user": user, "role": role})),
            15..18 => (
                client::ROLE_REVOKE,
                json!({"role": role, "key": key, "range_end": end}),
            ),
            _ => (client::ROLE_GRANT, json!({"name": role, "perm": perm})),
        }
    }

    /// Leaves out what etcd lets every user do, and Synod does not. `docs/store/kv.md` lists that.
    fn comparable_request(&mut self) -> (Method, Value) {
        loop {
            let (method, request) = self.generator.request();
            let is_comparable = match method.name {
                // An oversized value is slow to send, and is refused for every user.
                "KV/Put" => request["value"].as_str().is_none_or(|it| it.len() < 100),
                "Lease/LeaseGrant" | "Lease/LeaseRevoke" => true,
                "KV/Range" | "KV/DeleteRange" => is_ordered(&request),
                "KV/Txn" => is_checked_by_etcd(&request),
                "Watch/Watch" => {
                    is_ordered(&request["create_request"])
                        && request["create_request"]["range_end"] != base64([0])
                }
                _ => false,
            };
            if is_comparable {
                return (method, request);
            }
        }
    }
}

/// For a range that ends before its first key, etcd's decision depends on the shape of its interval tree.
fn is_ordered(range: &Value) -> bool {
    let [key, end] = ["key", "range_end"].map(|field| {
        base64::prelude::BASE64_STANDARD
            .decode(range[field].as_str().unwrap_or_default())
            .unwrap()
    });
    matches!(end[..], [] | [0]) || key < end
}

fn is_checked_by_etcd(txn: &Value) -> bool {
    list(&txn["compare"]).iter().all(is_ordered)
        && list(&txn["success"])
            .iter()
            .chain(list(&txn["failure"]))
            .all(|op| {
                [
                    &op["request_txn"],
                    &op["request_put"]["prev_kv"],
                    &op["request_put"]["lease"],
                ]
                .iter()
                .all(|it| it.is_null())
                    && is_ordered(&op["request_range"])
                    && is_ordered(&op["request_delete_range"])
            })
}
