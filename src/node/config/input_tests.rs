//! Tests of the forms in which options may be written, and of checking a deployment before it starts.

use super::tests::{none, raw};
use super::{Config, Fault, Faults, RawOptions, check_deployment, measured_options, option_specs};
use std::path::Path;

const CONTRACT: &str = "0x5fbdb2315678afecb367f032d93f642f64180aa3";

fn env<'a>(pairs: &'a [(&'a str, &'a str)]) -> impl Fn(&str) -> Option<String> + 'a {
    move |name| {
        let found = pairs.iter().find(|(known, _)| *known == name);
        found.map(|(_, text)| (*text).to_owned())
    }
}

/// `Config` has no `PartialEq`.
fn resolved(args: &[(&'static str, &str)], variables: &[(&str, &str)]) -> String {
    let config = Config::resolve(&raw(args), &env(variables));
    format!("{:?}", config.unwrap())
}

fn only_fault(args: &[(&'static str, &str)], variables: &[(&str, &str)]) -> Fault {
    let Faults(mut faults) = Config::resolve(&raw(args), &env(variables)).unwrap_err();
    assert_eq!(faults.len(), 1, "{faults:?}");
    faults.remove(0)
}

fn from_file(bytes: &[u8], variables: &[(&str, &str)]) -> Result<Config, Faults> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), bytes).unwrap();
    let args = [
        ("token", "2".to_owned()),
        ("contract", CONTRACT.to_owned()),
        ("config", file.path().display().to_string()),
    ];
    Config::resolve(&RawOptions(args.into()), &env(variables))
}

#[test]
fn typed_forms_mean_the_same_as_the_plain_form() {
    let upper_case = format!(" '{}' ", CONTRACT.to_uppercase());
    for (name, typed, plain) in [
        ("token", " 3\r", "3"),
        ("contract", upper_case.as_str(), CONTRACT),
        ("chain-id", "+8453", "8453"),
        ("http-port", "\"9000\"", "9000"),
        ("heartbeat-timeout", "10s", "10"),
        ("heartbeat-interval", "50 ms", "0.05"),
        ("offer-ttl", "2m", "120"),
        ("no-preempt", "YES", "true"),
        ("no-preempt", "0", "false"),
        ("transport", "Link", "link"),
        ("profile", "SEED", "seed"),
        ("log-format", "JSON", "json"),
        ("http-host", "localhost", "127.0.0.1"),
        ("http-host", "[::1]", "::1"),
        ("gas-budget", " '0.5'", "0.5"),
        ("collateral", "Agent", "agent"),
        ("nodes", "[1, 2, 3]", "1,2,3"),
        (
            "peers",
            "1:localhost, 3:10.0.0.3:7,",
            "1:127.0.0.1,3:10.0.0.3:7",
        ),
        ("rpc", "http://a/Key, http://b", "http://a/Key,http://b"),
        ("data-dir", "~/Synod", "/h/Synod"),
        ("dstack-socket", "unix:~/a.sock", "unix:/h/a.sock"),
    ] {
        let config = |text| resolved(&[(name, text)], &[("HOME", "/h")]);
        assert_eq!(config(typed), config(plain), "{name} {typed}");
    }
    assert!(resolved(&[("rpc", "http://a/Key")], &[]).contains("/Key"));
}

#[test]
fn an_unreadable_value_is_one_fault_that_names_the_cause() {
    for (name, text, cause) in [
        ("heartbeat-timeout", "2,5", "not a duration"),
        ("heartbeat-timeout", "2 laps", "not a duration"),
        ("gossip-interval", "5", "Remove it"),
        ("agent-wait", "", "seconds"),
        ("offer-ttl", "11m", "600"),
        ("http-port", "80a", "whole number"),
        ("data-dir", "~/synod", "HOME"),
        ("contract", " ", "No contract address"),
    ] {
        let fault = only_fault(&[(name, text)], &[]);
        assert_eq!(fault.origin, format!("--{name}"));
        assert!(fault.to_string().contains(cause), "{fault}");
    }
}

#[test]
fn every_option_is_read_from_each_of_its_variables() {
    for spec in option_specs() {
        let (name, listed, names) = (spec.name, spec.variable, spec.variables());
        assert!(names[0].starts_with("SYNOD_") && names.iter().any(|it| it == listed));
        for variable in &names {
            let pairs = [(variable.as_str(), "1")];
            let (origins, _) = Config::explain(&RawOptions::default(), &env(&pairs));
            let row = origins.iter().find(|(known, ..)| known == name).unwrap();
            assert_eq!(&row.2, variable);
        }
    }
}

#[test]
fn two_variables_of_one_option_must_agree() {
    let (new, old) = ("SYNOD_HEARTBEAT_TIMEOUT", "DS_HEARTBEAT_TIMEOUT");
    let ten = resolved(&[("heartbeat-timeout", "10")], &[]);
    for (a, b) in [("10s", "10.0"), ("", "10"), ("10", "")] {
        assert_eq!(resolved(&[], &[(new, a), (old, b)]), ten);
    }
    let differing = [(new, "10"), (old, "5")];
    let message = only_fault(&[], &differing).to_string();
    assert!(message.contains(new) && message.contains(old), "{message}");
    assert_eq!(resolved(&[("heartbeat-timeout", "10")], &differing), ten);
}

#[test]
fn a_file_may_use_arrays_underscores_strings_and_windows_encodings() {
    let text = "\u{feff}data_dir = \"~/synod\"\r\nRPC = [\"http://a\", \"http://b\"]\r\nnodes = [2, \"3\"]\r\n\
                peers = [\"3:127.0.0.1\"]\r\nhttp_port = \"9000\"\r\nno-preempt = 1\r\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes().to_vec(), utf16] {
        let config = from_file(&bytes, &[("HOME", "/h")]).unwrap();
        assert_eq!(config.data_dir, Path::new("/h/synod"));
        assert_eq!(config.rpc, "http://a,http://b");
        assert_eq!((config.expected.len(), config.peers.len()), (2, 1));
        assert_eq!(config.http.port(), 9000);
        assert_eq!(config.timing.preempt_after_ms, None);
    }
}

