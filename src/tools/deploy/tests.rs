//! Deployment files, and the compose files that they give.

use super::manifest::Format;
use super::release::{Kms, Release};
use super::*;

fn filled(kind: Kind) -> String {
    let mut text = file::template(kind).replace(
        "rpc = []",
        "rpc = ['https://a.example/secret', 'https://b.example']",
    );
    let mut fill = |key: &str, value: String| {
        text = text.replacen(
            &format!("\n{key} = \"\""),
            &format!("\n{key} = \"{value}\""),
            1,
        )
    };
    fill("image", format!("registry.example/synod@sha256:{:064}", 7));
    fill("os-image-hash", format!("{:064}", 8));
    fill("kms-contract", format!("0x{:040}", 9));
    fill("kms-url", "https://kms.example".to_owned());
    fill("tcb-grace", "none".to_owned());
    fill("to", "https://s3.example/backups".to_owned());
    for node in 1..=4 {
        fill("host", format!("https://host{node}.example"));
        fill("device", format!("{node:064}"));
        fill("gateway", format!("gateway{node}.example"));
    }
    text
}

fn without_backups(kind: Kind) -> String {
    let text = filled(kind);
    let (start, end) = (
        text.find("\n[backup]").unwrap(),
        text.find("\n# An application").unwrap(),
    );
    [&text[..start], &text[end..]].concat()
}

fn load(bytes: &[u8]) -> Result<(Spec, Release)> {
    let spec = file::parse(bytes)?;
    release::validate(&spec)?;
    release::check_compose_keys(&spec)?;
    let kms = Kms {
        root: Address([1; 20]),
        key: None,
        id: vec![2; 91],
    };
    let release = Release::new(
        &spec,
        Format::Current,
        &kms,
        Address([3; 20]),
        Address([4; 20]),
    )?;
    Ok((spec, release))
}

#[test]
fn the_defaults_pass_the_audit_without_a_warning_or_a_secret() {
    for kind in [Kind::Dstack, Kind::Phala] {
        let (spec, release) = load(filled(kind).as_bytes()).unwrap();
        assert_eq!(release.warnings, [""; 0]);
        assert!(!release.json.contains("secret"));
        assert_eq!(spec.nodes.len(), 4);
        let defaults = with_defaults(&spec);
        assert_eq!(defaults.setting("strict-signing"), Some("true"));
        let config = release::example_config(&defaults);
        synod_node::sizing::check_cvm(&config, Some(2 << 30), Some(spec.disk_gb << 30)).unwrap();
        assert!(spec.memory_gb == Some(2) || spec.instance_type == "tdx.small");
        assert!(release.yaml.contains("no-preempt = \"true\""));
        let variables = release::variables(&spec, 2, "token");
        assert!(
            variables
                .contains("\nSYNOD_GATEWAY=gateway2.example,gateway1.example,gateway3.example,")
        );
        let names = Vec::from_iter(variables.lines().filter_map(|it| it.split('=').next()));
        let manifest: serde_json::Value = serde_json::from_str(&release.json).unwrap();
        assert_eq!(manifest["allowed_envs"], serde_json::json!(names));
        assert_eq!(manifest["requirements"]["platforms"][0], "dstack-tdx");
    }
}

#[test]
fn the_secret_is_a_variable_and_each_operators_hash_is_measured() {
    let (other, secret) = ("ab".repeat(32), "s".repeat(32));
    let text = format!("operator-hashes = ['0x{other}']\n{}", filled(Kind::Dstack));
    let mut spec = load(text.as_bytes()).unwrap().0;
    spec.variables.secret = Some(secret.clone());
    let (root, key, id) = (Address([1; 20]), None, vec![1]);
    let Release { json, warnings, .. } = release::example(&spec, &Kms { root, key, id }).unwrap();
    assert_eq!(warnings, [""; 0]);
    assert_eq!(
        synod_audit::compose::variables_of(&json).code(),
        "authenticated"
    );
    assert!(json.contains(&other) && json.contains(&spec.variables.own_hash().unwrap()));
    let variables = release::variables(&spec, 2, "token");
    assert!(variables.contains(&secret) && !json.contains(&secret));
    assert!(
        variables
            .lines()
            .filter_map(|it| it.split('=').next())
            .eq(release::variable_names(&spec))
    );
}

