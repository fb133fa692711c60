//! Admits the owner's sessions on the health port. Guard sends the logs itself, and passes all other sessions on to the
//! runner, as it does a client's connection. So their output waits for the lease and the output gate.

use super::status::Status;
use crate::gate::{self, Gate};
use crate::logs::{Log, Reader};
use anyhow::{Context, Result, bail, ensure};
use std::sync::Arc;
use std::time::Duration;
use synod_client::Address;
use synod_command::runtime::spawn;
use synod_compose::{Application, OwnerAccess, paths};
use synod_session::opening::{Opening, Scope};
use synod_session::{Frame, Request, Selection, Session, on_thread, read_frame, write_frame};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::sync::Semaphore;

const SESSIONS_MAX: usize = 256;
const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);
const NOT_SERVING: &str = "this copy does not run the application. See `synod app status`";

/// What the measured file allows.
#[derive(Default)]
pub(super) struct Policy {
    access: OwnerAccess,
    key: Option<Address>,
    services: Vec<String>,
    /// The services whose output is not stored.
    unlogged: Vec<String>,
}

impl Policy {
    pub(super) fn of(application: &Application) -> Self {
        let services = application.file.get("services").entries();
        let unlogged = services
            .iter()
            .filter(|it| it.1.get("logging").get("driver").text() == Some("none"));
        Self {
            unlogged: unlogged.map(|it| it.0.clone()).collect(),
            access: application.settings.owner_access,
            key: application.settings.owner_key.map(Address),
            services: services.iter().map(|it| it.0.clone()).collect(),
        }
    }

    /// Returns the request if the right key has signed it for `scope`. `approver` is guard's `--owner`.
    fn admit(
        &self,
        opening: &Opening,
        scope: &Scope,
        approver: Option<Address>,
    ) -> Result<Request> {
        let request = opening.request()?;
        let (needed, services) = match &request {
            Request::GuardLog(_) => (OwnerAccess::None, &[][..]),
            Request::Logs(services, _) => (OwnerAccess::Logs, &services[..]),
            Request::Exec(it) => (OwnerAccess::Full, std::slice::from_ref(&it.service)),
            Request::Upload(it, _) | Request::Download(it) => {
                (OwnerAccess::Full, std::slice::from_ref(&it.service))
            }
            Request::Connect(service, _) => (OwnerAccess::Full, service.as_slice()),
            Request::Import(_) => (OwnerAccess::Full, &[][..]),
        };
        ensure!(self.access >= needed, self.access.refusal(needed));
        let approver = approver.filter(|_| needed < OwnerAccess::Full);
        let keys = Vec::from_iter(self.key.into_iter().chain(approver));
        let Some(first) = keys.first() else {
            bail!(
                "the application has no owner. Add `owner-key: ADDRESS` to x-synod, and deploy it"
            );
        };
        ensure!(
            opening.signer(scope).is_some_and(|it| keys.contains(&it)),
            "the key {first} has not signed this request for this copy and connection. Pass that key as --keystore"
        );
        if let Some(name) = services.iter().find(|it| !self.services.contains(it)) {
            bail!(
                "there is no service {name}. There are: {}",
                self.services.join(", ")
            );
        }
        if let Request::Logs(names, _) = &request
            && let Some(name) = names.iter().find(|it| self.unlogged.contains(it))
        {
            bail!("{name} has no log, because its logging driver is `none`");
        }
        Ok(request)
    }
}

pub(super) struct Sessions {
    policy: Policy,
    status: Arc<Status>,
    gate: Option<Arc<Gate>>,
    slots: Arc<Semaphore>,
}

impl Sessions {
    pub(super) fn new(policy: Policy, status: &Arc<Status>, gate: Option<Arc<Gate>>) -> Self {
        Self {
            policy,
            status: Arc::clone(status),
            gate,
            slots: Arc::new(Semaphore::new(SESSIONS_MAX)),
        }
    }

    /// Reads the first message. An admitted session goes on in a task of its own.
    pub(super) async fn accept(
        self: Arc<Self>,
        mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        channel_binding: [u8; 32],
    ) -> Option<()> {
        let opening = read_frame(&mut stream).await.ok()?;
        let admit = || {
            let control = &self.status.control;
            let scope = control
                .scope(channel_binding)
                .context("this copy has no instance id")?;
            let request = self.policy.admit(&opening, &scope, control.owner())?;
            let slot = Arc::clone(&self.slots).try_acquire_owned();
            anyhow::Ok((
                request,
                slot.context("this copy has too many sessions. Close some")?,
            ))
        };
        match admit() {
            Ok((request, slot)) => {
                spawn(async move {
                    self.serve(stream, request).await;
                    drop(slot);
                });
                Some(())
            }
            Err(why) => write_frame(&mut stream, &Frame::Failed(why.to_string()))
                .await
                .ok(),
        }
    }

    async fn serve(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        request: Request,
    ) {
        let (logs, selection) = match &request {
            Request::GuardLog(selection) => (vec![Log::of_guard()], *selection),
            Request::Logs(names, selection) => {
                let all = self.policy.services.iter();
                let chosen = all.filter(|it| names.is_empty() || names.contains(it));
                (chosen.map(|it| Log::of_service(it)).collect(), *selection)
            }
            Request::Exec(_)
            | Request::Upload(..)
            | Request::Download(_)
            | Request::Import(_)
            | Request::Connect(..) => {
                // The client notices a connection that ends without a last frame.
                return drop(self.pass_on(&mut stream, &request).await);
            }
        };
        let mut session = Session::start(stream);
        let sent = send_logs(&mut session, logs, selection).await;
        session.outgoing.finish(sent.map(|()| 0)).await;
    }

    async fn pass_on(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        request: &Request,
    ) -> std::io::Result<()> {
        let runner = UnixStream::connect(paths::SESSIONS).await;
        let Some(mut runner) = runner.ok().filter(|_| self.status.takes_clients()) else {
            return write_frame(&mut stream, &Frame::Failed(NOT_SERVING.to_owned())).await;
        };
        write_frame(&mut runner, request).await?;
        let status = Arc::clone(&self.status);
        let permit = move || status.takes_clients();
        gate::both_ways(self.gate.as_deref(), stream, runner, &permit).await
    }
}

async fn send_logs(session: &mut Session, logs: Vec<Log>, mut selection: Selection) -> Result<()> {
    let mut readers: Vec<_> = logs
        .into_iter()
        .map(Reader::new)
        .collect::<Result<_, _>>()?;
    session.outgoing.send(Frame::Accepted).await?;
    loop {
        let read = move || {
            let mut lines = Vec::new();
            for reader in &mut readers {
                lines.extend(reader.read(selection)?);
            }
            lines.sort_by_key(|it| it.time_ms);
            Ok((lines, readers))
        };
        let lines;
        (lines, readers) = on_thread(read).await?;
        for line in lines {
            session.outgoing.send(Frame::Line(line)).await?;
        }
        if !selection.follows {
            return Ok(());
        }
        selection.tail = None;
        if let Ok(ended) = tokio::time::timeout(FOLLOW_INTERVAL, session.incoming.next()).await {
            return ended.map(drop);
        }
    }
}

#[cfg(test)]
mod tests;
