//! The tables of applications, their plans, and their files of variables.

use super::env_file::write;
use super::plan::{Copy, Facts, Step, plan};
use crate::file::{self, Kind};
use synod_chain::pinned::Entry;
use synod_wire::Hash;

fn parsed(table: &str) -> Result<file::Spec, String> {
    let text = format!("{}\n{table}", file::three_simulated_nodes());
    file::parse(text.as_bytes()).map_err(|why| why.to_string())
}

#[test]
fn an_application_runs_on_hosts_of_nodes_or_on_its_own() {
    let spec = parsed("[app.Shop]\ncompose = 'c.yaml'\nhosts = [2]\nquota = '1 GiB'\nguard = '--lease 9s'\n[app.Shop.host.1]\nhost = 7").unwrap();
    let (app, own) = (&spec.applications[0], spec.applications[0].spec(&spec));
    assert_eq!(
        (own.name.as_str(), app.quota_bytes),
        ("synod-shop", Some(1 << 30))
    );
    assert_eq!(
        Vec::from_iter(
            own.nodes
                .iter()
                .map(|(number, it)| (*number, it.host.as_str()))
        ),
        [(1, "7"), (2, "2")]
    );
    assert_eq!(app.guard, ["--lease", "9s"]);
}

#[test]
fn the_plan_names_each_node_whose_host_an_application_shares() {
    let lines = |hosts: &str| {
        let spec = parsed(&format!("[app.shop]\ncompose = 'c.yaml'\n{hosts}")).unwrap();
        super::summary::shared_hosts(&spec, &spec.applications[0])
    };
    assert!(lines("[app.shop.host.1]\nhost = 7").is_empty());
    let shared = lines("hosts = [2]\n[app.shop.host.1]\nhost = 3");
    assert!(
        matches!(&shared[..], [a, b] if a.contains("node 2") && b.contains("node 3")),
        "{shared:?}"
    );
}

#[test]
fn each_mistake_in_an_application_is_named() {
    for (lines, word) in [
        ("", "hosts"),
        ("hosts = [4]", "[node.4]"),
        ("hosts = [1, 1]", "twice"),
        ("hosts = [1]\n[app.shop.host.5]\nhost = 1", "twice"),
        ("hosts = 1\nbuckets = 'b'", "bucket?"),
        (
            "hosts = 1\nbucket = 'https://s3.example/b'",
            "bucket-credentials",
        ),
        ("hosts = 1\nguard = '--owner=0x1'", "--owner"),
        ("hosts = 1\nguard = '--unknown'", "--unknown"),
        ("hosts = 1\nquota = 0", "quota"),
        ("hosts = 1\n[app.'../up']\ncompose = 'c'", "letters"),
    ] {
        let error = parsed(&format!("[app.shop]\ncompose = 'c.yaml'\n{lines}"))
            .err()
            .unwrap();
        assert!(error.contains(word), "{lines}: {error}");
    }
}

#[test]
fn old_hosts_and_hashes_go_only_after_the_new_ones_serve() {
    let (old, new) = (Entry::Compose(Hash([1; 32])), Entry::Compose(Hash([2; 32])));
    let mut facts = Facts {
        copies: [(1, Copy::Current)].into(),
        has_served: true,
        ..Facts::default()
    };
    assert_eq!(plan(&facts), []);
    facts.copies = [(1, Copy::Outdated), (3, Copy::Missing)].into();
    (facts.missing, facts.outdated, facts.retired) =
        ([new].into(), [old].into(), vec!["two".to_owned()]);
    facts.admission = Some(Default::default());
    let expected = [
        Step::Allow(new),
        Step::Admit,
        Step::Create(3),
        Step::Update(vec![1]),
        Step::AwaitService,
        Step::Delete("two".to_owned()),
        Step::Withdraw(old),
    ];
    assert_eq!(plan(&facts), expected);
    let interrupted = Facts {
        outdated: [old].into(),
        ..Facts::default()
    };
    assert_eq!(
        plan(&interrupted),
        [Step::AwaitService, Step::Withdraw(old)]
    );
}

