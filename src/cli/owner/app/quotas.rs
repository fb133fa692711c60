//! `synod app quotas`: shows the cluster's quotas, or changes them with the contract owner's signature.

use super::signing;
use crate::args::{flag, json_flag};
use anyhow::ensure;
use clap::{ArgMatches, Command};
use synod_api::client::{Client, Method};
use synod_api::types::Quotas;
use synod_command::output;

const HELP: [&str; 3] = [
    "The quota of the shared keyspace, such as 1GiB",
    "The quota of each application that has none of its own",
    "The quota of all applications together",
];

pub(super) fn command() -> Command {
    let option = |(name, help)| flag(name, "SIZE", help).value_parser(signing::size_bytes);
    Command::new("quotas")
        .about("Show the cluster's quotas, or change them without a restart (contract owner)")
        .args(Quotas::OPTIONS.into_iter().zip(HELP).map(option))
        .args(signing::options())
        .arg(json_flag())
}

pub(super) async fn run(args: &ArgMatches, node: &Client) -> anyhow::Result<()> {
    let mut quotas: Quotas = node.get("/quotas").await?;
    let given = Quotas::OPTIONS.map(|name| args.get_one::<u64>(name).copied());
    if given.iter().any(Option::is_some) {
        let old = quotas.bytes();
        let new = quotas.next(std::array::from_fn(|at| given[at].unwrap_or(old[at])));
        let Some(signature) = signing::sign(args, |it| new.message(it))? else {
            return Ok(());
        };
        let body = new.request(&hex::encode(signature)).to_string();
        quotas = node.call(Method::POST, "/quotas", &body).await?;
    } else {
        ensure!(
            !args.get_flag("print") && !args.contains_id("signature"),
            "no quota to sign. Pass --kv-quota, --kv-app-quota or --kv-all-apps-quota"
        );
    }
    let shown = match args.get_flag("json") {
        true => output::json(&quotas)?,
        false => table(&quotas),
    };
    Ok(output::write(&shown)?)
}

fn table(quotas: &Quotas) -> String {
    let source = match quotas.number {
        0 => "the leader's configuration",
        _ => "the owner",
    };
    let row = |(name, bytes): (&str, u64)| {
        let size = format!("{} MiB", bytes >> 20);
        [name.to_owned(), size, source.to_owned()]
    };
    let rows = Quotas::OPTIONS.into_iter().zip(quotas.bytes()).map(row);
    output::table(["QUOTA", "SIZE", "SET BY"], &Vec::from_iter(rows))
}
