//! A whole application: what the command writes, and what the audit says about edits of either file.

use super::*;
use synod_compose::Application;

/// It has every image. Those of the databases have their usual VOLUME.
pub(super) fn docker(image: &str) -> Option<Value> {
    let name = image.split([':', '@']).next()?;
    let volumes = match name {
        "postgres" => json!({ "/var/lib/postgresql/data": {} }),
        "redis" | "store" => json!({ "/data": {} }),
        _ => Value::Null,
    };
    let program = match name {
        "postgres" => name.to_owned(),
        "mysql" => "mysqld".to_owned(),
        "mongo" => "mongod".to_owned(),
        _ => format!("{name}-server"),
    };
    Some(
        json!({ "RepoDigests": [format!("{name}@sha256:{DIGEST}")], "Config": { "Cmd": [program], "WorkingDir": "/data", "Volumes": volumes } }),
    )
}

pub(super) fn make_after(previous: &Yaml, text: &str, words: &[&str]) -> Result<Protected> {
    let options = Options {
        dir: None,
        ..options(words)
    };
    protect(&options, text, previous, &docker)
}

pub(super) fn make(text: &str) -> Result<Protected> {
    make_after(&Yaml::Null, text, &[])
}

fn guard(made: &Protected) -> Client {
    let file = Yaml::parse(&made.yaml).unwrap();
    Client::read(Kind::Guard, file.get("services").get(outer::SERVICE)).unwrap()
}

pub(super) fn inner(made: &Protected) -> Application {
    Application::parse(guard(made).value("compose").unwrap()).unwrap()
}

fn shop() -> String {
    write_dotenv("POSTGRES_PASSWORD=tulip");
    std::fs::read_to_string(examples().join("shop/compose.yaml")).unwrap()
}

