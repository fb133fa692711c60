//! One node from start to stop, in order. What can fail at the start fails before anybody is told of us.

mod member;

use crate::clock::Clock;
use crate::config::simulator::DEVELOPMENT_CHAIN;
use crate::config::{Config, Fault, Faults, Options};
use crate::datadir::DataDir;
use crate::driver::Ended;
use crate::driver::commands::CommandQueue;
use crate::http;
use crate::http::NodeBackend;
use crate::http::control;
use crate::http::{Access, Callers};
use crate::identity::adoption::Adoption;
use crate::identity::boot;
use crate::identity::boot::{BootError, Identity};
use crate::observe::metrics::Metrics;
use crate::observe::status::SharedStatus;
use crate::run::member::{Parts, live};
use std::sync::Arc;
use synod_counter::{Engine, Files, OpenError};
use synod_net::certificate::Certificates;
use synod_net::links::{LinkError, LinkListener, Links};
use synod_net::paths::Transport;
use synod_net::tls::{TlsFault, TlsIdentity};
use synod_net::udp::{Udp, UdpSettings};
use synod_wire::ballot::Domain;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Why a node stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// See [`Faults`].
    #[error(transparent)]
    Config(#[from] Faults),
    /// See [`BootError`].
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The log on disk.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The links cannot be started.
    #[error(transparent)]
    Links(#[from] LinkError),
    /// The token's rights ended, or its registration.
    #[error("stopped: {0}")]
    Fenced(String),
    /// The same process should start again.
    #[error("restarting: {0}")]
    Anew(String),
    /// A setting contradicts what the cluster has agreed on.
    #[error("misconfigured: {0}")]
    Contradicted(String),
    /// The disk does not keep what must be kept.
    #[error("stopped: {0}")]
    Broken(String),
    /// The control socket.
    #[error(transparent)]
    Control(#[from] crate::http::control::ControlError),
}

/// Sockets, bound before anything else: a taken port is a fault of the configuration.
struct Doors {
    http: TcpListener,
    links: LinkListener,
    udp: Arc<Udp>,
}

/// What is inside a node, for a program that is built around it: `synod` takes none of it. The test whose elected leader lies does so with this.
pub struct Inside {
    /// Its log; whoever holds the office writes with it.
    pub engine: Engine,
    /// Its keys of this boot.
    pub identity: Arc<Identity>,
}

/// Run one node until `stop` turns true.
pub async fn run(config: Config, stop: watch::Receiver<bool>) -> Result<(), NodeError> {
    run_with(config.into(), stop).await
}

/// The same with all options.
pub async fn run_with(options: Options, stop: watch::Receiver<bool>) -> Result<(), NodeError> {
    serve(options, stop, |_| {}).await
}

/// The same; `inside` is called once, as soon as the log is open.
pub async fn run_around(
    config: Config,
    stop: watch::Receiver<bool>,
    inside: impl FnOnce(Inside) + Send + 'static,
) -> Result<(), NodeError> {
    serve(config.into(), stop, inside).await
}

#[expect(
    clippy::too_many_lines,
    reason = "the order of a start is best read in one piece"
)]
async fn serve(
    options: Options,
    stop: watch::Receiver<bool>,
    inside: impl FnOnce(Inside) + Send + 'static,
) -> Result<(), NodeError> {
    let (mut config, rollback_tolerance) = (options.config, options.rollback_tolerance);
    let (desk, asks) = CommandQueue::new();
    let desk = Arc::new(desk);
    let stop = either(stop, desk.quitting());
    let clock = Clock::start();
    let disk =
        DataDir::open(&config.data_dir, config.cluster(), config.token).map_err(BootError::from)?;
    let disk = Arc::new(disk);
    let adoption = Arc::new(Adoption::open(Arc::clone(&disk)).map_err(BootError::from)?);
    let doors = open_doors(&mut config).await?;
    let config = Arc::new(config);
    let (tls, certificates) = this_boots_tls(&config)?;
    let board = Arc::new(SharedStatus::default());
    board.show_rollback_tolerance(rollback_tolerance);
    let metrics = Arc::new(Metrics::default());
    let backend = Arc::new(NodeBackend::new(
        Arc::clone(&config),
        Arc::clone(&board),
        Arc::clone(&metrics),
        Arc::clone(&desk),
        Arc::clone(&adoption),
    ));
    let control = control::serve(
        &disk.control_socket(),
        backend.clone(),
        stopped(stop.clone()),
    )
    .await?;
    let telling = tokio::spawn(backend.clone().tell());
    let (access, ends) = (access(&config), stopped(stop.clone()));
    let api = http::serve(doors.http, certificates, backend.clone(), access, ends);
    let serving = tokio::spawn(api);

    let life = async {
        // first: whoever is started again and again on a damaged log would pay for a registration each time
        let files = Files::open(disk.log_dir(), config.cluster(), config.token).await?;
        let chain = boot::connect(&config, &board).await?;
        backend.follow(&chain);
        metrics.follow_chain(&chain);
        let identity = Arc::new(boot::identify(&config, &disk, &chain, &board, tls).await?);
        backend.attest(Arc::clone(&identity.attester));
        backend.identify(&identity.wallet);
        let membership =
            boot::register(&config, &identity, &chain, &disk, &board, &adoption).await?;
        Ok::<_, NodeError>((files, chain, identity, membership))
    };
    let booted = tokio::select! {
        booted = life => Some(booted?),
        () = stopped(stop.clone()) => None,
    };
    let ended = match booted {
        Some((files, chain, identity, membership)) => {
            let parts = Parts {
                config,
                rollback_tolerance,
                disk,
                links: doors.links,
                udp: doors.udp,
                board,
                metrics,
                clock,
                desk,
                asks,
                files,
                inside: Box::new(inside),
            };
            live(parts, chain, identity, membership, &backend, stop).await?
        }
        None => Ended::Stopped,
    };
    telling.abort();
    serving.abort();
    control.abort();
    as_asked(ended)
}

