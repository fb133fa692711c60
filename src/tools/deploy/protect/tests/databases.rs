//! The safe defaults of databases: syncing, the dump of an earlier Redis, and TLS.

use super::whole::{inner, make, make_after};
use super::*;
use synod_compose::presets::KEEP_DUMP;
use synod_compose::{Application, images};

const SYNC: &str = "--appendonly yes --appendfsync always";

fn redis(lines: &str) -> String {
    file(&format!("{lines}\nvolumes: ['data:/data']"))
        .replace("store:8", "redis:8")
        .replace("services:", "volumes: {data: }\nservices:")
}

/// The entrypoint and the command of the service `app`.
fn words_of(made: &Protected) -> Vec<String> {
    let file = application::programs(&Yaml::parse(&made.yaml).unwrap());
    let lists = ["entrypoint", "command"]
        .map(|key| syntax::words(file.get("services").get("app").get(key)).unwrap());
    Vec::from_iter(lists.concat().iter().map(|it| it.replace("$$", "$")))
}

fn keeps_dump(made: &Protected) -> bool {
    words_of(made).iter().any(|it| it == KEEP_DUMP)
}

#[test]
fn redis_syncs_by_default_in_both_forms() {
    write_dotenv("PASSWORD=tulip");
    for (lines, ending, is_new_log) in [
        ("", format!("redis-server {SYNC}"), true),
        (
            "command: [--requirepass, '${PASSWORD}']",
            format!("--requirepass ${{PASSWORD}} {SYNC}"),
            true,
        ),
        (
            "command: redis-server --appendonly yes",
            format!("redis-server {SYNC}"),
            false,
        ),
    ] {
        let single = protect(
            &options(&[]),
            &redis(lines),
            &Yaml::Null,
            &super::whole::docker,
        );
        let whole = make(&redis(lines)).unwrap();
        assert_eq!(inner(&whole).volumes[0].storage.name(), "fsync", "{lines}");
        for made in [whole, single.unwrap()] {
            assert!(
                words_of(&made).join(" ").ends_with(&ending),
                "{}",
                made.yaml
            );
            assert_eq!(
                (keeps_dump(&made), made.warnings),
                (is_new_log, Vec::new()),
                "{lines}"
            );
        }
    }
}

#[test]
fn a_server_that_does_not_sync_is_refused_unless_it_is_a_cache() {
    for lines in [
        "command: redis-server --appendonly no",
        "command: redis-server --appendonly yes --appendfsync everysec",
        "command: redis-server /etc/in-the-image.conf",
        "command: [sh, -c, 'cd /data; redis-server']",
        "command: /start",
    ] {
        for dir in [None, Some("/data".to_owned())] {
            let options = Options {
                dir,
                ..options(&[])
            };
            let make = |text: &str| protect(&options, text, &Yaml::Null, &super::whole::docker);
            let why = make(&redis(lines)).err().expect(lines);
            assert!(format!("{why:#}").contains("sync"), "{why:#}");
            let cache = make(&(redis(lines) + "x-synod: {caches: [app]}")).unwrap();
            assert!(
                cache
                    .summary
                    .iter()
                    .any(|it| it.starts_with("UNSAFE") && it.contains("cache"))
            );
            assert!(!words_of(&cache).join(" ").contains("always"));
        }
    }
}

#[test]
fn a_redis_without_the_preset_must_sync_too() {
    let image =
        |name: &str, lines| redis(lines).replace("redis:8", &format!("{name}@sha256:{DIGEST}"));
    let synced = format!("command: redis-server {SYNC}");
    for (name, lines, settings) in [
        ("redis", "", "presets: {app: none},"),
        ("me/queue", "entrypoint: /start\ncommand: redis-server", ""),
        ("redis/redis-stack-server", "", ""),
    ] {
        let text = |lines, more| format!("{}x-synod: {{{settings} {more}}}", image(name, lines));
        let why = make(&text(lines, "")).err().expect(name);
        assert!(format!("{why:#}").contains("`app: redis`"), "{why:#}");
        make(&text(lines, "caches: [app]")).unwrap();
        let summary = make(&text(&synced, "")).unwrap().summary;
        let is_shown = summary.iter().any(|it| it.starts_with("UNSAFE"));
        assert_eq!(is_shown, !settings.is_empty(), "{name}");
    }
}

#[test]
fn a_password_in_the_settings_of_redis_is_refused() {
    for lines in [
        "command: redis-server --requirepass tulip",
        "command: redis-server --requirepass ${PASSWORD:-tulip}",
        "command: [--user, app, 'on', '>tulip']",
        "environment: {VALKEY_EXTRA_FLAGS: --primaryauth tulip}",
    ] {
        let why = format!("{:#}", make(&redis(lines)).err().expect(lines));
        assert!(
            why.contains("public-secrets") && !why.contains("tulip"),
            "{why}"
        );
        make(&(redis(lines) + "x-synod: {unsafe: [public-secrets]}")).unwrap();
    }
}

