//! Creates, updates and deletes the CVMs of an application, and keeps it served meanwhile.

use super::failure::Failure;
use super::state::Application;
use crate::address::Statuses;
use crate::file::Kind;
use crate::journal::Cvm;
use crate::kms;
use crate::plan::Restarts;
use crate::provider::VARIABLES;
use crate::wait::{Paused, until};
use anyhow::{Context, Result, anyhow, bail, ensure};
use std::io::ErrorKind;
use std::time::{Duration, Instant};
use synod_api::types::{CopyState, CopyStatus};
use synod_command::output::{plain, told, warn};
use synod_net::application::{Error, ca_file};

pub(super) const CA: &str = "ca.pem";
/// The KMS root under which `CA` was made.
const CA_SOURCE: &str = "work/ca-root";
/// How long a pause for an approval waits for the other copies to answer.
const BOOT_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a copy may take to notice a restore of the cluster, or that another copy serves.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

/// Fails unless a copy can stop without the risk of losing the newest data. `statuses` are those of all copies.
pub(super) fn check_stop(
    app: &str,
    cvm: &str,
    statuses: &Statuses<'_>,
    restarts: Restarts,
) -> Result<()> {
    use CopyState::*;
    let status = statuses.get(cvm).and_then(|it| it.as_ref().ok());
    let doubt = match status.map(|it| (it.state, it.is_mounted)) {
        None => "does not answer",
        Some((Blocked, true)) => bail!(Paused(format!(
            "{cvm} may have the only newest data, so it must not stop. First run: synod app approve {app}"
        ))),
        Some((Frozen, true)) => "is frozen",
        Some((Unknown, true)) => "is in a state of a later release",
        Some((Blocked | Frozen | Unknown, false))
        | Some((Starting | Standby | Serving | Stalled | Unhealthy | Stopping, _)) => return Ok(()),
    };
    ensure!(
        restarts == Restarts::AllAtOnce
            || statuses.values().flatten().any(CopyStatus::takes_clients),
        "{cvm} {doubt}, and may have the only newest data. To stop it anyway, pass --restart-all"
    );
    Ok(())
}

/// Says why a copy is not ready. `starts` is the number of runs of its guard that have been seen in that condition.
pub(super) fn why_not_ready(name: &str, status: &CopyStatus, starts: usize) -> String {
    let mut parts = vec![format!("{name} is {}", status.state)];
    parts.extend(match (status.details.join(" "), status.state) {
        (details, _) if !details.is_empty() => Some(details),
        (_, CopyState::Starting) => {
            Some("It is connecting to the cluster, or loading its volume".to_owned())
        }
        _ => None,
    });
    // One restart is normal, for example after an update.
    parts.extend(
        (starts > 2).then(|| format!("Its guard keeps exiting, and has started {starts} times")),
    );
    plain(&parts.join(". "))
}

/// The error for a copy that asks for an approval. `overtaken_for` is how long another copy has served meanwhile.
fn asks_for_approval(name: &str, overtaken_for: Option<Duration>, advice: &str) -> anyhow::Error {
    match overtaken_for {
        None => anyhow!(Paused(format!(
            "{name} waits for an approval. Run {advice}"
        ))),
        Some(time) if time < SETTLE_TIMEOUT => {
            anyhow!("{name} still asks for an approval, although another copy serves")
        }
        Some(_) => anyhow!(Paused(format!(
            "{name} cannot take over, because it may have writes that the serving copy lacks. Choosing between them \
             interrupts the application, and discards the other's writes. To choose, stop the other copies' CVMs with \
             your provider's tool, and run {advice}"
        ))),
    }
}

/// Whether only the owner can help.
pub(super) fn is_final(why: &anyhow::Error) -> bool {
    why.is::<Paused>() || why.is::<Failure>()
}

