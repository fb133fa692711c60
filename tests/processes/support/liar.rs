//! A compromised node. It has a valid registration, a session key, real links and a real Raft instance, and sends
//! whatever the test chooses.
#![allow(dead_code)] // each test file uses its part

use super::World;
use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::Mutex;
use std::thread::JoinHandle;
use std::time::Duration;
use synod_chain::Wallet;
use synod_chain::operator;
use synod_counter::Replica;
use synod_devchain::DEV_KEYS;
use synod_log::{Fence, Files, Log, Peer, Settings};
use synod_net::endpoint::Gateways;
use synod_net::links::{LinkPeer, LinkService, LinkSettings, Links};
use synod_net::tls::TlsIdentity;
use synod_node::datadir::DataDir;
use synod_node::identity::adoption::Adoption;
use synod_node::identity::boot::{self, Identity};
use synod_node::observe::status::SharedStatus;
use synod_node::peers::admission::Admissions;
use synod_node::peers::directory::PeerDirectory;
use synod_node::peers::raft_transport::LinkTransport;
use synod_node::{Config, Extension, RawOptions};
use synod_wire::signed::{FrameSigner, Sessions};
use synod_wire::{Message, Term, Token};
use tokio::sync::{oneshot, watch};

/// A member's door that keeps what comes in: the leader's own requests, ready to be sent on as if they were ours.
pub struct Door {
    log: Log,
    pub heard: Mutex<Vec<Vec<u8>>>,
}

impl LinkService for Door {
    fn answer(&self, from: LinkPeer, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        let mut heard = self
            .heard
            .lock()
            .expect("no test panics while it holds this");
        if heard.len() < 100 {
            heard.push(request.clone());
        }
        let (token, incarnation, log) = (from.token, from.incarnation, self.log.clone());
        Box::pin(async move { log.serve(Peer { token, incarnation }, &request).await })
    }

    fn frame(&self, _: LinkPeer, _: Vec<u8>) {}

    fn refused(&self, _: LinkPeer) {}
}

/// The parts of a running node that a test misuses.
pub struct Inside {
    pub replica: Replica,
    pub identity: Arc<Identity>,
}

/// What this node would have run with.
pub fn config_of(world: &World, id: u64) -> Result<Config> {
    let mut reported = BTreeMap::from([("token", id.to_string())]);
    let words = &world.node(id).args[2..];
    for pair in words.chunks(2) {
        let name = pair[0].trim_start_matches("--");
        let known = synod_node::config::option_specs()
            .find(|spec| spec.name == name)
            .context("a known option")?;
        reported.insert(known.name, pair[1].clone());
    }
    Ok(Config::resolve(&RawOptions(reported), &|_| None)?)
}

/// A member with the whole code of a node, elected as any other, that does besides what a test wants: it runs in the test, so no `synod` can do the same.
pub struct Turncoat {
    pub config: Config,
    handed: oneshot::Receiver<Inside>,
    stop: watch::Sender<bool>,
    life: JoinHandle<Result<(), String>>,
}

impl Turncoat {
    /// Starts in the place of this node, whose process must not run.
    pub fn start(world: &World, id: u64) -> Result<Self> {
        let config = config_of(world, id)?;
        let (hand, handed) = oneshot::channel();
        let (stop, stopped) = watch::channel(false);
        let own = config.clone();
        let life = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build();
            let runtime = runtime.map_err(|why| why.to_string())?;
            // a test that has failed takes nothing any more
            let inside = |replica, identity| drop(hand.send(Inside { replica, identity }));
            let ended = runtime.block_on(synod_node::run::serve(
                own,
                Extension::default(),
                stopped,
                inside,
            ));
            runtime.shutdown_timeout(Duration::from_millis(500));
            ended.map_err(|why| why.to_string())
        });
        Ok(Self {
            config,
            handed,
            stop,
            life,
        })
    }

    /// Once, when it is registered.
    pub async fn inside(&mut self) -> Result<Inside> {
        (&mut self.handed)
            .await
            .context("it ended before it was registered")
    }

    /// As upon SIGTERM.
    pub async fn end(self) -> Result<()> {
        self.stop.send_replace(true);
        let life = self.life;
        let ended = tokio::task::spawn_blocking(move || life.join()).await?;
        let ended = ended.map_err(|_| anyhow::anyhow!("it panicked"))?;
        ended.map_err(anyhow::Error::msg)
    }
}

