//! A verifier's policy with several releases.

use super::{DAY, Receipts as _, refusal};
use crate::{CLOCK_SKEW_S, DEVELOPMENT_CHAIN, Releases, Verifier};
use dstack_simulator::World;
use std::sync::{Arc, LazyLock};
use synod_attest::date::utc;
use synod_attest::{ClientPolicy, NodePolicy, Own, Policy};
use synod_testing::signers::{Cluster, NOW, document};

fn world(version: &str) -> Arc<World> {
    let world = World::new(&[1; 32], format!(r#"{{"name":"{version}"}}"#), None).unwrap();
    Arc::new(world.with_separate_processors())
}

/// A cluster whose three voters run these versions, each on its own processor.
fn running(versions: [&str; 3]) -> Cluster {
    let mut cluster = Cluster::default();
    for (token, version) in (1..).zip(versions) {
        cluster.world = world(version);
        cluster.documents[usize::from(token) - 1] =
            document(&cluster.world, DEVELOPMENT_CHAIN, token, token);
    }
    cluster
}

fn own(version: &str) -> Own {
    Own::of(&document(&world(version), DEVELOPMENT_CHAIN, 1, 1).evidence()).unwrap()
}

fn processor(instance: u8) -> String {
    hex::encode(world("").ppid_hash(&[instance; 32]))
}

fn table(version: &str, from: u64, until: Option<u64>) -> String {
    let (own, world) = (own(version), world(version));
    format!(
        "[[release]]\nfrom = '{}'\nuntil = '{}'\ncompose_hashes = ['{}']\nos_image_hashes = ['{}']\napp_ids = ['{}']\n\
         key_providers = ['{}']\nppid_hashes = {:?}\nsigner_quorum = 2\ninsecure_simulator_root = '{}'\n",
        utc(from),
        until.map_or("open".to_owned(), utc),
        hex::encode(own.compose_hash),
        hex::encode(own.measured.hash()),
        hex::encode(own.app_id),
        own.key_provider,
        [1, 2, 3].map(processor),
        hex::encode(world.root_certificate_sha256()),
    )
}

/// An upgrade from "old" to "new" that took an hour, and ended at `NOW`.
fn upgraded() -> String {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| table("old", NOW - 9 * DAY, Some(NOW)) + &table("new", NOW - 3_600, None));
    TEXT.clone()
}

fn refused(text: &str, versions: [&str; 3], time_s: u64) -> Option<&'static str> {
    let mut cluster = running(versions);
    cluster.time_s = time_s;
    let mut verifier = Verifier::new(Policy::default());
    verifier.releases = Some(Releases::from_toml(text).unwrap());
    refusal(&verifier.verify(&cluster.receipt()))
}

#[test]
fn each_signer_needs_a_release_whose_dates_cover_the_log_time() {
    let (text, dates) = (upgraded(), Some("release's dates"));
    for (versions, time_s, expected) in [
        (["old"; 3], NOW - DAY, None),
        (["old", "new", "old"], NOW - 60, None),
        (["old"; 3], NOW + CLOCK_SKEW_S, None),
        (["new"; 3], NOW + DAY, None),
        (["new", "new", "old"], NOW + CLOCK_SKEW_S + 1, dates),
        (["new"; 3], NOW - DAY, dates),
        (["old"; 3], NOW - 10 * DAY, dates),
        (["new", "other", "new"], NOW, Some("release")),
    ] {
        assert_eq!(
            refused(&text, versions, time_s),
            expected,
            "{versions:?} at {time_s}"
        );
    }
}

