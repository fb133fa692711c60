//! The owner's requests to a node's API: `synod leave`, `synod recover` and adoption by signature.

use super::options::{self, text, yes_flag};
use super::{cold, signer, typed, waiting};
use crate::api::{self, tls_ca_option, tls_pin_option};
use crate::args::{switch, value};
use anyhow::{Context, ensure};
use clap::builder::TypedValueParser;
use clap::{Arg, ArgMatches, Command};
use rand_core::{OsRng, RngCore};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::ffi::OsStr;
use std::fmt;
use std::time::Duration;
use synod_api::client::{Client, Method};
use synod_api::types::{Acknowledgement, Status};
use synod_chain::{Wallet, operator};
use synod_command::output::plain;
use synod_command::owner::{confirmed, report};
use synod_command::say;
use synod_node::clock::unix_seconds;
use synod_node::datadir::CONTROL;
use synod_node::driver::departure::STILL_LEAVING;
use synod_wire::ballot::Domain;
use synod_wire::{Incarnation, Request, Token, key};

/// What a command waits for, for whoever watches.
pub(super) const ANSWER: &str = "waiting for the node's response";
/// Two transactions on a slow chain.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(180);
/// A node responds to `/leave` within 25 s, and its two transactions may take a minute each.
const LEAVE_POLLS_MAX: usize = 8;
/// A signature's time, seconds.
const DEADLINE_S: u64 = 120;
/// The same for whoever has to fetch his wallet: a node takes 300 s at most, by its own clock.
const DEADLINE_COLD_S: u64 = 240;

/// Parses `--token`. Its error does not repeat the value, which may be an API token that was given by mistake.
#[derive(Clone)]
struct TokenId;

impl TypedValueParser for TokenId {
    type Value = u64;

    fn parse_ref(
        &self,
        command: &Command,
        _: Option<&Arg>,
        text: &OsStr,
    ) -> Result<u64, clap::Error> {
        synod_input::integer(&text.to_string_lossy()).map_err(|_| {
            let mut why =
                "--token is not a token id. Write the node's number, such as 1".to_owned();
            if command
                .get_arguments()
                .any(|arg| arg.get_id() == "http-token")
            {
                why += ". Pass the API token with --http-token file:PATH";
            }
            (command.clone()).error(clap::error::ErrorKind::ValueValidation, why)
        })
    }
}

pub(super) fn keys(command: Command) -> Command {
    let token = value("token", "TOKEN_ID")
        .value_parser(TokenId)
        .help("Token id of the node. The signature is valid for this node only");
    let options = [token].into_iter().chain(options::contract_options());
    let options = options.chain(options::key_options());
    command.args(options.map(|arg| arg.help_heading("Signing")))
}

/// Adds the options that select a node, and those that sign for it.
pub(super) fn place(command: Command) -> Command {
    let dir = value("data-dir", "DIR");
    let node = value("node", "URLS").conflicts_with("data-dir");
    keys(command)
        .arg(dir.help("Data directory of a node on this machine. Needs no signature"))
        .arg(
            node.help(
                "A node anywhere, as HOST:PORT or a URL, or a list of them. The token's owner signs the request",
            ),
        )
        .args([tls_pin_option(), tls_ca_option()].map(|arg| arg.conflicts_with("data-dir")))
}

/// Like [`place`], with the options for a cold wallet.
pub(super) fn signed_place(command: Command) -> Command {
    let asked = value("asked", "ID")
        .value_parser(Moment::read)
        .requires("signature")
        .help("With --signature, the id that --print showed for the signed message");
    let [print, signature] = cold::arguments();
    let cold = [print.requires("node"), signature.requires("asked"), asked];
    place(command).args(cold.map(|arg| arg.help_heading("Cold wallet")))
}

