//! Tells the owner whether hosts can set the nodes' variables, and notices when one has replaced them.

use super::cluster::Cluster;
use super::file::Kind;
use super::nodes;
use super::plan::{Facts, Step};
use super::provider::{VARIABLES, Vm};
use super::secrets::{self, API_TOKEN, NEXT_TOKEN, OLD_TOKEN, SECRET};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use synod_api::client::Client;
use synod_api::types::{Admission, FullStatus, HashKind, HashState};
use synod_attest::variables::REFUSAL;
use synod_chain::pinned::Entry;
use synod_command::gateway::Gateway;
use synod_command::output::{plain, warn};
use synod_command::say;

/// Words of the errors that the wrong variables cause: in the node's check, in its data directory if they are another
/// node's, and in dstack's guest.
const SYMPTOMS: [&str; 3] = [REFUSAL, "does not belong to this node", "to decrypt"];

/// Adds to `facts` what the nodes show about their variables.
pub(super) async fn observe(cluster: &mut Cluster<'_>, facts: &mut Facts) -> Result<()> {
    if cluster.spec.variables.secret.is_none() {
        return Ok(());
    }
    if let Ok(leader) = nodes::leader(cluster.folder, &cluster.journal).await {
        refuse_old_image(cluster, &leader).await?;
        warn_of_other_hashes(cluster, &leader).await?;
    }
    find_replaced(cluster, facts).await
}

/// Without this check, the mistake would show only after the upgrade delay, when the first node exits.
async fn refuse_old_image(cluster: &Cluster<'_>, leader: &Client) -> Result<()> {
    let has_new_image = super::changes::describe(cluster)?
        .iter()
        .any(|it| it.starts_with("image"));
    // Skips the check if the leader does not answer. An earlier run may have replaced it.
    if !has_new_image && let Ok(status) = leader.get::<Value>("/status").await {
        ensure!(
            status.get("checks_variables").is_some(),
            "the nodes' image cannot authenticate variables. Set `image` to that of this release, or set \
             authenticate-variables = false. In a rehearsal, run `synod deploy --stop` first"
        );
    }
    Ok(())
}

/// The leader lists only the hashes that have a recent event, or that a member runs.
async fn warn_of_other_hashes(cluster: &Cluster<'_>, leader: &Client) -> Result<()> {
    let own = &cluster.journal.entries()? | &cluster.entries();
    let admission = leader.get::<Admission>("/admission").await;
    for it in admission.into_iter().flat_map(|it| it.hashes) {
        let hash = it.hash.parse()?;
        let is_allowed = matches!(it.state, HashState::Pending | HashState::Allowed);
        if it.kind == HashKind::Compose && is_allowed && !own.contains(&Entry::Compose(hash)) {
            warn(&format!(
                "warning: compose hash {hash} was allowed by hand. Unless that file checks the current secret, a host \
                 can use it to set variables"
            ));
        }
    }
    Ok(())
}

/// Plans an update for each node that does not have the variables that this command gave it. An error's text is not
/// verified, so such an update waits for a quorum like any other.
async fn find_replaced(cluster: &mut Cluster<'_>, facts: &mut Facts) -> Result<()> {
    for (&node, it) in facts.nodes.iter_mut().filter(|it| it.1.is_current) {
        let cvm = cluster.cvm(node).clone();
        let why = match status_with_token(cluster, cvm.url.as_deref()).await {
            Ok(full) if full.status.token_id != node => {
                "it has the variables of another node".to_owned()
            }
            Ok(full) if !full.can_write => {
                format!("it has other variables, because it refuses {API_TOKEN}")
            }
            Ok(_) => continue,
            Err(_) if it.serves => continue,
            Err(_) => {
                let vm = cluster.provider.get(&cvm, cluster.release()?.contract)?;
                let error = last_error(&vm, cvm.url.as_deref()).await;
                let Some(error) =
                    error.filter(|it| SYMPTOMS.iter().any(|words| it.contains(words)))
                else {
                    continue;
                };
                format!("it does not answer, and its host or its public log says: {error}")
            }
        };
        it.is_current = false;
        warn(&plain(&format!(
            "warning: node {node} gets its variables again: {why}"
        )));
    }
    Ok(())
}

async fn status_with_token(cluster: &Cluster<'_>, url: Option<&str>) -> Result<FullStatus> {
    let client = nodes::client(cluster.folder, url)?.with_token(&cluster.api_token)?;
    Ok(client.get("/status").await?)
}

async fn last_error(vm: &Vm, url: Option<&str>) -> Option<String> {
    match vm.boot_error.clone().filter(|it| !it.is_empty()) {
        Some(error) => Some(error),
        None => super::unverified::exit_reason(url?).await,
    }
}

