//! Runs every transcript in testdata. Each test is named after the behaviour that it shows.

use crate::story::check;
use crate::world::Mode;

/// Batches of one trade give the same transcript. The forger of `forged.txt` answers in the single format only.
fn check_both_formats(file: &str) {
    check(file, Mode::Single);
    check(file, Mode::BatchesLater);
    if file != "forged.txt" {
        check(file, Mode::Batches);
    }
}

macro_rules! stories {
    ($($sentence:ident => $file:literal),* $(,)?) => {
        $(#[test] fn $sentence() { check_both_formats($file); })*

        #[test]
        #[allow(clippy::disallowed_methods)] // looks for transcripts that nobody runs
        fn every_transcript_is_run() {
            let named = [$($file),*];
            for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata")).unwrap() {
                let file = file.unwrap().file_name().into_string().unwrap();
                assert!(named.contains(&file.as_str()), "{file} has no test");
            }
        }
    };
}

stories! {
    a_sale_moves_credits_once_on_every_node => "sell.txt",
    a_purchase_moves_credits_the_other_way => "buy.txt",
    a_payer_without_credits_refuses_in_public => "refused_buy.txt",
    concurrent_sales_do_not_overdraw => "two_sales.txt",
    two_buyers_at_once_share_what_is_there => "two_buyers.txt",
    two_that_sell_to_each_other_at_once_wait_for_nobody => "mutual.txt",
    a_lost_request_is_resent => "lost_request.txt",
    lost_trade_confirmation_is_resent => "lost_confirm.txt",
    held_back_messages_are_delivered_in_order => "held_back.txt",
    a_payer_that_restarts_offers_anew => "payer_restarts.txt",
    a_payee_that_restarts_answers_again => "payee_restarts.txt",
    the_next_leader_settles_what_the_last_one_left => "leader_changes.txt",
    a_gap_that_nobody_can_fill_is_closed => "gap_closed.txt",
    a_member_that_joins_answers_what_was_asked_before => "late_joiner.txt",
    forged_messages_have_no_effect => "forged.txt",
    a_liar_gets_only_its_own_session_closed => "liar.txt",
    an_unanswered_offer_expires => "expired.txt",
    doubled_datagrams_count_once => "doubled.txt",
    an_owners_decision_counts_once => "owners_decide.txt",
    a_cancelled_offer_moves_nothing => "cancelled.txt",
    a_node_that_missed_more_than_peers_keep_closes_no_session => "long_away.txt",
    a_follower_skips_messages_that_no_member_has => "history.txt",
}
