//! Stock etcd clients against the shipped deployment: Go's TLS in `etcdctl`, and OpenSSL in Python.

use super::{Deployment, GATEWAY_HOST, HTTP_TOKEN, TIMEOUT};
use crate::support::{eventually, skipped};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::process::{Command, Output};

/// Connects with the default checks of Python 3.13, and without the partial chains that older versions reject.
const STRICT_CLIENT: &str = "import ssl, sys, urllib.request
context = ssl.create_default_context(cafile='ca.pem')
context.verify_flags = ssl.VERIFY_X509_STRICT
print(urllib.request.urlopen(sys.argv[1] + '/version', context=context).read())";

impl Deployment {
    async fn etcdctl(&self, url: &str, ca: &str, args: &[&str]) -> Result<Output> {
        let endpoint = format!("{url}:443");
        let options = ["--endpoints", &endpoint, "--cacert", ca];
        self.client("etcdctl", &[&options, args].concat()).await
    }

    /// Retries until the command succeeds, and returns its output.
    async fn etcdctl_as_root(&self, node: u64, args: &[&str]) -> Result<String> {
        let user = format!("--user=root:{HTTP_TOKEN}");
        let args = [&[user.as_str()], args].concat();
        eventually(TIMEOUT, "etcdctl succeeds", async || {
            let output = self.etcdctl(&self.urls[&node], "ca.pem", &args).await?;
            ensure!(output.status.success(), "{output:?}");
            Ok(String::from_utf8(output.stdout)?)
        })
        .await
    }

    async fn check_refusals(&self) -> Result<()> {
        let home = self.world.dir.path().join(format!("guest{GATEWAY_HOST}"));
        std::fs::write(home.join("gateway.pem"), &self.gateway.root)?;
        let passthrough = &self.urls[&1];
        let terminated = passthrough.replace("-8081s.", "-8081.");
        let root = format!("--user=root:{HTTP_TOKEN}");
        for (url, ca, option, expected) in [
            (passthrough, "ca.pem", "--debug=false", "user name is empty"),
            (
                passthrough,
                "ca.pem",
                "--user=root:x",
                "authentication failed",
            ),
            (&terminated, "gateway.pem", &root, "arrived unencrypted"),
        ] {
            let output = self.etcdctl(url, ca, &[option, "get", "key"]).await?;
            let error = String::from_utf8_lossy(&output.stderr);
            ensure!(
                !output.status.success() && error.contains(expected),
                "{output:?}"
            );
        }
        let (url, body) = (format!("{terminated}/v3/kv/range"), json!({"key": "a2V5"}));
        let (code, error) = self.request("POST", &url, Some(&body)).await?;
        ensure!(code == 403 && error["code"] == 7, "{code} {error}");
        Ok(())
    }

    pub(super) async fn use_etcd(&mut self, config: &str) -> Result<()> {
        if Command::new("etcdctl").arg("version").output().is_err() {
            skipped("etcd through the gateway", "etcdctl (Debian's etcd-client)");
            return Ok(());
        }
        self.etcdctl_as_root(1, &["put", "key", "value"]).await?;
        let members = self.etcdctl_as_root(3, &["member", "list"]).await?;
        ensure!(
            self.urls.values().all(|url| members.contains(url)),
            "{members}"
        );
        self.check_refusals().await?;
        let python = self
            .client("python3", &["-c", STRICT_CLIENT, &self.urls[&2]])
            .await?;
        ensure!(python.status.success(), "{python:?}");

        let url = format!("{}/v3/auth/authenticate", self.urls[&1]);
        let login = json!({"name": "root", "password": HTTP_TOKEN});
        let (_, session) = self
            .gateway
            .request(&self.lan, "POST", &url, None, Some(&login))
            .await?;
        let session = session["token"].as_str().context("no session token")?;
        self.world.kill(1)?;
        self.start(1, config)?;
        let (url, range) = (
            format!("{}/v3/kv/range", self.urls[&1]),
            json!({"key": "a2V5"}),
        );
        eventually(
            TIMEOUT,
            "the CA and the session outlive a restart",
            async || {
                let (gateway, session) = (&self.gateway, Some(session));
                let (_, found) = gateway
                    .request(&self.lan, "POST", &url, session, Some(&range))
                    .await?;
                ensure!(found["kvs"][0]["value"] == "dmFsdWU=", "{found}");
                Ok(())
            },
        )
        .await?;
        assert_eq!(
            self.etcdctl_as_root(1, &["get", "key"]).await?,
            "key\nvalue\n"
        );
        Ok(())
    }
}
