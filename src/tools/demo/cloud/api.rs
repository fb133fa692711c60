//! The API of the simulated hosts and their KMS, after dstack-vmm and dstack's KMS 0.6.9. Like those, it refuses an
//! unknown method, and ignores an unknown field. It only edits the files that the background server follows, so it runs
//! in the command that calls it.

use super::application;
use super::store::{self, DIR, Guest, VMS, Vm};
use crate::simulation::datadir;
use anyhow::{Context, Result, bail, ensure};
use axum::extract::{self, DefaultBodyLimit, Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::prelude::{BASE64_STANDARD, Engine};
use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::kem::X25519HkdfSha256 as X25519;
use hpke::{Deserializable, Kem, OpModeR, Serializable};
use rand_core::{OsRng, RngCore};
use serde::Deserialize;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_wire::Address;
use tokio::sync::oneshot;

const REQUEST_BYTES_MAX: usize = 8 << 20;

/// Serves on a socket that only this user can reach, until it is dropped. Host N is below `/N`, and the KMS below `/kms`.
pub struct Hosts {
    folder: tempfile::TempDir,
    _running: oneshot::Sender<()>,
}

impl Hosts {
    /// `dir` is the deployment's directory.
    pub fn serve(dir: &Path, kms_epoch: u32) -> Result<Self> {
        let cloud = Cloud {
            seed: datadir::secret(&dir.join(DIR).join("seed"))?,
            dir: dir.to_owned(),
            kms_epoch,
        };
        let router = Router::new()
            .route("/{host}/prpc/{method}", post(call))
            .route("/{host}/logs", get(logs))
            .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
            .with_state(Arc::new(cloud));
        let (running, stopped) = oneshot::channel();
        let hosts = Self {
            folder: tempfile::Builder::new()
                .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
                .tempdir()?,
            _running: running,
        };
        let listener = std::os::unix::net::UnixListener::bind(hosts.socket())?;
        listener.set_nonblocking(true)?;
        // The caller blocks its own runtime while it waits for an answer.
        std::thread::spawn(|| {
            synod_command::runtime::block_on(async {
                let server = axum::serve(tokio::net::UnixListener::from_std(listener)?, router);
                server
                    .with_graceful_shutdown(async { drop(stopped.await) })
                    .await
            })
        });
        Ok(hosts)
    }

    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("vmm.sock")
    }
}

struct Cloud {
    dir: PathBuf,
    seed: [u8; 32],
    kms_epoch: u32,
}

/// The fields of all methods.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    id: String,
    name: String,
    app_id: String,
    compose_file: String,
    sealed_env: String,
}

#[derive(Deserialize)]
struct Envelope {
    root_epoch: u32,
    app_epoch: u32,
    enc: String,
    ciphertext: String,
}

async fn call(
    State(cloud): State<Arc<Cloud>>,
    extract::Path((host, method)): extract::Path<(String, String)>,
    Json(request): Json<Request>,
) -> (StatusCode, Json<Value>) {
    let answer = match (host.parse(), method.as_str()) {
        (Ok(host), _) => cloud.call(host, &method, request).await,
        (Err(_), "GetSealedEnvPubKey") => cloud.public_key(&request.app_id),
        (Err(_), _) => Err(anyhow::anyhow!("Service not found: {method}")),
    };
    match answer {
        Ok(answer) => (StatusCode::OK, Json(answer)),
        Err(why) => (
            StatusCode::BAD_REQUEST,
            Json(json!({ "error": format!("{why:#}") })),
        ),
    }
}

/// A simulated guest has no serial console, so this is why it has not booted, and the output of its containers.
async fn logs(
    State(cloud): State<Arc<Cloud>>,
    extract::Path(host): extract::Path<u8>,
    Query(request): Query<Request>,
) -> Result<String, StatusCode> {
    let (dir, vm) = cloud
        .find(host, &request.id)
        .map_err(|_| StatusCode::NOT_FOUND)?;
    let guest = store::load::<Guest>(dir.join("guest.json"))
        .ok()
        .flatten()
        .unwrap_or_default();
    let log = if vm.is_application() {
        "application.log"
    } else {
        "node.log"
    };
    let log = String::from_utf8_lossy(&fs::read(dir.join(log)).unwrap_or_default()).into_owned();
    Ok(log + &guest.boot_error.unwrap_or_default())
}

impl Cloud {
    fn vms(&self, host: u8) -> Result<impl Iterator<Item = (PathBuf, Vm)>> {
        Ok(store::vms(&self.dir)?
            .into_iter()
            .filter(move |(_, vm)| vm.host == host))
    }

    fn find(&self, host: u8, id: &str) -> Result<(PathBuf, Vm)> {
        let found = self
            .vms(host)?
            .find(|(dir, _)| dir.file_name().is_some_and(|it| it == id));
        found.context("VM not found")
    }

