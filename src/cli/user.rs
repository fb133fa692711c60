//! `--user` and `--password`: a command acts as one of etcd's users, as `etcdctl` does.

use crate::args::flag;
use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use std::io::{IsTerminal as _, stdin};
use synod_api::client::Client;
use synod_command::files::read_password;
use synod_command::{gateway, signer};
use synod_etcd::pb::AuthenticateRequest;

pub(crate) fn options() -> [Arg; 2] {
    let user = flag(
        "user",
        "NAME[:PASSWORD]",
        "Act as this etcd user, instead of with the API token",
    );
    let password = flag(
        "password",
        "SECRET|file:PATH",
        "That user's password. Prefer file:PATH [default: ask on the terminal]",
    );
    [user.env("SYNOD_USER"), password.env("SYNOD_PASSWORD")].map(|arg| arg.hide_env_values(true))
}

/// Whether the command line, and not only the environment, names a user.
pub(crate) fn is_typed(args: &ArgMatches) -> bool {
    args.value_source("user") == Some(ValueSource::CommandLine)
}

/// A user takes precedence over the API token, unless only the token is on the command line.
pub(crate) fn is_given(args: &ArgMatches) -> bool {
    let is_token_typed = args.value_source("http-token") == Some(ValueSource::CommandLine);
    is_typed(args) || text(args, "user").is_some() && !is_token_typed
}

fn text<'a>(args: &'a ArgMatches, id: &str) -> Option<&'a str> {
    args.get_one::<String>(id)
        .map(String::as_str)
        .filter(|it| !it.is_empty())
}

fn login(args: &ArgMatches) -> anyhow::Result<AuthenticateRequest> {
    let user = text(args, "user").unwrap_or_default();
    let is_password_typed = args.value_source("password") == Some(ValueSource::CommandLine);
    // As in etcdctl, a name may contain a colon if --password is given.
    let (name, password) = match (
        user.split_once(':').filter(|_| !is_password_typed),
        text(args, "password"),
    ) {
        (Some((name, password)), _) => (name, password.to_owned()),
        (None, Some(password)) => (
            user,
            read_password(password).context("cannot read --password")?,
        ),
        (None, None) => {
            ensure!(
                stdin().is_terminal(),
                "cannot ask for the user's password without a terminal. Pass --password file:PATH"
            );
            (user, signer::ask_password(user)?.to_string())
        }
    };
    let name = name.to_owned();
    Ok(AuthenticateRequest { name, password })
}

/// A client with the user's session.
pub(crate) async fn log_in(args: &ArgMatches, client: Client) -> anyhow::Result<Client> {
    let login = login(args)?;
    let client = gateway::log_in(client, &login).await;
    client.with_context(|| format!("cannot log in as {}", login.name))
}

/// A client that sends the password with each request. Unlike a login, that needs no quorum. It does not open etcd's API.
pub(crate) fn with_password(args: &ArgMatches, client: Client) -> anyhow::Result<Client> {
    let AuthenticateRequest { name, password } = login(args)?;
    let header = format!("Basic {}", STANDARD.encode(format!("{name}:{password}")));
    Ok(gateway::require_encryption(client)?.with_authorization(header))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_follows_the_first_colon_unless_it_has_its_own_option() {
        for (words, expected) in [
            (&["--user=shop:a:b"][..], ("shop", "a:b")),
            (&["--user=shop", "--password=a"], ("shop", "a")),
            (
                &["--user=system:shop", "--password=a"],
                ("system:shop", "a"),
            ),
        ] {
            let command = clap::Command::new("kv")
                .no_binary_name(true)
                .args(options());
            let login = login(&command.get_matches_from(words)).unwrap();
            assert_eq!((&*login.name, &*login.password), expected);
        }
    }
}
