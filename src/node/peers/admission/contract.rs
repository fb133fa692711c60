//! The admission of members whose compose or image hash only the contract allows.
//!
//! The appraiser records a candidate, `monitor` records the contract's ruling, and [`Admissions::apply_rulings`] turns
//! both into a verdict. A ruling stays until the contract has been read again, so a chain outage ends no admission.

use super::{Admissions, Change, Due, REFUSED_RETRY_MS};
use crate::lock;
use synod_attest::Verdict;
use synod_attest::contract::{Appraisal, BootInfo, Candidate, Ruling, Software};
use synod_wire::Token;

/// A member's latest evidence, which needs the contract.
pub(super) struct Case {
    due: Due,
    candidate: Candidate,
    ruling: Option<Ruling>,
    /// The contract has not answered for this boot info yet.
    unanswered: bool,
    /// The member's verdict does not reflect this evidence and ruling yet.
    unapplied: bool,
}

impl Admissions {
    /// Lets the contract admit hashes that the policy does not list.
    pub(crate) fn following_contract(self) -> Self {
        Self {
            follows_contract: true,
            ..self
        }
    }

    /// Records an appraisal. Returns its verdict, unless that depends on the contract.
    pub(super) fn appraised(
        &self,
        due: &Due,
        appraisal: Appraisal,
        now_ms: u64,
    ) -> Option<Verdict> {
        let mut inner = lock(&self.inner);
        let entry = inner.entries.get_mut(&due.member.token);
        let entry = entry.filter(|entry| entry.member.incarnation == due.member.incarnation)?;
        entry.software = appraisal.software;
        let before = entry.case.take();
        if !self.follows_contract {
            return Some(appraisal.verdict);
        }
        let Some(candidate) = appraisal.candidate else {
            return Some(appraisal.other_fault.unwrap_or(appraisal.verdict));
        };
        let boot = candidate.boot_info();
        let before = before.filter(|it| it.candidate.boot_info().software == boot.software);
        let answered = |it: &Case| !it.unanswered && it.candidate.boot_info() == boot;
        let unanswered = !before.as_ref().is_some_and(answered);
        let ruling = before.and_then(|it| it.ruling);
        if ruling.is_none() {
            (entry.until, entry.refused) = (None, false);
            entry.last_error = Some("the contract's allowed hashes are being read".to_owned());
        }
        entry.judged = Some(due.member.evidence_hash);
        entry.next_ms = now_ms + REFUSED_RETRY_MS;
        entry.case = Some(Case {
            due: due.clone(),
            candidate,
            ruling,
            unanswered,
            unapplied: true,
        });
        self.questioned.notify_one();
        None
    }

    /// What to ask the contract about each candidate.
    pub(super) fn questions(&self) -> Vec<BootInfo> {
        let inner = lock(&self.inner);
        let cases = inner.entries.values().filter_map(|it| it.case.as_ref());
        cases.map(|it| it.candidate.boot_info().clone()).collect()
    }

    pub(super) fn has_unanswered(&self) -> bool {
        let inner = lock(&self.inner);
        let mut cases = inner.entries.values().filter_map(|it| it.case.as_ref());
        cases.any(|case| case.unanswered)
    }

    /// Records the contract's answer to one of [`Self::questions`].
    pub(super) fn answer(&self, boot: &BootInfo, ruling: &Ruling) {
        let mut inner = lock(&self.inner);
        let cases = inner.entries.values_mut().filter_map(|it| it.case.as_mut());
        for case in cases.filter(|case| case.candidate.boot_info() == boot) {
            case.unanswered = false;
            case.unapplied |= case.ruling.as_ref() != Some(ruling);
            case.ruling = Some(ruling.clone());
        }
        self.changed.notify_one();
    }

    /// Refuses the candidates that have no ruling, because the contract cannot be read.
    pub(super) fn refuse_unanswered(&self, why: &str) {
        let mut inner = lock(&self.inner);
        let cases = inner.entries.values_mut().filter_map(|it| it.case.as_mut());
        for case in cases.filter(|case| case.ruling.is_none()) {
            case.ruling = Some(Ruling::unread(case.candidate.boot_info().software, why));
        }
        self.changed.notify_one();
    }

    /// Records and returns the verdicts that follow from new evidence or new rulings.
    pub(super) fn apply_rulings(
        &self,
        now_ms: u64,
        now_s: u64,
    ) -> Vec<(Token, Verdict, Option<Change>)> {
        let mut verdicts = Vec::new();
        for entry in lock(&self.inner).entries.values_mut() {
            if let Some(case) = &mut entry.case
                && let Some(ruling) = &case.ruling
                && std::mem::take(&mut case.unapplied)
            {
                verdicts.push((case.due.clone(), case.candidate.verdict(ruling)));
            }
        }
        let record = |(due, verdict): (Due, Verdict)| {
            let change = self.judged(&due, &verdict, now_ms, now_s);
            (due.member.token, verdict, change)
        };
        verdicts.into_iter().map(record).collect()
    }

    /// What the member runs, if its evidence was verified.
    pub(crate) fn software(&self, token: Token) -> Option<Software> {
        lock(&self.inner).entries.get(&token)?.software
    }

    /// What the peers with verified evidence run, also those that are refused.
    pub(super) fn all_software(&self) -> Vec<Software> {
        let inner = lock(&self.inner);
        inner
            .entries
            .values()
            .filter_map(|it| it.software)
            .collect()
    }
}

#[cfg(test)]
mod tests;
