//! Chooses, checks and shows the backup for `--restore`, before anything is changed or paid.

pub(super) mod newer;
pub(super) mod obstacles;

use super::backups::{Access, CREDENTIALS_VARIABLE, is_url};
use super::cluster::Cluster;
use super::nodes;
use super::options::Options;
use super::plan::{Facts, Root};
use anyhow::{Context, Result, anyhow, bail, ensure};
use newer::{Mark, span};
use obstacles::Logs;
use std::fs::File;
use std::path::{Path, PathBuf};
use synod_api::client::{self, Client, Method};
use synod_api::errors::{BACKUP_REFUSED, BAD_BACKUP};
use synod_api::types::{Acknowledgement, BackupCheck};
use synod_attest::date::utc;
use synod_chain::anchor::{AnchorContract, Anchored};
use synod_chain::operator;
use synod_command::draft::Draft;
use synod_command::say;
use synod_node::backup::catalog::{self, Stored};
use synod_node::backup::{Header, Inspected};
use synod_node::clock::unix_seconds;
use synod_wire::ClusterId;

const DOWNLOAD: &str = "work/restore.backup";

/// A complete backup of this cluster.
pub(super) struct Chosen {
    pub path: PathBuf,
    pub file: File,
    pub inspected: Inspected,
    /// Set once a node has decrypted all of it.
    pub checked: Option<BackupCheck>,
}