pub(super) fn recover_command() -> Command {
    signed_place(Command::new("recover"))
        .about("Resume a cluster after a majority of its disks is lost")
        .long_about(
            "Resume a cluster after a majority of its disks is lost.\n\n\
             The node is allowed to vote for the longest remaining log, which may lack committed entries.\n\
             The owners of a majority of the nodes must do the same, unless a leader is elected sooner.\n\
             It refuses if a scheduled backup is newer than that log. The log records the recovery permanently.",
        )
        .args([yes_flag(), options::discard_flag()])
        .after_help(signer::help(
            "synod recover --data-dir DIR\n\
             synod recover --node https://node1.example --token 1 --contract ADDRESS --keystore owner.json",
        ))
}

pub(super) fn leave_command() -> Command {
    signed_place(Command::new("leave"))
        .about("Deregister a node and stop it; its membership token and credits remain")
        .arg(switch(
            "refund",
            "Send the node's remaining ether to the account that owned the token at registration [default: keep it]",
        ))
        .arg(yes_flag())
        .after_help(signer::help(
            "synod leave --data-dir DIR --refund\n\
             synod leave --node https://node1.example --token 1 --contract ADDRESS --keystore owner.json\n\
             synod leave --node https://node1.example --token 1 --contract ADDRESS --print",
        ))
}

pub(super) async fn leave(args: &ArgMatches) -> anyhow::Result<()> {
    let refund = args.get_flag("refund");
    let gas = match refund {
        true => "Its remaining ether goes to the account that owned the token at registration",
        false => "Its ether stays in its wallet unless you pass --refund",
    };
    let what = format!("The node leaves the cluster and stops until it is started again. {gas}");
    agreed(args, &what, "Continue?")?;
    let body = json!({ "refund": refund }).to_string();
    if args.get_flag("print") {
        return tell(args, "/leave", &body).await;
    }
    let (mut key, mut polls) = (None, 1);
    let answer: Acknowledgement = loop {
        let asking = ask(args, &mut key, Method::POST, "/leave", &body);
        match waiting(args, ANSWER, asking).await {
            Err(why) if polls < LEAVE_POLLS_MAX && why.to_string().contains(STILL_LEAVING) => {
                let why = why.to_string();
                let progress = why.find(STILL_LEAVING).map_or("", |at| &why[at..]);
                report(&format!("waiting    {progress}"));
            }
            answer => break answer?,
        }
        polls += 1;
    };
    report(&plain(&answer.message));
    Ok(())
}

pub(super) async fn recover(args: &ArgMatches) -> anyhow::Result<()> {
    let what = "Log entries that exist only on the lost disks are discarded permanently";
    agreed(args, what, "Are those disks lost for good?")?;
    let body = match args.get_flag(options::DISCARD_NEWER) {
        true => json!({ "discard_newer_writes": true }).to_string(),
        false => String::new(),
    };
    if let Some(answer) = post(args, "/recovery", &body).await? {
        say!("{}", plain(&answer.message));
        // Some of the node's answers already say so.
        if !answer.message.contains("majority") {
            say!(
                "The owners of a majority of the nodes must do the same, unless a leader is elected sooner."
            );
        }
    }
    Ok(())
}

/// Whoever signs with a cold wallet agrees by that.
pub(super) fn agreed(args: &ArgMatches, what: &str, question: &str) -> anyhow::Result<()> {
    if args.get_flag("print") {
        say!("action     {what}");
        return Ok(());
    }
    confirmed(&format!("{what}. {question}"), args.get_flag("yes"))
}

/// Sends a command, and prints the node's message.
pub(super) async fn tell(args: &ArgMatches, path: &str, body: &str) -> anyhow::Result<()> {
    if let Some(answer) = post(args, path, body).await? {
        say!("{}", plain(&answer.message));
    }
    Ok(())
}

/// Sends a command. `None` means that a cold wallet has yet to sign it.
pub(super) async fn post(
    args: &ArgMatches,
    path: &str,
    body: &str,
) -> anyhow::Result<Option<Acknowledgement>> {
    match args.get_flag("print") {
        true => signed_cold(args, path, body).await,
        false => waiting(args, ANSWER, ask(args, &mut None, Method::POST, path, body))
            .await
            .map(Some),
    }
}

