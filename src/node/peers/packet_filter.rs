//! The first look at datagrams, on the threads of their sockets (`udp`). In the order of cost: length, magic, version, cluster, sender, addressee, replay; then the
//! seal; then whether its sender may cause one more signature to be verified. Only what is left reaches the driver (`hearing`), as a frame whose seal is open.
//!
//! Nothing is believed here. A frame that the driver has verified tells two things: which numbers are used, and where a member is.

mod budgets;

use crate::clock::Clock;
use crate::observe::metrics::Metrics;
use crate::peers::directory::PeerDirectory;
pub(crate) use budgets::{Budgets, Topic};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use synod_net::paths::PeerPath;
use synod_net::udp::{FirstLook, Look, Tally, Via};
use synod_wire::group::Claim;
use synod_wire::seal::{Opener, Refused, Sessions, Windows};
use synod_wire::{GroupKey, Incarnation, SessionPublic, Token};
use tokio::sync::Notify;

/// A frame that does not verify may make us read the chain this often, and no oftener.
const STRANGER_LOOK_MS: u64 = 300;

/// Whose frames are read.
pub(crate) trait Members: Sessions {
    /// Registered, and not let in.
    fn keeps_out(&self, token: Token) -> bool;
}

/// The session that we replaced, if it still speaks.
pub(crate) struct Former(pub(crate) Token, pub(crate) (Incarnation, SessionPublic));

impl Sessions for Former {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        (token == self.0).then_some(self.1)
    }
}

/// What becomes of a frame that is not heard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// It is counted under this; our own multicast, which comes back, is not.
    pub reason: Option<&'static str>,
    /// The contract may know more than we do.
    pub asks_chain: bool,
}

/// Told the time, in milliseconds.
pub(crate) struct PacketFilter {
    opener: Opener,
    group: Arc<GroupKey>,
    former: Option<(Incarnation, SessionPublic)>,
    memory: Mutex<Memory>,
    /// The second in which a refusal was last written down.
    told_at: AtomicU64,
}

#[derive(Default)]
struct Memory {
    windows: Arc<Windows>,
    budgets: Budgets,
    look_at: u64,
}

impl PacketFilter {
    /// `former` is the session that this one replaced.
    pub(crate) fn new(
        opener: Opener,
        group: Arc<GroupKey>,
        former: Option<(Incarnation, SessionPublic)>,
    ) -> Self {
        Self {
            opener,
            group,
            former,
            memory: Mutex::default(),
            told_at: AtomicU64::default(),
        }
    }

    /// The frame in a datagram, if its signature is worth a look.
    pub(crate) fn judge(
        &self,
        members: &dyn Members,
        now: u64,
        datagram: &[u8],
        from: SocketAddr,
        way: PeerPath,
    ) -> Result<Vec<u8>, Refusal> {
        let weigh = |why: Refused| {
            let refusal = self.weigh(members, now, &why, way);
            if refusal.reason.is_some() {
                self.tell(now, from, &why);
            }
            refusal
        };
        let windows = Arc::clone(&self.lock().windows);
        let (claim, topic) = match self.opener.glance(datagram, members, &windows) {
            Ok(claim) if claim.is_causal() => (claim, Topic::Trade),
            Ok(claim) => (claim, Topic::Rest),
            Err(why) => {
                let former = self.of_former(datagram, &why);
                (former.ok_or_else(|| weigh(why))?, Topic::Former)
            }
        };
        let frame = claim.unseal(&self.group).map_err(weigh)?;
        // what opens is of our app, or a recording of it: neither may keep us busy with signatures
        let mut memory = self.lock();
        let may = memory.budgets.spend(now, claim.author(), from, topic);
        may.then_some(frame).ok_or(Refusal {
            reason: Some("too many"),
            asks_chain: false,
        })
    }

    /// One example a second: a flood must not fill a disk with what is said about it.
    fn tell(&self, now: u64, from: SocketAddr, why: &Refused) {
        let second = now / 1_000;
        if self.told_at.swap(second, Ordering::Relaxed) != second {
            tracing::debug!(%from, "datagram refused: {why}");
        }
    }

    /// In our own name, of the process that we replaced? The driver says so, if that one signed it.
    fn of_former<'a>(&self, datagram: &'a [u8], why: &Refused) -> Option<Claim<'a>> {
        let me = self.opener.me;
        let former = self.former.filter(|(incarnation, _)| {
            matches!(why, Refused::OtherIncarnation { token, found, .. } if *token == me && found == incarnation)
        })?;
        let nobody = Opener {
            me: Token(0),
            ..self.opener
        };
        let windows = Windows::default();
        nobody.glance(datagram, &Former(me, former), &windows).ok()
    }

    /// What becomes of a frame that was refused, here or by the driver.
    pub(crate) fn weigh(
        &self,
        members: &dyn Members,
        now: u64,
        why: &Refused,
        way: PeerPath,
    ) -> Refusal {
        let (mut reason, mut is_news) = (why.label(), false);
        match why {
            Refused::NotForMe { token, .. }
                if *token == self.opener.me && way == PeerPath::Multicast =>
            {
                return Refusal::default();
            }
            Refused::UnknownSender { token } if members.keeps_out(*token) => reason = "unattested",
            Refused::UnknownSender { .. } => is_news = true,
            Refused::OtherIncarnation {
                expected, found, ..
            } => is_news = found > expected,
            _ => {}
        }
        Refusal {
            reason: Some(reason),
            asks_chain: is_news && self.may_look(now),
        }
    }

    /// A stranger's frame costs us a look at the chain now and then.
    fn may_look(&self, now: u64) -> bool {
        let mut memory = self.lock();
        let due = now >= memory.look_at;
        if due {
            memory.look_at = now + STRANGER_LOOK_MS;
        }
        due
    }

    /// The driver has verified a frame, and these numbers are used.
    pub(crate) fn follow(&self, windows: &Windows) {
        let windows = Arc::new(windows.clone());
        self.lock().windows = windows;
    }

    /// A frame of this member verified, was news, and came from here.
    pub(crate) fn heard(&self, now: u64, author: Token, from: SocketAddr) {
        self.lock().budgets.heard(now, author, from);
    }

    /// What is remembered is whole whoever panicked.
    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The porter at his door.
pub(crate) struct UdpFilter {
    pub filter: Arc<PacketFilter>,
    pub directory: Arc<PeerDirectory>,
    pub metrics: Arc<Metrics>,
    pub clock: Clock,
    /// Whoever reads the chain.
    pub poll_chain: Arc<Notify>,
}

impl FirstLook for UdpFilter {
    fn look(&self, datagram: &[u8], from: SocketAddr, via: Via) -> Look {
        let (members, now) = (self.directory.admitted(), self.clock.now_ms());
        let judged = self.filter.judge(&members, now, datagram, from, via.into());
        match judged {
            Ok(frame) => Look::HandOn(frame),
            Err(refusal) => {
                if refusal.asks_chain {
                    self.poll_chain.notify_one();
                }
                refusal.reason.map_or(Look::Forget, Look::Refuse)
            }
        }
    }

    fn count(&self, refused: &Tally) {
        self.metrics.frames_refused(refused);
    }
}

#[cfg(test)]
mod tests;
