//! Requests to dstack's services, which take JSON at `/prpc/METHOD`. The callers block, because a step waits for each.

use anyhow::{Context, Result, ensure};
use reqwest::{Client, ClientBuilder, RequestBuilder, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;
use synod_command::output::plain;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// A host answers an order only once it has created the disk, and has started the VM.
const TIMEOUT: Duration = Duration::from_secs(300);
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The service has certainly not carried the request out, and never will.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NotDone(String);

#[derive(Clone, Default)]
pub(crate) struct Service {
    /// Without a slash at its end.
    pub url: String,
    /// The Unix socket that takes the place of the URL's host.
    pub socket: Option<PathBuf>,
    /// A user's name and password, or else a bearer token.
    pub login: Option<(Option<String>, String)>,
    /// A KMS and a guest have private CAs.
    pub skips_certificate: bool,
}

impl Service {
    /// `url` may also be `unix:PATH`.
    pub(crate) fn at(url: &str) -> Self {
        let socket = url.strip_prefix("unix:").map(PathBuf::from);
        let url = socket.as_ref().map_or(url, |_| "http://localhost");
        Self {
            url: url.trim_end_matches('/').to_owned(),
            socket,
            ..Self::default()
        }
    }

    /// A service whose certificate cannot be checked. Send it no secret.
    pub(crate) fn unverified(url: &str) -> Self {
        Self {
            skips_certificate: true,
            ..Self::at(url)
        }
    }

    pub(crate) fn call<T: DeserializeOwned>(&self, method: &str, request: &Value) -> Result<T> {
        let url = format!("{}/prpc/{method}?json", self.url);
        let answer = self
            .send(|it| it.post(url).json(request))
            .context(method.to_owned())?;
        serde_json::from_slice(&answer)
            .with_context(|| format!("cannot read the answer to {method}"))
    }

    /// Calls a method whose answer has no content.
    pub(crate) fn command(&self, method: &str, request: &Value) -> Result<()> {
        let url = format!("{}/prpc/{method}?json", self.url);
        self.send(|it| it.post(url).json(request))
            .context(method.to_owned())
            .map(drop)
    }

    pub(crate) fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Vec<u8>> {
        let mut url = reqwest::Url::parse(&format!("{}{path}", self.url))?;
        url.query_pairs_mut().extend_pairs(query);
        self.send(|it| it.get(url))
    }

    fn send(&self, request: impl FnOnce(&Client) -> RequestBuilder + Send) -> Result<Vec<u8>> {
        let exchange = || {
            let client = self.client().map_err(|why| NotDone(format!("{why:#}")))?;
            let request = match &self.login {
                Some((Some(user), password)) => request(&client).basic_auth(user, Some(password)),
                Some((None, token)) => request(&client).bearer_auth(token),
                None => request(&client),
            };
            synod_command::runtime::block_on(answer_to(request))?
        };
        // The caller's thread has a runtime already.
        let result = std::thread::scope(|scope| scope.spawn(exchange).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// It trusts the system's root certificates, or those in `SSL_CERT_FILE`. A proxy or a redirection would take the
    /// credential to another server.
    fn client(&self) -> Result<Client> {
        // This fails only if a provider is installed already.
        let _ = synod_tls::provider().install_default();
        let mut builder = ClientBuilder::new()
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .tls_danger_accept_invalid_certs(self.skips_certificate)
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(if self.skips_certificate {
                CONNECT_TIMEOUT
            } else {
                TIMEOUT
            });
        if self.url.starts_with("http:") {
            // A machine without root certificates can still use plain HTTP.
            builder = builder.tls_certs_only([]);
        }
        if let Some(socket) = &self.socket {
            builder = builder.unix_socket(socket.clone());
        }
        Ok(builder.build()?)
    }
}

async fn answer_to(request: RequestBuilder) -> Result<Vec<u8>> {
    let mut response = request.send().await.map_err(|why| match why.is_connect() {
        true => NotDone(format!("{:#}", anyhow::Error::from(why))).into(),
        false => anyhow::Error::from(why),
    })?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend(chunk);
        ensure!(body.len() <= ANSWER_BYTES_MAX, "the answer is too large");
    }
    check_status(response.status(), &body)?;
    Ok(body)
}

/// Only the service's own error, or a refused login, is final. After a proxy's error, the request may still be under way.
fn check_status(status: StatusCode, body: &[u8]) -> Result<()> {
    if status == StatusCode::OK {
        return Ok(());
    }
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    Err(match (status, answer["error"].as_str()) {
        (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, _) => {
            NotDone(format!("HTTP {status}")).into()
        }
        (StatusCode::BAD_REQUEST, Some(error)) => NotDone(plain(error)).into(),
        (_, Some(error)) => anyhow::anyhow!("HTTP {status}: {}", plain(error)),
        (_, None) => anyhow::anyhow!("HTTP {status}"),
    })
}

#[test]
fn only_the_services_own_refusal_is_final() {
    for (status, body, is_final) in [
        (400, r#"{"error": "Invalid name"}"#, true),
        (401, "<html>", true),
        (400, "<html>", false),
        (502, r#"{"error": "upstream"}"#, false),
        (504, r#"{"message": "Gateway Timeout"}"#, false),
    ] {
        let why = check_status(StatusCode::from_u16(status).unwrap(), body.as_bytes());
        assert_eq!(
            why.unwrap_err().is::<NotDone>(),
            is_final,
            "{status} {body}"
        );
    }
}
