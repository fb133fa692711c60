//! How guard reads an application's file.

use crate::settings::{Settings, Storage};
use crate::{Application, Yaml, engine_file, variables};
use std::collections::BTreeSet;

/// A file with the service `app`, which has these keys, and the volume `data`.
fn parse(keys: &str, rest: &str) -> anyhow::Result<Application> {
    Application::parse(&format!(
        "services:\n  app: {{{keys}}}\n{rest}\nvolumes: {{data: }}\n"
    ))
}

fn refusal(keys: &str, rest: &str) -> String {
    format!("{:#}", parse(keys, rest).err().expect(keys))
}

#[test]
fn a_database_commits_on_fsync_only_if_it_syncs_before_it_answers() {
    use Storage::{Fsync, Write};
    let (postgres, mysql) = ("/var/lib/postgresql/data", "/var/lib/mysql");
    // The keys, the folder, the mode, whether it starts alone, and the numbers of faults and warnings.
    #[rustfmt::skip]
    let cases = [
        ("image: postgres:17", postgres, Fsync, Some(true), (0, 0)),
        ("image: 'r.example:5000/pgvector/pgvector:pg18'", "/var/lib/postgresql", Fsync, Some(true), (0, 0)),
        ("image: postgres, environment: {PGDATA: /db/17}", "/db", Fsync, Some(true), (0, 0)),
        ("image: postgres, environment: {PGDATA: /db}", postgres, Write, None, (1, 0)),
        ("image: postgres, environment: {PGDATA: $FOLDER}", postgres, Write, None, (1, 0)),
        ("image: postgres, command: -c synchronous_commit=off", postgres, Write, Some(true), (1, 0)),
        ("image: postgres, command: postgres -F", postgres, Write, Some(true), (1, 0)),
        ("image: postgres, environment: {POSTGRES_INITDB_ARGS: -c fsync=off}", postgres, Write, Some(true), (1, 0)),
        ("image: postgres, command: postgres -cfsync=off", postgres, Write, Some(true), (1, 0)),
        ("image: bitnami/postgresql, environment: {POSTGRESQL_FSYNC: 'off'}", "/bitnami/postgresql", Write, Some(true), (1, 0)),
        ("image: bitnami/postgresql, environment: {POSTGRESQL_EXTRA_FLAGS: -c fsync=off}", "/bitnami/postgresql", Write, Some(true), (1, 0)),
        ("image: postgres, command: -c config_file=/etc/own", postgres, Write, Some(true), (0, 0)),
        ("image: postgres, command: psql -U postgres", postgres, Write, None, (0, 1)),
        ("image: postgres, command: [sh, -c, 'exec docker-entrypoint.sh postgres']", "/other", Write, None, (1, 0)),
        ("image: postgres, command: /start.sh, ports: ['5000:5000']", postgres, Write, None, (2, 0)),
        ("image: postgres, depends_on: [other]", postgres, Fsync, Some(false), (0, 1)),
        ("image: mariadb", mysql, Write, Some(true), (0, 0)),
        ("image: mysql, command: --innodb_flush_log_at_trx_commit=2", mysql, Write, Some(true), (1, 0)),
        ("image: redis", "/data", Write, Some(false), (1, 0)),
        ("image: redis, command: redis-server --appendonly yes", "/data", Write, Some(false), (1, 0)),
        ("image: redis, command: --appendonly yes --appendfsync always --no-appendfsync-on-rewrite yes", "/data", Write, Some(false), (1, 0)),
        ("image: redis, command: redis-server /own --appendonly yes --appendfsync always", "/data", Write, Some(false), (0, 0)),
        ("image: redis, working_dir: /other, command: --appendonly yes --appendfsync always", "/data", Write, None, (1, 0)),
        ("image: redis, command: /run.sh --appendonly yes --appendfsync always", "/data", Write, None, (1, 0)),
        ("image: redis, command: redis-cli -h queue ping", "/data", Write, None, (0, 0)),
        ("image: valkey/valkey, command: [sh, -c, 'valkey-server --appendonly \"yes\" --appendfsync always']", "/data", Fsync, Some(false), (0, 0)),
        ("image: redis-insight", "/data", Write, None, (0, 0)),
    ];
    for (keys, folder, storage, alone, findings) in cases {
        let keys = format!("{keys}, volumes: ['data:{folder}']");
        let it = parse(&keys, "").unwrap();
        let found = (
            it.volumes[0].storage,
            it.databases.first().map(|it| it.starts_alone),
            (it.findings.faults.len(), it.findings.warnings.len()),
        );
        assert_eq!(
            found,
            (storage, alone, findings),
            "{keys}: {:?}",
            it.findings
        );
        let cache = parse(&keys, "x-synod: {caches: [app], unsafe: [open-database]}").unwrap();
        assert_eq!(cache.findings.faults, [""; 0], "{keys}");
    }
}

