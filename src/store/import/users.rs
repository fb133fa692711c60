//! Copies etcd's users, roles and permissions. etcd has no watch for them, so the switch reads both sides again.

use super::report::note;
use super::rights::{self, Change, Rights};
use super::source::Source;
use super::target::Target;
use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use synod_command::output::escaped;
use synod_etcd::pb;

/// A copy reads both sides until nothing is left to change, at most this often.
const ROUNDS_MAX: usize = 10;
const WAIVER: &str = "--skip-users copies only the keys, and etcd's clients may then get more rights than they have now";

/// Whether an import copies users and roles.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Users {
    /// Copies them, or stops.
    Copy,
    /// Leaves Synod's as they are, even if that gives a client more rights.
    Skip,
}

#[derive(Clone, Copy)]
enum Side<'a> {
    Etcd(&'a Source),
    Synod(&'a Target),
}

impl Side<'_> {
    /// `None` if the user or role does not exist. `method` has its names in gRPC and in JSON.
    async fn get<T: Message + Default + DeserializeOwned>(
        self,
        method: [&str; 2],
        request: &(impl Message + Serialize),
    ) -> Result<Option<T>> {
        let response = match self {
            Self::Etcd(source) => source.call(&format!("Auth/{}", method[0]), request).await,
            Self::Synod(target) => target.auth(method[1], request).await,
        };
        match response {
            Err(why) if why.to_string().ends_with("name not found") => Ok(None),
            response => response.map(Some),
        }
    }

    async fn read(self) -> Result<Rights> {
        let (mut rights, all) = (Rights::default(), pb::AuthEmptyRequest {});
        let users: Option<pb::AuthUserListResponse> =
            self.get(["UserList", "user/list"], &all).await?;
        for name in users.context("no list of users")?.users {
            let request = pb::AuthNameRequest { name };
            let user: Option<pb::AuthRolesResponse> =
                self.get(["UserGet", "user/get"], &request).await?;
            rights
                .users
                .extend(user.map(|it| (request.name, it.roles.into_iter().collect())));
        }
        let roles: Option<pb::AuthRolesResponse> =
            self.get(["RoleList", "role/list"], &all).await?;
        for role in roles.context("no list of roles")?.roles {
            let request = pb::AuthRoleRequest { role };
            let role: Option<pb::AuthRoleGetResponse> =
                self.get(["RoleGet", "role/get"], &request).await?;
            let role = role.map(|it| rights::role(&request.role, it.perm));
            rights.roles.extend(role.map(|it| (request.role, it)));
        }
        // A Synod without users reports whether it has an API token.
        rights.is_enforced = !rights.users.is_empty()
            && match self {
                Self::Etcd(source) => source.has_auth().await?,
                Self::Synod(target) => {
                    let status: pb::AuthStatusResponse = target.auth("status", &all).await?;
                    status.enabled
                }
            };
        Ok(rights)
    }
}

pub(super) struct UserCopier<'a> {
    source: &'a Source,
    users: Users,
    /// Every user and role that this command has seen in etcd.
    copied: Rights,
}

impl<'a> UserCopier<'a> {
    pub(crate) fn new(source: &'a Source, users: Users) -> Self {
        let copied = Rights::default();
        Self {
            source,
            users,
            copied,
        }
    }

    /// etcd's and Synod's rights, or `None` if there is nothing to copy. Fails if a copy would not be faithful.
    pub(crate) async fn check(&self, target: &Target) -> Result<Option<(Rights, Rights)>> {
        if self.users == Users::Skip {
            return Ok(None);
        }
        let wanted = match Side::Etcd(self.source).read().await {
            Ok(wanted) => wanted,
            Err(why) => bail!(
                "cannot read etcd's users and roles: {why:#}. Give a user with the role root in --from-user and \
                 --from-password. {WAIVER}"
            ),
        };
        let present = Side::Synod(target).read().await?;
        if !wanted.is_enforced {
            // etcd's clients may do everything, so no rule of Synod's can give them more.
            return Ok((!present.is_enforced).then_some((wanted, present)));
        }
        let is_own =
            |it: &&String| !wanted.users.contains_key(*it) && !self.copied.users.contains_key(*it);
        let own = names(present.users.keys().filter(is_own));
        ensure!(
            own.is_empty(),
            "Synod has users that etcd does not have, and their roles would open etcd's keys: {own}. Run `etcdctl user \
             delete` on Synod, or add them to etcd. {WAIVER}"
        );
        let caller = target.users().await?;
        ensure!(
            !caller.is_limited || wanted.is_root(&caller.caller) || self.source.login().is_some(),
            "etcd's roles would lock this command out of Synod. Pass the API token with --http-token, or use --data-dir"
        );
        Ok(Some((wanted, present)))
    }

