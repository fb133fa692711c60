//! The `synod contract` commands that take one argument and send one transaction.

use super::options::address;
use super::send::Owner;
use super::signer;
use anyhow::Context;
use clap::{Arg, ArgMatches, Command};
use synod_chain::governance::{Action, Decision};
use synod_command::parse::hash;
use synod_wire::{Address, Hash, Token};

/// What the word is.
#[derive(Clone, Copy)]
enum Argument {
    App(fn(Address) -> Decision),
    /// With the argument's help text.
    Hash(fn(Hash) -> Action, &'static str),
    Token(fn(Token) -> Decision),
}

/// Each command's name, its summary, the account that may send it, and its argument.
const ALL: [(&str, &str, &str, Argument); 9] = [
    (
        "allow-app",
        "Let the nodes of another dstack app register",
        "contract owner",
        Argument::App(Decision::AllowApp),
    ),
    (
        "allow-compose",
        "Allow a compose file to get keys and join",
        "contract owner",
        Argument::Hash(
            |hash| Action::Decision(Decision::AllowCompose(hash)),
            "Hash from `synod compose-hash`",
        ),
    ),
    (
        "allow-image",
        "Allow a dstack OS image to get keys and join",
        "contract owner",
        Argument::Hash(
            |hash| Action::Decision(Decision::AllowImage(hash)),
            "Hash from the image's digest.txt",
        ),
    ),
    (
        "remove-compose",
        "Stop allowing a compose file; nodes of other versions drop those that run it",
        "contract owner",
        Argument::Hash(Action::RemoveCompose, "Hash from `synod compose-hash`"),
    ),
    (
        "remove-image",
        "Stop allowing a dstack OS image; nodes of other versions drop those that run it",
        "contract owner",
        Argument::Hash(Action::RemoveImage, "Hash from the image's digest.txt"),
    ),
    (
        "allow-device",
        "Allow a processor to get keys and join",
        "contract owner",
        Argument::Hash(Action::AllowDevice, DEVICE),
    ),
    (
        "remove-device",
        "Stop allowing a processor; it keeps the keys that it has",
        "contract owner",
        Argument::Hash(Action::RemoveDevice, DEVICE),
    ),
    (
        "deactivate",
        "End a node's registration and adoption",
        "token owner or contract owner",
        Argument::Token(Decision::Deactivate),
    ),
    (
        "revoke",
        "Burn a membership token and end all its rights",
        "contract owner",
        Argument::Token(Decision::Revoke),
    ),
];

const DEVICE: &str = "SHA-256 of the processor's PPID, as `synod verify` prints it";
const WORD: &str = "word";
const INSECURE: &str = "insecure-image";
const REPEAT_WARNING: &str = "Warning: on this contract, allowing a hash again restarts its delay. Nodes of other \
                              versions then drop the members that run it. See `synod contract history`.";

pub(super) fn commands() -> impl Iterator<Item = Command> {
    ALL.into_iter().map(|(name, about, sender, argument_kind)| {
        let arg = Arg::new(WORD).required(true);
        let (value_name, arg) = match argument_kind {
            Argument::App(_) => (
                "APP_ID",
                arg.value_parser(address).help("App id, 40 hex digits"),
            ),
            Argument::Hash(_, help) => ("HASH", arg.value_parser(hash).help(help)),
            Argument::Token(_) => (
                "TOKEN_ID",
                arg.value_parser(synod_input::integer).help("Token id"),
            ),
        };
        let example = format!("synod contract {name} {value_name} --keystore owner.json");
        Command::new(name)
            .about(format!("{about} ({sender})"))
            .arg(arg.value_name(value_name))
            .args((name == "allow-image").then(|| {
                crate::args::switch(
                    INSECURE,
                    "Allow a development image, or one with a known flaw",
                )
            }))
            .after_help(signer::help(&example))
    })
}

/// None: no command of this table.
pub(super) async fn take(
    name: &str,
    owner: &Owner<'_>,
    args: &ArgMatches,
) -> Option<anyhow::Result<()>> {
    let (_, about, _, argument_kind) = ALL.into_iter().find(|(known, ..)| *known == name)?;
    let decision = match argument_kind {
        Argument::App(decision) => args
            .get_one(WORD)
            .copied()
            .map(|app| (Action::Decision(decision(app)), app.to_string())),
        Argument::Hash(decision, _) => args
            .get_one(WORD)
            .copied()
            .map(|hash| (decision(hash), hash.to_string())),
        Argument::Token(decision) => {
            let token = args.get_one::<u64>(WORD).copied().map(Token);
            token.map(|token| (Action::Decision(decision(token)), token.to_string()))
        }
    };
    let taken = async {
        let (decision, shown) = decision.context("the argument is missing")?;
        if let Action::Decision(Decision::AllowImage(hash)) = &decision
            && let Some(advisory) = synod_audit::images::advisory(&hash.0)
            && !args.get_flag(INSECURE)
        {
            anyhow::bail!("{advisory} To let it have the cluster's keys anyway, pass --{INSECURE}");
        }
        let what = format!("{name} {shown}: {about}");
        if let Action::Decision(Decision::AllowCompose(_) | Decision::AllowImage(_)) = decision {
            let chain = owner.chain;
            if chain.upgrade_delay(chain.head().await?).await?.is_none() {
                super::warn(REPEAT_WARNING);
            }
        }
        if let Action::RemoveCompose(_) | Action::RemoveImage(_) = decision {
            let delay = owner.chain.upgrade_delay(owner.chain.head().await?).await?;
            super::warn(&format!(
                "Warning: a node that still runs this hash gets no keys at its next boot. Allowing it again takes {} s \
                 for the KMS, and contract_delay_s for nodes of other versions. `synod upgrade` shows what they run.",
                delay.map_or(0, |it| it.delay_s)
            ));
        }
        owner.take(decision, &what).await.map(drop)
    };
    Some(taken.await)
}
