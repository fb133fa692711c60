//! Admission control. A member without a valid attestation verdict gets no link, cannot become a voter or trade, and
//! its frames are dropped.
//!
//! This module is a state machine with no clock or I/O: it is given the contract and the results of appraisals, and
//! says who is admitted and whose evidence is due. `appraiser` does the I/O. A verdict holds for one incarnation until
//! it expires, also while renewed evidence is appraised. An unreachable chain or member never leads to admission.

pub mod appraiser;
mod contract;
pub(crate) mod monitor;

use crate::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;
use synod_attest::contract::Software;
use synod_attest::{Check, Verdict};
use synod_wire::{ChainView, Hash, Incarnation, Member, Token};
use tokio::sync::Notify;

/// First delay after a failed appraisal. It doubles up to [`PAUSE_MAX_MS`].
const PAUSE_MIN_MS: u64 = 50;
const PAUSE_MAX_MS: u64 = 2_000;
/// Rejected evidence is appraised again after this time, because the collateral may have been renewed.
const REFUSED_RETRY_MS: u64 = 60_000;
/// A verdict stops being settled this long before its renewal.
const SETTLED_MARGIN_S: u64 = 2;

/// A member's admission state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// There is no verdict yet, or it has expired.
    #[default]
    Pending,
    /// A verdict holds.
    Admitted,
    /// Its evidence was rejected.
    Refused,
    /// Admitted by `--insecure-unattested-peers`, whatever the verdict.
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

/// A member's admission, as the API shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    /// The admission state.
    pub standing: Standing,
    /// The verdict, or the reason why there is none.
    pub verdict: String,
    /// Unix time at which the verdict expires, or 0.
    pub until: u64,
}

/// Evidence that has to be fetched and appraised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    /// The member, as the contract lists it.
    pub member: Member,
    /// Ask for a quote over a fresh challenge, because the registered evidence was appraised before. This works without
    /// the chain.
    pub challenge: bool,
}

/// A change of a member's admission state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The member.
    pub token: Token,
    /// The new state.
    pub standing: Standing,
    /// The reason.
    pub why: String,
}

struct Appraisal {
    /// Expiry of the verdict. `None` is a rejection.
    until: Option<u64>,
    summary: String,
    /// Bounded: a fixed number of checks, with short untrusted texts.
    checks: Vec<Check>,
}

struct Entry {
    member: Member,
    /// Hash of the evidence that was appraised last.
    judged: Option<Hash>,
    /// Expiry of the verdict. `None` after a rejection and before the first verdict.
    until: Option<u64>,
    verdict: String,
    checks: Vec<Check>,
    refused: bool,
    /// Unix time of the next appraisal, when a tenth of the verdict's validity is left.
    renew_at_s: u64,
    next_ms: u64,
    pause_ms: u64,
    lapse_reported: bool,
    last_error: Option<String>,
    /// After a failed challenge, only another challenge can admit the member. An older document cannot.
    challenge_failed: bool,
    /// Removed from the contract. Its verdict holds until the log has removed it too.
    ended: bool,
    /// What its latest evidence proves that it runs.
    software: Option<Software>,
    /// Present if only the contract can admit that evidence.
    case: Option<contract::Case>,
}

/// State that survives a member's restart, so that restarting gains it nothing.
#[derive(Default)]
struct History {
    /// When its evidence was last requested, or 0.
    asked_ms: u64,
    /// The rejection that was reported last.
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
            renew_at_s: 0,
            next_ms: 0,
            pause_ms: 0,
            lapse_reported: false,
            last_error: None,
            challenge_failed: false,
            ended: false,
            software: None,
            case: None,
        }
    }

    /// The reason for the admission state. An expired verdict is not quoted.
    fn explain(&self, now_s: u64) -> String {
        let last_error = self
            .last_error
            .as_deref()
            .unwrap_or("its evidence has not been fetched yet");
        match self.until {
            Some(until) if until <= now_s => format!(
                "its verdict expired at {until} (Unix time) and has not been renewed: {last_error}"
            ),
            None if !self.refused => format!("no verdict yet: {last_error}"),
            _ => self.verdict.clone(),
        }
    }

    fn holds(&self, now_s: u64) -> bool {
        self.until.is_some_and(|until| now_s < until || self.ended)
    }

    /// A member that was admitted also gets a challenge if its renewed evidence has expired, or cannot be verified in
    /// time. Otherwise a chain outage just after a renewal would end its verdict.
    fn needs_challenge(&self, now_s: u64) -> bool {
        let is_known = self.judged == Some(self.member.evidence_hash);
        let is_late = self.last_error.is_some() && now_s >= self.renew_at_s;
        match self.until {
            Some(_) => is_known || is_late || self.member.expires_at <= now_s,
            None => is_known && self.challenge_failed,
        }
    }

    fn is_due(&self, now_ms: u64, now_s: u64) -> bool {
        let known = self.judged == Some(self.member.evidence_hash);
        let renew = self.until.is_none() || now_s >= self.renew_at_s;
        // A former member keeps its verdict.
        let open = !self.ended || self.until.is_none();
        open && now_ms >= self.next_ms && (!known || renew)
    }
}