#[test]
fn a_buckets_credentials_are_a_variable_and_its_address_is_measured() {
    let with = |table: &str| format!("{}\n[backup]\n{table}\n", without_backups(Kind::Dstack));
    let bucket = "to = 'https://s3.example/bucket'\ncredentials = 'file:hidden'";
    let (spec, release) = load(with(bucket).as_bytes()).unwrap();
    assert!(release.json.contains("s3.example/bucket") && !release.json.contains("hidden"));
    let variables = release::variables(&spec, 2, "token");
    assert!(variables.starts_with("SYNOD_BACKUP_CREDENTIALS=file:hidden\nSYNOD_GATEWAY=gateway2"));
    for table in [
        "to = 'folder'",
        "to = 'https://s3.example/bucket'",
        "interval = '1h'",
        &format!("{bucket}\nkeep = 0"),
        &format!("{bucket}\ninterval = 24"),
    ] {
        assert!(load(with(table).as_bytes()).is_err(), "{table}");
    }
}

#[test]
fn a_file_for_hardware_must_name_each_unsafe_choice() {
    let omissions = |text: &str| file::parse(text.as_bytes()).unwrap().omissions;
    let app = "[app.db]\ncompose = 'db.yaml'\nhosts = [1, 2]\nquota = '64MiB'\n";
    for kind in [Kind::Dstack, Kind::Phala] {
        let (complete, lacking) = (filled(kind), without_backups(kind));
        for (text, expected) in [
            (complete.clone(), None),
            (format!("backup = 'None'\n{lacking}"), None),
            (lacking, Some("backup")),
            (format!("{complete}{app}bucket = 'none'"), None),
            (format!("{complete}{app}"), Some("bucket")),
            (format!("delay = 24\n{complete}"), Some("delay")),
        ] {
            let found = omissions(&text);
            let keys = Vec::from_iter(found.iter().filter_map(|it| it.split(": ").nth(1)));
            assert_eq!(keys, Vec::from_iter(expected), "{found:?}");
        }
    }
    let rehearsal = format!("{}{app}", file::template(Kind::Simulator));
    assert_eq!(omissions(&rehearsal), [""; 0]);
}

#[test]
fn the_templates_give_the_copies_hosts_of_their_own() {
    for kind in [Kind::Dstack, Kind::Phala, Kind::Simulator] {
        let (_, rest) = file::template(kind).split_once("# [app.shop]").unwrap();
        let example = rest.split("\n\n").next().unwrap().replace("\n#", "\n");
        let example: toml::Table = example.parse().unwrap();
        assert!(!example.contains_key("hosts"));
        assert_eq!(example["app"]["shop"]["host"].as_table().unwrap().len(), 2);
    }
}

#[test]
fn anchor_pause_replaces_the_reserve_unless_the_file_turns_it_off() {
    for (options, pause, reserve) in [
        ("", "true", None),
        ("anchor-reserve = true", "true", None),
        ("anchor-pause = true\nanchor-reserve = true", "true", None),
        (
            "anchor-pause = false\nanchor-reserve = true",
            "false",
            Some("true"),
        ),
    ] {
        let spec = file::parse((filled(Kind::Dstack) + options).as_bytes()).unwrap();
        let spec = with_defaults(&spec);
        release::validate(&spec).unwrap();
        let found = ["anchor-pause", "anchor-reserve"].map(|name| spec.setting(name));
        assert_eq!(found, [Some(pause), reserve], "{options}");
    }
}