pub(super) fn question(options: &Options<'_>) -> &'static str {
    match options.restore {
        Some(_) => {
            "All writes after this backup are discarded permanently. Are all newer disks lost for good?"
        }
        None if options.recovers => {
            "Writes that only the lost disks had are discarded permanently. Are those disks lost for good?"
        }
        None => "Continue?",
    }
}

/// `None` without `--restore`.
pub(super) async fn prepare(
    options: &Options<'_>,
    cluster: &Cluster<'_>,
    facts: &Facts,
) -> Result<Option<Chosen>> {
    let Some(wanted) = options.restore else {
        return Ok(None);
    };
    ensure!(
        facts.has_data && facts.has_anchor,
        "--restore needs the directory of the cluster that saved the backup, but {} holds no cluster that has run",
        cluster.folder.path.display()
    );
    ensure!(
        !facts.nodes.values().any(|it| it.serves || it.leads)
            && !serves_on_former_host(cluster).await,
        "the cluster still has its data, which a restore never replaces. Repeat the command without --restore. \
         To bring back deleted or changed keys, use `synod snapshot undo`"
    );
    let id = ClusterId::of(cluster.spec.chain_id, cluster.release()?.contract);
    let (path, name, others) = match Path::new(wanted).is_file() {
        true => (PathBuf::from(wanted), wanted.to_owned(), Vec::new()),
        false => download(cluster, id, wanted).await?,
    };
    let refused = || match others.first() {
        Some(next) => format!(
            "nothing was changed. For the next older one, pass --restore {} --discard-newer-writes. {name} cannot be restored",
            next.name(id)
        ),
        None => format!("{name} cannot be restored, and nothing was changed"),
    };
    let mut file = File::open(&path).with_context(refused)?;
    let inspected = Inspected::read(&mut file).with_context(refused)?;
    let found = inspected.header.cluster;
    ensure!(
        found == id,
        "{}: expected a backup of cluster {id}, found one of {found}",
        refused()
    );
    let mut chosen = Chosen {
        path,
        file,
        inspected,
        checked: None,
    };
    ensure!(
        facts.root == Root::Accepted
            || options.allow_earlier_root
            || chosen.inspected.survives_rotation(),
        "{name} has a key of guest API v0, which the KMS's new root cannot derive. Nothing was changed (docs/cluster/rotation.md)"
    );
    let logs = ask_nodes(cluster, facts, &mut chosen)
        .await
        .with_context(refused)?;
    chosen.check_obstacles(cluster, &logs).await?;
    // Another release may check more, or be unable to read the backup.
    chosen
        .checked
        .take_if(|_| facts.nodes.values().any(|it| !it.is_current));
    let (header, anchor) = (&chosen.inspected.header, anchor(cluster).await?);
    say!("backup     {name}");
    for line in describe(header, anchor, unix_seconds()) {
        say!("{line}");
    }
    if !options.discards_newer_writes {
        check_newer(cluster, id, header, anchor)
            .await
            .context("nothing was changed")?;
    }
    Ok(Some(chosen))
}

/// Whether a CVM serves that the plan would replace. Its successor would get the log from it, and not from the backup.
async fn serves_on_former_host(cluster: &Cluster<'_>) -> bool {
    for cvm in cluster.journal.cvms.iter().filter(|it| !it.is_deleted) {
        let wanted = cluster.spec.nodes.get(&cvm.node);
        if wanted.is_none_or(|it| it.host != cvm.host)
            && let Ok(status) = nodes::status(cluster.folder, cvm.url.as_deref()).await
            && (status.phase == "serving" || status.takes_writes)
        {
            return true;
        }
    }
    false
}

async fn check_newer(
    cluster: &Cluster<'_>,
    id: ClusterId,
    header: &Header,
    anchor: Option<Anchored>,
) -> Result<()> {
    let (spec, backup) = (cluster.spec, Mark::of(header));
    if let Some(table) = &spec.backup {
        let listing = async {
            let bucket = access().open(&table.location, Some(table))?;
            anyhow::Ok(catalog::list(&bucket, id).await?)
        };
        let stored = listing.await.map_err(|why| {
            anyhow!(
                "the backups in {} cannot be listed ({why:#}), and one may have newer writes. Repair the bucket. {}",
                table.location,
                newer::OVERRIDE
            )
        })?;
        if let Some(newest) = stored.first() {
            newer::check_newest(backup, newest, &newest.name(id))?;
        }
    }
    let Some(anchor) = anchor else {
        return Ok(());
    };
    let anchor = Mark {
        log: Some(catalog::short_id(anchor.log_id)),
        index: anchor.size,
        time_s: anchor.block_time,
    };
    newer::check_anchor(
        backup,
        anchor,
        spec.seconds("backup-interval"),
        spec.chain_id,
    )
}

fn access() -> Access {
    Access {
        credentials: synod_command::variable(CREDENTIALS_VARIABLE).filter(|it| !it.is_empty()),
        ..Access::default()
    }
}

/// Lets a running node authenticate the backup, and reads the ends of the logs that will stay. The plan has a step for
/// the nodes that do not answer yet, before its first adoption.
async fn ask_nodes(cluster: &Cluster<'_>, facts: &Facts, chosen: &mut Chosen) -> Result<Logs> {
    let mut logs = Logs::from_iter(
        cluster
            .spec
            .nodes
            .keys()
            .map(|it| (*it, Default::default())),
    );
    for cvm in cluster.journal.cvms.iter().filter(|it| !it.is_deleted) {
        let Ok(node) = nodes::client(cluster.folder, cvm.url.as_deref()) else {
            continue;
        };
        let stays = cluster
            .spec
            .nodes
            .get(&cvm.node)
            .is_some_and(|it| it.host == cvm.host);
        if stays && let Ok(end) = nodes::log_end(&node).await {
            logs.insert(cvm.node, end);
        }
        // An update can give a node the release or the key epoch that it lacks.
        let is_current = stays && facts.nodes[&cvm.node].is_current;
        if chosen.checked.is_none()
            && let Err(why) = chosen.authenticate(node, &cluster.api_token).await?
            && (has_code(&why, BAD_BACKUP.code) || is_current && is_final(&why))
        {
            return Err(why.into());
        }
    }
    Ok(logs)
}

fn has_code(why: &client::Error, code: &str) -> bool {
    why.problem().is_some_and(|it| it.code == code)
}

/// Whether another attempt would get the same answer.
pub(super) fn is_final(why: &client::Error) -> bool {
    has_code(why, BAD_BACKUP.code) || has_code(why, BACKUP_REFUSED.code)
}

impl Chosen {
    /// Fails if the backup cannot be restored beside these logs.
    pub(super) async fn check_obstacles(&self, cluster: &Cluster<'_>, logs: &Logs) -> Result<()> {
        let mut backup = self.checked.clone().unwrap_or_default();
        backup.index = self.inspected.header.index;
        let tokens = operator::tokens(&cluster.chain()?).await?;
        let members = tokens.iter().filter(|it| it.active).map(|it| it.token.0);
        obstacles::check(&backup, logs, &members.collect())
    }

    /// Lets a node decrypt the file, which it can do before its adoption. The inner error is the node's.
    pub(super) async fn authenticate(
        &mut self,
        node: Client,
        api_token: &str,
    ) -> Result<Result<(), client::Error>> {
        let (node, file) = (node.with_token(api_token)?, self.file.try_clone()?);
        let header = hex::encode(self.inspected.header.to_bytes());
        let body = serde_json::json!({ "header": header, "decrypt_only": true }).to_string();
        let checking = async {
            node.call::<Acknowledgement>(Method::POST, "/backup/check", &body)
                .await?;
            node.upload::<BackupCheck>("/backup/check/file", file, self.inspected.len)
                .await
        };
        Ok(checking.await.map(|it| self.checked = Some(it)))
    }
}

/// Returns the copy's path, the backup's name, and the older backups.
async fn download(
    cluster: &Cluster<'_>,
    id: ClusterId,
    wanted: &str,
) -> Result<(PathBuf, String, Vec<Stored>)> {
    let access = access();
    if is_url(wanted) {
        return Ok((
            copy(cluster, &access, wanted).await?,
            wanted.to_owned(),
            Vec::new(),
        ));
    }
    let Some(backup) = &cluster.spec.backup else {
        ensure!(
            wanted.is_empty(),
            "there is no backup file {wanted}. Pass --restore with the path of a backup"
        );
        bail!(
            "no backup was found, and the file has no table [backup]. Pass --restore with the path of a backup"
        );
    };
    let (bucket, location) = (
        access.open(&backup.location, Some(backup))?,
        &backup.location,
    );
    let listed = catalog::list(&bucket, id).await;
    let mut all = listed.with_context(|| format!("cannot list the backups in {location}"))?;
    let is_wanted = |it: &Stored| {
        let name = it.name(id);
        wanted.is_empty() || name == wanted || name.ends_with(&format!("/{wanted}"))
    };
    let at = all
        .iter()
        .position(is_wanted)
        .with_context(|| match wanted {
            "" => format!(
                "{location} has no backup of this cluster. Pass --restore with the path of one"
            ),
            _ => format!("{wanted} is neither a file nor a backup of this cluster in {location}"),
        })?;
    let (older, name) = (all.split_off(at + 1), all[at].name(id));
    Ok((
        copy(cluster, &access, &location.url_of(&name)).await?,
        name,
        older,
    ))
}

/// Downloads a backup into the deployment's folder.
async fn copy(cluster: &Cluster<'_>, access: &Access, url: &str) -> Result<PathBuf> {
    let path = cluster.folder.path.join(DOWNLOAD);
    let mut draft = Draft::create(&path)?;
    access
        .fetch_with(cluster.spec.backup.as_ref(), url, &mut draft.file)
        .await?;
    draft.commit(&path).map(|_| path)
}

async fn anchor(cluster: &Cluster<'_>) -> Result<Option<Anchored>> {
    let (chain, address) = (cluster.chain()?, cluster.journal.anchor.as_deref());
    let address = address.context("no anchor contract")?.parse()?;
    let contract = AnchorContract::connect(&chain, address).await?;
    Ok(contract.at(chain.head().await?).await?)
}

/// The plan's lines about the backup's age and the anchor's.
fn describe(header: &Header, anchor: Option<Anchored>, now_s: u64) -> Vec<String> {
    let (index, time_s) = (header.index, header.time_ms / 1_000);
    let when = |time_s| {
        format!(
            "{} old ({})",
            span(now_s.saturating_sub(time_s)),
            utc(time_s)
        )
    };
    let mut lines = vec![format!("           {}, at log index {index}", when(time_s))];
    lines.push(match anchor {
        Some(it) => format!(
            "anchor     {}, at log index {}",
            when(it.block_time),
            it.size
        ),
        None => "anchor     none, so nothing shows whether this backup is the latest".to_owned(),
    });
    let lost = anchor.filter(|it| it.log_id == header.log_id && it.size > index);
    lines.extend(lost.map(|it| {
        format!(
            "loss       The backup lacks at least {} log entries.",
            it.size - index
        )
    }));
    lines.extend(
        header
            .may_be_stale()
            .then(|| format!("warning    {}", Inspected::STALE_WARNING)),
    );
    lines
}
