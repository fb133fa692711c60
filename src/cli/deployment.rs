//! `--deployment`: completes a command line from a deployment's folder.
//!
//! The command line is parsed twice. The first pass finds the command and the flags that the user has given. Each option
//! that the folder knows, and that the command has but lacks, is then added as a flag. A new command therefore only has
//! to use the shared option names.

use crate::api;
use crate::args::flag;
use anyhow::{Context, Result, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use std::ffi::OsString;
use std::path::PathBuf;
use synod_command::files::{read_file, typed_path};
use synod_command::output;
use synod_deploy::{AppAddress, Published};
use synod_receipt::{RECEIPT_MAX, Receipt};

const OPTION: &str = "deployment";
/// The id of the argument that names an `[app.NAME]`.
pub(crate) const APPLICATION: &str = "application";
const VARIABLE: &str = "SYNOD_DEPLOYMENT";

/// The commands that do not call a deployed cluster.
const UNRELATED: &str =
    "agent bench completions compose compose-hash deploy devnet doctor explain node up";
/// These run where the host may control the environment, so they ignore [`VARIABLE`].
const GUARDS: [&str; 2] = ["guard", "sidecar"];
/// With one of these, also from a variable, a command does not get the token that overrides every role.
const CREDENTIALS: [&str; 4] = ["cert", "dstack-socket", "keystore", "user"];

/// Adds the option to a subcommand of `synod`, if it calls a cluster.
pub(crate) fn add_option(command: Command) -> Command {
    let help = "The folder that synod deploy has written. It supplies the addresses, CA, API token, contract, chain and \
                policy that no flag gives";
    let option = flag(OPTION, "DIR", help).help_heading(None::<&str>);
    let name = command.get_name();
    if UNRELATED.split(' ').any(|it| it == name) {
        command
    } else if GUARDS.contains(&name) {
        command.arg(option)
    } else {
        command.arg(option.env(VARIABLE).global(true))
    }
}

/// The address of the application that a command names.
pub(crate) fn application(args: &ArgMatches) -> Result<AppAddress> {
    let text = |id| {
        args.get_one::<String>(id)
            .filter(|it| !it.trim().is_empty())
    };
    let name = text(APPLICATION).context("name the application")?;
    AppAddress::named(
        &typed_path(text(OPTION).map_or("deploy", String::as_str))?,
        name,
    )
}

/// Returns the command line with what its deployment supplies. The parser reports any mistake in it later.
pub(crate) fn complete(synod: fn() -> Command, mut words: Vec<OsString>) -> Result<Vec<OsString>> {
    let is_option = |word: &OsString| word.as_encoded_bytes().starts_with(b"--deployment");
    if !words.iter().any(is_option) && std::env::var_os(VARIABLE).is_none() {
        return Ok(words);
    }
    let mut synod = synod().ignore_errors(true);
    synod.build();
    let Ok(matches) = synod.try_get_matches_from_mut(&words) else {
        return Ok(words);
    };
    let mut line = Line::of(&synod, &matches);
    let Some(dir) = line.text(OPTION) else {
        return Ok(words);
    };
    // An unset shell variable must not send the command to a local cluster.
    if dir.trim().is_empty() {
        ensure!(
            !line.is_given(OPTION),
            "--deployment is empty. Name a folder"
        );
        return Ok(words);
    }
    let source = match line.is_given(OPTION) {
        true => "--deployment",
        false => VARIABLE,
    };
    // These need only the application's address, which may be all that a client's folder has.
    if line.arg(APPLICATION).is_some() {
        return Ok(words);
    }
    let mut supply = || {
        let folder = Published::open(&typed_path(dir)?)?;
        match GUARDS.contains(&line.command.get_name()) {
            true => supply_guard(&mut line, &folder),
            false => {
                supply_nodes(&mut line, &folder).and_then(|()| supply_chain(&mut line, &folder))
            }
        }
    };
    supply().context(source)?;
    let end = words.iter().position(|word| word == "--");
    let end = end.unwrap_or(words.len());
    words.splice(end..end, line.flags.into_iter().map(OsString::from));
    words.extend(line.positional.map(OsString::from));
    Ok(words)
}

/// The innermost subcommand of a command line, and what is added to it.
struct Line<'a> {
    command: &'a Command,
    matches: &'a ArgMatches,
    flags: Vec<String>,
    positional: Option<String>,
}