/// Only who was told to stop ends well, by a person or by a newer boot.
fn as_asked(ended: Ended) -> Result<(), NodeError> {
    match ended {
        Ended::Stopped => Ok(()),
        // well, for a supervisor that starts again what failed: the copy that is newer goes on
        Ended::Superseded(why) => {
            tracing::warn!("stopped: {why}");
            Ok(())
        }
        Ended::Anew(why) => Err(NodeError::Anew(why)),
        Ended::Fenced(why) => Err(NodeError::Fenced(why)),
        Ended::Contradicted(why) => Err(NodeError::Contradicted(why)),
        Ended::Broken(why) => Err(NodeError::Broken(why)),
    }
}

/// True as soon as one of the two is.
fn either(one: watch::Receiver<bool>, two: watch::Receiver<bool>) -> watch::Receiver<bool> {
    let (sender, both) = watch::channel(false);
    tokio::spawn(async move {
        tokio::select! {
            () = stopped(one) => {}
            () = stopped(two) => {}
        }
        sender.send_replace(true);
        // whoever still listens must not take an end of the sender for news
        sender.closed().await;
    });
    both
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // a sender that is gone stops as well: nobody could ask any more
    let _ = stop.wait_for(|stop| *stop).await;
}

/// The key that every quote of this boot names, and what the API's port shows, which may be the same.
fn this_boots_tls(config: &Config) -> Result<(TlsIdentity, Option<Certificates>), BootError> {
    let fault = |why: TlsFault| BootError::Keys(why.to_string());
    let tls = TlsIdentity::generate().map_err(fault)?;
    let shown = config.http_tls.as_ref().map(|shown| shown.show(&tls));
    Ok((tls, shown.transpose().map_err(fault)?))
}

/// With a token nobody is let in for being here; without one, whoever is here writes on a development chain only.
fn access(config: &Config) -> Access {
    let token = config.http_token.clone();
    let from = match config.http.ip().is_loopback() && token.is_none() {
        true => Callers::Here(config.http_names.clone()),
        false => Callers::Anywhere,
    };
    Access {
        from,
        open: token.is_none() && config.chain_id == DEVELOPMENT_CHAIN,
        token,
        domain: Domain {
            chain_id: config.chain_id,
            contract: config.contract,
        },
        keys: config.http_keys.clone(),
        rate: config.http_rate,
    }
}

/// Writes the API's bound address back, so that `--http-port 0` advertises the port that the system chose.
async fn open_doors(config: &mut Config) -> Result<Doors, Faults> {
    let mut faults = Vec::new();
    let mut taken = |option: &str, address: String, why: String| {
        faults.push(Fault {
            origin: format!("--{option}"),
            expected: String::new(),
            found: format!("--{option}: cannot listen on {address}: {why}"),
            remedy: format!("stop the process that uses it, or set another --{option}"),
        });
    };
    let http = TcpListener::bind(config.http).await;
    if let Ok(Ok(bound)) = http.as_ref().map(TcpListener::local_addr) {
        config.http = bound;
    }
    let links = Links::bind(config.link.into());
    let settings = UdpSettings {
        group: config.group,
        interface: config.interface,
        unicast: config.udp,
    };
    let udp = match config.transport {
        Transport::Link => Ok(Udp::unused()),
        Transport::Auto | Transport::Udp => Udp::bind(settings),
    };
    if let Err(why) = &http {
        taken("http-port", config.http.to_string(), why.to_string());
    }
    if let Err(why) = &links {
        taken("link-port", config.link.to_string(), why.to_string());
    }
    if let Err(why) = &udp {
        let both = format!("{} and multicast group {}", config.udp, config.group);
        taken("udp-port or --multicast-port", both, why.to_string());
    }
    match (http, links, udp) {
        (Ok(http), Ok(links), Ok(udp)) => Ok(Doors {
            http,
            links,
            udp: Arc::new(udp),
        }),
        _ => Err(Faults(faults)),
    }
}
