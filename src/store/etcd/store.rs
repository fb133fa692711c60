//! Selects the store that a call uses. The services reach the replicated state only through this file.

use std::ops::Deref;
use synod_kv::{Command, Error, Kv, NamespaceCommand, Namespaces, Response};
use synod_log::{Handle, Log, LogState, ProposeError};
use synod_wire::Address;

/// The two state machines that hold keys.
#[derive(Clone)]
pub(crate) struct Stores {
    pub shared: Handle<Kv>,
    pub namespaces: Handle<Namespaces>,
}

impl Stores {
    /// The namespace of `app`, or the shared keyspace.
    pub(crate) fn of(&self, app: Option<Address>) -> Store<'_> {
        Store { stores: self, app }
    }
}

/// One keyspace. It dereferences to the log.
#[derive(Clone, Copy)]
pub(crate) struct Store<'a> {
    stores: &'a Stores,
    app: Option<Address>,
}

impl Store<'_> {
    pub(crate) async fn submit(
        &self,
        command: Command,
    ) -> Result<Result<Response, Error>, ProposeError> {
        let Some(app) = self.app else {
            return self.stores.shared.submit(command).await;
        };
        let command = NamespaceCommand::App(app, command);
        self.stores.namespaces.submit(command).await
    }

    pub(crate) async fn submit_as_leader(
        &self,
        command: Command,
    ) -> Result<Result<Response, Error>, ProposeError> {
        let Some(app) = self.app else {
            return self.stores.shared.submit_as_leader(command).await;
        };
        let command = NamespaceCommand::App(app, command);
        self.stores.namespaces.submit_as_leader(command).await
    }

    /// Reads this node's applied state. No entry is applied while `look` runs.
    pub(crate) fn read_local<R>(&self, look: impl FnOnce(&Kv) -> R) -> R {
        self.read_with_log(|kv, _| look(kv))
    }

    /// Like [`Self::read_local`], with the log's own state at the same index.
    pub(crate) fn read_with_log<R>(&self, look: impl FnOnce(&Kv, &LogState) -> R) -> R {
        let Stores { shared, namespaces } = self.stores;
        match self.app {
            None => shared.read_local(|kv| look(kv, kv.log)),
            Some(app) => namespaces.read_local(|all| look(all.get(app), all.log)),
        }
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.app.is_none()
    }
}

impl Deref for Store<'_> {
    type Target = Log;

    fn deref(&self) -> &Log {
        &self.stores.shared
    }
}
