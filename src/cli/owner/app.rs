//! `synod app`: the contract's owner admits and removes applications, and sets the quotas. The other modules
//! operate the applications of a deployment.

mod access;
mod copies;
mod cp;
mod exec;
mod logs;
mod quotas;
mod requests;
pub(super) mod signing;
#[cfg(feature = "tls")]
pub(crate) mod tunnel;

pub(crate) use exec::CommandFailed;

use super::options::{self, text};
use super::signer;
use crate::api;
use crate::args::{flag, json_flag};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use signing::size_bytes;
use synod_agent::KeyEpoch;
use synod_api::client::Method;
use synod_api::types::{AppDecision, Apps};
use synod_command::output;
use synod_wire::Address;

const UNNAMED_ROOTS: &str = "warning: the nodes' app-kms-roots has several roots without a name, and each can pose as \
    this application. If they belong to different KMSs, name them (docs/reference/api.md), and pass --kms.";

pub(super) fn command() -> Command {
    let decision = |name, about| {
        let app = Arg::new("app").value_name("APP_ID").required(true);
        Command::new(name)
            .about(about)
            .arg(app.value_parser(options::address).help("The dstack app id"))
            .args(signing::options())
    };
    let quota = flag(
        "quota",
        "SIZE",
        "Its quota, such as 64MiB or 1GiB [default: the cluster's kv-app-quota]",
    )
    .value_parser(size_bytes);
    let help = "Refuse its certificates from before this app epoch. ROOT must be 0. Once set, it must be repeated";
    let epoch = flag("min-key-epoch", "ROOT.APP", help).value_parser(key_epoch);
    let help = "Its KMS, as the nodes' app-kms-roots names it. Once set, it must be repeated [default: the roots without a name]";
    let kms = flag("kms", "NAME", help);
    let node = crate::args::value("node", "URLS")
        .help("Any nodes of the cluster")
        .default_value("127.0.0.1:8081");
    Command::new("app")
        .about("Operate and admit applications, and set the quotas")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args([node, api::tls_pin_option(), api::tls_ca_option()].map(|arg| arg.global(true)))
        .subcommands(copies::commands())
        .subcommands([
            logs::command(),
            exec::command(),
            cp::command(),
            cp::import_command(),
        ])
        .subcommands(requests::commands())
        .subcommands([
            decision(
                "admit",
                "Let an application use the cluster, or change its quota (contract owner)",
            )
            .args([quota, epoch, kms]),
            decision(
                "remove",
                "Lock an application out, and keep its data (contract owner)",
            ),
            Command::new("list")
                .about("List the contract owner's decisions")
                .arg(json_flag()),
            quotas::command(),
        ])
        .after_help(
            signer::help(
                "synod app status shop\n\
             synod app logs shop web --follow --keystore owner.json\n\
             synod app restore shop 41 --keystore owner.json\n\
             synod app admit APP_ID --quota 64MiB --contract ADDRESS --keystore owner.json\n\
             synod app quotas --kv-quota 1GiB --contract ADDRESS --keystore owner.json\n\
             synod app list --node https://node1.example --tls-ca ca.pem",
            ) + "\n\nExit code 3 means that a restore waits for `synod app approve`.",
        )
}

fn key_epoch(text: &str) -> anyhow::Result<String> {
    match synod_input::value(text).parse() {
        Ok(epoch @ KeyEpoch::V1 { .. }) => Ok(epoch.to_string()),
        _ => anyhow::bail!("not a key epoch. Write the root epoch and the app epoch, as in 0.1"),
    }
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let (name, args) = args
        .subcommand()
        .context("no command given. See `synod app --help`")?;
    match name {
        "status" | "snapshots" => return copies::run(name, args).await,
        "logs" => return logs::run(args).await,
        "exec" => return exec::run(args).await,
        "cp" => return cp::run(args).await,
        "import" => return cp::import(args).await,
        "snapshot" | "retry" | "restore" | "approve" => return requests::run(name, args).await,
        _ => {}
    }
    let node = api::client(args, text(args, "node"))?;
    if name == "quotas" {
        return quotas::run(args, &node).await;
    }
    let mut apps: Apps = node.get("/apps").await?;
    if name == "list" {
        let shown = if args.get_flag("json") {
            output::json(&apps)?
        } else {
            table(&apps)
        };
        return Ok(output::write(&shown)?);
    }
    // The node supplies only the number, and the minimum epoch of a removal, which admits nobody.
    let mut decision = AppDecision::default();
    decision.app = args
        .get_one::<Address>("app")
        .context("APP_ID")?
        .to_string();
    let last = apps.apps.iter().find(|it| it.app == decision.app);
    decision.number = last.map_or(0, |it| it.number).saturating_add(1);
    if name == "remove" && last.is_none() {
        output::warn(
            "warning: the contract owner has never admitted this application. Check its id.",
        );
    }
    let previous = last.and_then(|it| it.min_key_epoch.as_deref());
    decision.min_key_epoch = previous.map(key_epoch).transpose()?;
    if name == "admit" {
        decision.min_key_epoch = args.get_one("min-key-epoch").cloned();
        decision.kms = args
            .get_one::<String>("kms")
            .map(|it| synod_input::word(it));
        if decision.kms.is_none() && apps.default_kms_roots > 1 {
            output::warn(UNNAMED_ROOTS);
        }
        (decision.admitted, decision.quota_bytes) = (true, args.get_one("quota").copied());
        ensure!(
            decision.quota_bytes.is_some() || last.is_none_or(|it| it.quota_bytes.is_none()),
            "this application has its own quota, which `synod app list` shows. Pass --quota to keep or change it"
        );
    }
    let Some(signature) = signing::sign(args, |it| decision.message(it))? else {
        return Ok(());
    };
    decision.signature = format!("0x{}", hex::encode(signature));
    apps.apps = vec![
        node.call(Method::POST, "/apps", &serde_json::to_string(&decision)?)
            .await?,
    ];
    Ok(output::write(&table(&apps))?)
}

fn table(apps: &Apps) -> String {
    let row = |it: &AppDecision| {
        let quota_mib = it.quota_bytes.unwrap_or(apps.default_quota_bytes) >> 20;
        let (state, quota) = match it.admitted {
            true => ("admitted", format!("{quota_mib} MiB")),
            false => ("removed", "-".to_owned()),
        };
        let state = match it.min_key_epoch.as_ref().filter(|_| it.admitted) {
            Some(epoch) => format!("{state} from key epoch {}", output::plain(epoch)),
            None => state.to_owned(),
        };
        let kms = output::plain(it.kms.as_deref().unwrap_or("default"));
        [it.app.clone(), state, quota, kms]
    };
    output::table(
        ["APP", "STATE", "QUOTA", "KMS"],
        &Vec::from_iter(apps.apps.iter().map(row)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_takes_units() {
        for text in ["1024", "1024MiB", " 1 GiB ", "1g"] {
            assert_eq!(size_bytes(text).ok(), Some(1 << 30), "{text}");
        }
        for text in ["", "0", "-1", "1.5MiB", "1kB", "GiB", "99999999999999GiB"] {
            assert!(size_bytes(text).is_err(), "{text}");
        }
    }
}