/// Active members, and former members that are still among the log's `replicas`. A restarted node needs the latter to
/// become leader.
pub(super) fn participants<'a>(
    view: &'a ChainView,
    replicas: &'a [Token],
) -> impl Iterator<Item = &'a Member> {
    let active = view.members.iter().filter(|m| m.active);
    active.chain(view.former.iter().filter(|m| replicas.contains(&m.token)))
}

/// The admission state of every peer.
pub struct Admissions {
    me: Token,
    /// `--insecure-unattested-peers`.
    admit_all: bool,
    /// The policy has `contract_delay_s`.
    follows_contract: bool,
    inner: Mutex<Inner>,
    /// Wakes the appraiser after a new view or ruling.
    changed: Notify,
    /// Wakes the monitor for a new candidate.
    questioned: Notify,
}

#[derive(Default)]
struct Inner {
    entries: BTreeMap<Token, Entry>,
    /// Bounded by the number of tokens that the contract has minted.
    history: BTreeMap<Token, History>,
}

impl Admissions {
    /// At first only this node is admitted, unless `insecure_unattested_peers` admits everyone.
    pub fn new(me: Token, insecure_unattested_peers: bool) -> Self {
        Self {
            me,
            admit_all: insecure_unattested_peers,
            follows_contract: false,
            inner: Mutex::default(),
            changed: Notify::new(),
            questioned: Notify::new(),
        }
    }

    /// Applies a new view of the contract. A new incarnation starts without a verdict. A removed member is kept while
    /// it is among the log's `replicas`.
    pub fn follow(&self, view: &ChainView, replicas: &[Token]) {
        let entries = &mut lock(&self.inner).entries;
        entries.retain(|token, _| view.member(*token).is_some() || replicas.contains(token));
        for m in participants(view, replicas).filter(|m| m.token != self.me) {
            let entry = entries.entry(m.token).or_insert_with(|| Entry::new(m));
            if entry.member.incarnation != m.incarnation {
                *entry = Entry::new(m);
            }
            if entry.member.evidence_hash != m.evidence_hash {
                (entry.next_ms, entry.pause_ms, entry.challenge_failed) = (0, 0, false);
            }
            if entry.member != *m {
                entry.member = m.clone();
            }
        }
        for (token, entry) in entries.iter_mut() {
            entry.ended = view.member(*token).is_none();
        }
        self.changed.notify_one();
    }

    /// Whether this incarnation of the member is admitted.
    pub fn admits(&self, token: Token, incarnation: Incarnation, now_s: u64) -> bool {
        if token == self.me || self.admit_all {
            return true;
        }
        lock(&self.inner)
            .entries
            .get(&token)
            .is_some_and(|entry| entry.member.incarnation == incarnation && entry.holds(now_s))
    }

    /// The evidence to fetch now, least recently requested first, so that silent members cannot starve the others. A
    /// restart or a renewal gives no priority, because a member can repeat both.
    pub fn due(&self, now_ms: u64, now_s: u64) -> Vec<Due> {
        let inner = lock(&self.inner);
        let asked_ms = |token| inner.history.get(&token).map_or(0, |it| it.asked_ms);
        let is_due = |entry: &&Entry| entry.is_due(now_ms, now_s);
        let mut due: Vec<&Entry> = inner.entries.values().filter(is_due).collect();
        due.sort_by_key(|entry| asked_ms(entry.member.token));
        due.into_iter()
            .map(|entry| Due {
                member: entry.member.clone(),
                challenge: entry.needs_challenge(now_s),
            })
            .collect()
    }

    /// Whether every member has a verdict on its current evidence that is not due soon.
    fn is_settled(&self, now_s: u64) -> bool {
        let is_settled = |entry: &Entry| !entry.is_due(u64::MAX, now_s + SETTLED_MARGIN_S);
        lock(&self.inner).entries.values().all(is_settled)
    }

    /// Makes every member's evidence due. The verdicts hold until they are replaced.
    fn appraise_all_again(&self) {
        for entry in lock(&self.inner).entries.values_mut() {
            (entry.renew_at_s, entry.next_ms) = (0, 0);
        }
    }

    /// Records that this member's evidence was requested.
    pub fn asked(&self, token: Token, now_ms: u64) {
        lock(&self.inner).history.entry(token).or_default().asked_ms = now_ms.max(1);
    }

