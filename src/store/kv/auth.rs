//! etcd's users and roles. They belong to the shared keyspace, and a namespace never has any.

mod role;

pub(crate) use role::{End, Right, Role};

use crate::error::AuthError;
use crate::request::KeyRange;
use crate::request::auth::{AuthCommand, Identity, PasswordHash, Permission};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The role that may do everything, and the user who must have it.
const ROOT: &str = "root";
/// The encoded size from which users and roles can only shrink. They do not count against the quota.
const AUTH_BYTES_MAX: usize = 4 << 20;

/// The users and the roles.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Auth {
    is_enabled: bool,
    changes: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
}

#[derive(Clone, Serialize, Deserialize)]
struct User {
    password: Option<PasswordHash>,
    roles: BTreeSet<String>,
}

/// Reads.
impl Auth {
    /// Whether permissions are enforced.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether there has never been a user or a role.
    pub fn is_unused(&self) -> bool {
        self.changes == 0
    }

    /// It starts at 1. As in etcd, it rises with every change except `Enable`.
    pub fn revision(&self) -> u64 {
        self.changes.saturating_add(1)
    }

    /// The users' names, in order.
    pub fn users(&self) -> Vec<String> {
        self.users.keys().cloned().collect()
    }

    /// The roles' names, in order.
    pub fn roles(&self) -> Vec<String> {
        self.roles.keys().cloned().collect()
    }

    /// The roles of a user.
    pub fn roles_of(&self, user: &str) -> Result<&BTreeSet<String>, AuthError> {
        Ok(&self.users.get(user).ok_or(AuthError::UserNotFound)?.roles)
    }

    /// The permissions of a role, in the order of their first keys.
    pub fn permissions_of(&self, role: &str) -> Result<&[(KeyRange, Permission)], AuthError> {
        Ok(self
            .roles
            .get(role)
            .ok_or(AuthError::RoleNotFound)?
            .permissions())
    }

    /// The user's password, whether or not permissions are enforced.
    pub fn stored_password(&self, user: &str) -> Option<&PasswordHash> {
        self.users.get(user)?.password.as_ref()
    }

    /// Succeeds if the caller may do what needs no permission.
    pub fn check_user(&self, caller: &Identity) -> Result<(), AuthError> {
        self.limiting_roles(caller).map(drop)
    }

    /// Succeeds if the caller may do everything.
    pub fn check_root(&self, caller: &Identity) -> Result<(), AuthError> {
        match self.limiting_roles(caller)? {
            None => Ok(()),
            Some(_) => Err(AuthError::PermissionDenied),
        }
    }

    /// The roles to which the caller is limited, or `None` if it may do everything.
    pub(crate) fn limiting_roles(
        &self,
        caller: &Identity,
    ) -> Result<Option<Vec<&Role>>, AuthError> {
        match caller {
            Identity::Session { .. } if !self.is_enabled => return Err(AuthError::InvalidToken),
            Identity::Session { name, verifier } | Identity::Login { name, verifier } => {
                if self
                    .stored_password(name)
                    .is_none_or(|it| it.verifier != *verifier)
                {
                    return Err(AuthError::InvalidToken);
                }
            }
            Identity::Anonymous | Identity::Certificate(_) if !self.is_enabled => return Ok(None),
            Identity::Certificate(name) if !name.is_empty() => {}
            Identity::Anonymous | Identity::Certificate(_) => return Err(AuthError::UserEmpty),
        }
        let roles = &self
            .users
            .get(caller.name())
            .ok_or(AuthError::PermissionDenied)?
            .roles;
        Ok((!roles.contains(ROOT))
            .then(|| roles.iter().filter_map(|it| self.roles.get(it)).collect()))
    }
}

/// Commands.
impl Auth {
    /// A refused command changes nothing.
    pub(crate) fn apply(&mut self, command: AuthCommand) -> Result<(), AuthError> {
        command.check()?;
        self.check_invariants(&command)?;
        match command {
            AuthCommand::Enable => return self.enable(),
            AuthCommand::Disable if !self.is_enabled => return Ok(()),
            AuthCommand::Disable => self.is_enabled = false,
            AuthCommand::AddUser(user, _) if self.users.contains_key(&user) => {
                return Err(AuthError::UserExists);
            }
            AuthCommand::AddUser(user, password) => {
                let roles = BTreeSet::new();
                self.users.insert(user, User { password, roles });
            }
            AuthCommand::DeleteUser(user) => {
                _ = self.users.remove(&user).ok_or(AuthError::UserNotFound)?
            }
            AuthCommand::SetPassword(user, password) => {
                self.user_mut(&user)?.password = Some(password)
            }
            AuthCommand::GrantRole(user, role) => {
                if self.roles_of(&user)?.contains(&role) {
                    return Ok(());
                }
                if role != ROOT && !self.roles.contains_key(&role) {
                    return Err(AuthError::RoleNotFound);
                }
                self.user_mut(&user)?.roles.insert(role);
            }
            AuthCommand::RevokeRole(user, role) => {
                self.user_mut(&user)?
                    .roles
                    .take(&role)
                    .ok_or(AuthError::RoleNotGranted)?;
            }
            AuthCommand::AddRole(role) if self.roles.contains_key(&role) => {
                return Err(AuthError::RoleExists);
            }
            AuthCommand::AddRole(role) => _ = self.roles.insert(role, Role::default()),
            AuthCommand::DeleteRole(role) => {
                self.roles.remove(&role).ok_or(AuthError::RoleNotFound)?;
                for user in self.users.values_mut() {
                    user.roles.remove(&role);
                }
            }
            AuthCommand::GrantPermission(role, range, permission) => {
                self.role_mut(&role)?.grant(&range, permission)
            }
            AuthCommand::RevokePermission(role, range) => self.role_mut(&role)?.revoke(&range)?,
        }
        self.changes = self.changes.saturating_add(1);
        Ok(())
    }

    /// The state stays bounded, and root exists for as long as permissions are enforced.
    fn check_invariants(&self, command: &AuthCommand) -> Result<(), AuthError> {
        use AuthCommand::*;
        let removes_root = match command {
            AddUser(..) | GrantRole(..) | AddRole(_) | GrantPermission(..) => {
                return match postcard::serialize_with_flavor(
                    self,
                    postcard::ser_flavors::Size::default(),
                ) {
                    Ok(0..AUTH_BYTES_MAX) => Ok(()),
                    _ => Err(AuthError::Full),
                };
            }
            DeleteUser(name) | DeleteRole(name) => name == ROOT,
            RevokeRole(user, role) => user == ROOT && role == ROOT,
            Enable | Disable | SetPassword(..) | RevokePermission(..) => false,
        };
        match removes_root && self.is_enabled {
            true => Err(AuthError::InvalidManagement),
            false => Ok(()),
        }
    }

    fn enable(&mut self) -> Result<(), AuthError> {
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        root.roles.get(ROOT).ok_or(AuthError::NoRootRole)?;
        self.is_enabled = true;
        Ok(())
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, AuthError> {
        self.users.get_mut(name).ok_or(AuthError::UserNotFound)
    }

    fn role_mut(&mut self, name: &str) -> Result<&mut Role, AuthError> {
        self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)
    }
}
