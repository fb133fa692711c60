//! What `synod compose protect` writes, and what `synod compose` says about each edit of it.

mod databases;
mod environment;
mod files;
mod first_files;
mod hazards;
mod ingress;
mod keys;
mod variables;
mod whole;

use super::*;
use serde_json::{Value, json};

const OWNER: &str = "--owner=0x2222222222222222222222222222222222222222";
const HASHES: &str =
    "--variables-hashes=abababababababababababababababababababababababababababababababab";
const KMS: &str = "3059";
const DIGEST: &str = "abababababababababababababababababababababababababababababababab";

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples")
}

thread_local! {
    /// The folder of the compose file, which gets the key of the salts.
    static PROJECT: tempfile::TempDir = tempfile::tempdir().unwrap();
}

fn write_dotenv(text: &str) {
    PROJECT.with(|it| std::fs::write(it.path().join(".env"), text).unwrap());
}

fn options(words: &[&str]) -> Options {
    let words = [&[OWNER, HASHES, "--max-cold-starts=0"], words].concat();
    Options {
        file: PROJECT.with(|it| it.path().join("compose.yaml").display().to_string()),
        service: None,
        dir: Some("/data".to_owned()),
        sidecar: false,
        deployment: examples().join("deployment").display().to_string(),
        synod_image: Some(format!("registry.example/synod@sha256:{}", "0".repeat(64))),
        name: None,
        kms_id: Some(KMS.to_owned()),
        logs: Logs::Private,
        out: None,
        parse: |_, _| Ok(()),
        words: words.into_iter().map(str::to_owned).collect(),
    }
}

fn docker(image: &str) -> Option<Value> {
    let about = json!({
        "RepoDigests": [format!("mirror.example/store@sha256:{}", "1".repeat(64)), format!("store@sha256:{DIGEST}")],
        "Config": { "Entrypoint": ["start.sh"], "Cmd": ["store-server", "$HOME"], "User": "" },
    });
    image.contains("store").then_some(about)
}

fn made_with(options: &Options, text: &str) -> Result<Protected> {
    protect(options, text, &Yaml::Null, &docker)
}

/// The service `app`, with these lines.
fn file(lines: &str) -> String {
    let lines = String::from_iter(lines.lines().map(|it| format!("    {it}\n")));
    format!("services:\n  app:\n    image: store:8\n{lines}")
}

fn service(lines: &str) -> Yaml {
    let made = made_with(&options(&[]), &file(lines)).unwrap();
    Yaml::parse(&made.yaml)
        .unwrap()
        .get("services")
        .get("app")
        .clone()
}

fn program(lines: &str) -> Vec<String> {
    Client::read(Kind::Guard, &service(lines)).unwrap().program
}

fn refusal(options: &Options, text: &str) -> String {
    format!("{:#}", made_with(options, text).err().expect(text))
}

/// `EXAMPLES=write` updates them.
#[test]
fn the_examples_are_what_the_command_writes() {
    for name in ["guestbook", "redis", "signer"] {
        let (folder, mut options) = (examples().join(name), options(&[EXAMPLE_HASH]));
        options.words.retain(|it| it != HASHES);
        if name == "signer" {
            (options.dir, options.sidecar) = (None, true);
            options.words.retain(|it| it != OWNER);
        }
        let text = std::fs::read_to_string(folder.join("compose.yaml")).unwrap();
        let made = protect(&options, &text, &Yaml::Null, &|_| None).unwrap();
        assert_eq!(made.warnings, [""; 0], "{name}");
        assert_eq!(
            compose::audited(&made.json, KMS).unwrap(),
            [""; 0],
            "{name}"
        );
        for (file, text) in [
            ("app-compose.yaml", made.yaml),
            ("app-compose.json", made.json),
        ] {
            if synod_command::variable("EXAMPLES").is_some_and(|it| it == "write") {
                std::fs::write(folder.join(file), &text).unwrap();
            }
            let found = std::fs::read_to_string(folder.join(file)).unwrap_or_default();
            assert_eq!(
                found, text,
                "{name}/{file} is outdated. Run this test with EXAMPLES=write"
            );
        }
    }
}

#[test]
fn the_program_is_the_one_that_docker_would_start() {
    for (lines, expected) in [
        ("", &["start.sh", "store-server", "$$HOME"][..]),
        ("command: []", &["start.sh", "store-server", "$$HOME"]),
        (
            "command: a 'b c' \"\" d\\ e",
            &["start.sh", "a", "b c", "", "d e"],
        ),
        ("command: [a, 010, no]", &["start.sh", "a", "010", "no"]),
        ("entrypoint: sh -c 'echo $$A'", &["sh", "-c", "echo $$A"]),
        ("entrypoint: \"\"\ncommand: a", &["a"]),
        ("entrypoint: [\"\"]\ncommand: a", &["a"]),
        (
            "entrypoint: [a]\ncommand: --b=${C:-d e}",
            &["a", "--b=${C:-d e}"],
        ),
    ] {
        assert_eq!(program(lines), expected, "{lines}");
    }
    assert_eq!(
        service("").get("image").text(),
        Some(format!("store:8@sha256:{DIGEST}").as_str())
    );
}

