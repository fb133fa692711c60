//! `synod deploy` takes over a simulated deployment of an earlier release, and changes it only when its file changes.

use crate::support::{SYNOD, client, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::process::Command;
use synod_chain::Wallet;
use synod_log::FeatureLevel;
use tempfile::TempDir;

/// The recorded nodes have the chain's URL in their variables, so another port would update them. This one is below
/// those that other tests take.
const PORT: u16 = 9730;
/// The owner's nonce in each recording.
const TRANSACTIONS: u64 = 14;
const DEPLOY: &str = "deploy --yes --timeout 90";

struct Deployment(TempDir);

impl Deployment {
    fn read(&self, name: &str) -> Result<String> {
        fs::read_to_string(self.0.path().join(name)).with_context(|| name.to_owned())
    }

    fn json(&self, name: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.read(name)?)?)
    }

    fn synod(&self, words: &str) -> Result<String> {
        let mut command = Command::new(SYNOD);
        command.env_clear().current_dir(&self.0);
        let output = command.args(words.split_whitespace()).output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "synod {words}:\n{text}");
        Ok(text)
    }

    /// What clients rely on across upgrades.
    fn identity(&self) -> Result<Value> {
        let state = self.json("deploy/state.json")?;
        let endpoints = self.read("deploy/endpoints")?;
        Ok(json!([state["contract"], state["anchor"], endpoints]))
    }

    /// The compose file and the variables of each VM, as its host has them.
    fn vms(&self) -> Result<Vec<(Value, Value)>> {
        let mut vms = std::collections::BTreeMap::new();
        for entry in fs::read_dir(self.0.path().join("deploy/simulator/vms"))? {
            let path = entry?.path().join("vm.json");
            let vm: Value = serde_json::from_slice(&fs::read(&path)?)?;
            vms.insert(path, (vm["compose"].clone(), vm["variables"].clone()));
        }
        Ok(vms.into_values().collect())
    }

    fn feature_level(&self) -> Result<u64> {
        let status: Value =
            serde_json::from_str(&self.synod("status --json --deployment deploy")?)?;
        status["feature_level"].as_u64().context("no feature level")
    }

    fn serves_its_data(&self) -> Result<()> {
        for node in self.read("deploy/endpoints")?.trim().split(',') {
            let flags = "--tls-ca released-ca.pem --http-token file:deploy/api-token";
            let value = self.synod(&format!("kv get colour --node {node} {flags}"))?;
            ensure!(value.contains("mauve"), "{value}");
        }
        let (flags, dir) = (self.read("deploy/guard.flags")?, "deploy/simulator/app1");
        let guard = format!(
            "guard {flags} --local --max-cold-starts any --dir {dir} --counter db -- /bin/cat {dir}/file"
        );
        let output = self.synod(&guard)?;
        ensure!(output.contains("hello"), "{output}");
        Ok(())
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        let _ = self.synod("deploy --stop");
    }
}

