//! How `synod kv` and `synod receipt` reach a node: as an operator, as a user, or as an application with its certificate.

use crate::api;
use crate::args::flag;
use crate::operate::{check, inspect};
use crate::user;
use anyhow::{Context, anyhow, bail, ensure};
use clap::{Arg, ArgMatches};
use serde::de::IgnoredAny;
use synod_agent::Agent;
use synod_api::client::Client;
use synod_api::errors::{APP_FORBIDDEN, TOKEN_MISSING};
use synod_chain::ClientIdentity;
use synod_command::files::{read_pem, typed_path};
use synod_net::certificate::is_from_dstack;
use synod_net::client_verifier::{OLD_VERSION, has_old_version};
use synod_node::datadir::CONTROL;
use zeroize::Zeroizing;

/// The options that [`client`] reads.
pub(crate) fn options() -> impl Iterator<Item = Arg> {
    let remote = [
        crate::args::value("node", "URLS").help(
            "Any nodes, as HOST:PORT or URLs with commas between [default: as for synod status]",
        ),
        api::tls_pin_option(),
        api::tls_ca_option(),
        flag(
            "dstack-socket",
            "PATH",
            "Act as the application of this guest agent, in its namespace",
        )
        .conflicts_with("cert"),
    ];
    let local = flag(
        "data-dir",
        "DIR",
        "Data directory of a node on this machine. Needs no token",
    );
    let remote = remote.map(|arg| arg.conflicts_with("data-dir"));
    let remote = remote.into_iter().chain(user_options());
    remote.chain([local, check::token_option()])
}

/// The options with which a user shows a certificate or a password.
pub(crate) fn user_options() -> impl Iterator<Item = Arg> {
    let certificate = [
        flag(
            "cert",
            "FILE",
            "Present this PEM certificate chain. It names a user, or selects an application's namespace",
        )
        .requires("cert-key"),
        flag("cert-key", "FILE", "The PEM private key of --cert")
            .long("key")
            .requires("cert"),
    ];
    let certificate = certificate.map(|arg| arg.conflicts_with("data-dir"));
    certificate.into_iter().chain(user::options())
}

/// A client for a route that takes the user of [`user_options`], if one is given. It needs no quorum.
pub(crate) fn as_user(args: &ArgMatches) -> anyhow::Result<Option<Client>> {
    let (identity, has_password) = (certificate(args)?, user::is_given(args));
    let Some(address) = args.get_one::<String>("node") else {
        ensure!(
            identity.is_none() && !user::is_typed(args),
            "--user and --cert need --node"
        );
        return Ok(None);
    };
    let client = match identity {
        Some(identity) => api::client_as(args, address, &identity)?,
        None if has_password => api::client(args, address)?,
        None => return Ok(None),
    };
    Ok(Some(match has_password {
        true => user::with_password(args, client)?,
        false => client,
    }))
}

pub(crate) async fn client(args: &ArgMatches) -> anyhow::Result<Client> {
    if let Some(dir) = args.get_one::<String>("data-dir") {
        ensure!(
            !user::is_typed(args),
            "--data-dir may do everything. To act as a user, pass --node instead"
        );
        let dir = typed_path(dir).with_context(|| format!("--data-dir {dir}"))?;
        return Ok(Client::unix(&dir.join(CONTROL))?);
    }
    let address = args.get_one::<String>("node").cloned();
    let client = match identity(args).await? {
        None => api::client(args, &address.unwrap_or_else(inspect::default_node))?,
        Some(identity) => {
            let address = address.context("a client certificate needs --node https://HOST:PORT")?;
            let client = api::client_as(args, &address, &identity)?;
            let mut chain = identity.chain.iter();
            if args.contains_id("dstack-socket") || chain.any(|it| is_from_dstack(&it[..].into())) {
                // The check holds only for the node that has passed it.
                let client = client.without_fallbacks().await?;
                return require_namespace(&client).await.map(|()| client);
            }
            client
        }
    };
    if user::is_given(args) {
        return user::log_in(args, client).await;
    }
    Ok(match check::token(args)? {
        Some(token) => client.with_token(&token)?,
        None => client,
    })
}

async fn identity(args: &ArgMatches) -> anyhow::Result<Option<ClientIdentity>> {
    if let Some(socket) = args.get_one::<String>("dstack-socket") {
        let agent = Agent::new(&typed_path(socket).context("--dstack-socket")?)?;
        let own = agent.client_certificate("synod-client").await?;
        return Ok(Some(ClientIdentity::new(own.chain, own.key)));
    }
    certificate(args)
}

fn certificate(args: &ArgMatches) -> anyhow::Result<Option<ClientIdentity>> {
    let path = |name| args.get_one::<String>(name);
    let Some((chain, key)) = path("cert").zip(path("cert-key")) else {
        return Ok(None);
    };
    let key = Zeroizing::new(read_pem(key).context("--key")?);
    let identity = ClientIdentity::from_pem(&read_pem(chain).context("--cert")?, &key);
    let identity = identity.map_err(|why| anyhow!("cannot use --cert and --key: {why}"))?;
    let is_old = identity.chain.first().is_some_and(|it| has_old_version(it));
    ensure!(!is_old, "cannot use --cert: {OLD_VERSION}");
    Ok(Some(identity))
}

/// A node that admits no applications never asks for the certificate, and could put private keys into the shared
/// keyspace. Only a node that has recognised the application refuses it an operators' route with this code.
async fn require_namespace(client: &Client) -> anyhow::Result<()> {
    if let Err(why) = client.get::<IgnoredAny>("/info").await {
        match why.problem().map(|it| it.code.as_str()) {
            Some(code) if code == APP_FORBIDDEN.code => return Ok(()),
            Some(code) if code == TOKEN_MISSING.code => {}
            _ => return Err(why.into()),
        }
    }
    bail!(
        "{} did not recognise this application, so nothing was sent. The node needs --app-kms-roots with the \
         application's KMS, and TLS that ends inside the node",
        client.address()
    )
}
