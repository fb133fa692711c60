//! The safe defaults of databases: syncing, the dump of an earlier Redis, and TLS.

use super::whole::{inner, make, make_after};
use super::*;
use synod_compose::presets::KEEP_DUMP;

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
        ("me/queue", "command: redis-server", ""),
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
fn a_password_in_the_command_of_redis_is_refused() {
    let text = redis("command: redis-server --requirepass tulip");
    let why = format!("{:#}", make(&text).err().unwrap());
    assert!(
        why.contains("public-secrets") && !why.contains("tulip"),
        "{why}"
    );
    make(&(text + "x-synod: {unsafe: [public-secrets]}")).unwrap();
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
    let text = redis("ports: ['6379:6379', '127.0.0.1:1:6379']")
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
