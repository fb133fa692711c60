//! When the variables of an application count as authenticated.

use super::*;
use crate::protect::keys::{FOLDER, SECRET_FILE};
use synod_audit::compose::Variables;

fn checking() -> Options {
    Options {
        service: Some("app".to_owned()),
        ..options(&[])
    }
}

const ACCEPT: &str = "x-synod: {unsafe: [open-variables]}\n";

fn open(name: &str) -> Variables {
    Variables::Open([name.to_owned()].into())
}

fn other_service(lines: &str) -> String {
    format!("{}  web:\n    image: store:8\n    {lines}\n", file(""))
}

#[test]
fn a_check_covers_its_own_container() {
    let text = file(
        "environment: [PASSWORD]\ncommand: [a, '--b=${B}']\nhealthcheck: {test: [CMD, a, $C]}",
    );
    let made = made_with(&checking(), &text).unwrap();
    assert_eq!(made.warnings, [""; 0]);
    assert_eq!(compose::variables_of(&made.json), Variables::Authenticated);
    let again = protect(
        &without_hash(Path::new("/absent")),
        &text,
        &Yaml::parse(&made.yaml).unwrap(),
        &docker,
    );
    assert_eq!(again.unwrap().json, made.json);
    let open = made
        .yaml
        .replace(HASHES, "--lease=9s")
        .replace("SYNOD_VARIABLES_SECRET", "B");
    let findings = application::review(&open).findings;
    assert!(
        matches!(&findings[..], [(Severity::Error, why)] if why.contains("PASSWORD")),
        "{findings:?}"
    );
}

/// The options for a compose file in `folder`, with no word about the variables.
fn without_hash(folder: &Path) -> Options {
    let mut options = checking();
    options.file = folder.join("compose.yaml").display().to_string();
    options.words.retain(|it| it != HASHES);
    options
}

#[test]
fn a_single_service_gets_a_private_secret_and_never_that_of_an_example() {
    use std::os::unix::fs::PermissionsExt;

    for (example, sidecar) in [("guestbook", false), ("signer", true)] {
        let folder = tempfile::tempdir().unwrap();
        for name in ["compose.yaml", "app-compose.json"] {
            std::fs::copy(
                examples().join(example).join(name),
                folder.path().join(name),
            )
            .unwrap();
        }
        let mut options = Options {
            service: None,
            sidecar,
            ..without_hash(folder.path())
        };
        options.dir.take_if(|_| sidecar);
        options.words.retain(|it| !sidecar || it != OWNER);
        run(&options).unwrap();
        let read = |name| std::fs::read_to_string(folder.path().join(name)).unwrap();
        let secret = &*format!("{FOLDER}/{SECRET_FILE}");
        assert!(read("app-compose.json").contains(&synod_attest::variables::hash(&read(secret))));
        assert_eq!(
            compose::variables_of(&read("app-compose.json")),
            Variables::Authenticated
        );
        for name in [secret, "app-compose.env.example"] {
            let mode = folder
                .path()
                .join(name)
                .metadata()
                .unwrap()
                .permissions()
                .mode();
            assert_eq!(mode & 0o077, 0, "{name}");
        }
    }
}

#[test]
fn a_second_service_shares_the_secret_of_the_first() {
    let first = made_with(&checking(), &other_service("")).unwrap();
    let second = Options {
        service: Some("web".to_owned()),
        ..without_hash(Path::new("/absent"))
    };
    assert_eq!(
        made_with(&second, &first.yaml)
            .unwrap()
            .yaml
            .matches(HASHES)
            .count(),
        2
    );
}

#[test]
fn a_single_service_publishes_only_the_values_that_its_owner_lists() {
    for entry in ["A=tulip", "A=${B:-tulip}", "A=pg://app:tulip@${HOST}/app"] {
        let text = file(&format!("environment: ['{entry}']"));
        let why = refusal(&checking(), &text);
        assert!(
            why.contains("public: {app") && !why.contains("tulip"),
            "{why}"
        );
    }
    let text =
        file("environment: ['A=tulip', 'B=', 'C=${D:?a-b}', 'E=$F', G]\ncommand: [run, rose]");
    let made = made_with(&checking(), &(text + "x-synod: {public: {app: [A]}}")).unwrap();
    let shown = Vec::from_iter(made.summary.iter().filter(|it| it.starts_with("public ")))
        .into_iter()
        .cloned()
        .collect::<String>();
    assert!(
        shown.contains("A=tulip") && shown.contains("run rose"),
        "{shown}"
    );
}

