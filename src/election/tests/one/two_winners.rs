//! After a reorganisation, the log can name one winner of a term while a node has seen another on the chain.

use crate::{elected, heartbeat, identity};
use synod_election::{Cluster, Event, RaftStatus, Settings};
use synod_wire::message::Role;
use synod_wire::{Incarnation, Term, Token};

const VOTERS: [Token; 3] = [Token(1), Token(2), Token(3)];
const LEADER: Token = Token(3);

fn voter(token: Token, winner: Token) -> Cluster {
    let mut cluster = Cluster::new(Settings::lan(), identity(token, 1, false), 0);
    cluster.enable_fast_elections();
    cluster.set_steady_voters(Some(VOTERS.into()));
    let chain = elected(winner, 1, 0, &[(1, 1), (2, 1), (3, 1)]);
    cluster.handle(0, Event::Chain(chain));
    cluster
}

/// Runs three voters whose logs name `LEADER`. Returns which of them join its window, if the first has seen this winner
/// on the chain.
fn joined_if_the_first_saw(winner: Token) -> [bool; 3] {
    let mut clusters = VOTERS.map(|it| voter(it, if it == VOTERS[0] { winner } else { LEADER }));
    for now in (0..2_000).step_by(100) {
        let reports = clusters.each_ref().map(|it| it.round_report().cloned());
        for (me, cluster) in VOTERS.into_iter().zip(&mut clusters) {
            for (peer, report) in VOTERS.into_iter().zip(&reports).filter(|it| it.0 != me) {
                let role = match peer {
                    LEADER => Role::Leader,
                    _ => Role::Follower,
                };
                cluster.handle(now, Event::Frame(heartbeat(peer, role)));
                cluster.on_round_report(peer, Incarnation(1), report.clone().expect("a report"));
            }
            let facts = RaftStatus {
                bootstrapped: true,
                leading: me == LEADER,
                voters: vec![VOTERS.into()],
                log_term: Some((Term(1), LEADER)),
                ..RaftStatus::default()
            };
            cluster.handle(now, Event::Tick(facts));
        }
    }
    clusters.map(|it| it.can_elect_without_chain())
}

#[test]
fn a_node_joins_no_window_of_a_winner_other_than_the_one_that_it_saw() {
    assert_eq!(joined_if_the_first_saw(LEADER), [true; 3]);
    assert_eq!(joined_if_the_first_saw(Token(2)), [false, true, true]);
}
