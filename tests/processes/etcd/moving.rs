//! Moving in from Debian's etcd with `synod kv import`, and out again with `etcdctl make-mirror`.

use super::differential::start_etcd;
use super::{TIMEOUT, installed};
use crate::support::{SYNOD, World, client, eventually, free_port, turn};
use anyhow::{Context, Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use tokio::process::{Child, Command};

/// A program with its first arguments.
struct Tool<'a> {
    dir: &'a Path,
    program: &'a str,
    options: String,
}

impl Tool<'_> {
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(self.program);
        command.args(
            self.options
                .split_whitespace()
                .chain(words.split_whitespace()),
        );
        command
            .current_dir(self.dir)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    async fn run(&self, words: &str) -> Result<String> {
        let output = tokio::time::timeout(TIMEOUT, self.command(words).output())
            .await
            .context(words.to_owned())??;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "{words}: {text}");
        Ok(text)
    }

    async fn fails(&self, words: &str, error: &str) -> Result<()> {
        let result = self.run(words).await;
        ensure!(
            result
                .as_ref()
                .is_err_and(|why| why.to_string().contains(error)),
            "{words}: {result:?}"
        );
        Ok(())
    }

    fn start(&self, words: &str, log: &str) -> Result<Child> {
        Ok(self
            .command(words)
            .stderr(File::create(self.dir.join(log))?)
            .spawn()?)
    }

    /// The revision, and every key with all its fields.
    async fn dump(&self) -> Result<Value> {
        let range: Value = serde_json::from_str(&self.run("get ! --from-key -w json").await?)?;
        Ok(json!([range["header"]["revision"], range["kvs"]]))
    }

    /// Puts a key under a new lease, and returns the lease.
    async fn lease(&self, key: &str) -> Result<String> {
        let granted = self.run("lease grant 600").await?;
        let id = granted.split(' ').nth(1).context("no id")?;
        self.run(&format!("put {key} 1 --lease {id}")).await?;
        Ok(id.to_owned())
    }
}

fn etcdctl<'a>(dir: &'a Path, endpoint: &str) -> Tool<'a> {
    Tool {
        dir,
        program: "etcdctl",
        options: format!("--dial-timeout=30s --command-timeout=30s --endpoints={endpoint}"),
    }
}

/// An etcd that requires a client certificate.
fn secure_etcd<'a>(dir: &'a Path, url: &str) -> Result<Tool<'a>> {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "ca");
    let (ca, key) = (
        CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?,
        KeyPair::generate()?,
    );
    fs::write(dir.join("ca.pem"), ca.pem())?;
    fs::write(
        dir.join("cert.pem"),
        CertificateParams::new(["127.0.0.1".to_owned()])?
            .signed_by(&key, &ca)?
            .pem(),
    )?;
    fs::write(dir.join("key.pem"), key.serialize_pem())?;
    let peer = format!("http://127.0.0.1:{}", free_port());
    let options = format!(
        "--listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls {peer} --bcrypt-cost 4
         --initial-advertise-peer-urls {peer} --initial-cluster default={peer}
         --client-cert-auth --trusted-ca-file ca.pem --cert-file cert.pem --key-file key.pem"
    );
    Ok(Tool {
        dir,
        program: "etcd",
        options,
    })
}

/// Calls the node as etcd's root if an import has copied that user, and otherwise without a login.
async fn post(node: &str, path: &str, body: Value) -> Result<Value> {
    let post = |path: &str| client().post(format!("http://{node}/v3/{path}"));
    let login = post("auth/authenticate").json(&json!({"name": "root", "password": "secret"}));
    let login: Value = login.send().await?.json().await?;
    let request = match login["token"].as_str() {
        Some(token) => post(path).bearer_auth(token),
        None => post(path),
    };
    Ok(request.json(&body).send().await?.json().await?)
}

