//! Who is let in: a member without a verdict that holds gets no link, no new seat, no trade, and its frames are not read.
//!
//! Rule: told what the chain shows and what appraisals found, this answers whether a member is admitted now and whose
//! evidence is due; it knows no clock, socket or quote (`errand` has them). A verdict counts for one incarnation and until
//! its end; evidence that was renewed is judged anew while the former verdict still counts. Nobody is ever admitted
//! because the chain or the member cannot be reached.

pub mod appraiser;

use crate::peers::directory::taking_part;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_attest::{Check, Verdict};
use synod_wire::{ChainView, Hash, Incarnation, Member, Token};

/// First pause after evidence could not be judged; doubles up to [`PAUSE_MAX_MS`].
const PAUSE_MIN_MS: u64 = 50;
const PAUSE_MAX_MS: u64 = 2_000;
/// Evidence that was refused is looked at again so often: collateral may have been renewed meanwhile.
const REFUSED_AGAIN_MS: u64 = 60_000;

/// Where a member stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// Nothing has been judged yet.
    #[default]
    Pending,
    /// A verdict holds.
    Admitted,
    /// Judged, and not let in.
    Refused,
    /// Judged or not: let in by `--insecure-unattested-peers`.
    Unattested,
}

impl Standing {
    /// As shown in `/members`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Admitted => "admitted",
            Self::Refused => "refused",
            Self::Unattested => "unattested",
        }
    }
}

/// What is shown of a member's evidence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    /// Where it stands.
    pub standing: Standing,
    /// The verdict in words, or what is waited for.
    pub verdict: String,
    /// End of the verdict, unix seconds; 0 = none.
    pub until: u64,
}

/// Evidence that has to be fetched and judged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    /// Whose, and everything that the contract says of him.
    pub member: Member,
    /// What the contract names was judged before: a quote over a challenge of our own shows that he still is what he was,
    /// whether the chain can be reached or not.
    pub challenge: bool,
}

/// A line for people: something changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Who.
    pub token: Token,
    /// What it is now.
    pub standing: Standing,
    /// Why.
    pub why: String,
}

/// What an appraisal comes down to here.
struct Judgement {
    /// End of a verdict that admits; none = refused.
    until: Option<u64>,
    words: String,
    /// What it stands on: a fixed number of comparisons, and short texts of strangers in them.
    checks: Vec<Check>,
}

struct Entry {
    /// As the contract has it now.
    member: Member,
    /// The evidence that was judged last.
    judged: Option<Hash>,
    /// Class and end of the verdict that counts; none = refused or nothing yet.
    until: Option<u64>,
    verdict: String,
    checks: Vec<Check>,
    refused: bool,
    /// When a verdict that holds is made anew, unix seconds: with a tenth of its time left.
    anew_s: u64,
    next_ms: u64,
    pause_ms: u64,
    /// Said already; a lapse is said once.
    lapse_said: bool,
    /// Why it could not be judged when that was tried last.
    trouble: Option<String>,
    /// A challenge was refused: only another one shows that he is again what the contract names, and no document from
    /// before it.
    doubted: bool,
    /// The contract lists it no longer: what was found of it stands until the log has taken it out.
    ended: bool,
}

/// What outlives a boot of the member, so that booting again wins nothing.
#[derive(Default)]
struct Past {
    /// When his evidence was last asked for; 0 = never.
    asked_ms: u64,
    /// The refusal that people were told of last.
    refusal: Option<String>,
}

impl Entry {
    fn new(member: &Member) -> Self {
        Self {
            member: member.clone(),
            judged: None,
            until: None,
            verdict: String::new(),
            checks: Vec::new(),
            refused: false,
            anew_s: 0,
            next_ms: 0,
            pause_ms: 0,
            lapse_said: false,
            trouble: None,
            doubted: false,
            ended: false,
        }
    }

