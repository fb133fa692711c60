//! `synod receipt`: fetches the receipt for one operation from a node.

use crate::args::flag;
use crate::connection;
use anyhow::{Context, anyhow, bail};
use clap::{Arg, ArgMatches, Command};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;
use synod_api::client::{Client, Method};
use synod_command::draft::Draft;
use synod_command::files::typed_path;
use synod_command::output;
use synod_receipt::{Format, RECEIPT_MAX, Receipt};
use synod_wire::TradeId;

/// Longer than a node waits for a quorum and then for the signatures, so that its own error arrives first.
const TIMEOUT: Duration = Duration::from_secs(30);

const HELP: &str = "\
Fetch a receipt soon after the write, because nodes keep only recent operations. synod verify checks it.

Examples:
  synod receipt increment 7 --format 2 --output receipt.json
  synod receipt trade 1-1-3 --node localhost:8082 > receipt.json
  synod receipt revision 12 --node https://node1.example --tls-ca ca.pem --http-token file:token.txt -o put.json
  synod receipt revision 12 --node https://node1.example --tls-ca ca.pem --dstack-socket /var/run/dstack.sock
  synod verify receipt.json --policy policy.toml --members members.json";

pub(crate) fn command() -> Command {
    let argument = |name, help| Arg::new(name).required(true).help(help);
    let number = |name, help| argument(name, help).value_parser(synod_input::integer);
    let trade_id = |text: &str| synod_input::value(text).parse::<TradeId>();
    let kinds = [
        subcommand("increment", "An increment of the counter")
            .arg(number("VALUE", "The increment's new_value")),
        subcommand("trade", "A finished trade")
            .arg(argument("ID", "The trade's id, such as 1-1-3").value_parser(trade_id)),
        subcommand("revision", "A put, delete or transaction")
            .arg(number("REVISION", "The revision in the write's response")),
        subcommand(
            "operation",
            "Any operation, such as a named counter's update",
        )
        .arg(number("INDEX", "inclusion.index in a counter's answer"))
        .arg(number("POSITION", "inclusion.position in that answer")),
    ];
    Command::new("receipt")
        .about("Fetch a receipt that proves a write and its result")
        .after_help(HELP)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(kinds)
}

pub(crate) fn output_option() -> Arg {
    flag(
        "output",
        "FILE",
        "Write the receipt to this new file [default: stdout]",
    )
    .short('o')
}

fn subcommand(name: &'static str, about: &'static str) -> Command {
    let help = "1, or 2 for a file that survives JavaScript and jq";
    let parse = |text: &str| Format::try_from(synod_input::integer(text).unwrap_or(0));
    let format = flag("format", "NUMBER", help).value_parser(parse);
    Command::new(name)
        .about(about)
        .after_help(HELP)
        .args([output_option(), format.default_value("1")])
        .args(connection::options())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let (name, args) = args.subcommand().context("See synod receipt --help.")?;
    let number = |name| args.get_one::<u64>(name).copied().unwrap_or_default();
    let path = match name {
        "increment" => format!("increments/{}", number("VALUE")),
        "trade" => format!("trades/{}", args.get_one::<TradeId>("ID").context("no id")?),
        "revision" => format!("revisions/{}", number("REVISION")),
        _ => format!("operations/{}/{}", number("INDEX"), number("POSITION")),
    };
    let fetching = async { fetch(connection::client(args).await?, Method::GET, &path, "").await };
    let mut receipt = synod_command::runtime::block_on(fetching)??;
    // Converting it here also works with nodes that know only format 1.
    receipt.format = args.get_one("format").copied().unwrap_or_default();
    if receipt.format == Format::V1 && has_large_number(&json!(receipt.proof.operation)) {
        output::warn(
            "warning: JavaScript and jq would round a number in this receipt, which breaks it. Use --format 2.",
        );
    }
    write(args, &receipt)
}

/// Whether a double cannot hold one of the numbers.
fn has_large_number(value: &Value) -> bool {
    match value {
        Value::Number(number) => number.as_i64().is_none_or(|it| it.unsigned_abs() > 1 << 53),
        Value::Array(items) => items.iter().any(has_large_number),
        Value::Object(fields) => fields.values().any(has_large_number),
        Value::Null | Value::Bool(_) | Value::String(_) => false,
    }
}

/// `path` follows `/receipts/`.
pub(crate) async fn fetch(
    client: Client,
    method: Method,
    path: &str,
    body: &str,
) -> anyhow::Result<Receipt> {
    let client = client.with_timeout(TIMEOUT).with_body_limit(RECEIPT_MAX);
    let json: Box<RawValue> = client
        .call(method, &format!("/receipts/{path}"), body)
        .await?;
    Receipt::parse(json.get()).map_err(|why| {
        anyhow!(
            "cannot use the response: {}",
            output::plain(&why.to_string())
        )
    })
}

/// Prints the receipt, or saves it as [`output_option`] asks.
pub(crate) fn write(args: &ArgMatches, receipt: &Receipt) -> anyhow::Result<()> {
    let target = args.get_one::<String>("output").map(|it| typed_path(it));
    let target = target.transpose().context("--output")?;
    // Without control characters, the file is safe to print.
    let text = output::ascii(&receipt.to_json());
    let Some(target) = target else {
        return Ok(output::write(&text)?);
    };
    let name = output::plain(&target.display().to_string());
    save(&target, &text).with_context(|| format!("no receipt was saved to {name}"))?;
    Ok(output::write(&format!(
        "Saved {name}. It is not verified yet: run synod verify with your policy\n"
    ))?)
}

/// Never replaces a file: it may hold a receipt that the nodes can no longer issue.
fn save(target: &Path, text: &str) -> anyhow::Result<u64> {
    let mut draft = Draft::create(target)?;
    draft.file.write_all(text.as_bytes())?;
    match File::create_new(target) {
        Ok(_reserved) => draft.commit(target),
        Err(why) if why.kind() == ErrorKind::AlreadyExists => {
            bail!("the file already exists. Choose another name, or move that file away")
        }
        Err(why) => Err(why.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_file_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("receipt.json");
        save(&target, "first").unwrap();
        let why = save(&target, "second").unwrap_err().to_string();
        assert!(why.contains("already exists"), "{why}");
        assert_eq!(std::fs::read_to_string(&target).unwrap(), "first");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_lease_id_beyond_a_double_is_found() {
        let found = |lease: i64| has_large_number(&json!({ "changes": [{ "lease": lease }] }));
        assert_eq!(
            [1 << 53, (1 << 53) + 1, i64::MIN].map(found),
            [false, true, true]
        );
    }
}
