//! The store's entry points for users and roles. Namespaces do not pass through them.

use super::Kv;
use crate::auth::Auth;
use crate::error::Error;
use crate::request::Command;
use crate::request::auth::Identity;
use crate::response::Response;
use crate::rights::{self, Action};
use std::sync::Arc;

impl Kv {
    /// The users and roles.
    pub fn auth(&self) -> &Auth {
        &self.0.auth
    }

    /// Checks a caller's permissions. The result holds only for this state, so read from the same one.
    pub fn authorize(&self, caller: &Identity, action: Action) -> Result<(), Error> {
        rights::check(&self.0.auth, &self.0.keyspace, caller, action)
    }

    /// Applies a command to the shared keyspace. `run` applies those that a namespace has too.
    pub(crate) fn apply_shared(
        &mut self,
        command: Command,
        run: impl FnOnce(&mut Self, Command) -> Result<Response, Error>,
    ) -> Result<Response, Error> {
        let command = match command {
            Command::As(request) => {
                self.authorize(&request.0, Action::Command(&request.1))?;
                request.1
            }
            Command::Undo(step) => return self.undo(step, run),
            command => command,
        };
        let Command::Auth(change) = command else {
            return run(self, command);
        };
        // No operation is recorded, so no receipt can show a name or a password's hash.
        Arc::make_mut(&mut self.0.auth).apply(*change)?;
        let revision = self.revision();
        Ok(Response::Done { revision })
    }
}
