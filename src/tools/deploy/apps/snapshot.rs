//! Takes the volume snapshot to which a failed upgrade can go back.

use super::Site;
use crate::address::AppAddress;
use crate::file::App;
use crate::journal::{Journal, RotationSnapshot};
use crate::plan::Step;
use crate::wait::until;
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use synod_api::types::{CopyStatus, VolumeSnapshot};
use synod_chain::Wallet;
use synod_command::output::{plain, warn};
use synod_command::say;
use synod_net::application::control::{Action, Request};
use synod_node::clock::unix_seconds;
use synod_wire::key::message_digest;

/// How long a volume snapshot may take to reach the bucket.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns this run's key if the copy accepts its signature.
pub(super) fn approver<'a>(
    app: &App,
    wallet: Option<&'a Wallet>,
    status: &CopyStatus,
) -> Result<&'a Wallet> {
    let wallet = wallet.filter(|it| Some(it.address().to_string()) == status.owner);
    wallet.with_context(|| {
        format!(
            "an upgrade begins with a volume snapshot, and this run lacks the approver's key for that. Have the \
             approver run `synod app snapshot {}`, and then pass --no-snapshot",
            app.name
        )
    })
}

impl Site<'_> {
    pub(super) fn wants_snapshot(&self, app: &App) -> bool {
        app.bucket.is_some() && !self.options.skips_snapshot
    }

    /// Has this copy take a volume snapshot, and waits until the bucket holds it.
    pub(super) async fn take_snapshot(
        &self,
        address: &AppAddress,
        copy: &str,
        approver: &Wallet,
    ) -> Result<VolumeSnapshot> {
        let (identity, status) = (address.identity()?, address.status(copy).await?.0);
        let mut request = Request {
            action: Action::Snapshot,
            challenges: vec![status.challenge],
            signature: String::new(),
        };
        let digest = message_digest(request.line(identity.app, &status.counter).as_bytes());
        request.signature = format!(
            "0x{}",
            hex::encode(synod_chain::operator::sign(approver, digest))
        );
        let body = serde_json::to_string(&request)?;
        let answer = identity
            .call(address.route(copy)?, "POST /request", &body)
            .await?;
        ensure!(answer.code == 202, plain(&answer.body));
        let number: u64 = answer.body.parse()?;
        let is_stored = async || {
            let mut all = address.status(copy).await?.0.snapshots.into_iter();
            all.find(|it| it.number == number)
                .context("the volume snapshot is not in the bucket yet")
        };
        until(SNAPSHOT_TIMEOUT.min(self.options.timeout), is_stored).await
    }

    /// Takes a volume snapshot of each serving application whose KMS has a new root. Call it before the cluster's
    /// `steps`, because the nodes then refuse the old root's certificates, and the copy can never commit again.
    pub(crate) async fn snapshot_before_rotation(
        &self,
        steps: &[Step],
        wallet: Option<&Wallet>,
    ) -> Result<()> {
        let changes_nodes = steps.iter().any(Step::changes_cvm);
        for app in &self.spec.applications {
            if changes_nodes && self.wants_snapshot(app) {
                let taken = self.snapshot_under_old_root(app, wallet).await;
                taken.with_context(|| {
                    format!(
                        "the nodes were not changed, because no volume snapshot of {} could be taken. To go on without \
                         that way back, pass --no-snapshot",
                        app.name
                    )
                })?;
            }
        }
        Ok(())
    }

    /// An application that is down, or whose address is damaged, must not block the repair of its cluster.
    async fn snapshot_under_old_root(&self, app: &App, wallet: Option<&Wallet>) -> Result<()> {
        let folder = self.folder.of_application(&app.name)?;
        let root = self.kms_root(app).to_string();
        let address = AppAddress::read(&folder.path).ok().flatten();
        let Some(address) = address.filter(|it| !it.kms_roots.contains(&root)) else {
            return Ok(());
        };
        let mut statuses = address.statuses().await.into_iter();
        let serving = statuses
            .find_map(|(copy, it)| Some((copy, it.ok().filter(CopyStatus::takes_clients)?)));
        let Some((copy, status)) = serving else {
            warn(&format!(
                "warning: no copy of {} serves, so this run takes no volume snapshot before the key rotation",
                app.name
            ));
            return Ok(());
        };
        let approver = approver(app, wallet, &status)?;
        let taken = self.take_snapshot(&address, copy, approver).await?;
        let mut journal = Journal::load(&folder)?;
        let record = journal.application.get_or_insert_default();
        record.rotation_snapshot = Some(RotationSnapshot {
            new_root: root,
            time_s: unix_seconds(),
        });
        journal.save(&folder)?;
        say!("Took volume snapshot {} of {}.", taken.number, app.name);
        Ok(())
    }
}
