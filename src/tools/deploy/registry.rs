//! Asks registries whether a CVM could pull its images, by the OCI distribution API.

use crate::file::{DEVELOPMENT_CHAIN, Kind, Spec};
use anyhow::{Context, Result, bail, ensure};
use reqwest::header::{ACCEPT, WWW_AUTHENTICATE};
use reqwest::{Client, Response, StatusCode, Url};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use synod_command::output::warn;

const DOCKER_HUB: &str = "docker.io";
const TIMEOUT: Duration = Duration::from_secs(30);
const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// The login that the CVM uses for one registry.
pub(crate) struct Login<'a> {
    /// Empty for Docker Hub.
    pub registry: &'a str,
    pub user: &'a str,
    pub password: &'a str,
}

#[derive(Debug, PartialEq, Eq)]
struct Image<'a> {
    registry: &'a str,
    repository: String,
    digest: &'a str,
}

impl<'a> Image<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (name, digest) = text.split_once('@')?;
        let is_host = |it: &(&str, &str)| it.0.contains(['.', ':']) || it.0 == "localhost";
        let (registry, path) = (name.split_once('/').filter(is_host)).unwrap_or((DOCKER_HUB, name));
        let (registry, path) = (host_of(registry), path.split(':').next()?);
        let repository = match registry == DOCKER_HUB && !path.contains('/') {
            true => format!("library/{path}"),
            false => path.to_owned(),
        };
        Some(Self {
            registry,
            repository,
            digest,
        })
    }

    fn is_on_this_machine(&self) -> bool {
        let url = Url::parse(&format!("http://{}", self.registry)).ok();
        let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host == "localhost" || address.is_ok_and(|it| it.is_loopback())
    }

    fn url(&self, kind: &str, digest: &str) -> String {
        let base = match self.registry {
            DOCKER_HUB => "https://registry-1.docker.io".to_owned(),
            host if self.is_on_this_machine() => format!("http://{host}"),
            host => format!("https://{host}"),
        };
        format!("{base}/v2/{}/{kind}/{digest}", self.repository)
    }
}

/// Reads a registry's name as `docker login` does.
fn host_of(name: &str) -> &str {
    let name = name.split_once("://").map_or(name, |it| it.1);
    match name.split('/').next().unwrap_or_default() {
        "" | "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB,
        host => host,
    }
}

/// Fails unless each image exists for linux/amd64, where a CVM can reach it.
pub(crate) async fn check(
    spec: &Spec,
    images: BTreeSet<&str>,
    login: Option<Login<'_>>,
) -> Result<()> {
    for text in images {
        let image = Image::parse(text).with_context(|| format!("image {text} has no digest"))?;
        let is_local = image.is_on_this_machine();
        ensure!(
            !is_local || spec.chain_id == DEVELOPMENT_CHAIN,
            "a CVM cannot reach {} on this machine. Push {text} to a registry that the hosts can reach",
            image.registry
        );
        // A rehearsal needs no internet connection if Docker has a mirror.
        if is_local || spec.provider != Kind::Simulator {
            let login = (login.as_ref()).filter(|it| host_of(it.registry) == image.registry);
            let checked = check_one(&image, login).await;
            checked.with_context(|| format!("a CVM could not pull the image {text}"))?;
        }
    }
    Ok(())
}