#[test]
fn guard_is_root_and_the_program_and_its_check_keep_their_user() {
    let lines = "user: redis\ncap_drop: [ALL]\nhealthcheck: { test: redis-cli ping, interval: 3s }";
    let (service, words) = (service(lines), program(lines));
    assert_eq!(service.get("user").text(), Some("0:0"));
    assert_eq!(words[1..6], ["guard", "as", "redis", "--", "start.sh"]);
    let check = service.get("healthcheck").get("test").scalars();
    assert_eq!(check[3..6], ["health", "127.0.0.1:9180", "--"]);
    assert_eq!(
        check[8..],
        ["as", "redis", "--", "/bin/sh", "-c", "redis-cli ping"]
    );
    assert!(service.get("cap_add").scalars().contains(&"SETUID"));

    let image = |image: &str| {
        let mut about = docker(image)?;
        about["Config"]["User"] = "7:8".into();
        Some(about)
    };
    let made = protect(&options(&[]), &file("entrypoint: a"), &Yaml::Null, &image).unwrap();
    let file = Yaml::parse(&made.yaml).unwrap();
    assert!(
        file.get("services")
            .get("app")
            .get("entrypoint")
            .scalars()
            .ends_with(&["as", "7:8", "--", "a"])
    );
}

#[test]
fn values_keep_their_text_and_anchors_are_expanded() {
    let text = r#"version: "3.8"
x-synod: { unsafe: open-variables, public: { app: [A, B, C, D, E, F, G] } }
x-base: &base
  image: docker.io/library/store
  restart: "no"
  environment: &env { A: 010, B: "010", C: no, D: "no", E: 1.10, F: "a: b #c", G: "$$x\t\u2028é", H: ~ }
services:
  app:
    <<: *base
    restart: unless-stopped
    depends_on: [other]
    ports: [22:22]
  other:
    <<: *base
    environment: ["I=${J}", K, L]
    command: |
      a
        b
"#;
    let mut options = options(&[]);
    options.service = Some("app".to_owned());
    let made = made_with(&options, text).unwrap();
    for line in [
        "A: 010",
        "B: \"010\"",
        "C: no",
        "D: \"no\"",
        "E: 1.10",
        "F: \"a: b #c\"",
        "G: \"$$x\\u0009\\u2028é\"",
        "H: null",
        "restart: unless-stopped",
        "restart: \"no\"",
        "- \"22:22\"",
        "condition: service_started",
    ] {
        assert!(
            made.yaml.lines().any(|it| it.trim() == line),
            "{line} in {}",
            made.yaml
        );
    }
    let file = Yaml::parse(&made.yaml).unwrap();
    assert_eq!(
        file.get("services").get("other").get("command").text(),
        Some("a\n  b\n")
    );
    let allowed = serde_json::from_str::<Value>(&made.json).unwrap()["allowed_envs"].take();
    let ours = ["APPROVAL", "NODES", "RESTORE", "RPC"].map(|it| format!("SYNOD_GUARD_{it}"));
    let own = ["H", "J", "K", "L"].map(str::to_owned);
    assert_eq!(
        allowed,
        json!([&own[..], &ours, &["SYNOD_VARIABLES_SECRET".to_owned()]].concat())
    );
}

#[test]
fn the_disk_beneath_the_folder_persists_and_does_not_propagate() {
    for (volumes, expected) in [
        ("[]", "app-guarded:/data"),
        ("[/data/]", "app-guarded:/data"),
        ("[{ type: volume, target: /data }]", "app-guarded:/data"),
        ("[\"mine:/data\"]", "mine:/data"),
        ("[\"/srv:/data:rw,rshared\"]", "/srv:/data:rw"),
        ("[\"/srv:/data:shared\"]", "/srv:/data"),
        (
            "[{ type: bind, source: /srv, target: /data, bind: { propagation: rshared } }]",
            "bind /srv /data",
        ),
    ] {
        let service = service(&format!("volumes: {volumes}"));
        assert_eq!(
            service.get("volumes").items()[0].scalars().join(" "),
            expected
        );
    }
}

