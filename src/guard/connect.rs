//! `synod connect`: gives TCP clients one local address for a protected application. It finds the serving copy behind any
//! gateway, and verifies the application's certificate before it passes on a byte. It never repeats bytes, so a failover
//! ends a client's connection, and its next one waits for the new copy.

use crate::relay::{self, ACCEPT_PAUSE, CONNECTIONS_MAX};
use anyhow::{Context, Result};
use futures_util::future::select_all;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use synod_command::output::{plain, warn};
use synod_net::application::{self, Error, Identity, PROBE, Route, Stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// While connections are open, the proxy checks this often that their copy is still the serving one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub struct Options {
    pub identity: Identity,
    /// It is not empty.
    pub gateways: Vec<String>,
    pub port: u16,
    pub listen: SocketAddr,
    /// How long a new connection waits for a serving copy.
    pub timeout: Duration,
}

/// Where a copy has served.
#[derive(Clone)]
struct Sighting {
    gateway: usize,
    /// Each run of guard has its own.
    certificate: Vec<u8>,
    asked_at: Instant,
}

struct Proxy {
    options: Options,
    /// Each open connection subscribes.
    sighting: watch::Sender<Option<Sighting>>,
    /// Held during a search, so that waiting clients share it.
    searching: tokio::sync::Mutex<()>,
    /// The last failure at each gateway.
    failures: Mutex<Vec<String>>,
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
        let (own, port, app) = (listener.local_addr()?, options.port, options.identity.app);
        synod_command::output::write(&format!(
            "{own} leads to port {port} of application {app}\n"
        ))?;
        let proxy = Arc::new(Proxy {
            failures: Mutex::new(vec![String::new(); options.gateways.len()]),
            options,
            sighting: watch::Sender::new(None),
            searching: tokio::sync::Mutex::default(),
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
        tokio::spawn(async move {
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
            let gateway = self.find(since).await;
            since = Instant::now();
            if let Some(stream) = self.dial(gateway, None).await {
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

    /// Returns a gateway behind which a copy has served after `since`.
    async fn find(&self, since: Instant) -> usize {
        let _searching = self.searching.lock().await;
        if let Some(known) = self
            .sighting
            .borrow()
            .as_ref()
            .filter(|it| it.asked_at >= since)
        {
            return known.gateway;
        }
        let probes = (0..self.options.gateways.len()).map(|it| Box::pin(self.probe(it)));
        let (found, gateway, _) = select_all(probes).await;
        self.sighting.send_replace(Some(found));
        gateway
    }

    async fn probe(&self, gateway: usize) -> Sighting {
        let began = Instant::now();
        loop {
            let asked_at = Instant::now();
            if let Some(stream) = self.dial(gateway, Some(PROBE)).await {
                let certificate = application::chain(&stream)[0].to_vec();
                return Sighting {
                    gateway,
                    certificate,
                    asked_at,
                };
            }
            sleep((began.elapsed() / 20).clamp(RETRY_INTERVAL, PROBE_INTERVAL)).await;
        }
    }

    async fn dial(&self, gateway: usize, protocol: Option<&[u8]>) -> Option<Stream> {
        let Options {
            identity,
            gateways,
            port,
            ..
        } = &self.options;
        let route = Route {
            id: identity.app,
            port: *port,
            gateway: &gateways[gateway],
        };
        let result = identity.dial(route, protocol).await;
        let failure = result
            .as_ref()
            .err()
            .map(ToString::to_string)
            .unwrap_or_default();
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)[gateway] = failure;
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
                .iter()
                .filter(|it| !it.is_empty())
                .for_each(|it| warn(&plain(&format!("  {it}"))));
        }
    }
}
