//! Which values of a whole application become public, and what its services get.

use super::files::{Project, received};
use super::whole::inner;
use super::*;

/// The value of each variable of the service `app`, as the private engine reads it.
fn environment(made: &Protected) -> Yaml {
    let mut file = inner(made).file;
    received(made).add_environments(&mut file);
    let text = file.get("services").get("app").to_string();
    Yaml::parse(&text).unwrap().get("environment").clone()
}

fn lines<'a>(made: &'a Protected, label: &str) -> Vec<&'a str> {
    Vec::from_iter(
        made.summary
            .iter()
            .filter_map(|it| Some(it.strip_prefix(label)?.trim())),
    )
}

#[test]
fn every_value_is_private_unless_the_owner_lists_it() {
    let project = Project::new(&[(".env", "SET='hidden $1'\nPASSED=hidden-2")]);
    let text = file(
        "environment:
  ANY_NAME: hidden-$$3
  DEFAULT: ${UNSET:-hidden-4}
  MIXED: hidden-5/${SET}/${DSTACK_APP_DOMAIN}
  PASSED:
  ABSENT:
  EMPTY: ''
  TYPED: True
  LEVEL: debug",
    );
    let made = project.make(&(text + "x-synod: {public: {app: [LEVEL]}}"));
    assert!(
        ![&made.json, &made.summary.concat(), &made.warnings.concat()]
            .iter()
            .any(|it| it.contains("hidden"))
    );
    let expected = "{ANY_NAME: hidden-$$3, DEFAULT: hidden-4, MIXED: 'hidden-5/hidden $$1/${DSTACK_APP_DOMAIN}', \
        PASSED: hidden-2, EMPTY: '', TYPED: True, LEVEL: debug}";
    assert_eq!(environment(&made), Yaml::parse(expected).unwrap());
    assert!(matches!(environment(&made).get("TYPED"), Yaml::Plain(_)));
    assert_eq!(lines(&made, "public "), ["app: environment: LEVEL: debug"]);
    let listed = lines(&made, "unaudited")
        .into_iter()
        .filter_map(|it| it.strip_prefix("env-app=")?.split(':').next());
    assert_eq!(
        Vec::from_iter(listed),
        ["ANY_NAME", "DEFAULT", "EMPTY", "MIXED", "PASSED", "TYPED"]
    );

    // dstack can pass only what guard itself needs.
    let keys: Value = serde_json::from_str(&made.json).unwrap();
    let allowed = keys["allowed_envs"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str);
    let others =
        allowed.filter(|it| !it.starts_with("SYNOD_") && !it.starts_with("DSTACK_DOCKER_"));
    assert_eq!(Vec::from_iter(others), ["DSTACK_GATEWAY_DOMAIN"]);
}

#[test]
fn a_disclosed_value_tells_nothing_about_another() {
    let made = Project::new(&[]).make(&file("environment: [A=1, B=1]"));
    let files = received(&made);
    let [a, b] = ["A", "B"].map(|it| &files.0[&format!("env-app={it}")]);
    assert!(a.salt != b.salt && a.salt.len() == 64 && a.variables.len() == 1);
    assert_ne!(
        received(&Project::new(&[]).make(&file("environment: [A=1]"))).0["env-app=A"].salt,
        a.salt
    );
}

#[test]
fn an_item_sets_only_the_variable_that_the_file_names() {
    let made = Project::new(&[]).make(&file("environment: [A=1]"));
    let (mut files, mut file) = (received(&made), inner(&made).file);
    files.0.values_mut().for_each(|it| {
        drop(
            it.variables
                .insert("LD_PRELOAD".to_owned(), "/a".to_owned()),
        )
    });
    files.add_environments(&mut file);
    assert_eq!(
        syntax::environment(file.get("services").get("app")),
        [("A", Some("1"))]
    );
}

#[test]
fn nothing_of_dotenv_becomes_free_text() {
    let project = Project::new(&[(".env", "A=hidden")]);
    for text in [
        file("deploy: {labels: [auth=$A]}"),
        file("volumes: [{type: volume, source: v, target: /v, volume: {labels: {a: $A}}}]")
            + "volumes: {v: }",
        file("networks: {default: {driver_opts: {a: $A}}}"),
        file("deploy: {resources: {x-note: $A}}"),
        file("") + "networks: {default: {labels: {a: $A}}}",
        file("environment: {B: $A}") + "x-synod: {public: {app: [B]}}",
        file("env_file: .env") + "x-synod: {public: {app: [A]}}",
        file("post_start: [{command: a, environment: {B: hidden}}]"),
    ] {
        let why = project.refusal(&text);
        assert!(why.contains("public") && !why.contains("hidden"), "{why}");
    }
    let made = project.make(&file("command: [run, $A]\nlabels: {a: $A}"));
    assert!(!made.json.contains("hidden"));
}

#[test]
fn the_summary_shows_all_free_text() {
    let text = file(
        "command: [run, --token=one]\nlabels: {auth: two}\nhealthcheck: {test: check three, interval: 5s}\n\
         logging: {options: {token: four}}\nconfigs: [c]\nrestart: always\nports: ['80:80']",
    ) + "configs: {c: {content: \"five\\nsix\"}}";
    let expected = [
        "app: command: run --token=one",
        "app: labels: auth: two",
        "app: healthcheck: test: check three",
        "app: logging: options: token: four",
        "configs: c: content: five",
        "configs: c: content: six",
    ];
    assert_eq!(lines(&Project::new(&[]).make(&text), "public "), expected);
}

#[test]
fn a_variable_that_dstack_has_set_does_not_fall_back_to_its_default() {
    let (project, text) = (Project::new(&[]), file("command: [run, '${MODE:-test}']"));
    let mut previous = Yaml::parse(&project.make(&text).yaml).unwrap();
    previous
        .entry("services")
        .entry(outer::SERVICE)
        .entry("environment")
        .entry("MODE");
    let audit = application::review(&previous.to_string());
    assert!(
        audit
            .summary
            .iter()
            .any(|it| it.ends_with("without an upgrade: MODE"))
    );
    let why = project.make_after(&previous, &text).err().unwrap();
    assert!(format!("{why:#}").contains("MODE: the earlier output"));
    project.write(".env", "MODE=");
    project.make_after(&previous, &text).unwrap();
}

#[test]
fn a_named_pipe_is_read_once_and_a_folder_is_ignored() {
    let project = Project::new(&[]);
    let pipe = project.path(".env");
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    std::thread::spawn(move || std::fs::write(pipe, "LIMIT=7m"));
    let made = project.make(&file("mem_limit: ${LIMIT:-1m}\nenv_file: .env"));
    assert!(made.yaml.contains("7m") && environment(&made).get("LIMIT").text() == Some("7m"));
    Project::new(&[(".env/bin/python", "")]).make(&file(""));
}

#[test]
fn references_cannot_multiply_a_value_without_bound() {
    let copies = String::from_iter((0..5_000).map(|it| format!("B{it}=$A\n")));
    let project = Project::new(&[(".env", &format!("A={}\n{copies}", "a".repeat(100 << 10)))]);
    assert!(
        project
            .refusal(&file("environment: [B4999]"))
            .contains("MiB")
    );
}

#[test]
fn only_a_new_volume_is_announced() {
    let project = Project::new(&[]);
    let first = project.make(&file(""));
    assert!(first.warnings.iter().any(|it| it.contains("app-data")));
    let again = project.make_after(&Yaml::parse(&first.yaml).unwrap(), &file(""));
    assert_eq!(again.unwrap().warnings, [""; 0]);
}