#[test]
fn a_file_that_cannot_be_protected_is_refused_with_its_cause() {
    for (lines, cause) in [
        ("env_file: .env", "env_file"),
        ("volumes: [\"a:/data/logs\"]", "/data/logs"),
        ("volumes: [\"${D}:/other\"]", "${D}"),
        ("user: ${UID}", "${UID}"),
        ("network_mode: none", "network_mode"),
        ("entrypoint: a && b", "&"),
        ("entrypoint: []", "no program"),
        ("entrypoint: [\"${A}\"]", "$$A"),
        ("command: sh -ec \"a ${B}\"", "$$B"),
        ("healthcheck: { test: \"a $B\" }", "$$B"),
        ("environment: [LD_PRELOAD]", "LD_PRELOAD"),
        ("environment: { A: $BASH_ENV }", "BASH_ENV"),
        ("image: again", "twice"),
        ("command: !reset []", "!reset"),
        ("labels: &a [*a]", "line 4"),
    ] {
        let why = refusal(&options(&[]), &file(lines));
        assert!(why.contains(cause), "{lines}: {why}");
    }
    let unknown = file("").replace("store:8", "other");
    assert!(refusal(&options(&[]), &unknown).contains("docker pull other"));
    let pinned = file("command: a").replace("store:8", &format!("other@sha256:{DIGEST}"));
    assert!(refusal(&options(&[]), &pinned).contains("entrypoint: ["));
    for word in [
        "--adopt",
        "--bucket=/srv",
        "--bucket=http://s3.example/b",
        "--unknown",
        "--min-key-epoch=x",
    ] {
        let name = word.split('=').next().unwrap();
        assert!(
            refusal(&options(&[word]), &file("")).contains(name),
            "{word}"
        );
    }
    let protected = made_with(&options(&[]), &file("")).unwrap().yaml;
    let again = Options {
        service: Some("app".to_owned()),
        ..options(&[])
    };
    assert!(refusal(&again, &protected).contains("already"));
    let bomb = (1..40).fold("a0: &a0 [x]\n".to_owned(), |text, n| {
        text + &format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)
    });
    assert!(refusal(&options(&[]), &bomb).contains("too large"));
}

/// Docker Compose replaces a container only if its own service has changed.
#[test]
fn a_changed_policy_or_binary_changes_the_service() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("policy.toml");
    let policy = "# costs $5\r\nmin_evaluation_number = 21\r\n";
    std::fs::write(&path, format!("\u{feff}{policy}")).unwrap();
    let changed = || options(&[&format!("--policy={}", path.display())]);
    let read = |options: Options, kind, name| {
        let made = made_with(&options, &file("network_mode: host")).unwrap();
        Client::read(
            kind,
            Yaml::parse(&made.yaml).unwrap().get("services").get(name),
        )
        .unwrap()
    };
    let sidecar = Options {
        dir: None,
        sidecar: true,
        ..changed()
    };
    for client in [
        read(changed(), Kind::Guard, "app"),
        read(sidecar, Kind::Sidecar, services::SIDECAR),
    ] {
        assert_eq!(
            client.value("policy"),
            Some(format!("text:\n{}", policy.replace('\r', "")).as_str())
        );
    }
    let newer = Options {
        synod_image: Some(format!("synod@sha256:{DIGEST}")),
        ..options(&[])
    };
    assert_ne!(
        read(newer, Kind::Guard, "app").binary,
        read(options(&[]), Kind::Guard, "app").binary
    );
}

#[test]
fn a_second_run_keeps_the_limits_and_the_place_of_the_data() {
    let words = [
        "--accept-recovery=4",
        "--min-key-epoch=1.0",
        "--counter=db",
        "--keep-snapshots=100",
        "--keep-daily=30",
        "--snapshot-interval=5m",
        "--keep-garbage=1h",
        "--log-id=ab",
        "--bucket=https://s3.example/b",
    ];
    let first = made_with(&options(&words), &file("")).unwrap();
    let again = Options {
        words: vec![OWNER.to_owned()],
        ..options(&[])
    };
    let second = protect(
        &again,
        &file(""),
        &Yaml::parse(&first.yaml).unwrap(),
        &docker,
    )
    .unwrap();
    assert_eq!(
        (&second.json, second.warnings),
        (&first.json, Vec::<String>::new())
    );
    assert!(first.json.contains("\"SYNOD_GUARD_BUCKET_SECRET\""));
}

#[test]
fn an_import_is_written_but_fails_the_audit() {
    let made = made_with(&options(&["--import", "/data"]), &file("")).unwrap();
    assert!(made.warnings.iter().any(|it| it.contains("--import")));
    assert!(compose::audited(&made.json, KMS).is_err());
}

/// The audit's errors, after one key of a protected file has been replaced.
fn audit(key: &str, value: Value) -> String {
    let made = made_with(&options(&[]), &file("")).unwrap();
    let mut keys: Value = serde_json::from_str(&made.json).unwrap();
    keys[key] = value;
    let errors = compose::audited(&keys.to_string(), KMS).expect_err(key);
    format!("{errors:#}")
}