#[test]
fn the_audit_shows_each_option_that_turns_a_protection_off() {
    let warnings = |options: &str| {
        let spec = file::parse((filled(Kind::Dstack) + options).as_bytes()).unwrap();
        release::check_compose_keys(&with_defaults(&spec)).unwrap()
    };
    for (options, name) in [
        ("anchor-pause = false", "anchor-pause"),
        (
            "anchor-pause = false\nanchor-reserve = true",
            "anchor-pause",
        ),
        ("confirmations = 0", "confirmations"),
    ] {
        let names = |options| warnings(options).iter().any(|it| it.contains(name));
        assert!(names(options) && !names(""), "{options}");
    }
}

#[test]
fn a_rollback_tolerance_that_four_nodes_cannot_meet_gets_a_warning() {
    for (value, count) in [("2", 0), ("3", 1), ("'3'", 1), ("'all'", 0)] {
        let text = format!("{}rollback-tolerance = {value}", filled(Kind::Dstack));
        let warnings = load(text.as_bytes()).unwrap().0.warnings;
        assert_eq!(warnings.len(), count, "{value}: {warnings:?}");
    }
}

#[test]
fn only_a_rehearsal_that_sets_the_rollback_tolerance_has_it_in_its_compose_file() {
    const LINE: &str = "rollback-tolerance = 1";
    let yaml = |text: &str| load(text.as_bytes()).map(|(_, release)| release.yaml);
    let new = file::template(Kind::Simulator);
    let old = new.replace(LINE, "");
    assert!(yaml(new).unwrap().contains("rollback-tolerance = \"1\""));
    assert!(!yaml(&old).unwrap().contains("rollback-tolerance"));
    assert_eq!(
        yaml(&format!("{old}[options]\n{LINE}")).unwrap(),
        yaml(new).unwrap()
    );
    assert!(yaml(&format!("{new}[options]\n{LINE}")).is_err());
    assert!(yaml(&new.replace(LINE, "rollback-tolerance = 'some'")).is_err());
}

#[test]
fn each_weaker_option_gets_a_warning() {
    for option in [
        "trades = 'auto'",
        "rollback-tolerance = 0",
        "fast-elections = false",
    ] {
        let text = format!("{}{option}", filled(Kind::Dstack));
        let warnings = load(text.as_bytes()).unwrap().1.warnings;
        assert!(
            matches!(&warnings[..], [only] if only.contains(&option[..6])),
            "{warnings:?}"
        );
    }
}

#[test]
fn another_spelling_restarts_and_replaces_nothing() {
    let text = filled(Kind::Dstack);
    let effect = |bytes: &[u8]| {
        let (spec, release) = load(bytes).unwrap();
        (
            release.fingerprint(&spec, 1, ""),
            spec.nodes[&1].host.clone(),
            spec.kms_contract,
        )
    };
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for variant in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
        text.replace("chain-id = 8453", "Chain_ID = ' 8453'\ndelay = '1 day'")
            .into_bytes(),
        text.replace("host1.example", "HOST1.example:443/")
            .into_bytes(),
        text.replace(&format!("\"0x{:040}\"", 9), &format!("0x{:040}", 9))
            .into_bytes(),
    ] {
        assert_eq!(effect(&variant), effect(text.as_bytes()));
    }
}

