//! The order of the steps for each kind of change.

use super::Step::*;
use super::*;
use crate::file;
use synod_wire::Hash;

const OLD: Entry = Entry::Compose(Hash([1; 32]));

/// Three nodes that match the file. Node 1 leads.
fn deployed() -> (Spec, Facts) {
    let spec = file::parse(file::three_simulated_nodes().as_bytes()).unwrap();
    let node = |leads| NodeFacts {
        exists: true,
        is_current: true,
        is_adopted: true,
        serves: true,
        leads,
        ..NodeFacts::default()
    };
    let facts = Facts {
        has_contract: true,
        has_anchor: true,
        has_data: true,
        has_leader: true,
        minted: 3,
        founders: 3,
        delay_s: 5,
        served_delay_s: Some(5),
        allows_compose: true,
        allowed: hardware(&spec),
        nodes: (1..=3).map(|id| (id, node(id == 1))).collect(),
        decided_apps: spec.apps.iter().copied().collect(),
        ..Facts::default()
    };
    (spec, facts)
}

fn upgrading() -> (Spec, Facts) {
    let (spec, mut facts) = deployed();
    (facts.allows_compose, facts.outdated) = (false, [OLD].into());
    facts
        .nodes
        .values_mut()
        .for_each(|it| it.is_current = false);
    (spec, facts)
}

fn rolling(spec: &Spec, facts: &Facts) -> Vec<Step> {
    plan(spec, facts, Restarts::OneAtATime).unwrap()
}

#[test]
fn an_upgrade_restarts_the_leader_last_and_then_removes_the_old_hash() {
    let (spec, mut facts) = upgrading();
    let restarts = [2, 3, 1]
        .map(|node| [AwaitQuorum(node), Update(node), Join(node)])
        .concat();
    assert_eq!(
        rolling(&spec, &facts),
        [
            vec![AllowCompose, AwaitDelay],
            restarts,
            vec![Publish, Remove(OLD)]
        ]
        .concat()
    );

    facts.delay_s = 0;
    let steps = rolling(&spec, &facts);
    assert_eq!(
        (&steps[..2], steps.last()),
        (&[SetDelay(5), AllowCompose][..], Some(&Remove(OLD)))
    );
}

#[test]
fn after_the_loss_of_all_disks_every_node_is_adopted_before_the_first_wait() {
    let (spec, mut facts) = deployed();
    for it in facts.nodes.values_mut() {
        (it.is_adopted, it.serves, it.leads) = (false, false, false);
    }
    let (adoptions, joins) = ([1, 2, 3].map(Adopt), [Join(1), Join(2), Join(3), Publish]);
    assert_eq!(rolling(&spec, &facts), [&adoptions[..], &joins].concat());

    facts.restores = true;
    for it in facts.nodes.values_mut() {
        (it.exists, it.is_replacement) = (false, true);
    }
    let steps = [
        &[1, 2, 3].map(Create)[..],
        &[CheckBackup],
        &adoptions,
        &[Restore],
        &joins,
    ];
    assert_eq!(
        plan(&spec, &facts, Restarts::AllAtOnce).unwrap(),
        steps.concat()
    );
}

/// Nodes 2 and 3 have lost their CVMs.
fn without_most_disks() -> (Spec, Facts) {
    let (spec, mut facts) = deployed();
    let lost = NodeFacts {
        is_replacement: true,
        lacks_log: true,
        ..NodeFacts::default()
    };
    facts.nodes.extend([(2, lost), (3, lost)]);
    facts
        .nodes
        .entry(1)
        .and_modify(|it| (it.serves, it.leads) = (false, false));
    facts.has_leader = false;
    (spec, facts)
}

#[test]
fn a_recovery_needs_consent_and_follows_the_adoption_of_every_node() {
    let (spec, mut facts) = without_most_disks();
    for restarts in [Restarts::OneAtATime, Restarts::AllAtOnce] {
        assert!(refusal(&spec, &facts, restarts).contains("--recover"));
    }
    facts.recovers = true;
    facts.nodes.entry(1).and_modify(|it| it.is_stopped = true);
    let steps = [
        &[AwaitDelay, Start(1), Create(2), Create(3)][..],
        &[1, 2, 3].map(Adopt),
        &[Recover, Join(1), Join(2), Join(3), Publish],
    ];
    assert_eq!(
        plan(&spec, &facts, Restarts::AllAtOnce).unwrap(),
        steps.concat()
    );
}

#[test]
fn a_recovery_is_refused_beside_a_leader_or_an_omitted_log_and_without_any_log() {
    let refused = |change: fn(&mut Facts)| {
        let (spec, mut facts) = without_most_disks();
        facts.recovers = true;
        change(&mut facts);
        refusal(&spec, &facts, Restarts::AllAtOnce)
    };
    assert!(refused(|it| it.has_leader = true).contains("without"));
    assert!(refused(|it| it.omitted_logs.push("synod-2".to_owned())).contains("synod-2"));
    assert!(refused(|it| _ = it.nodes.insert(1, it.nodes[&2])).contains("--restore"));
}

