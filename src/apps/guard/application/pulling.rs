//! Pulls an image, from a private registry if the owner has sent a login.
//!
//! Guard has authenticated the variables by now, and each image is named by its digest. So whoever chooses the login
//! or answers for the registry chooses no code.

use super::cleaning::remove;
use super::engine::{Job, docker};
use anyhow::Result;
use std::path::Path;
use synod_compose::variables::REGISTRY_LOGIN;

/// Docker keeps the password here, for the time of one pull.
const CONFIG: &str = "/run/synod/registry";
/// Words of Docker's errors, and what the health port says instead. The errors themselves can have a user name or a
/// signed URL, so only the log gets them.
const CAUSES: [(&[&str], &str); 7] = [
    (
        &["no space left"],
        "the disk is full. Give the CVM a larger one",
    ),
    (
        &["toomanyrequests", "too many requests"],
        "the registry's rate limit is reached. Log in, or use another registry",
    ),
    (
        &[
            "unauthorized",
            "denied",
            "forbidden",
            "no basic auth",
            "incorrect username",
        ],
        "the registry denies access. Check the image's name, and the variables DSTACK_DOCKER_USERNAME, \
         DSTACK_DOCKER_PASSWORD and DSTACK_DOCKER_REGISTRY",
    ),
    (
        &["no matching manifest"],
        "the image is for another processor. Push one for linux/amd64",
    ),
    (
        &["manifest unknown", "not found"],
        "the registry does not have it. Push it",
    ),
    (
        &["x509", "tls:", "http response to https"],
        "the registry has no certificate from a public authority",
    ),
    (
        &["lookup ", "dial tcp", "timeout", "connection re"],
        "the registry cannot be reached. Check its name, and the host's DNS and firewall",
    ),
];

/// Returns why it has failed, if it has.
pub(super) async fn pull(image: &str) -> Result<Option<&'static str>> {
    let exact = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
    let [user, password, registry] = REGISTRY_LOGIN.map(exact);
    let mut errors = Vec::new();
    // A public image needs no login, so a failed one does not end the attempt.
    if let Some((user, password)) = user.zip(password) {
        let mut login = docker(&["--config", CONFIG, "login", "--password-stdin"]);
        login.args(["--username", &user, "--"]).args(registry);
        errors.extend(Job::error_of(login, &password).await?);
    }
    let pull = docker(&["--config", CONFIG, "pull", "--quiet", "--", image]);
    let error = Job::error_of(pull, "").await;
    remove(Path::new(CONFIG))?;
    let Some(error) = error? else {
        return Ok(None);
    };
    errors
        .iter()
        .for_each(|it| tracing::warn!("docker login: {it}"));
    tracing::warn!("docker pull: {error}");
    Ok(Some(cause(&error.replace(image, ""))))
}

fn cause(error: &str) -> &'static str {
    let error = error.to_ascii_lowercase();
    let found = CAUSES
        .iter()
        .find(|it| it.0.iter().any(|word| error.contains(word)));
    found.map_or("guard's log has the engine's error", |it| it.1)
}

#[test]
fn the_cause_of_a_failed_pull_is_named() {
    for (error, word) in [
        (
            "Head \"https://r.example/v2/a/manifests/1\": no basic auth credentials",
            "PASSWORD",
        ),
        (
            "pull access denied for a, repository does not exist",
            "PASSWORD",
        ),
        ("manifest for a not found: manifest unknown", "Push"),
        (
            "dial tcp: lookup r.example on 127.0.0.11:53: no such host",
            "DNS",
        ),
        (
            "toomanyrequests: You have reached your pull rate limit",
            "rate",
        ),
        (
            "write /var/lib/docker/tmp/1: no space left on device",
            "disk",
        ),
        ("something new", "log"),
    ] {
        assert!(cause(error).contains(word), "{error}");
    }
}
