//! The peer directory: each member's session key and endpoint from the contract, and its UDP address from verified
//! frames.
//!
//! Any listed member may start a handshake and ask for evidence. Only admitted members get links, and only their frames
//! are opened.

use crate::identity::attester::{Asker, Attester};
use crate::peers::admission::{Admissions, participants};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use synod_net::endpoint::{Endpoint, Gateways};
use synod_net::links::{LinkPeer, PeerResolver, Wanted};
use synod_wire::signed::Sessions;
use synod_wire::{ChainView, Hash, Incarnation, Member, SessionPublic, Token};

#[derive(Default)]
struct Table {
    members: BTreeMap<Token, Entry>,
    log_id: Option<Hash>,
    hints: BTreeMap<Token, SocketAddr>,
}

impl Table {
    fn follow(&mut self, gateways: &Gateways, view: &ChainView, replicas: &[Token]) {
        let members = &mut self.members;
        members.retain(|token, _| view.member(*token).is_some() || replicas.contains(token));
        for m in participants(view, replicas) {
            let entry = members.entry(m.token).or_insert_with(|| Entry::new(m));
            // A former member may also have registered again between two polls.
            if entry.incarnation != m.incarnation {
                *entry = Entry::new(m);
            }
            entry.link = gateways.allow(&m.endpoint);
        }
        for (token, entry) in members {
            entry.ended = view.member(*token).is_none();
        }
    }
}

struct Entry {
    incarnation: Incarnation,
    session: SessionPublic,
    link: Option<Endpoint>,
    udp: Option<UdpAddress>,
    /// Removed from the contract, but still a Raft voter. It keeps its link, and its frames are dropped.
    ended: bool,
}

impl Entry {
    fn new(member: &Member) -> Self {
        Self {
            incarnation: member.incarnation,
            session: member.session,
            link: None,
            udp: None,
            ended: false,
        }
    }
}

/// A member's address changes only after this much silence from the old one, because anyone can replay a datagram from
/// another address and arrive first. Links carry the frames of a member that has really moved.
const ADDRESS_HOLD_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug)]
struct UdpAddress {
    address: SocketAddr,
    last_seen_ms: u64,
}

impl UdpAddress {
    fn after(before: Option<Self>, now: u64, from: SocketAddr) -> Self {
        match before {
            Some(kept) if kept.address != from && now < kept.last_seen_ms + ADDRESS_HOLD_MS => kept,
            _ => Self {
                address: from,
                last_seen_ms: now,
            },
        }
    }
}

/// Shared by the packet filter, the links and the driver.
pub struct PeerDirectory {
    table: RwLock<Table>,
    gateways: Gateways,
    admissions: Arc<Admissions>,
    attester: Arc<Attester>,
}

/// A view of the directory with only the admitted members.
pub struct Admitted<'a>(&'a PeerDirectory);

impl Sessions for Admitted<'_> {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        if self.0.read().members.get(&token)?.ended {
            return None;
        }
        let found = self.0.session(token)?;
        self.0.admits(token, found.0).then_some(found)
    }
}

pub(crate) trait AdmittedSessions: Sessions {
    /// Whether this member is registered but not admitted.
    fn keeps_out(&self, token: Token) -> bool;
}

impl AdmittedSessions for Admitted<'_> {
    fn keeps_out(&self, token: Token) -> bool {
        self.0.keeps_out(token)
    }
}

impl PeerDirectory {
    /// Members whose endpoint is a host name are dialled only through `gateways`.
    pub fn new(admissions: Arc<Admissions>, attester: Arc<Attester>, gateways: Gateways) -> Self {
        Self {
            table: RwLock::default(),
            gateways,
            admissions,
            attester,
        }
    }