    /// Why it stands where it stands. A verdict that has ended is no reason for anything.
    fn words(&self, now_s: u64) -> String {
        let trouble = self
            .trouble
            .as_deref()
            .unwrap_or("its evidence has not been fetched yet");
        match self.until {
            Some(until) if until <= now_s => format!(
                "its verdict expired at {until} (Unix time) and has not been renewed: {trouble}"
            ),
            None if !self.refused => format!("no verdict yet: {trouble}"),
            _ => self.verdict.clone(),
        }
    }

    fn holds(&self, now_s: u64) -> bool {
        self.until.is_some_and(|until| now_s < until || self.ended)
    }

    fn pause(&mut self, now_ms: u64) {
        self.pause_ms = (self.pause_ms * 2).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
        self.next_ms = now_ms + self.pause_ms;
    }

    fn is_due(&self, now_ms: u64, now_s: u64) -> bool {
        let known = self.judged == Some(self.member.evidence_hash);
        let anew = self.until.is_none() || now_s >= self.anew_s;
        // what was found of a former member before stands
        let open = !self.ended || self.until.is_none();
        open && now_ms >= self.next_ms && (!known || anew)
    }
}

/// Everybody's standing.
pub struct Admissions {
    me: Token,
    /// `--insecure-unattested-peers`.
    everybody: bool,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    entries: BTreeMap<Token, Entry>,
    /// Of every token that was ever active; there are as many as the contract has minted.
    past: BTreeMap<Token, Past>,
}

impl Admissions {
    /// Nobody is admitted but ourselves, or everybody if `insecure_unattested_peers`.
    pub fn new(me: Token, insecure_unattested_peers: bool) -> Self {
        Self {
            me,
            everybody: insecure_unattested_peers,
            inner: Mutex::default(),
        }
    }

    /// The contract was read. A new incarnation has to show its evidence before anything else. Who has left is known here while it is one of the log's
    /// `replicas`.
    pub fn follow(&self, view: &ChainView, replicas: &[Token]) {
        let entries = &mut self.lock().entries;
        entries.retain(|token, _| view.member(*token).is_some() || replicas.contains(token));
        for m in taking_part(view, replicas).filter(|m| m.token != self.me) {
            let entry = entries.entry(m.token).or_insert_with(|| Entry::new(m));
            if entry.member.incarnation != m.incarnation {
                *entry = Entry::new(m);
            }
            if entry.member.evidence_hash != m.evidence_hash {
                (entry.next_ms, entry.pause_ms, entry.doubted) = (0, 0, false);
            }
            if entry.member != *m {
                entry.member = m.clone();
            }
        }
        for (token, entry) in entries.iter_mut() {
            entry.ended = view.member(*token).is_none();
        }
    }

    /// May this member, in this incarnation, take part now?
    pub fn admits(&self, token: Token, incarnation: Incarnation, now_s: u64) -> bool {
        if token == self.me || self.everybody {
            return true;
        }
        self.lock()
            .entries
            .get(&token)
            .is_some_and(|entry| entry.member.incarnation == incarnation && entry.holds(now_s))
    }

    /// Whose evidence has to be fetched now; who was asked longest ago comes first, or members that never answer would
    /// keep the others from being judged. A new boot or a renewal makes nobody first: both are free to repeat.
    pub fn due(&self, now_ms: u64, now_s: u64) -> Vec<Due> {
        let inner = self.lock();
        let asked_ms = |token| inner.past.get(&token).map_or(0, |past| past.asked_ms);
        let mut due: Vec<&Entry> = inner
            .entries
            .values()
            .filter(|entry| entry.is_due(now_ms, now_s))
            .collect();
        due.sort_by_key(|entry| asked_ms(entry.member.token));
        due.into_iter()
            .map(|entry| Due {
                member: entry.member.clone(),
                challenge: entry.judged == Some(entry.member.evidence_hash)
                    && (entry.until.is_some() || entry.doubted),
            })
            .collect()
    }

    /// His evidence is asked for from now on.
    pub fn asked(&self, token: Token, now_ms: u64) {
        self.lock().past.entry(token).or_default().asked_ms = now_ms.max(1);
    }

