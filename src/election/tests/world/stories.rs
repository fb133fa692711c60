//! Runs every transcript in testdata. Each test is named after the behaviour that it shows.

use crate::story::{check, history};

fn keeps(name: &str) {
    let world = check(name);
    assert!(world.judge.violations.is_empty(), "{}", history(&world));
    assert_eq!(world.diverged, 0, "two contents under one log id");
}

macro_rules! stories {
    ($($(#[$attribute:meta])* $sentence:ident => $file:literal),* $(,)?) => {
        $(#[test] $(#[$attribute])* fn $sentence() { keeps($file); })*

        #[test]
        #[allow(clippy::disallowed_methods)] // looks for transcripts that nobody runs
        fn every_transcript_is_run() {
            let named = [$($file),*];
            for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata")).unwrap() {
                let file = file.unwrap().file_name().into_string().unwrap();
                assert!(named.contains(&file.as_str()) || file.starts_with("bug_"), "{file} has no test");
            }
        }
    };
}

stories! {
    three_fresh_nodes_elect_the_highest_id => "three_fresh_nodes.txt",
    a_killed_leader_is_followed_by_the_next => "leader_killed.txt",
    a_leader_restart_within_the_fail_time_leads_to_an_election => "leader_restarted_quickly.txt",
    a_killed_node_recovers_and_votes_once_it_has_caught_up => "killed_node_returns.txt",
    all_killed_and_restarted_start_cold => "all_restarted.txt",
    elections_wait_for_the_chain_to_return => "rpc_down.txt",
    without_the_chain_a_leader_that_only_paused_goes_on => "rpc_down_leader_pauses.txt",
    a_leader_that_leaves_is_followed_at_once => "leader_leaves.txt",
    a_leader_that_the_owners_voted_out_is_not_elected_again_at_once => "voted_out.txt",
    hung_leader_is_replaced_although_it_sends_heartbeats => "hung_leader.txt",
    a_longer_log_outranks_a_higher_id => "longer_log.txt",
    ballots_with_a_far_deadline_or_a_living_leader_are_refused => "refused_ballots.txt",
    a_replayed_join_response_does_not_end_a_recovery => "old_recording.txt",
    a_single_node_leads_itself => "single_node.txt",
    a_starved_node_suspects_no_peer => "starved_node.txt",
    lost_ballots_are_asked_for_again => "lost_ballots.txt",
    an_older_disk_is_repaired_before_it_votes => "older_disk.txt",
    a_partitioned_leader_loses_leadership => "leader_cut_off.txt",
    a_candidate_that_lost_follows_the_living_leader_again => "lost_candidate.txt",
    a_signer_of_a_lost_election_rests_and_follows_again => "lost_signer.txt",
    a_dead_leader_and_a_restarted_follower_start_cold => "dead_leader_and_restart.txt",
    an_election_forced_at_a_follower_makes_the_highest_id_lead => "election_forced_at_a_follower.txt",
    an_election_forced_where_the_highest_id_leads_confirms_it => "election_forced_highest_already_leads.txt",
    a_call_that_cannot_be_met_is_refused_with_its_reason => "election_refused.txt",
    the_leader_continues_if_its_successor_dies => "hand_over_candidate_dies.txt",
    a_hand_over_whose_transaction_is_lost_heals_by_itself => "hand_over_tx_lost.txt",
    a_hand_over_between_two_of_three_needs_the_leaders_own_ballot => "hand_over_of_two.txt",
    forged_and_old_hand_overs_are_not_believed => "hand_over_forged.txt",
    a_late_joiner_follows_then_is_seated_then_outranks => "late_joiner.txt",
    a_candidacy_without_a_majority_is_reported_again_when_a_voter_returns => "no_majority.txt",
    another_member_pays_for_a_candidate_without_gas => "no_gas.txt",
    an_election_that_nobody_can_pay_is_held_when_one_can => "no_gas_anywhere.txt",
    reorganised_election_leaves_one_leader_per_term_and_the_next_election_repairs_it => "reorganised_election.txt",
    peers_report_a_node_that_restarts_with_a_stale_disk => "older_disk_told.txt",
    founders_that_crash_before_the_first_entry_bootstrap_after_a_cold_start => "founders_fall.txt",
    single_founder_that_crashes_before_the_first_entry_bootstraps_later => "founder_alone_falls.txt",
    a_leader_is_elected_after_a_restart_while_a_voter_has_no_seat => "voter_without_seat.txt",
    a_single_node_recovers_from_a_crash_while_it_adds_a_second_voter => "second_voter_without_seat.txt",
    #[ignore = ".ci/search"]
    a_later_node_with_a_higher_id_takes_over_once_in_a_while => "later_node_takes_over.txt",
    a_late_joiner_without_a_seat_blocks_no_election => "late_joiner_without_seat.txt",
    leader_restarted_with_a_stale_disk_loses_leadership => "leader_older_disk.txt",
    deposed_leader_steps_down_without_seeing_the_chain => "deposed_unaware.txt",
    longer_log_from_an_earlier_raft_term_does_not_outrank => "long_tail.txt",
    reorganised_first_election_leaves_one_log => "reorganised_birth.txt",
    consecutive_leader_crashes_fail_over_without_delay => "cascade.txt",
    crash_looping_node_causes_no_election => "crash_loop.txt",
    election_continues_when_the_sender_of_ok_crashes => "only_ok.txt",
    an_owner_recovers_the_cluster_after_most_disks_are_lost => "most_disks_lost.txt",
    old_copies_of_every_disk_end_before_the_term_mark_and_elect_nobody => "older_disks.txt",
    owners_of_shorter_logs_cannot_give_up_a_longer_one_that_is_there => "longest_log.txt",
    another_log_begins_only_where_nobody_can_have_the_old_one => "all_disks_lost.txt",
    leader_continues_when_registrations_expire_during_a_chain_outage => "expired_without_chain.txt",
    stale_disk_and_lagging_node_wait_for_the_node_with_the_writes => "stale_disk_tolerated.txt",
    known_stale_disk_votes_only_after_recover => "known_stale_voter.txt",
    known_stale_disk_is_elected_only_after_recover => "known_stale_candidate.txt",
    tolerance_all_needs_the_owners_for_every_cold_start => "tolerance_all.txt",
    five_restarted_nodes_need_four_ballots_at_tolerance_one => "five_nodes_tolerance_one.txt",
    five_nodes_survive_two_stale_disks_at_tolerance_two => "five_nodes_tolerance_two.txt",
    full_restart_waits_for_the_missing_node_or_the_owners => "full_restart_one_missing.txt",
    leader_that_has_not_restarted_resumes_with_any_majority => "leader_resumes.txt",
    unseated_voter_protects_its_writes_in_a_cold_start => "unseated_voter_tolerance_one.txt",
    leader_with_a_hung_disk_steps_down => "hung_disk.txt",
    leader_with_a_stalled_apply_loop_steps_down => "stalled_apply.txt",
    leader_without_a_quorum_releases_the_follower_that_it_reaches => "partial_partition.txt",
    removing_a_dead_voter_causes_no_futile_election => "dead_voter_removed.txt",
    leader_reports_a_follower_that_needs_a_snapshot => "snapshot_needed.txt",
}

/// A transcript leaves repetitions out; the whole trace does not.
#[test]
fn a_candidacy_without_a_majority_is_reported_once_until_a_voter_returns() {
    let world = check("no_majority.txt");
    let notices = |line: &&String| line.ends_with("1: candidate for term 2");
    let times = world.trace.iter().filter(notices).count();
    assert_eq!(times, 2, "{}", history(&world));
}