    /// The admitted members.
    pub fn admitted(&self) -> Admitted<'_> {
        Admitted(self)
    }

    /// Whether this member is registered but not admitted.
    pub fn keeps_out(&self, token: Token) -> bool {
        self.session(token)
            .is_some_and(|(incarnation, _)| !self.admits(token, incarnation))
    }

    fn admits(&self, token: Token, incarnation: Incarnation) -> bool {
        self.admissions
            .admits(token, incarnation, self.attester.now_s())
    }

    /// Sets the addresses from `--peers`. Each is used until a frame of that member verifies.
    pub fn hint(&self, peers: &BTreeMap<Token, SocketAddrV4>) {
        let hints = peers.iter().map(|(token, at)| (*token, (*at).into()));
        self.write().hints = hints.collect();
    }

    /// Updates the directory after a change of the contract or of the log's replicas.
    pub fn follow(&self, view: &ChainView, replicas: &[Token]) {
        self.attester.observe_block(view.block);
        self.admissions.follow(view, replicas);
        self.write().follow(&self.gateways, view, replicas);
    }

    /// Members that were removed from the contract, but not yet from the log.
    pub fn ended(&self) -> BTreeMap<Token, Incarnation> {
        let table = self.read();
        let ended = table.members.iter().filter(|(_, entry)| entry.ended);
        ended
            .map(|(token, entry)| (*token, entry.incarnation))
            .collect()
    }

    /// Records the source of a verified frame. `now` is in monotonic milliseconds.
    pub fn learn(&self, now: u64, token: Token, from: SocketAddr) {
        if let Some(entry) = self.write().members.get_mut(&token) {
            entry.udp = Some(UdpAddress::after(entry.udp, now, from));
        }
    }

    /// The member's unicast address: the learned one, else the one from `--peers`, else its endpoint in the contract.
    /// UDP and links share a port number by default.
    pub fn udp(&self, token: Token) -> Option<SocketAddr> {
        let table = self.read();
        let entry = table.members.get(&token)?;
        let hint = table.hints.get(&token).copied();
        let link = match entry.link {
            Some(Endpoint::At(address)) => Some(address),
            Some(Endpoint::Named { .. }) | None => None,
        };
        let learned = entry.udp.map(|found| found.address);
        learned.or(hint).or(link)
    }

    /// Sets the log's id once its first entry is known.
    pub fn set_log_id(&self, log_id: Hash) {
        if self.read().log_id != Some(log_id) {
            self.write().log_id = Some(log_id);
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sessions for PeerDirectory {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        self.read()
            .members
            .get(&token)
            .map(|entry| (entry.incarnation, entry.session))
    }
}

impl PeerResolver for PeerDirectory {
    fn endpoint(&self, token: Token) -> Option<Endpoint> {
        self.read().members.get(&token)?.link.clone()
    }

    fn log_id(&self) -> Option<Hash> {
        self.read().log_id
    }

    fn admitted(&self, peer: LinkPeer) -> bool {
        self.admits(peer.token, peer.incarnation)
    }

    fn evidence(&self, peer: LinkPeer, wanted: Wanted) -> BoxFuture<'static, Option<Vec<u8>>> {
        let who = Asker::Member {
            token: peer.token,
            admitted: PeerResolver::admitted(self, peer),
        };
        let attester = Arc::clone(&self.attester);
        Box::pin(async move {
            match wanted {
                Wanted::Registered(hash) => attester.held(hash).map(|held| held.bytes.clone()),
                // The attester counts and logs refusals.
                Wanted::Fresh(nonce) => attester.challenge(who, nonce).await.ok(),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{member, view};

    #[test]
    fn former_member_is_known_by_its_last_registration() {
        let (mut table, token) = (Table::default(), Token(2));
        let mut follow = |view: &ChainView, replicas: &[Token]| {
            table.follow(&Gateways::default(), view, replicas);
            let entry = table.members.get(&token);
            entry.map(|entry| (entry.incarnation, entry.ended))
        };
        let replicas = [Token(1), token];
        let listed = view(vec![member(token, 1)]);
        assert_eq!(follow(&listed, &replicas), Some((Incarnation(1), false)));
        let mut sold = view(Vec::new());
        sold.former = vec![member(token, 2)];
        assert_eq!(follow(&sold, &replicas), Some((Incarnation(2), true)));
        assert_eq!(follow(&sold, &replicas[..1]), None);
    }

    /// Somebody who hears a member's multicast says it again to us, and comes first once.
    #[test]
    fn replayed_datagram_does_not_change_a_live_peers_address() {
        let [own, other] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut found = None;
        for (now, from, expected) in [
            (0, own, own),
            (100, other, own),
            (1_900, own, own),
            (3_800, other, own),
            (3_900, other, other),
        ] {
            found = Some(UdpAddress::after(found, now, from));
            assert_eq!(found.map(|f| f.address), Some(expected), "at {now}");
        }
    }
}
