//! Chooses, checks and shows the backup for `--restore`, before anything is changed or paid.

use super::cluster::Cluster;
use super::nodes;
use super::options::Options;
use super::plan::Facts;
use anyhow::{Context, Result, bail, ensure};
use futures_util::TryStreamExt as _;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use synod_api::client::{self, Client, Method};
use synod_api::errors::{BACKUP_REFUSED, BAD_BACKUP};
use synod_api::types::{Acknowledgement, BackupCheck};
use synod_attest::date::utc;
use synod_bucket::Bucket;
use synod_chain::anchor::{AnchorContract, Anchored};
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
    /// A node has decrypted all of it.
    pub is_authentic: bool,
}

pub(super) fn question(options: &Options<'_>) -> &'static str {
    match options.restore {
        Some(_) => {
            "All writes after this backup are discarded permanently. Are all newer disks lost for good?"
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
        !facts.nodes.values().any(|it| it.serves || it.leads),
        "the cluster still has its data, which a restore never replaces. Repeat the command without --restore"
    );
    let id = ClusterId::of(cluster.spec.chain_id, cluster.release()?.contract);
    let (path, name, others) = match Path::new(wanted).is_file() {
        true => (PathBuf::from(wanted), wanted.to_owned(), Vec::new()),
        false => download(cluster, id, wanted).await?,
    };
    let refused = || match others.first() {
        Some(next) => format!(
            "nothing was changed. For the next older one, pass --restore {}. {name} cannot be restored",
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
        is_authentic: false,
    };
    // If no node answers yet, the plan has a step for this before its first adoption.
    for cvm in cluster.journal.cvms.iter().filter(|it| !it.is_deleted) {
        if !chosen.is_authentic
            && let Ok(node) = nodes::client(cluster.folder, cvm.url.as_deref())
        {
            let answer = chosen.authenticate(node, &cluster.api_token).await;
            if let Some(why) = answer?.err().filter(|why| has_code(why, BAD_BACKUP.code)) {
                return Err(why).with_context(refused);
            }
        }
    }
    say!("backup     {name}");
    for line in describe(
        &chosen.inspected.header,
        anchor(cluster).await?,
        unix_seconds(),
    ) {
        say!("{line}");
    }
    let log = catalog::short_id(chosen.inspected.header.log_id);
    if let Some(other) = others.iter().find(|it| it.log != log) {
        say!(
            "warning    The cluster has had another log. Its last backup is {}",
            other.name(id)
        );
    }
    Ok(Some(chosen))
}

fn has_code(why: &client::Error, code: &str) -> bool {
    why.problem().is_some_and(|it| it.code == code)
}

/// Whether another attempt would get the same answer.
pub(super) fn is_final(why: &client::Error) -> bool {
    has_code(why, BAD_BACKUP.code) || has_code(why, BACKUP_REFUSED.code)
}

impl Chosen {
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
        let checked = checking.await;
        self.is_authentic = checked.is_ok();
        Ok(checked.map(drop))
    }
}

/// Returns the copy's path, the backup's name, and the older backups.
async fn download(
    cluster: &Cluster<'_>,
    id: ClusterId,
    wanted: &str,
) -> Result<(PathBuf, String, Vec<Stored>)> {
    let Some(backup) = &cluster.spec.backup else {
        ensure!(
            wanted.is_empty(),
            "there is no backup file {wanted}. Pass --restore with the path of a backup"
        );
        bail!(
            "no backup was found, and the file has no table [backup]. Pass --restore with the path of a backup"
        );
    };
    let (bucket, location) = (backup.open()?, &backup.location);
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
    let (older, path) = (all.split_off(at + 1), cluster.folder.path.join(DOWNLOAD));
    let name = all[at].name(id);
    let copied = copy(&bucket, &name, &path).await;
    copied.with_context(|| format!("cannot download {name} from {location}"))?;
    Ok((path, name, older))
}

async fn copy(bucket: &Bucket, name: &str, path: &Path) -> Result<()> {
    let (mut chunks, mut draft) = (bucket.download(name).await?, Draft::create(path)?);
    while let Some(chunk) = chunks.try_next().await? {
        draft.file.write_all(&chunk)?;
    }
    draft.commit(path).map(drop)
}

async fn anchor(cluster: &Cluster<'_>) -> Result<Option<Anchored>> {
    let (chain, address) = (cluster.chain()?, cluster.journal.anchor.as_deref());
    let address = address.context("no anchor contract")?.parse()?;
    let contract = AnchorContract::connect(&chain, address).await?;
    Ok(contract.at(chain.head().await?).await?)
}

/// The anchor is on the chain, so it shows writes that the backup lacks even if the bucket hides newer backups.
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
    let warning = anchor.and_then(|it| match it.size.checked_sub(index) {
        _ if it.log_id != header.log_id => Some("The anchor belongs to another log than this backup.".to_owned()),
        Some(lost @ 1..) => Some(format!(
            "The backup lacks at least {lost} log entries, and is {} older than the anchor. If that is more than the \
             schedule explains, a newer backup may be hidden.",
            span(it.block_time.saturating_sub(time_s))
        )),
        _ if it.block_time > time_s && it.recovery_term.0 > 0 && it.size < index => {
            Some("The cluster has had a recovery, so its log may differ from this backup.".to_owned())
        }
        _ => None,
    });
    let stale = header
        .may_be_stale()
        .then(|| Inspected::STALE_WARNING.to_owned());
    lines.extend(
        warning
            .into_iter()
            .chain(stale)
            .map(|it| format!("warning    {it}")),
    );
    lines
}

fn span(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