#[test]
fn the_dump_is_also_kept_if_the_owner_turns_the_log_on() {
    let without_log = make(&(redis("") + "x-synod: {caches: [app]}")).unwrap();
    let (mut previous, text) = (without_log, redis(&format!("command: redis-server {SYNC}")));
    for changes in [1, 0] {
        previous = make_after(&Yaml::parse(&previous.yaml).unwrap(), &text, &[]).unwrap();
        assert!(keeps_dump(&previous));
        assert_eq!(previous.warnings.len(), changes, "{:?}", previous.warnings);
    }
}

#[test]
fn the_script_gets_the_servers_own_file_names() {
    let made = make(&redis(
        "command: --dir /data/a --dbfilename b.rdb --appendfilename c --appenddirname d",
    ))
    .unwrap();
    assert_eq!(
        words_of(&made)[4..7],
        ["/data/a/b.rdb", "/data/a/c", "/data/a/d/c.manifest"]
    );
}

#[test]
fn a_databases_port_gets_tls_unless_it_has_its_own() {
    write_dotenv("PASSWORD=tulip");
    let text =
        redis("ports: ['6379:6379', '127.0.0.1:1:6379']\ncommand: [--requirepass, $PASSWORD]")
            + "  web: {image: web, ports: ['80:80']}\nx-synod:\n";
    for (setting, expected) in [
        ("", &[6379][..]),
        ("  caches: [app]", &[6379]),
        ("  own-tls: [6379]", &[]),
    ] {
        let made = make(&(text.clone() + setting)).unwrap();
        assert_eq!(
            Vec::from_iter(inner(&made).settings.tls),
            expected,
            "{setting}"
        );
    }
    let edited = make(&text).unwrap().yaml.replace("- \"6379\"", "- \"80\"");
    let findings = application::review(&edited).findings;
    assert!(
        findings
            .iter()
            .any(|it| it.0 == Severity::Error && it.1.contains("port 6379")),
        "{edited}"
    );

    let options = Options {
        service: Some("app".to_owned()),
        ..options(&[])
    };
    for (setting, is_accepted) in [
        ("", false),
        ("  tls: [6379]", false),
        ("  own-tls: [6379]", true),
    ] {
        let made = protect(
            &options,
            &(text.clone() + setting),
            &Yaml::Null,
            &super::whole::docker,
        );
        let why = made.err().map(|it| format!("{it:#}").contains("tls"));
        assert_eq!(why, (!is_accepted).then_some(true), "{setting}");
    }
}

#[test]
fn a_database_without_a_preset_is_known_by_its_port() {
    let single = Options {
        service: Some("app".to_owned()),
        ..options(&[])
    };
    let protect_single = |text: &str| protect(&single, text, &Yaml::Null, &super::whole::docker);
    for target in [3306, 5432, 6379, 27017] {
        let text = format!(
            "services:\n  app: {{image: store, volumes: ['data:/data'], ports: ['7000:{target}', '80:80']}}\n\
             volumes: {{data: }}\n"
        );
        let tls = |text: &str| Vec::from_iter(inner(&make(text).unwrap()).settings.tls);
        assert_eq!(tls(&text), [7000]);
        let error = format!("{:#}", protect_single(&text).err().unwrap());
        assert!(error.contains("own-tls: [7000]"), "{error}");

        let named = text + "x-synod: {own-tls: [7000]}";
        assert_eq!(tls(&named), [0; 0]);
        protect_single(&named).unwrap();
    }
}

/// A file whose service `db` has these keys and a volume at `folder`.
fn database(image: &str, folder: &str, keys: &str) -> String {
    format!(
        "services:\n  db: {{image: '{image}@sha256:{DIGEST}', volumes: ['data:{folder}'], {keys}}}\nvolumes: {{data: }}\n"
    )
}

/// Protects a whole application, every image of which has this configuration.
fn with_config(text: &str, config: &Value) -> Result<Protected, String> {
    let options = Options {
        dir: None,
        ..options(&[])
    };
    let about = json!({ "RepoDigests": [format!("docker@sha256:{DIGEST}")], "Config": config });
    protect(&options, text, &Yaml::Null, &|_| Some(about.clone())).map_err(|it| format!("{it:#}"))
}

const POSTGRES_DATA: &str = "/var/lib/postgresql/data";

