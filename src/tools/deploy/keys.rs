//! Opens the key that a run signs with.

use super::file::Spec;
use super::journal::Journal;
use super::options::Options;
use super::payer::{Account, Signer};
use super::summary::Cost;
use anyhow::{Context, Result, ensure};
use std::sync::Arc;
use synod_chain::pinned::Pinned;
use synod_chain::{Wallet, in_ether};
use synod_command::signer;

pub(super) fn open_wallet(options: &Options<'_>, spec: &Spec) -> Result<Arc<Wallet>> {
    ensure!(
        !options.unsigned,
        "--unsigned needs the address of the cold wallet. Set `owner` in the file"
    );
    #[cfg(feature = "demo")]
    if spec.provider == super::file::Kind::Simulator && options.key.keystore.is_none() {
        return Ok(Wallet::from_secret(&synod_devchain::DEV_KEYS[0])?.into());
    }
    signer::open(options.key, spec.chain_id).map(Arc::new)
}

/// `None` for a cold wallet. `opened` is the wallet if the file names no owner.
pub(super) fn open_owner(
    options: &Options<'_>,
    spec: &Spec,
    owner: Account,
    opened: Option<Arc<Wallet>>,
) -> Result<Option<Signer>> {
    if options.unsigned {
        return Ok(None);
    }
    let wallet = opened.map_or_else(|| open_wallet(options, spec), Ok)?;
    ensure!(
        wallet.address() == owner.address,
        "this is not the key of `owner`: expected {}, found {}. Pass its --keystore, or --unsigned",
        owner.address,
        wallet.address()
    );
    let nonce = owner.nonce;
    Ok(Some(Signer { wallet, nonce }))
}

/// The account that deploys the contracts for a Safe, or `None` once they exist. It gets no rights in them.
pub(super) async fn open_deployer(
    options: &Options<'_>,
    spec: &Spec,
    journal: &Journal,
    at: &Pinned<'_>,
    cost: &Cost,
) -> Result<Option<Signer>> {
    const NEEDED: &str =
        "a Safe cannot deploy contracts. Pass the --keystore of any account with gas";
    if cost.deployments_wei == 0 {
        return Ok(None);
    }
    ensure!(!options.unsigned, NEEDED);
    let wallet = open_wallet(options, spec).context(NEEDED)?;
    let address = wallet.address();
    if let Some(first) = &journal.deployer {
        ensure!(
            *first == address.to_string(),
            "{first} has begun to deploy the contracts, and a transaction of it may be pending. Pass its --keystore"
        );
    }
    ensure!(
        at.balance_wei(address).await? >= cost.deployments_wei,
        "deploying the contracts costs up to {} ether. Fund {address} first",
        in_ether(cost.deployments_wei)
    );
    let nonce = at.nonce(address).await?;
    Ok(Some(Signer { wallet, nonce }))
}