#[test]
fn a_configuration_file_keeps_commits_on_write_and_its_options_count() {
    let synced = "appendonly yes\\nappendfsync always\\ndir ./";
    for (keys, content, faults) in [
        ("image: postgres", "# fsync = off\\nwork_mem = 8MB", 0),
        ("image: postgres", "synchronous_commit = 'off' # faster", 1),
        ("image: postgres, command: -c fsync=on", "fsync=off", 0),
        (
            "image: mysql",
            "[mysqld]\\ninnodb-flush-log-at-trx-commit=0",
            1,
        ),
        ("image: redis, command: redis-server /etc/own", synced, 0),
        ("image: redis", synced, 1),
    ] {
        let mounts =
            "volumes: ['data:/var/lib', 'data:/data'], configs: [{source: own, target: /etc/own}]";
        let configs = format!("configs: {{own: {{content: \"{content}\"}}}}");
        let it = parse(&format!("{keys}, {mounts}"), &configs).unwrap();
        let found = (
            it.databases.len(),
            it.volumes[0].storage,
            it.findings.faults.len(),
        );
        assert_eq!(found, (1, Storage::Write, faults), "{keys}: {content}");
    }
}

#[test]
fn another_writer_or_a_setting_overrides_a_preset() {
    let keys = "image: postgres, volumes: ['data:/var/lib/postgresql/data']";
    for (rest, storage, databases) in [
        ("  other: {volumes: ['data:/x:ro']}", Storage::Fsync, 1),
        ("  other: {volumes: ['data:/x']}", Storage::Write, 1),
        ("x-synod: {volumes: {data: write}}", Storage::Write, 1),
        ("x-synod: {volumes: {data: local}}", Storage::Local, 0),
        ("x-synod: {presets: {app: none}}", Storage::Write, 0),
    ] {
        let it = parse(keys, rest).unwrap();
        assert_eq!(
            (it.volumes[0].storage, it.databases.len()),
            (storage, databases),
            "{rest}"
        );
    }
}

#[test]
fn ports_are_read_in_every_form() {
    let items = "['80:8080', '[::]:80:8080/tcp', '0.0.0.0:20000-20001:1-2', {published: 443, target: 8443}, 5432, '127.0.0.1:1:1', '127.0.0.1:2:2/udp']";
    let it = parse(&format!("ports: {items}"), "").unwrap();
    let found = Vec::from_iter(it.ports.iter().map(|it| (it.public, it.private, it.target)));
    assert_eq!(
        found,
        [
            (80, 20002, 8080),
            (20000, 20003, 1),
            (20001, 20004, 2),
            (443, 20005, 8443)
        ]
    );
    assert_eq!(it.findings.warnings.len(), 3);
    for (items, word) in [
        ("'53:53/udp'", "TCP"),
        ("'$PORT:80'", "literal"),
        ("'10.0.0.1:80:80'", "10.0.0.1"),
        ("'80-81:80'", "ranges"),
        ("'70000:80'", "65535"),
        ("'1-999:1-999'", "256"),
        ("'80:80', '80:81'", "already"),
    ] {
        assert!(
            refusal(&format!("ports: [{items}]"), "").contains(word),
            "{items}"
        );
    }
}

#[test]
fn settings_are_read_leniently_and_written_in_one_way() {
    let read = |text: &str| Settings::read(&Yaml::parse(text).unwrap()).unwrap();
    let typed = read(
        "x-synod: {Gateway_Domain: 'https://GW.example/', platforms: 'SEV_SNP, tdx', presets: {db: MariaDB}, volumes: {v: ' Local'}}",
    );
    let plain = "x-synod: {gateway-domain: gw.example, platforms: [dstack-amd-sev-snp, dstack-tdx], presets: {db: mysql}, volumes: {v: local}}";
    assert_eq!(typed, read(plain));
    assert_eq!(typed.to_yaml(), *Yaml::parse(plain).unwrap().get("x-synod"));
}

