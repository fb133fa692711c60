//! Starts and stops the simulated hosts.

use crate::file::Spec;
use crate::journal::Folder;
use crate::options::Options;
use crate::release::Kms;
use anyhow::Result;

/// Starts the simulator unless it runs, and fills in what a real deployment has in its file.
#[cfg(feature = "demo")]
pub(super) async fn start(
    options: &Options<'_>,
    spec: &mut Spec,
    folder: &Folder,
) -> Result<(Kms, Hosts)> {
    use anyhow::Context;
    use synod_demo::cloud;
    use synod_wire::{Address, Hash};
    let settings = cloud::Settings {
        port: spec.simulator.port.try_into()?,
        kms_epoch: spec.simulator.kms_epoch.try_into()?,
        apps: spec.apps.clone(),
    };
    let world = match options.plan_only {
        true => cloud::preview(&folder.path, &settings).await?,
        false => cloud::start(&folder.path, &settings).await?,
    };
    spec.rpc = vec![settings.rpc().parse()?];
    spec.os_image_hash = Hash(world.os_image_hash());
    spec.simulator.root = Some(hex::encode(world.root_certificate_sha256()));
    for app in &mut spec.applications {
        app.hosts
            .values_mut()
            .for_each(|it| it.gateway = settings.gateway());
    }
    let copies = spec
        .applications
        .iter_mut()
        .flat_map(|it| it.hosts.values_mut());
    for node in spec.nodes.values_mut().chain(copies) {
        node.device = Hash(world.ppid_hash(&cloud::host_seed(node.host.parse()?)));
    }
    let id = world
        .kms_root_public_key_info()
        .context("the simulator has no KMS")?
        .to_vec();
    let kms = Kms {
        root: Address(world.kms_root_address()),
        key: None,
        id,
    };
    Ok((kms, serve_hosts(spec, folder)?))
}

/// Serves the simulated hosts' API until the result is dropped.
#[cfg(feature = "demo")]
pub(super) fn serve_hosts(spec: &mut Spec, folder: &Folder) -> Result<Hosts> {
    let hosts = Hosts::serve(&folder.path, spec.simulator.kms_epoch.try_into()?)?;
    spec.simulator.socket = Some(hosts.socket());
    Ok(hosts)
}

#[cfg(feature = "demo")]
pub(super) use synod_demo::cloud::{Hosts, stop};

#[cfg(not(feature = "demo"))]
pub(super) enum Hosts {}

#[cfg(not(feature = "demo"))]
pub(super) fn serve_hosts(_: &mut Spec, _: &Folder) -> Result<Hosts> {
    anyhow::bail!(synod_command::NO_DEMO)
}

#[cfg(not(feature = "demo"))]
pub(super) async fn start(_: &Options<'_>, _: &mut Spec, _: &Folder) -> Result<(Kms, Hosts)> {
    anyhow::bail!(synod_command::NO_DEMO)
}

#[cfg(not(feature = "demo"))]
pub(super) fn stop(_: &std::path::Path) -> Result<()> {
    anyhow::bail!(synod_command::NO_DEMO)
}
