//! Sends the first files of the volumes under `import` in x-synod.

use super::failure::Failure;
use super::state::Application;
use crate::transfer;
use crate::wait::Paused;
use anyhow::{Result, bail};
use synod_api::types::CopyStatus;
use synod_command::say;
use synod_session::files::{Place, open_local};
use synod_session::{Request, awaiting_import};

impl Application<'_> {
    /// Does nothing unless this copy waits for files.
    pub(super) async fn import(&mut self, copy: &str, status: &CopyStatus) -> Result<()> {
        let has_ever_served = self.record().has_ever_served;
        let settings = &self.draft.application.settings;
        let Some(volume) = settings
            .import
            .iter()
            .find(|it| status.details.contains(&awaiting_import(it)))
        else {
            return Ok(());
        };
        let wallet = self
            .wallet
            .as_ref()
            .filter(|it| Some(it.address().0) == settings.owner_key);
        // In an application that has served, the files on this machine may be long outdated.
        let folder = self
            .draft
            .imports
            .get(volume)
            .filter(|it| it.is_dir() && !has_ever_served);
        let Some((wallet, folder)) = wallet.zip(folder) else {
            let (name, dir) = (&self.app.name, self.site.folder.path.display());
            bail!(Paused(format!(
                "{copy} waits for the first files of the volume {volume}. Send them with the key of `owner-key`, and \
                 repeat this command:\n  synod app import {name} {volume} FOLDER --deployment {dir}"
            )));
        };
        say!(
            "        sending {} to the volume {volume}",
            folder.display()
        );
        let source = Place::source(&open_local, &folder.join("."))?;
        let session = self
            .address()?
            .open(copy, &Request::Import(volume.clone()), wallet)
            .await?;
        let sent = transfer::upload(session, source).await;
        let failure =
            |why| Failure::of_guard(copy, format!("cannot import {}: {why:#}", folder.display()));
        Ok(sent.map_err(failure)?)
    }
}
