//! A model of the contract, the ballots and the log's fencing. stateright explores every order of steps, losses and
//! delays for three and four nodes, within a budget of elections, writes and faults. The model has only the rules, and
//! none of the real code. `search.rs` has the properties.
//!
//! | step | rule in the code |
//! |---|---|
//! | `Sign`, `Expire` | `voter.rs`, `candidate.rs`: who may sign for whom, and how long a promise lasts |
//! | `Sign`, `Mine`, `Seek` in a cold start | the rollback tolerance, modelled in `tolerance.rs` and checked in `stale.rs` |
//! | `Mine`, `Seat`, `Reorganise` | `elect` and `seat` in `contracts/src/DstackMembershipNFT.sol`, and a chain that undoes an election |
//! | `Look`, `Lie` | `lib.rs` (`on_chain`): a node's view of the contract |
//! | `Seek`, `Start` | `winner.rs` (`start_term`): Raft elects the winner, which writes its TermStart |
//! | `Append` | `src/log/fencing.rs` (`check_request`), then Raft |
//! | `Restart`, `Join` | `register` in the contract, `voting_after_restart.rs`, `join.rs`: no vote before catching up with the leader |
//! | `Reregister`, `Displace`, `Unseat` | `reregistration.rs`: expired registrations and clones |
//! | `Propose` | `queries.rs` (`pen_down`): a leader that has signed a ballot pauses its writes |
//!
//! | fault, which `reached.rs` must see | budget |
//! |---|---|
//! | a node restarts, or the leader does before anyone suspects it | `restarts` |
//! | one disk is rolled back | `rollbacks` |
//! | the chain undoes one election | `reorganisations` |
//! | an RPC endpoint lies to one node | `lies` |
//! | the leader restarts before its change of the voters is committed | `growth` with `restarts` |
//!
//! The model has no time: any node may suspect the leader at any step, so Bully's waits and ranks could only remove
//! elections. It has no lost responses either, because a leader may commit late or never. `docs/design/elections.md`
//! lists the other omissions. It assumes that a signer learns of an election before its promise expires. `limits.rs`
//! holds the known counterexamples.
//!
//! Three nodes are searched exhaustively. Four nodes with faults take larger steps (`coarse.rs`), up to a limit
//! (`four.rs`). `SYNOD_MODEL_DEPTH=1` allows one more election and write in `runs.rs`, which takes minutes and gigabytes.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // tests: a panic is the report

mod broken;
mod coarse;
mod four;
mod limits;
mod reached;
mod recovery;
mod reregistration;
mod rules;
mod runs;
mod search;
mod stale;
mod state;
mod tolerance;

use search::Step;
use state::{Budget, Set};
use stateright::{Checker, HasDiscoveries, Model};
use std::io::Write;

/// A rule that is disabled, so that the search has a failure to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    NoPromise,
    ElectionWithoutQuorum,
    NoMuting,
    NoTermComparison,
    /// A term has the leader of its last TermStart, not of its first.
    LastTermStartCounts,
    /// A winner that has signed for the next term still starts its own.
    WinnerIgnoresItsPromise,
    /// Raft uses the previous voter set until it knows that the new one is committed.
    VotersWaitForCommit,
    /// Failed terms never lead to a cold start.
    EmptyOfficesChangeNothing,
    /// The tolerance is checked against the seats instead of the log's voter sets.
    OnlySeatsCount,
    /// A cold start does not ask voters without a seat for ballots.
    UnseatedNotAsked,
    /// The last leader resumes although it has restarted.
    ResumeAfterRestart,
    /// A leader resumes although the contract has had a later term.
    ResumeAfterLaterTerm,
    /// A node resumes a term for which it has not applied its own TermStart.
    ResumeWithoutTermStart,
    /// A muted node grants Raft votes as soon as it has signed a ballot.
    VoteAfterSigning,
    /// A muted signer is unmuted by the term's TermStart, even if it lacks the rest of the winner's log.
    UnmuteAtTermStart,
    /// The winner of a cold start needs only a majority of Raft votes, not those of all its signers.
    AnyRaftMajority,
    /// A winner that still leads its old Raft term needs no new vote, even if another node has led since.
    KeepsRaftLeadership,
    /// A process that registers again keeps its vote although a clone has registered in between.
    IgnoresClone,
    /// A recovering process that registers again counts as up to date.
    ReregistrationUnmutes,
}

