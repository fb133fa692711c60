//! Tests of resolving a whole configuration.

use super::*;

pub(super) fn raw(pairs: &[(&'static str, &str)]) -> RawOptions {
    let least = [
        ("token", "2"),
        ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
        ("data-dir", "d"),
    ];
    RawOptions(
        least
            .iter()
            .chain(pairs)
            .map(|(name, text)| (*name, (*text).to_owned()))
            .collect(),
    )
}

pub(super) fn none(_: &str) -> Option<String> {
    None
}

#[test]
fn no_preempt_disables_preemption() {
    let after = |more: &[(&'static str, &str)]| {
        let config = Config::resolve(&raw(more), &none).expect("complete");
        config.timing.preempt_after_ms
    };
    assert_eq!(after(&[]), Some(30_000));
    assert_eq!(after(&[("preempt-after", "1.5")]), Some(1_500));
    assert_eq!(after(&[("no-preempt", "true")]), None);
    // what has no effect is read all the same
    let wrong = raw(&[("preempt-after", ""), ("no-preempt", "maybe")]);
    let Faults(faults) = Config::resolve(&wrong, &none).expect_err("no such word");
    assert_eq!(faults.len(), 1, "{faults:?}");
}

#[test]
fn default_ports_follow_the_token() {
    let config = Config::resolve(&raw(&[]), &none).expect("complete");
    assert_eq!(config.http.to_string(), "127.0.0.1:8082");
    assert_eq!(config.udp.to_string(), "127.0.0.1:6002");
    assert_eq!(config.link.to_string(), "127.0.0.1:6002");
}

#[test]
fn all_errors_are_reported_at_once_with_value_and_origin() {
    let env = |name: &str| match name {
        "DS_HEARTBEAT_INTERVAL" => Some("2,5".to_owned()),
        "DS_MULTICAST_GROUP" => Some("10.0.0.1".to_owned()),
        "DS_INITIAL_CREDITS" => Some("1e3".to_owned()),
        _ => None,
    };
    let args = raw(&[
        ("contract", "0x12"),
        ("rpc", "ftp://x"),
        ("http-port", "70000"),
        ("token", "zero"),
    ]);
    let text = Config::resolve(&args, &env)
        .expect_err("faulty")
        .to_string();
    for part in [
        "DS_HEARTBEAT_INTERVAL",
        "2,5",
        "DS_MULTICAST_GROUP",
        "DS_INITIAL_CREDITS",
        "1e3",
        "--contract",
        "0x12",
        "--rpc",
        "70000",
        "zero",
    ] {
        assert!(text.contains(part), "{part} is missing in: {text}");
    }
}

#[test]
fn invalid_list_entry_is_quoted_alone_with_its_position() {
    let list = "1:192.168.1.10,two:192.168.1.11,3:192.168.1.12:6003,1:192.168.1.13,4:nowhere";
    let args = raw(&[("peers", list), ("nodes", "1, 2,x")]);
    let Faults(faults) = Config::resolve(&args, &none).expect_err("four wrong entries");
    let told: Vec<(&str, &str)> = faults
        .iter()
        .map(|fault| (fault.origin.as_str(), fault.found.as_str()))
        .collect();
    let expected = [
        ("--peers, entry 2 of 5", "two:192.168.1.11"),
        ("--peers, entry 4 of 5", "1:192.168.1.13"),
        ("--peers, entry 5 of 5", "4:nowhere"),
        ("--nodes, entry 3 of 3", "x"),
    ];
    assert_eq!(told, expected);
    let many: Vec<String> = (1..=65).map(|id| format!("{id}:10.0.0.1")).collect();
    let text = Config::resolve(&raw(&[("peers", &many.join(","))]), &none)
        .expect_err("too many")
        .to_string();
    assert!(text.contains("at most 64") && text.contains("65"), "{text}");
}

#[test]
fn resolved_options_are_shown_beside_missing_ones() {
    let args = RawOptions([("token", "2".to_owned())].into());
    let (origins, Faults(faults)) = Config::explain(&args, &none);
    let row = |name: &str| origins.iter().find(|(n, ..)| n == name).cloned();
    let (_, value, origin) = row("token").expect("known");
    assert_eq!(
        (value.as_str(), origin.starts_with("N ")),
        ("2", true),
        "{origin}"
    );
    for (name, variable) in [
        ("contract", "SYNOD_CONTRACT"),
        ("data-dir", "SYNOD_DATA_DIR"),
    ] {
        let (_, value, origin) = row(name).expect("named");
        assert!(value.is_empty() && origin.contains("missing"), "{origin}");
        assert!(origin.contains(variable), "{origin}");
    }
    assert_eq!((origins.len(), faults.len()), (option_specs().count(), 2));
}

#[test]
fn a_timeout_below_twice_the_interval_is_refused_with_both_values() {
    let args = raw(&[("heartbeat-interval", "1"), ("heartbeat-timeout", "1.5")]);
    let text = Config::resolve(&args, &none)
        .expect_err("contradiction")
        .to_string();
    assert!(
        text.contains("1500 ms") && text.contains("1000 ms"),
        "{text}"
    );
}

#[test]
fn insecure_options_need_a_development_chain() {
    let both = [
        ("node-name", "node2"),
        ("insecure-unattested-peers", "true"),
    ];
    let config = Config::resolve(&raw(&both), &none).expect("31337 is the default");
    assert!(config.insecure_unattested_peers && config.node_name.is_some());
    assert_eq!(config.notices.len(), 1, "{:?}", config.notices);

    let elsewhere = [&both[..], &[("chain-id", "1")]].concat();
    let Faults(faults) = Config::resolve(&raw(&elsewhere), &none).expect_err("mainnet");
    let origins: Vec<&str> = faults.iter().map(|fault| fault.origin.as_str()).collect();
    assert_eq!(origins, ["--node-name", "--insecure-unattested-peers"]);

    let wrong = [
        ("node-name", "Node 2"),
        ("insecure-unattested-peers", "maybe"),
    ];
    let Faults(faults) = Config::resolve(&raw(&wrong), &none).expect_err("both malformed");
    assert_eq!(faults.len(), 2, "{faults:?}");
}

#[test]
fn simulator_root_needs_a_development_chain_and_policy_errors_are_collected() {
    let root = "ab".repeat(32);
    let config = Config::resolve(&raw(&[("insecure-simulator-root", &root)]), &none);
    let config = config.expect("31337 is the default");
    assert_eq!(config.policy.insecure_simulator_root, Some([0xab; 32]));
    let prefixed = format!("0x{root}");
    let prefixed = Config::resolve(&raw(&[("insecure-simulator-root", &prefixed)]), &none);
    let prefixed = prefixed.expect("with the prefix it is the same");
    assert_eq!(prefixed.policy, config.policy);
    assert!(config.policy.same_as_own && config.policy.compose_hashes.is_empty());
    assert_eq!(config.collateral.as_deref(), Some("agent"));
    assert!(
        config.notices[0].contains("SIMULATED"),
        "{:?}",
        config.notices
    );
    let production = Config::resolve(&raw(&[]), &none).expect("complete");
    assert_eq!(production.policy.insecure_simulator_root, None);
    assert_eq!(production.collateral, None);

    let wrong = [
        ("insecure-simulator-root", "abcd"),
        ("policy", "/nowhere/policy.toml"),
        ("collateral", "ftp://x"),
        ("chain-id", "1"),
    ];
    let Faults(faults) = Config::resolve(&raw(&wrong), &none).expect_err("four");
    let origins: Vec<&str> = faults.iter().map(|fault| fault.origin.as_str()).collect();
    let (option, policy, collateral) = ("--insecure-simulator-root", "--policy", "--collateral");
    assert_eq!(origins, [policy, option, option, collateral]);

    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("policy.toml");
    std::fs::write(&file, format!("insecure_simulator_root = \"{root}\"")).expect("written");
    let named = [
        ("policy", file.to_str().expect("a path")),
        ("chain-id", "1"),
    ];
    let Faults(faults) = Config::resolve(&raw(&named), &none).expect_err("a production chain");
    assert!(
        faults.len() == 1 && faults[0].origin == policy,
        "{faults:?}"
    );
    Config::resolve(&raw(&named[..1]), &none).expect("a development chain");
}

#[test]
fn the_api_stays_on_loopback() {
    let text = Config::resolve(&raw(&[("http-host", "0.0.0.0")]), &none)
        .expect_err("public")
        .to_string();
    assert!(
        text.contains("0.0.0.0") && text.contains("loopback"),
        "{text}"
    );
}

#[test]
fn ds_variable_keeps_its_unit_and_the_command_line_wins() {
    let env = |name: &str| (name == "DS_HEARTBEAT_TIMEOUT").then(|| "0.6".to_owned());
    let config = Config::resolve(&raw(&[]), &env).expect("complete");
    assert_eq!(
        (config.timing.suspect_ms, config.timing.fail_ms),
        (600, 1_200)
    );
    let config = Config::resolve(&raw(&[("heartbeat-timeout", "0.5")]), &env).expect("complete");
    assert_eq!(config.timing.suspect_ms, 500);
}