#[test]
fn no_setting_and_no_data_folder_is_ignored() {
    let mounted = "volumes: ['data:/data']";
    for (keys, rest, word) in [
        (mounted, "x-synod: {volume: {data: local}}", "volumes?"),
        (mounted, "x-synod: {volumes: {date: local}}", "data?"),
        (mounted, "x-synod: {volumes: [data]}", "map"),
        (mounted, "x-synod: {volumes: {data: fast}}", "fsync"),
        (mounted, "x-synod: {presets: {db: none}}", "app"),
        (mounted, "x-synod: {platforms: []}", "tdx"),
        (mounted, "x-synod: {caches: [apps]}", "app?"),
        (mounted, "x-synod: {unsafe: [no-volume]}", "no-volumes?"),
        (mounted, "x-synod: {own-tls: [1]}", "publishes"),
        ("ports: ['1:1']", "x-synod: {tls: 1, own-tls: 1}", "both"),
        (mounted, "x-synod: {gateway-domain: $DOMAIN}", "literal"),
        (mounted, "x-synod: {gateway-domain: a/b}", "domain"),
        (mounted, "x-synod: {adopt: data, Adopt: data}", "twice"),
        (
            mounted,
            "x-synod: {adopt: data, volumes: {data: local}}",
            "local",
        ),
        (mounted, "x_synod: {}", "x-synod"),
        ("x-synod: {}", "", "top level"),
        ("volumes: [/data]", "", "protected"),
        ("volumes: ['./data:/data']", "", "protected"),
        ("volumes: ['other:/data']", "", "declared"),
        (
            "volumes: [{source: ../x/y, type: volume, target: /data}]",
            "",
            "protected",
        ),
        ("volumes: ['x/../y:/data']", "", "name"),
    ] {
        let found = refusal(keys, rest);
        assert!(found.contains(word), "{keys} {rest}: {found}");
    }
}

#[test]
fn the_engine_gets_the_users_services_with_guards_folders_and_ports() {
    let keys = "user: 010, command: [a, $$b, $C], ports: ['80:81', 82], volumes: ['data:/data:ro', '/etc/x:/x:ro', '/run/dstack.sock:/s']";
    let it = parse(keys, "x-synod: {}").unwrap();
    let expected = "
name: dstack
services:
  app:
    user: 010
    command: [a, $$b, $C]
    ports: ['127.0.0.1:20000:81']
    volumes:
      - {type: volume, source: data, target: /data, read_only: true, volume: {nocopy: true}}
      - {type: bind, source: /synod/guest/0, target: /x, read_only: true}
      - {type: bind, source: /var/run/dstack.sock, target: /s}
volumes:
  data: {driver_opts: {type: none, o: bind, device: /synod/data/synod-application/volumes/data}}";
    assert_eq!(
        engine_file(&it, &BTreeSet::new(), [127, 0, 0, 1].into()),
        Yaml::parse(expected).unwrap()
    );
    let first_start = engine_file(
        &it,
        &BTreeSet::from(["data".to_owned()]),
        [127, 0, 0, 1].into(),
    );
    assert!(!first_start.to_string().contains("nocopy"));
}

#[test]
fn the_file_needs_only_the_variables_that_guard_cannot_supply() {
    let keys = "environment: [A, B=$C, D=$$E, F=$DSTACK_APP_ID, G=$DSTACK_APP_DOMAIN]";
    let names = |rest| Vec::from_iter(parse(keys, rest).unwrap().variables).join(" ");
    assert_eq!(
        names("secrets: {key: {environment: KEY}}"),
        "A C DSTACK_GATEWAY_DOMAIN KEY"
    );
    assert_eq!(names("x-synod: {gateway-domain: gw.example}"), "A C");
    assert!(
        variables::supplied("ab", Some("gw.example"))
            .contains(&(variables::APP_DOMAIN, "ab.gw.example".to_owned()))
    );
}

#[test]
fn behind_a_gate_only_a_database_that_syncs_lets_output_pass_its_other_writes() {
    use crate::CommitMode::{Fsync, Reply, Write};
    use crate::Waits::{Call, Nothing, Output};
    let file = "services:
  db: {image: postgres, volumes: ['db:/var/lib/postgresql/data']}
  web: {image: web, volumes: ['fast:/a', 'keys:/b', 'plain:/c']}
volumes: {db: , fast: , keys: , plain: }
x-synod: {volumes: {fast: fsync, keys: write}}";
    let it = Application::parse(file).unwrap();
    for (mode, expected) in [
        (Write, [Nothing, Nothing, Call, Call]),
        (Fsync, [Nothing, Output, Call, Output]),
        (Reply, [Nothing, Output, Output, Output]),
    ] {
        let found = it
            .volumes
            .iter()
            .filter_map(|volume| it.waits_for(volume, mode));
        assert_eq!(Vec::from_iter(found), expected, "{mode:?}");
    }
}

#[test]
fn only_a_mount_that_takes_output_leads_around_the_gate() {
    for (mount, is_open) in [
        ("/etc/localtime:/etc/localtime:ro", false),
        ("/var/run/dstack.sock:/var/run/dstack.sock", false),
        ("/var/run/tappd.sock:/var/run/tappd.sock:ro", true),
        ("/srv/out:/out", true),
    ] {
        let file = format!("services: {{web: {{image: web, volumes: ['{mount}']}}}}");
        let way = Application::parse(&file).unwrap().way_around_gate();
        assert_eq!(way.is_some(), is_open, "{mount}");
    }
}
