//! Fixtures for the driver's unit tests. The node under test is token 2 of three.

use crate::config::{Config, RawOptions};
use crate::datadir::DataDir;
use crate::driver::commands::{Ask, CommandQueue};
use crate::driver::context::{Applied, Context};
use crate::driver::outbound::{Network, Outbound};
use crate::sample;
use std::sync::Arc;
use synod_counter::{Counter, CounterState};
use synod_election::{Cluster, Event};
use synod_log::{Fence, State};
use synod_wire::ballot::Domain;
use synod_wire::message::{Heartbeat, Join, Role};
use synod_wire::signed::Sessions;
use synod_wire::{
    Anchor, ChainView, ClusterId, GroupKey, Hash, Incarnation, LogPosition, Message, SessionKey,
    SessionPublic, Term, Token,
};
use tokio::sync::mpsc;

pub(super) const ONE: Token = Token(1);
pub(super) const ME: Token = Token(2);
pub(super) const THREE: Token = Token(3);

pub(super) struct Fixture {
    pub cx: Arc<Context>,
    pub asks: mpsc::Receiver<Ask>,
    _dir: tempfile::TempDir,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let options = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
        ];
        let options = RawOptions(options.map(|(name, text)| (name, text.to_owned())).into());
        let mut config = Config::resolve(&options, &|_| None).unwrap();
        config.timing = synod_election::Settings::lan();
        let (dir, (commands, asks)) = (tempfile::tempdir().unwrap(), CommandQueue::new());
        let disk = DataDir::open(&dir.path().join("data"), config.cluster(), ME).unwrap();
        let cx = Arc::new(Context {
            config: config.into(),
            incarnation: Incarnation(1),
            session: key().into(),
            disk: disk.into(),
            holds_backup: false,
            status: Arc::default(),
            metrics: Arc::default(),
            commands: commands.into(),
            gate: Fence::new(ME).into(),
            polls: Arc::default(),
        });
        Self {
            cx,
            asks,
            _dir: dir,
        }
    }

    pub(super) fn cx(&self) -> Arc<Context> {
        Arc::clone(&self.cx)
    }

    pub(super) fn outbound(&self) -> Outbound<Recorder> {
        Outbound::new(self.cx(), Recorder::default(), &group(), &view())
    }

    pub(super) fn cluster(&self, view: &ChainView) -> Cluster {
        let Join { nonce, http, held } = join();
        let me = synod_election::Identity {
            token: ME,
            incarnation: Incarnation(1),
            registered_term: Term(0),
            restarted: false,
            founder: false,
            lost: false,
            session: key().into(),
            domain: Domain {
                chain_id: self.cx.config.chain_id,
                contract: self.cx.config.contract,
            },
            nonce,
            http,
            held,
        };
        let mut cluster = Cluster::new(self.cx.config.timing.clone(), me, 0);
        cluster.handle(0, Event::Chain(view.clone()));
        cluster
    }

    /// How many lines for the operator contain this text.
    pub(super) fn lines_with(&self, text: &str) -> usize {
        let (lines, _) = self.cx.commands.notifier.lines();
        lines.iter().filter(|line| line.contains(text)).count()
    }
}

impl Applied for State {
    fn read_local<R>(&self, read: impl FnOnce(&CounterState) -> R) -> R {
        read(&self.get())
    }
}

/// The state before the first entry.
pub(super) fn empty_state() -> State {
    State::default().with::<Counter>()
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Sent {
    Multicast,
    Unicast(Token),
    Link(Token),
}

#[derive(Default)]
pub(super) struct Recorder(Vec<Sent>);

impl Recorder {
    pub(super) fn take(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.0)
    }
}

impl Network for Recorder {
    async fn multicast(&mut self, _: &[u8]) {
        self.0.push(Sent::Multicast);
    }

    async fn unicast(&mut self, to: Token, _: &[u8]) {
        self.0.push(Sent::Unicast(to));
    }

    fn link(&mut self, to: Token, _: Vec<u8>) {
        self.0.push(Sent::Link(to));
    }

    fn retain(&mut self, _: impl Fn(Token) -> bool) {}
}

pub(super) fn key() -> SessionKey {
    SessionKey::from_bytes(&[7; 32]).unwrap()
}

/// Every member has the same key.
pub(super) struct Everybody;

impl Sessions for Everybody {
    fn session(&self, _: Token) -> Option<(Incarnation, SessionPublic)> {
        Some((Incarnation(1), key().public()))
    }
}

pub(super) fn group() -> GroupKey {
    GroupKey::new(ClusterId(Hash::ZERO), &[1; 32])
}

/// Before the first election.
pub(super) fn view() -> ChainView {
    sample::view(
        [ONE, ME, THREE]
            .map(|token| sample::member(token, 1))
            .into(),
    )
}

pub(super) fn led_by(leader: Token) -> ChainView {
    ChainView {
        term: Term(1),
        leader: Some(leader),
        leader_incarnation: Incarnation(1),
        elected_block: 1,
        founding: false,
        ..view()
    }
}

pub(super) fn join() -> Join {
    Join {
        nonce: [5; 16],
        http: String::new(),
        held: LogPosition::default(),
    }
}

pub(super) fn heartbeat() -> Message {
    Message::Heartbeat(Heartbeat {
        role: Role::Follower,
        muted: false,
        term: Term(1),
        position: LogPosition::default(),
        committed: 0,
        applied: Anchor::default(),
        http: String::new(),
        unheard: Vec::new(),
    })
}