async fn check_one(image: &Image<'_>, login: Option<&Login<'_>>) -> Result<()> {
    // This fails only if a provider is installed already.
    let _ = synod_tls::provider().install_default();
    let client = match image.is_on_this_machine() {
        true => Client::builder().no_proxy().tls_certs_only([]),
        false => Client::builder(),
    };
    let (client, registry) = (client.timeout(TIMEOUT).build()?, image.registry);
    let answer = get(&client, &image.url("manifests", image.digest), login).await?;
    match answer.status() {
        StatusCode::NOT_FOUND => bail!("{registry} does not have it. Push it there"),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => bail!(
            "{registry} does not have it, or needs another login. Push it there, and see \"Private images\" in \
             docs/applications/compose.md"
        ),
        // This machine's quota says nothing about the hosts'.
        StatusCode::TOO_MANY_REQUESTS => {
            warn(&format!(
                "warning: {registry} limits this machine's requests, so {} was not checked",
                image.repository
            ));
            return Ok(());
        }
        _ => {}
    }
    let manifest: Value = answer.error_for_status()?.json().await?;
    let is_amd64 = |it: &Value| it["os"] == "linux" && it["architecture"] == "amd64";
    let runs = match manifest["manifests"].as_array() {
        Some(all) => all.iter().any(|it| is_amd64(&it["platform"])),
        None => {
            let digest = manifest["config"]["digest"].as_str();
            let url = image.url("blobs", digest.context("it is no container image")?);
            let answer = get(&client, &url, login).await?.error_for_status()?;
            is_amd64(&answer.json().await?)
        }
    };
    ensure!(
        runs,
        "it has no build for linux/amd64. Build it with --platform linux/amd64, and push it"
    );
    Ok(())
}

/// Answers the registry's challenge, if it has one.
async fn get(client: &Client, url: &str, login: Option<&Login<'_>>) -> Result<Response> {
    let request = || client.get(url).header(ACCEPT, MANIFEST_TYPES);
    let with_login = |request: reqwest::RequestBuilder| match login {
        Some(it) => request.basic_auth(it.user, Some(it.password)),
        None => request,
    };
    let answer = request().send().await?;
    if answer.status() != StatusCode::UNAUTHORIZED {
        return Ok(answer);
    }
    let challenge = answer.headers().get(WWW_AUTHENTICATE);
    let challenge = challenge
        .and_then(|it| it.to_str().ok())
        .unwrap_or_default();
    let field = |name: &str| {
        challenge
            .split_once(&format!("{name}=\""))?
            .1
            .split('"')
            .next()
    };
    let Some(realm) = field("realm").filter(|_| challenge.starts_with("Bearer")) else {
        return Ok(with_login(request()).send().await?);
    };
    let pairs = ["service", "scope"].map(|name| Some((name, field(name)?)));
    let realm = Url::parse_with_params(realm, pairs.into_iter().flatten())?;
    ensure!(
        realm.scheme() == "https" || url.starts_with("http:"),
        "the registry asks for a login without TLS"
    );
    let answer = with_login(client.get(realm)).send().await?;
    if !answer.status().is_success() {
        return Ok(answer);
    }
    let grant: Value = answer.json().await?;
    let token = grant["token"].as_str().or(grant["access_token"].as_str());
    let token = token.context("the registry gave no token")?;
    Ok(request().bearer_auth(token).send().await?)
}

#[test]
fn names_are_read_as_docker_reads_them() {
    for (name, base, is_local) in [
        (
            "redis:8",
            "https://registry-1.docker.io/v2/library/redis",
            false,
        ),
        (
            "index.docker.io/redis",
            "https://registry-1.docker.io/v2/library/redis",
            false,
        ),
        (
            "team/web:1",
            "https://registry-1.docker.io/v2/team/web",
            false,
        ),
        ("ghcr.io:443/a/b/c:1", "https://ghcr.io:443/v2/a/b/c", false),
        (
            "localhost.example/web",
            "https://localhost.example/v2/web",
            false,
        ),
        ("localhost/web", "http://localhost/v2/web", true),
        ("127.0.0.2:5000/web:1", "http://127.0.0.2:5000/v2/web", true),
        ("[::1]:5000/web", "http://[::1]:5000/v2/web", true),
    ] {
        let text = format!("{name}@sha256:00");
        let image = Image::parse(&text).unwrap();
        let found = (image.url("blobs", image.digest), image.is_on_this_machine());
        assert_eq!(found, (format!("{base}/blobs/sha256:00"), is_local));
    }
}