    /// Returns once a reading of both sides has found nothing to change.
    pub(crate) async fn copy(&mut self, target: &mut Target) -> Result<()> {
        for _ in 0..ROUNDS_MAX {
            let Some((wanted, present)) = self.check(target).await? else {
                return Ok(());
            };
            self.copied.users.extend(wanted.users.clone());
            self.copied.roles.extend(wanted.roles.clone());
            let changes = present.changes_to(&wanted, &self.copied);
            if changes.is_empty() && wanted.is_enforced == present.is_enforced {
                return Ok(());
            }
            for change in &changes {
                match apply(target, change).await {
                    // A repeated request, or another command, has made the change. The next round checks that.
                    Err(why) if is_outdated(&why) => {}
                    applied => applied.with_context(|| {
                        format!("cannot copy etcd's users and roles, at {change:?}")
                    })?,
                }
            }
            if wanted.is_enforced && !present.is_enforced {
                self.enforce(target, &wanted).await?;
            }
        }
        bail!(
            "the users or roles keep changing. Stop what changes them in etcd or Synod, and run the import again"
        )
    }

    /// Only the password in `--from-password` is known. Without it, a node that has no API token would have no root.
    async fn enforce(&self, target: &mut Target, wanted: &Rights) -> Result<()> {
        let (users, login) = (target.users().await?, self.source.login());
        if let Some(login) = login.filter(|it| users.without_password.contains(&it.name)) {
            let request = pb::AuthUserChangePasswordRequest {
                name: login.name.clone(),
                password: login.password.clone(),
            };
            change(target, "user/changepw", &request).await?;
        }
        match change(target, "enable", &pb::AuthEmptyRequest {}).await {
            // A repeated request meets the rules that the first has enabled.
            Err(why) if why.to_string().contains("user name is empty") => {}
            enabled => enabled?,
        }
        if let Some(login) = login.filter(|_| users.is_limited && !wanted.is_root(&users.caller)) {
            target.log_in(login).await?;
        }
        Ok(())
    }

    /// Tells the user what is left to do.
    pub(crate) async fn report(&self, target: &Target) -> Result<()> {
        if self.users == Users::Skip {
            note("Users and roles are not copied. Synod's own decide what each client may do.");
            return Ok(());
        }
        if self.copied.users.is_empty() {
            return Ok(());
        }
        let mut missing = target.users().await?.without_password;
        missing.retain(|it| self.copied.users.contains_key(it));
        note("Copied the users, their roles and the permissions.");
        if !missing.is_empty() {
            note(&format!(
                "etcd does not reveal passwords, so these users have none in Synod: {}. Run `etcdctl user passwd NAME` \
                 on Synod for each that does not use a certificate.",
                names(&missing)
            ));
        }
        Ok(())
    }
}

fn names<'a>(all: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(all.into_iter().map(|it| escaped(it.as_bytes()))).join(", ")
}

fn is_outdated(why: &anyhow::Error) -> bool {
    let text = why.to_string();
    ["already exists", "not found", "not granted"]
        .iter()
        .any(|it| text.contains(it))
}

async fn change(target: &Target, path: &str, request: &impl Serialize) -> Result<()> {
    let response: Result<pb::AuthChangeResponse> = target.auth(path, request).await;
    response.map(drop)
}

async fn apply(target: &Target, step: &Change) -> Result<()> {
    match step.clone() {
        Change::DeleteUser(name) => {
            change(target, "user/delete", &pb::AuthNameRequest { name }).await
        }
        Change::RevokeRole { user: name, role } => {
            change(
                target,
                "user/revoke",
                &pb::AuthUserRevokeRoleRequest { name, role },
            )
            .await
        }
        Change::DeleteRole(role) => {
            change(target, "role/delete", &pb::AuthRoleRequest { role }).await
        }
        Change::Revoke {
            role,
            range: (key, range_end),
        } => {
            let request = pb::AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end,
            };
            change(target, "role/revoke", &request).await
        }
        Change::AddRole(name) => change(target, "role/add", &pb::AuthNameRequest { name }).await,
        Change::Grant {
            role: name,
            range: (key, range_end),
            kind: perm_type,
        } => {
            let perm = Some(pb::Permission {
                perm_type,
                key,
                range_end,
            });
            change(
                target,
                "role/grant",
                &pb::AuthRoleGrantPermissionRequest { name, perm },
            )
            .await
        }
        Change::AddUser(name) => {
            let request = pb::AuthUserAddRequest {
                name,
                password: String::new(),
                options: Some(pb::UserAddOptions { no_password: true }),
            };
            change(target, "user/add", &request).await
        }
        Change::GrantRole { user, role } => {
            change(
                target,
                "user/grant",
                &pb::AuthUserGrantRoleRequest { user, role },
            )
            .await
        }
    }
}