    async fn call(&self, host: u8, method: &str, request: Request) -> Result<Value> {
        match method {
            "Status" => return self.status(host),
            "CreateVm" => return self.create(host, request),
            "StartVm" | "StopVm" | "ShutdownVm" | "UpdateVm" | "RemoveVm" => {}
            _ => bail!("Service not found: {method}"),
        }
        let (dir, mut vm) = self.find(host, &request.id)?;
        if matches!(method, "UpdateVm" | "RemoveVm") {
            ensure!(!vm.is_started, "vm should be stopped first: {}", request.id);
        }
        match method {
            "UpdateVm" => {
                vm.variables = self.decrypt(vm.app, &request.sealed_env)?;
                vm.compose = request.compose_file;
            }
            "RemoveVm" => {
                if vm.is_application() {
                    application::delete_disk(&dir).await;
                }
                fs::remove_dir_all(dir)?;
                return Ok(Value::Null);
            }
            _ => vm.is_started = method == "StartVm",
        }
        store::save(dir.join("vm.json"), &vm).map(|()| Value::Null)
    }

    fn status(&self, host: u8) -> Result<Value> {
        let mut listed = Vec::new();
        for (dir, vm) in self.vms(host)? {
            let guest: Guest = store::load(dir.join("guest.json"))?.unwrap_or_default();
            listed.push(json!({
                "id": dir.file_name().and_then(|it| it.to_str()),
                "name": vm.name,
                "app_id": hex::encode(vm.app.0),
                "status": if vm.is_started || guest.is_running { "running" } else { "stopped" },
                "instance_id": guest.instance_id,
                "boot_error": guest.boot_error,
            }));
        }
        Ok(json!({ "vms": listed }))
    }

    fn create(&self, host: u8, request: Request) -> Result<Value> {
        let (app, id) = (
            request.app_id.parse()?,
            format!("{}-{:08x}", request.name, OsRng.next_u32()),
        );
        let vm = Vm {
            variables: self.decrypt(app, &request.sealed_env)?,
            name: request.name,
            host,
            app,
            compose: request.compose_file,
            is_started: true,
        };
        let dir = self.dir.join(VMS).join(&id);
        fs::create_dir(&dir)?;
        store::save(dir.join("vm.json"), &vm).map(|()| json!({ "id": id }))
    }

    fn keys(
        &self,
        app: Address,
        root_epoch: u32,
    ) -> (<X25519 as Kem>::PrivateKey, <X25519 as Kem>::PublicKey) {
        X25519::derive_keypair(&[&self.seed[..], &root_epoch.to_be_bytes(), &app.0].concat())
    }

    fn public_key(&self, app: &str) -> Result<Value> {
        let (app, time_s) = (app.parse()?, synod_node::clock::unix_seconds());
        let public = self.keys(app, self.kms_epoch).1.to_bytes();
        let epochs = [self.kms_epoch, 0].map(u32::to_be_bytes).concat();
        let message = [
            &b"dstack-sealed-env-pubkey-v1:"[..],
            &app.0,
            &epochs,
            &public,
            &time_s.to_be_bytes(),
        ];
        let epoch = dstack_simulator::Epoch::new(self.kms_epoch, 0);
        Ok(json!({
            "public_key": hex::encode(public),
            "root_epoch": self.kms_epoch,
            "app_epoch": 0,
            "timestamp": time_s,
            "signature": hex::encode(epoch.sign_as_kms(&self.seed, &message)),
        }))
    }

    /// Returns the variables as `NAME=value` lines. A real guest decrypts them only when it boots.
    fn decrypt(&self, app: Address, sealed: &str) -> Result<String> {
        let envelope: Envelope = serde_json::from_slice(&hex::decode(sealed)?)?;
        let info = format!(
            "dstack-sealed-env-v1:{}:{}",
            envelope.root_epoch, envelope.app_epoch
        );
        let text = hpke::single_shot_open::<AesGcm256, HkdfSha256, X25519>(
            &OpModeR::Base,
            &self.keys(app, envelope.root_epoch).0,
            &Deserializable::from_bytes(&BASE64_STANDARD.decode(envelope.enc)?)?,
            info.as_bytes(),
            &BASE64_STANDARD.decode(envelope.ciphertext)?,
            b"",
        )?;
        let all: Value = serde_json::from_slice(&text)?;
        let line = |it: &Value| {
            Some(format!(
                "{}={}\n",
                it["key"].as_str()?,
                it["value"].as_str()?
            ))
        };
        let lines = all["env"]
            .as_array()
            .and_then(|it| it.iter().map(line).collect());
        lines.context("the variables have another format")
    }
}
