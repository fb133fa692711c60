//! Inputs that would silently lose protection, let the host choose code, or never start.

use super::*;

fn of_app(words: &[&str]) -> Options {
    Options {
        service: Some("app".to_owned()),
        ..options(words)
    }
}

/// The service `app`, and `other` with this line.
fn with_other(line: &str) -> String {
    format!("{}  other:\n    image: store:8\n    {line}\n", file(""))
}

/// Protects `app`, whose image has this key in its configuration.
fn with_image(key: &str, value: &Value, lines: &str) -> Result<Protected> {
    let image = |image: &str| {
        let mut about = docker(image)?;
        about["Config"][key] = value.clone();
        Some(about)
    };
    protect(&options(&[]), &file(lines), &Yaml::Null, &image)
}

fn app(made: &Protected) -> Yaml {
    Yaml::parse(&made.yaml)
        .unwrap()
        .get("services")
        .get("app")
        .clone()
}

fn warns(made: &Protected, cause: &str) -> bool {
    made.warnings.iter().any(|it| it.contains(cause))
}

#[test]
fn a_second_run_leaves_no_service_unprotected() {
    let both = with_other("");
    let first = made_with(&of_app(&[]), &both).unwrap().yaml;
    let previous = Yaml::parse(&first).unwrap();
    let other = Options {
        service: Some("other".to_owned()),
        ..options(&[])
    };
    for text in [both, file("").replace("app:", "other:")] {
        let why = protect(&other, &text, &previous, &docker).err().unwrap();
        assert!(why.to_string().contains("service app"), "{why}");
    }
    protect(&other, &first, &previous, &docker).unwrap();
}

#[test]
fn a_second_run_warns_of_dropped_and_changed_options() {
    let first = made_with(&options(&["--lease=30s", "--timeout=5s"]), &file("")).unwrap();
    let previous = Yaml::parse(&first.yaml.replace("86400", "86401")).unwrap();
    let second = protect(&options(&["--timeout=6s"]), &file(""), &previous, &docker).unwrap();
    let named = Vec::from_iter(second.warnings.iter().filter_map(|it| it.split(' ').next()));
    assert_eq!(named, ["--lease=30s", "--policy", "--timeout=5s"]);
}