fn assert_edit_fails(old: &str, new: &str, cause: &str) {
    let yaml = made_with(&options(&[]), &file("")).unwrap().yaml;
    assert!(yaml.contains(old), "{old}");
    let why = audit("docker_compose_file", yaml.replacen(old, new, 1).into());
    assert!(why.contains(cause), "{new}: {why}");
}

#[test]
fn the_audit_fails_after_an_unsafe_change_of_the_options() {
    for word in [
        "--adopt",
        "--import=/old",
        "--export",
        "--deployment=/etc",
        "${MORE}",
        "--bucket=${SYNOD_GUARD_RPC}",
        "--bucket=/srv",
        "--bucket-ca=/srv/ca.pem",
        "--rpc-agree=1",
        "--dstack-socket=/srv/agent",
        "--max-cold-starts=99",
    ] {
        let name = word.split('=').next().unwrap();
        assert_edit_fails(
            "- --replicate\n",
            &format!("- --replicate\n      - {word}\n"),
            name,
        );
    }
    for word in [
        "--replicate",
        "--max-cold-starts=0",
        "--min-key-epoch=v0",
        OWNER,
    ] {
        assert_edit_fails(word, "--lease=5s", word.split('=').next().unwrap());
    }
    assert_edit_fails("--policy=text:", "--policy=/", "--policy");
    let root = format!("insecure_simulator_root = \"{DIGEST}\"\n        contract_delay_s");
    assert_edit_fails("contract_delay_s", &root, "insecure_simulator_root");
}

#[test]
fn the_audit_fails_after_an_unsafe_change_of_the_containers() {
    #[rustfmt::skip]
    let edits = [
        ("store:8@sha256:", "store:8-", "not pinned"),
        ("synod@sha256:", "synod:", "not pinned"),
        ("service_completed_successfully", "service_started", "old disk"),
        ("successfully\n", "successfully\n        required: false\n", "old disk"),
        ("- install\n", "- --help\n", "not the binary"),
        ("- /synod-guard/synod-0000000000000000\n", "- /data/synod\n", "not the binary"),
        (":ro\n", ":ro\n      - /srv:/synod-guard/synod-0000000000000000\n", "not the binary"),
        ("restart: always", "tmpfs: /etc/../synod-guard", "not the binary"),
        ("/synod-guard:ro", "/synod-guard", "guard's binary"),
        ("  synod-guard: null", "  synod-guard: { external: true }", "guard's binary"),
        ("app-guarded:/data", "/srv:/data:rshared", "propagates"),
        ("- /var/run/dstack.sock:", "- /srv/agent:", "keys must come"),
        ("- /dev/fuse", "- /dev/null", "/dev/fuse"),
        ("SYNOD_GUARD_APPROVAL: null", "SYNOD_GUARD_BUCKET: null", "SYNOD_GUARD_BUCKET"),
        ("SYNOD_GUARD_APPROVAL: null", "SYNOD_GUARD_BUCKET_SECRET: a", "public"),
        ("SYNOD_GUARD_APPROVAL: null", "SYNOD_GUARD_BUCKET_TOKEN: a", "public"),
        ("services:\n", "include: [a.yaml]\nservices:\n", "include"),
        ("services:\n", "# \u{2028}\nservices:\n", "control character"),
        ("restart: always", "build: .", "build"),
    ];
    for (old, new, cause) in edits {
        assert_edit_fails(old, new, cause);
    }
    for (line, cause) in [
        ("volumes: [\"synod-guard:/a\"]", "guard's binary"),
        ("volumes: [\"app-guarded:/a\"]", "beneath"),
        ("volumes_from: [app]", "volumes_from"),
        ("command: a ${SYNOD_GUARD_RPC}", "add arguments"),
    ] {
        let other = format!("services:\n  other:\n    image: a@sha256:{DIGEST}\n    {line}\n");
        assert_edit_fails("services:\n", &other, cause);
    }
}

#[test]
fn the_audit_fails_after_an_unsafe_change_of_dstacks_keys() {
    for (key, value) in [
        ("init_script", Value::Null),
        ("allowed_envs", json!(["COMPOSE_FILE"])),
        ("pre_launch_script", json!("true")),
        ("key_provider", json!("none")),
        ("unknown", json!(1)),
    ] {
        assert!(audit(key, value).starts_with(key), "{key}");
    }
}

#[test]
fn a_file_without_a_kms_is_refused_and_public_logs_are_shown() {
    let options = Options {
        kms_id: None,
        logs: Logs::Public,
        ..options(&[])
    };
    assert!(refusal(&options, &file("")).contains("--kms-id"));
    let options = Options {
        kms_id: Some(KMS.to_owned()),
        ..options
    };
    let warnings = compose::audited(&made_with(&options, &file("")).unwrap().json, KMS).unwrap();
    assert!(matches!(&warnings[..], [one] if one.starts_with("public_logs")));
}
