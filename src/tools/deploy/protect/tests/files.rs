//! What lies beside the compose file of a whole application.

use super::whole::{docker, inner};
use super::*;
use synod_compose::files::{self, Content, Files};

/// A folder with a compose file.
pub(super) struct Project(tempfile::TempDir);

impl Project {
    pub(super) fn new(files: &[(&str, &str)]) -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        files
            .iter()
            .for_each(|(path, text)| project.write(path, text));
        project
    }

    pub(super) fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        std::fs::create_dir_all(path.with_file_name("")).unwrap();
        std::fs::write(path, text).unwrap();
    }

    pub(super) fn make_after(&self, previous: &Yaml, text: &str) -> Result<Protected> {
        let file = self.0.path().join("compose.yaml").display().to_string();
        let options = Options {
            file,
            dir: None,
            ..options(&[])
        };
        let made = protect(&options, text, previous, &docker)?;
        let whole = made.whole.as_ref().unwrap();
        local::store(&whole.files, &self.path("app-compose.files"))?;
        Ok(made)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(super) fn make(&self, text: &str) -> Protected {
        self.make_after(&Yaml::Null, text).unwrap()
    }

    pub(super) fn refusal(&self, text: &str) -> String {
        format!(
            "{:#}",
            self.make_after(&Yaml::Null, text).err().expect(text)
        )
    }
}

/// The items as guard gets them.
pub(super) fn received(made: &Protected) -> Files {
    let packed = made.whole.iter().flat_map(|it| &it.packed);
    Files::unpack(
        &inner(made).settings.files,
        &String::from_iter(packed.map(|it| it.1.as_str())),
    )
    .unwrap()
}

fn paths(files: &Files, name: &str) -> Vec<String> {
    files.0[name]
        .entries
        .iter()
        .map(|it| it.path.clone())
        .collect()
}

const APPLICATION: &str = "
services:
  app:
    image: store:${TAG}
    env_file: [web.env, {path: absent.env, required: false}]
    environment: {OWN: own, USER: $NAME, DB_PASSWORD: hidden-literal, DSN: 'password=hidden-literal'}
    healthcheck: {test: 'check -U ${NAME}'}
    volumes: ['./nginx.conf:/etc/nginx.conf:ro', './conf.d:/etc/conf.d:ro', './site:/site']
    secrets: [key]
secrets: {key: {file: ./key.pem}, unused: {file: ./absent}}
";

fn application() -> Project {
    Project::new(&[
        (
            ".env",
            "\u{feff}TAG=8\r\nNAME='hidden-name #\\\"'\r\nOWNER_KEY=unused-key\r\n",
        ),
        ("web.env", "OWN=unused-value\nURL=\"hidden-url/${NAME}\"\n"),
        ("nginx.conf", "hidden-nginx $host\r\n"),
        ("conf.d/hidden-path/a", "hidden-folder"),
        ("site/index.html", "hidden-site"),
        ("key.pem", "hidden-key"),
    ])
}

#[test]
fn private_files_reach_guard_and_only_their_hashes_are_measured() {
    let made = application().make(APPLICATION);
    let shown = [
        made.json.clone(),
        made.summary.concat(),
        made.warnings.concat(),
    ]
    .concat();
    assert!(
        !shown.contains("hidden") && !shown.contains("unused"),
        "{shown}"
    );
    assert_eq!(
        compose::variables_of(&made.json),
        compose::Variables::Authenticated
    );
    let (files, mut file) = (received(&made), inner(&made).file);
    let audited = compose::audited(&made.json, KMS).unwrap();
    for (name, item) in &files.0 {
        assert!(
            audited
                .iter()
                .any(|it| it.starts_with(&format!("unaudited: {name}:"))),
            "{name}"
        );
        assert!(!item.line().unwrap().contains("unused"), "{name}");
    }
    assert!(
        files.0["file-nginx-conf"].entries[0].content
            == Content::Text("hidden-nginx $host\r\n".to_owned())
    );
    assert_eq!(
        paths(&files, "file-conf-d"),
        ["", "hidden-path", "hidden-path/a"]
    );
    assert_eq!(paths(&files, "volume-bind-site"), ["", "index.html"]);
    assert_eq!(files.variable("NAME").unwrap(), "hidden-name #\\\"");

    files.add_environments(&mut file);
    let environment = file.get("services").get("app").get("environment");
    assert_eq!(
        ["OWN", "URL", "DB_PASSWORD", "DSN"].map(|it| environment.get(it).text().unwrap()),
        [
            "own",
            "hidden-url/hidden-name #\\\"",
            "hidden-literal",
            "password=hidden-literal"
        ]
    );
    let engine =
        synod_compose::engine_file(&inner(&made), &Default::default(), [127, 0, 0, 1].into());
    let mounts = engine.get("services").get("app").get("volumes").items();
    assert_eq!(
        mounts[0].get("source").text(),
        Some(files::path("file-nginx-conf").as_str())
    );
}

