//! Keeps `vmm-cli.py` from encrypting the variables for another application.
//!
//! For an update, the CLI asks the host for the CVM's app id, and then the KMS for that application's key. A host that
//! named its own application could decrypt the result. So the CLI gets this relay on loopback as its KMS, which
//! fetches only the cluster's key. The CLI still checks the KMS's signature, which covers the app id.

use crate::unverified;
use anyhow::{Result, ensure};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Json, Router};
use serde_json::{Value, json};
use std::sync::{Arc, OnceLock};
use synod_wire::Address;

/// The CLI chooses one by the guest image.
const METHODS: [&str; 2] = ["GetAppEnvEncryptPubKey", "GetSealedEnvPubKey"];

struct Relay {
    kms_url: String,
    app: Address,
    /// Why the first request failed. The CLI does not show it.
    failure: OnceLock<String>,
}

/// Serves the key of `app` while `call` runs. `call` gets the relay's URL.
pub(super) fn with_relay<T>(
    kms_url: &str,
    app: Address,
    call: impl FnOnce(&str) -> Result<T>,
) -> Result<T> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let url = format!("http://{}", listener.local_addr()?);
    let relay = Arc::new(Relay {
        kms_url: kms_url.to_owned(),
        app,
        failure: OnceLock::new(),
    });
    let router = Router::new()
        .route("/prpc/{method}", axum::routing::post(answer))
        .with_state(relay.clone());
    let (_running, stopped) = tokio::sync::oneshot::channel::<()>();
    // The caller blocks its own runtime. If this thread fails, the CLI reports that it cannot connect.
    std::thread::spawn(|| {
        synod_command::runtime::block_on(async {
            let server = axum::serve(tokio::net::TcpListener::from_std(listener)?, router);
            server
                .with_graceful_shutdown(async { drop(stopped.await) })
                .await
        })
    });
    call(&url).map_err(|why| match relay.failure.get() {
        Some(failure) => why.context(failure.clone()),
        None => why,
    })
}

async fn answer(
    State(relay): State<Arc<Relay>>,
    Path(method): Path<String>,
    Json(request): Json<Value>,
) -> Result<Json<Value>, StatusCode> {
    relay.key(&method, &request).await.map(Json).map_err(|why| {
        relay
            .failure
            .get_or_init(|| format!("the variables were not sent: {why:#}"));
        StatusCode::BAD_GATEWAY
    })
}

impl Relay {
    async fn key(&self, method: &str, request: &Value) -> Result<Value> {
        ensure!(
            METHODS.contains(&method),
            "this vmm-cli.py asks the KMS in an unknown way. Update synod"
        );
        ensure!(
            request["app_id"].as_str().and_then(|it| it.parse().ok()) == Some(self.app),
            "the host names another app id than {}, whose owner could read them. Replace this host",
            self.app
        );
        unverified::call_kms(
            &self.kms_url,
            method,
            &json!({ "app_id": hex::encode(self.app.0) }),
        )
        .await
    }
}
