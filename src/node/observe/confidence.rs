//! Reports strict signing, and the members in which this node has no confidence.

use synod_api::types::{Distrusted, SigningStatus};
use synod_log::{Distrust, Log};
use synod_wire::Token;

fn describe(token: Token, why: Distrust) -> String {
    match why {
        Distrust::Contradiction => format!(
            "Node {token} has signed two different histories, so it may not lead, even after a restart. Save the proof \
             from /members/{token}/contradiction and check it with synod verify --contradiction. Then run synod contract \
             deactivate {token}, and adopt a new node on another machine."
        ),
        Distrust::Mismatch => format!(
            "The log of node {token} contradicts another voter's, so it may not lead. A disk was rolled back, or a \
             leader has lied. Compare log.root in /status on all nodes."
        ),
        _ => format!(
            "Node {token} has lost a vote of no confidence, because half of the voters could not write through it. \
             Check its links and its log output."
        ),
    }
}

pub(crate) fn status(log: &Log) -> SigningStatus {
    let mut status = SigningStatus::default();
    (status.strict, status.refusal) = (log.signs_strictly(), log.signing_refusal());
    let voters = log.with_state(|state| state.log.voters().len());
    status.compromised_nodes_tolerated = u64::from(status.strict && voters >= 3);
    for (token, why) in log.distrusted() {
        let mut member = Distrusted::default();
        (member.token_id, member.reason, member.detail) =
            (token.0, why.name().to_owned(), describe(token, why));
        status.distrusted.push(member);
    }
    status
}
