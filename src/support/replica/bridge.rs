//! Translates between the election core, the contract's view and the log.

use synod_election::{Cluster, Ended, Health, Mute, QuorumStatus, RaftStatus, member_list_change};
use synod_log::{
    Control, ExtraVote, FeatureLevel, Fence, FenceState, Log, LogState, MemberKey, MemberListAt,
    Promise, Role, Status,
};
use synod_wire::{ChainView, Member, Token};

/// Raft's state, as the election core needs it.
pub(crate) fn raft_status(
    raft: &Status,
    log: &LogState,
    view: &ChainView,
    fail_ms: u64,
) -> RaftStatus {
    let leads = raft.role == Role::Leader;
    let acknowledged = raft.quorum_ack_age_ms.is_some_and(|age| age < fail_ms);
    RaftStatus {
        position: raft.position,
        appended: raft.appended,
        committed: raft.committed,
        applied: raft.applied,
        bootstrapped: raft.bootstrapped,
        leading: leads && acknowledged,
        stalled: leads && !acknowledged,
        stopped: raft.role == Role::Stopped,
        is_saving_vote: raft.is_saving_vote,
        append_age_ms: raft.append_age_ms,
        voters: raft.electorate.clone(),
        log_term: log.term.as_ref().map(|t| (t.term, t.leader)),
        begun: log.term.as_ref().map(|t| (t.index, t.anchor)),
        held_anchor: log.has_anchor(view.anchor).then_some(view.anchor),
    }
}

/// `now` must have been read before this call.
pub(crate) fn quorum_status(now: u64, log: &Log) -> QuorumStatus {
    let waits_from_voters = match log.feature_level() {
        level if level >= FeatureLevel::V6 => Some(3),
        FeatureLevel::V5 => Some(5),
        _ => None,
    };
    QuorumStatus {
        waits_from_voters,
        lacks_extra_vote: log.lacks_extra_vote(),
        bound_to: log.bound_to(),
        confirmed_at: log.confirmed_age_ms().and_then(|age| now.checked_sub(age)),
    }
}

/// Tells the log which votes this node needs beyond a majority.
pub(crate) fn require_votes(me: Token, cluster: &Cluster, log: &Log) {
    let term = cluster.highest_term();
    log.require_votes(term, cluster.required_votes());
    let needed = |(voter_sets, previous_leader)| ExtraVote {
        term,
        winner: me,
        voter_sets,
        previous_leader,
        counts_witnesses: !cluster.is_resuming() && log.feature_level() >= FeatureLevel::V6,
    };
    log.require_extra_vote(cluster.extra_vote().map(needed));
}

/// Sets the rules by which the log accepts Raft requests. `also` makes further changes in the same atomic step.
pub(crate) fn update_fence(
    fence: &Fence,
    cluster: &Cluster,
    view: &ChainView,
    also: impl FnOnce(&mut FenceState),
) {
    let active = || view.members.iter().filter(|m| m.active);
    let committed = cluster.peers().filter_map(|(token, health, _, beat)| {
        let beat = beat.filter(|beat| !beat.muted && health != Health::Failed)?;
        Some((token, beat.committed))
    });
    fence.update(|state| {
        also(state);
        state.term = cluster.highest_term();
        state.leader = cluster
            .leader()
            .filter(|_| !cluster.withholds_acknowledgements());
        state.block = view.block.number;
        state.incarnations = active().map(|m| (m.token, m.incarnation)).collect();
        state.seated = active().filter(|m| m.seated).map(|m| m.token).collect();
        state.committed = committed.collect();
        state.mute = match cluster.mute() {
            Mute::Unmuted => synod_log::Mute::Unmuted,
            Mute::Muted { .. } => synod_log::Mute::Muted,
            Mute::ColdStart { .. } => synod_log::Mute::ColdStart,
        };
        state.accepts_loss = cluster.accepts_loss();
        state.promise = cluster.promise().map(|p| Promise {
            term: p.term,
            until_ms: p.until_ms,
        });
    });
    // They follow the block, so that strict signing never pairs new voters with an earlier anchor.
    let voters = active().filter(|m| m.seated);
    fence.set_voter_keys(voters.map(|m| (m.token, m.session)).collect());
}

/// Tells the core whom the log distrusts, and the log whether an election explains failed writes.
pub(crate) fn update_confidence(cluster: &mut Cluster, log: &Log) {
    cluster.set_distrusted(log.distrusted().into_keys().collect());
    log.expect_service(
        !cluster.leader_gone() && !cluster.expects_election() && !cluster.awaits_confirmations(),
    );
}

/// The contract's membership, if it differs from the log's.
pub(crate) fn membership_change(log: &LogState, view: &ChainView) -> Option<MemberListAt> {
    let logged = log.members.as_ref().map(|logged| {
        let tokens = logged.members.iter().map(|m| m.token);
        (logged.member_list_hash, logged.block.number, tokens)
    });
    let change = member_list_change(view, logged)?;
    Some(MemberListAt {
        member_list: change.member_list,
        block: view.block.number,
        others: change.tokens,
    })
}

/// The entry that records the contract's membership.
pub fn members_entry(view: &ChainView) -> Control {
    let key = |m: &Member| MemberKey {
        token: m.token,
        incarnation: m.incarnation,
        seated: m.seated,
        session: m.session,
    };
    Control::Members {
        block: view.block,
        member_list_hash: view.member_list_hash(),
        members: view.members.iter().filter(|m| m.active).map(key).collect(),
    }
}

/// Why the log cannot go on in this incarnation.
pub(crate) fn ending(log: &Log) -> Option<Ended> {
    let rebuild = || {
        Ended::Anew("this node's log differs from the majority's, so it fetches theirs".to_owned())
    };
    log.too_old()
        .map(Ended::Broken)
        .or_else(|| log.needs_rebuild().then(rebuild))
}
