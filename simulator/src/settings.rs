//! Combines the command line and the settings file into the plan of what to serve.

mod file;

use crate::{options::Options, values::INSTANCES_MAX};
use anyhow::{Context, bail, ensure};
use dstack_simulator::{HostVersion, InstanceConfig, Mrtd, Traits, WorldSpec, instance_seed};
use file::{Written, WrittenTraits, read_compose, read_file};
use rand_core::RngCore;
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

const DSTACK_SOCKET: &str = "dstack.sock";
const TAPPD_SOCKET: &str = "tappd.sock";

/// The resolved settings.
pub(crate) struct Plan {
    /// The specification of the simulated world.
    pub spec: WorldSpec,
    /// The dstack release to imitate.
    pub host: HostVersion,
    /// The MRTDs that the guests cycle through; never empty.
    pub mrtds: Vec<Mrtd>,
    /// Whether each guest has its own processor.
    pub separate_processors: bool,
    /// `tcbDate` of the level that early collateral announces.
    pub tcb_update_date: Option<u64>,
    /// When that level becomes standard.
    pub tcb_rollout_at: Option<u64>,
    /// The guests to serve.
    pub instances: Vec<InstanceConfig>,
    /// The socket directory, if one was given. It may not exist yet.
    pub dir: Option<PathBuf>,
    /// The directory to write the root and collateral to, if any. It may not exist yet.
    pub write_collateral: Option<PathBuf>,
    /// A warning to print at startup.
    pub warning: Option<String>,
}

impl Plan {
    /// Reads the files that the options name, and merges the settings.
    pub(crate) fn new(options: Options) -> anyhow::Result<Self> {
        let file = match &options.config {
            Some(path) => read_file(path)?,
            None => Written::default(),
        };
        let http = options.http.or(file.http);
        let warning = http
            .map(|address| public(address, options.insecure_public_http))
            .transpose()?
            .flatten();
        let traits = traits(&options, &file.traits);
        let seed = match options.seed.or(file.seed) {
            Some(seed) => seed,
            None => random_seed(),
        };
        let seeds = instance_seeds(&options, &file, &seed)?;
        let dir = place(&options, &file).0.clone();
        let write_collateral = (options.write_collateral.as_ref())
            .or(file.write_collateral.as_ref())
            .cloned();
        let mut instances = places(&options, &file, &seeds)?;
        for instance in &mut instances {
            instance.traits = traits.clone();
        }
        if let Some(first) = instances.first_mut() {
            first.http = http;
        }
        let (host, mrtds) = host(&options, &file)?;
        let tcb_update_date = options.tcb_update_date.or(file.tcb_update_date);
        let tcb_rollout_at = options.tcb_rollout_at.or(file.tcb_rollout_at);
        ensure!(
            tcb_update_date.is_some() || tcb_rollout_at.is_none(),
            "--tcb-rollout-at (tcb_rollout_at in the file) has no update to roll out; add --tcb-update-date"
        );
        Ok(Self {
            separate_processors: options.separate_processors || file.separate_processors,
            spec: spec(options, file, seed)?,
            host,
            mrtds,
            tcb_update_date,
            tcb_rollout_at,
            instances,
            dir,
            write_collateral,
            warning,
        })
    }
}

/// The host version and its MRTDs. Settings that this version would ignore are errors.
fn host(options: &Options, file: &Written) -> anyhow::Result<(HostVersion, Vec<Mrtd>)> {
    let host = options
        .dstack_version
        .or(file.dstack_version)
        .unwrap_or_default();
    let mut mrtds = match options.mrtd.as_slice() {
        [] => file.mrtd.clone(),
        given => given.to_vec(),
    };
    if host == HostVersion::V0_5 {
        ensure!(
            mrtds.is_empty(),
            "--mrtd (mrtd in the file) needs a 0.6 host; add --dstack-version 0.6"
        );
    } else {
        ensure!(
            options.mr_config_id.is_none() && file.mr_config_id.is_none(),
            "a {host} host always uses MRCONFIGID version 3; remove --mr-config-id (mr_config_id in the file)"
        );
        ensure!(
            options.os_image_hash.is_none() && file.os_image_hash.is_none(),
            "a {host} host proves the hash of its own image; remove --os-image-hash (os_image_hash in the file)"
        );
    }
    if mrtds.is_empty() {
        mrtds.push(Mrtd::default());
    }
    Ok((host, mrtds))
}

fn spec(options: Options, file: Written, seed: [u8; 32]) -> anyhow::Result<WorldSpec> {
    let mut spec = match options.compose.or(file.compose) {
        Some(path) => {
            let text = read_compose(&path)
                .context("cannot read the compose file of --compose (compose in the file)")?;
            WorldSpec::of_compose(seed, text).with_context(|| path.display().to_string())?
        }
        None => WorldSpec::new(seed),
    };
    if let Some(provider) = options.key_provider.or(file.key_provider) {
        spec.key_provider = provider;
    }
    spec.app_id = options.app_id.or(file.app_id);
    spec.os_image_hash = options.os_image_hash.or(file.os_image_hash);
    spec.mr_config_id = options
        .mr_config_id
        .or(file.mr_config_id)
        .unwrap_or_default();
    spec.fault = options.fault.or(file.fault);
    // A link recovers to some KMS root with any app id, so a wrong app id would go unnoticed.
    ensure!(
        spec.app_id.is_some()
            || file
                .app_keys
                .as_ref()
                .is_none_or(|keys| keys.link.is_empty()),
        "link in [app_keys] needs an app id, because it signs one; \
        set app_id (--app-id) to the id that the link was made for"
    );
    spec.app_keys = file.app_keys;
    spec.app_ca = file.app_ca;
    Ok(spec)
}