#[test]
fn only_a_change_or_another_key_gives_another_hash() {
    let project = application();
    let first = project.make(APPLICATION);
    assert_eq!(project.make(APPLICATION).json, first.json);
    project.write("conf.d/hidden-path/a", "changed");
    let changed = |made: &Protected| {
        let (before, now) = (inner(&first).settings.files, inner(made).settings.files);
        before.iter().filter(|it| now[it.0] != *it.1).count()
    };
    assert_eq!(changed(&project.make(APPLICATION)), 1);
    assert_eq!(
        changed(&application().make(APPLICATION)),
        inner(&first).settings.files.len()
    );
}

#[test]
fn the_audit_accepts_only_a_disclosure_with_the_measured_hash() {
    let project = application();
    let made = project.make(APPLICATION);
    project.write("app-compose.json", &made.json);
    let path = |name: &str| project.0.path().join(name).display().to_string();
    let line = received(&made).0["file-nginx-conf"].line().unwrap();
    for (text, passes) in [
        (line.replace('\n', "\r\n"), true),
        (line.replace("nginx", "other"), false),
    ] {
        project.write("item.json", &text);
        let (file, disclosed) = (&path("app-compose.json"), &[path("item.json")]);
        let audit = compose::run(&compose::Options {
            file,
            name: None,
            kms_id: Some(KMS),
            out: None,
            disclosed,
        });
        assert_eq!(audit.is_ok(), passes);
    }
    for (old, new) in [
        ("nginx.conf:ro", "nginx.conf"),
        ("/synod/files/file-nginx-conf:", "/synod/files/file-other:"),
        (
            "file: /synod/files/file-key-pem",
            "file: /run/synod/compose.yaml",
        ),
        (
            "file: /synod/files/file-key-pem",
            "file: /synod/files/file-key-pem/../../data",
        ),
    ] {
        assert!(made.json.contains(old), "{old}");
        assert!(
            compose::audited(&made.json.replace(old, new), KMS).is_err(),
            "{new}"
        );
    }
}

#[test]
fn a_variable_can_be_code_only_while_guard_authenticates_it() {
    let made = Project::new(&[(".env", "CODE=a\nUSER=b")]).make(&file(
        "command: sh -c 'run $CODE'\nhealthcheck: {test: 'check $USER'}",
    ));
    assert!(compose::audited(&made.json, KMS).unwrap()[0].starts_with("unaudited: app"));
    let open = made.yaml.replace(HASHES, "--lease=9s");
    assert!(
        application::review(&open)
            .findings
            .iter()
            .any(|it| it.0 == Severity::Error && it.1.contains("$$USER"))
    );
}

#[test]
fn what_a_service_can_write_is_in_a_protected_volume() {
    let project = Project::new(&[("app.db", "1"), ("a/b/file", "2"), ("empty/.gitkeep", "")]);
    let made = project.make(&file(
        "volumes: ['./app.db:/app.db', './a:/a:ro', './a/b:/b', './a/c/d:/d', './empty:/data']",
    ));
    let (application, files) = (inner(&made), received(&made));
    let mounts = application
        .file
        .get("services")
        .get("app")
        .get("volumes")
        .items();
    assert_eq!(
        Vec::from_iter(mounts.iter().map(|it| it.scalars().join(" "))),
        [
            "volume bind-app-db /app.db file true",
            "bind-a:/a:ro",
            "volume bind-a /b b true",
            "volume bind-a /d c/d true",
            "bind-empty:/data"
        ]
    );
    assert_eq!(
        Vec::from_iter(files.0.keys()),
        ["volume-bind-a", "volume-bind-app-db"]
    );
    assert_eq!(
        paths(&files, "volume-bind-a"),
        ["", "b", "b/file", "c", "c/d"]
    );
}

#[test]
fn files_that_cannot_come_along_are_never_dropped() {
    let project = Project::new(&[
        ("site/index.html", ""),
        ("large/file", &"a".repeat(files::BYTES_MAX)),
    ]);
    let device = "volumes: {own: {driver_opts: {type: none, o: bind, device: ./site}}}";
    for (text, cause) in [
        (file("volumes: ['own:/site']") + device, "To start without"),
        (file("volumes: ['./large:/large']"), "4 MiB"),
        (file("volumes: ['.:/app:ro']"), "secrets"),
    ] {
        assert!(project.refusal(&text).contains(cause), "{text}");
    }
    let single = Options {
        file: project.0.path().join("compose.yaml").display().to_string(),
        ..options(&[])
    };
    assert!(refusal(&single, &file("volumes: ['./site:/data']")).contains("would not be copied"));
}

#[test]
fn an_absolute_path_comes_along_if_it_has_files_here() {
    let project = Project::new(&[("site/index.html", "")]);
    for mode in [":ro", ""] {
        let mounts = format!(
            "volumes: ['{}/site:/site{mode}', '/absent:/a:ro']",
            project.0.path().display()
        );
        let made = project.make(&file(&mounts));
        let files = received(&made);
        assert_eq!(
            Vec::from_iter(files.0.keys().map(|it| paths(&files, it))),
            [["", "index.html"]]
        );
        assert_eq!(inner(&made).guest_paths.len(), 1);
    }
}