/// A client for the node that `--data-dir` or `--node` names.
pub(super) fn unsigned(args: &ArgMatches) -> anyhow::Result<Client> {
    if let Some(dir) = options::path(args, "data-dir")? {
        return Ok(Client::unix(&dir.join(CONTROL))?.with_timeout(ANSWER_MAX));
    }
    let url = text(args, "node");
    ensure!(
        !url.is_empty(),
        "no node given. Pass --deployment DIR or --node URL, or --data-dir DIR for a node on this machine"
    );
    client(args, url)
}

/// Sends a request over the control socket, or signed. A `GET` without `--token` is not signed.
/// `key` keeps the opened key, so that several requests need the password only once.
pub(super) async fn ask<T: DeserializeOwned>(
    args: &ArgMatches,
    key: &mut Option<Wallet>,
    method: Method,
    path: &str,
    body: &str,
) -> anyhow::Result<T> {
    let mut node = unsigned(args)?;
    let is_remote = options::path(args, "data-dir")?.is_none();
    if is_remote && (method != Method::GET || args.get_one::<u64>("token").is_some()) {
        node = signed(args, key, node, &method, path, body).await?;
    }
    Ok(node.call(method, path, body).await?)
}

pub(super) fn client(args: &ArgMatches, url: &str) -> anyhow::Result<Client> {
    Ok(api::client(args, url)?.with_timeout(ANSWER_MAX))
}

pub(super) async fn status(args: &ArgMatches, url: &str) -> anyhow::Result<Status> {
    Ok(client(args, url)?.status().await?)
}

/// Delivers the owner's signature to a node that waits for adoption, and returns the node's message.
pub(super) async fn adopt(
    args: &ArgMatches,
    url: &str,
    signature: &[u8],
) -> anyhow::Result<String> {
    let body = json!({ "signature": format!("0x{}", hex::encode(signature)) }).to_string();
    let node = client(args, url)?;
    let answer: Acknowledgement = node.call(Method::POST, "/adoption", &body).await?;
    Ok(plain(&answer.message))
}

/// Checks that `node` is the one that the options name, so a wrong address cannot obtain a signature for itself.
async fn meant(args: &ArgMatches, node: &Client) -> anyhow::Result<(Domain, (Token, Incarnation))> {
    let meant = |name: &str| args.get_one::<u64>(name).copied();
    let token =
        meant("token").context("a signed request is for one node. Pass --token TOKEN_ID")?;
    let domain = Domain {
        chain_id: meant("chain-id").context("--chain-id")?,
        contract: options::contract(args)?,
    };
    let status = node.status().await?;
    let found = (
        status.token_id,
        &status.chain.contract,
        status.chain.chain_id,
    );
    ensure!(
        found == (token, &domain.contract.to_string(), domain.chain_id),
        "{} is a different node: expected node {token} of contract {} on chain id {}, found node {} of {} on chain id \
         {}. Correct the address, --token, --contract or --chain-id",
        node.address(),
        domain.contract,
        domain.chain_id,
        found.0,
        plain(found.1),
        found.2
    );
    let boot = (Token(token), Incarnation(status.incarnation));
    Ok((domain, boot))
}

/// A client for the node that the options name, once it has responded as that node.
pub(super) async fn checked(args: &ArgMatches) -> anyhow::Result<Client> {
    let node = unsigned(args)?;
    match options::path(args, "data-dir")? {
        Some(_) => drop(node.status().await?),
        None => drop(meant(args, &node).await?),
    }
    Ok(node)
}