#[test]
fn the_shop_keeps_its_services_and_gets_the_nodes_protections() {
    assert!(make(&shop()).unwrap().warnings[0].contains("quota"));
    let made = make_after(&Yaml::Null, &shop(), &["--bucket=https://s3.example/b"]).unwrap();
    assert_eq!(made.warnings, [""; 0]);
    let mut shown = compose::audited(&made.json, KMS).unwrap();
    shown.retain(|it| !it.starts_with("unaudited: env-"));
    assert!(
        matches!(&shown[..], [access] if access.starts_with("owner-access: none")),
        "{shown:?}"
    );
    assert_eq!(
        compose::variables_of(&made.json),
        compose::Variables::Authenticated
    );
    let keys: Value = serde_json::from_str(&made.json).unwrap();
    assert_eq!(keys["requirements"], json!({ "platforms": ["dstack-tdx"] }));
    assert_eq!(keys["pre_launch_script"], "");
    let allowed = keys["allowed_envs"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(Value::as_str);
    assert_eq!(
        Vec::from_iter(allowed.filter(|it| !it.starts_with("SYNOD_"))),
        [
            "DSTACK_DOCKER_PASSWORD",
            "DSTACK_DOCKER_REGISTRY",
            "DSTACK_DOCKER_USERNAME"
        ]
    );

    let (original, inner) = (Yaml::parse(&shop()).unwrap(), inner(&made));
    assert_eq!(inner.file.get("configs"), original.get("configs"));
    for (name, service) in original.get("services").entries() {
        let kept = service
            .entries()
            .iter()
            .filter(|it| !["build", "environment", "image"].contains(&it.0.as_str()));
        kept.for_each(|(key, value)| {
            assert_eq!(inner.file.get("services").get(name).get(key), value)
        });
    }
    let modes = inner
        .volumes
        .iter()
        .map(|it| (it.name.as_str(), it.storage.name()));
    assert_eq!(
        Vec::from_iter(modes),
        [("db", "fsync"), ("queue", "fsync"), ("uploads", "write")]
    );
    let previous = Yaml::parse(&made.yaml).unwrap();
    let again = make_after(&previous, &shop(), &[]).unwrap();
    assert_eq!((again.json, again.warnings), (made.json, Vec::new()));
}

#[test]
fn every_data_folder_becomes_a_volume() {
    let made = make("
services:
  a:
    image: ${IMAGE:-store:8}
    volumes: ['${DATA:-./files}:/files', /cache, '/srv/x:/x', '/etc/localtime:/etc/localtime:ro', 'old:/old', 'fast:/fast']
  b:
    image: web
    volumes: [{type: bind, source: ./files/, target: /files, read_only: true}]
  debug: {image: web, profiles: [debug], volumes: ['traces:/traces']}
volumes:
  traces:
  old: {name: older}
  fast: {driver_opts: {type: tmpfs, device: tmpfs, o: size=1m}}").unwrap();
    let inner = inner(&made);
    let names = Vec::from_iter(inner.volumes.iter().map(|it| it.name.as_str()));
    assert_eq!(
        names,
        ["a-cache", "a-data", "bind-files", "bind-srv-x", "old"]
    );
    let services = inner.file.get("services");
    assert_eq!(
        services.get("b").get("volumes").scalars(),
        ["bind-files:/files:ro"]
    );
    assert_eq!(services.get("a").get("tmpfs").scalars(), ["/fast:size=1m"]);
    assert!(services.get("debug").is_null());
    assert!(made.yaml.contains("- /etc/localtime:/synod/guest/0:ro\n"));
    assert_eq!(
        compose::variables_of(&made.json),
        compose::Variables::Unknown
    );
}

#[test]
fn data_that_would_be_lost_is_refused_unless_the_file_accepts_that() {
    let local = make(&(shop() + "  volumes: {uploads: local}\n")).unwrap();
    let on_guest = file("volumes: ['/usr/local/data:/other']") + "x-synod:\n";
    for (previous, text, risk) in [
        ("", on_guest, "unprotected-data"),
        (
            "",
            file("").replace("store", "web") + "x-synod:\n",
            "no-volumes",
        ),
        (&local.yaml, shop(), "empty-volumes"),
    ] {
        let previous = Yaml::parse(previous).unwrap();
        let why = make_after(&previous, &text, &[]).err().expect(risk);
        assert!(
            format!("{why:#}").contains(&format!("unsafe: [{risk}]")),
            "{why:#}"
        );
        let made = make_after(&previous, &format!("{text}  unsafe: [{risk}]\n"), &[]).unwrap();
        assert!(
            made.summary
                .iter()
                .any(|it| it.starts_with("UNSAFE") && it.ends_with(risk))
        );
        // `synod verify` prints these lines.
        let shown = compose::audited(&made.json, KMS).unwrap();
        assert_eq!(shown[0], format!("x-synod: {risk}"));
    }
    for (text, cause) in [
        (file("") + "volumes: {forgotten: }", "forgotten"),
        (
            file("volumes: ['old:/old']") + "volumes: {old: {external: true}}",
            "external",
        ),
    ] {
        assert!(format!("{:#}", make(&text).err().expect(cause)).contains(cause));
    }
}

#[test]
fn a_volume_that_only_an_override_file_mounts_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let options = Options {
        file: folder.path().join("compose.yaml").display().to_string(),
        dir: None,
        ..options(&[])
    };
    let text = file("volumes: ['data:/data']") + "volumes: {data: }";
    for (service, mount, is_refused) in [
        ("app", "uploads:/uploads", true),
        ("app", "other:/data", false),
        ("app", "./src:/src", true),
        ("app", "./src:/src:ro", false),
        ("app", "${DATA:-./data}:/data", false),
        ("debugger", "traces:/traces", false),
    ] {
        let extra = format!("services: {{{service}: {{volumes: !override ['{mount}']}}}}");
        std::fs::write(folder.path().join("compose.override.yaml"), extra).unwrap();
        let why = protect(&options, &text, &Yaml::Null, &docker).err();
        let names_file = why.map(|it| format!("{it:#}").contains("compose.override.yaml"));
        assert_eq!(names_file, is_refused.then_some(true), "{mount}");
    }
}

#[test]
fn a_service_that_could_bypass_guard_or_run_the_hosts_code_is_refused() {
    for (lines, word) in [
        ("privileged: true", "privileged"),
        ("cap_add: [cap_sys_admin]", "cap_sys_admin"),
        ("devices: ['/dev/vdb:/dev/vdb']", "/dev/vdb"),
        ("network_mode: host", "`ports`"),
        ("pid: host", "pid"),
        ("runtime: nvidia", "--dir"),
        ("volumes: ['/var/run/docker.sock:/s:ro']", "docker.sock"),
        ("volumes: ['/:/host']", "control the guest"),
        ("volumes: ['/run/systemd:/s:ro']", "control the guest"),
        ("volumes: ['/tapp:/t']", "control the guest"),
        ("pre_stop: [{command: [a], privileged: true}]", "pre_stop"),
        ("volumes: ['/opt/a.conf:/etc/a.conf']", "does not exist"),
        (
            "volumes: ['./nginx.conf:/etc/nginx/nginx.conf']",
            "does not exist",
        ),
        ("volumes: ['./site:/site:ro']", "does not exist"),
        ("volumes: ['$DATA:/data']", "literal"),
        ("volumes: ['./a-b:/a', './a/b:/b']", "taken"),
        (
            "entrypoint: [/synod, guard, --dir=/data, --, run]",
            "already runs Synod",
        ),
        (
            "command: [a, '${SYNOD_VARIABLES_SECRET:-}']",
            "belong to guard",
        ),
        ("command: [a, '${LD_PRELOAD:-}']", "LD_PRELOAD"),
        ("env_file: web.env", "web.env"),
        ("volumes: {data: /data}", "list"),
        ("volumes: [{data: /data}]", "without a space"),
        ("depends_on: [missing]", "missing"),
        ("environment: {A: $DSTACK_DOCKER_PASSWORD}", "no service"),
        ("ports: ['9180:80']", "--health"),
        ("ports: ['8089-8091:79-81']", "8090"),
    ] {
        let found = format!("{:#}", make(&file(lines)).err().expect(lines));
        assert!(found.contains(word), "{lines}: {found}");
    }
}

#[test]
fn the_audit_notices_an_edit_of_either_file() {
    let made = make(&(shop() + "  platforms: [sev-snp]\n")).unwrap();
    compose::audited(&made.json, KMS).unwrap();
    let pinned = format!("nginx:1.28@sha256:{DIGEST}");
    for (old, new) in [
        ("privileged: true", "privileged: true\\n    pid: host"),
        ("synod-cache:/synod/data", "/tmp:/synod/data"),
        ("--dir=/synod/data", "--dir=/synod"),
        ("- --replicate", "- --replicate\\n      - --import=/old"),
        ("8000:8000", "8000:20000"),
        ("198.19.64.0/18", "172.18.0.0/16"),
        ("DSTACK_DOCKER_PASSWORD: null", "DOCKER_HOST: null"),
        ("image: docker:29-dind@", "image: other@"),
        (&pinned, "nginx:1.28"),
        (
            "            restart: always",
            "            privileged: true",
        ),
        ("uploads:/uploads:ro", "/var/lib/docker:/uploads:ro"),
        (
            "          uploads: null",
            "          uploads: {driver_opts: {device: /}}",
        ),
        (
            "[\"dstack-amd-sev-snp\"]",
            "[\"dstack-amd-sev-snp\",\"dstack-tdx\"]",
        ),
        (
            "\"pre_launch_script\":\"\"",
            "\"pre_launch_script\":\"true\"",
        ),
    ] {
        assert!(made.json.contains(old), "{old}");
        assert!(
            compose::audited(&made.json.replacen(old, new, 1), KMS).is_err(),
            "{new}"
        );
    }
    let with_health = made.json.replace(
        "\"requirements\":{",
        "\"requirements\":{\"health_status_file\":\"/run/health\",",
    );
    compose::audited(&with_health, KMS).unwrap();
}

#[test]
fn a_folder_of_dir_moves_into_its_volume_under_the_same_counter() {
    let single = Options {
        service: Some("db".to_owned()),
        dir: Some("/var/lib/postgresql/data".to_owned()),
        ..options(&[])
    };
    let text = shop().replace("${DSTACK_APP_DOMAIN}", "''")
        + "  unsafe: [open-variables, empty-volumes]\n";
    let partly =
        text.replace("unsafe: [", "unsafe: [unprotected-data, ") + "  presets: {db: postgres}\n";
    let before = protect(&single, &partly, &Yaml::Null, &docker).unwrap();
    assert!(
        before
            .warnings
            .iter()
            .any(|it| it.starts_with("proxy, web, worker would also run"))
    );
    let mut previous = Yaml::parse(&before.yaml).unwrap();

    let other = make_after(&previous, &text, &["--counter=new"]).unwrap();
    assert_eq!(inner(&other).settings.adopt, None);
    let error = make_after(&previous, &shop(), &[]).err().unwrap();
    assert!(format!("{error:#}").contains("without their files: queue, uploads."));
    for _ in 0..2 {
        let made = make_after(&previous, &text, &[]).unwrap();
        assert_eq!(guard(&made).value("counter"), Some("db"));
        assert_eq!(inner(&made).settings.adopt.as_deref(), Some("db"));
        previous = Yaml::parse(&made.yaml).unwrap();
    }
    assert!(protect(&single, &partly, &previous, &docker).is_err());
    let renamed = text
        .replace("\"uploads:", "\"files:")
        .replace("  uploads:", "  files:");
    let error = make_after(&previous, &renamed, &[]).err().unwrap();
    assert!(format!("{error:#}").contains("volume uploads"));
    let wrong = text.clone() + "  adopt: uploads\n";
    let error = make_after(&Yaml::parse(&before.yaml).unwrap(), &wrong, &[])
        .err()
        .unwrap();
    assert!(format!("{error:#}").contains("would start empty"));
}

#[test]
fn a_preset_follows_the_folder_that_the_server_really_uses() {
    for (lines, volume) in [
        (
            "image: redis:8\n    command: redis-server --dir /b",
            Some("b"),
        ),
        ("image: mysql:9\n    command: [--datadir=/b/x]", Some("b")),
        ("image: mysql:9\n    command: [--datadir=/other]", None),
        ("image: postgres:17\n    command: postgres -D /b", Some("b")),
        (
            "image: postgres:17\n    environment: {PGDATA: '${FOLDER:-/b}'}",
            None,
        ),
    ] {
        let made = make(&format!(
            "services:\n  db:\n    {lines}\n    volumes: ['b:/b']\nvolumes: {{b: }}"
        ));
        match volume {
            Some(name) => assert_eq!(inner(&made.unwrap()).databases[0].volume, name),
            None => assert!(format!("{:#}", made.err().expect(lines)).contains("no volume")),
        }
    }
}

#[test]
fn guard_ends_tls_only_on_published_ports_without_a_plain_twin() {
    let with = |ports: &str| {
        make(&format!(
            "{}\nx-synod: {{tls: 5432}}",
            file(&format!("ports: [{ports}]"))
        ))
    };
    assert_eq!(
        inner(&with("'5432:80'").unwrap()).settings.tls,
        [5432].into()
    );
    for ports in ["'5433:80'", "'5432:80', '5433:80'"] {
        assert!(
            format!("{:#}", with(ports).err().unwrap()).contains("tls"),
            "{ports}"
        );
    }
}

fn mode(earlier: &Yaml, settings: &str, words: &[&str]) -> Result<String, String> {
    let made = make_after(earlier, &(shop() + settings), words).map_err(|it| format!("{it:#}"))?;
    Ok(guard(&made).value("commit-on").unwrap().to_owned())
}

#[test]
fn a_new_application_commits_on_fsync_unless_a_service_can_bypass_the_gate() {
    let (local, reply) = ("  volumes: {uploads: local}\n", "  commit-on: Reply\n");
    let mode = |settings: &str, words| mode(&Yaml::Null, settings, words);
    assert_eq!(mode("", &[]).unwrap(), "fsync");
    assert_eq!(mode(reply, &[]).unwrap(), "reply");
    assert_eq!(mode("", &["--commit-on=reply"]).unwrap(), "reply");
    assert_eq!(mode(local, &[]).unwrap(), "write");
    let refused = mode(&format!("{local}{reply}"), &[]).unwrap_err();
    assert!(refused.contains("the local volume uploads"), "{refused}");
    assert!(mode(reply, &["--commit-on=write"]).is_err());
}

#[test]
fn a_deployed_application_keeps_its_mode_until_its_file_names_another() {
    let strict = make(&(shop() + "  commit-on: write\n")).unwrap().yaml;
    // Release 0.5.0 named no mode.
    let unnamed = strict.replace("      - --commit-on=write\n", "");
    assert_ne!(strict, unnamed);
    for earlier in [strict, unnamed].map(|it| Yaml::parse(&it).unwrap()) {
        assert_eq!(mode(&earlier, "", &[]).unwrap(), "write");
        assert_eq!(
            mode(&earlier, "  commit-on: fsync\n", &[]).unwrap(),
            "fsync"
        );
    }
}
