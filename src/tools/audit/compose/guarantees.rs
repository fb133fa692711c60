//! Finds the settings of a node that weaken a guarantee, and reads the values that a client's policy needs.

use super::application::DEVELOPMENT_CHAIN;
use super::docker;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use synod_attest::variables::HASHES_OPTION;

/// The options that a Docker Compose file fixes, in lower case. Empty for an invalid file, which other checks report.
pub(super) fn options(yaml: &str) -> BTreeMap<String, String> {
    let file: Value = serde_saphyr::from_str(yaml).unwrap_or_default();
    let services = file["services"].as_object().into_iter().flatten();
    let environment = services
        .filter_map(|(_, it)| it["environment"].as_object())
        .flatten();
    let (mut literals, mut unknown) = (
        BTreeMap::new(),
        BTreeSet::from(["SYNOD_DATA_DIR".to_owned()]),
    );
    for (name, value) in environment {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        if text.starts_with("${") {
            unknown.insert(name.clone());
        } else {
            literals.insert(name.clone(), text.replace("$$", "$"));
        }
    }
    let values = synod_node::config::check_deployment(&literals, &unknown).unwrap_or_default();
    let values = values
        .into_iter()
        .map(|(name, value, _)| (name, synod_input::word(&value)));
    values.filter(|(_, value)| !value.is_empty()).collect()
}

pub(super) fn is_development(yaml: &str) -> bool {
    let chain = options(yaml).remove("chain-id");
    chain.is_some_and(|it| synod_input::integer(&it).is_ok_and(|it| it == DEVELOPMENT_CHAIN))
}

/// The protections that a file lacks only because it does not mention them. Each can cost data or a secret.
pub(super) fn omissions(yaml: &str) -> Vec<&'static str> {
    let options = options(yaml);
    let lacks = |name: &str| !options.is_empty() && !options.contains_key(name);
    let rules = [
        (
            lacks("anchor-contract"),
            "a rollback of all disks can undo any write. Set anchor-contract (docs/cluster/anchors.md)",
        ),
        (
            lacks("http-tls") && lacks("http-tls-cert"),
            "the gateway can read the API token and every value. Set http-tls = \"cluster\"",
        ),
    ];
    let broken = rules
        .into_iter()
        .filter_map(|(applies, why)| applies.then_some(why));
    docker::unpinned_sources(yaml)
        .into_iter()
        .chain(broken)
        .collect()
}

/// The omission of `variables-hashes`. It is apart from the others, because [`super::Variables`] reports it too.
pub(super) fn open_variables(yaml: &str) -> Option<&'static str> {
    let options = options(yaml);
    let has_variables = docker::check(yaml).is_ok_and(|it| !it.is_empty());
    (has_variables && !options.is_empty() && !options.contains_key(HASHES_OPTION)).then_some(
        "a host can set the variables, and with its own API token read the store. Set variables-hashes (docs/applications/variables.md)",
    )
}

/// The weaker choices that a file makes.
pub(super) fn warnings(yaml: &str) -> Vec<&'static str> {
    let options = options(yaml);
    let get = |name: &str| options.get(name).map(String::as_str);
    let is_on = |name| get(name).is_some_and(|it| synod_input::boolean(it).unwrap_or(false));
    let is_real_chain =
        get("chain-id").is_some_and(|it| synod_input::integer(it).is_ok_and(|id| id != 31_337));
    let roots = synod_input::list(get("app-kms-roots").unwrap_or_default());
    let rules = [
        (
            roots.iter().filter(|it| !it.contains('=')).count() > 1,
            "the roots without a name in app-kms-roots count as one KMS, and can certify each other's apps. Write NAME=HASH \
             for each further KMS (docs/reference/api.md)",
        ),
        (
            get("app-kms-roots").is_some() && get("app-ids").is_none(),
            "any app of the KMS can use up the namespaces for good. Set app-ids = \"none\", and admit yours with `synod app admit`",
        ),
        (
            get("rollback-tolerance")
                .is_some_and(|it| synod_input::integer(it).is_ok_and(|it| it == 0)),
            "one old disk can undo acknowledged writes. Set rollback-tolerance = 1, unless the cluster has one node",
        ),
        (
            is_real_chain && get("anchor-contract").is_some() && !is_on("anchor-pause"),
            "writes go on while a host blocks the anchors, so a rollback of all disks can undo any number of them. Set \
             anchor-pause = true, and remove anchor-reserve",
        ),
        (
            is_real_chain
                && get("confirmations")
                    .is_some_and(|it| synod_input::integer(it).is_ok_and(|it| it == 0)),
            "a reorganisation and one old disk can undo acknowledged writes. Remove confirmations = 0",
        ),
        (
            get("trades") != Some("ask"),
            "another member can buy a node's credits without its consent. Set trades = \"ask\"",
        ),
        (
            !is_on("fast-elections"),
            "a failover needs the chain and gas. Set fast-elections = true",
        ),
        (
            docker::one_endpoint_decides_delay(yaml),
            "one RPC endpoint could hide an event and so skip contract_delay_s. Set rpc-agree to at least 2 in SYNOD_CONFIG",
        ),
    ];
    let broken = rules
        .into_iter()
        .filter(|(applies, _)| *applies && !options.is_empty());
    broken.map(|(_, warning)| warning).collect()
}