#[test]
fn mistakes_in_a_file_are_explained() {
    let unquoted = format!("profile = \"lan\"\ncontract = {CONTRACT}\n");
    let in_array = format!("http-keys = [\n  {CONTRACT},\n]\n");
    for (text, phrase) in [
        (unquoted.as_str(), "address in quotes"),
        (unquoted.as_str(), "line 2"),
        (in_array.as_str(), "address in quotes"),
        ("contract = 0x00aa\n", "address in quotes"),
        ("heartbeat-timeout = 10s\n", "text in quotes"),
        ("chain-id = 31337\nchain_id = 31337\n", "same option"),
        ("HTTP_TOKEN = \"hunter2\"\n", "SYNOD_HTTP_TOKEN"),
        ("rpc = \"https://a/hunter2\n", "line 1"),
    ] {
        let message = only_fault(&[("config", text)], &[]).to_string();
        assert!(message.contains(phrase), "{text}: {message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
fn no_variable_overrides_a_measured_value() {
    let config = [("config", "host = \"10.0.0.1\"\nheartbeat_timeout = 10\n")];
    for variable in ["SYNOD_HOST", "DS_HOST"] {
        let fault = only_fault(&config, &[(variable, "10.0.0.2")]);
        assert_eq!(fault.origin, variable);
    }
    for same in ["10s", "\"\""] {
        let variables = [("SYNOD_HEARTBEAT_TIMEOUT", same)];
        assert_eq!(resolved(&config, &variables), resolved(&config, &[]));
    }
}

#[test]
fn measured_text_cannot_depend_on_home_or_on_another_file() {
    for text in [
        "dstack-socket = \"~/a.sock\"\n",
        "collateral = \"unix:~/a.sock\"\n",
        "RPC_CA = \"/data/ca.pem\"\n",
        "policy = \"/data/policy.toml\\n\"\n",
    ] {
        let fault = only_fault(&[("config", text)], &[("HOME", "/h")]);
        assert!(fault.found.contains("not measured"), "{fault}");
    }
    let file = b"data-dir = \"~/d\"\ndstack-socket = \"~/a.sock\"\n";
    let notices = from_file(file, &[("HOME", "/h")]).unwrap().notices;
    assert!(matches!(&notices[..], [one] if one.contains("/h/a.sock")));
}

#[test]
fn an_empty_list_fixes_nothing() {
    let text = "rpc-hosts = []\ncollateral = \" \"\nchain_id = 1";
    assert_eq!(measured_options(text).unwrap(), ["chain-id"]);
}

#[test]
fn an_empty_list_of_rpc_hosts_does_not_allow_every_host() {
    for hosts in ["[]", ",", " "] {
        assert_eq!(
            only_fault(&[("rpc-hosts", hosts)], &[]).origin,
            "--rpc-hosts"
        );
    }
    for hosts in ["[]", "[\"\"]"] {
        let file = format!("data-dir = \"d\"\nrpc-hosts = {hosts}");
        let faults = from_file(file.as_bytes(), &[]).unwrap_err();
        assert!(faults.to_string().contains("lists no host"), "{faults}");
    }
}

#[test]
fn rpc_hosts_limit_the_endpoints() {
    let args = |hosts, rpc| [("rpc-hosts", hosts), ("rpc", rpc)];
    let other = only_fault(&args("[a.example]", "http://a.example"), &[]);
    assert_eq!(other.origin, "--rpc");
    let is_valid = |hosts, rpc| Config::resolve(&raw(&args(hosts, rpc)), &none).is_ok();
    assert!(!is_valid("https://a.example", "https://a.example"));
    assert!(!is_valid("a.example", "https://b.example"));
    if synod_chain::SCHEMES.contains(&"https") {
        assert!(is_valid(
            "A.example, https://b.example",
            "https://a.example"
        ));
        assert!(is_valid("[::1]", "https://[::1]"));
    }
}

#[test]
fn a_deployment_is_checked_without_the_hosts_values_and_the_guests_files() {
    let check = |options: &str, passed_on: &[&str]| {
        let config = format!("contract = \"{CONTRACT}\"\ndata-dir = \"/data\"\n{options}");
        let literals = [
            ("SYNOD_CONFIG".to_owned(), config),
            ("SYNOD_POLICY".to_owned(), "/no/policy.toml".to_owned()),
            ("SYNOD_RPC_CA".to_owned(), "/no/ca.pem".to_owned()),
        ];
        let passed_on = passed_on.iter().map(|it| (*it).to_owned()).collect();
        let faults = check_deployment(&literals.into(), &passed_on).err();
        faults.map_or(0, |Faults(faults)| faults.len())
    };
    let options = "host = \"0.0.0.0\"\nhttp-host = \"0.0.0.0\"\nrpc-hosts = \"a,b\"\n";
    let all = [
        "SYNOD_TOKEN",
        "SYNOD_RPC",
        "SYNOD_GATEWAY",
        "SYNOD_HTTP_TOKEN",
    ];
    assert_eq!(check(options, &all), 0);
    for left_out in all {
        let rest: Vec<&str> = all.into_iter().filter(|it| *it != left_out).collect();
        assert_eq!(check(options, &rest), 1, "{left_out}");
    }
    assert_eq!(check(&format!("{options}rpc-agree = 2\n"), &all), 0);
    assert_eq!(check(&format!("{options}rpc-agree = 3\n"), &all), 1);
}

#[test]
fn option_names_and_variables_are_unique() {
    let mut seen = std::collections::BTreeSet::new();
    for name in option_specs().flat_map(|spec| spec.variables()) {
        assert!(seen.insert(name.clone()), "{name}");
    }
}

#[test]
fn a_time_in_etcds_milliseconds_gets_a_warning_and_stays_seconds() {
    let resolve = |text| {
        let variables = [("SYNOD_ELECTION_TIMEOUT", text)];
        super::Config::resolve(&raw(&[]), &env(&variables)).unwrap()
    };
    let (bare, seconds) = (resolve("1000"), resolve("1000s"));
    assert!(bare.warnings().iter().any(|it| it.contains("1000ms")));
    assert!(seconds.warnings().iter().all(|it| !it.contains("1000ms")));
    let [bare, seconds] = [bare, seconds].map(|it| format!("{:?}", it.timing));
    assert_eq!(bare, seconds);
}