#[test]
fn a_secret_and_a_key_beside_the_output_move_into_the_ignored_folder() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let text = std::fs::read_to_string(examples().join("guestbook/compose.yaml")).unwrap();
    let (secret, key) = ("ab".repeat(32), "cd".repeat(32));
    for (name, text) in [
        ("compose.yaml", &text),
        (SECRET_FILE, &secret),
        ("files.key", &key),
    ] {
        std::fs::write(path(name), text).unwrap();
    }
    let options = Options {
        service: None,
        ..without_hash(folder.path())
    };
    run(&options).unwrap();
    let read = |name: &str| std::fs::read_to_string(path(FOLDER).join(name)).unwrap();
    assert_eq!(
        [read(SECRET_FILE), read("files.key"), read(".gitignore")],
        [&secret, &key, "*\n"]
    );
    assert!(!path(SECRET_FILE).exists() && !path("files.key").exists());

    std::fs::write(path(SECRET_FILE), &key).unwrap();
    assert!(run(&options).is_err());
    assert!(read(SECRET_FILE) == secret && path(SECRET_FILE).exists());
}

#[test]
fn a_variable_outside_the_check_is_refused_unless_the_file_accepts_it() {
    for text in [
        file("ports: ['${A}:80']"),
        file("labels: {a: $A}"),
        file("configs: [c]") + "configs: {c: {content: $A}}\n",
        file("secrets: [s]") + "secrets: {s: {environment: A}}\n",
        other_service("environment: [A]\n    depends_on: {app: {condition: service_healthy}}"),
        other_service("command: [a, $A]"),
    ] {
        assert!(refusal(&checking(), &text).contains("A: "), "{text}");
        let made = made_with(&checking(), &(text.clone() + ACCEPT)).unwrap();
        assert_eq!(compose::variables_of(&made.json), open("A"), "{text}");
        assert!(made.warnings.iter().any(|it| it.starts_with("A: ")));
    }
}

#[test]
fn a_sidecar_covers_only_its_own_variables() {
    let mut options = checking();
    (options.dir, options.sidecar) = (None, true);
    options.words.retain(|it| it != OWNER);
    for (lines, expected) in [
        ("", Variables::Authenticated),
        ("environment: [A]", open("A")),
    ] {
        let made = made_with(
            &options,
            &(file(&format!("network_mode: host\n{lines}")) + ACCEPT),
        );
        assert_eq!(compose::variables_of(&made.unwrap().json), expected);
    }
}

#[test]
fn nothing_may_run_beside_the_check() {
    let made = made_with(&checking(), &file("")).unwrap();
    for (key, value) in [
        ("healthcheck", "null"),
        ("healthcheck", "{test: [CMD, check]}"),
        (
            "healthcheck",
            "{test: [CMD, /synod-guard/synod-0000000000000000, guard, health, 'a.example:1', '--', check]}",
        ),
        ("post_start", "[{command: [check]}]"),
    ] {
        let mut file = Yaml::parse(&made.yaml).unwrap();
        let value = Yaml::parse(&format!("a: {value}"))
            .unwrap()
            .get("a")
            .clone();
        file.entry("services").entry("app").set(key, value);
        assert!(
            matches!(
                application::review(&file.to_string()).authentication,
                Variables::Open(_)
            ),
            "{file}"
        );
    }
    for (key, value) in [
        ("pre_launch_script", "env"),
        ("init_script", ""),
        ("key_provider_id", ""),
    ] {
        let mut keys: Value = serde_json::from_str(&made.json).unwrap();
        keys[key] = value.into();
        assert_eq!(compose::variables_of(&keys.to_string()), Variables::Unknown);
    }
}

#[test]
fn a_service_that_reaches_the_guest_could_bypass_the_check() {
    for line in [
        "volumes: ['/dstack:/a:ro']",
        "privileged: true",
        "pid: host",
    ] {
        let made = made_with(&checking(), &other_service(line)).unwrap();
        assert_eq!(
            compose::variables_of(&made.json),
            Variables::Unknown,
            "{line}"
        );
    }
}

#[test]
fn the_secret_goes_nowhere_else() {
    for text in [
        file("environment: {SYNOD_VARIABLES_SECRET: public}"),
        file("environment: {SYNOD_VARIABLES_SECRET: '${SYNOD_VARIABLES_SECRET:-public}'}"),
        file("environment: {COPY: $SYNOD_VARIABLES_SECRET}"),
        file("labels: {a: $SYNOD_VARIABLES_SECRET}"),
        file("logging: {driver: gelf, options: {env-regex: '.*'}}"),
        file("") + "secrets: {s: {environment: SYNOD_VARIABLES_SECRET}}\n",
        other_service("environment: [SYNOD_VARIABLES_SECRET]"),
    ] {
        assert!(
            refusal(&checking(), &text).contains("SYNOD_VARIABLES_SECRET"),
            "{text}"
        );
    }
}