impl Application<'_> {
    /// Asks the copy itself. If that fails, the error has what its provider says.
    async fn status(&mut self, host: u64) -> Result<CopyStatus> {
        let cvm = self.cvm(host).clone();
        if let Ok((status, _)) = self.address()?.status(&cvm.name).await {
            return Ok(status);
        }
        let vm = self.provider.get(&cvm, self.release.contract)?;
        self.cvm(host).url = self
            .provider
            .instance_id(&vm)
            .map(|it| it.to_string())
            .or(cvm.url);
        let address = self.address()?;
        self.save()?;
        self.write_address(&address)?;
        let error = vm.boot_error.clone().filter(|it| !it.is_empty());
        let answer = address.status(&cvm.name).await.map(|it| it.0);
        // Docker accepts a connection before guard listens, and then resets it.
        let answer = answer.map_err(|why| match why.downcast_ref() {
            Some(Error::Unreachable(_, cause))
                if cause.kind() == ErrorKind::ConnectionReset
                    && error.is_none()
                    && !vm.is_stopped() =>
            {
                anyhow!("the copy is booting")
            }
            _ => why,
        });
        answer.with_context(|| {
            let advice = error.unwrap_or_else(|| match self.spec.provider {
                Kind::Simulator => format!(
                    "If this lasts, read its application.log in {}/simulator/vms",
                    self.site.folder.path.display()
                ),
                Kind::Dstack | Kind::Phala => format!(
                    "If this lasts, check the gateway of {}",
                    self.spec.table_of(host)
                ),
            });
            plain(&format!(
                "CVM {} has the status {}. {advice}",
                cvm.name, vm.status
            ))
        })
    }

    /// Fails unless the copy runs this release, and serves or stands by.
    async fn ready(&mut self, host: u64) -> Result<CopyStatus> {
        let (status, name) = (self.status(host).await?, self.cvm(host).name.clone());
        ensure!(
            status.compose_hash == self.release.hash.to_string(),
            "{name} runs the compose hash {}",
            plain(&status.compose_hash)
        );
        let seen = self.challenges.entry(host).or_default();
        seen.extend((!status.state.is_ready()).then(|| status.challenge.clone()));
        let starts = seen.len();
        self.check_copy(&name, &status, starts)?;
        self.import(&name, &status).await?;
        match status.state {
            state if state.is_ready() => Ok(status),
            _ if status.questions().next().is_some() => {
                let is_overtaken =
                    status.is_overtaken_by(self.address()?.statuses().await.values().flatten());
                let overtaken_for = is_overtaken.then(|| {
                    self.overtaken_at
                        .entry(host)
                        .or_insert_with(Instant::now)
                        .elapsed()
                });
                let (app, dir) = (&self.app.name, self.site.folder.path.display());
                let next = self.site.next_run("Then repeat this command");
                let advice = format!("`synod app approve {app} --deployment {dir}`. {next}.");
                Err(asks_for_approval(&name, overtaken_for, &advice))
            }
            _ => bail!(why_not_ready(&name, &status, starts)),
        }
    }

    /// Waits until every copy answers. That records its instance id, without which `synod app` cannot ask it.
    async fn await_answers(&mut self) -> Result<()> {
        let timeout = BOOT_TIMEOUT.min(self.site.options.timeout);
        let all_answer = async || {
            let mut result = Ok(());
            for &host in self.spec.nodes.keys() {
                result = result.and(self.status(host).await.map(drop));
            }
            result
        };
        until(timeout, all_answer).await
    }

    /// Repeats a check until it passes, or only the owner can help.
    async fn wait<T>(&mut self, mut check: impl AsyncFnMut(&mut Self) -> Result<T>) -> Result<T> {
        let timeout = self.site.options.timeout;
        let attempt = async || match check(self).await {
            Err(why) if is_final(&why) => Ok(Err(why)),
            other => other.map(Ok),
        };
        until(timeout, attempt).await?
    }

    /// Waits until the KMS would give keys, writes the variables, and returns the fingerprint of what the CVM will run.
    async fn before_boot(&mut self, host: u64) -> Result<String> {
        let (spec, site) = (self.spec, self.site);
        if spec.kms_contract.is_some() {
            let boot = kms::boot(
                self.release.contract,
                self.release.hash,
                spec.os_image_hash,
                spec.nodes[&host].device,
                self.tcb(),
            );
            let mut admitted_at = None;
            let is_final = async || {
                kms::admits_finally(
                    spec,
                    site.kms,
                    site.ground,
                    &boot,
                    &mut admitted_at,
                    "the application",
                )
                .await
            };
            until(site.options.timeout, is_final).await?;
        }
        self.folder
            .write(VARIABLES, &self.draft.env_file(spec, host)?)?;
        Ok(self.draft.fingerprint(&self.release, spec, host))
    }

    pub(super) async fn create(&mut self, host: u64) -> Result<()> {
        self.cvm(host).runs = Some(self.before_boot(host).await?);
        self.save()?;
        let (cvm, app) = (self.cvm(host).clone(), self.release.contract);
        // The plan may be hours old.
        if self.provider.find(&cvm, Some(app))?.is_none() {
            self.provider
                .create(&cvm, &self.release, self.site.kms.root)?;
        }
        until(self.site.options.timeout, async || {
            self.provider.get(&cvm, app)
        })
        .await
        .map(drop)
    }

    pub(super) async fn start(&mut self, host: u64) -> Result<()> {
        self.before_boot(host).await?;
        let cvm = self.cvm(host).clone();
        self.provider.start(&cvm, self.release.contract)
    }

    /// Updates the standbys first. The serving copy stops only once another one runs the new version as its standby.
    pub(super) async fn update(&mut self, mut hosts: Vec<u64>) -> Result<()> {
        // This can take half an hour, after which the roles may have changed.
        self.before_boot(hosts[0]).await?;
        while !hosts.is_empty() {
            let mut found = Vec::new();
            for &host in &hosts {
                found.push((host, self.status(host).await.ok()));
            }
            // A copy that does not answer may be the serving one.
            let next = found
                .into_iter()
                .min_by_key(|(_, it)| it.as_ref().map_or(1, |it| 2 * u8::from(it.is_mounted)));
            let (host, _) = next.expect("there is a host");
            let cvm = self.cvm(host).clone();
            let status = self.before_stop(&cvm).await?;
            if status.as_ref().is_some_and(CopyStatus::takes_clients) && self.spec.nodes.len() > 1 {
                let waited = self.wait(async |it| it.standby_of(host).await).await;
                waited.context("the serving copy was not updated, because no standby is ready on the new version")?;
            }
            self.restart(host).await?;
            hosts.retain(|it| *it != host);
        }
        Ok(())
    }

    /// Fails unless a copy on another host is ready to take over.
    async fn standby_of(&mut self, host: u64) -> Result<()> {
        let mut failure = anyhow!("there is no other host");
        for &other in self.spec.nodes.keys().filter(|it| **it != host) {
            match self.ready(other).await {
                Ok(_) => return Ok(()),
                Err(why) => failure = why,
            }
        }
        Err(failure)
    }

    /// Waits until [`check_stop`] passes, and returns the copy's status.
    async fn before_stop(&mut self, cvm: &Cvm) -> Result<Option<CopyStatus>> {
        let may_stop = async |it: &mut Self| {
            let (address, app) = (it.address()?, it.release.contract);
            let mut statuses = address.statuses().await;
            let status = statuses
                .get(cvm.name.as_str())
                .and_then(|it| it.as_ref().ok());
            // A copy has no data before the application has first served, and none in memory while its CVM is down.
            let is_empty = status.is_none()
                && (!it.record().has_ever_served
                    || it
                        .provider
                        .find(cvm, Some(app))?
                        .is_none_or(|it| it.is_stopped()));
            if !is_empty {
                check_stop(&it.app.name, &cvm.name, &statuses, it.site.options.restarts)?;
            }
            Ok(statuses.remove(cvm.name.as_str()).and_then(Result::ok))
        };
        self.wait(may_stop).await
    }

    async fn restart(&mut self, host: u64) -> Result<()> {
        let (fingerprint, cvm) = (self.before_boot(host).await?, self.cvm(host).clone());
        let before = self.before_stop(&cvm).await?;
        self.cvm(host).runs = None;
        self.save()?;
        self.provider
            .update(&cvm, &self.release, self.site.kms.root)?;
        // Phala restarts a CVM in the background, and new variables do not show in its hash.
        if let Some(before) = before {
            let is_back = async |it: &mut Self| {
                ensure!(
                    it.status(host).await?.challenge != before.challenge,
                    "{} has not restarted",
                    cvm.name
                );
                Ok(())
            };
            self.wait(is_back).await?;
        }
        self.cvm(host).runs = Some(fingerprint);
        self.save()
    }

    pub(super) async fn await_service(&mut self) -> Result<()> {
        let is_served = async |it: &mut Self| {
            // Any copy may be the one that has failed, or that waits for files.
            let mut result = Ok(());
            for &host in it.spec.nodes.keys() {
                match it.ready(host).await {
                    Err(why) if is_final(&why) => return Err(why),
                    ready => result = result.and(ready.map(drop)),
                }
            }
            result?;
            // The copy on a host that is being replaced may still serve.
            let address = it.address()?;
            let statuses = address.statuses().await;
            let serving = statuses
                .iter()
                .find(|(_, it)| it.as_ref().is_ok_and(|it| it.state == CopyState::Serving));
            let (name, _) = serving.context("no copy serves")?;
            let (status, app_ca) = address.status(name).await?;
            ensure!(status.state == CopyState::Serving, "no copy serves");
            if status.compose_hash == it.release.hash.to_string() {
                it.check_copy(name, &status, 0)?;
                it.check_services(&status)?;
                it.record_as_served()?;
            }
            Ok(app_ca)
        };
        let served = self.wait(is_served).await;
        // The owner must see what every copy offers before choosing.
        if served.as_ref().is_err_and(|why| why.is::<Paused>())
            && let Err(why) = self.await_answers().await
        {
            warn(&format!("warning: {}", told(&why)));
        }
        let app_ca = served?;
        let has_retired = self.address()?.copies.len() > self.spec.nodes.len();
        (self.record().has_served, self.record().has_ever_served) = (!has_retired, true);
        let mut address = self.address()?;
        address.given_up.clear();
        if has_retired {
            return self.write_address(&address);
        }
        address.kms_roots = [self.site.kms_root(self.app).to_string()].into();
        self.write_address(&address)?;
        self.write_ca(&app_ca)
    }

    /// Each instance of a KMS has its own certificate for the same key, so the file changes only with the root.
    fn write_ca(&self, app_ca: &[u8]) -> Result<()> {
        let root = self.site.kms_root(self.app).to_string();
        if self.folder.read(CA_SOURCE)?.as_ref() != Some(&root) || self.folder.read(CA)?.is_none() {
            self.folder.write(CA, &ca_file(app_ca)?)?;
            self.folder.write(CA_SOURCE, &root)?;
        }
        Ok(())
    }

    /// The disk goes only after the copy has stopped cleanly, and another one serves.
    pub(super) async fn delete(&mut self, name: &str) -> Result<()> {
        let index = self
            .journal
            .cvms
            .iter()
            .position(|it| it.name == name)
            .context("no such CVM")?;
        let (cvm, app) = (self.journal.cvms[index].clone(), self.release.contract);
        let advice = || {
            format!(
                "{name} may still be billed. If its host is gone for good, pass --absent {name}"
            )
        };
        let status = self.before_stop(&cvm).await.with_context(advice)?;
        let stopped = self.provider.stop(&cvm, app);
        // `--absent` refuses a copy that has the volume mounted.
        stopped.with_context(|| match status.is_some_and(|it| it.is_mounted) {
            true => format!(
                "{name} is still in use, and its host has not stopped it. Ask the host's operator to stop it, and \
                 then pass --absent {name}"
            ),
            false => advice(),
        })?;
        self.await_service().await?;
        self.provider.delete(&cvm, app).with_context(advice)?;
        self.journal.cvms[index].is_deleted = true;
        self.save()?;
        self.await_service().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_beside_a_serving_copy_pauses_only_if_it_lasts() {
        let pauses = |overtaken_for| asks_for_approval("a", overtaken_for, "").is::<Paused>();
        let times = [None, Some(Duration::from_secs(5)), Some(SETTLE_TIMEOUT)];
        assert_eq!(times.map(pauses), [true, false, true]);
    }
}