/// Signs one request with a local key, and returns the client that sends it.
pub(super) async fn signed(
    args: &ArgMatches,
    key: &mut Option<Wallet>,
    node: Client,
    method: &Method,
    path: &str,
    body: &str,
) -> anyhow::Result<Client> {
    let (domain, boot) = meant(args, &node).await?;
    let wallet = match key {
        Some(wallet) => wallet,
        None => key.insert(signer::open(args, domain.chain_id)?),
    };
    let moment = Moment::now(DEADLINE_S)?;
    let request = moment.request(boot, method, path, body);
    let signature = operator::sign(wallet, domain.request_digest(&request));
    Ok(node.with_authorization(moment.authorization(&signature)))
}

/// With a key that is elsewhere; none: the message is shown, and its signature is yet to come.
async fn signed_cold(
    args: &ArgMatches,
    path: &str,
    body: &str,
) -> anyhow::Result<Option<Acknowledgement>> {
    let node = client(args, text(args, "node"))?;
    let (domain, boot) = meant(args, &node).await?;
    let moment = match args.get_one::<Moment>("asked") {
        Some(asked) => *asked,
        None => {
            say!("deadline   the signature is valid for {DEADLINE_COLD_S} s");
            Moment::now(DEADLINE_COLD_S)?
        }
    };
    let method = Method::POST;
    let request = moment.request(boot, &method, path, body);
    let message = typed::request(&domain, &request);
    let again = format!("--asked {moment}");
    let signature = cold::signature(args, "the wallet of the token's owner", &message, &again)?;
    let Some(signature) = signature else {
        return Ok(None);
    };
    // whose it has to be says the node
    ensure!(
        key::signer(&domain.request_digest(&request), &signature).is_some(),
        "this is not a valid 65-byte signature ({} bytes given). Sign exactly the message above",
        signature.len()
    );
    let node = node.with_authorization(moment.authorization(&signature));
    let answer = waiting(args, ANSWER, node.call(method, path, body)).await?;
    Ok(Some(answer))
}

/// What makes a signed request serve once, and not for long.
#[derive(Clone, Copy)]
struct Moment {
    /// Unix seconds.
    deadline: u64,
    nonce: [u8; 32],
}

impl Moment {
    fn now(lasts_s: u64) -> anyhow::Result<Self> {
        let mut nonce = [0; 32];
        OsRng.try_fill_bytes(&mut nonce)?;
        let deadline = unix_seconds() + lasts_s;
        Ok(Self { deadline, nonce })
    }

    /// As it is displayed.
    fn read(text: &str) -> Result<Self, String> {
        let read = || {
            let (deadline, digits) = synod_input::value(text).split_once('-')?;
            let mut nonce = [0; 32];
            hex::decode_to_slice(digits, &mut nonce).ok()?;
            let deadline = deadline.parse().ok()?;
            Some(Self { deadline, nonce })
        };
        read().ok_or_else(|| {
            "not a message id. Copy the value that --print showed after --asked".to_owned()
        })
    }

    fn request<'a>(
        &self,
        (token, incarnation): (Token, Incarnation),
        method: &'a Method,
        path: &'a str,
        body: &'a str,
    ) -> Request<'a> {
        Request {
            token,
            incarnation,
            method: method.as_str(),
            path,
            body: body.as_bytes(),
            deadline: self.deadline,
            nonce: self.nonce,
        }
    }

    fn authorization(&self, signature: &[u8]) -> String {
        format!(
            "Synod deadline={},nonce={},signature=0x{}",
            self.deadline,
            hex::encode(self.nonce),
            hex::encode(signature)
        )
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.deadline, hex::encode(self.nonce))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_id_round_trips() {
        let moment = Moment {
            deadline: 1_767_000_000,
            nonce: [7; 32],
        };
        let read = Moment::read(&moment.to_string()).expect("its own name");
        assert_eq!((read.deadline, read.nonce), (moment.deadline, moment.nonce));
        for wrong in ["", "1-", "-07", "1767000000-07", "x-07"] {
            assert!(Moment::read(wrong).is_err(), "{wrong:?}");
        }
    }
}
