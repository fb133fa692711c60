//! The private engine's socket for an administrator in guard's container. The engine's answers include the output of
//! `docker exec` and `docker logs`, so they pass the output gate.

use super::engine;
use crate::gate::{self, Gate};
use crate::relay;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use synod_command::runtime::spawn;
use tokio::net::{UnixListener, UnixStream};

const SOCKET: &str = "/run/synod/engine.sock";

pub(super) fn serve(gate: Option<Arc<Gate>>) -> io::Result<()> {
    let listener = UnixListener::bind(SOCKET)?;
    fs::set_permissions(SOCKET, Permissions::from_mode(0o600))?;
    spawn(relay::accept_all(listener, move |client| {
        let gate = gate.clone();
        async move {
            let engine = UnixStream::connect(engine::SOCKET).await?;
            gate::both_ways(gate.as_deref(), client, engine, &|| true).await
        }
    }));
    Ok(())
}
