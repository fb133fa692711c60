//! Asks dstack's key management service (KMS), and its contract, what they would do for the cluster's CVMs.

use super::file::{DEVELOPMENT_CHAIN, Spec};
use super::plan::{Step, Tcb};
use super::provider::rpc::Service;
use super::release::Kms;
use anyhow::{Context, Result, anyhow, ensure};
use std::collections::BTreeSet;
use synod_chain::ChainError;
use synod_chain::allow_list::AppQuery;
use synod_chain::operator::Ground;
use synod_chain::pinned::{Entry, Pinned};
use synod_wire::{Address, Hash};

/// The KMS's current keys. Fails unless it allows the file's OS image.
pub(super) async fn read(spec: &Spec, at: &Pinned<'_>) -> Result<Kms> {
    let contract = spec.kms_contract.context("no KMS contract")?;
    let (key, id) = at
        .kms_keys(contract)
        .await
        .context("cannot read `kms-contract`")?;
    let root = synod_command::kms::root_address(&hex::encode(&key))
        .ok()
        .filter(|_| !id.is_empty());
    let root = root.context(
        "`kms-contract` has no keys. Ask the KMS's operator to publish them with setKmsInfo or registerRootEpoch",
    )?;
    ensure!(
        at.kms_allows_image(contract, spec.os_image_hash).await?,
        "the KMS does not allow `os-image-hash`. Check the hash, or ask the KMS's operator to allow it"
    );
    let key = Some(synod_command::kms::compressed(&key).map_err(anyhow::Error::msg)?);
    Ok(Kms { root, key, id })
}

/// Checks that the service runs with its contract's key, and that its decisions can be predicted.
pub(super) async fn check(spec: &Spec, kms: &Kms, steps: &[Step], ground: &Ground) -> Result<()> {
    Pinned::finalized(ground).await.context(
        "cannot read the finalized block, on which the KMS decides. List other endpoints in `rpc`",
    )?;
    let mut silent = Vec::new();
    for url in &spec.kms_urls {
        match public_key(url) {
            Ok(key) => ensure!(
                Some(key) == kms.key,
                "the KMS at {url} has another key than `kms-contract` publishes. Correct `kms-url` or `kms-contract`"
            ),
            Err(why) => silent.push(format!("the KMS at {url} does not answer: {why:#}")),
        }
    }
    // On the development chain, a failed order costs nothing.
    let restarts = steps.iter().any(|it| matches!(it, Step::Update(_)));
    let is_needed = !spec.kms_urls.is_empty() && (restarts || spec.chain_id != DEVELOPMENT_CHAIN);
    ensure!(
        !is_needed || silent.len() < spec.kms_urls.len(),
        "{}. Every order needs a KMS in `kms-url`. Correct its URL, or wait until it is back",
        silent.join(". ")
    );
    for line in silent {
        synod_command::output::warn(&format!("warning: {line}"));
    }
    Ok(())
}

/// The answer only finds mistakes early. The variables are encrypted for a key that the contract's root has signed.
fn public_key(url: &str) -> Result<[u8; 33]> {
    let meta: serde_json::Value =
        Service::unverified(url).call("KMS.GetMeta", &serde_json::json!({}))?;
    let key = meta["k256_pubkey"].as_str().context("it names no key")?;
    let key = synod_command::parse::typed_hex(key)?;
    Ok(synod_command::kms::compressed(&key)?)
}

/// What a CVM shows to the KMS when it boots.
pub(super) fn boot(app: Address, compose: Hash, image: Hash, device: Hash, tcb: Tcb) -> AppQuery {
    let mut boot = AppQuery::default();
    (boot.app_id, boot.compose_hash) = (app, compose);
    (boot.image_hash, boot.device_id) = (image, device);
    boot.tcb_status = match tcb {
        Tcb::UpToDate => "UpToDate".to_owned(),
        Tcb::Any => "OutOfDate".to_owned(),
    };
    boot
}

/// Fails unless a KMS that reads this block gives the CVM its keys. It makes the KMS contract's checks one by one,
/// because no single function does that in all versions of the contract.
pub(super) async fn admits(spec: &Spec, kms: &Kms, at: &Pinned<'_>, boot: &AppQuery) -> Result<()> {
    let contract = spec.kms_contract.context("no KMS contract")?;
    ensure!(
        at.is_contract(contract).await? && at.kms_has_app(contract, boot.app_id).await?,
        "the app is not registered"
    );
    ensure!(read(spec, at).await?.id == kms.id, "the KMS has other keys");
    at.is_app_allowed(boot)
        .await?
        .map_err(|reason| anyhow!("{}", synod_command::output::plain(&reason)))
}

/// Fails unless every KMS gives the CVM its keys. One reads the finalized block, or with a light client the newest one.
/// `admitted_at` keeps the first block that was seen to admit it.
pub(super) async fn admits_finally(
    spec: &Spec,
    kms: &Kms,
    ground: &Ground,
    boot: &AppQuery,
    admitted_at: &mut Option<u64>,
    name: &str,
) -> Result<()> {
    let (newest, refusal) = (
        Pinned::newest(ground).await?,
        format!("the KMS would refuse {name}"),
    );
    admits(spec, kms, &newest, boot)
        .await
        .context(refusal.clone())?;
    let admitted_at = *admitted_at.get_or_insert(newest.block().number);
    let finalized = Pinned::finalized(ground).await?;
    let lag_s = newest.block().time.saturating_sub(finalized.block().time);
    let block = format!("the finalized block, which is {lag_s} s behind the newest");
    match admits(spec, kms, &finalized, boot).await {
        // Most endpoints without an archive have pruned that state.
        Err(why) if why.is::<ChainError>() => {
            ensure!(
                finalized.block().number >= admitted_at,
                "the KMS reads {block}"
            );
            Ok(())
        }
        answer => answer.with_context(|| format!("{refusal} at {block}")),
    }
}

/// The contract has no getter for its TCB rule, so this asks about a demoted CVM that it otherwise allows. Returns
/// `None` if there is no such CVM.
pub(super) async fn tcb_rule(
    at: &Pinned<'_>,
    app: Address,
    known: &BTreeSet<Entry>,
) -> Result<Option<Tcb>> {
    let [mut compose, mut image, mut device] = [Hash::default(); 3];
    for &entry in known {
        let from = at.allowed_from(app, entry).await?;
        if from.is_some_and(|from| from <= at.block().time) {
            match entry {
                Entry::Compose(hash) => compose = hash,
                Entry::Image(hash) => image = hash,
                Entry::Device(hash) => device = hash,
            }
        }
    }
    let demoted = boot(app, compose, image, device, Tcb::Any);
    Ok(match at.is_app_allowed(&demoted).await? {
        Ok(()) => Some(Tcb::Any),
        Err(reason) => reason.starts_with("TCB").then_some(Tcb::UpToDate),
    })
}
