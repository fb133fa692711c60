//! Applies the caller's permissions. The operator and applications have no identity, and skip all of this.

use super::{Call, Consistency};
use crate::error::Result;
use crate::node::Access;
use crate::store::Store;
use synod_kv::{Action, Command, Identity, Kv};

/// Returns the store if it permits the action. Read from the returned one: a later state may hold keys that were
/// written after the permission was revoked.
pub(crate) fn permitted<'a>(access: &dyn Access, kv: &'a Kv, action: Action) -> Result<&'a Kv> {
    if let Some(caller) = access.identity() {
        kv.authorize(caller, action)?;
    }
    Ok(kv)
}

impl Call {
    /// Checks against this node's applied state.
    pub(crate) fn check(&self, log: Store<'_>, action: Action) -> Result<()> {
        match self.access.identity() {
            Some(caller) => Ok(log.read_local(|kv| kv.authorize(caller, action))?),
            None => Ok(()),
        }
    }

    /// Like [`Self::check`], but catches up before it refuses, because another node may just have granted the permission.
    pub(crate) async fn require(&self, action: Action<'_>) -> Result<()> {
        if self.access.identity().is_none() || self.check(self.log().await?, action).is_ok() {
            return Ok(());
        }
        Box::pin(self.require_now(action)).await
    }

    /// Checks against a state that has every acknowledged change.
    pub(crate) async fn require_now(&self, action: Action<'_>) -> Result<()> {
        self.check(self.read(Consistency::Linearizable).await?, action)
    }

    /// Adds the caller to a command, so that every replica checks the permissions at the command's place in the log.
    pub(super) async fn attribute(&self, log: Store<'_>, command: Command) -> Result<Command> {
        match self.access.identity() {
            None => {}
            // Only a development node admits such a caller.
            Some(Identity::Anonymous) if self.check(log, Action::AsRoot).is_ok() => {}
            Some(Identity::Anonymous) => Box::pin(self.require_now(Action::AsRoot)).await?,
            Some(caller) => return Ok(Command::As(Box::new((caller.clone(), command)))),
        }
        Ok(command)
    }
}
