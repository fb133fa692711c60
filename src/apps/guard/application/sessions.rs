//! Carries out the owner's sessions that guard has admitted. They run in the runner, so they are frozen, held and killed
//! like the services.

mod exec;
mod paths;

use super::container::{Container, Life};
use super::engine::{self, Compose};
use super::folders::Folders;
use super::report::Report;
use anyhow::{Context, Result, bail, ensure};
use futures_util::stream::{FuturesUnordered, StreamExt};
use paths::Root;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::convert::Infallible;
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::time::Duration;
use synod_compose::Application;
use synod_session::files::{Place, Storage, open_local};
use synod_session::{Frame, Incoming, Location, Outgoing, Request, Session, on_thread, read_frame};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::{Mutex, watch};

/// How long the owner gets to receive an error, before the runner ends.
const ANSWER_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq)]
enum Stage {
    /// A new volume may still be emptied, so no write to it may be confirmed.
    Creating,
    /// This new volume waits for its first files.
    Importing(String),
    /// That volume may have a part of its files.
    ImportFailed,
    Ready,
}

pub(super) struct Sessions<'a> {
    application: &'a Application,
    compose: &'a Compose,
    folders: &'a Folders,
    stage: watch::Sender<Stage>,
    /// A second import could otherwise still write when the services have started.
    importing: Mutex<()>,
}

impl<'a> Sessions<'a> {
    pub(super) fn new(
        application: &'a Application,
        compose: &'a Compose,
        folders: &'a Folders,
    ) -> Self {
        Self {
            application,
            compose,
            folders,
            stage: watch::Sender::new(Stage::Creating),
            importing: Mutex::default(),
        }
    }

    /// Waits until the owner has filled this new volume, which is then finished.
    pub(super) async fn await_import(&self, volume: &str) -> Result<()> {
        self.stage.send_replace(Stage::Importing(volume.to_owned()));
        Report::starting(synod_session::awaiting_import(volume)).publish()?;
        let mut stage = self.stage.subscribe();
        stage
            .wait_for(|it| !matches!(it, Stage::Importing(_)))
            .await?;
        if *stage.borrow() == Stage::ImportFailed {
            tokio::time::sleep(ANSWER_TIME).await;
            bail!("the import of the volume {volume} has failed. The next start empties it again");
        }
        Ok(())
    }

    /// Call this once every volume is finished.
    pub(super) fn set_ready(&self) {
        self.stage.send_replace(Stage::Ready);
    }

