//! `synod connect`: gives TCP clients one local address for a protected application. It finds the serving copy behind any
//! gateway, and verifies the application's certificate before it passes on a byte. It never repeats bytes, so a failover
//! ends a client's connection, and its next one waits for the new copy.

use crate::relay::{self, ACCEPT_PAUSE, CONNECTIONS_MAX};
use anyhow::{Context, Result};
use futures_util::future::select_all;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use synod_command::output::{plain, warn};
use synod_command::runtime::spawn;
use synod_net::application::{self, Error, Identity, PROBE, Route, Stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// While connections are open, the proxy checks this often that their copy is still the serving one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Eq)]
pub struct Target {
    pub identity: Identity,
    /// It is not empty.
    pub gateways: BTreeSet<String>,
}

pub struct Options {
    pub target: Target,
    /// Reads the target again, because a deployment may move to another gateway or KMS root.
    pub reload: Box<dyn Fn() -> Option<Target> + Send + Sync>,
    pub port: u16,
    pub listen: SocketAddr,
    /// How long a new connection waits for a serving copy.
    pub timeout: Duration,
}

/// Where a copy has served.
#[derive(Clone)]
struct Sighting {
    identity: Identity,
    gateway: String,
    /// Each run of guard has its own.
    certificate: Vec<u8>,
    asked_at: Instant,
}

struct Proxy {
    options: Options,
    /// Each open connection subscribes.
    sighting: watch::Sender<Option<Sighting>>,
    /// Held during a search, so that waiting clients share it.
    target: tokio::sync::Mutex<Target>,
    /// The last failure at each gateway.
    failures: Mutex<BTreeMap<String, String>>,
    warned_at: Mutex<Option<Instant>>,
}

/// Runs until SIGTERM or SIGINT.
pub fn run(options: Options) -> Result<()> {
    relay::raise_file_limit();
    synod_command::runtime::serve(async {
        let (mut terminate, mut interrupt) = (
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
        );
        let address = options.listen;
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| {
            format!("cannot listen on {address}. Choose another port with --listen")
        })?;
        let (own, port, app) = (
            listener.local_addr()?,
            options.port,
            options.target.identity.app,
        );
        synod_command::output::write(&format!(
            "{own} leads to port {port} of application {app}\n"
        ))?;
        let proxy = Arc::new(Proxy {
            failures: Mutex::default(),
            target: tokio::sync::Mutex::new(options.target.clone()),
            options,
            sighting: watch::Sender::new(None),
            warned_at: Mutex::default(),
        });
        tokio::select! {
            () = accept(&listener, &proxy) => {}
            () = proxy.follow() => {}
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        Ok(())
    })?
}

async fn accept(listener: &TcpListener, proxy: &Arc<Proxy>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let proxy = Arc::clone(proxy);
        spawn(async move {
            // The client learns of an error by a reset.
            drop(proxy.forward(client).await);
            drop(slot);
        });
    }
}

impl Proxy {
    async fn forward(&self, mut client: TcpStream) -> Result<()> {
        relay::begin(&client)?;
        let found = timeout(self.options.timeout, self.open()).await;
        let mut server =
            found.inspect_err(|_| self.warn("no copy serves. Check `synod app status`"))?;
        relay::begin(server.get_ref().0)?;
        let (own, opened_at) = (application::chain(&server)[0].to_vec(), Instant::now());
        // A gateway keeps a connection to a host that has lost power, so only a successor shows that it is dead.
        let mut sighting = self.sighting.subscribe();
        let is_successor = |it: &Sighting| it.asked_at > opened_at && it.certificate != own;
        let replaced = async {
            sighting
                .wait_for(|it| it.as_ref().is_some_and(is_successor))
                .await
                .is_ok()
        };
        tokio::select! {
            result = relay::both_ways(&mut client, &mut server, &|| true) => result?,
            _ = replaced => return Ok(()),
        }
        relay::finish(server.get_ref().0)?;
        Ok(relay::finish(&client)?)
    }

    /// Waits until a copy serves.
    async fn open(&self) -> Stream {
        let mut since = Instant::now()
            .checked_sub(2 * PROBE_INTERVAL)
            .unwrap_or_else(Instant::now);
        loop {
            let found = self.find(since).await;
            since = Instant::now();
            if let Some(stream) = self.dial(&found.identity, &found.gateway, None).await {
                return stream;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn follow(&self) {
        loop {
            sleep(PROBE_INTERVAL).await;
            if self.sighting.receiver_count() > 0 {
                let _ = timeout(self.options.timeout, self.find(Instant::now())).await;
            }
        }
    }

    /// Waits until a copy has served after `since`.
    async fn find(&self, since: Instant) -> Sighting {
        let mut target = self.target.lock().await;
        if let Some(known) = self
            .sighting
            .borrow()
            .as_ref()
            .filter(|it| it.asked_at >= since)
        {
            return known.clone();
        }
        loop {
            let probes = target
                .gateways
                .iter()
                .map(|it| Box::pin(self.probe(&target.identity, it)));
            let changed = tokio::select! {
                (found, ..) = select_all(probes) => {
                    self.sighting.send_replace(Some(found.clone()));
                    return found;
                }
                changed = self.await_change(&target) => changed,
            };
            *target = changed;
        }
    }

    async fn await_change(&self, target: &Target) -> Target {
        loop {
            sleep(PROBE_INTERVAL / 2).await;
            if let Some(new) = (self.options.reload)()
                .filter(|it| it != target && it.identity.app == target.identity.app)
            {
                return new;
            }
        }
    }

    async fn probe(&self, identity: &Identity, gateway: &str) -> Sighting {
        let began = Instant::now();
        loop {
            let asked_at = Instant::now();
            if let Some(stream) = self.dial(identity, gateway, Some(PROBE)).await {
                let certificate = application::chain(&stream)[0].to_vec();
                return Sighting {
                    identity: identity.clone(),
                    gateway: gateway.to_owned(),
                    certificate,
                    asked_at,
                };
            }
            sleep((began.elapsed() / 20).clamp(RETRY_INTERVAL, PROBE_INTERVAL)).await;
        }
    }

    async fn dial(
        &self,
        identity: &Identity,
        gateway: &str,
        protocol: Option<&[u8]>,
    ) -> Option<Stream> {
        let route = Route {
            id: identity.app,
            port: self.options.port,
            gateway,
        };
        let result = identity.dial(route, protocol).await;
        let failure = result
            .as_ref()
            .err()
            .map(ToString::to_string)
            .unwrap_or_default();
        self.failures
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(gateway.to_owned(), failure);
        if let Err(Error::Refused(..)) = result {
            self.warn("a gateway has led to somebody else");
        }
        result.ok()
    }

    fn warn(&self, summary: &str) {
        let mut warned_at = self
            .warned_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|it| it.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            warn(&format!("warning: {summary}"));
            let failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
            failures
                .values()
                .filter(|it| !it.is_empty())
                .for_each(|it| warn(&plain(&format!("  {it}"))));
        }
    }
}
