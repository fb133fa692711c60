//! `synod deploy --boot-log`, and finding the CVM that an option names.

use crate::file::{Kind, Spec};
use crate::journal::{self, Cvm, Folder, Journal};
use crate::provider::Provider;
use crate::simulator;
use anyhow::{Context, Result};
use synod_command::output::{self, plain};

/// Returns the CVM of this name, and the application that it belongs to, unless it is a node's.
pub(super) fn find(folder: &Folder, name: &str) -> Result<(Option<String>, Cvm)> {
    let applications = journal::of_applications(folder).into_iter();
    let journals = applications.map(|(app, it)| (Some(app), it));
    let journals = [(None, Journal::load(folder)?)].into_iter().chain(journals);
    let cvms =
        journals.flat_map(|(app, it)| it.cvms.into_iter().map(move |cvm| (app.clone(), cvm)));
    let cvms = Vec::from_iter(cvms.filter(|it| !it.1.is_deleted));
    let names = Vec::from_iter(cvms.iter().map(|it| it.1.name.as_str())).join(", ");
    let found = cvms
        .into_iter()
        .find(|it| it.1.name.eq_ignore_ascii_case(name));
    found.with_context(|| match names.is_empty() {
        true => "this deployment has no CVM yet".to_owned(),
        false => format!("this deployment has no CVM named {name}. Its CVMs are: {names}"),
    })
}

pub(super) fn show(mut spec: Spec, folder: &Folder, name: &str) -> Result<()> {
    let (app, cvm) = find(folder, name)?;
    let is_simulated = spec.provider == Kind::Simulator;
    let _hosts = is_simulated
        .then(|| simulator::serve_hosts(&mut spec, folder))
        .transpose()?;
    let own = app
        .as_ref()
        .map(|it| folder.of_application(it))
        .transpose()?;
    if let Some(name) = &app {
        let app = spec.applications.iter().find(|it| it.name == *name);
        spec = app.map_or_else(|| spec.of_application(name), |it| it.spec(&spec));
    }
    let folder = own.as_ref().unwrap_or(folder);
    let journal = Journal::load(folder)?;
    let id = journal
        .contract
        .as_deref()
        .context("it has not been ordered")?
        .parse()?;
    let log = Provider::open(&spec, folder, &journal)?.boot_log(&cvm, id)?;
    // The host can write anything into it.
    Ok(output::write(&String::from_iter(
        log.lines().map(|it| plain(it) + "\n"),
    ))?)
}