impl<'a> Line<'a> {
    fn of(mut command: &'a Command, mut matches: &'a ArgMatches) -> Self {
        while let Some((name, inner)) = matches.subcommand()
            && let Some(subcommand) = command.find_subcommand(name)
        {
            (command, matches) = (subcommand, inner);
        }
        Self {
            command,
            matches,
            flags: Vec::new(),
            positional: None,
        }
    }

    fn arg(&self, id: &str) -> Option<&'a Arg> {
        self.command.get_arguments().find(|arg| arg.get_id() == id)
    }

    fn text(&self, id: &str) -> Option<&'a str> {
        let value = self.matches.try_get_one::<String>(id);
        value.ok().flatten().map(String::as_str)
    }

    fn is_given(&self, id: &str) -> bool {
        self.arg(id).is_some() && self.matches.value_source(id) == Some(ValueSource::CommandLine)
    }

    /// Whether the command has this option, and the user has given neither it nor one that excludes it.
    fn lacks(&self, id: &str) -> bool {
        let excludes = |one: &Arg, other: &Arg| {
            let excluded = self.command.get_arg_conflicts_with(one);
            excluded.iter().any(|it| it.get_id() == other.get_id())
        };
        self.arg(id).is_some_and(|arg| {
            let all = self.command.get_arguments();
            let mut given = all.filter(|it| self.is_given(it.get_id().as_str()));
            !given.any(|it| it.get_id() == id || excludes(it, arg) || excludes(arg, it))
        })
    }

    fn add(&mut self, id: &str, value: Option<impl AsRef<str>>) {
        let arg = self.arg(id).filter(|_| self.lacks(id));
        let Some((arg, value)) = arg.zip(value) else {
            return;
        };
        match (arg.get_long(), value.as_ref()) {
            (Some(long), "") => self.flags.push(format!("--{long}")),
            (Some(long), value) => self.flags.push(format!("--{long}={value}")),
            (None, value) => self.positional = Some(value.to_owned()),
        }
    }

    /// The option that names the nodes. `contract fund` has a positional `node`, which is no address.
    fn address_option(&self) -> Option<&'static str> {
        let is_path = |url: &str| synod_input::value(url).starts_with('/');
        match self.arg("node") {
            Some(node) if node.is_positional() => None,
            Some(_) if self.text("url").is_none_or(is_path) => Some("node"),
            _ => ["url", "what"]
                .into_iter()
                .find(|id| self.arg(id).is_some()),
        }
    }
}

fn shown(path: Option<PathBuf>) -> Option<String> {
    path.map(|path| path.display().to_string())
}