#[test]
fn a_fresh_answer_needs_a_release_that_is_current_whatever_its_log_time() {
    let (retired, returned) = (Some("current release"), table("old", NOW + 60, None));
    for (text, versions, time_s, expected) in [
        (upgraded(), ["old"; 3], NOW - DAY, retired),
        (upgraded(), ["new", "old", "new"], NOW, retired),
        (upgraded(), ["new"; 3], NOW, None),
        (upgraded() + &returned, ["old"; 3], NOW + 60, None),
    ] {
        let mut releases = Releases::from_toml(&text).unwrap();
        releases.require_current(NOW + 60);
        let (mut cluster, mut verifier) = (running(versions), Verifier::new(Policy::default()));
        (cluster.time_s, verifier.releases) = (time_s, Some(releases));
        assert_eq!(refusal(&verifier.verify(&cluster.receipt())), expected);
        assert_eq!(refused(&text, versions, time_s), None);
    }
}

#[test]
fn a_replaced_processor_and_the_quorum_keep_their_meaning() {
    let replaced = table("old", NOW, None).replace(&processor(3), &processor(4));
    let text = table("old", NOW - 9 * DAY, Some(NOW)) + &replaced;
    assert_eq!(refused(&text, ["old"; 3], NOW - DAY), None);
    assert_eq!(refused(&text, ["old"; 3], NOW), None);
    assert_eq!(
        refused(&text, ["old"; 3], NOW + DAY),
        Some("release's dates")
    );
    let strict = text.replace("signer_quorum = 2", "signer_quorum = 4");
    assert_eq!(
        refused(&strict, ["old"; 3], NOW),
        Some("signers' processors")
    );
}

#[test]
fn what_is_struck_out_is_refused_in_every_release_that_lists_it() {
    let (old, struck) = (own("old"), Some("struck out"));
    let repeated = upgraded() + &table("old", NOW - DAY, None);
    for (hash, of_new) in [
        (hex::encode(old.compose_hash), None),
        (hex::encode(old.measured.hash()), struck),
        (processor(2), struck),
    ] {
        let line = format!("struck_out = ['0x{hash}']\n");
        for text in [format!("{line}{repeated}"), format!("{repeated}{line}")] {
            assert_eq!(refused(&text, ["new", "old", "new"], NOW), struck);
            assert_eq!(refused(&text, ["new"; 3], NOW), of_new);
        }
    }
}

#[test]
fn no_live_client_or_node_reads_the_file() {
    let text = upgraded();
    assert!(Releases::is_releases(&text) && !Releases::is_releases("# [[release]]\napp_ids = []"));
    assert!(ClientPolicy::from_toml(&text).is_err() && NodePolicy::from_toml(&text).is_err());
    assert!(ClientPolicy::with_contract_rule(&text).is_err());
}

#[test]
fn a_date_covers_its_whole_day_and_a_mistake_is_never_ignored() {
    let text = "[[Release]]\nFrom = 1970-01-02\nuntil = 1970-01-02\n";
    let releases = Releases::from_toml(text).unwrap();
    let release = &releases.all()[0];
    assert_eq!((release.from, release.until), (DAY, Some(2 * DAY - 1)));
    for time in ["1970-01-02T05:30:00+05:30", "'1970-01-01 20:00:00-04:00'"] {
        let with_zone = Releases::from_toml(&text.replacen("1970-01-02", time, 1));
        assert_eq!(with_zone.as_ref(), Ok(&releases));
    }
    for mistake in [
        String::new(),
        format!("{text}struck_out = true"),
        format!("{text}struck_out = ''"),
        format!("{text}struck_out = '{}'", "ab".repeat(32)),
        format!("{text}stuck_out = []"),
        format!("{text}from = 1970-01-01"),
        format!("{text}signer_quorum = 0"),
        format!("{text}same_as_own = true"),
        format!("{text}contract_delay_s = 5"),
        format!("refused_advisories = ['A']\n{text}"),
        text.replace("until = 1970-01-02", ""),
        text.replace("until = 1970-01-02", "until = 1970-01-01"),
        text.replace("until = 1970-01-02", "until = 1970-01-03T00:00:00"),
    ] {
        assert!(Releases::from_toml(&mistake).is_err(), "{mistake}");
    }
}