#[test]
fn a_resumed_upgrade_waits_for_the_node_that_it_restarted() {
    let (spec, mut facts) = upgrading();
    facts.allows_compose = true;
    facts
        .nodes
        .entry(3)
        .and_modify(|it| (it.is_current, it.is_booting) = (true, true));
    assert_eq!(
        rolling(&spec, &facts)[..3],
        [AwaitDelay, Join(3), AwaitQuorum(2)]
    );
}

#[test]
fn stopped_nodes_all_start_before_any_is_awaited() {
    let (spec, mut facts) = deployed();
    assert_eq!(rolling(&spec, &facts), [Publish]);
    facts.nodes.values_mut().for_each(|it| it.is_stopped = true);
    assert_eq!(rolling(&spec, &facts)[..3], [Start(2), Start(3), Start(1)]);
}

#[test]
fn a_replacement_keeps_a_majority_of_the_disks() {
    let (spec, mut facts) = deployed();
    let empty = NodeFacts {
        is_replacement: true,
        ..NodeFacts::default()
    };
    facts.nodes.extend([(2, empty), (3, empty)]);
    facts.retired = vec!["old".to_owned()];
    let moves = [2, 3]
        .map(|node| [Create(node), AwaitQuorum(node), Adopt(node), Join(node)])
        .concat();
    assert_eq!(
        rolling(&spec, &facts),
        [
            vec![AwaitDelay],
            moves,
            vec![Publish, Delete("old".to_owned())]
        ]
        .concat()
    );
    assert!(plan(&spec, &facts, Restarts::AllAtOnce).is_err());
    facts.nodes = [
        (1, empty),
        (2, NodeFacts::default()),
        (3, NodeFacts::default()),
    ]
    .into();
    assert!(plan(&spec, &facts, Restarts::OneAtATime).is_err());
}

#[test]
fn a_rotation_needs_consent_and_accepts_the_root_once() {
    let (spec, mut facts) = upgrading();
    facts.kms_changed = true;
    for (root, next) in [
        (Root::Unknown, ProposeRoot),
        (Root::Proposed, AcceptRoot),
        (Root::Accepted, AwaitRefunds),
    ] {
        facts.root = root;
        assert!(plan(&spec, &facts, Restarts::OneAtATime).is_err());
        let steps = plan(&spec, &facts, Restarts::AllAtOnce).unwrap();
        assert_eq!(steps[..3], [AllowCompose, AwaitDelay, next]);
        assert!(
            steps
                .windows(5)
                .any(|it| it == [Update(1), Adopt(2), Adopt(3), Adopt(1), Join(2)])
        );
    }
}

#[test]
fn no_rotation_reboots_a_guest_that_would_refuse_its_disk() {
    let (mut spec, mut facts) = upgrading();
    (spec.provider, facts.root) = (file::Kind::Dstack, Root::Unknown);
    for (image, is_refused) in [("dstack-0.6.6", false), ("dstack-0.6.60", true)] {
        spec.os_image = image.to_owned();
        let planned = plan(&spec, &facts, Restarts::AllAtOnce);
        assert_eq!(planned.is_err(), is_refused, "{image}");
    }
}

fn refusal(spec: &Spec, facts: &Facts, restarts: Restarts) -> String {
    plan(spec, facts, restarts).unwrap_err().to_string()
}

fn replacing() -> (Spec, Facts) {
    let (spec, mut facts) = upgrading();
    facts.nodes.insert(
        3,
        NodeFacts {
            is_replacement: true,
            ..NodeFacts::default()
        },
    );
    (spec, facts)
}

#[test]
fn a_cold_start_with_an_empty_disk_needs_five_nodes() {
    let (spec, mut facts) = replacing();
    assert!(refusal(&spec, &facts, Restarts::AllAtOnce).contains("`host`"));
    facts
        .nodes
        .extend([(4, facts.nodes[&2]), (5, facts.nodes[&2])]);
    plan(&spec, &facts, Restarts::AllAtOnce).unwrap();
}

#[test]
fn a_node_moves_only_behind_a_gateway_that_its_peers_know() {
    let (mut spec, mut facts) = replacing();
    facts.served_gateways = [
        (1, String::new()),
        (2, String::new()),
        (3, "old".to_owned()),
    ]
    .into();
    assert!(rolling(&spec, &facts).contains(&Adopt(3)));
    spec.nodes.get_mut(&3).unwrap().gateway = "new".to_owned();
    assert!(refusal(&spec, &facts, Restarts::OneAtATime).contains("`gateway`"));
    facts.nodes.insert(3, facts.nodes[&2]);
    assert!(refusal(&spec, &facts, Restarts::OneAtATime).contains("--restart-all"));
    plan(&spec, &facts, Restarts::AllAtOnce).unwrap();
}