#[test]
fn dropping_import_names_the_volume_to_mount() {
    let project = Project::new(&[("data/photo", "old")]);
    let text = file("volumes: ['./data:/data']");
    let owner = format!("owner-access: full, owner-key: '0x{}'", "11".repeat(20));
    let first = project.make(&format!("{text}\nx-synod: {{{owner}, import: [./data]}}"));
    let why = project.make_after(&Yaml::parse(&first.yaml).unwrap(), &text);
    assert!(format!("{:#}", why.err().unwrap()).contains("mount bind-data in place"));
}

#[test]
fn an_upgrade_names_only_the_files_that_have_changed() {
    let project = Project::new(&[("one.conf", "1"), ("two.conf", "2")]);
    let text = file("volumes: ['./one.conf:/one.conf:ro', './two.conf:/two.conf:ro']");
    let previous = Yaml::parse(&project.make(&text).yaml).unwrap();
    project.write("two.conf", "3");
    let mut warnings = project.make_after(&previous, &text).unwrap().warnings;
    warnings.retain(|it| it.contains("has changed"));
    assert_eq!(warnings, ["the mounted file-two-conf has changed"]);
}

#[test]
fn a_private_file_cannot_make_a_database_lose_writes() {
    let project = Project::new(&[
        ("fast.conf", "synchronous_commit = off"),
        ("moved.env", "PGDATA=/other"),
        ("redis.conf", "maxmemory 1gb"),
    ]);
    let service = |lines: &str| format!("services:\n  db:\n    {lines}");
    for (lines, cause) in [
        (
            "volumes: ['./fast.conf:/etc/postgresql.conf:ro']",
            "before it has synced",
        ),
        (
            "volumes: ['./fast.conf:/etc/postgresql.conf']",
            "before it has synced",
        ),
        ("env_file: moved.env", "PGDATA must be public"),
    ] {
        assert!(
            project
                .refusal(&service(&format!("image: postgres:17\n    {lines}")))
                .contains(cause),
            "{lines}"
        );
    }
    for mode in [":ro", ""] {
        let lines = format!(
            "image: redis:8\n    command: redis-server /redis.conf\n    volumes: ['./redis.conf:/redis.conf{mode}']"
        );
        let file = inner(&project.make(&service(&lines))).file;
        assert!(
            file.get("services")
                .get("db")
                .get("command")
                .scalars()
                .ends_with(&["--appendfsync", "always"])
        );
    }
}

#[test]
fn one_run_lists_every_problem_once() {
    let project = Project::new(&[(".env", "TOKEN=hidden")]);
    let why = project.refusal("
services:
  a: {build: ., ports: ['53:53/udp', '8090:80', '$PORT:80'], privileged: true, env_file: absent.env}
  b: {image: 'postgres:17', volumes: ['$DATA:/var/lib/postgresql/data', './absent:/a:ro'], depends_on: [c]}
  d: {image: web, logging: {options: {token: $TOKEN}}, networks: [proxy]}
networks: {proxy: {external: true}}");
    let causes = [
        "docker compose push a",
        "only TCP",
        "agent",
        "Set PORT",
        "privileged",
        "absent.env",
        "Set DATA",
        "./absent does",
        "names c",
        "TOKEN",
    ];
    for cause in causes {
        assert!(why.contains(cause), "{cause}: {why}");
    }
    assert!(
        why.lines().count() == 1 + causes.len() && !why.contains("hidden"),
        "{why}"
    );
}

#[test]
fn an_old_engine_is_refused_for_a_newer_key() {
    let text = |engine: &str| {
        file("post_start: [{command: [a, b]}]") + "x-synod: {engine: 'docker:" + engine + "-dind'}"
    };
    let project = Project::new(&[]);
    assert!(project.refusal(&text("26.1")).contains("post_start"));
    project.make(&text("28"));
}

#[test]
fn only_guard_gets_the_login_of_a_registry() {
    let project = Project::new(&[(
        ".env",
        "OWN=1\nDSTACK_DOCKER_USERNAME=owner\nDSTACK_DOCKER_PASSWORD=token\n",
    )]);
    let file = |keys| format!("services: {{app: {{image: 'store:1', {keys}}}}}");
    let whole = project.make(&file("env_file: .env")).whole.unwrap();
    assert_eq!(whole.unused, [""; 0]);
    assert!(
        whole
            .packed
            .contains(&("DSTACK_DOCKER_PASSWORD".to_owned(), "token".to_owned()))
    );
    let names = whole.files.0.values().flat_map(|it| it.variables.keys());
    assert_eq!(Vec::from_iter(names), ["OWN"]);
    for keys in [
        "volumes: ['./.env:/app/.env:ro']",
        "environment: [DSTACK_DOCKER_PASSWORD]",
    ] {
        assert!(
            project
                .refusal(&file(keys))
                .contains("DSTACK_DOCKER_PASSWORD"),
            "{keys}"
        );
    }
}
