//! Tests of the settings file combined with command-line options.

use super::file::FILE_BYTES_MAX;
use super::*;
use clap::Parser as _;
use dstack_simulator::{EventLog, KeyProvider, MrConfigId, hardware::Fault};

const ROOT: &str = "d6e88992cdeeee35fe70b5db61ab66cdb191fb9b6ec9313757ef162dd7214d5d";

struct Place(tempfile::TempDir);

impl Place {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Builds the plan from this settings file and these options.
    fn plan(&self, file: impl AsRef<[u8]>, options: &[&str]) -> anyhow::Result<Plan> {
        std::fs::write(self.path("world.toml"), file).unwrap();
        let config = self.path("world.toml");
        let arguments = ["simulator", "--config", config.to_str().unwrap()];
        plan(arguments.iter().chain(options))
    }

    fn fault(&self, file: &str, options: &[&str]) -> String {
        match self.plan(file, options) {
            Ok(_) => panic!("accepted: {file} {options:?}"),
            Err(error) => format!("{error:#}"),
        }
    }
}

fn plan<'a>(arguments: impl Iterator<Item = &'a &'a str>) -> anyhow::Result<Plan> {
    Plan::new(Options::try_parse_from(arguments)?)
}

fn sockets(plan: &Plan) -> Vec<(&Path, Option<&Path>)> {
    plan.instances
        .iter()
        .map(|instance| (instance.socket.as_path(), instance.tappd.as_deref()))
        .collect()
}

#[test]
fn both_sockets_default_to_the_working_directory() {
    let here = plan(["simulator"].iter()).unwrap();
    let found = (Path::new("./dstack.sock"), Some(Path::new("./tappd.sock")));
    assert_eq!(sockets(&here), [found]);
    assert!(here.instances[0].http.is_none() && here.warning.is_none());
    assert_eq!(here.instances[0].traits, Traits::default());
    let fault = plan(["simulator", "--instances", "2"].iter())
        .err()
        .unwrap();
    assert!(fault.to_string().contains("add --dir"), "{fault}");
}

#[test]
fn each_instance_gets_a_socket_and_an_optional_tappd_socket() {
    let three = plan(["simulator", "--dir", "d", "--instances", "3"].iter()).unwrap();
    assert_eq!(sockets(&three)[2], (Path::new("d/node3.sock"), None));
    let one = plan(["simulator", "--dir", "d", "--tappd"].iter()).unwrap();
    let found = (
        Path::new("d/node1.sock"),
        Some(Path::new("d/node1.tappd.sock")),
    );
    assert_eq!(sockets(&one), [found]);
    let exact = plan(["simulator", "--socket", "d/x.sock", "--tappd"].iter()).unwrap();
    let found = (Path::new("d/x.sock"), Some(Path::new("d/tappd.sock")));
    assert_eq!(sockets(&exact), [found]);
}