    pub(super) async fn serve(&self) -> Result<Infallible> {
        exec::configure_client()?;
        let listener = UnixListener::bind(synod_compose::paths::SESSIONS)?;
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                // The owner can try again after an error.
                accepted = listener.accept() => open.extend(accepted.ok().map(|it| self.answer(it.0))),
                Some(()) = open.next() => {}
            }
        }
    }

    async fn answer(&self, mut stream: UnixStream) {
        if let Ok(request) = read_frame(&mut stream).await {
            let session = Session::start(stream);
            let outgoing = session.outgoing.clone();
            let result = self.carry_out(request, session).await;
            outgoing.finish(result).await;
        }
    }

    /// Returns the exit code, once the cluster has every write.
    async fn carry_out(&self, request: Request, mut session: Session) -> Result<u8> {
        ensure!(
            *self.stage.borrow() == Stage::Ready || matches!(request, Request::Import(_)),
            "the application is still starting. See `synod app status`"
        );
        let mut code = 0;
        match request {
            Request::Exec(command) => {
                let container = running(&command.service).await?;
                code = exec::run(self.compose, container, &command, session).await?;
            }
            Request::Upload(to, name) => self.upload(&to, name, session).await?,
            Request::Download(from) => self.download(&from, session.outgoing).await?,
            Request::Import(volume) => self.import(volume, session).await?,
            Request::Connect(service, port) => {
                let published = self.application.ports.iter().find(|it| it.public == port);
                let mut stream = match published.filter(|_| service.is_none()) {
                    Some(it) => connect(Some(it.service.clone()), it.target).await?,
                    None => connect(service, port).await?,
                };
                session.outgoing.send(Frame::Accepted).await?;
                return session.tunnel(&mut stream).await.map(|()| 0);
            }
            Request::GuardLog(_) | Request::Logs(..) => bail!("guard sends the logs itself"),
        }
        let folders = self.folders.clone();
        let committed = on_thread(move || Ok(folders.commit()?)).await;
        committed
            .context("the writes are not committed")
            .map(|()| code)
    }

    async fn root(&self, location: &Location) -> Result<Root> {
        Root::of(
            self.application,
            location,
            running(&location.service).await?,
        )
    }

    async fn upload(&self, to: &Location, name: Vec<u8>, session: Session) -> Result<()> {
        let (root, Session { incoming, outgoing }) = (self.root(to).await?, session);
        let is_protected = root.is_protected;
        let target = on_thread(move || root.target(&name)).await?;
        outgoing.send(Frame::Accepted).await?;
        if !is_protected {
            let text = format!(
                "warning: {} is in no protected volume, so a restart or a failover loses it",
                to.path
            );
            outgoing.send(Frame::Errors(text.into())).await?;
        }
        receive(target, incoming).await
    }

    async fn download(&self, from: &Location, outgoing: Outgoing) -> Result<()> {
        let root = self.root(from).await?;
        on_thread(move || {
            let source = root.source()?;
            outgoing.blocking_send(Frame::Accepted)?;
            source.send(&outgoing, &mut |_| {})
        })
        .await
    }

    async fn import(&self, volume: String, session: Session) -> Result<()> {
        let _only = self
            .importing
            .try_lock()
            .ok()
            .context("another import is running")?;
        ensure!(
            *self.stage.borrow() == Stage::Importing(volume.clone()),
            "the volume {volume} waits for no files. Use `synod app cp`"
        );
        let (folders, name) = (self.folders.clone(), volume.clone());
        let target =
            on_thread(move || Place::target(&open_local, &folders.path(&name), b".")).await?;
        session.outgoing.send(Frame::Accepted).await?;
        let (folders, mut result) = (
            self.folders.clone(),
            receive(target, session.incoming).await,
        );
        if result.is_ok() {
            result = on_thread(move || Ok(folders.finish(&volume)?)).await;
        }
        self.stage.send_replace(if result.is_ok() {
            Stage::Creating
        } else {
            Stage::ImportFailed
        });
        result
    }
}

async fn receive(target: Place, mut incoming: Incoming) -> Result<()> {
    on_thread(move || target.receive(&mut incoming, Storage::Service, &mut |_| {})).await
}

async fn running(service: &str) -> Result<Option<Container>> {
    let runs = |it: &Container| it.service == service && matches!(it.life, Life::Running(_));
    Ok(engine::containers().await?.into_iter().find(runs))
}

/// Connects from inside the container, so a service that listens only on its loopback is reached too.
async fn connect(service: Option<String>, port: u16) -> Result<TcpStream> {
    let mut found = engine::containers().await?;
    found.retain(|it| match &service {
        Some(name) => it.service == *name && matches!(it.life, Life::Running(_)),
        None => it.listening.contains(&port),
    });
    let first = found.first().with_context(|| match service {
        Some(name) => format!("{name} is not running"),
        None => format!(
            "no service listens on port {port}. If one does on its loopback, name it with --service"
        ),
    })?;
    if let Some(other) = found.iter().find(|it| it.service != first.service) {
        bail!(
            "both {} and {} listen on port {port}. Pass --service",
            first.service,
            other.service
        );
    }
    let network = File::open(format!("/proc/{}/ns/net", first.pid))?;
    let connected = on_thread(move || {
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port))?)
    });
    let stream = connected.await;
    let stream =
        stream.with_context(|| format!("cannot connect to port {port} of {}", first.service))?;
    stream.set_nonblocking(true)?;
    stream.set_nodelay(true)?;
    Ok(TcpStream::from_std(stream)?)
}
