//! Callers, and the commands that change users and roles. They are stored in the log, so new variants go at the end.

use super::KeyRange;
use crate::error::AuthError;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A name has to fit in a login, whose size is limited, and in a session token.
const NAME_BYTES_MAX: usize = 256;

/// A caller to whom permissions apply. The node that it has called vouches for this.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Identity {
    /// A client of a node that asks for no credential. It may do everything until authentication is enabled.
    Anonymous,
    /// The common name in a trusted certificate. It may do everything until authentication is enabled.
    Certificate(String),
    /// A user who has logged in. It may do nothing while authentication is disabled, or after its password has changed.
    Session {
        /// The user.
        name: String,
        /// It must equal [`PasswordHash::verifier`].
        verifier: [u8; 32],
    },
    /// Like `Session`, but the user has its roles also while authentication is disabled. It needs feature level 4.
    Login {
        /// The user.
        name: String,
        /// It must equal [`PasswordHash::verifier`].
        verifier: [u8; 32],
    },
}

impl Identity {
    /// The holder of a certificate. A name that no user can have counts as none.
    pub fn of_certificate(name: &str) -> Self {
        Self::Certificate(check_name(name).map_or("", |()| name).to_owned())
    }

    /// The user's name, which may be empty.
    pub fn name(&self) -> &str {
        match self {
            Self::Anonymous => "",
            Self::Certificate(name) | Self::Session { name, .. } | Self::Login { name, .. } => name,
        }
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity(..)")
    }
}

/// What is stored in place of a password. The node that receives the password computes it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PasswordHash {
    /// Random for each password that is set.
    pub salt: [u8; 32],
    /// The hash of the key that is derived from the password and the salt.
    pub verifier: [u8; 32],
}

/// What a role may do in a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Permission {
    /// Read, compare and watch.
    Read,
    /// Put and delete.
    Write,
    /// Both.
    ReadWrite,
}

/// A change of the users or roles.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AuthCommand {
    /// Starts to enforce permissions. The user `root` must have the role `root`.
    Enable,
    /// Stops enforcing permissions, and refuses all users' sessions.
    Disable,
    /// Adds a user. Without a password it needs a certificate.
    AddUser(String, Option<PasswordHash>),
    /// Deletes a user.
    DeleteUser(String),
    /// Sets a user's password, which ends its sessions.
    SetPassword(String, PasswordHash),
    /// Gives the user (first) a role (second).
    GrantRole(String, String),
    /// Takes from the user (first) a role (second).
    RevokeRole(String, String),
    /// Adds a role without permissions.
    AddRole(String),
    /// Deletes a role, and takes it from its users.
    DeleteRole(String),
    /// Sets a role's permission for exactly this range.
    GrantPermission(String, KeyRange, Permission),
    /// Removes a role's permission for exactly this range.
    RevokePermission(String, KeyRange),
}

impl AuthCommand {
    /// The checks that need no state.
    pub(crate) fn check(&self) -> Result<(), AuthError> {
        match self {
            Self::AddUser(name, _) if name.is_empty() => Err(AuthError::UserEmpty),
            Self::AddRole(name) if name.is_empty() => Err(AuthError::RoleEmpty),
            Self::AddUser(name, _) | Self::AddRole(name) => check_name(name),
            Self::GrantPermission(_, range, _)
                if range.key.is_empty() || range.bounds().is_none() =>
            {
                Err(AuthError::InvalidManagement)
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for AuthCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthCommand(..)")
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), AuthError> {
    match name.len() {
        0..=NAME_BYTES_MAX => Ok(()),
        _ => Err(AuthError::NameTooLong),
    }
}