#[test]
fn a_mistake_is_reported_with_its_line() {
    let text = filled(Kind::Dstack).replace("kv-quota = \"256MiB\"", "kv-quota = 64")
        + "log-level = 'info'\n[policy]\nmax_age_s = '12h'\n";
    for (right, wrong) in [
        ("\"dstack\"", "\"aws\""),
        ("\"synod\"", "synod"),
        ("0.6.9", "0.6.1"),
        ("dstack-0.6.9", "dstack-dev-0.6.9"),
        (
            format!("{:064}", 8).as_str(),
            "8409e2a24ea8325f3ea45d7c50622c952a8a4a961ffc139f5d9a81c4e47bd744",
        ),
        ("synod@sha256:0", "synod:0"),
        ("https://a.example", "http://a.example"),
        ("b.example", "a.example"),
        ("apps = []", "aps = []"),
        ("\"90d\"", "'0,5'"),
        ("\"90d\"", "'3m'"),
        ("\"90d\"", "'1.000d'"),
        ("\"90d\"", "'0d'"),
        ("apps = []", "chain_id = 1"),
        ("memory = \"2GB\"", "memory = 4096"),
        ("host3", "host1"),
        (
            format!("{:064}", 2).as_str(),
            "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
        ),
        ("gateway2.example", "https://gateway2.example"),
        ("kv-quota = 64", "kv-quota = 'much'"),
        ("kv-quota = 64", "kv-qouta = 64"),
        ("kv-quota = 64", "http-port = 1"),
        ("kv-quota = 64", "memory = '8GB'"),
        ("tcb-grace = \"none\"", "tcb-grace = '30m'"),
        ("'12h'", "'soon'"),
        ("tcb-grace = \"none\"", "tcb-grace = 30"),
        ("apps = []", "compose-keys = '[]'"),
        ("kms.example", "kms.example, kms2.example"),
        ("kv-quota = 64", "insecure-simulator-root = '07'"),
    ] {
        let line = 1 + text.lines().position(|it| it.contains(right)).unwrap();
        let why = load(text.replace(right, wrong).as_bytes())
            .map(drop)
            .unwrap_err()
            .to_string();
        assert!(
            why.starts_with(&format!("line {line}: ")) && !why.contains("secret"),
            "{wrong}: {why}"
        );
    }
}

#[test]
fn errors_do_not_call_a_setting_a_key() {
    for text in [
        "provider = 'simulator'\nzzz = 1".to_owned(),
        format!("{}memory = '8GB'", filled(Kind::Dstack)),
    ] {
        let why = load(text.as_bytes()).map(drop).unwrap_err().to_string();
        assert!(why.contains("setting") && !why.contains(" key"), "{why}");
    }
}

#[test]
fn a_mistyped_address_in_an_option_or_the_policy_is_refused() {
    for setting in ["http-keys", "[policy]\napp_ids"] {
        let text = format!(
            "{}{setting} = ['0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92267']",
            filled(Kind::Dstack)
        );
        let why = load(text.as_bytes()).map(drop).unwrap_err().to_string();
        assert!(why.contains("line ") && why.contains("EIP-55"), "{why}");
    }
}

#[test]
fn a_new_file_asks_for_a_grace_period() {
    for kind in [Kind::Dstack, Kind::Phala] {
        let with = |choice: &str| {
            let text =
                filled(kind).replace("tcb-grace = \"none\"", &format!("tcb-grace = {choice}"));
            load(text.as_bytes()).map_err(|why| why.to_string())
        };
        assert!(with("''").is_err_and(|why| why.contains("tcb-grace")));
        assert!(!with("'None'").unwrap().0.admits_outdated_hosts());
        let (spec, release) = with("'30d'").unwrap();
        assert!(spec.admits_outdated_hosts());
        assert!(release.yaml.contains("out-of-date-grace-s = 2592000"));
        let policy = release::policy(
            &spec,
            release.contract,
            &Default::default(),
            &Default::default(),
        );
        assert!(policy.contains("out_of_date_grace_s = 2592000"));
    }
}