#[test]
fn a_copy_that_may_have_the_only_newest_data_does_not_stop() {
    use crate::plan::Restarts::{AllAtOnce, OneAtATime};
    use synod_api::types::{CopyState, CopyStatus};
    let status = |state: &str| match state {
        "silent" => Err(anyhow::anyhow!("no answer")),
        _ => Ok(CopyStatus {
            state: CopyState::parse(state),
            is_mounted: state != "standby",
            ..CopyStatus::default()
        }),
    };
    for (own, other, restarts, may_stop) in [
        ("serving", "standby", OneAtATime, true),
        ("standby", "frozen", OneAtATime, true),
        ("silent", "serving", OneAtATime, true),
        ("silent", "standby", OneAtATime, false),
        ("frozen", "standby", OneAtATime, false),
        ("frozen", "standby", AllAtOnce, true),
        ("blocked", "standby", AllAtOnce, false),
        ("later", "standby", OneAtATime, false),
    ] {
        let statuses = [("a", status(own)), ("b", status(other))].into();
        assert_eq!(
            super::copies::check_stop("shop", "a", &statuses, restarts).is_ok(),
            may_stop,
            "{own}, {other}"
        );
    }
}

#[test]
fn a_value_that_a_provider_would_change_is_refused() {
    for (value, passes_dstack, passes_phala) in [
        ("a b=$c'", true, true),
        ("pa#ss", true, false),
        ("'a'", true, false),
        ("a\\b", false, false),
        ("a\nb", false, false),
        (" a", false, false),
        (&"a".repeat(256 << 10), false, false),
    ] {
        for (provider, passes) in [(Kind::Dstack, passes_dstack), (Kind::Phala, passes_phala)] {
            let text = write(&[("A".to_owned(), value.to_owned())].into(), provider).ok();
            assert_eq!(text, passes.then(|| format!("A={value}\n")), "{value:.9}");
        }
    }
}

#[test]
fn a_table_named_apps_points_to_the_right_name() {
    let text = "name = 'synod'\nprovider = 'simulator'\n[node.1]\nhost = 1\n[apps.db]\nhosts = 1";
    let error = file::parse(text.as_bytes()).err().unwrap().to_string();
    assert!(error.contains("[app.NAME]"), "{error}");
}

#[test]
fn a_plan_shows_both_quotas_and_warns_of_a_smaller_or_an_unreachable_one() {
    use synod_api::types::{AppDecision, Apps};
    let decision = |mib: u64| {
        let mut it = AppDecision::default();
        it.quota_bytes = Some(mib << 20);
        it
    };
    let mut apps = Apps::default();
    (apps.total_quota_bytes, apps.apps) = (256 << 20, vec![decision(64)]);
    for (mib, warnings) in [(1, 1), (256, 0), (1024, 1)] {
        let lines = super::admission::quota_lines(&apps, &decision(mib));
        assert!(lines[0].contains(&format!(" {mib} MiB")) && lines[0].contains(" 64 MiB"));
        assert_eq!(lines.len(), 1 + warnings, "{lines:?}");
    }
}

#[test]
fn a_revert_names_the_last_snapshot_of_the_version_that_returns() {
    use synod_api::types::SnapshotAuthor::{Restore, Unknown, Version};
    let version = |hash: &str| Some(Version(hash.to_owned()));
    let authors = [
        Some(Unknown),
        version("a"),
        version("b"),
        version("a"),
        Some(Restore),
        None,
    ];
    let snapshots = Vec::from_iter((1..).zip(authors).map(|(number, written_by)| {
        synod_api::types::VolumeSnapshot {
            number,
            time_s: 0,
            size_bytes: 0,
            written_by,
        }
    }));
    let mut holder = synod_api::types::CopyStatus::default();
    (holder.snapshots, holder.compose_hash) = (snapshots, "c".to_owned());
    holder.services.failed = vec!["web".to_owned()];
    let named =
        |holder: &_, hash| super::upgrade::last_snapshot_of(holder, hash).map(|it| it.number);
    assert_eq!(
        ["a", "b", "old", "c"].map(|it| named(&holder, it)),
        [Some(4), Some(3), Some(1), None]
    );
    holder.snapshots.remove(0);
    assert_eq!(named(&holder, "old"), None);
    holder.services.failed.clear();
    assert_eq!(named(&holder, "a"), None);
}

#[test]
fn a_starting_copy_always_has_a_reason_and_shows_a_restart_loop() {
    let status = synod_api::types::CopyStatus {
        state: synod_api::types::CopyState::Starting,
        ..Default::default()
    };
    let text = |starts| super::copies::why_not_ready("a", &status, starts);
    assert!(text(1).contains("volume") && !text(2).contains("times"));
    assert!(text(3).contains("3 times"));
}
