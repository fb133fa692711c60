//! Turns the election core's measure of progress ([`Stall`]) into a phase, a cause and a remedy.
//!
//! `takes_writes`, `/readyz`, the metrics and the webhook all read that phase, so they cannot disagree.

use crate::observe::conditions::{STOPPED_LOG_REMEDY, members};
use crate::observe::status::{Missing, Phase};
use synod_api::types::Condition;
use synod_election::Stall;
use synod_wire::Token;

/// Holds back a stall until it has lasted, because an ordinary election needs nobody's attention.
pub(crate) struct Stalls {
    delay_ms: u64,
    since_ms: Option<u64>,
}

impl Stalls {
    pub(crate) fn new(delay_ms: u64) -> Self {
        let since_ms = None;
        Self { delay_ms, since_ms }
    }

    pub(crate) fn lasting(&mut self, now_ms: u64, stall: Option<Stall>) -> Option<Stall> {
        self.since_ms = stall.as_ref().map(|_| self.since_ms.unwrap_or(now_ms));
        // The core reports the others only after a timeout of its own.
        let needs_delay = matches!(
            stall,
            Some(Stall::NoLeader | Stall::NoLogQuorum { .. } | Stall::OtherTerm(_))
        );
        let has_lasted = now_ms - self.since_ms? >= self.delay_ms;
        stall.filter(|_| has_lasted || !needs_delay)
    }
}

/// The phase of a node that would otherwise be serving, and what it waits for.
pub(crate) fn explain(stall: &Stall) -> (Phase, Missing) {
    let phase = match stall {
        Stall::NoLogQuorum { .. } | Stall::ColdStart { .. } => Phase::WaitingForMajority,
        _ => Phase::ReadOnly,
    };
    let missing = match stall {
        Stall::Disk => stuck_disk("a write to the log that does not finish"),
        Stall::Apply => stuck_disk("committed entries that are not being applied"),
        Stall::NoCommit { behind, absent, .. } => no_commit(behind, absent),
        Stall::NoLogQuorum { absent, .. } => no_log_quorum(absent),
        Stall::ColdStart {
            absent,
            stale,
            restarted,
            ..
        } => cold_start(absent, stale, restarted),
        Stall::LeaderUnreachable => Missing {
            what: Missing::REPLICATION,
            expected: "appends from the leader".to_owned(),
            found: "only its heartbeats".to_owned(),
            remedy: "Check the TCP connection between this node and the leader.".to_owned(),
        },
        Stall::OtherTerm(leader) => Missing {
            what: Missing::REPLICATION,
            expected: "appends from the leader".to_owned(),
            found: format!("that node {leader} leads a majority in another term than this node's"),
            remedy: "The other nodes go on writing. This one joins them once it and a majority can read the chain, \
                     so check the RPC endpoints of all voters."
                .to_owned(),
        },
        Stall::Confirmations => Missing {
            remedy: "Writes resume when the chain has made --confirmations more blocks, or when another voter \
                     returns.".to_owned(),
            ..no_leader("an election by a bare majority, which a reorganisation could still remove")
        },
        Stall::FalseTerm(term) => Missing {
            what: Missing::REGISTRATION,
            expected: format!("a leader of term {term}, which the RPC endpoint showed at the registration"),
            found: "an earlier term on the chain".to_owned(),
            remedy: "The node registers again by itself, if it has the gas. Check its RPC endpoints.".to_owned(),
        },
        Stall::Backoff => no_leader(
            "elections that this node won without becoming leader, so it waits before it pays for another",
        ),
        _ => no_leader("an election that has not finished"),
    };
    (phase, missing)
}

pub(crate) fn stuck_disk(found: &str) -> Missing {
    Missing {
        what: Missing::DISK,
        expected: "progress within seconds".to_owned(),
        found: found.to_owned(),
        remedy: "Check the disk of the data directory. This node does not lead or vote until the disk responds, and \
            then resumes automatically."
            .to_owned(),
    }
}

pub(crate) fn stopped_log(why: &str) -> Missing {
    Missing {
        what: Missing::LOG,
        expected: "a log that can be read and written".to_owned(),
        found: format!("one that has stopped: {why}"),
        remedy: STOPPED_LOG_REMEDY.to_owned(),
    }
}

/// A voter whose log has stopped or was damaged still sends heartbeats, so the election core cannot tell that it is the cause.
pub(crate) fn name_stopped_voters(missing: &mut Missing, conditions: &[Condition]) {
    let with = |code| {
        let listed = conditions.iter().filter(|it| it.code == code);
        Vec::from_iter(listed.filter_map(|it| it.node.map(Token)))
    };
    let (stopped, damaged) = (with(members::STOPPED), with(members::DAMAGED));
    let all = [&stopped[..], &damaged].concat();
    if all.is_empty() || missing.what == Missing::DISK {
        return;
    }
    let found = findings(
        &[
            (&stopped, "its log has stopped"),
            (&damaged, "its log was damaged"),
        ],
        "",
    );
    let remedy = format!(
        "The status of {} gives the cause and the repair.",
        nodes(&all, "and")
    );
    (missing.found, missing.remedy) = match missing.what {
        // These are guesses, while the others list further voters.
        Missing::LEADER | Missing::REPLICATION => (found, remedy),
        _ => (
            format!("{found}, {}", missing.found),
            format!("{remedy} {}", missing.remedy),
        ),
    };
}

