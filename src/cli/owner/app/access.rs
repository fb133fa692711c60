//! What the commands share that open a session with a copy: the owner's key, and the choice of the copy.

use super::copies::Copies;
use crate::deployment;
use crate::owner::signer;
use anyhow::{Result, anyhow};
use clap::ArgMatches;
use synod_chain::Wallet;
use synod_command::output::plain;
use synod_deploy::AppAddress;
use synod_session::{Request, Session};

pub(super) struct Access {
    pub address: AppAddress,
    pub wallet: Wallet,
}

impl Access {
    pub(super) fn new(args: &ArgMatches) -> Result<Self> {
        let address = deployment::application(args)?;
        let wallet = signer::open(args, address.chain_id)?;
        Ok(Self { address, wallet })
    }

    /// The name of the copy that has the volume.
    pub(super) async fn holder(&self) -> Result<String> {
        Ok(Copies::ask_for_holder(&self.address)
            .await?
            .holder()?
            .0
            .to_owned())
    }

    pub(super) async fn open(&self, copy: &str, request: &Request) -> Result<Session> {
        let opened = self.address.open(copy, request, &self.wallet).await;
        opened.map_err(|why| from_copy(&why.context(copy.to_owned())))
    }

    pub(super) async fn open_at_holder(&self, request: &Request) -> Result<Session> {
        self.open(&self.holder().await?, request).await
    }
}

/// An error that may quote a copy or a service, and so may have control characters.
pub(super) fn from_copy(why: &anyhow::Error) -> anyhow::Error {
    anyhow!(plain(&format!("{why:#}")))
}
