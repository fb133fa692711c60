//! Warns of valid settings that weaken a guarantee, and reads the values that a client's policy needs.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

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

pub(super) fn warnings(yaml: &str) -> Vec<&'static str> {
    let options = options(yaml);
    let get = |name: &str| options.get(name).map(String::as_str);
    let is_on = |name| get(name).is_some_and(|it| synod_input::boolean(it).unwrap_or(false));
    let roots = synod_input::list(get("app-kms-roots").unwrap_or_default());
    let rules = [
        (
            roots.iter().filter(|it| !it.contains('=')).count() > 1,
            "the roots without a name in app-kms-roots count as one KMS, and can certify each other's apps. Write NAME=HASH \
             for each further KMS (docs/api.md)",
        ),
        (
            get("app-kms-roots").is_some() && get("app-ids").is_none(),
            "any app of the KMS can use up the namespaces for good. Set app-ids = \"none\", and admit yours with `synod app admit`",
        ),
        (
            get("anchor-contract").is_none(),
            "a rollback of all disks can undo any write. Set anchor-contract (docs/anchors.md)",
        ),
        (
            get("rollback-tolerance")
                .is_some_and(|it| synod_input::integer(it).is_ok_and(|it| it == 0)),
            "one old disk can undo acknowledged writes. Set rollback-tolerance = 1, unless the cluster has one node",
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
            get("http-tls").is_none(),
            "clients cannot tell that their connection ends in the attested node. Set http-tls = \"cluster\"",
        ),
    ];
    let broken = rules
        .into_iter()
        .filter(|(applies, _)| *applies && !options.is_empty());
    broken.map(|(_, warning)| warning).collect()
}