/// The addresses, and the CA and the API token that go with them.
fn supply_nodes(line: &mut Line<'_>, folder: &Published) -> Result<()> {
    let Some(id) = line.address_option() else {
        return Ok(());
    };
    let own = folder.all_urls();
    let named: Vec<&str> = if line.is_given(id) {
        let lists = line.matches.get_many::<String>(id).into_iter().flatten();
        lists.flat_map(|list| synod_input::list(list)).collect()
    } else if line.lacks(id) && !(line.is_given("wallet") && line.is_given("instance")) {
        let token = line.matches.try_get_one::<u64>("token").ok().flatten();
        let mut urls = match token.and_then(|token| folder.url_of(*token)) {
            Some(url) => vec![url],
            None => folder.urls(),
        };
        ensure!(!urls.is_empty(), "it has no node yet. Run synod deploy");
        // A verdict is about one node.
        urls.truncate(if id == "what" { 1 } else { usize::MAX });
        line.add(id, Some(urls.join(",")));
        urls
    } else {
        return Ok(());
    };
    let is_own = |address: &str| own.iter().any(|url| api::is_same_node(url, address));
    let is_tls = |address: &str| synod_input::word(address).starts_with("https://");
    if named.iter().all(|it| is_own(it) || is_tls(it)) && !named.is_empty() {
        line.add("tls-ca", shown(folder.ca()));
    }
    // Without the cluster's CA, anyone with a public certificate for the gateway's domain would get the token.
    let token = folder.api_token().filter(|_| folder.ca().is_some());
    let is_set = |id: &str| line.is_given(id) || line.text(id).is_some_and(|it| !it.is_empty());
    // An undo needs the token as well as the owner's key.
    let has_credential = CREDENTIALS.into_iter().any(is_set) && line.command.get_name() != "undo";
    let Some(token) = shown(token).filter(|_| line.lacks("http-token") && !has_credential) else {
        return Ok(());
    };
    match named.iter().find(|it| !is_own(it)) {
        Some(other) => output::warn(&output::plain(&format!(
            "warning: {other} is not a node of {}, so that deployment's API token is not sent",
            folder.dir.display()
        ))),
        None if named.is_empty() => {}
        None => line.add("http-token", Some(format!("file:{token}"))),
    }
    Ok(())
}

/// Only a regular file is looked at, because a pipe can be read only once.
fn is_receipt(path: &str) -> bool {
    let path = typed_path(path).ok().filter(|it| it.is_file());
    let bytes = path.and_then(|it| read_file(&it, RECEIPT_MAX as u64).ok());
    let text = bytes.and_then(|it| synod_input::text(&it).ok());
    text.is_some_and(|it| Receipt::is_receipt(&it))
}

fn supply_chain(line: &mut Line<'_>, folder: &Published) -> Result<()> {
    line.add("contract", folder.contract());
    line.add("anchor-contract", folder.anchor_contract());
    if line.lacks("max-age") {
        line.add(
            "max-age",
            folder.anchor_age_max_s().map(|it| format!("{it}s")),
        );
    }
    line.add("chain-id", folder.chain_id());
    // A nonce asks for a fresh answer, which a retired release must not give.
    let is_for_receipt = !line.is_given("nonce") && line.text("what").is_some_and(is_receipt);
    let releases = folder.receipts_policy().filter(|_| is_for_receipt);
    line.add("policy", shown(releases.or(folder.policy())));
    if line.lacks("rpc") {
        let rpc = folder.rpc()?;
        ensure!(
            rpc.is_some() || line.matches.value_source("rpc") != Some(ValueSource::DefaultValue),
            "its deployment file, which lists the RPC endpoints, is not beside the folder. Pass --rpc URL"
        );
        line.add("rpc", rpc);
        line.add("rpc-ca", shown(folder.rpc_ca()));
    }
    Ok(())
}

fn supply_guard(line: &mut Line<'_>, folder: &Published) -> Result<()> {
    ensure!(
        !folder.guard_flags.is_empty(),
        "it has no guard.flags yet. Run synod deploy until it finishes"
    );
    // The endpoints belong to the folder's policy, and a pinned one refuses them.
    let has_own_policy = line.is_given("policy");
    let flags = folder.guard_flags.iter();
    let flags = Vec::from_iter(flags.filter(|it| !(has_own_policy && it.0.starts_with("rpc"))));
    for (name, value) in &flags {
        ensure!(
            line.arg(name).is_some(),
            "guard.flags has --{name}, which this command does not know. Use the release that wrote the file"
        );
        line.add(name, Some(value));
    }
    let lists = |name: &str| flags.iter().any(|it| it.0 == name);
    if lists("rpc-hosts") && !lists("rpc") && line.lacks("rpc") {
        line.add("rpc", folder.rpc()?);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
