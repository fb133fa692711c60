//! `synod agent key PATH`: prints a derived public key, and checks its signature chain against a given KMS root.
//! The private key is printed only with `--show-private-key`.

use super::{hex_0x, line};
use crate::args::{switch, value};
use clap::{Arg, ArgMatches, Command};
use std::io::Write;
use synod_agent::{Agent, DerivedKey};
use synod_attest::{keychain, keychain::KmsRoot};
use synod_command::parse::{address_or_warn, fixed, typed_hex};

pub(super) fn command() -> Command {
    Command::new("key")
        .about("Derive a key, and show its public key, address and signature chain")
        .arg(Arg::new("path").value_name("PATH").required(true).help(
            "Derivation path. Any process with access to the socket can derive any path's key",
        ))
        .arg(
            value("purpose", "TEXT")
                .default_value("")
                .help("Purpose that is signed with the public key. It does not change the key"),
        )
        .arg(
            value("kms-root", "HEX")
                .value_parser(kms_root)
                .help("Verify the chain against this KMS root (address or public key). Take it from the contract"),
        )
        .arg(
            value("app-id", "HEX")
                .value_parser(address_or_warn)
                .requires("kms-root")
                .help("App id that the chain must name [default: the one that the agent reports]"),
        )
        .arg(
            switch("show-private-key", "Also print the private key. Anyone who sees it can sign with it"),
        )
}

pub(super) async fn run(
    agent: &Agent,
    args: &ArgMatches,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let text = |name| args.get_one::<String>(name).map_or("", String::as_str);
    let (path, purpose) = (text("path"), text("purpose"));
    let key = agent.key(path, purpose).await?;
    line(out, "path", format!("{path:?}"))?;
    line(out, "purpose", format!("{purpose:?}"))?;
    let public = key.public_compressed();
    line(out, "public key", hex_0x(public))?;
    line(out, "address", hex_0x(key.address()))?;
    if args.get_flag("show-private-key") {
        line(out, "private key", hex_0x(key.secret.expose()))?;
    }
    for (number, link) in key.signature_chain.iter().enumerate() {
        let shown = format!("{} ({})", hex::encode(link), signer(number, link));
        line(out, &format!("link {number}"), shown)?;
    }
    let Some(root) = args.get_one::<KmsRoot>("kms-root") else {
        let hint = "not verified; pass --kms-root to verify it";
        return Ok(line(out, "chain", hint)?);
    };
    verified(agent, args, &key, root, out).await
}

/// Says who vouches for whom; a chain that does not hold ends the command with the reason.
async fn verified(
    agent: &Agent,
    args: &ArgMatches,
    key: &DerivedKey,
    root: &KmsRoot,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let (app_id, word) = match args.get_one::<[u8; 20]>("app-id") {
        Some(app_id) => (*app_id, "as given"),
        None => (
            agent.info().await?.app_id,
            "reported by the agent; pass --app-id to check it",
        ),
    };
    line(out, "app id", format!("0x{} ({word})", hex::encode(app_id)))?;
    let purpose = args.get_one::<String>("purpose").map_or("", String::as_str);
    let public = key.public_compressed();
    match keychain::verify(&public, purpose, &app_id, &key.signature_chain, root) {
        Ok(chain) => {
            line(out, "app root key", hex_0x(chain.app_public))?;
            let root = match root {
                KmsRoot::Address(address) => hex::encode(address),
                KmsRoot::Public(public) => hex::encode(public),
            };
            let holds = format!("verified: it ends at KMS root 0x{root}");
            Ok(line(out, "chain", holds)?)
        }
        Err(why) => {
            line(out, "chain", "INVALID")?;
            Err(anyhow::anyhow!("signature chain: {why}"))
        }
    }
}

fn signer(number: usize, link: &[u8]) -> &'static str {
    match (number, link) {
        (0, _) => "the app root key's signature of the purpose and public key",
        (1, []) => "empty: no KMS signed this app's keys, so they are tied to one machine",
        (1, _) => "the KMS root's signature of the app id and app root key",
        _ => "unexpected: a chain has only two links",
    }
}

/// An address, or a public key in any form.
fn kms_root(text: &str) -> anyhow::Result<KmsRoot> {
    let bytes = typed_hex(text)?;
    Ok(match bytes.len() {
        20 => KmsRoot::Address(address_or_warn(text)?),
        33 => KmsRoot::Public(fixed(text)?),
        _ => KmsRoot::Public(synod_command::kms::compressed(&bytes)?),
    })
}
