//! Parses the values of the deployment file.

use super::{DAY_S, DEVELOPMENT_CHAIN, Kind};
use anyhow::{Context, Result, anyhow, ensure};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use synod_api::client::Url;
use synod_command::owner::seconds;
use synod_command::parse::hash;
use synod_wire::Hash;

/// Earlier images have known holes, and lose their disk when the KMS rotates its keys.
const OS_VERSION_MIN: [u64; 3] = [0, 6, 5];

pub(super) fn within(text: &str, min: u64, max: u64) -> Result<u64> {
    let number = synod_input::integer(text)?;
    ensure!(
        (min..=max).contains(&number),
        "write a number from {min} to {max}"
    );
    Ok(number)
}

/// Text that is safe as an argument of a command, and in a file of variables.
pub(super) fn word(text: &str) -> Result<String> {
    let is_plain = |c: char| c.is_ascii_graphic() && !"\"'`$\\#".contains(c);
    ensure!(
        !text.is_empty() && !text.starts_with('-') && text.chars().all(is_plain),
        "write it in ASCII, without spaces, quotes, $, # or a leading dash"
    );
    Ok(text.to_owned())
}

/// Phala requires the name of a CVM to be a DNS label of at least five characters.
pub(super) fn name(text: &str) -> Result<String> {
    let name = synod_input::word(text);
    let is_part = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric());
    ensure!(
        (3..=40).contains(&name.len())
            && name.starts_with(char::is_alphabetic)
            && name.split('-').all(is_part),
        "write 3 to 40 letters, digits and single dashes, starting with a letter"
    );
    Ok(name)
}

/// Another host means another CVM, so all spellings of one host must give the same text.
pub(super) fn host(text: &str, provider: Kind) -> Result<String> {
    match provider {
        Kind::Simulator => Ok(within(text, 1, 9)?.to_string()),
        Kind::Phala => word(&text.to_lowercase()),
        Kind::Dstack => {
            let is_vmm = |url: &Url| {
                ["http", "https", "unix"].contains(&url.scheme()) && url.password().is_none()
            };
            let url = Url::parse(text).ok().filter(is_vmm);
            let url = url.context("write the URL of dstack-vmm without a password, such as https://host1.example:9080")?;
            word(url.as_str().trim_end_matches('/'))
        }
    }
}

pub(super) fn device(text: &str) -> Result<Hash> {
    let id = hash(text).map_err(|why| anyhow!("{why}"))?;
    ensure!(
        id.0[..] != Sha256::digest("")[..],
        "this is the hash of an empty PPID, which the guest agent's Info shows on every host. See \"On hardware\" in docs/cluster/deploy.md"
    );
    Ok(id)
}

pub(super) fn gateway(text: &str) -> Result<String> {
    let is_domain = !text.contains(['/', ',', '@', '?', '*'])
        && Url::parse(&format!("https://a.{text}")).is_ok();
    ensure!(is_domain, "write DOMAIN or DOMAIN:PORT");
    word(&text.to_lowercase())
}

pub(super) fn image(text: &str) -> Result<String> {
    let pinned = text
        .split_once("@sha256:")
        .and_then(|(name, digest)| Some((name, hash(digest).ok()?)));
    let (name, digest) =
        pinned.context("name the image by its digest: REGISTRY/synod@sha256:DIGEST")?;
    Ok(format!("{}@sha256:{}", word(name)?, hex::encode(digest.0)))
}

pub(super) fn os_image(text: &str) -> Result<String> {
    for part in text.split('-') {
        ensure!(
            part != "dev",
            "a development image lets its host log in. Use a production image"
        );
        let version: Vec<u64> = part.split('.').map_while(|it| it.parse().ok()).collect();
        ensure!(
            version.len() < 3 || version[..] >= OS_VERSION_MIN[..],
            "this image is too old. Use dstack 0.6.5 or later"
        );
    }
    word(text)
}

pub(super) fn os_image_hash(text: &str) -> Result<Hash> {
    let hash = hash(text).map_err(|why| anyhow!("{why}"))?;
    synod_audit::images::advisory(&hash.0).map_or(Ok(hash), |flaw| Err(anyhow!(flaw)))
}

pub(super) fn https(text: &str) -> Result<Url> {
    let url = Url::parse(&word(text)?).ok();
    url.filter(|url| url.scheme() == "https")
        .context("write an https:// URL")
}

pub(super) fn https_list(text: &str) -> Result<Vec<String>> {
    let urls = synod_input::list(text);
    ensure!(!urls.is_empty(), "write an https:// URL, or a list of them");
    urls.into_iter().map(|it| https(it).and(word(it))).collect()
}

pub(super) fn endpoints(text: &str, chain_id: u64) -> Result<Vec<Url>> {
    let urls = synod_input::list(text);
    if let (DEVELOPMENT_CHAIN, [only]) = (chain_id, &urls[..]) {
        return Ok(vec![Url::parse(only)?]);
    }
    let urls = urls.into_iter().map(https).collect::<Result<Vec<_>>>()?;
    let hosts = BTreeSet::from_iter(urls.iter().map(Url::host_str));
    ensure!(
        hosts.len() == urls.len() && (2..=8).contains(&urls.len()),
        "list 2 to 8 endpoints on different hosts. With three, one may fail or lie"
    );
    Ok(urls)
}

pub(super) fn delay(text: &str) -> Result<u32> {
    let delay_s = u32::try_from(seconds(text)?).ok();
    delay_s
        .filter(|it| (1..=30 * DAY_S).contains(it))
        .context("write a duration from 1s to 30d")
}

/// A bare number is refused, because providers count memory in different units.
pub(super) fn gigabytes(text: &str) -> Result<u64> {
    let size = synod_input::size(text, synod_input::SizeUnit::GiB).ok();
    size.filter(|it| (1..1 << 20).contains(it) && synod_input::integer(text).is_err())
        .context("write whole gigabytes with their unit, such as \"20GB\"")
}