/// The model: its nodes and the faults that they may suffer.
#[derive(Clone, Debug)]
struct Synod {
    members: Set,
    /// Seated, and voters of the log, from the beginning.
    founders: Set,
    /// `--rollback-tolerance`.
    tolerance: u32,
    /// Steps before the search begins. They cost no budget.
    prefix: Vec<Step>,
    budget: Budget,
    broken: Option<Broken>,
    /// Use larger steps and symmetry reduction (`coarse.rs`).
    coarse: bool,
    /// The leader sends an entry to a voter without a seat only after a seated follower has it. The code gives that up
    /// in some cases, so the searches for a lost write leave it off.
    delays_unseated: bool,
    /// Demand also what is known not to hold (`limits.rs`).
    strict: bool,
}

/// One election and one write; tests add the faults.
const CALM: Budget = Budget {
    elections: 1,
    writes: 1,
    restarts: 0,
    rollbacks: 0,
    reorganisations: 0,
    lies: 0,
    cold_ballots: 0,
    growth: 0,
    reregistrations: 0,
    unseatings: 0,
};

fn three(budget: Budget) -> Synod {
    Synod {
        members: 0b0111,
        founders: 0b0111,
        tolerance: 1,
        prefix: Vec::new(),
        budget,
        broken: None,
        coarse: false,
        delays_unseated: false,
        strict: false,
    }
}

fn four(budget: Budget) -> Synod {
    Synod {
        members: 0b1111,
        founders: 0b1111,
        ..three(budget)
    }
}

/// Three founders, and a fourth node that is becoming a voter.
fn three_and_a_joiner(budget: Budget) -> Synod {
    Synod {
        members: 0b1111,
        ..three(budget)
    }
}

/// Two founders and a joiner. The old voter set needs both founders and the new one does not, a difference that three
/// and four voters do not show.
fn two_and_a_joiner(budget: Budget) -> Synod {
    Synod {
        founders: 0b0011,
        ..three(budget)
    }
}

/// Searches until one of these properties fails or no state is left. Returns the steps to the first failure.
fn search(synod: Synod, properties: &[&'static str]) -> Option<String> {
    let Searched {
        failure, missed, ..
    } = search_within(synod, properties, usize::MAX);
    assert!(failure.is_some() || missed.is_empty(), "never: {missed:?}");
    failure
}

struct Searched {
    /// The steps to the first failure, if any.
    failure: Option<String>,
    /// The situations (`reached.rs`) that the search should have reached but did not.
    missed: Vec<&'static str>,
    /// The search was exhaustive.
    ended: bool,
}

/// A breadth-first search that stops after about `most` steps.
fn search_within(synod: Synod, properties: &[&'static str], most: usize) -> Searched {
    let began = std::time::Instant::now();
    let name = std::thread::current().name().unwrap_or_default().to_owned();
    let until = HasDiscoveries::AnyOf(properties.iter().copied().collect());
    let checker = synod.checker().finish_when(until);
    let checker = checker.target_state_count(most).spawn_bfs().join();
    let ended = checker.state_count() < most;
    let end = if ended { "" } else { ", and more behind them" };
    // cargo would hide `println!` in a passing test.
    let _ = writeln!(
        std::io::stderr(),
        "{name}: {} states, {} steps deep, {:.1} s{end}",
        checker.unique_state_count(),
        checker.max_depth(),
        began.elapsed().as_secs_f32()
    );
    let seen = checker.discoveries();
    let sights = checker.model().sights().into_iter().map(|sight| sight.name);
    let missed = sights.filter(|name| !seen.contains_key(name)).collect();
    let failure = properties.iter().find_map(|property| {
        let steps = checker.discovery(property)?.into_actions();
        Some(format!("not so: {property}\n  {steps:?}"))
    });
    Searched {
        failure: failure.inspect(|failure| println!("{failure}")),
        missed,
        ended,
    }
}