#[test]
fn file_settings_are_applied_with_paths_relative_to_the_file() {
    let place = Place::new();
    std::fs::write(place.path("app.json"), r#"{"name":"a","kms_enabled":true}"#).unwrap();
    let link = "11".repeat(65);
    let text = format!(
        r#"
        seed = "0x{seed}"
        app_id = "{app}"
        compose = "app.json"
        key_provider = "kms"
        os_image_hash = "{seed}"
        mr_config_id = 2
        fault = "revoked-pck"
        write_collateral = "collateral"
        dir = "sockets"
        tappd = true
        http = "127.0.0.1:8090"
        instances = 2
        instance_seeds = ["{first}"]
        [app_keys]
        root = "{ROOT}"
        link = "{link}"
        [app_ca]
        certificates = "c"
        key = "k"
        [traits]
        event_log = "full"
        quote_time_ms = 200
        quote_fails_every = 3
        drop_every = 2
        "#,
        seed = "22".repeat(32),
        app = "33".repeat(20),
        first = "44".repeat(32),
    );
    let plan = place.plan(&text, &[]).unwrap();
    assert_eq!(plan.spec.seed, [0x22; 32]);
    assert_eq!(plan.spec.app_id, Some([0x33; 20]));
    assert!(plan.spec.compose.contains("kms_enabled"));
    assert_eq!(plan.spec.os_image_hash, Some([0x22; 32]));
    assert_eq!(plan.spec.mr_config_id, MrConfigId::V2);
    assert_eq!(plan.spec.fault, Some(Fault::RevokedPck));
    assert_eq!(plan.write_collateral, Some(place.path("collateral")));
    let keys = plan.spec.app_keys.unwrap();
    assert_eq!(hex::encode(*keys.root), ROOT);
    assert_eq!(keys.link, [0x11; 65]);
    let ca = plan.spec.app_ca.unwrap();
    assert_eq!((&*ca.certificates, &**ca.key), ("c", "k"));

    let [first, second] = &plan.instances[..] else {
        panic!("two instances");
    };
    assert_eq!(first.socket, place.path("sockets/node1.sock"));
    assert_eq!(second.tappd, Some(place.path("sockets/node2.tappd.sock")));
    assert_eq!(
        (first.http.map(|a| a.port()), second.http),
        (Some(8090), None)
    );
    assert_eq!(first.seed, [0x44; 32]);
    assert_eq!(second.seed, instance_seed(&[0x22; 32], 2));
    let habits = Traits {
        event_log: EventLog::Full,
        quote_time: Duration::from_millis(200),
        quote_fails_every: 3,
        drop_every: 2,
    };
    assert_eq!((&first.traits, &second.traits), (&habits, &habits));
}

#[test]
fn an_option_wins_over_the_file() {
    let place = Place::new();
    let file = r#"
        key_provider = "tpm"
        mr_config_id = 2
        fault = "revoked-pck"
        write_collateral = "a"
        socket = "x.sock"
        [traits]
        event_log = "full"
        drop_every = 2
    "#;
    let seed = "55".repeat(32);
    let options = [
        "--key-provider",
        "local",
        "--mr-config-id",
        "1",
        "--fault",
        "debug-td",
        "--write-collateral",
        "b",
        "--dir",
        "d",
        "--event-log",
        "stripped",
        "--drop-every",
        "0",
        "--instance-seed",
        &seed,
        "--instance-seed",
        ROOT,
    ];
    let plan = place.plan(file, &options).unwrap();
    assert_eq!(plan.spec.key_provider, KeyProvider::Local);
    assert_eq!(plan.spec.mr_config_id, MrConfigId::V1);
    assert_eq!(plan.spec.fault, Some(Fault::DebugTd));
    assert_eq!(plan.write_collateral, Some("b".into()));
    assert_eq!(plan.instances.len(), 2, "as many as there are seeds");
    assert_eq!(plan.instances[0].socket, Path::new("d/node1.sock"));
    assert_eq!(plan.instances[0].seed, [0x55; 32]);
    assert_eq!(plan.instances[0].traits, Traits::default());
}

#[test]
fn file_errors_name_the_line_and_never_print_secrets() {
    let place = Place::new();
    for (file, words) in [
        (
            "\nsed = \"00\"",
            vec!["world.toml", "line 2", "`sed`", "did you mean `seed`"],
        ),
        (
            "[traits]\ndrop = 1",
            vec!["line 2", "`drop`", "`drop_every`"],
        ),
        ("instances = \"three\"", vec!["line 1", "`instances`"]),
        ("instances = [1]", vec!["line 1", "one value"]),
        ("traits = 1", vec!["line 1", "[traits]"]),
        ("tappd = 'maybe'", vec!["line 1", "true or false"]),
        (
            "key_provider = 'kms'\nKey-Provider = 'tpm'",
            vec!["line 1", "line 2", "same setting"],
        ),
        (
            "seed = \"00ff\"",
            vec!["line 1", "64 hex digits", "4 characters"],
        ),
        (
            "[app_keys]\nroot = \"secret\"",
            vec!["line 2", "64 hex digits"],
        ),
        (
            "[app_keys]\nlink = \"00\"",
            vec!["line 2", "130 hex digits"],
        ),
        ("[app_keys]\nlnk = 0", vec!["line 2", "`lnk`", "`link`"]),
        ("[app_keys]", vec!["line 1", "`root` is missing"]),
        (
            "key_provider = \"sgx\"",
            vec!["line 1", "`key_provider`", "kms, local"],
        ),
        ("\n\nx =", vec!["line 3"]),
        (
            "instances = 65",
            vec!["1 to 64 instances", "`instances`", "65"],
        ),
        ("instances = 0", vec!["1 to 64 instances"]),
        ("mr_config_id = 3", vec!["`mr_config_id`", "1 or 2", "3"]),
        ("dir = \"a\"\nsocket = \"b\"", vec!["both dir and socket"]),
        (
            "[traits]\nquote_time_ms = 600001",
            vec!["`quote_time_ms`", "600000", "600001"],
        ),
        ("instances = 2", vec!["--dir DIR", "dir in the file"]),
        (
            "http = \"8090\"",
            vec!["line 1", "IP:PORT, such as 127.0.0.1:8090", "`http`"],
        ),
        (
            "compose = \"absent.json\"",
            vec!["compose file", "absent.json"],
        ),
        (
            "http = \"192.0.2.1:80\"",
            vec!["loopback", "http in the file", "--insecure-public-http"],
        ),
    ] {
        let fault = place.fault(file, &[]);
        assert!(
            words.iter().all(|word| fault.contains(word)),
            "{file}: {fault}"
        );
        assert!(!fault.contains("secret"), "{fault}");
    }
}

#[test]
fn an_oversized_file_is_rejected() {
    let place = Place::new();
    let large = format!("# {}", "x".repeat(FILE_BYTES_MAX as usize));
    assert!(place.fault(&large, &[]).contains("at most 1048576 bytes"));
}

#[test]
fn a_link_needs_the_app_id_that_it_was_made_for() {
    let place = Place::new();
    let file = format!(
        "[app_keys]\nroot = \"{ROOT}\"\nlink = \"{}\"",
        "11".repeat(65)
    );
    let fault = place.fault(&file, &[]);
    for word in ["app_id (--app-id)", "link", "made for"] {
        assert!(fault.contains(word), "{fault}");
    }
    let app_id = "33".repeat(20);
    assert!(place.plan(&file, &["--app-id", &app_id]).is_ok());
    let alone = format!("[app_keys]\nroot = \"{ROOT}\"");
    assert!(
        place.plan(&alone, &[]).is_ok(),
        "the own KMS root signs for the own app id"
    );
}

#[test]
fn socket_directory_comes_from_the_option_or_the_file() {
    let place = Place::new();
    let of_file = place.plan("dir = \"d\"", &[]).unwrap();
    assert_eq!(of_file.dir, Some(place.path("d")));
    let of_option = place.plan("dir = \"d\"", &["--dir", "e"]).unwrap();
    assert_eq!(of_option.dir, Some(PathBuf::from("e")));
    let exact = place.plan("dir = \"d\"", &["--socket", "x.sock"]).unwrap();
    assert_eq!(exact.dir, None, "somebody else's directory");
}

#[test]
fn one_seed_for_two_instances_or_more_seeds_than_instances_are_refused() {
    let place = Place::new();
    let seed = "00".repeat(32);
    let twice = format!("dir = \"d\"\ninstance_seeds = [\"{seed}\", \"{seed}\"]");
    assert!(place.fault(&twice, &[]).contains("same seed"));
    let more = place.fault(&twice, &["--instances", "1"]);
    assert!(more.contains("seeds (2)"), "{more}");
}

#[test]
fn key_provider_defaults_to_that_of_the_compose_file() {
    let place = Place::new();
    for (text, provider) in [
        ("{}", KeyProvider::None),
        (r#"{"kms_enabled":true}"#, KeyProvider::Kms),
        (r#"{"key_provider":"tpm"}"#, KeyProvider::Tpm),
    ] {
        std::fs::write(place.path("app.json"), text).unwrap();
        let plan = place.plan("compose = \"app.json\"", &[]).unwrap();
        assert_eq!(plan.spec.key_provider, provider, "{text}");
    }
    std::fs::write(place.path("app.json"), "[]").unwrap();
    let fault = place.fault("compose = \"app.json\"", &[]);
    assert!(
        fault.contains("app.json") && fault.contains("JSON object"),
        "{fault}"
    );
}

#[test]
fn public_address_needs_opt_in_and_causes_a_warning() {
    let everywhere = "0.0.0.0:8090".parse().unwrap();
    let fault = public(everywhere, false).unwrap_err().to_string();
    assert!(fault.contains("--insecure-public-http") && fault.contains("0.0.0.0:8090"));
    let warning = public(everywhere, true).unwrap().unwrap();
    assert!(warning.contains("WARNING") && warning.contains("every key"));
    for loopback in ["127.0.0.1:1", "127.3.2.1:1", "[::1]:1"] {
        assert_eq!(public(loopback.parse().unwrap(), false).unwrap(), None);
    }
}

#[test]
fn host_settings_come_from_the_file_and_options_override_them() {
    let place = Place::new();
    let default = place.plan("", &[]).unwrap();
    assert_eq!(
        (default.host, default.tcb_update_date),
        (HostVersion::V0_5, None)
    );

    let file =
        "dstack_version = '0.6'\nmrtd = ['two-pass']\ntcb_update_date = 5\ntcb_rollout_at = 6";
    let plan = place.plan(file, &[]).unwrap();
    assert_eq!(
        (plan.host, plan.mrtds),
        (HostVersion::V0_6, vec![Mrtd::TwoPass])
    );
    assert_eq!(
        (plan.tcb_update_date, plan.tcb_rollout_at),
        (Some(5), Some(6))
    );

    let options = ["--mrtd", "single-pass,two-pass", "--tcb-rollout-at", "0"];
    let plan = place.plan(file, &options).unwrap();
    assert_eq!(plan.mrtds, [Mrtd::SinglePass, Mrtd::TwoPass]);
    assert_eq!(plan.tcb_rollout_at, Some(0));
}

#[test]
fn host_settings_that_would_have_no_effect_are_errors() {
    let place = Place::new();
    let image = format!("dstack_version = '0.6'\nos_image_hash = '{ROOT}'");
    for (file, advice) in [
        ("dstack_version = '0.7'", "0.5 or 0.6"),
        ("mrtd = ['one-pass']", "single-pass or two-pass"),
        ("mrtd = ['two-pass']", "--dstack-version 0.6"),
        ("dstack_version = '0.6'\nmr_config_id = 2", "--mr-config-id"),
        (&image, "--os-image-hash"),
        ("tcb_rollout_at = 0", "--tcb-update-date"),
    ] {
        let error = place.fault(file, &[]);
        assert!(error.contains(advice), "{file}: {error}");
    }
}

#[test]
fn the_file_is_read_in_any_common_encoding_and_spelling() {
    let place = Place::new();
    let text = "Dir = 'd'\r\ninstances = '2'\r\ntappd = 1\r\nkey-provider = ' TPM '\r\nfault = 'Revoked_PCK'\r\n\
        dstack-version = 0.6\r\nmrtd = 'Two_Pass, single-pass'\r\nhttp = 'localhost:8090'\r\n\
        [Traits]\r\nevent-log = 'FULL'\r\nquote-time-ms = '2s'\r\ndrop_every = 0o10\r\n";
    let marked = format!("\u{feff}{text}");
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [Vec::from(text), marked.into_bytes(), utf16] {
        let plan = place.plan(bytes, &[]).unwrap();
        assert_eq!(
            plan.instances[1].tappd,
            Some(place.path("d/node2.tappd.sock"))
        );
        assert_eq!(plan.instances[0].http, Some(([127, 0, 0, 1], 8090).into()));
        assert_eq!(plan.spec.key_provider, KeyProvider::Tpm);
        assert_eq!(plan.spec.fault, Some(Fault::RevokedPck));
        assert_eq!(plan.host, HostVersion::V0_6);
        assert_eq!(plan.mrtds, [Mrtd::TwoPass, Mrtd::SinglePass]);
        let traits = Traits {
            event_log: EventLog::Full,
            quote_time: Duration::from_secs(2),
            quote_fails_every: 0,
            drop_every: 8,
        };
        assert_eq!(plan.instances[0].traits, traits);
    }
}

#[test]
fn options_accept_quotes_letter_case_and_units() {
    let app_id = format!(" 0X{} ", "AB".repeat(20));
    let options = [
        ["--key-provider", "'Local'"],
        ["--fault", "DEBUG_TD"],
        ["--quote-time-ms", "0.2s"],
        ["--drop-every", " 3 "],
        ["--app-id", &app_id],
    ];
    let plan = Place::new().plan("", options.as_flattened()).unwrap();
    assert_eq!(plan.spec.key_provider, KeyProvider::Local);
    assert_eq!(plan.spec.fault, Some(Fault::DebugTd));
    assert_eq!(plan.spec.app_id, Some([0xab; 20]));
    let traits = &plan.instances[0].traits;
    assert_eq!((traits.quote_time.as_millis(), traits.drop_every), (200, 3));
}

#[test]
fn the_compose_file_is_never_converted() {
    let place = Place::new();
    let text = "{\r\n\"name\": \"a\"\r\n}\r\n";
    std::fs::write(place.path("app.json"), text).unwrap();
    let plan = place.plan("compose = 'app.json'", &[]).unwrap();
    assert_eq!(plan.spec.compose, text);
    std::fs::write(place.path("app.json"), format!("\u{feff}{text}")).unwrap();
    let error = place.fault("compose = 'app.json'", &[]);
    assert!(error.contains("byte order mark"), "{error}");
}
