//! Tests of what a deployment's folder adds to each kind of command line.

use super::*;
use serde_json::json;

const CONTRACT: &str = "0x5fbdb2315678afecb367f032d93f642f64180aa3";
const ANCHOR: &str = "0xe7f1725e7734ce288f8367e1bb143e90bb3f0512";
const ONE: &str = "https://one.invalid";
const TWO: &str = "https://127.0.0.1:8182";

struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        std::fs::create_dir(site.dir()).unwrap();
        let cvm =
            |node, url, is_deleted| json!({"node": node, "url": url, "is_deleted": is_deleted});
        let state = json!({
            "identity": "synod at Simulator on chain 31337, owned by 0x00",
            "contract": CONTRACT,
            "anchor": ANCHOR,
            "cvms": [cvm(1, ONE, false), cvm(2, "https://old.invalid", true), cvm(2, TWO, false)],
        });
        let flags = format!(
            "--node {ONE}:443,{TWO} --chain-id 31337 --contract {CONTRACT} --policy old/policy.toml"
        );
        let file = "name = 'synod'\nprovider = 'simulator'\n[node.1]\nhost = 1";
        for (name, text) in [
            ("state.json", state.to_string().as_str()),
            ("guard.flags", &flags),
            ("../deploy.toml", file),
            ("ca.pem", ""),
            ("api-token", ""),
            ("policy.toml", ""),
        ] {
            std::fs::write(site.dir().join(name), text).unwrap();
        }
        site
    }

    fn dir(&self) -> PathBuf {
        self.0.path().canonicalize().unwrap().join("deploy")
    }

    /// The words that are added, with `D` for the folder. The result must be a valid command line.
    fn added(&self, line: &str) -> Result<String> {
        let dir = self.dir().display().to_string();
        let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
        let words = ["synod", name, "--deployment", &dir].into_iter();
        let words = Vec::from_iter(words.chain(rest.split_whitespace()).map(OsString::from));
        let all = complete(crate::command, words.clone())?;
        crate::command().try_get_matches_from(&all)?;
        let added = all.iter().filter(|it| !words.contains(it));
        let added = Vec::from_iter(added.map(|it| it.to_str().unwrap()));
        Ok(added.join(" ").replace(&dir, "D"))
    }
}

#[test]
fn each_command_gets_what_it_lacks() {
    let (site, ca, token) = (
        Site::new(),
        "--tls-ca=D/ca.pem",
        "--http-token=file:D/api-token",
    );
    let (all, chain) = (
        format!("{ONE},{TWO}"),
        format!("--contract={CONTRACT} --chain-id=31337"),
    );
    let rpc = "--rpc=http://127.0.0.1:8180";
    for (line, added) in [
        ("status", format!("--node={all} {ca}")),
        ("status :8182", ca.to_owned()),
        ("members --node :8182", ca.to_owned()),
        ("check", format!("{ca} {token} {all}")),
        ("kv put -- -k -v", format!("--node={all} {ca} {token}")),
        ("kv get k --data-dir d", String::new()),
        (
            "kv get k --http-token t --tls-ca c",
            format!("--node={all}"),
        ),
        ("kv get k --cert c --key k", format!("--node={all} {ca}")),
        ("app list", format!("--node={all} {ca}")),
        (
            "snapshot save f",
            format!("--node={all} {ca} {token} {chain}"),
        ),
        (
            "leave --token 2 --print",
            format!("--node={TWO} {ca} {chain}"),
        ),
        (
            "request --token 2 GET /info",
            format!("--node={TWO} {ca} {chain}"),
        ),
        ("contract fund 2", format!("{chain} {rpc}")),
        ("contract anchor", format!("{chain} {rpc} {ANCHOR}")),
        (
            &format!("contract anchor {CONTRACT}"),
            format!("{chain} {rpc}"),
        ),
        ("contract --rpc r members", chain.clone()),
        (
            "contract adopt 1",
            format!("--node={ONE} {ca} {chain} {rpc}"),
        ),
        (
            "verify --token 2",
            format!("{chain} --policy=D/policy.toml {TWO}"),
        ),
    ] {
        assert_eq!(site.added(line).expect(line), added, "{line}");
    }
}

#[test]
fn a_receipt_gets_the_policy_that_knows_earlier_releases() {
    let site = Site::new();
    let policy = |content: &str| {
        let file = site.dir().join("file.json");
        std::fs::write(&file, content).unwrap();
        let added = site.added(&format!("verify {}", file.display())).unwrap();
        added.rsplit('/').next().unwrap().to_owned()
    };
    let receipt = r#"{"receipt_version": 1}"#;
    assert_eq!(policy(receipt), "policy.toml");
    std::fs::write(site.dir().join("receipts.toml"), "").unwrap();
    assert_eq!(policy(receipt), "receipts.toml");
    assert_eq!(policy("{}"), "policy.toml");
}

#[test]
fn the_token_goes_only_to_the_deployments_nodes_under_its_ca() {
    let site = Site::new();
    let sends_token = |nodes: &str| {
        let added = site.added(&format!("kv get k --node {nodes}")).unwrap();
        added.contains("api-token")
    };
    for own in [TWO, ":8182", "ONE.invalid:443", &format!("{ONE}/,{TWO}")] {
        assert!(sends_token(own), "{own}");
    }
    for other in [
        "http://127.0.0.1:8182",
        "127.0.0.1:8183",
        "https://old.invalid",
        "https://one.invalid.invalid",
        "https://one.invalid@other.invalid",
        &format!("{ONE},https://other.invalid"),
        ",",
    ] {
        assert!(!sends_token(other), "{other}");
    }
    std::fs::remove_file(site.dir().join("ca.pem")).unwrap();
    assert!(!sends_token(TWO));
}

#[cfg(feature = "tls")]
#[test]
fn a_clients_copy_serves_guard_and_the_client_commands() {
    let site = Site::new();
    for name in ["state.json", "api-token", "../deploy.toml"] {
        std::fs::remove_file(site.dir().join(name)).unwrap();
    }
    let node = format!("--node={ONE}:443,{TWO}");
    assert_eq!(
        site.added("guard --dir d --counter c --chain-id 1 -- true")
            .unwrap(),
        format!("{node} --contract={CONTRACT} --policy=D/policy.toml")
    );
    assert_eq!(
        site.added("kv get k").unwrap(),
        format!("{node} --tls-ca=D/ca.pem")
    );
    assert!(site.added("contract members").is_err());
    for name in GUARDS {
        let synod = crate::command();
        let mut options = synod.find_subcommand(name).unwrap().get_arguments();
        let option = options.find(|it| it.get_id() == OPTION).unwrap();
        assert_eq!(option.get_env(), None);
    }
}