fn traits(options: &Options, file: &WrittenTraits) -> Traits {
    let quote_ms = options.quote_time_ms.or(file.quote_time_ms).unwrap_or(0);
    Traits {
        event_log: options.event_log.or(file.event_log).unwrap_or_default(),
        quote_time: Duration::from_millis(quote_ms),
        quote_fails_every: options
            .quote_fails_every
            .or(file.quote_fails_every)
            .unwrap_or(0),
        drop_every: options.drop_every.or(file.drop_every).unwrap_or(0),
    }
}

/// One seed per instance. Missing ones are derived from the world's seed.
fn instance_seeds(
    options: &Options,
    file: &Written,
    world_seed: &[u8; 32],
) -> anyhow::Result<Vec<[u8; 32]>> {
    let given: Vec<[u8; 32]> = match options.instance_seeds.as_slice() {
        [] => file.instance_seeds.clone(),
        given => given.to_vec(),
    };
    let count = match options.instances.or(file.instances) {
        Some(count) => count,
        None => u32::try_from(given.len().max(1)).unwrap_or(u32::MAX),
    };
    ensure!(
        count <= INSTANCES_MAX,
        "{count} instance seeds are too many; one process serves at most {INSTANCES_MAX} instances"
    );
    let seeds: Vec<[u8; 32]> = (1..=count)
        .map(|n| instance_seed(world_seed, n))
        .enumerate()
        .map(|(at, derived)| given.get(at).copied().unwrap_or(derived))
        .collect();
    ensure!(
        given.len() <= seeds.len(),
        "there are more instance seeds ({}) than instances ({count}); \
        raise --instances, or remove an --instance-seed (instance_seeds in the file)",
        given.len()
    );
    let different: BTreeSet<&[u8; 32]> = seeds.iter().collect();
    ensure!(
        different.len() == seeds.len(),
        "two instances have the same seed; give each its own --instance-seed (instance_seeds in the file)"
    );
    Ok(seeds)
}

/// The directory or the socket. Either option overrides both settings of the file.
fn place<'a>(
    options: &'a Options,
    file: &'a Written,
) -> (&'a Option<PathBuf>, &'a Option<PathBuf>) {
    match (&options.dir, &options.socket) {
        (None, None) => (&file.dir, &file.socket),
        given => given,
    }
}

/// Where each instance is served.
fn places(
    options: &Options,
    file: &Written,
    seeds: &[[u8; 32]],
) -> anyhow::Result<Vec<InstanceConfig>> {
    let (dir, socket) = place(options, file);
    let tappd = options.tappd || file.tappd;
    let one = match (dir, socket) {
        (Some(_), Some(_)) => {
            bail!("the file sets both dir and socket; remove one")
        }
        (Some(dir), None) => {
            return Ok((1..)
                .zip(seeds)
                .map(|(n, seed)| InstanceConfig {
                    tappd: tappd.then(|| dir.join(format!("node{n}.tappd.sock"))),
                    ..InstanceConfig::new(dir.join(format!("node{n}.sock")), *seed)
                })
                .collect());
        }
        (None, Some(socket)) => (
            socket.clone(),
            tappd.then(|| socket.with_file_name(TAPPD_SOCKET)),
        ),
        (None, None) => (
            Path::new(".").join(DSTACK_SOCKET),
            Some(Path::new(".").join(TAPPD_SOCKET)),
        ),
    };
    match seeds {
        [seed] => Ok(vec![InstanceConfig {
            tappd: one.1,
            ..InstanceConfig::new(one.0, *seed)
        }]),
        several => bail!(
            "{} instances need a directory for their sockets; add --dir DIR (dir in the file)",
            several.len()
        ),
    }
}

/// Rejects a non-loopback address unless the user opted in, in which case it returns a warning.
fn public(address: SocketAddr, wanted: bool) -> anyhow::Result<Option<String>> {
    match (address.ip().is_loopback(), wanted) {
        (true, _) => Ok(None),
        (false, true) => Ok(Some(format!(
            "WARNING: http://{address} has no authentication; anyone who reaches it can read every key"
        ))),
        (false, false) => bail!(
            "--http (http in the file) is {address}, which is not a loopback address and would expose every key; \
            use 127.0.0.1, or add --insecure-public-http"
        ),
    }
}

fn random_seed() -> [u8; 32] {
    let mut seed = [0; 32];
    rand_core::OsRng.fill_bytes(&mut seed);
    seed
}

#[cfg(test)]
mod tests;