#[test]
fn a_withdrawn_hash_goes_first_and_a_deletion_last() {
    let (spec, mut facts) = replacing();
    let withdrawn = Entry::Compose(Hash([2; 32]));
    (facts.withdrawn, facts.retired) = ([withdrawn].into(), vec!["old".to_owned()]);
    let steps = rolling(&spec, &facts);
    assert_eq!(steps[0], Remove(withdrawn));
    assert!(steps.ends_with(&[Remove(OLD), Delete("old".to_owned())]));
}

#[test]
fn the_kms_is_awaited_before_any_boot_and_before_a_rotation_stops_the_nodes() {
    let (mut spec, mut facts) = deployed();
    (spec.kms_contract, facts.is_registered) = (Some(Address([9; 20])), true);
    assert_eq!(rolling(&spec, &facts), [Publish]);
    facts.nodes.entry(2).and_modify(|it| it.is_stopped = true);
    assert_eq!(rolling(&spec, &facts)[..2], [AwaitKms, Start(2)]);
    facts
        .nodes
        .values_mut()
        .for_each(|it| it.is_current = false);
    facts.root = Root::Unknown;
    let steps = plan(&spec, &facts, Restarts::AllAtOnce).unwrap();
    assert_eq!(steps[..3], [AwaitDelay, AwaitKms, ProposeRoot]);
}

#[test]
fn only_tcb_grace_changes_the_rule_of_an_existing_cluster() {
    let (mut spec, mut facts) = deployed();
    (spec.kms_contract, facts.is_registered) = (Some(Address([9; 20])), true);
    spec.settings.push(file::Setting {
        line: 1,
        is_policy: true,
        name: "tcb-statuses".to_owned(),
        value: "up_to_date, OutOfDate".into(),
    });
    for (grace_s, has_data, before, step) in [
        (None, true, Tcb::UpToDate, Publish),
        (None, true, Tcb::Any, Publish),
        (None, false, Tcb::UpToDate, SetTcbRule(Tcb::Any)),
        (Some(9), true, Tcb::UpToDate, SetTcbRule(Tcb::Any)),
        (Some(9), true, Tcb::Any, Publish),
        (Some(0), true, Tcb::Any, SetTcbRule(Tcb::UpToDate)),
    ] {
        (spec.tcb_grace_s, facts.has_data, facts.tcb) = (grace_s, has_data, before);
        assert_eq!(rolling(&spec, &facts)[0], step, "{grace_s:?} {before:?}");
    }

    facts
        .nodes
        .entry(2)
        .and_modify(|it| (it.is_demoted, it.is_current) = (true, false));
    assert!(refusal(&spec, &facts, Restarts::OneAtATime).contains("`tcb-grace`"));
    spec.tcb_grace_s = Some(9);
    assert!(rolling(&spec, &facts).contains(&Update(2)));
    facts.served_grace_s = Some(10);
    assert!(refusal(&spec, &facts, Restarts::OneAtATime).contains("`tcb-grace`"));
}

#[test]
fn nodes_without_the_chain_are_updated_first_and_a_leader_among_them_before_the_rest() {
    for (blind, expected) in [(&[3][..], [3, 2, 1]), (&[1, 3], [1, 3, 2])] {
        let (spec, mut facts) = upgrading();
        for node in blind {
            facts.nodes.get_mut(node).unwrap().lacks_chain = true;
        }
        let mut steps = rolling(&spec, &facts);
        steps.retain(Step::changes_cvm);
        assert_eq!(steps, expected.map(Update));
    }
}

#[test]
fn following_clients_are_awaited_unless_every_new_node_succeeds_a_lost_one() {
    let (spec, mut facts) = replacing();
    facts.served_gateways = (1..=3).map(|node| (node, String::new())).collect();
    let awaits = |facts: &Facts| {
        let steps = rolling(&spec, facts);
        let first_change = steps.iter().position(Step::changes_cvm).unwrap();
        steps[..first_change].contains(&AwaitClients)
    };
    assert!(!awaits(&facts));
    facts.has_followers = true;
    assert!(awaits(&facts));
    facts.lost_hosts = 1;
    assert!(!awaits(&facts));
    facts.nodes.insert(4, NodeFacts::default());
    assert!(awaits(&facts));
    facts.nodes = upgrading().1.nodes;
    facts.lost_hosts = 0;
    assert!(!awaits(&facts));
}

#[test]
fn level_5_comes_before_the_first_restart_unless_a_node_could_lack_it() {
    let (mut spec, mut facts) = upgrading();
    facts.levels = Some((4, 5));
    assert!(!rolling(&spec, &facts).contains(&RaiseLevel(5)));
    spec.variables.secret = Some("secret".to_owned());
    let first = [AllowCompose, AwaitDelay, RaiseLevel(5), AwaitQuorum(2)];
    assert_eq!(rolling(&spec, &facts)[..4], first);
    for levels in [None, Some((4, 4)), Some((5, 6))] {
        facts.levels = levels;
        assert!(
            !rolling(&spec, &facts).contains(&RaiseLevel(5)),
            "{levels:?}"
        );
    }
    let (_, mut unchanged) = deployed();
    unchanged.levels = Some((4, 6));
    assert_eq!(rolling(&spec, &unchanged), [Publish]);
}
