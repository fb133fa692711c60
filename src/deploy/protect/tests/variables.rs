//! When the variables of an application count as authenticated.

use super::*;
use synod_audit::compose::Variables;

fn checking() -> Options {
    Options {
        service: Some("app".to_owned()),
        ..options(&[&format!("--variables-hashes={DIGEST}")])
    }
}

fn open(name: &str) -> Variables {
    Variables::Open([name.to_owned()].into())
}

fn other_service(lines: &str) -> String {
    format!("{}  web:\n    image: redis:8\n    {lines}\n", file(""))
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
        &options(&[]),
        &text,
        &Yaml::parse(&made.yaml).unwrap(),
        &docker,
    );
    assert_eq!(again.unwrap().json, made.json);
    let plain = made_with(&options(&[]), &text).unwrap();
    assert!(
        matches!(compose::variables_of(&plain.json), Variables::Open(it) if it.contains("PASSWORD"))
    );
}

#[test]
fn a_variable_outside_the_check_is_named() {
    for text in [
        file("ports: ['${A}:80']"),
        file("labels: {a: $A}"),
        file("configs: [c]") + "configs: {c: {content: $A}}\n",
        file("secrets: [s]") + "secrets: {s: {environment: A}}\n",
        other_service("environment: [A]\n    depends_on: {app: {condition: service_healthy}}"),
        other_service("command: [a, $A]"),
    ] {
        let made = made_with(&checking(), &text).unwrap();
        assert_eq!(compose::variables_of(&made.json), open("A"), "{text}");
        assert!(made.warnings.concat().contains("A takes effect outside"));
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
        let made = made_with(&options, &file(&format!("network_mode: host\n{lines}")));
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
