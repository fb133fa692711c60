//! Lists and downloads scheduled backups. It needs no cluster and no chain, and only reads the bucket.

use super::file::Backup;
use super::published::Published;
use anyhow::{Context, Result, anyhow, ensure};
use futures_util::TryStreamExt as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use synod_bucket::{Bucket, Credentials, Location};
use synod_chain::Roots;
use synod_node::backup::catalog::{self, Stored};

pub const CREDENTIALS_VARIABLE: &str = "SYNOD_BACKUP_CREDENTIALS";

/// Whether a backup is named by its URL, and not by a path.
pub fn is_url(text: &str) -> bool {
    text.contains("://")
}

/// Where a bucket's key and CA come from. What is not given here is taken from the deployment's table `[backup]`.
#[derive(Default)]
pub struct Access {
    /// `KEY_ID:SECRET` or `file:PATH`.
    pub credentials: Option<String>,
    pub roots: Option<Roots>,
    pub deployment: Option<Published>,
}

impl Access {
    fn table(&self) -> Result<Option<Backup>> {
        let table = |it: &Published| it.backup(self.credentials.is_none());
        self.deployment.as_ref().map_or(Ok(None), table)
    }

    /// The URL or path of each backup in `place`, newest first. Without a place, it lists the deployment's backups.
    pub async fn list(&self, place: Option<&str>) -> Result<Vec<(String, Stored)>> {
        let table = self.table()?;
        let (location, cluster) = match place {
            Some(place) => (place.parse().map_err(|why: &str| anyhow!(why))?, None),
            None => {
                let missing = "no bucket given. Pass its URL, or --deployment DIR if that has a table [backup]";
                let location = table.as_ref().context(missing)?.location.clone();
                (
                    location,
                    self.deployment.as_ref().and_then(Published::cluster),
                )
            }
        };
        let listed = catalog::search(&self.open(&location, table.as_ref())?, cluster).await;
        let listed = listed.with_context(|| format!("cannot list the backups in {location}"))?;
        Ok(listed
            .into_iter()
            .map(|(it, name)| (location.url_of(&name), it))
            .collect())
    }

    /// Downloads a backup into a file without a name, which disappears when it is closed.
    pub async fn fetch_temporary(&self, url: &str) -> Result<File> {
        let mut file = tempfile::tempfile().context("cannot create a temporary file")?;
        self.fetch(url, &mut file).await.map(|()| file)
    }

    /// Downloads the backup that [`Self::list`] has named.
    pub async fn fetch(&self, url: &str, file: &mut File) -> Result<()> {
        self.fetch_with(self.table()?.as_ref(), url, file).await
    }

    pub(crate) async fn fetch_with(
        &self,
        table: Option<&Backup>,
        url: &str,
        file: &mut File,
    ) -> Result<()> {
        let (location, name) = Location::of_object(url).map_err(|why| anyhow!(why))?;
        let bucket = self.open(&location, table)?;
        let copying = async {
            let mut chunks = bucket.download(&name).await?;
            while let Some(chunk) = chunks.try_next().await? {
                file.write_all(&chunk)?;
            }
            anyhow::Ok(())
        };
        copying
            .await
            .with_context(|| format!("cannot download {url}"))
    }

    pub(crate) fn open(&self, location: &Location, table: Option<&Backup>) -> Result<Bucket> {
        if let Location::Folder(path) = location {
            ensure!(
                path.is_dir(),
                "there is no folder {location}. For a bucket, write https:// before its host"
            );
            return Ok(Bucket::open(location, None, &Roots::default())?);
        }
        // A request shows the key's id and its session token, so the deployment's key goes only to its own service.
        let table = table.filter(|it| it.location.has_endpoint_of(location));
        let secret = match &self.credentials {
            Some(source) if source.starts_with("file:") => super::file::bucket_secret(source, Path::new(""))?,
            Some(secret) => secret.clone(),
            None => table.and_then(|it| it.secret.clone()).with_context(|| {
                format!("no key for {location}. Set {CREDENTIALS_VARIABLE} to KEY_ID:SECRET or file:PATH")
            })?,
        };
        let credentials: Credentials = secret
            .parse()
            .map_err(|why| anyhow!("the bucket's key: {why}"))?;
        let roots = self.roots.as_ref().or(table.map(|it| &it.roots)).cloned();
        Ok(Bucket::open(
            location,
            Some(&credentials),
            &roots.unwrap_or_default(),
        )?)
    }
}