fn no_leader(found: &str) -> Missing {
    Missing {
        what: Missing::LEADER,
        expected: "an elected node that a Raft quorum follows".to_owned(),
        found: found.to_owned(),
        remedy: "If this lasts, check the status of the other nodes, their gas, and the TCP links between them."
            .to_owned(),
    }
}

fn no_commit(behind: &[Token], absent: &[Token]) -> Missing {
    let remedy = match (behind, absent) {
        ([], []) => "Check the other voters' disks, and their links to the leader.".to_owned(),
        (_, []) => "Writes resume when enough voters have caught up.".to_owned(),
        ([], _) => format!("Start {}, or restore the network.", nodes(absent, "or")),
        (_, _) => format!(
            "Start {}, or restore the network. A node that needs a snapshot catches up only when most other voters \
             confirm it.",
            nodes(absent, "or")
        ),
    };
    Missing {
        what: Missing::LOG_QUORUM,
        expected: "a majority of voters that store new entries".to_owned(),
        found: findings(
            &[(behind, "lagging"), (absent, "unreachable")],
            "entries that are not committed",
        ),
        remedy,
    }
}

fn no_log_quorum(absent: &[Token]) -> Missing {
    let start = match absent {
        [] => "Wait for the node that is joining".to_owned(),
        _ => format!("Start {}, or restore the network", nodes(absent, "or")),
    };
    Missing {
        what: Missing::LOG_QUORUM,
        expected: "a majority of the log's voters, in which a deactivated node counts until a leader removes it"
            .to_owned(),
        found: findings(&[(absent, "unreachable")], "no candidate with the latest entries"),
        remedy: format!(
            "{start}. If a node's disk is lost, start it with an empty one and run synod recover there. No \
             election is paid for until then."
        ),
    }
}

fn cold_start(absent: &[Token], stale: &[Token], restarted: &[Token]) -> Missing {
    let remedy = match (absent, stale) {
        ([], []) => {
            "Run synod recover on a majority of the nodes to continue from the longest log."
                .to_owned()
        }
        ([], _) => format!(
            "If a backup has writes that no node has, first restore it with synod deploy --restore or synod snapshot \
             restore. Run synod recover on {} to continue from the longest log.",
            nodes(stale, "and")
        ),
        (_, _) => format!(
            "Start {}, or restore the network. If that is impossible for good, {}run synod recover on {}. This \
             discards any write that only the unreachable nodes have.",
            nodes(absent, "or"),
            if stale.is_empty() {
                ""
            } else {
                "restore a backup if it is newer than every disk, and "
            },
            nodes(restarted, "and")
        ),
    };
    let mut unproven = restarted.to_vec();
    unproven.retain(|token| !stale.contains(token));
    let found = [
        (unproven.as_slice(), "restarted"),
        (stale, "stale or empty disk"),
        (absent, "unreachable"),
    ];
    Missing {
        what: Missing::COLD_START,
        expected: "enough voters to rule out a lost write (see --rollback-tolerance)".to_owned(),
        found: findings(&found, "too few"),
        remedy,
    }
}

/// "node 1 and node 2 (lagging), node 3 (unreachable)".
fn findings(groups: &[(&[Token], &str)], otherwise: &str) -> String {
    let groups = groups.iter().filter(|(tokens, _)| !tokens.is_empty());
    let groups = groups.map(|(tokens, state)| format!("{} ({state})", nodes(tokens, "and")));
    let groups: Vec<String> = groups.collect();
    match groups.is_empty() {
        true => otherwise.to_owned(),
        false => groups.join(", "),
    }
}

fn nodes(tokens: &[Token], conjunction: &str) -> String {
    let names: Vec<String> = tokens.iter().map(|token| format!("node {token}")).collect();
    names.join(&format!(" {conjunction} "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_election_is_not_reported_but_a_stuck_disk_is_at_once() {
        let mut stalls = Stalls::new(800);
        assert_eq!(stalls.lasting(0, Some(Stall::NoLeader)), None);
        assert_eq!(stalls.lasting(700, None), None);
        assert_eq!(stalls.lasting(900, Some(Stall::NoLeader)), None);
        let lasted = stalls.lasting(1_700, Some(Stall::NoLeader));
        assert_eq!(lasted, Some(Stall::NoLeader));
        assert_eq!(stalls.lasting(1_800, None), None);
        assert_eq!(stalls.lasting(1_900, Some(Stall::Disk)), Some(Stall::Disk));
    }

    #[test]
    fn a_stopped_voter_replaces_the_guess_about_an_unfinished_election() {
        let (_, mut missing) = explain(&Stall::NoLeader);
        name_stopped_voters(&mut missing, &[members::stopped(3)]);
        let text = format!("{missing} {}", missing.remedy);
        assert!(text.contains("node 3"), "{text}");
        assert!(
            !["finished", "gas", "TCP"]
                .iter()
                .any(|it| text.contains(it)),
            "{text}"
        );
    }

    #[test]
    fn a_missing_raft_quorum_names_the_absent_voters() {
        let Missing { found, .. } = no_log_quorum(&[Token(1), Token(4)]);
        assert!(
            found.contains("node 1") && found.contains("node 4"),
            "{found}"
        );
    }

    #[test]
    fn a_blocked_cold_start_names_the_missing_node_before_the_recovery() {
        let Missing { found, remedy, .. } = cold_start(&[Token(3)], &[Token(2)], &[Token(2)]);
        assert_eq!(found.matches("node 2").count(), 1, "{found}");
        let at = |words| remedy.find(words).unwrap_or_else(|| panic!("{remedy}"));
        assert!(at("node 3") < at("backup") && at("backup") < at("synod recover on node 2"));
    }
}
