//! The address book: sessions as the contract lists them, addresses as verified frames show them. No
//! address is believed because of a datagram that did not verify. Whoever is listed may say
//! hello and ask for evidence; frames and links are for those whom `admission` lets in ([`PeerDirectory::admitted`]).

use crate::identity::attester::{Asker, Attester};
use crate::peers::admission::Admissions;
use crate::peers::packet_filter::Members;
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use synod_net::endpoint::{Endpoint, Gateways};
use synod_net::links::{LinkPeer, PeerResolver, Wanted};
use synod_wire::seal::Sessions;
use synod_wire::{ChainView, Hash, Incarnation, Member, SessionPublic, Token};

#[derive(Default)]
struct Pages {
    members: BTreeMap<Token, Entry>,
    log_id: Option<Hash>,
    hints: BTreeMap<Token, SocketAddr>,
}

impl Pages {
    fn follow(&mut self, gateways: &Gateways, view: &ChainView, replicas: &[Token]) {
        let members = &mut self.members;
        members.retain(|token, _| view.member(*token).is_some() || replicas.contains(token));
        for m in taking_part(view, replicas) {
            let entry = members.entry(m.token).or_insert_with(|| Entry::new(m));
            // a former one, too, may have registered again between two looks of ours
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
    udp: Option<Whereabouts>,
    /// The contract lists it no longer, and it votes in the log until that has taken it out: it gets a link, and nothing else.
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

/// Whoever hears a datagram may say it again from an address of its own, and now and then comes first. So an address is left only when nothing has come from it
/// for so long; by then the links carry what a member that moved has missed.
const KEPT_MS: u64 = 2_000;

/// Where a member's verified frames come from.
#[derive(Clone, Copy, Debug)]
struct Whereabouts {
    address: SocketAddr,
    heard_ms: u64,
}

impl Whereabouts {
    /// After another frame, which came from here.
    fn after(before: Option<Self>, now: u64, from: SocketAddr) -> Self {
        match before {
            Some(kept) if kept.address != from && now < kept.heard_ms + KEPT_MS => kept,
            _ => Self {
                address: from,
                heard_ms: now,
            },
        }
    }
}

/// Shared by frames, links and the driver.
pub struct PeerDirectory {
    pages: RwLock<Pages>,
    gateways: Gateways,
    admissions: Arc<Admissions>,
    attester: Arc<Attester>,
}

/// The same book without those whose evidence does not hold: what frames are opened with.
pub struct Admitted<'a>(&'a PeerDirectory);

impl Sessions for Admitted<'_> {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        let ended = |entry: &Entry| entry.ended;
        if self.0.read().members.get(&token).is_none_or(ended) {
            return None;
        }
        let found = self.0.session(token)?;
        self.0.admits(token, found.0).then_some(found)
    }
}

impl Members for Admitted<'_> {
    fn keeps_out(&self, token: Token) -> bool {
        self.0.keeps_out(token)
    }
}

/// Active members, and former ones that the log has not taken out yet: a node that begins anew has to know them, or it could not lead.
pub(crate) fn taking_part<'a>(
    view: &'a ChainView,
    replicas: &'a [Token],
) -> impl Iterator<Item = &'a Member> {
    let active = view.members.iter().filter(|m| m.active);
    active.chain(former_replicas(view, replicas))
}

fn former_replicas<'a>(
    view: &'a ChainView,
    replicas: &'a [Token],
) -> impl Iterator<Item = &'a Member> {
    let former = view.former.iter();
    former.filter(|m| replicas.contains(&m.token))
}

impl PeerDirectory {
    /// Empty. Members whose endpoint is a name are dialled through these gateways only.
    pub fn new(admissions: Arc<Admissions>, attester: Arc<Attester>, gateways: Gateways) -> Self {
        Self {
            pages: RwLock::default(),
            gateways,
            admissions,
            attester,
        }
    }

    /// Only whom we admit.
    pub fn admitted(&self) -> Admitted<'_> {
        Admitted(self)
    }

    /// Listed in the contract, and not let in.
    pub fn keeps_out(&self, token: Token) -> bool {
        self.session(token)
            .is_some_and(|(incarnation, _)| !self.admits(token, incarnation))
    }

    fn admits(&self, token: Token, incarnation: Incarnation) -> bool {
        self.admissions
            .admits(token, incarnation, self.attester.now_s())
    }

    /// Where an operator says that members are (`--peers`): used until a frame of theirs has verified.
    pub fn hint(&self, peers: &BTreeMap<Token, SocketAddrV4>) {
        let hints = peers.iter().map(|(token, at)| (*token, (*at).into()));
        self.write().hints = hints.collect();
    }

    /// Does this depend on the log's `replicas`, because the contract lists somebody no longer?
    pub fn heeds(&self, view: &ChainView, replicas: &[Token]) -> bool {
        let ended = || self.read().members.values().any(|entry| entry.ended);
        former_replicas(view, replicas).next().is_some() || ended()
    }

    /// The contract was read, or the log has other `replicas`.
    pub fn follow(&self, view: &ChainView, replicas: &[Token]) {
        self.attester.observe_block(view.block);
        self.admissions.follow(view, replicas);
        self.write().follow(&self.gateways, view, replicas);
    }

    /// Members that the contract lists no longer, and that the log has not taken out yet.
    pub fn ended(&self) -> BTreeMap<Token, Incarnation> {
        let pages = self.read();
        let ended = pages.members.iter().filter(|(_, entry)| entry.ended);
        ended
            .map(|(token, entry)| (*token, entry.incarnation))
            .collect()
    }

    /// A frame of this member verified, and came from here; `now` in milliseconds of the node's clock.
    pub fn learn(&self, now: u64, token: Token, from: SocketAddr) {
        if let Some(entry) = self.write().members.get_mut(&token) {
            entry.udp = Some(Whereabouts::after(entry.udp, now, from));
        }
    }

    /// Where this member's unicast frames go: learnt, else said by the operator, else the endpoint in the contract
    /// (UDP and link share a port number by default).
    pub fn udp(&self, token: Token) -> Option<SocketAddr> {
        let pages = self.read();
        let entry = pages.members.get(&token)?;
        let hint = pages.hints.get(&token).copied();
        let link = match entry.link {
            Some(Endpoint::At(address)) => Some(address),
            Some(Endpoint::Named { .. }) | None => None,
        };
        let learnt = entry.udp.map(|found| found.address);
        learnt.or(hint).or(link)
    }

    /// The log's first entry is known.
    pub fn set_log_id(&self, log_id: Hash) {
        if self.read().log_id != Some(log_id) {
            self.write().log_id = Some(log_id);
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Pages> {
        self.pages.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Pages> {
        self.pages.write().unwrap_or_else(PoisonError::into_inner)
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
        let pages = self.read();
        pages.members.get(&token)?.link.clone()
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
                // a refusal is counted and said where quotes are taken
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
    fn whoever_came_and_went_while_we_did_not_look_is_known_by_its_last_registration() {
        let (mut pages, token) = (Pages::default(), Token(2));
        let mut follow = |view: &ChainView, replicas: &[Token]| {
            pages.follow(&Gateways::default(), view, replicas);
            let entry = pages.members.get(&token);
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
    fn who_repeats_a_datagram_before_its_author_is_heard_moves_no_address() {
        let [own, other] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut found = None;
        for (now, from, expected) in [
            (0, own, own),
            (100, other, own),
            (1_900, own, own),
            (3_800, other, own),
            (3_900, other, other),
        ] {
            found = Some(Whereabouts::after(found, now, from));
            assert_eq!(found.map(|f| f.address), Some(expected), "at {now}");
        }
    }
}