    /// Evidence was judged: only an appraisal lets anybody in. A verdict about what is no longer the case counts for
    /// nothing.
    pub fn judged(&self, due: &Due, verdict: &Verdict, now_ms: u64, now_s: u64) -> Option<Change> {
        let judgement = Judgement {
            until: verdict.is_admissible().then(|| verdict.valid_until()),
            words: verdict.to_string(),
            checks: verdict.checks().to_vec(),
        };
        self.conclude(due, judgement, now_ms, now_s)
    }

    fn conclude(&self, due: &Due, found: Judgement, now_ms: u64, now_s: u64) -> Option<Change> {
        let member = &due.member;
        let Inner { entries, past } = &mut *self.lock();
        let entry = entries
            .get_mut(&member.token)
            .filter(|entry| entry.member.incarnation == member.incarnation)?;
        let before = (entry.refused, entry.holds(now_s), entry.verdict.clone());
        entry.judged = Some(member.evidence_hash);
        entry.verdict = found.words;
        entry.checks = found.checks;
        entry.trouble = None;
        entry.until = found.until;
        entry.refused = found.until.is_none();
        entry.lapse_said = false;
        entry.doubted = entry.refused && due.challenge;
        entry.pause_ms = 0;
        entry.next_ms = now_ms + found.until.map_or(REFUSED_AGAIN_MS, |_| PAUSE_MAX_MS);
        if let Some(until) = found.until {
            entry.anew_s = until - until.saturating_sub(now_s) / 10;
        }
        let after = (entry.refused, entry.holds(now_s), entry.verdict.clone());
        let refusal = entry.refused.then(|| entry.verdict.clone());
        let said = &mut past.entry(member.token).or_default().refusal;
        let told = refusal.is_some() && *said == refusal;
        *said = refusal;
        (before != after && !told).then(|| Change {
            token: member.token,
            standing: self.standing(entry, true),
            why: entry.verdict.clone(),
        })
    }

    /// Evidence could not be judged: it, or something that the judgement needs, is out of reach. A verdict that still
    /// holds goes on holding until its end.
    pub fn failed(&self, due: &Due, why: &str, now_ms: u64) {
        let member = &due.member;
        if let Some(entry) = self.lock().entries.get_mut(&member.token)
            && entry.member.incarnation == member.incarnation
        {
            entry.trouble = Some(why.to_owned());
            entry.pause(now_ms);
        }
    }

    /// Verdicts that have ended since the last look; each is named once.
    pub fn lapsed(&self, now_s: u64) -> Vec<Change> {
        let mut lapsed = Vec::new();
        for (token, entry) in &mut self.lock().entries {
            let ended = entry.until.is_some_and(|until| until <= now_s);
            if ended && !std::mem::replace(&mut entry.lapse_said, true) {
                lapsed.push(Change {
                    token: *token,
                    standing: Standing::Pending,
                    why: entry.words(now_s),
                });
            }
        }
        lapsed
    }

    /// For people. Ourselves and strangers have no entry.
    pub fn shown(&self, token: Token, now_s: u64) -> Option<Shown> {
        let inner = self.lock();
        let entry = inner.entries.get(&token)?;
        Some(Shown {
            standing: self.standing(entry, entry.holds(now_s)),
            verdict: entry.words(now_s),
            until: entry.until.unwrap_or_default(),
        })
    }

    /// Every comparison of its last appraisal.
    pub fn checks(&self, token: Token) -> Vec<Check> {
        let inner = self.lock();
        let entry = inner.entries.get(&token);
        entry.map_or_else(Vec::new, |entry| entry.checks.clone())
    }

    fn standing(&self, entry: &Entry, holds: bool) -> Standing {
        match (
            self.everybody,
            entry.until.is_some() && holds,
            entry.refused,
        ) {
            (false, true, _) => Standing::Admitted,
            (false, false, true) => Standing::Refused,
            (false, false, false) => Standing::Pending,
            (true, ..) => Standing::Unattested,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // entries are whole whoever panicked
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
