//! What nodes tell each other about fast elections. A report is a node's whole state, so only its newest one counts.

use crate::view::{Round, View};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use synod_wire::{Incarnation, LogPosition, Term, Token};

/// The sessions that may take part in a window.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionList {
    /// Counts the windows of a term from 1.
    pub number: u64,
    /// Raft's voters, which do not change in a window.
    pub voters: BTreeSet<Token>,
    pub sessions: BTreeMap<Token, Incarnation>,
}

/// One node's state in fast elections. The driver sends it to every Raft voter when it changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundReport {
    pub(crate) sequence: u64,
    /// The last elected term in which the sender acts.
    pub(crate) term: Term,
    /// The last one that it has read from the contract.
    pub(crate) seen_term: Term,
    pub(crate) list: SessionList,
    pub(crate) is_open: bool,
    pub(crate) has_followed: bool,
    pub(crate) round: Option<Round>,
    pub(crate) leads: bool,
    pub(crate) is_restricted: bool,
    pub(crate) wants_recording: bool,
    pub(crate) is_up_to_date: bool,
    pub(crate) is_departing: bool,
    /// The end of the sender's log, while it considers its leader gone.
    pub(crate) seeks_leader: Option<LogPosition>,
    /// A leader's successor, and the end of the log that it must have.
    pub(crate) successor: Option<(Token, LogPosition)>,
}

impl RoundReport {
    /// Rises with each change.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }
}

#[derive(Default)]
pub(crate) struct Reports(BTreeMap<Token, (Incarnation, RoundReport)>);

impl Reports {
    pub(crate) fn insert(&mut self, from: Token, incarnation: Incarnation, report: RoundReport) {
        let known = self.0.get(&from).map(|(of, it)| (*of, it.sequence));
        if known < Some((incarnation, report.sequence)) {
            self.0.insert(from, (incarnation, report));
        }
    }

    pub(crate) fn forget(&mut self, token: Token) {
        self.0.remove(&token);
    }

    pub(crate) fn of_session(
        &self,
        token: Token,
        incarnation: Incarnation,
    ) -> Option<&RoundReport> {
        let (sender, report) = self.0.get(&token)?;
        (*sender == incarnation).then_some(report)
    }

    /// The report of a member's current session, if that is present.
    pub(crate) fn of(&self, view: &View, token: Token) -> Option<&RoundReport> {
        self.of_session(token, view.member(token)?.incarnation)
            .filter(|_| view.is_present(token))
    }

    pub(crate) fn of_leader(&self, view: &View) -> Option<&RoundReport> {
        self.of(view, view.leader()?)
    }

    pub(crate) fn all<'a>(
        &'a self,
        view: &'a View,
    ) -> impl Iterator<Item = (Token, &'a RoundReport)> {
        self.0
            .keys()
            .filter_map(|token| Some((*token, self.of(view, *token)?)))
    }
}
