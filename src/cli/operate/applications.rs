//! The findings of `synod check` about a deployment's applications. It asks the copies through their gateways, so it also
//! sees one that cannot reach the cluster, or that no client can reach.

use super::findings::Finding;
use anyhow::Result;
use clap::ArgMatches;
use std::collections::BTreeMap;
use synod_api::types::{CopyState, CopyStatus};
use synod_command::files::typed_path;
use synod_deploy::{AppAddress, Published};

pub(super) fn findings(args: &ArgMatches) -> Result<Vec<Finding>> {
    let Some(dir) = args
        .get_one::<String>("deployment")
        .filter(|it| !it.trim().is_empty())
    else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    for (name, address) in AppAddress::all(&Published::open(&typed_path(dir)?)?.dir)? {
        found.push(finding(
            &name,
            &synod_command::runtime::block_on(address.statuses())?,
        ));
    }
    Ok(found)
}

fn finding(name: &str, statuses: &BTreeMap<&str, Result<CopyStatus>>) -> Finding {
    let describe = |(copy, status): (&&str, &Result<CopyStatus>)| match status {
        Ok(it) => format!(
            "{copy} is {}{}",
            it.state,
            it.details
                .first()
                .map_or(String::new(), |why| format!(" ({why})"))
        ),
        Err(why) => format!("{copy} is unreachable ({why:#})"),
    };
    let (title, detail) = (
        format!("app {name}"),
        Vec::from_iter(statuses.iter().map(describe)).join("; "),
    );
    let count = |state: CopyState| {
        statuses
            .values()
            .flatten()
            .filter(|it| it.state == state)
            .count()
    };
    let remedy = match statuses.values().any(Result::is_err) {
        true => "Run `synod deploy`, which starts stopped CVMs and names lost ones.".to_owned(),
        false => format!("Run `synod app status {name}`."),
    };
    if count(CopyState::Serving) == 0 {
        Finding::bad(&title, detail, remedy)
    } else if count(CopyState::Standby) == 0 {
        Finding::warning(&title, detail + "; it has no standby", &remedy)
    } else if count(CopyState::Standby) + 1 < statuses.len()
        || statuses.values().flatten().any(|it| !it.details.is_empty())
    {
        Finding::warning(&title, detail, &remedy)
    } else {
        Finding::good(&title, detail)
    }
}

#[test]
fn an_application_passes_only_with_a_serving_copy_and_warns_of_anything_else() {
    for (states, expected) in [
        (["serving", "standby"], (Some(true), false)),
        (["serving", "starting"], (Some(true), true)),
        (["frozen", "standby"], (Some(false), true)),
        (["stalled", "standby"], (Some(false), true)),
    ] {
        let status = |state: &str| {
            Ok(CopyStatus {
                state: CopyState::parse(state),
                ..CopyStatus::default()
            })
        };
        let found = finding(
            "shop",
            &["a", "b"].into_iter().zip(states.map(status)).collect(),
        );
        assert_eq!((found.ok, found.remedy.is_some()), expected, "{states:?}");
    }
}

#[test]
fn an_unreachable_copy_leads_to_the_command_that_starts_it() {
    let found = finding("shop", &[("a", Err(anyhow::anyhow!("no answer")))].into());
    assert!(found.remedy.unwrap().contains("synod deploy"));
}
