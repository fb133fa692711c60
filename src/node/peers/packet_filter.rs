//! The packet filter, which runs on the threads of the UDP sockets so that a flood does not reach the driver.
//!
//! The cheapest checks come first: length, magic, version, cluster, sender, recipient and replay, then decryption, then
//! the sender's rate limit. The signature of what passes is verified next. Only verified frames update the replay
//! windows and the known addresses.

mod budgets;

use crate::lock;
use crate::peers::directory::AdmittedSessions;
pub(crate) use budgets::{Budgets, TRADES_PER_S, Topic};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use synod_net::paths::PeerPath;
use synod_wire::group::Claim;
use synod_wire::signed::{Opener, Refused, Sessions, Windows};
use synod_wire::{GroupKey, Incarnation, SessionPublic, Token};

/// Shortest interval between the chain polls that unverified frames may cause.
const POLL_INTERVAL_MIN_MS: u64 = 300;

/// The previous session of this node's token, which may still be running.
pub(crate) struct Former(pub(crate) Token, pub(crate) (Incarnation, SessionPublic));

impl Sessions for Former {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        (token == self.0).then_some(self.1)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The metric label. `None` for this node's own multicast, which is not counted.
    pub reason: Option<&'static str>,
    /// The sender may have a registration that this node has not seen.
    pub asks_chain: bool,
}

/// Has no clock: callers pass the time in milliseconds.
pub(crate) struct PacketFilter {
    pub opener: Opener,
    group: Arc<GroupKey>,
    former: Option<(Incarnation, SessionPublic)>,
    state: Mutex<State>,
    logged_second: AtomicU64,
}

#[derive(Default)]
struct State {
    windows: Arc<Windows>,
    budgets: Budgets,
    next_poll_ms: u64,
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
            state: Mutex::default(),
            logged_second: AtomicU64::default(),
        }
    }

    /// Returns the decrypted frame, if its signature should be verified.
    pub(crate) fn check(
        &self,
        members: &dyn AdmittedSessions,
        now: u64,
        datagram: &[u8],
        from: SocketAddr,
        path: PeerPath,
    ) -> Result<Vec<u8>, Refusal> {
        let weigh = |why: Refused| {
            let refusal = self.weigh(members, now, &why, path);
            if refusal.reason.is_some() {
                self.log_refusal(now, from, &why);
            }
            refusal
        };
        let windows = Arc::clone(&lock(&self.state).windows);
        let (claim, topic) = match self.opener.glance(datagram, members, &windows) {
            Ok(claim) if claim.is_causal() => (claim, Topic::Trade),
            Ok(claim) => (claim, Topic::Other),
            Err(why) => {
                let former = self.former_claim(datagram, &why);
                (former.ok_or_else(|| weigh(why))?, Topic::Former)
            }
        };
        let frame = claim.decrypt(&self.group).map_err(weigh)?;
        // A datagram that decrypts may still be a replay, or come from a compromised node.
        let mut state = lock(&self.state);
        let allowed = state
            .budgets
            .spend(now, claim.author(), from, topic, topic.cost(&frame));
        allowed.then_some(frame).ok_or(Refusal {
            reason: Some("too many"),
            asks_chain: false,
        })
    }

    /// Logs one example a second, so that a flood cannot fill the disk.
    fn log_refusal(&self, now: u64, from: SocketAddr, why: &Refused) {
        let second = now / 1_000;
        if self.logged_second.swap(second, Ordering::Relaxed) != second {
            tracing::debug!(%from, "datagram refused: {why}");
        }
    }

    /// Recognises a datagram from this token's previous session. The driver reports it if the signature verifies.
    fn former_claim<'a>(&self, datagram: &'a [u8], why: &Refused) -> Option<Claim<'a>> {
        let me = self.opener.me;
        let former = self.former.filter(|(incarnation, _)| {
            matches!(why, Refused::OtherIncarnation { token, found, .. } if *token == me && found == incarnation)
        })?;
        let anonymous = Opener {
            me: Token(0),
            ..self.opener
        };
        let windows = Windows::default();
        anonymous
            .glance(datagram, &Former(me, former), &windows)
            .ok()
    }

    /// Classifies a frame that this filter or the driver rejected.
    pub(crate) fn weigh(
        &self,
        members: &dyn AdmittedSessions,
        now: u64,
        why: &Refused,
        path: PeerPath,
    ) -> Refusal {
        let (mut reason, mut may_be_new) = (why.label(), false);
        match why {
            Refused::NotForMe { token, .. }
                if *token == self.opener.me && path == PeerPath::Multicast =>
            {
                return Refusal::default();
            }
            Refused::UnknownSender { token } if members.keeps_out(*token) => reason = "unattested",
            Refused::UnknownSender { .. } => may_be_new = true,
            Refused::OtherIncarnation {
                expected, found, ..
            } => may_be_new = found > expected,
            _ => {}
        }
        Refusal {
            reason: Some(reason),
            asks_chain: may_be_new && self.may_poll(now),
        }
    }

    fn may_poll(&self, now: u64) -> bool {
        let mut state = lock(&self.state);
        let due = now >= state.next_poll_ms;
        if due {
            state.next_poll_ms = now + POLL_INTERVAL_MIN_MS;
        }
        due
    }

    /// Copies the driver's replay windows.
    pub(crate) fn follow(&self, windows: &Windows) {
        let windows = Arc::new(windows.clone());
        lock(&self.state).windows = windows;
    }

    /// Records the source of a new, verified frame.
    pub(crate) fn heard(&self, now: u64, author: Token, from: SocketAddr) {
        lock(&self.state).budgets.heard(now, author, from);
    }
}

#[cfg(test)]
pub(super) mod tests;