#[test]
fn an_audit_of_the_yaml_file_keeps_the_json_file() {
    let made = made_with(&options(&[]), &file("")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let [yaml, json] = ["app-compose.yaml", "app-compose.json"].map(|it| folder.path().join(it));
    std::fs::write(&json, &made.json).unwrap();
    let path = yaml.to_str().unwrap();
    for (text, is_kept) in [
        (made.yaml.clone(), true),
        (made.yaml.replace("60s", "61s"), false),
    ] {
        std::fs::write(&yaml, text).unwrap();
        compose::run(&compose::Options {
            file: path,
            name: None,
            kms_id: Some(KMS),
            out: None,
            disclosed: &[],
        })
        .unwrap();
        let found = std::fs::read_to_string(&json).unwrap();
        assert_eq!(found == made.json, is_kept);
        assert_eq!(compose::hash_of(path).unwrap(), compose::hash(&found));
    }
}

#[test]
fn a_variable_can_be_a_value_but_no_program_or_script() {
    for lines in [
        r#"command: ["${X:-postgres}"]"#,
        r#"command: [sh, -c, -e, "${X}"]"#,
        r#"command: [bash, -c, -o, pipefail, "a ${X}"]"#,
        r#"command: [python3.12, -c, "a=${X}"]"#,
        r#"command: [node, -e, "${X}"]"#,
        r#"command: [su, redis, -c, "a ${X}"]"#,
        "user: redis\nhealthcheck: { test: [CMD, \"${X}\"] }",
    ] {
        let why = refusal(&options(&[]), &file(lines));
        assert!(why.contains("$$X"), "{lines}: {why}");
    }
    for lines in [
        r#"command: [postgres, -c, "port=${X}"]"#,
        r#"command: [sh, -c, "a $$1", sh, "${X}"]"#,
        "user: redis\nhealthcheck: { test: [CMD, a, \"${X}\"] }",
    ] {
        made_with(&options(&[]), &file(lines)).unwrap();
    }
}

#[test]
fn a_config_that_may_run_has_no_variable() {
    for (command, target, definition, is_safe) in [
        ("[sh, /start]", "/start", r#"content: "a $X""#, false),
        ("[sh, /start]", "/start", "environment: X", false),
        ("[a]", "/init.d/a.sh", r#"content: "a $X""#, false),
        ("[a]", "/start", r##"content: "#!/bin/a $X""##, false),
        ("[sh, /start]", "/start", r#"content: "a $$X""#, true),
        ("[a]", "/etc/a.conf", r#"content: "a $X""#, true),
    ] {
        let lines = format!("command: {command}\nconfigs: [{{ source: mine, target: {target} }}]");
        let text = format!("{}configs:\n  mine:\n    {definition}\n", file(&lines))
            + "x-synod: {unsafe: open-variables}";
        match is_safe {
            true => assert!(made_with(&options(&[]), &text).is_ok(), "{text}"),
            false => assert!(refusal(&options(&[]), &text).contains("mine: "), "{text}"),
        }
    }
}

#[test]
fn the_audit_shows_private_root_certificates() {
    let yaml = made_with(&options(&[]), &file("")).unwrap().yaml;
    let roots = "- --replicate\n      - --rpc-ca=text:a\n      - --bucket-ca=text:b\n";
    let review = application::review(&yaml.replace("- --replicate\n", roots));
    assert!(review.findings.iter().any(|it| it.1.contains("--rpc-ca")));
    for (flag, text) in [("rpc-ca", "a"), ("bucket-ca", "b")] {
        let hash = compose::hash(text);
        assert!(
            review
                .summary
                .iter()
                .any(|it| it.starts_with(flag) && it.ends_with(&hash))
        );
    }
}

#[test]
fn another_service_cannot_reach_beneath_the_mount_unnoticed() {
    for volumes in [
        "{ app-guarded: { name: one }, alias: { name: one } }",
        "{ app-guarded: { name: alias }, alias: { external: true } }",
        "{ alias: { name: dstack_app-guarded } }",
    ] {
        let text = format!(
            "{}volumes: {volumes}\n",
            with_other("volumes: [\"alias:/a\"]")
        );
        assert!(
            refusal(&of_app(&[]), &text).contains("beneath"),
            "{volumes}"
        );
    }
    let made = made_with(&of_app(&[]), &with_other("pid: \"service:app\"")).unwrap();
    assert!(warns(&made, "`pid`"));
}

#[test]
fn the_images_volumes_are_compared_with_the_folder() {
    let made = |volumes: Value| with_image("Volumes", &volumes, "entrypoint: a\nuser: root");
    let why = made(json!({ "/data/db/": {} })).err().unwrap();
    assert!(format!("{why:#}").contains("--dir /data/db"));
    let why = made(json!({ "/database": {} })).err().unwrap();
    assert!(format!("{why:#}").contains("keeps data in /database"));
    assert!(
        made(json!({ "/data": {}, "/logs": {} }))
            .unwrap()
            .warnings
            .is_empty()
    );
}

#[test]
fn an_image_can_reset_its_entrypoint() {
    let made = with_image("Entrypoint", &json!([""]), "command: a").unwrap();
    assert_eq!(
        Client::read(Kind::Guard, &app(&made)).unwrap().program,
        ["a"]
    );
}

#[test]
fn the_images_health_check_stays() {
    let own = json!({ "Test": ["CMD-SHELL", "ping $PORT"] });
    for (check, lines, ending) in [
        (&own, "", &["--", "/bin/sh", "-c", "ping $$PORT"][..]),
        (
            &own,
            "user: redis",
            &["redis", "--", "/bin/sh", "-c", "ping $$PORT"],
        ),
        (&own, "healthcheck: { test: [CMD, a] }", &["--", "a"]),
        (
            &json!({ "Test": ["NONE"] }),
            "",
            &["health", "127.0.0.1:9180"],
        ),
    ] {
        let service = app(&with_image("Healthcheck", check, lines).unwrap());
        let test = service.get("healthcheck").get("test").scalars();
        assert!(test.ends_with(ending), "{test:?}");
    }
    for (condition, is_warned) in [("service_healthy", true), ("service_started", false)] {
        let text = with_other(&format!(
            "depends_on: {{ app: {{ condition: {condition} }} }}"
        ));
        let image = format!("a@sha256:{DIGEST}\n    entrypoint: a\n    user: root");
        let made = made_with(&of_app(&[]), &text.replace("store:8", &image)).unwrap();
        assert_eq!(warns(&made, "healthcheck"), is_warned);
    }
}

#[test]
fn guard_needs_a_way_to_the_cluster_and_a_free_port() {
    let networks =
        "networks: { default: { internal: true }, back: { internal: true }, front: {} }\n";
    for lines in ["", "networks: [back]", "networks: { back: {} }"] {
        assert!(refusal(&options(&[]), &(file(lines) + networks)).contains("internal"));
    }
    made_with(&options(&[]), &(file("networks: [back, front]") + networks)).unwrap();
    for port in [
        "\"9180:80\"",
        "\"0.0.0.0:9179-9181:79-81\"",
        "{ published: 9180, target: 80 }",
    ] {
        let text = with_other(&format!("ports: [{port}]"));
        assert!(refusal(&of_app(&[]), &text).contains("--health"), "{port}");
        made_with(&of_app(&["--health=0.0.0.0:9200"]), &text).unwrap();
    }
    let free = with_other("ports: [\"80:9180\", \"9180:80/udp\", 9180]");
    made_with(&of_app(&[]), &free).unwrap();
}

#[test]
fn an_error_of_several_lines_gives_a_warning_without_escapes() {
    let why = anyhow::anyhow!("the certificate is not trusted.\nVerify the node:\n  synod verify");
    let shown = synod_command::output::plain(&crate::protect::flags::unknown_history(&why));
    assert!(
        shown.contains("not trusted") && !shown.contains('\\'),
        "{shown}"
    );
}

#[test]
fn held_output_is_refused_beside_another_way_out() {
    let options = options(&["--commit-on=reply"]);
    let made = made_with(&options, &file("tmpfs: [/tmp]")).unwrap();
    assert!(app(&made).get("cap_add").scalars().contains(&"NET_ADMIN"));
    for (lines, cause) in [
        (
            "volumes: ['/run/other.sock:/other.sock:ro']",
            "the mount at /other.sock",
        ),
        ("ipc: host", "`ipc`"),
        ("devices: [/dev/ttyS0]", "a device"),
    ] {
        assert!(refusal(&options, &file(lines)).contains(cause), "{lines}");
    }
}

#[test]
fn a_second_folder_of_the_guarded_service_must_be_named_as_unsafe() {
    let text = file("volumes: ['logs:/logs']") + "volumes: {logs: }\n";
    assert!(refusal(&options(&[]), &text).contains("unprotected-data"));
    let made = made_with(
        &options(&[]),
        &(text + "x-synod: {unsafe: [unprotected-data]}"),
    )
    .unwrap();
    assert!(warns(&made, "/logs"));
    let summary = application::review(&made.yaml).summary;
    assert!(
        summary
            .iter()
            .any(|it| it.starts_with("UNSAFE") && it.ends_with("unprotected-data"))
    );
}

#[test]
fn a_folder_of_another_service_must_be_named_as_unsafe() {
    let text = |mount| with_other(&format!("volumes: ['{mount}']")) + "volumes: {db: }\n";
    assert!(refusal(&of_app(&[]), &text("db:/db")).contains("unprotected-data"));
    made_with(&of_app(&[]), &text("db:/db:ro")).unwrap();
    for setting in ["unsafe: [unprotected-data]", "caches: [other]"] {
        let named = format!("{}x-synod: {{{setting}}}", text("db:/db"));
        made_with(&of_app(&[]), &named).unwrap();
    }
}

#[test]
fn a_service_keeps_its_host_name_unless_it_shares_one_or_has_replicas() {
    for (line, expected) in [
        ("", Some("my-queue")),
        ("hostname: own", Some("own")),
        ("network_mode: 'service:app'", None),
        ("network_mode: host", None),
        ("deploy: {replicas: 2}", None),
    ] {
        let made = made_with(
            &of_app(&[]),
            &with_other(line).replace("other:", "my_queue:"),
        )
        .unwrap();
        let file = Yaml::parse(&made.yaml).unwrap();
        assert_eq!(
            file.get("services").get("my_queue").get("hostname").text(),
            expected,
            "{line}"
        );
        assert_eq!(app(&made).get("hostname").text(), Some("app"));
    }
}
