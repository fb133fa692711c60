//! What a cold start may go on without. Two things it does not do unasked: count the vote of a disk that was lost, and
//! go on from a log without the *log anchor*, the place that the contract keeps: most members had it when they elected. Then the owners decide
//! (`synod recover`), each for its own node, and the log says for ever that they did.

use crate::{Cluster, Health, Notice};
use synod_wire::message::{Cold, Voice};
use synod_wire::{Anchor, LogPosition, Token};

/// Why a cold start does not go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// This disk lost its log, and has not got back all of it.
    NoLog,
    /// Nobody here has a log with the log anchor.
    Short {
        /// Entries of the longest log here.
        found: u64,
    },
}

impl Cluster {
    /// What an owner is asked to accept; none = nothing is lost, as far as we know, or others may still mend it.
    pub fn loss(&self) -> Option<Loss> {
        if !self.cold_start_is_late() {
            return None;
        }
        if self.me.lost {
            return Some(Loss::NoLog);
        }
        let others = self.present();
        let found = others.iter().map(|(_, position, _)| position.index).max();
        let found = found.unwrap_or(0).max(self.engine.position.index);
        let anchor = self.log_anchor().index;
        let known = others.iter().any(|(.., committed)| *committed >= anchor);
        (!self.has_anchor() && !known).then_some(Loss::Short { found })
    }

    /// Whether this node is a recovering voter, and the others have had time to finish the cold start without it.
    pub(crate) fn cold_start_is_late(&self) -> bool {
        let turn = self.settings.cold_start_wait_ms + self.settings.gather_ms;
        let waits = self.cold_since.is_some_and(|at| self.now - at >= turn);
        let muted = !self.mute.may_speak() && self.is_voter();
        // A node that was elected a moment ago may still start its term.
        muted && waits && self.leader_gone() && self.starts_cold()
    }

    /// The owner's word: until it is unmuted, this boot votes in a cold start whatever is lost, and takes a snapshot that only unmuted members vouch for. False: it is no cold start, and nothing changes.
    pub fn accept_loss(&mut self) -> bool {
        let cold = !self.mute.may_speak() && (self.starts_cold() || self.is_long_unled());
        self.accepts_loss |= cold;
        cold
    }

    /// Is the owner's word given, and still wanted?
    pub fn accepts_loss(&self) -> bool {
        self.accepts_loss
    }

    pub(crate) fn watch_loss(&mut self) {
        let loss = self.loss().filter(|_| !self.accepts_loss);
        // told once, and again when it is another one
        if loss != self.loss_said
            && let Some(loss) = loss
        {
            self.loss_said = Some(loss);
            self.notice(Notice::Lost(loss));
        }
    }

    /// How we ask for ballots; none = we do not stand.
    pub(crate) fn stands(&self) -> Option<Cold> {
        if self.anchor_is_unread() {
            return None;
        }
        if self.mute.may_speak() {
            return match self.starts_cold() {
                true => self.cold_request(),
                false => Some(Cold::No),
            };
        }
        // with our log, or in order to begin one where none is left
        let offers = self.engine.born || !self.me.lost || self.is_log_gone();
        if !offers || !self.starts_cold() {
            return None;
        }
        if !self.me.lost && self.has_anchor() && self.passes_anchor_check() {
            let position = self.engine.position;
            let could_win =
                self.owner_approves(position) || self.cold_start_could_succeed(position);
            return could_win.then_some(Cold::Yes);
        }
        self.accepts_loss.then_some(Cold::ByOwner)
    }

    /// The capacity in which this node signs for a candidate. `None` if it does not sign.
    pub(crate) fn voice(
        &self,
        candidate: Token,
        position: LogPosition,
        cold: Cold,
    ) -> Option<Voice> {
        let could_win = || self.cold_start_could_succeed(position);
        let stands_by_disk = cold == Cold::Yes && !self.speaks(candidate);
        if stands_by_disk
            && (self.has_stale_disk(candidate) || !could_win() && !self.owner_approves(position))
        {
            return None;
        }
        if self.mute.may_speak() {
            return Some(Voice::Full);
        }
        if cold == Cold::No || !self.starts_cold() {
            return None;
        }
        if self.owner_approves(position) {
            return Some(Voice::Owner);
        }
        // This node sees no need for a cold start itself, so it supports only the longest log.
        if self.cold_since.is_some() && !self.lacks_voices() && !self.is_longest(position) {
            return None;
        }
        let may_resume = self.holds_office(candidate) && self.speaks(candidate);
        (cold == Cold::Yes && !self.me.lost && (may_resume || could_win())).then_some(Voice::Disk)
    }

    /// The owner's decision covers only the longest log present, so that what is left is not lost too.
    pub(crate) fn owner_approves(&self, position: LogPosition) -> bool {
        self.accepts_loss && self.is_longest(position)
    }

    pub(crate) fn is_longest(&self, position: LogPosition) -> bool {
        self.present().iter().all(|(_, held, _)| *held <= position)
    }

    /// Every voter is here, and none has a log: whoever might still hold it has to come back, or lose its seat, before another one begins.
    pub(crate) fn is_log_gone(&self) -> bool {
        let present = self.present();
        let empty =
            |(_, position, _): &(Token, LogPosition, u64)| *position == LogPosition::default();
        !self.engine.born && present.len() + 1 == self.voters().len() && present.iter().all(empty)
    }

    /// What the next ballots record: where the office in force began, if enough members have that and may sign; whoever has not signs for nothing that it
    /// cannot compare.
    pub(crate) fn next_anchor(&self) -> Anchor {
        let known = self.log_anchor();
        let Some((at, newest)) = self.engine.begun.filter(|(_, a)| a.index > known.index) else {
            return known;
        };
        let (others, cold) = (self.present(), self.starts_cold());
        let signs = |token: Token| cold || self.speaks(token);
        let holders = others
            .iter()
            .filter(|(token, _, committed)| *committed >= at && signs(*token));
        let holds = |token| {
            token == self.me.token || self.peers.get(&token).is_some_and(|it| it.committed >= at)
        };
        // A cold start may need more ballots than the contract does.
        let suffice = !cold || self.cold_start_could_finish_with(holds);
        if (holders.count() + 1) * 2 > self.voters().len() && suffice {
            newest
        } else {
            known
        }
    }

    /// The contract's own, or the one that our log names.
    pub(crate) fn is_anchor(&self, anchor: Anchor) -> bool {
        anchor == self.log_anchor() || self.engine.begun.is_some_and(|(_, begun)| begun == anchor)
    }

    fn has_anchor(&self) -> bool {
        let anchor = self.log_anchor();
        anchor.index == 0 || self.engine.held_anchor == Some(anchor)
    }

    fn log_anchor(&self) -> Anchor {
        let view = self.chain.as_ref();
        view.map(|view| view.anchor).unwrap_or_default()
    }

    /// The other voters that are here: how long each log is, and how much of it is committed.
    pub(crate) fn present(&self) -> Vec<(Token, LogPosition, u64)> {
        let others = self.voters().into_iter().filter_map(|token| {
            let here = self.detector.health(token) != Health::Failed && token != self.me.token;
            let beat = self.peers.get(&token).filter(|_| here)?;
            Some((token, beat.position, beat.committed))
        });
        others.collect()
    }
}