fn conclusion(cluster: &Cluster<'_>) -> String {
    let (variables, journal) = (&cluster.spec.variables, &cluster.journal);
    if variables.secret.is_none() {
        return "NOT AUTHENTICATED: each host can set its own API token, and read the shared keyspace. The next upgrade \
            prevents that, unless the file says authenticate-variables = false. To start it now, set \
            authenticate-variables = true, with this release's image (docs/applications/variables.md)."
            .to_owned();
    }
    let Some(release) = &cluster.release else {
        return "checked by each node, unless its image is too old for that".to_owned();
    };
    let audited = synod_audit::compose::variables_of(&release.json);
    match secrets::withdraws_access(variables, journal) || journal.needs_review {
        true => format!(
            "{audited}. This change protects once no old compose hash is allowed or running."
        ),
        false => audited.to_string(),
    }
}

/// The plan's lines about the variables.
pub(super) fn describe(
    cluster: &Cluster<'_>,
    facts: &Facts,
    steps: &[Step],
) -> Result<Vec<String>> {
    let (spec, journal, dir) = (
        cluster.spec,
        &cluster.journal,
        cluster.folder.path.display(),
    );
    let is_on = spec.variables.secret.is_some();
    let is_changing = secrets::is_changing(&spec.variables, journal);
    let mut lines = vec![format!("variables  {}", conclusion(cluster))];
    if is_on && spec.provider == Kind::Phala && steps.iter().any(Step::changes_cvm) {
        lines.push("warning    Phala's API chooses the key for which its CLI encrypts the variables, so Phala could read them.".to_owned());
    }
    if !facts.has_data {
        return Ok(lines);
    }
    let is_missing = |name| cluster.folder.read(name).map(|it| it.is_none());
    let last_sent = cluster.folder.read(VARIABLES)?;
    if is_changing {
        lines.push(format!(
            "by hand    Give {dir}/{NEXT_TOKEN} to those who use the API token. It replaces {API_TOKEN} before the \
             first restart. Nodes that have not restarted then need {OLD_TOKEN}."
        ));
        lines.push(
            "by hand    Review the etcd users, which this command lists at the end.".to_owned(),
        );
        if is_missing(SECRET)? {
            lines.push("note       The new secret is stored once you agree. Until then, each plan shows another compose hash.".to_owned());
        }
        if journal.secret_hash.is_some() && is_missing(SECRET)? {
            lines.push(format!("warning    The file {SECRET} is missing, so this upgrade replaces it. No data is lost."));
        }
    } else if is_missing(API_TOKEN)? || last_sent.is_some_and(|it| !it.contains(&cluster.api_token))
    {
        lines.push(format!(
            "by hand    Give the new {dir}/{API_TOKEN} to those who use the API token. The old one stops working."
        ));
        if is_missing(API_TOKEN)? {
            lines.push(format!(
                "warning    The file {API_TOKEN} is missing, so the nodes get a new token."
            ));
        }
        lines.extend(is_on.then(|| format!(
            "warning    A host can bring the old token back by replaying old variables. If it was stolen, also delete {dir}/{SECRET}."
        )));
    }
    Ok(lines)
}

/// Lists what an earlier holder of the API token may have left behind. It runs after the old compose hash is removed,
/// because a host can add a user until then. If it fails, the next run tries again.
pub(super) async fn review(cluster: &mut Cluster<'_>) -> Result<()> {
    if !cluster.journal.needs_review {
        return Ok(());
    }
    // There is no such file if only an operator's hash was removed.
    let _ = std::fs::remove_file(cluster.folder.path.join(OLD_TOKEN));
    match review_lines(cluster).await {
        Ok(lines) => {
            for line in lines {
                say!("review     {}", plain(&line));
            }
            cluster.journal.needs_review = false;
        }
        Err(why) => warn(&plain(&format!(
            "warning: cannot list the etcd users: {why:#}. Repeat this command"
        ))),
    }
    cluster.save()
}

async fn review_lines(cluster: &Cluster<'_>) -> Result<Vec<String>> {
    let leader = nodes::leader(cluster.folder, &cluster.journal).await?;
    let etcd = Gateway::new(leader.with_token(&cluster.api_token)?);
    let users: Value = etcd.write("/v3/auth/user/list", &json!({})).await?;
    let mut lines = Vec::new();
    for name in users["users"].as_array().into_iter().flatten() {
        let user: Value = etcd
            .write("/v3/auth/user/get", &json!({ "name": name }))
            .await?;
        lines.push(format!(
            "etcd user {name} has the roles {}",
            user.get("roles").unwrap_or(&json!([]))
        ));
    }
    lines.push(match lines.is_empty() {
        true => "There are no etcd users.",
        false => "Whoever had an earlier API token could add users, and change passwords and roles. Delete the users that \
            you do not know, check the roles, and give every user a new password.",
    }
    .to_owned());
    Ok(lines)
}
