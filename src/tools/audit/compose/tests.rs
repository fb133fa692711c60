//! Tests of `synod compose`: the bytes that it writes, and what it accepts and rejects.

use super::*;
use serde_json::Value;

const TEXT: &str = r#"services:
  synod:
    image: "synod@sha256:0000000000000000000000000000000000000000000000000000000000000000"
    environment:
      SYNOD_CONFIG: |
        chain-id = 1
        transport = "link"
      SYNOD_TOKEN: "${SYNOD_TOKEN:?the token}"
      SYNOD_RPC: "${SYNOD_RPC}"
    volumes: ["/var/run/dstack.sock:/var/run/dstack.sock", "data:/data"]
volumes:
  data:
"#;

const CONTRACT: &str = "0x5FbDB2315678afecb367f032d93F642f64180aa3";

/// [`TEXT`] with all that a node needs to start.
fn complete() -> String {
    let line = "        chain-id = 1\n";
    TEXT.replace(line, &format!("{line}        contract = \"{CONTRACT}\"\n"))
}

fn made(text: &str) -> anyhow::Result<String> {
    app_compose("synod", None, text)
}

#[test]
fn output_bytes_are_stable() {
    let made = made(TEXT).expect("complete");
    assert!(made.starts_with(
        r#"{"allowed_envs":["SYNOD_RPC","SYNOD_TOKEN"],"docker_compose_file":"services:"#
    ));
    assert_eq!(
        hash(&made),
        "bd539e35a475fdd7c45c5e08ffc907aa8909c99b08a18dfd61333f02b258a386"
    );
    let back: Value = serde_json::from_str(&made).expect("JSON");
    assert_eq!(back["docker_compose_file"], TEXT);
    let kms = app_compose("synod", Some("AB12"), TEXT).expect("complete");
    assert!(kms.contains(r#""key_provider_id":"ab12""#), "{kms}");
    for same in ["0xab12", "0XAB12", " ab12\n"] {
        assert_eq!(app_compose("synod", Some(same), TEXT).expect(same), kms);
    }
    let k256 = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
    for bad in ["x", "", "0x", "abc", "0x0xab", k256] {
        assert!(app_compose("synod", Some(bad), TEXT).is_err(), "{bad}");
    }
}

#[test]
fn an_rpc_endpoint_or_collateral_left_to_the_host_gets_a_warning() {
    let warnings = |options: &str, variables: &str| {
        let text = TEXT.replace("        chain-id = 1\n", options);
        let text = text.replace("    volumes: [", &format!("{variables}    volumes: ["));
        docker::check(&text).expect("a valid file");
        docker::unpinned_sources(&text)
    };
    let hosts = "        rpc-hosts = \"a.example\"\n";
    let collateral = "        collateral = \"https://b.example\"\n";
    assert_eq!(warnings("", "").len(), 2);
    assert_eq!(warnings("        rpc-hosts = \"\"\n", "").len(), 2);
    assert_eq!(warnings(&format!("{hosts}{collateral}"), ""), [""; 0]);
    assert!(matches!(warnings(collateral, "")[..], [one] if one.contains("rpc-hosts")));
    let passed_on = "      SYNOD_COLLATERAL: \"${SYNOD_COLLATERAL}\"\n";
    assert!(matches!(warnings(hosts, passed_on)[..], [one] if one.contains("collateral")));
    let literal = "      SYNOD_COLLATERAL: https://b.example\n";
    assert_eq!(warnings(hosts, literal), [""; 0]);
}

#[test]
fn the_host_cannot_set_the_anchor_options() {
    for name in ["CONTRACT", "INTERVAL", "PAUSE"] {
        let line =
            format!("    environment:\n      SYNOD_ANCHOR_{name}: \"${{SYNOD_ANCHOR_{name}}}\"\n");
        let text = TEXT.replacen("    environment:\n", &line, 1);
        assert!(made(&text).is_err(), "accepted: {line}");
    }
}

/// What a text could say so that a host, a registry or a file beside it decides. A check by lines let most of them pass.
#[test]
fn compose_file_that_depends_on_unmeasured_input_is_rejected() {
    let zeros = "0".repeat(64);
    let image = format!("    image: \"synod@sha256:{zeros}\"\n");
    let environment = "    environment:\n";
    let also = |line: &str| (image.clone(), format!("{image}    {line}\n"));
    let instead = |line: &str| (image.clone(), format!("    {line}\n"));
    let variable = |line: &str| {
        (
            environment.to_owned(),
            format!("{environment}      {line}\n"),
        )
    };
    let dollar = |from: &str, to: &str| (from.to_owned(), to.to_owned());
    for (from, to) in [
        instead("image: synod:latest"),
        instead("image: synod:latest # @sha256:"),
        instead("\"image\": synod:latest"),
        instead("image: \"synod@sha256:${SYNOD_GATEWAY}\""),
        instead("build: ."),
        also("build : ."),
        also("env_file: x"),
        also("\"env_file\": x"),
        also("command: [\"${SYNOD_PEERS}\"]"),
        also("entrypoint: [\"/bin/sh\"]"),
        also("privileged: true"),
        also("pid: host"),
        also("network_mode: \"${SYNOD_PEERS}\""),
        also("network_mode: hots"),
        also("configs: [node]"),
        also("<<: {restart: always}"),
        variable("SYNOD_CHAIN_ID: \"${SYNOD_CHAIN_ID}\""),
        variable("SYNOD_POLICY: \"${SYNOD_GATEWAY}\""),
        variable("SYNOD_PEERS: \"${SYNOD_PEERS}${SYNOD_RPC}\""),
        variable("SYNOD_PEERS: \"$SYNOD_PEERS\""),
        dollar("transport = \"link\"", "contract = \"${SYNOD_GATEWAY}\""),
        dollar("transport = \"link\"", "transport = \"REPLACE\""),
        dollar("transport = ", "transports = "),
        dollar("data:/data", "/dstack/.host-shared/.user-config:/data"),
        dollar("data:/data", "./data:/data"),
        dollar(
            "volumes:\n  data:\n",
            "volumes:\n  data:\n  other: {driver_opts: {device: /}}\n",
        ),
        dollar(
            "volumes:\n  data:\n",
            "volumes:\n  data:\ninclude: [x.yaml]\n",
        ),
        dollar(
            "volumes:\n  data:\n",
            "volumes:\n  data:\n---\nservices: {}\n",
        ),
        dollar("services:\n", "services:\n  other: {image: x}\n"),
        dollar(
            "volumes:\n  data:\n",
            "volumes:\n  data:\n# harmless\r    privileged: true\n",
        ),
        dollar(
            "volumes:\n  data:\n",
            "volumes:\n  data:\n# harmless\u{2028}x: y\n",
        ),
    ] {
        let text = TEXT.replacen(&from, &to, 1);
        assert_ne!(text, TEXT, "{from:?} is not in it");
        assert!(made(&text).is_err(), "accepted: {to}");
    }
    let dollars = TEXT.replace(
        "environment:\n",
        "environment:\n      SYNOD_HTTP_NAMES: \"$$1\"\n",
    );
    assert!(made(&dollars).is_ok(), "an escaped dollar is one");
}

#[test]
fn logging_may_only_limit_local_files() {
    let passes = |logging: &str| {
        let lines = format!("    logging: {logging}\n    environment:");
        made(&TEXT.replace("    environment:", &lines)).is_ok()
    };
    assert!(passes("{driver: local, options: {max-size: 1m}}"));
    for logging in [
        "{driver: syslog}",
        "{driver: json-file, options: {env: SYNOD_HTTP_TOKEN}}",
        "{driver: json-file, options: {max-size: \"${SYNOD_PEERS}\"}}",
    ] {
        assert!(!passes(logging), "{logging}");
    }
}

/// The project's own text, filled in, is one that may be deployed.
#[test]
fn projects_compose_file_passes_once_filled_in() {
    let text = include_str!("../../../../app-compose.yaml");
    let why = made(text).expect_err("as it is").to_string();
    assert!(why.contains("REPLACE"), "{why}");
    made(&filled()).expect("deployable");
    assert_eq!(docker::check_startup(&filled()).expect("valid"), [""; 0]);
}

fn filled() -> String {
    include_str!("../../../../app-compose.yaml")
        .replace("REPLACE-WITH-THE-REGISTRY", "registry.example")
        .replace("REPLACE-WITH-THE-DIGEST", &"0".repeat(64))
        .replace("REPLACE-WITH-THE-CHAIN-ID", "1")
        .replace("REPLACE-WITH-THE-CONTRACT-ADDRESS", CONTRACT)
        .replace(
            "REPLACE-WITH-THE-HOSTS-OF-YOUR-ENDPOINTS",
            "a.example,b.example,c.example",
        )
        .replace("REPLACE-WITH-THEIR-MAJORITY", "2")
        .replace("REPLACE-WITH-THE-HASH-OF-YOUR-SECRET", &"1".repeat(64))
        .replace("REPLACE-WITH-THE-ANCHOR-ADDRESS", &"2".repeat(40))
}

#[test]
fn invalid_node_configuration_is_rejected() {
    for (from, to, named) in [
        (CONTRACT, &CONTRACT[..41], "contract"),
        (" contract = ", " # contract = ", "No contract address"),
        (
            "heartbeat-timeout = 0.4",
            "heartbeat-timeout = 0.1",
            "timing",
        ),
        ("chain-id = \"1\"", "chain-id = \"base\"", "chain-id"),
        ("rpc-agree = \"2\"", "rpc-agree = \"4\"", "rpc-agree"),
        ("a.example,", "https://a.example,", "rpc-hosts"),
        ("transport = \"link\"", "node-name = \"a\"", "node-name"),
        (
            "      SYNOD_WEBHOOK:",
            "      SYNOD_HOST: 10.0.0.1\n      SYNOD_WEBHOOK:",
            "SYNOD_HOST",
        ),
        ("      SYNOD_TOKEN:", "      # SYNOD_TOKEN:", "No token id"),
    ] {
        let text = filled().replacen(from, to, 1);
        let why = docker::check_startup(&text).expect_err(to).to_string();
        assert!(why.contains(named), "{why}");
        let (errors, _) = flagged(&made(&text).expect("it has a hash"), None);
        assert_eq!(errors, ["docker_compose_file"], "{to}");
    }
}

#[test]
fn a_misspelt_variable_and_another_data_directory_get_warnings() {
    let warnings = |text: &str| docker::check_startup(text).expect("valid");
    let with = |text: &str, line: &str| {
        text.replace(
            "    environment:\n",
            &format!("    environment:\n      {line}\n"),
        )
    };
    let misspelt = with(&filled(), "SYNOD_LOG_LEVLE: debug");
    assert!(matches!(&warnings(&misspelt)[..], [one] if one.contains("SYNOD_LOG_LEVEL")));
    let moved = filled().replace("data-dir = \"/data\"", "data-dir = \"/data/a\"");
    assert!(matches!(&warnings(&moved)[..], [one] if one.contains("SYNOD_DATA_DIR")));
    assert_eq!(warnings(&with(&moved, "SYNOD_DATA_DIR: /data/a")), [""; 0]);
}

#[test]
fn a_restart_policy_that_would_undo_leave_gets_a_warning() {
    let warnings = |text: &str| docker::check_startup(text).expect("valid");
    let unaware = filled().replace("      SYNOD_AUTO_RESTART: \"true\"\n", "");
    assert!(matches!(&warnings(&unaware)[..], [one] if one.contains("SYNOD_AUTO_RESTART")));
    assert_eq!(
        warnings(&unaware.replace("unless-stopped", "on-failure")),
        [""; 0]
    );
}

#[test]
fn the_host_may_set_an_option_under_all_of_its_variables_or_none() {
    for spec in synod_node::config::option_specs() {
        let (option, names) = (&spec.name, spec.variables());
        let may_pass_on = |name: &&String| {
            let line = format!("    environment:\n      {name}: \"${{{name}}}\"\n");
            let (head, _) = TEXT.split_once("    environment:\n").expect("a service");
            docker::check(&format!("{head}{line}")).is_ok()
        };
        let per_node = [
            "advertise-url",
            "backup-credentials",
            "collateral",
            "gateway",
            "host",
            "http-client-ca",
            "http-token",
            "interface",
            "peers",
            "rpc",
            "token",
            "variables-secret",
            "webhook",
        ];
        let expected = if per_node.contains(option) {
            names.len()
        } else {
            0
        };
        assert_eq!(
            names.iter().filter(may_pass_on).count(),
            expected,
            "{option}"
        );
    }
}

/// The keys that Phala Cloud writes for `--no-pre-launch-script --secure-time`, with `changes` applied. Null removes a key.
fn phala(changes: &Value) -> String {
    let mut file = json!({
        "allowed_envs": ["SYNOD_TOKEN", "SYNOD_RPC"],
        "docker_compose_file": complete(),
        "features": ["kms", "tproxy-net"],
        "gateway_enabled": true,
        "key_provider": "kms",
        "key_provider_id": "3059ab",
        "kms_enabled": true,
        "local_key_provider_enabled": false,
        "manifest_version": 2,
        "name": "",
        "no_instance_id": false,
        "pre_launch_script": "",
        "public_logs": true,
        "public_sysinfo": true,
        "public_tcbinfo": true,
        "runner": "docker-compose",
        "secure_time": true,
        "storage_fs": "zfs",
        "tproxy_enabled": true,
    });
    let keys = file.as_object_mut().expect("an object");
    for (key, value) in changes.as_object().expect("an object") {
        match value {
            Value::Null => keys.remove(key),
            _ => keys.insert(key.clone(), value.clone()),
        };
    }
    file.to_string()
}

/// The keys with errors, and the keys with warnings.
fn flagged(text: &str, kms_id: Option<&str>) -> (Vec<String>, Vec<String>) {
    let report = audit::audit(text, kms_id).expect("a JSON object");
    let keys = |findings: Vec<audit::Finding>| findings.into_iter().map(|it| it.key).collect();
    (keys(report.errors), keys(report.warnings))
}

#[test]
fn our_own_output_passes_the_audit_without_warnings() {
    for kms in [None, Some("ab12")] {
        let file = app_compose("synod", kms, &complete()).expect("complete");
        assert_eq!(flagged(&file, kms), (vec![], vec![]));
    }
}

#[test]
fn a_phala_file_passes_with_a_warning_about_the_init_script() {
    let (errors, warnings) = flagged(&phala(&json!({})), None);
    assert_eq!((errors, warnings), (vec![], vec!["init_script".to_owned()]));
}

#[test]
fn harmless_settings_pass() {
    for mut changes in [
        json!({ "init_script": [INIT], "manifest_version": "3" }),
        json!({ "pre_launch_script": null, "bash_script": "" }),
        json!({ "key_provider": null }),
        json!({ "kms_enabled": false }),
        json!({ "key_provider_id": "" }),
        json!({ "gateway_enabled": false, "tproxy_enabled": false }),
        json!({ "allowed_envs": ["SYNOD_TOKEN", "SYNOD_RPC", "SYNOD_ADVERTISE_URL"] }),
        json!({ "swap_size": 0, "storage_discard": false, "event_log_version": 2 }),
        json!({ "docker_config": { "registry": null, "username": "" }, "verity_volumes": [] }),
        json!({ "port_policy": { "restrict_mode": false }, "salt": "x" }),
    ] {
        if changes.get("init_script").is_none() {
            changes["init_script"] = INIT.into();
        }
        let found = flagged(&phala(&changes), None);
        assert_eq!(found, (vec![], vec![]), "{changes}");
    }
}

#[test]
fn each_unsafe_setting_is_an_error_under_its_own_key() {
    let privileged = TEXT.replace("    environment:", "    privileged: true\n    environment:");
    for (key, value) in [
        ("runner", json!("bash")),
        ("runner", json!("nerdctl-compose")),
        ("runner", Value::Null),
        ("bash_script", json!("true")),
        (
            "pre_launch_script",
            json!("#!/bin/bash\necho 'Running Phala Cloud Pre-Launch Script'\n"),
        ),
        ("pre_launch_script", json!(["true"])),
        ("init_script", json!("true")),
        ("init_script", json!(format!("{INIT}; true"))),
        ("init_script", json!([INIT, "docker volume prune -af"])),
        ("init_script", json!([[INIT]])),
        (
            "allowed_envs",
            json!(["SYNOD_TOKEN", "SYNOD_RPC", "BASH_ENV"]),
        ),
        ("allowed_envs", json!(["DSTACK_AUTHORIZED_KEYS"])),
        ("allowed_envs", json!("SYNOD_TOKEN")),
        ("no_instance_id", json!(true)),
        ("no_instance_id", json!("false")),
        ("key_provider", json!("local")),
        ("key_provider", json!("tpm")),
        ("key_provider", json!("none")),
        ("key_provider_id", json!("xyz")),
        ("docker_compose_file", json!(privileged)),
        ("docker_compose_file", Value::Null),
        ("manifest_version", json!(3)),
        ("manifest_version", json!("4")),
        ("name", Value::Null),
        ("features", json!(["kms", "debug"])),
        ("storage_fs", json!("xfs")),
        ("event_log_version", json!(3)),
        ("snapshotter", json!("stargz")),
        ("verity_volumes", json!([{ "target": "/var/lib/docker" }])),
        ("docker_config", json!({ "registry": "example.com" })),
        ("requirements", json!({})),
        ("public_logs", json!(1)),
        ("Runner", json!("bash")),
        ("post_launch_script", json!("")),
    ] {
        let (errors, _) = flagged(&phala(&json!({ key: value })), None);
        assert_eq!(errors, [key], "{value}");
    }
}

/// The numbers of errors and of warnings.
fn counted(mut changes: Value) -> (usize, usize) {
    changes["init_script"] = INIT.into();
    let (errors, warnings) = flagged(&phala(&changes), None);
    (errors.len(), warnings.len())
}

#[test]
fn requirements_must_select_tdx_with_keys_that_the_guest_knows() {
    for (key, value, expected) in [
        ("health_check", json!(true), (0, 0)),
        ("ephemeral_data_disk", json!(false), (0, 0)),
        ("ephemeral_data_disk", json!(true), (1, 0)),
        ("debug", json!(true), (1, 0)),
        ("os_version", json!(">=0.6.5"), (0, 1)),
        ("os_version", json!(">=0.6.6"), (1, 0)),
        ("os_version", Value::Null, (1, 0)),
        ("os_version", json!(6), (1, 0)),
        (
            "platforms",
            json!(["dstack-tdx", "dstack-amd-sev-snp"]),
            (0, 1),
        ),
        ("platforms", json!(["tdx"]), (1, 0)),
        ("platforms", Value::Null, (0, 1)),
    ] {
        let mut all = json!({ "platforms": ["dstack-tdx"] });
        all[key] = value;
        assert_eq!(
            counted(json!({ "manifest_version": "3", "requirements": all })),
            expected,
            "{all}"
        );
    }
}

#[test]
fn os_version_is_an_error_except_in_a_file_of_release_0_3_0() {
    let errors = |text: &str| {
        let report = audit::audit(text, None).expect("JSON");
        Vec::from_iter(report.errors.into_iter().map(|it| it.key))
    };
    let dstack = include_str!("../../../../tests/compat/deploy-0.3.0/dstack/app-compose.json");
    let phala = include_str!("../../../../tests/compat/deploy-0.3.0/phala/app-compose.json");
    let upgraded = |text: &str| text.replace("on-failure", "unless-stopped");
    for text in [dstack, phala, &upgraded(phala)] {
        assert_eq!(errors(text), [""; 0]);
    }
    assert_eq!(errors(&upgraded(dstack)), ["requirements"]);
}

#[test]
fn the_gateway_must_forward_the_nodes_ports_unchanged() {
    let lines = [
        "gateway = \"gw.example\"",
        "link-port = 7001",
        "http-port = 8081",
        "chain-id",
    ];
    let text = complete().replace("chain-id", &lines.join("\n        "));
    let only = |ports| json!({ "port_policy": { "restrict_mode": true, "ports": ports } });
    for (mut changes, expected) in [
        (only(json!([{ "port": 7001 }, { "port": 8081 }])), (0, 0)),
        (only(json!([{ "port": 7001 }])), (0, 1)),
        (only(json!([{ "port": 6001 }, { "port": 8081 }])), (1, 0)),
        (
            only(json!([{ "port": 7001 }, { "port": 8081, "pp": true }])),
            (1, 0),
        ),
        (
            json!({ "gateway_enabled": false, "tproxy_enabled": null }),
            (1, 0),
        ),
    ] {
        changes["docker_compose_file"] = text.as_str().into();
        assert_eq!(counted(changes.clone()), expected, "{changes}");
    }
}

#[test]
fn a_forbidden_key_is_named_with_its_line() {
    let text = TEXT.replace(
        "    environment:",
        "    container_name: a\n    environment:",
    );
    let error = format!("{:#}", made(&text).unwrap_err());
    assert!(
        error.starts_with("line 4: the key \"container_name\"") && !error.contains('^'),
        "{error}"
    );
}

#[test]
fn the_legacy_switches_select_the_key_provider_when_it_is_not_named() {
    for local in [false, true] {
        let changes = json!({ "key_provider": null, "kms_enabled": false, "local_key_provider_enabled": local });
        assert_eq!(flagged(&phala(&changes), None).0, ["key_provider"]);
    }
}

#[test]
fn kms_id_must_match_the_pinned_key_provider() {
    let file = phala(&json!({}));
    assert!(flagged(&file, Some("3059ab")).0.is_empty());
    assert_eq!(flagged(&file, Some("3059ac")).0, ["key_provider_id"]);
    let unpinned = phala(&json!({ "key_provider_id": null }));
    assert_eq!(flagged(&unpinned, Some("3059ab")).0, ["key_provider_id"]);
}

#[test]
fn weaker_settings_are_warnings() {
    for (key, value) in [
        ("secure_time", json!(false)),
        ("storage_fs", json!("ext4")),
        ("swap_size", json!("1G")),
        ("allowed_envs", json!(["SYNOD_RPC"])),
        ("init_script", json!([])),
        ("init_script", json!("")),
    ] {
        let mut changes = json!({ "init_script": INIT });
        changes[key] = value;
        let found = flagged(&phala(&changes), None);
        assert_eq!(found, (vec![], vec![key.to_owned()]), "{changes}");
    }
}

#[test]
fn a_duplicate_key_is_an_error_even_if_the_last_value_is_safe() {
    let file =
        phala(&json!({ "manifest_version": "3", "requirements": { "os_version": ">=0.6.5" } }));
    for (from, to, key) in [
        ("{", r#"{"runner":"bash","#, "runner"),
        ("{", r#"{"\u0072unner":"bash","#, "runner"),
        (
            r#"{"os_version""#,
            r#"{"os_version":"2","os_version""#,
            "os_version",
        ),
    ] {
        let report = audit::audit(&file.replacen(from, to, 1), None).expect("JSON");
        let [error] = &report.errors[..] else {
            panic!("expected one error for {to}")
        };
        assert!(error.to_string().contains(key), "{error}");
    }
}

#[test]
fn all_errors_are_reported_at_once() {
    let changes = json!({ "runner": "bash", "bash_script": "true", "docker_compose_file": null });
    let (mut errors, _) = flagged(&phala(&changes), None);
    errors.sort();
    assert_eq!(errors, ["bash_script", "docker_compose_file", "runner"]);
}

#[test]
fn malformed_json_is_rejected() {
    let file = phala(&json!({}));
    let deep = format!("{{\"a\":{}", "[".repeat(100_000));
    for bad in [
        &format!("\u{feff}{file}"),
        &format!("{file}{file}"),
        &file[..40],
        &deep,
    ] {
        assert!(audit::audit(bad, None).is_err());
    }
}

#[test]
fn a_compose_file_saved_on_windows_gives_the_same_bytes() {
    let windows = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
    for bytes in [windows.clone().into_bytes(), utf16(&windows)] {
        let input = decode(Path::new("a.yaml"), bytes);
        assert!(matches!(input, Ok(Input::Yaml(text)) if text == TEXT));
    }
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn json_is_never_converted() {
    let file = Path::new("a.json");
    for json in ["{\r\n}\r\n", "\u{feff}{}"] {
        let input = decode(file, json.into());
        assert!(matches!(input, Ok(Input::Json(text)) if text == json));
        assert!(decode(file, utf16(json)).is_err());
    }
}

#[test]
fn a_volume_cannot_be_a_path_of_the_guest_or_be_chosen_by_the_host() {
    for path in [".", "..", "/"] {
        let text = TEXT.replace("data:", &format!("{path}:"));
        let why = made(&text).expect_err(path).to_string();
        assert!(why.contains(&format!("{path}:/data")), "{why}");
    }
    made(&TEXT.replace("data:", "synod_data-2.a:")).expect("a volume name");
    let chosen = TEXT.replace("  data:\n", "  data: {name: \"${SYNOD_RPC}\"}\n");
    assert!(made(&chosen).is_err());
}

#[test]
fn the_content_decides_the_format_before_the_file_name() {
    assert!(is_json(Path::new("a.yaml"), "\n{}"));
    assert!(is_json(Path::new("a.json"), "// a comment\n{}"));
    assert!(!is_json(Path::new("a.json"), TEXT));
    assert!(!is_json(Path::new("a.yaml"), ""));
}

#[test]
fn a_tab_is_named_with_its_line() {
    let text = filled();
    let line = 1 + text.lines().position(|it| it == "  synod:").unwrap();
    let typed = text.replace("\n  synod:", "\n\tsynod:");
    let why = docker::check_startup(&typed).unwrap_err().to_string();
    assert!(why.starts_with(&format!("line {line} ")), "{why}");
}

#[test]
fn a_nodes_variables_are_authenticated_only_by_a_secret_that_is_not_in_the_file() {
    let hashes = format!("        variables-hashes = \"{:064}\"\n", 1);
    let with = |option: &str, secret: &str| {
        let lines =
            format!("{option}      SYNOD_VARIABLES_SECRET: \"{secret}\"\n      SYNOD_TOKEN:");
        app_compose(
            NAME,
            Some("3059"),
            &complete().replace("      SYNOD_TOKEN:", &lines),
        )
    };
    let passed_on = "${SYNOD_VARIABLES_SECRET:-}";
    let good = with(&hashes, passed_on).unwrap();
    assert_eq!(variables_of(&good), Variables::Authenticated);
    assert_eq!(variables_of(&good.replace(INIT, "")), Variables::Unknown);
    assert!(matches!(
        variables_of(&with("", passed_on).unwrap()),
        Variables::Open(_)
    ));
    let ignored_by_old_images = format!("      SYNOD_VARIABLES_HASHES: \"{:064}\"\n", 1);
    assert_eq!(
        variables_of(&with(&ignored_by_old_images, passed_on).unwrap()),
        Variables::Unknown
    );
    for public in ["public", "${SYNOD_VARIABLES_SECRET:-public}"] {
        assert!(with(&hashes, public).is_err(), "{public}");
    }
}
