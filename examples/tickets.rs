//! Issues ticket numbers that never repeat, even if the host kills the program, restores its disk or runs a clone.
//! It prints one number for each line on standard input. docs/applications/namespaces.md walks through it.

#![allow(
    clippy::disallowed_methods,
    reason = "a program reads its arguments and files"
)]

use anyhow::{Result, bail};
use std::path::Path;
use synod_client::{Client, ClientPolicy, Config, Credentials, Store};

#[tokio::main]
async fn main() -> Result<()> {
    // The arguments and the policy file decide whom the program trusts, so a deployment must measure them.
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, socket, policy, chain_id, contract, nodes @ ..] = &args[..] else {
        bail!("usage: tickets DIR AGENT_SOCKET POLICY CHAIN_ID CONTRACT NODE_URL...");
    };
    let policy = ClientPolicy::from_toml(&std::fs::read_to_string(policy)?)?;
    let mut config =
        Config::with_policy(nodes.to_vec(), chain_id.parse()?, contract.parse()?, policy);
    config.min_key_epoch = Some(synod_client::KeyEpoch::V0); // This application never wrote without a MAC.
    let client = Client::connect(config, Credentials::Agent(socket.into())).await?;

    let mut store = Store::open(&client, "tickets", Path::new(dir)).await?;
    for request in std::io::stdin().lines() {
        request?;
        let ticket = 1 + match store.state() {
            [] => 0,
            state => u64::from_be_bytes(state.try_into()?),
        };
        store = store.commit(&ticket.to_be_bytes()).await?;
        // Acknowledge only after the commit.
        println!("{ticket}");
    }
    Ok(())
}