#[test]
fn a_database_is_known_by_what_its_image_starts() {
    let redis = |program: Value| {
        let mut config = program;
        config["WorkingDir"] = "/data".into();
        config
    };
    #[rustfmt::skip]
    let cases = [
        ("me/carts", "/data", redis(json!({"Cmd": ["redis-server"]})), Ok(Some("redis"))),
        ("me/carts", "/data", redis(json!({"Entrypoint": ["/usr/bin/valkey-server"]})), Ok(Some("redis"))),
        ("me/carts", "/data", redis(json!({"Cmd": ["/bin/sh", "-c", "redis-server"]})), Ok(Some("redis"))),
        ("me/carts", "/data", json!({"Cmd": ["redis-server"], "WorkingDir": "/other"}), Err("no volume")),
        ("me/carts", "/data", redis(json!({"Cmd": ["redis-server", "--appendonly", "no"]})), Err("synced")),
        ("me/carts", "/data", redis(json!({"Cmd": ["valkey-server"], "Env": ["VALKEY_EXTRA_FLAGS=--appendonly no"]})), Err("synced")),
        ("me/redis", "/data", json!({"Entrypoint": ["/start"]}), Err("cannot tell")),
        ("me/orders", POSTGRES_DATA, json!({"Entrypoint": ["/prepare"], "Cmd": ["postgres"]}), Ok(Some("postgres"))),
        ("me/postgres", POSTGRES_DATA, json!({"Cmd": ["postgres", "-c", "fsync=off"]}), Err("synced")),
        ("me/postgres", POSTGRES_DATA, json!({"Cmd": ["patroni"]}), Ok(None)),
        ("me/migrate", "/data", json!({"Entrypoint": ["goose", "postgres"], "Cmd": ["up"]}), Ok(None)),
        ("me/documents", "/data/db", json!({"Cmd": ["mongod"]}), Err("unsynced-mongodb")),
        ("postgres", POSTGRES_DATA, json!({"Cmd": ["postgres"], "Env": ["PGDATA=/var/lib/postgresql/18/docker"]}), Err("Mount it at")),
    ];
    for (image, folder, config, expected) in cases {
        let text = database(image, folder, "");
        match (with_config(&text, &config), expected) {
            (Ok(made), Ok(preset)) => {
                let it = inner(&made);
                assert_eq!(
                    it.databases.first().map(|it| it.preset.name),
                    preset,
                    "{config}"
                );
                assert!(
                    !images::hides_fault(&it.file, &it.settings, "db", &config),
                    "{config}"
                );
            }
            (Err(why), Err(cause)) => assert!(why.contains(cause), "{config}: {why}"),
            (made, _) => panic!("{config}: {:?}", made.err()),
        }
    }
    // Guard has the image, even if the owner's Docker has not.
    let blind = Application::parse(&database("me/carts", "/data", "")).unwrap();
    assert!(images::hides_fault(
        &blind.file,
        &blind.settings,
        "db",
        &redis(json!({"Cmd": ["redis-server"]}))
    ));
}

#[test]
fn the_settings_of_a_database_are_public_and_count() {
    write_dotenv("FLAGS=--maxmemory 1gb\nPASSWORD=tulip\nSMUGGLED=a --appendonly no");
    let valkey = |flags: &str| {
        database(
            "valkey",
            "/data",
            &format!("environment: {{VALKEY_EXTRA_FLAGS: '{flags}'}}"),
        )
    };
    let made = make(&valkey("--requirepass ${PASSWORD:?set a password}")).unwrap();
    assert!(made.yaml.contains("--requirepass") && !made.yaml.contains("tulip"));
    let postgres = |keys| database("postgres:17", POSTGRES_DATA, keys);
    for (text, cause) in [
        (valkey("--appendonly no"), "synced"),
        (valkey("${FLAGS}"), "private value"),
        (valkey("--requirepass ${SMUGGLED}"), "synced"),
        (postgres("command: [postgres, -c, $FLAGS]"), "private value"),
        (
            postgres("environment: {POSTGRES_INITDB_WALDIR: /log}"),
            "/log",
        ),
        (database("postgres:18.1", POSTGRES_DATA, ""), "Mount it at"),
        (database("mongo:8", "/data/db", ""), "journal=true"),
    ] {
        let why = format!("{:#}", make(&text).err().expect(&text));
        assert!(why.contains(cause), "{text}: {why}");
    }
    make(&(database("mongo:8", "/data/db", "") + "x-synod: {unsafe: [unsynced-mongodb]}")).unwrap();

    let made = make(&database("valkey", "/data", "environment: {OTHER: a}")).unwrap();
    let hidden = made
        .json
        .replace("env-db=OTHER", "env-db=VALKEY_EXTRA_FLAGS");
    assert!(
        compose::audited(&hidden, KMS)
            .unwrap_err()
            .to_string()
            .contains("VALKEY_EXTRA_FLAGS")
    );
}

