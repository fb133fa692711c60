//! Fast elections. While a [`window`] is open, the sessions that it lists may follow another leader without the chain.
//! Each such change is a *round* of the contract's term. See docs/design/fast-elections.md.
//!
//! Safety rests on [`window`] and on Raft. [`choice`] only decides whom the fence lets ask for Raft's votes, and
//! [`recording`] tells the contract afterwards.

pub(crate) mod choice;
pub(crate) mod recording;
pub(crate) mod report;
pub(crate) mod window;

use std::collections::BTreeSet;
use synod_wire::Token;

/// Times a leader whose RPC endpoint keeps it from the contract's newest term.
#[derive(Default)]
pub(crate) struct Behind {
    pub since: Option<u64>,
    pub hand_over_due: u64,
}

#[derive(Default)]
pub(crate) struct Rounds {
    pub window: window::Window,
    pub choice: choice::Choice,
    pub recording: recording::Recording,
    pub reports: report::Reports,
    pub behind: Behind,
    /// When the rounds of this term have to be recorded at the latest.
    pub record_by: Option<u64>,
    /// The report that peers should have. `None` while fast elections are off.
    pub own: Option<report::RoundReport>,
    /// Raft's voters, if the cluster has the feature level and no change of voters is due.
    pub steady_voters: Option<BTreeSet<Token>>,
    /// See [`crate::Cluster::set_misses_excluded_voters`].
    pub misses_excluded_voters: bool,
}