async fn has_caught_up(node: &str, source: &Tool<'_>) -> Result<()> {
    let revision = source.dump().await?[0].to_string();
    eventually(TIMEOUT, "the copy catches up", async || {
        let status = post(node, "synod/import", json!({})).await?;
        ensure!(
            status["revision"] == *revision && status["phase"] == "FOLLOWING",
            "{status}"
        );
        Ok(())
    })
    .await
    .with_context(|| fs::read_to_string(source.dir.join("import.log")).unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_survives_interruptions_and_ends_with_equal_keys_revisions_and_leases()
-> Result<()> {
    if installed("etcd", "etcd-server")
        .and(installed("etcdctl", "etcd-client"))
        .is_none()
    {
        return Ok(());
    }
    let _turn = turn().await;
    let world = World::led(1).await?;
    let (dir, node) = (
        world.dir.path(),
        format!("127.0.0.1:{}", world.node(1).http),
    );
    let url = format!("https://127.0.0.1:{}", free_port());
    let etcd = secure_etcd(dir, &url)?;
    let mut server = etcd.start("", "etcd.log")?;
    let (mut source, target) = (
        etcdctl(
            dir,
            &format!("{url} --cacert ca.pem --cert cert.pem --key key.pem"),
        ),
        etcdctl(dir, &format!("{node} --user root:secret")),
    );
    fill(&source).await?;
    source.options += " --user root:secret";
    let (kept, ended) = (source.lease("kept").await?, source.lease("ended").await?);
    let mut import = Tool {
        dir,
        program: SYNOD,
        options: format!("kv import --node {node} --from {url}"),
    };
    add_credentials(&mut import).await?;
    target.run("put trial 1").await?;
    import.fails("", "never replaces").await?;
    target.run("del trial").await?;
    refuses_to_widen_rights(&import, &target).await?;

    let mut following = import.start("", "import.log")?;
    has_caught_up(&node, &source).await?;
    for stray in ["kv/put", "kv/range", "lease/keepalive", "lease/timetolive"] {
        let refusal = post(&node, stray, json!({"key": "YQ==", "ID": 1})).await?;
        ensure!(
            refusal.to_string().contains("import is in progress"),
            "{refusal}"
        );
    }
    server.kill().await?;
    let _server = etcd.start("", "etcd.log")?;
    eventually(TIMEOUT, "etcd is back", async || {
        source.run("put d 1").await
    })
    .await?;
    has_caught_up(&node, &source).await?;
    following.kill().await?;
    for words in [
        "del b",
        "put a 3",
        &format!("lease revoke {ended}"),
        "role grant-permission shop read a b",
    ] {
        source.run(words).await?;
    }
    source
        .run(&format!("compact {} --physical", source.dump().await?[0]))
        .await?;
    switch(&import, &source, &target, &kept).await
}

async fn fill(source: &Tool<'_>) -> Result<()> {
    for words in [
        "put a 1",
        "put b 1",
        "put a 2",
        "put c 1",
        "user add root:secret",
        "user add shop:first",
        "role add shop",
        "role grant-permission shop readwrite a b",
        "user grant-role shop shop",
        "auth enable",
    ] {
        source.run(words).await?;
    }
    Ok(())
}

async fn refuses_to_widen_rights(import: &Tool<'_>, target: &Tool<'_>) -> Result<()> {
    target.run("user add stranger --no-password").await?;
    import.fails("", "stranger").await?;
    target.run("user delete stranger").await.map(drop)
}

/// The role has lost `write` during the import.
async fn roles_apply(target: &Tool<'_>) -> Result<()> {
    let login = json!({"name": "shop", "password": "second"});
    let node = target
        .options
        .split([' ', '='])
        .nth(5)
        .context("no endpoint")?;
    post(node, "auth/user/changepw", login).await?;
    target.run("--user shop:second get a").await?;
    target
        .fails("--user shop:second get c", "permission denied")
        .await?;
    target
        .fails("--user shop:second del a", "permission denied")
        .await
}

/// Three keys have changed since the last run. `kept` is the remaining lease.
async fn switch(import: &Tool<'_>, source: &Tool<'_>, target: &Tool<'_>, kept: &str) -> Result<()> {
    let output = import.run("--switch").await?;
    ensure!(
        output.contains("4 keys, 3 sent") && output.contains("none in Synod: shop."),
        "{output}"
    );
    roles_apply(target).await?;
    assert_eq!(target.dump().await?, source.dump().await?);
    assert_eq!(
        target.run("lease list").await?,
        source.run("lease list").await?
    );
    ensure!(
        target
            .run(&format!("lease keep-alive {kept} --once"))
            .await?
            .contains("TTL(600)")
    );
    let node = import.options.split(' ').nth(3).unwrap_or_default();
    let options = format!("receipt revision 4 --node {node} --user root:secret");
    Tool { options, ..*import }
        .fails("", "imported writes have no receipts")
        .await?;
    import
        .fails("--abort --user root:secret", "Nothing was discarded")
        .await?;
    source.run(&format!("lease revoke {kept}")).await?;
    import.run("--switch").await?;
    source.run("put late 1").await?;
    import.fails("--switch", "lacks those writes").await?;

    // That was a rehearsal.
    target.run(&format!("lease revoke {kept}")).await?;
    import.fails("--switch", "nothing was copied").await?;
    target.run("del ! --from-key").await?;
    source.run("put late 2").await?;
    import.run("--switch").await?;
    assert_eq!(target.dump().await?, source.dump().await?);
    Ok(())
}

/// The command fails until it has them all.
async fn add_credentials(import: &mut Tool<'_>) -> Result<()> {
    fs::write(import.dir.join("password"), "\u{feff}secret\r\n")?;
    for (error, option) in [
        ("UnknownIssuer", " --from-ca ca.pem"),
        ("--from-cert", " --from-cert cert.pem --from-key key.pem"),
        ("--from-user", " --from-user root"),
    ] {
        import.fails("", error).await?;
        import.options += option;
    }
    import
        .fails("--from-password wrong", "authentication failed")
        .await?;
    import.options += " --from-password file:password";
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn make_mirror_copies_to_etcd_under_writes() -> Result<()> {
    let Some(program) = installed("etcdctl", "etcd-client").and(installed("etcd", "etcd-server"))
    else {
        return Ok(());
    };
    let _turn = turn().await;
    let world = World::led(1).await?;
    let (dir, node) = (
        world.dir.path(),
        format!("127.0.0.1:{}", world.node(1).http),
    );
    let (_server, etcd) = start_etcd(&program, dir).await?;
    let address = format!("127.0.0.1:{}", etcd.port);
    let (source, target) = (etcdctl(dir, &node), etcdctl(dir, &address));
    let write = async |number: u32| {
        let [key, value] = [number % 23, number].map(|it| super::client::base64(it.to_string()));
        let method = if number.is_multiple_of(5) {
            "kv/deleterange"
        } else {
            "kv/put"
        };
        let response = post(&node, method, json!({"key": key, "value": value})).await?;
        ensure!(response["header"].is_object(), "{response}");
        Ok(())
    };
    // The mirror reads pages of 1,000 keys at one revision.
    for batch in 0..11 {
        let put = |it| json!({"request_put": {"key": super::client::base64(format!("-{batch:02}{it:02}"))}});
        post(
            &node,
            "kv/txn",
            json!({"success": Vec::from_iter((0..100).map(put))}),
        )
        .await?;
    }
    let _mirror = source.start(&format!("make-mirror {address}"), "mirror.log")?;
    let mut numbers = 100..;
    eventually(TIMEOUT, "the mirror has its second page", async || {
        write(numbers.next().unwrap()).await?;
        ensure!(target.run("get -- -1099").await?.contains("1099"));
        Ok(())
    })
    .await?;
    for round in 0..2 {
        futures_util::future::try_join_all((0..40).map(|it| write(40 * round + it))).await?;
        let expected = source.run("get ! --from-key").await?;
        eventually(TIMEOUT, "the mirror is equal", async || {
            ensure!(
                target.run("get ! --from-key").await? == expected,
                fs::read_to_string(dir.join("mirror.log"))?
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}