    /// Records a verdict, which is the only way to be admitted. A verdict for another incarnation is ignored.
    pub fn judged(&self, due: &Due, verdict: &Verdict, now_ms: u64, now_s: u64) -> Option<Change> {
        let appraisal = Appraisal {
            until: verdict.is_admissible().then(|| verdict.valid_until()),
            summary: verdict.to_string(),
            checks: verdict.checks().to_vec(),
        };
        self.conclude(due, appraisal, now_ms, now_s)
    }

    fn conclude(&self, due: &Due, found: Appraisal, now_ms: u64, now_s: u64) -> Option<Change> {
        let member = &due.member;
        let Inner { entries, history } = &mut *lock(&self.inner);
        let entry = entries
            .get_mut(&member.token)
            .filter(|entry| entry.member.incarnation == member.incarnation)?;
        let before = (entry.refused, entry.holds(now_s), entry.verdict.clone());
        entry.judged = Some(member.evidence_hash);
        entry.verdict = found.summary;
        entry.checks = found.checks;
        entry.last_error = None;
        entry.until = found.until;
        entry.refused = found.until.is_none();
        entry.lapse_reported = false;
        entry.challenge_failed = entry.refused && due.challenge;
        entry.pause_ms = 0;
        entry.next_ms = now_ms + found.until.map_or(REFUSED_RETRY_MS, |_| PAUSE_MAX_MS);
        if let Some(until) = found.until {
            entry.renew_at_s = until - until.saturating_sub(now_s) / 10;
        }
        let after = (entry.refused, entry.holds(now_s), entry.verdict.clone());
        let refusal = entry.refused.then(|| entry.verdict.clone());
        let reported = &mut history.entry(member.token).or_default().refusal;
        let repeated = refusal.is_some() && *reported == refusal;
        *reported = refusal;
        (before != after && !repeated).then(|| Change {
            token: member.token,
            standing: self.standing(entry, true),
            why: entry.verdict.clone(),
        })
    }

    /// Records that the evidence, or something needed to verify it, was unavailable. A valid verdict still holds.
    pub fn failed(&self, due: &Due, why: &str, now_ms: u64) {
        let member = &due.member;
        if let Some(entry) = lock(&self.inner).entries.get_mut(&member.token)
            && entry.member.incarnation == member.incarnation
        {
            entry.last_error = Some(why.to_owned());
            entry.pause_ms = (entry.pause_ms * 2).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
            entry.next_ms = now_ms + entry.pause_ms;
        }
    }

    /// The verdicts that have expired since the last call.
    pub fn lapsed(&self, now_s: u64) -> Vec<Change> {
        let mut lapsed = Vec::new();
        for (token, entry) in &mut lock(&self.inner).entries {
            let ended = entry.until.is_some_and(|until| until <= now_s);
            if ended && !std::mem::replace(&mut entry.lapse_reported, true) {
                lapsed.push(Change {
                    token: *token,
                    standing: Standing::Pending,
                    why: entry.explain(now_s),
                });
            }
        }
        lapsed
    }

    /// The member's admission state. `None` for this node and for unknown tokens.
    pub fn shown(&self, token: Token, now_s: u64) -> Option<Shown> {
        let inner = lock(&self.inner);
        let entry = inner.entries.get(&token)?;
        Some(Shown {
            standing: self.standing(entry, entry.holds(now_s)),
            verdict: entry.explain(now_s),
            until: entry.until.unwrap_or_default(),
        })
    }

    /// Why a member that has sent its evidence is not admitted.
    pub(crate) fn obstacle(&self, token: Token, now_s: u64) -> Option<&'static str> {
        let inner = lock(&self.inner);
        let entry = inner
            .entries
            .get(&token)
            .filter(|it| !self.admit_all && !it.holds(now_s))?;
        match &entry.last_error {
            Some(why) => why
                .starts_with("collateral_")
                .then_some("this node has no collateral for its platform"),
            None => entry
                .refused
                .then_some("this node's policy rejects its evidence"),
        }
    }

    /// The checks of the member's last appraisal.
    pub fn checks(&self, token: Token) -> Vec<Check> {
        let inner = lock(&self.inner);
        let entry = inner.entries.get(&token);
        entry.map_or_else(Vec::new, |entry| entry.checks.clone())
    }

    fn standing(&self, entry: &Entry, holds: bool) -> Standing {
        if self.admit_all {
            Standing::Unattested
        } else if entry.until.is_some() && holds {
            Standing::Admitted
        } else if entry.refused {
            Standing::Refused
        } else {
            Standing::Pending
        }
    }
}

#[cfg(test)]
mod tests;
