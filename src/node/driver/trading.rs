//! The ledger's part of the driver: wishes and frames in, frames, entries and news out.

use crate::clock::wall_seconds;
use crate::datadir::DataDirError;
use crate::driver::commands::Ask;
use crate::driver::{Driver, Ended};
use crate::observe::messages;
use rand_core::{OsRng, RngCore};
use std::io;
use synod_cluster::{Event as ClusterEvent, Health};
use synod_counter::State;
use synod_ledger::{Effect, Event, Facts, Intent, News, Word};
use synod_wire::{Authentic, Message, Offer, TradeId};

/// Between two lines about one fault of one member.
const REFUSAL_AGAIN_MS: u64 = 10_000;
/// Between two tries to write an outbox that found no room.
const KEEP_AGAIN_MS: u64 = 250;
/// People who wait for an offer to be on the disk wait for so long before it is synced. The log ends most trades sooner, and remembers them better: then the
/// disk has one thing less to do while it writes that very log.
const SYNC_AFTER_MS: u64 = 10;

/// While so few trades are undecided the end of ours is seen at once. More of them share a look, which costs as much as there are, and frames keep us awake.
const AWAITED_MAX: usize = 16;

/// An outbox that found no room on the disk. Until it is written nothing that we signed ourselves leaves, as if datagrams were lost; all else goes on,
/// since whoever leads also settles the trades of others.
pub(crate) struct Unkept {
    intents: Vec<Intent>,
    again_at: u64,
}

impl Driver {
    /// Somebody here may wait for the log to end what he has offered. Of what others offer, also to us, we hear a moment later: nobody has asked for it, and
    /// whoever did needs the processor.
    pub(crate) fn awaits_log(&self) -> bool {
        let (me, undecided) = (self.config.token, || self.ledger.open());
        undecided().take(AWAITED_MAX + 1).count() <= AWAITED_MAX
            && undecided().any(|trade| trade.offer.id.proposer == me)
    }

    /// Upon time, news in the log, or news of the office.
    pub(crate) fn tick_ledger(&mut self, now: u64) {
        let applied = self.engine.view().applied;
        let stands = (
            self.cluster.leader(),
            self.cluster.in_office() && !self.pen_down(),
            self.cluster.mute().may_speak() && self.outgoing.is_none(),
        );
        if now < self.ledger.deadline() && self.ledger_seen == (applied, stands) {
            return;
        }
        self.ledger_seen = (applied, stands);
        let (leader, in_office, may_speak) = stands;
        let facts = Facts {
            wall_ms: (wall_seconds() * 1_000.0) as u64,
            log_time_ms: self.engine.with_state(|state| state.log_time_ms),
            leader,
            in_office,
            may_speak,
            dice: OsRng.next_u64(),
        };
        self.tell_ledger(now, Event::Tick(facts));
        self.check_rules();
    }

    /// A causal message, or a question about some.
    pub(crate) fn hear_trade(&mut self, message: Authentic<Message>, bytes: &[u8]) {
        let bytes = bytes.to_vec();
        self.tell_ledger(self.clock.now_ms(), Event::Frame { message, bytes });
    }

    /// Wishes of an earlier boot.
    pub(crate) fn restore_outbox(&mut self) {
        if let Some(index) = self.disk.told() {
            self.tell_ledger(self.clock.now_ms(), Event::Told(index));
        }
        match self.outbox.read() {
            Ok(intents) if intents.is_empty() => {}
            Ok(intents) => self.tell_ledger(self.clock.now_ms(), Event::Restore(intents)),
            Err(why) => self.ended = Some(Ended::Broken(why.to_string())),
        }
    }

    /// What a person wants.
    pub(crate) async fn ask(&mut self, ask: Ask) {
        let now = self.clock.now_ms();
        match ask {
            Ask::Trade { ticket, wish } => self.tell_ledger(now, Event::Wish { ticket, wish }),
            Ask::Say { id, word, reply } => {
                let answer = self.say_of(now, id, word).await;
                // he may have gone
                let _ = reply.send(answer);
            }
            Ask::CallElection { reply } if self.caller.is_some() => {
                // he may have gone
                let _ = reply.send(Err(
                    "another election request is already in progress".to_owned()
                ));
            }
            Ask::CallElection { reply } => {
                self.cluster.handle(now, ClusterEvent::CallElection);
                self.caller = Some(reply);
            }
            Ask::Recover { reply } => {
                let answer = match self.cluster.accept_loss() {
                    true => Ok(messages::LOSS_ACCEPTED.to_owned()),
                    false => Err(messages::NOTHING_LOST.to_owned()),
                };
                if let Ok(text) = &answer {
                    self.say(messages::Severity::Warn, text);
                }
                // he may have gone
                let _ = reply.send(answer);
            }
        }
    }

