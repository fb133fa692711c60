//! `synod kv`: reads, writes and watches keys through a node's JSON gateway.

mod import;
mod print;
mod prove;
mod range;
mod watch;

use crate::args::{json_flag, switch, value};
use crate::connection;
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use print::Printer;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;
use synod_command::gateway::Gateway;
use synod_command::keys::Keys;
use synod_command::output;
use synod_etcd::pb;

/// The exit code for [`NoSuchKey`].
pub(crate) const EXIT_NO_SUCH_KEY: u8 = 3;
/// The node's limit for a whole request.
const VALUE_LEN_MAX: u64 = 3 << 19;

const HELP: &str = "\
A pipe or a file gets keys and values unchanged. A terminal gets control characters and invalid UTF-8 as escapes.
Use etcdctl for transactions, leases and locks.

Examples:
  synod kv put /app/colour blue
  synod kv put /app/logo < logo.png
  synod kv get /app/logo > logo.png
  synod kv get /app/ --prefix --keys-only
  synod kv get /app/colour --prove --output proof.json
  synod kv put /secret x --node https://node1.example --tls-ca ca.pem --dstack-socket /var/run/dstack.sock
  synod kv watch /app/ --prefix --node localhost:8082
  synod kv del /app/colour --node https://node1.example --tls-ca ca.pem --http-token file:token.txt

Exit codes:
  0  Success
  1  Failure; the reason is on stderr
  3  The key of get or del does not exist. A prefix that matches no key, or a proved absence, is a success";

/// The key that `get` or `del` named does not exist.
#[derive(Debug, thiserror::Error)]
#[error("the key \"{0}\" does not exist. Add --prefix for all keys that start with it")]
pub(crate) struct NoSuchKey(String);

pub(crate) fn command() -> Command {
    let prefix = switch("prefix", "Select every key that starts with KEY");
    let revision = value("rev", "REVISION").value_parser(value_parser!(i64).range(1..));
    let get = subcommand("get", "Print a value, or the keys and values with a prefix")
        .arg(&prefix)
        .arg(switch("keys-only", "Print only the keys"))
        .arg(revision.clone().help("Read at this earlier revision"))
        .args(prove::options());
    let put = subcommand("put", "Set a key's value").arg(
        bytes_argument("value", "VALUE").help("The value [default: all bytes of standard input]"),
    );
    let del = subcommand("del", "Delete a key, or the keys with a prefix").arg(&prefix);
    let watch = subcommand("watch", "Print changes until interrupted")
        .arg(prefix)
        .arg(revision.help("Start with the changes of this revision"));
    Command::new("kv")
        .about("Get, put, delete, watch and import keys in the key-value store")
        .after_help(HELP)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([get, put, del, watch, import::command()])
}

fn bytes_argument(name: &'static str, value_name: &'static str) -> Arg {
    let arg = Arg::new(name).value_name(value_name);
    arg.value_parser(value_parser!(OsString))
        .allow_negative_numbers(true)
}

fn subcommand(name: &'static str, about: &'static str) -> Command {
    let key = bytes_argument("key", "KEY").required(true);
    Command::new(name)
        .about(about)
        .after_help(HELP)
        .arg(key.help("The key, exactly as written"))
        .args(connection::options())
        .arg(json_flag())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let (name, args) = args.subcommand().context("See synod kv --help.")?;
    if name == "import" {
        return synod_command::runtime::block_on(import::run(args))?;
    }
    let key = bytes(args, "key").unwrap_or_default();
    let is_prefix = name != "put" && args.get_flag("prefix");
    ensure!(
        is_prefix || !key.is_empty(),
        "the key is empty. To list all keys, run: synod kv get '' --prefix"
    );
    let keys = Keys { key, is_prefix };
    let mut out = Printer::stdout(args.get_flag("json"));
    let revision = || args.get_one::<i64>("rev").copied().unwrap_or_default();
    synod_command::runtime::block_on(async {
        let client = connection::client(args).await?;
        if name == "get" && args.get_flag("prove") {
            return prove::run(args, client, &keys, revision()).await;
        }
        let gateway = Gateway::new(client);
        match name {
            "get" => {
                let keys_only = args.get_flag("keys-only");
                get(&gateway, &keys, revision(), keys_only, &mut out).await
            }
            "put" => put(&gateway, keys.key, put_value(args)?, &mut out).await,
            "del" => delete(&gateway, &keys, &mut out).await,
            _ => watch::follow(&gateway, &keys, revision(), &mut out).await,
        }
    })?
}

fn bytes(args: &ArgMatches, name: &str) -> Option<Vec<u8>> {
    let text = args.get_one::<OsString>(name);
    text.cloned().map(OsString::into_vec)
}

fn put_value(args: &ArgMatches) -> anyhow::Result<Vec<u8>> {
    if let Some(value) = bytes(args, "value") {
        return Ok(value);
    }
    if io::stdin().is_terminal() {
        output::warn("Type the value, then press Ctrl-D.");
    }
    let mut value = Vec::new();
    let read = io::stdin().take(VALUE_LEN_MAX + 1).read_to_end(&mut value);
    read.context("cannot read the value from standard input")?;
    ensure!(
        value.len() as u64 <= VALUE_LEN_MAX,
        "the value is larger than the limit of 1.5 MiB. Split it over several keys"
    );
    Ok(value)
}

fn no_such_key(keys: &Keys) -> NoSuchKey {
    NoSuchKey(output::plain(&output::escaped(&keys.key)))
}

async fn get(
    gateway: &Gateway,
    keys: &Keys,
    revision: i64,
    keys_only: bool,
    out: &mut Printer,
) -> anyhow::Result<()> {
    let mut found = false;
    let print_page = |page: &[pb::KeyValue]| {
        for entry in page {
            found = true;
            match (keys_only, keys.is_prefix) {
                (true, _) => out.record(entry, &[&entry.key])?,
                (false, true) => out.record(entry, &[&entry.key, &entry.value])?,
                (false, false) => out.value(entry)?,
            }
        }
        out.flush()
    };
    range::read(gateway, keys, revision, keys_only, print_page).await?;
    ensure!(found || keys.is_prefix, no_such_key(keys));
    Ok(())
}

async fn put(
    gateway: &Gateway,
    key: Vec<u8>,
    value: Vec<u8>,
    out: &mut Printer,
) -> anyhow::Result<()> {
    let (response, summary) = gateway.put(key, value).await?;
    out.record(&response, &[summary.as_bytes()])?;
    Ok(out.flush()?)
}

async fn delete(gateway: &Gateway, keys: &Keys, out: &mut Printer) -> anyhow::Result<()> {
    // An unset shell variable must not empty the store.
    ensure!(
        !keys.key.is_empty(),
        "an empty prefix would delete every key. If you mean that, run: etcdctl del '' --from-key"
    );
    let (response, summary) = gateway.delete(keys).await?;
    ensure!(response.deleted > 0 || keys.is_prefix, no_such_key(keys));
    out.record(&response, &[summary.as_bytes()])?;
    Ok(out.flush()?)
}