#[test]
fn compose_keys_cannot_remove_a_protection() {
    let with =
        |keys: &str| load(format!("compose-keys = '{keys}'\n{}", filled(Kind::Dstack)).as_bytes());
    for keys in [
        r#"{"requirements": null}"#,
        r#"{"requirements": {"platforms": ["dstack-tdx", "dstack-amd-sev-snp"]}}"#,
        r#"{"requirements": {"platforms": ["dstack-tdx"], "os_version": ">=0.6.5"}}"#,
        r#"{"manifest_version": 2}"#,
        r#"{"init_script": []}"#,
        r#"{"init_script": ["rm -rf /var/lib/docker/containers", "sh"]}"#,
        r#"{"pre_launch_script": "sh"}"#,
        r#"{"key_provider_id": null}"#,
        r#"{"allowed_envs": []}"#,
        r#"{"docker_compose_file": ""}"#,
    ] {
        let why = with(keys).map(drop).unwrap_err().to_string();
        assert!(why.starts_with("compose-keys"), "{keys}: {why}");
    }
    assert!(with(r#"{"key_provider_id": "3059"}"#).is_err());
    let (_, release) = with(r#"{"public_logs": false}"#).unwrap();
    assert!(release.json.contains(r#""public_logs":false"#));
}

#[test]
fn released_files_and_fingerprints_are_reproduced() {
    assert_reproduced("deploy-0.3.0", Format::Release030);
    assert_reproduced("deploy-0.4.0", Format::Current);
}

/// The KMS that a recorded compose file names.
fn recorded_kms(keys: &serde_json::Value) -> Kms {
    Kms {
        root: Address([1; 20]),
        key: None,
        id: hex::decode(keys["key_provider_id"].as_str().unwrap()).unwrap(),
    }
}

fn assert_reproduced(folder: &str, format: Format) {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../tests/compat")
        .join(folder);
    for provider in ["dstack", "phala"] {
        let [file, compose, state, api_token] =
            ["deploy.toml", "app-compose.json", "state.json", "api-token"]
                .map(|name| std::fs::read_to_string(recorded.join(provider).join(name)).unwrap());
        let (spec, current) = load(file.as_bytes()).unwrap();
        assert!(!current.json.contains("os_version") && current.yaml.contains("unless-stopped"));
        let journal: Journal = serde_json::from_str(&state).unwrap();
        let keys: serde_json::Value = serde_json::from_str(&compose).unwrap();
        let kms = recorded_kms(&keys);
        let [contract, anchor] =
            [journal.contract, journal.anchor].map(|it| it.unwrap().parse().unwrap());
        let mut release = Release::new(&spec, format, &kms, contract, anchor).unwrap();
        if provider == "phala" && format != Format::Release030 {
            // The recording has the file as Phala rewrote it, which must still pass the audit.
            assert_eq!(keys["docker_compose_file"], release.yaml);
            release = release.with_json(&spec, compose).unwrap();
        } else {
            assert_eq!(release.json, compose);
        }
        for cvm in journal.cvms {
            assert_eq!(
                cvm.runs,
                Some(release.fingerprint(&spec, cvm.node, api_token.trim()))
            );
        }
    }
}

/// Copies a recorded deployment. The recording lacks its secret, so another one takes that place.
fn recorded_folder(release: &str, provider: &str, dir: &Path) -> (String, Folder) {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join(format!("../../../tests/compat/deploy-{release}/{provider}"));
    let read = |name| std::fs::read_to_string(recorded.join(name)).unwrap();
    let folder = Folder::open(dir.join("deploy")).unwrap();
    let secret = "s".repeat(32);
    let old_hash = serde_json::from_str::<Journal>(&read("state.json"))
        .unwrap()
        .secret_hash;
    for name in ["app-compose.json", "state.json", "api-token"] {
        let mut text = read(name);
        if let Some(old_hash) = &old_hash {
            text = text.replace(old_hash, &synod_attest::variables::hash(&secret));
            folder.write(secrets::SECRET, &secret).unwrap();
        }
        folder.write(name, &text).unwrap();
    }
    (read("deploy.toml"), folder)
}

#[test]
fn a_released_cluster_gets_the_safe_defaults_with_its_next_upgrade_and_no_sooner() {
    for (release, provider) in [
        ("0.4.0", "dstack"),
        ("0.4.0", "phala"),
        ("0.5.0", "dstack"),
        ("0.5.0", "phala"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (file, folder) = recorded_folder(release, provider, dir.path());
        let (journal, token) = (
            Journal::load(&folder).unwrap(),
            folder.read("api-token").unwrap().unwrap(),
        );
        let keys: serde_json::Value =
            serde_json::from_str(&folder.read("app-compose.json").unwrap().unwrap()).unwrap();
        let kms = recorded_kms(&keys);
        // Whether the nodes pause writes, authenticate variables, and keep their API token.
        let effect = |text: &str| {
            let mut spec = file::parse(format!("backup = 'none'\n{text}").as_bytes()).unwrap();
            assert_eq!(spec.omissions, [""; 0]);
            let next = defaults::apply(&mut spec, &folder, &journal, &kms).unwrap();
            (
                spec.setting("anchor-pause").is_some(),
                spec.variables.secret.is_some(),
                next == token.trim(),
            )
        };
        let had_secret = release == "0.5.0";
        assert_eq!(
            effect(&file),
            (false, had_secret, true),
            "{release} {provider}"
        );
        let upgraded = file.replace("sha256:a", "sha256:b");
        assert_eq!(
            effect(&upgraded),
            (true, true, had_secret),
            "{release} {provider}"
        );
    }
}

#[test]
fn a_cluster_of_the_last_release_keeps_its_compose_file_and_its_token() {
    for provider in ["dstack", "phala"] {
        let dir = tempfile::tempdir().unwrap();
        let (file, folder) = recorded_folder("0.6.0", provider, dir.path());
        let read = |name| folder.read(name).unwrap().unwrap();
        let (journal, compose) = (Journal::load(&folder).unwrap(), read("app-compose.json"));
        let keys = serde_json::from_str(&compose).unwrap();
        let (mut spec, kms) = (file::parse(file.as_bytes()).unwrap(), recorded_kms(&keys));
        let token = defaults::apply(&mut spec, &folder, &journal, &kms).unwrap();
        assert_eq!(token, read("api-token").trim());
        let [contract, anchor] =
            [journal.contract, journal.anchor].map(|it| it.unwrap().parse().unwrap());
        let release = Release::new(&spec, Format::Current, &kms, contract, anchor).unwrap();
        assert_eq!(keys["docker_compose_file"], release.yaml);
        // Phala rewrites the other keys.
        assert!(provider == "phala" || release.json == compose);
    }
}

/// Guard reads these variables at each start, and an auditor checks the JSON files against the same hashes.
#[test]
fn released_files_of_an_application_unpack_and_keep_their_hashes() {
    use synod_compose::files::{Files, Hashes, VARIABLES, hash};
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../tests/compat/deploy-0.6.0/protect/files/app-compose.files");
    let read = |name: &str| std::fs::read_to_string(recorded.join(name)).unwrap();
    let names = ["dotenv", "env-web", "file-site", "volume-bind-uploads"];
    let hashes = Hashes::from(names.map(|it| (it.to_owned(), hash(read(&format!("{it}.json"))))));
    let variables = read("variables.env");
    let pairs = variables.lines().filter_map(|it| it.split_once('='));
    let packed = String::from_iter(pairs.filter(|it| VARIABLES.contains(&it.0)).map(|it| it.1));
    let files = Files::unpack(&hashes, &packed).unwrap();
    assert_eq!(files.hashes().unwrap(), hashes);
    let logo = &files.0["volume-bind-uploads"].entries[1];
    assert_eq!(logo.content.bytes().unwrap(), [0xff, 0]);
}

#[test]
fn a_cluster_that_never_fitted_its_cvms_can_still_be_changed() {
    let (spec, _) = load(filled(Kind::Dstack).as_bytes()).unwrap();
    let (small, large, mut journal) = (1 << 30, 4 << 30, Journal::default());
    assert!(preflight::check_sizes(&spec, &mut journal, small).is_err());
    journal.served = Some(journal::Served {
        kms_id: String::new(),
        delay_s: 1,
        tcb_grace_s: None,
        gateways: Default::default(),
    });
    preflight::check_sizes(&spec, &mut journal, small).unwrap();
    preflight::check_sizes(&spec, &mut journal, large).unwrap();
    assert!(preflight::check_sizes(&spec, &mut journal, small).is_err());
}

#[test]
fn a_bare_delay_gets_a_warning() {
    let text = file::template(Kind::Simulator).replace("\"5s\"", "24");
    let spec = file::parse(text.as_bytes()).unwrap();
    assert_eq!(spec.delay_s, 24);
    assert!(spec.warnings.concat().contains("24h"));
}