async fn owner_nonce() -> Result<u64> {
    let owner = Wallet::from_secret(&synod_devchain::DEV_KEYS[0])?.address();
    let params = json!([owner.to_string(), "latest"]);
    let call =
        json!({ "jsonrpc": "2.0", "id": 1, "method": "eth_getTransactionCount", "params": params });
    let request = client().post(format!("http://127.0.0.1:{PORT}"));
    let response: Value = request.json(&call).send().await?.json().await?;
    let nonce = response["result"].as_str().context("no nonce")?;
    Ok(u64::from_str_radix(nonce.trim_start_matches("0x"), 16)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deployment_of_the_last_release_stays_unchanged() -> Result<()> {
    let _turn = (turn().await, lock_ports()?);
    let (version, _) = crate::releases().pop().context("no release")?;
    open_unchanged(version).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn each_deployment_stays_unchanged_until_an_option_changes() -> Result<()> {
    let _turn = (turn().await, lock_ports()?);
    for version in ["0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
        let site = open_unchanged(version).await.context(version)?;
        let level = site.feature_level()?;
        let steps = upgrade(&site).await.context(version)?;
        // `--yes` does not raise the level, because that cannot be undone.
        ensure!(site.feature_level()? == level, "{version}: {steps}");
        if level < FeatureLevel::LATEST.get().into() {
            raise_level(&site, &steps).context(version)?;
        }
    }
    Ok(())
}

/// Waits until no other test, in any clone, uses the recorded ports.
fn lock_ports() -> Result<File> {
    let lock = File::create(std::env::temp_dir().join(format!("synod-port-{PORT}.lock")))?;
    lock.lock()?;
    Ok(lock)
}

/// Starts a release's deployment, and checks that this changes nothing.
async fn open_unchanged(version: &str) -> Result<Deployment> {
    let archive = crate::recorded(&format!("deploy-{version}/simulator.tar.gz"));
    let site = Deployment(crate::extract(&archive)?);
    let dir = site.0.path();
    fs::copy(dir.join("deploy/ca.pem"), dir.join("released-ca.pem"))?;
    let compose = || site.read("deploy/app-compose.json");
    let (identity, vms, released) = (site.identity()?, site.vms()?, compose()?);
    let token = site.read("deploy/api-token")?;

    let steps = site.synod(DEPLOY)?;
    ensure!(compose()? == released, "the compose file changed:\n{steps}");
    ensure!(owner_nonce().await? == TRANSACTIONS, "it paid:\n{steps}");
    let is_updated = site.vms()? != vms || steps.contains("restart node");
    ensure!(!is_updated, "it updated a node:\n{steps}");
    ensure!(site.identity()? == identity && site.read("deploy/api-token")? == token);
    let (ca, released_ca) = (site.read("deploy/ca.pem")?, site.read("released-ca.pem")?);
    ensure!(ca.starts_with(&released_ca), "the CA changed");
    // Without --yes, a plan that changes anything fails.
    site.synod("deploy --timeout 90")?;
    site.serves_its_data()?;
    Ok(site)
}

/// Sets an option, and checks that every node moves to the new compose file, which has today's defaults. Returns the
/// output of `synod deploy`.
async fn upgrade(site: &Deployment) -> Result<String> {
    let (option, value) = ("kv-retention", "'5m'");
    let released = site.read("deploy/app-compose.json")?;
    let (identity, vms) = (site.identity()?, site.vms()?);
    let token = site.read("deploy/api-token")?;
    let had_secret = site.read("deploy/variables-secret").is_ok();
    let changed = site.read("deploy.toml")? + &format!("\n[options]\n{option} = {value}\n");
    fs::write(site.0.path().join("deploy.toml"), changed)?;
    let steps = site.synod(DEPLOY)?;
    let (upgraded, running) = (site.read("deploy/app-compose.json")?, site.vms()?);
    for name in [option, "anchor-pause", "variables-hashes"] {
        ensure!(upgraded.contains(name), "{name} is not in {upgraded}");
        let is_named = steps.contains(&format!("changes    {name}"));
        ensure!(is_named != released.contains(name), "{name}:\n{steps}");
    }
    let has_new_token = site.read("deploy/api-token")? != token;
    ensure!(
        has_new_token != had_secret && has_new_token == steps.contains("api-token.next"),
        "{steps}"
    );
    ensure!(
        running.len() == vms.len() && running.iter().all(|vm| vm.0 == upgraded),
        "{steps}"
    );
    ensure!(
        steps.matches("restart node").count() >= vms.len(),
        "{steps}"
    );
    // It allows the new hash and removes the old one.
    ensure!(owner_nonce().await? == TRANSACTIONS + 2, "{steps}");
    ensure!(site.identity()? == identity);
    site.serves_its_data()?;
    Ok(steps)
}

/// Runs the command that the output of `synod deploy` offers.
fn raise_level(site: &Deployment, steps: &str) -> Result<()> {
    let latest = FeatureLevel::LATEST.get();
    let check = site.synod("check --read-only --deployment deploy")?;
    ensure!(check.contains(&format!("below level {latest}")), "{check}");
    let command = format!("upgrade --raise {latest}");
    let offer = steps.split_once(&format!("run: synod {command}"));
    let flags = offer.and_then(|it| it.1.lines().next());
    let flags = flags.with_context(|| steps.to_owned())?;
    site.synod(&format!("{command} --yes {flags}"))?;
    site.serves_its_data()?;
    ensure!(site.feature_level()? == u64::from(latest));
    Ok(())
}