pub struct Liar {
    pub config: Arc<Config>,
    pub identity: Identity,
    pub frame_signer: FrameSigner,
    pub socket: UdpSocket,
    pub book: Arc<PeerDirectory>,
    pub gate: Arc<Fence>,
    pub log: Log,
    pub links: Links,
    pub door: Arc<Door>,
    _disk: Arc<DataDir>,
}

impl Liar {
    /// Registers token `id`, as its node would.
    #[expect(
        clippy::too_many_lines,
        reason = "the steps of a node's start, by hand"
    )]
    pub async fn register(world: &World, id: u64) -> Result<Self> {
        let config = Arc::new(config_of(world, id)?);
        let disk = Arc::new(DataDir::open(
            &config.data_dir,
            config.cluster(),
            config.token,
        )?);
        let adoption = Adoption::open(Arc::clone(&disk))?;
        let shared_status = SharedStatus::default();
        let chain = boot::connect(&config, &shared_status).await?;
        let tls = TlsIdentity::generate()?;
        let identity = boot::identify(&config, &disk, &chain, &shared_status, tls).await?;
        let owner = Wallet::from_secret(&DEV_KEYS[id as usize - 1])?;
        let wallet = identity.wallet.address();
        let gas = 1_000_000_000_000_000_000;
        operator::adopt(
            &chain,
            &owner,
            config.token,
            wallet,
            identity.instance_id,
            gas,
        )
        .await?;
        let membership =
            boot::register(&config, &identity, &chain, &disk, &shared_status, &adoption).await?;
        // it believes everybody; whether it is believed is the others' business
        let admissions = Arc::new(Admissions::new(config.token, true));
        let book = Arc::new(PeerDirectory::new(
            admissions,
            Arc::clone(&identity.attester),
            Gateways::default(),
        ));
        book.follow(&membership.view, &[]);
        let gate = Arc::new(Fence::new(config.token));
        let transport = Arc::new(LinkTransport::default());
        let settings = Settings {
            token: config.token,
            cluster: config.cluster(),
            wallet: identity.wallet.address(),
            dir: disk.log_dir(),
            heartbeat: Duration::from_millis(50),
            lease: Duration::from_millis(300),
        };
        let application = synod_node::run::built_in();
        let files =
            Files::open(disk.log_dir(), config.cluster(), config.token, application).await?;
        let log = files
            .start(settings, Arc::clone(&gate), transport.clone())
            .await?;
        let door = Arc::new(Door {
            log: log.clone(),
            heard: Mutex::default(),
        });
        let me = LinkSettings {
            cluster: config.cluster(),
            me: config.token,
            incarnation: membership.incarnation,
            behind_gateway: false,
        };
        let listener = Links::bind(config.link.into())?;
        let links = listener.start(
            me,
            Arc::clone(&identity.session),
            identity.tls.clone(),
            book.clone(),
            door.clone(),
        )?;
        transport.connect(links.clone());
        let frame_signer = FrameSigner::new(config.cluster(), config.token, membership.incarnation);
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        Ok(Self {
            config,
            identity,
            frame_signer,
            socket,
            book,
            gate,
            log,
            links,
            door,
            _disk: disk,
        })
    }

    /// A genuine frame of this member.
    pub fn frame(&mut self, to: Option<Token>, message: &Message) -> Vec<u8> {
        self.frame_signer.sign(&self.identity.session, to, message)
    }

    /// A frame as a datagram, sealed as the member whose name it bears would: whoever runs the app knows the group's secret.
    pub fn send(&self, world: &World, node: u64, frame: &[u8]) -> Result<()> {
        self.throw(world, node, &self.datagram(frame)?)
    }

    /// The same, to be sent from elsewhere.
    pub fn datagram(&self, frame: &[u8]) -> Result<Vec<u8>> {
        let author = frame[40..48].try_into().context("a header")?;
        let author = Token(u64::from_be_bytes(author));
        let registered = self.book.session(author).map(|(_, session)| session);
        let session = registered.unwrap_or_else(|| self.identity.session.public());
        Ok(self.identity.group.of(author, &session).encrypt(frame))
    }

    /// Any bytes.
    pub fn throw(&self, world: &World, node: u64, bytes: &[u8]) -> Result<()> {
        self.socket
            .send_to(bytes, ("127.0.0.1", world.node(node).udp))?;
        Ok(())
    }

    /// Its own gate believes that the contract elected it for this term.
    pub fn usurp(&self, term: Term) {
        let me = self.config.token;
        self.gate.update(|standing| {
            standing.mute = synod_log::Mute::Unmuted;
            standing.term = term;
            standing.leader = Some(me);
        });
        self.log.claim(Some((term, 1)));
    }
}
