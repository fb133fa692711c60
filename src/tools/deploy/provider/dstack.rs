//! One host's dstack-vmm, through the API of releases 0.6.5 to 0.6.9. The simulated hosts serve the same one.

use super::cli::{Image, POLL_INTERVAL, VARIABLES, Vm, order_file, retry};
use super::rpc::{NotDone, Service};
use super::sealing::Key;
use crate::file::Spec;
use crate::journal::{Cvm, Folder};
use crate::release::Release;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use synod_wire::Address;

/// A node may take 45 s to stop, and the guest shuts down after it.
const STOP_TIMEOUT: Duration = Duration::from_secs(180);
const LOG_LINES: &str = "2000";

pub(super) struct Vmm<'a> {
    pub service: Service,
    pub kms: Vec<Service>,
    pub spec: &'a Spec,
    pub folder: &'a Folder,
}

impl Vmm<'_> {
    pub(super) fn list(&self) -> Result<Vec<Vm>> {
        #[derive(Deserialize)]
        struct Status {
            vms: Vec<Vm>,
        }
        Ok(self.service.call::<Status>("Status", &json!({}))?.vms)
    }

    pub(super) fn images(&self) -> Result<Vec<Image>> {
        #[derive(Deserialize)]
        struct Images {
            images: Vec<Image>,
        }
        Ok(self
            .service
            .call::<Images>("ListImages", &json!({}))?
            .images)
    }

    /// The fields that an order and an update share. `root` is the KMS's, as its contract names it.
    fn configuration(&self, release: &Release, root: Address) -> Result<Value> {
        let spec = self.spec;
        let variables = self
            .folder
            .read(VARIABLES)?
            .context("the variables are missing")?;
        let key = Key::fetch(&self.kms, release.contract, root)?;
        Ok(json!({
            "image": spec.os_image,
            "compose_file": release.json,
            "vcpu": spec.vcpus,
            "memory": spec.memory_gb.unwrap_or_default() << 10,
            "disk_size": spec.disk_gb,
            "kms_urls": spec.kms_urls,
            "sealed_env": key.encrypt(&variables)?,
        }))
    }

    /// A host creates a second VM if it is asked twice. So the order is recorded before it is sent, and that record goes
    /// only if the order has certainly failed.
    pub(super) fn create(&self, cvm: &Cvm, release: &Release, root: Address) -> Result<()> {
        let mut order = self.configuration(release, root)?;
        order["name"] = cvm.name.as_str().into();
        order["app_id"] = hex::encode(release.contract.0).into();
        order["gateway_urls"] = json!(self.spec.nodes[&cvm.node].gateway_urls);
        let record = order_file(&cvm.name);
        self.folder.write(&record, "")?;
        let Err(why) = self.service.command("CreateVm", &order) else {
            return Ok(());
        };
        if why.is::<NotDone>() {
            std::fs::remove_file(self.folder.path.join(record))?;
        }
        Err(match format!("{why:#}").contains("use_mrconfigid") {
            true => {
                why.context("the host's operator must set use_mrconfigid = true for dstack-vmm")
            }
            false => why,
        })
    }

    /// The host takes an image or a size only for a stopped VM, and applies all of an update or none of it.
    pub(super) fn update(&self, vm: &Vm, release: &Release, root: Address) -> Result<()> {
        let mut update = self.configuration(release, root)?;
        (update["id"], update["update_kms_urls"]) = (vm.id.as_str().into(), true.into());
        let updated =
            (self.stop(vm)).and_then(|()| retry(|| self.service.command("UpdateVm", &update)));
        self.start(vm)?;
        updated
    }

    fn command(&self, method: &str, vm: &Vm) -> Result<()> {
        self.service.command(method, &json!({ "id": vm.id }))
    }

    pub(super) fn start(&self, vm: &Vm) -> Result<()> {
        retry(|| self.command("StartVm", vm))
            .with_context(|| format!("{} may be stopped, and the next run starts it", vm.name))
    }

    pub(super) fn delete(&self, vm: &Vm) -> Result<()> {
        self.stop(vm)?;
        self.command("RemoveVm", vm)
    }

    pub(super) fn stop(&self, vm: &Vm) -> Result<()> {
        if vm.status == "stopped" {
            return Ok(());
        }
        let now = || {
            let found = self.list()?.into_iter().find(|it| it.id == vm.id);
            found.with_context(|| format!("the host no longer lists {}", vm.name))
        };
        // A request whose answer was lost may have worked.
        let shut_down = || match self.command("ShutdownVm", vm) {
            Err(why) if now()?.status == "running" => Err(why),
            _ => Ok(()),
        };
        // A guest that has not booted cannot be asked to shut down, and the host would restart one that has exited.
        if vm.is_stopped() || retry(shut_down).is_err() {
            self.command("StopVm", vm)?;
        }
        let began = Instant::now();
        while !retry(now)?.is_stopped() {
            ensure!(
                began.elapsed() < STOP_TIMEOUT,
                "{} does not stop. Stop it by force, and repeat this command",
                vm.name
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The end of what the guest has written to its serial console.
    pub(super) fn boot_log(&self, vm: &Vm) -> Result<String> {
        let query = [
            ("id", &*vm.id),
            ("follow", "false"),
            ("ansi", "false"),
            ("lines", LOG_LINES),
        ];
        Ok(String::from_utf8_lossy(&self.service.get("/logs", &query)?).into_owned())
    }
}