    /// Answered when the disk knows it: whoever restarts this node right after the answer must not find the offer again that he took back.
    async fn say_of(&mut self, now: u64, id: TradeId, word: Word) -> Result<String, String> {
        let may = |driver: &Self| {
            let may = |state: &State| driver.ledger.may_say(&state.accounts, id, word);
            driver.engine.with_state(may)
        };
        may(self).map_err(|why| why.to_string())?;
        self.tell_ledger(now, Event::Say { id, word });
        // only a clock without room keeps a word back
        if may(self).is_ok() {
            return Err(messages::NO_ROOM_TO_SAY.to_owned());
        }
        self.perform_trades().await;
        match word == Word::Cancel && self.unkept.is_some() {
            true => Err(messages::CANCELLED_IN_MEMORY.to_owned()),
            false => Ok(messages::said(id, word)),
        }
    }

    pub(crate) fn tell_ledger(&mut self, now: u64, event: Event) {
        let ledger = &mut self.ledger;
        ledger.set_wall_clock(now, (wall_seconds() * 1_000.0) as u64);
        self.engine
            .with_state(|state| ledger.handle(now, &state.accounts, event));
    }

    /// In the order in which the machine wants it: what must be on the disk is there before it is said.
    pub(crate) async fn perform_trades(&mut self) {
        let now = self.clock.now_ms();
        if let Some(due) = self.unkept.take_if(|unkept| now >= unkept.again_at) {
            self.keep(due.intents);
        }
        let mut shown = false;
        let mut not_taken = Vec::new();
        while let Some(effect) = self.ledger.poll() {
            match effect {
                Effect::Keep(intents) => self.keep(intents),
                Effect::Note(intents) => {
                    let noted = self.outbox.note(&intents);
                    self.kept(noted, intents);
                }
                // said again when it is remembered
                Effect::Spread { .. } | Effect::Relay { .. } if self.unkept.is_some() => {}
                Effect::Told(index) => self.told = Some(index),
                Effect::Spread { kind, frame } => {
                    self.metrics.frame_sent(kind);
                    self.spread(&frame).await;
                }
                Effect::Relay { to, frames } => {
                    for frame in frames {
                        self.post.send(to, frame);
                    }
                }
                Effect::Ask { to, range } => self.send(Some(to), Message::CausalAsk(range)).await,
                Effect::AskClocks => self.ask_clocks().await,
                Effect::Base {
                    to,
                    incarnation,
                    first,
                } => {
                    let base = Message::CausalBase { incarnation, first };
                    self.send(Some(to), base).await;
                }
                Effect::Settle(settlement) => {
                    let id = settlement.offer.id;
                    // its client hears the end from whoever writes it
                    if id.proposer == self.config.token {
                        self.show_trades(&mut shown);
                    }
                    // none overtakes one that found no place
                    if !not_taken.is_empty() || !self.errands.settle(settlement) {
                        not_taken.push(id);
                    }
                }
                Effect::Close {
                    token,
                    incarnation,
                    last,
                } => self.errands.close_gap(token, incarnation, last),
                Effect::News(news) if self.is_in_log(&news) => self.tell(&news, &mut shown),
                Effect::News(news) => {
                    self.desk.follow(&news);
                    if let Some(news) = self.outbox.hold(news) {
                        self.tell(&news, &mut shown);
                    }
                }
            }
        }
        self.ledger.not_taken(now, &not_taken);
        while let Some(news) = self.outbox.next_told() {
            self.tell(&news, &mut shown);
        }
        self.sync_outbox(now);
    }

    /// Once somebody has waited for long enough.
    fn sync_outbox(&mut self, now: u64) {
        let lines = self.outbox.unsynced();
        let Some(lines) = lines.filter(|_| self.outbox.is_awaited()) else {
            self.sync_at = None;
            return;
        };
        if now >= *self.sync_at.get_or_insert(now + SYNC_AFTER_MS) {
            // what is noted while the disk works has a turn of its own
            self.sync_at = None;
            self.errands.sync_outbox(lines);
        }
    }

    /// Somebody asked again for what the log has decided: no disk of ours has to remember that.
    fn is_in_log(&self, news: &News) -> bool {
        let News::AskedBefore { offer, .. } = news else {
            return false;
        };
        let decided = |state: &State| state.accounts.decision(&offer.id).is_some();
        self.engine.with_state(decided)
    }