#[test]
fn no_other_spelling_hides_an_unsafe_setting() {
    let script = "[sh, -c, 'redis-server --appendonly yes --appendfsync always $$FLAGS']";
    let shared = "services:
  web: {image: 'store:1', ports: ['7000:6379']}
  db: {image: 'redis:1', network_mode: 'service:web', volumes: ['data:/data']}
volumes: {data: null}";
    let trusting = "ports: ['7000:5432'], environment: {POSTGRES_HOST_AUTH_METHOD: trust}";
    #[rustfmt::skip]
    let cases = [
        (database("redis", "/data", "command: redis-server --requirepass $$P"), "requirepass"),
        (database("redis", "/data", &format!("command: {script}")), "a private value"),
        (database("postgres", POSTGRES_DATA, "environment: {POSTGRES_INITDB_ARGS: --set=fsync=off}"), "fsync"),
        (database("postgres", POSTGRES_DATA, "command: -c primary_conninfo=postgres://a:b@c"), "conninfo"),
        (database("postgres", POSTGRES_DATA, trusting) + "x-synod: {presets: {db: none}}", "no login"),
        (database("mysql", "/var/lib/mysql", "command: --loose-innodb-flush-log-at-trx-commit=0"), "innodb"),
        (database("redis", "/data", "environment: [{TOKEN: a}]"), "NAME=value"),
        (shared.to_owned(), "no login"),
    ];
    for (text, cause) in cases {
        let why = make(&text).err().map(|it| format!("{it:#}"));
        assert!(
            why.as_ref().is_some_and(|it| it.contains(cause)),
            "{text}: {why:?}"
        );
    }
    make(&shared.replace("7000:6379", "7000:80")).unwrap();
}

#[test]
fn a_database_is_published_only_with_a_login() {
    write_dotenv("PASSWORD=tulip\nEMPTY=");
    let script = "command: [sh, -c, 'exec redis-server --requirepass \"$$P\"']";
    #[rustfmt::skip]
    let cases = [
        ("redis", "/data", "", false),
        ("redis", "/data", "environment: {REDIS_PASSWORD: a}", false),
        ("redis", "/data", "command: [--requirepass, $EMPTY]", false),
        ("redis", "/data", "command: [--requirepass, $PASSWORD]", true),
        ("redis", "/data", &format!("{script}, environment: {{P: $PASSWORD}}"), true),
        ("redis", "/data", &format!("{script}, environment: {{P: $EMPTY}}"), false),
        ("valkey", "/data", "environment: {VALKEY_EXTRA_FLAGS: --requirepass $PASSWORD}", true),
        ("postgres", POSTGRES_DATA, "environment: {POSTGRES_PASSWORD: a}", true),
        ("postgres", POSTGRES_DATA, "environment: {POSTGRES_PASSWORD: a, POSTGRES_HOST_AUTH_METHOD: trust}", false),
        ("mysql", "/var/lib/mysql", "environment: {MYSQL_ALLOW_EMPTY_PASSWORD: 'yes', MYSQL_PASSWORD: a}", false),
        ("mysql", "/var/lib/mysql", "environment: {MYSQL_ROOT_PASSWORD: $EMPTY}", false),
        ("mysql", "/var/lib/mysql", "environment: {MYSQL_ROOT_PASSWORD: a}, command: --skip-grant-tables", false),
        ("mysql", "/var/lib/mysql", "environment: {MYSQL_ROOT_PASSWORD_FILE: /a}", true),
        ("mysql", "/var/lib/mysql", "environment: {MARIADB_ROOT_PASSWORD: a}", false),
        ("mariadb", "/var/lib/mysql", "environment: {MARIADB_ROOT_PASSWORD: a}, entrypoint: [mariadbd]", true),
        ("redis", "/data", "command: [--requirepass, $PASSWORD, --user, guest, 'on', nopass]", false),
        ("mongo", "/data/db", "", false),
        ("mongo", "/data/db", "environment: {MONGODB_ROOT_PASSWORD: a}", false),
        ("mongo", "/data/db", "environment: {MONGO_INITDB_ROOT_PASSWORD: a}, entrypoint: [mongod]", false),
        ("mongo", "/data/db", "environment: {MONGO_INITDB_ROOT_PASSWORD: a}", true),
    ];
    for (image, folder, keys, has_login) in cases {
        let text = |port: &str, risk: &str| {
            database(image, folder, &format!("ports: ['{port}'], {keys}"))
                + &format!("x-synod: {{unsafe: [unsynced-mongodb, {risk}]}}")
        };
        let why = make(&text("7000:7000", ""))
            .err()
            .map(|it| format!("{it:#}"));
        assert_eq!(
            why.as_ref().map(|it| it.contains("no login")),
            (!has_login).then_some(true),
            "{keys}: {why:?}"
        );
        make(&text("7000:7000", "open-database")).unwrap();
        make(&text("127.0.0.1:7000:7000", "")).unwrap();
    }
}