    /// Whoever hears of a trade may look in the same breath. `shown`: the facts are as new as the ledger already.
    fn show_trades(&self, shown: &mut bool) {
        if !std::mem::replace(shown, true) {
            self.publish_trades();
        }
    }

    /// People hear it, and before it what they had not heard yet of a trade that it ends. `shown`: see [`Self::show_trades`].
    fn tell(&mut self, news: &News, shown: &mut bool) {
        let held = match news {
            News::Decided { record, .. } => self.outbox.decided(&record.offer.id),
            _ => Vec::new(),
        };
        if matches!(news, News::Offered { .. } | News::Decided { .. }) {
            self.show_trades(shown);
        }
        for news in held.iter().chain([news]) {
            self.desk.tell(news);
            if let Some((loudness, mut text)) = messages::of_ledger(self.config.token, news)
                && self.is_worth_saying(news)
            {
                if let Some(why) = self.partings.why(self.config.token, news) {
                    text = format!("{text}; {why}");
                }
                self.say(loudness, &text);
            }
            if let News::Offered { offer, .. } | News::OfferedAnew { offer, .. } = news {
                self.say_if_it_waits(offer);
            }
        }
    }

    fn keep(&mut self, intents: Vec<Intent>) {
        let kept = self.outbox.keep(&intents);
        self.kept(kept, intents);
    }

    /// Upon a list that the outbox took, or did not take.
    fn kept(&mut self, kept: Result<(), DataDirError>, intents: Vec<Intent>) {
        let again_at = self.clock.now_ms() + KEEP_AGAIN_MS;
        self.unkept = kept.err().map(|why| {
            if !why.is_full() {
                let text = format!("cannot save pending trades to the outbox: {why}");
                self.ended = Some(Ended::Broken(text));
            }
            Unkept { intents, again_at }
        });
    }

    /// The disk has the outbox up to this list, or nobody knows what it has: then it is kept anew.
    pub(crate) fn outbox_synced(&mut self, upto: u64, done: io::Result<()>) {
        let Err(why) = self.outbox.synced(upto, done) else {
            return;
        };
        let newer = self.unkept.take().map(|unkept| unkept.intents);
        let intents = newer.unwrap_or_else(|| self.outbox.said().to_vec());
        self.kept(Err(why), intents);
    }

    /// A member that is refused the same thing a thousand times a second is named once in a while; all are counted.
    fn is_worth_saying(&mut self, news: &News) -> bool {
        let News::Refused { from, why } = news else {
            return true;
        };
        let now = self.clock.now_ms();
        let due = self.refusals_said.entry((*from, why.label())).or_default();
        let says = now >= *due;
        if says {
            *due = now + REFUSAL_AGAIN_MS;
        }
        says
    }

    /// Whoever offers to a member that is not heard would wait without a word for the expiry.
    fn say_if_it_waits(&self, offer: &Offer) {
        let mut peers = self.cluster.peers();
        let heard =
            peers.any(|(token, health, ..)| token == offer.with && health != Health::Failed);
        if !heard {
            let now_unix_ms = (wall_seconds() * 1_000.0) as u64;
            let (loudness, text) = messages::waits(self.config.token, offer, now_unix_ms);
            self.say(loudness, &text);
        }
    }

    /// Genesis fixes rules of the cluster: whoever was told other ones must not go on quietly.
    fn check_rules(&mut self) {
        let (credit, after) = (self.config.initial_credit, self.config.snapshot_after_bytes);
        if credit.is_none() && after.is_none() {
            return;
        }
        let Some((agreed, agreed_after)) = self.engine.with_state(|state| {
            let rules = (state.accounts.initial_credit(), state.pace.after_bytes());
            state.log_id.map(|_| rules)
        }) else {
            return;
        };
        let other = |option: &str, expected: String, found: String| {
            Some(Ended::Contradicted(format!(
                "{option} differs from the value that the cluster was created with: expected {expected}, found \
                 {found}. Remove the option, or correct it"
            )))
        };
        if let Some(said) = credit.filter(|said| *said != agreed) {
            let option = "--initial-credits (DS_INITIAL_CREDITS)";
            self.ended = other(option, agreed.to_string(), said.to_string());
        } else if let Some(said) = after.filter(|said| *said != agreed_after) {
            let (agreed, said) = (agreed_after >> 10, said >> 10);
            let option = "--snapshot-after (SYNOD_SNAPSHOT_AFTER)";
            self.ended = other(option, format!("{agreed} kilobytes"), said.to_string());
        }
    }
}
